//! Encodes the rows of a table as the task would, but outside the task's pipeline.

use std::sync::Arc;

use tidewire_cdc::compare::EncodedRows;
use tidewire_cdc::decode::{ChangeDecoder, Charset, DecoderOptions};
use tidewire_cdc::encode::{
    DeadLetterTopic, EncodeConfig, EncodeContext, EncodeOutcome, EncodedBatch, Encoder,
    EncoderOutput,
};
use tidewire_cdc::snapshot::Chunk;
use tidewire_cdc::snapshot::backfill::ComparisonMode;
use tidewire_cdc::stream::batch::ChangeBatch;
use tidewire_cdc::tables::relation::Relation;
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_cdc::values::change::RecordAddress;
use tidewire_registry::RegistryClient;
use tidewire_shared::documents::spec::{PostgresTask, RecordKey, SnapshotMarker};
use tidewire_shared::{Fault, Lsn, TablePositions};

use crate::runtime::blocking::blocking;

/// The settings and state that determine how a table's rows are encoded as records.
#[derive(Clone, Copy)]
pub(crate) struct RowFormat<'a> {
    pub(crate) task: &'a PostgresTask,
    pub(crate) tables: &'a TaskTables,
    pub(crate) topic: &'a str,
    pub(crate) partitions: u32,
    pub(crate) encoding: &'a Arc<TablePositions>,
    pub(crate) mode: ComparisonMode,
}

/// Encodes chunks of rows. A row that cannot be encoded becomes a dead letter instead of an error.
pub(crate) struct RowEncoder {
    decoder: ChangeDecoder,
    changes: ChangeBatch,
    /// The index of each change in its chunk.
    rows: Vec<usize>,
    values: (Encoder, EncodedBatch),
    addresses: (Encoder, EncodedBatch),
    /// The schema registry. Only a repair registers schemas.
    registry: Option<RegistryClient>,
    key_subject: String,
}

impl RowEncoder {
    pub(crate) fn new(format: RowFormat<'_>, charset: Option<Charset>) -> Result<Self, Fault> {
        let RowFormat { task, tables, topic, encoding, mode, .. } = format;
        let options = DecoderOptions::new(tables.clone(), Lsn::ZERO);
        let registry = task.format.debezium.schema_registry.as_deref().map(RegistryClient::new);
        Ok(Self {
            decoder: ChangeDecoder::new(DecoderOptions {
                charset,
                table_positions: Arc::clone(encoding),
                ..options
            }),
            changes: ChangeBatch::new(),
            rows: Vec::new(),
            values: (format.encoder(EncoderOutput::Values)?, EncodedBatch::new()),
            addresses: (format.encoder(EncoderOutput::Addresses)?, EncodedBatch::new()),
            registry: registry.transpose()?.map(|registry| {
                if mode == ComparisonMode::Repair { registry } else { registry.read_only() }
            }),
            key_subject: format!("{topic}-key"),
        })
    }

    /// Returns the records of a chunk and its table, or `None` if the task excludes the table.
    pub(crate) async fn encode(
        &mut self,
        chunk: &Chunk,
    ) -> Result<Option<(&Arc<Relation>, EncodedRows<'_>)>, Fault> {
        self.changes.clear();
        self.rows = self.decoder.decode_chunk(chunk, &mut self.changes)?;
        let changes = &self.changes;
        let (encoder, values) = &mut self.values;
        encoder.encode(changes, 0, values)?.require_complete()?;
        let (encoder, addresses) = &mut self.addresses;
        loop {
            let (request, error) = match encoder.encode(changes, 0, addresses)? {
                EncodeOutcome::Complete => break,
                EncodeOutcome::NeedsSchema(request, error) => (request, error),
                EncodeOutcome::NeedsTopic(_, error) => return Err(error.into()),
            };
            let registry = self.registry.clone().ok_or(error)?;
            let subject = self.key_subject.clone();
            let schema = Arc::clone(&request.schema);
            let schema = blocking(move || registry.id(&subject, &schema)).await?;
            encoder.provide_schema(&request, schema.id);
        }
        let rows = EncodedRows { changes, values, addresses };
        Ok(self.decoder.chunk_relation().map(|relation| (relation, rows)))
    }

    /// Returns where the task would write the rows of a chunk, by their indexes.
    pub(crate) async fn addresses(
        &mut self,
        chunk: &Chunk,
    ) -> Result<Vec<(usize, RecordAddress)>, Fault> {
        self.encode(chunk).await?;
        let rows = self.rows.iter().zip(self.addresses.1.addresses());
        Ok(rows.filter_map(|(row, address)| Some((*row, address?))).collect())
    }
}

impl RowFormat<'_> {
    fn encoder(&self, output: EncoderOutput) -> Result<Encoder, Fault> {
        let Self { task, tables, partitions, mode, .. } = *self;
        let mut format = task.format.clone();
        format.debezium.topic_prefix.get_or_insert_with(|| task.name.to_string());
        if output == EncoderOutput::Values {
            format.key = RecordKey::None;
        }
        Encoder::new(EncodeConfig {
            format,
            database: task.source.database.clone(),
            server_version: String::new(),
            partition: task.partition,
            key_change: task.key_change,
            partitions: vec![partitions; tables.topics().len()],
            // A repair must not write a row that would stop the task.
            record_bytes: match (mode, output) {
                (ComparisonMode::Repair, EncoderOutput::Values) => task.limits.record_bytes.0,
                _ => u32::MAX.into(),
            },
            next_ordinal: 1,
            dead_letters: Some(DeadLetterTopic { topic: 0, task: String::new() }),
            snapshot_marker: SnapshotMarker::Insert,
            context: EncodeContext { output, ..EncodeContext::default() },
        })
    }
}
