//! Reads the heap of a table for a verification and encodes its rows as the task would.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidewire_cdc::compare::EntryCollector;
use tidewire_cdc::compare::schedule::MAX_ROWS;
use tidewire_cdc::snapshot::ChunkLimits;
use tidewire_cdc::snapshot::backfill::ComparisonMode;
use tidewire_cdc::tables::relation::Relation;
use tidewire_shared::{Fault, FaultKind, ScanRange, counted};

use super::encode::{RowEncoder, RowFormat};
use super::heap::{HeapChunk, HeapChunks, HeapScan};
use super::run::{SLICE, TableVerification, WAIT_INTERVAL};
use super::spill::EntrySpill;
use super::table::{VerifiedTable, no_key, too_large};
use super::target::ComparisonWindow;
use crate::runtime::verification::internal;

impl TableVerification<'_> {
    /// Adds a table and its rows to a comparison. Sets `table.index` as soon as the table is added.
    pub(super) async fn scan(
        &self,
        table: &mut VerifiedTable,
        mut chunks: HeapChunks,
        window: &ComparisonWindow,
        collector: &mut EntryCollector,
        spill: &mut EntrySpill,
    ) -> Result<(), Fault> {
        let name = &table.name;
        let altered = || {
            let message = "was altered or dropped during the comparison";
            Fault::new(FaultKind::SourceBusy, format!("table {name}"), message)
                .remedy("verify again")
        };

        let format = RowFormat {
            task: self.task,
            tables: &self.set.rules,
            topic: &window.topic,
            partitions: window.partitions(),
            encoding: &self.encoding,
            mode: self.mode,
        };

        let mut entries = Vec::new();
        let mut rows = 0;
        let started = Instant::now();
        let mut encoder = None;
        let mut order = None;
        let mut is_scanned = false;

        while !is_scanned {
            self.verification
                .progress(format!("reading table {name}: {}", counted(rows, "row")))?;
            let HeapChunk { chunk, charset, is_last } =
                chunks.recv().await.ok_or_else(|| internal("its scan ended unexpectedly"))??;
            let chunk = chunk.ok_or_else(altered)?;
            let encoder = match &mut encoder {
                Some(encoder) => encoder,
                None => encoder.insert(RowEncoder::new(format, charset)?),
            };
            is_scanned = is_last;
            let (relation, encoded) = encoder.encode(&chunk).await?.ok_or_else(altered)?;

            if relation.rekeyed(&self.task.format.debezium)?.is_some() {
                let message = "has Debezium's record key, which need not identify a row";
                return Err(Fault::new(FaultKind::Configuration, format!("table {name}"), message)
                    .remedy("compare what consumers have stored instead"));
            }
            match self.mode {
                ComparisonMode::Repair if relation.key.is_empty() => return Err(no_key(name)),
                ComparisonMode::Check | ComparisonMode::Scheduled if rows > MAX_ROWS => {
                    table.is_too_large = true;
                    return Err(too_large(format!("table {name}"), MAX_ROWS, "rows"));
                }
                _ => {}
            }
            if self.task.format.debezium.flatten.is_some() && relation.key.is_empty() {
                let message = "has no key, so flattened rows do not show which row they replace";
                return Err(Fault::new(FaultKind::Configuration, format!("table {name}"), message)
                    .remedy("add a primary key"));
            }

            let first = table.relation.get_or_insert_with(|| Arc::clone(relation));
            // The order of a relation's rows changes if the relation is rewritten. A scan may also
            // move on to another partition, which is no restart.
            let ScanRange { relation: scanned, order: hash, file, .. } = chunk.range;
            let previous = order.replace((scanned, (hash, file)));
            let restarted = previous.is_some_and(|(previous_scanned, previous_order)| {
                previous_scanned == scanned && previous_order != (hash, file)
            });
            if restarted || first.key != relation.key || !has_same_columns(first, relation) {
                return Err(altered());
            }

            let database = &self.task.source.database;
            let index = *table.index.get_or_insert_with(|| collector.add_table(database, relation));
            collector.add_rows(index, encoded, &mut entries);
            entries.retain(|entry| self.keys.borrow_mut().admits(entry));
            entries.drain(..).try_for_each(|entry| spill.push(&entry))?;
            rows += chunk.len() as u64;
            self.throttle(rows, started).await?;
        }

        if let Some(index) = table.index {
            collector.finish_table(index);
            collector.set_history(index, table.history.clone());
        }
        Ok(())
    }

    pub(super) fn chunk_limits(&self) -> ChunkLimits {
        if self.verification.is_paced() { SLICE } else { ChunkLimits::default() }
    }

    pub(super) fn heap(&self, table: &VerifiedTable) -> HeapScan {
        HeapScan {
            source: self.source.clone(),
            publications: self.set.publication_names().into_iter().map(str::to_owned).collect(),
            oid: table.oid,
            limits: self.chunk_limits(),
            rule: self.set.rules.rule(&table.name).cloned(),
            rows: table.rows.clone(),
        }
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
}

/// Returns whether the columns of two relations have the same names, types and order.
fn has_same_columns(one: &Relation, other: &Relation) -> bool {
    let columns = one.columns.iter().map(|column| (&column.name, column.type_oid));
    columns.eq(other.columns.iter().map(|column| (&column.name, column.type_oid)))
}
