//! Reads the heap of a table for a verification and encodes its rows as the task would.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidewire_node_core::cdc::batch::ChangeBatch;
use tidewire_node_core::cdc::decode::{Decoder, Options};
use tidewire_node_core::cdc::encode::{
    DeadLetterTopic, EncodeConfig, EncodeContext, EncodedBatch, Encoder,
};
use tidewire_node_core::cdc::relation::Relation;
use tidewire_node_core::cdc::snapshot::ChunkLimits;
use tidewire_node_core::cdc::verify::Collector;
use tidewire_postgres::snapshot::{ScanOrder, TableReader};
use tidewire_shared::spec::{PartitionPolicy, RecordKey, SnapshotMarker};
use tidewire_shared::{Fault, FaultKind, Lsn, ScanRange, TablePositions};

use super::spill::Spill;
use super::{Run, Table, WAIT_INTERVAL};

impl Run<'_> {
    /// Adds a table and its rows to a comparison. Sets `table.index` as soon as the table is added.
    pub(super) async fn scan(
        &self,
        table: &mut Table,
        collector: &mut Collector,
        spill: &mut Spill,
    ) -> Result<(), Fault> {
        let name = &table.name;
        let altered = || {
            let message = "was altered or dropped during the comparison";
            Fault::new(FaultKind::SourceBusy, format!("table {name}"), message)
                .remedy("verify again")
        };
        let mut reader = TableReader::open(&self.source, &self.objects.names()).await?;
        let options = Options::new(self.objects.tables().clone(), Lsn::ZERO);
        let mut decoder = Decoder::new(Options {
            charset: reader.charset().cloned(),
            table_positions: Arc::new(TablePositions {
                money_scale: self.money_scale,
                ..TablePositions::default()
            }),
            ..options
        });
        let mut encoder = self.encoder()?;
        let (mut batch, mut encoded) = (ChangeBatch::new(), EncodedBatch::new());
        let (mut entries, mut rows, started) = (Vec::new(), 0, Instant::now());
        let mut order = None;
        reader.configure(ScanOrder::Heap, self.objects.tables().rule(name));

        reader.start(table.oid, None);
        while !reader.is_scanned() {
            self.verification.progress(format!("reading table {name}: {rows} rows"))?;
            let chunk = reader.next(ChunkLimits::default()).await?.ok_or_else(altered)?;
            batch.clear();
            decoder.decode_chunk(&chunk, &mut batch)?;
            let relation = decoder.chunk_relation().ok_or_else(altered)?;
            if self.repairs && relation.key.is_empty() {
                return Err(super::repair::no_key(name));
            }
            if self.task.format.debezium.flatten.is_some() && relation.key.is_empty() {
                let message = "has no key, so flattened rows do not show which row they replace";
                return Err(Fault::new(FaultKind::SourceState, format!("table {name}"), message)
                    .remedy("add a primary key"));
            }
            let first = table.relation.get_or_insert_with(|| Arc::clone(relation));
            let ScanRange { relation: scanned, order: hash, file, .. } = chunk.range;
            let previous = order.replace((scanned, (hash, file)));
            let restarted = previous.is_some_and(|it| it.0 == scanned && it.1 != (hash, file));
            let types = |it: &Relation| {
                Vec::from_iter(it.columns.iter().map(|it| (it.name.clone(), it.type_oid)))
            };
            if restarted || first.key != relation.key || types(first) != types(relation) {
                return Err(altered());
            }
            let database = &self.task.source.database;
            let index = *table.index.get_or_insert_with(|| collector.add_table(database, relation));
            encoder.encode(&batch, 0, &mut encoded)?;
            collector.add_rows(index, &batch, &encoded, &mut entries);
            entries.drain(..).try_for_each(|entry| spill.push(&entry))?;
            rows += chunk.len() as u64;
            self.throttle(rows, started).await?;
        }
        Ok(())
    }

    /// Waits until `snapshot.rowsPerSecond` permits the rows that were read.
    async fn throttle(&self, rows: u64, started: Instant) -> Result<(), Fault> {
        let Some(rate) = self.task.snapshot.rows_per_second else { return Ok(()) };
        while started.elapsed() < Duration::from_millis(rows * 1_000 / rate.max(1)) {
            self.verification.check()?;
            tokio::time::sleep(WAIT_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns an encoder that writes the task's column values, without what is not compared. A row
    /// that cannot be encoded becomes a dead letter instead of an error.
    fn encoder(&self) -> Result<Encoder, Fault> {
        let mut format = self.task.format.clone();
        format.key = RecordKey::None;
        Encoder::new(EncodeConfig {
            format,
            database: self.task.source.database.clone(),
            server_version: String::new(),
            partition: PartitionPolicy::AllToPartition0,
            key_change: self.task.key_change,
            partitions: vec![1; self.objects.tables().topics().len()],
            // A repair must not write a row that would stop the task.
            record_bytes: if self.repairs {
                self.task.limits.record_bytes.0
            } else {
                u32::MAX.into()
            },
            next_ordinal: 1,
            dead_letters: Some(DeadLetterTopic { topic: 0, task: String::new() }),
            snapshot_marker: SnapshotMarker::Insert,
            context: EncodeContext { is_for_comparison: true, ..EncodeContext::default() },
        })
    }
}
