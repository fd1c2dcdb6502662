//! Encodes the rows of a table as the task would, apart from its stream.

use std::sync::Arc;

use tidewire_node_core::cdc::batch::ChangeBatch;
use tidewire_node_core::cdc::decode::{Charset, Decoder, Options};
use tidewire_node_core::cdc::encode::{
    DeadLetterTopic, EncodeConfig, EncodeContext, EncodedBatch, Encoder, Need, Output,
};
use tidewire_node_core::cdc::relation::Relation;
use tidewire_node_core::cdc::snapshot::Chunk;
use tidewire_node_core::cdc::table_rules::TaskTables;
use tidewire_node_core::cdc::verify::EncodedRows;
use tidewire_registry::Registry;
use tidewire_shared::spec::{PostgresTask, RecordKey, SnapshotMarker};
use tidewire_shared::{Fault, FaultKind, Lsn, TablePositions};

use crate::runtime::target::blocking;

/// Stands for a key schema that the registry does not have, and that no record can therefore have.
const UNREGISTERED: u32 = u32::MAX;

/// What decides the records of a table.
#[derive(Clone, Copy)]
pub(crate) struct RowFormat<'a> {
    pub(crate) task: &'a PostgresTask,
    pub(crate) tables: &'a TaskTables,
    pub(crate) topic: &'a str,
    pub(crate) partitions: u32,
    pub(crate) money_scale: Option<u32>,
    pub(crate) record_bytes: u64,
}

/// A row that cannot be encoded becomes a dead letter instead of an error.
pub(crate) struct RowEncoder {
    decoder: Decoder,
    changes: ChangeBatch,
    values: (Encoder, EncodedBatch),
    addresses: (Encoder, EncodedBatch),
    /// Only looks schemas up.
    registry: Option<Registry>,
    key_subject: String,
}

impl RowEncoder {
    pub(crate) fn new(format: RowFormat<'_>, charset: Option<Charset>) -> Result<Self, Fault> {
        let RowFormat { task, tables, topic, money_scale, .. } = format;
        let positions = TablePositions { money_scale, ..TablePositions::default() };
        let options = Options::new(tables.clone(), Lsn::ZERO);
        let registry = task.format.debezium.schema_registry.as_deref().map(Registry::new);
        Ok(Self {
            decoder: Decoder::new(Options {
                charset,
                table_positions: Arc::new(positions),
                ..options
            }),
            changes: ChangeBatch::new(),
            values: (format.encoder(Output::Values)?, EncodedBatch::new()),
            addresses: (format.encoder(Output::Addresses)?, EncodedBatch::new()),
            registry: registry.transpose()?.map(Registry::read_only),
            key_subject: format!("{topic}-key"),
        })
    }

    /// Returns the records of a chunk and its table, or `None` if the task excludes the table.
    pub(crate) async fn encode(
        &mut self,
        chunk: &Chunk,
    ) -> Result<Option<(&Arc<Relation>, EncodedRows<'_>)>, Fault> {
        self.changes.clear();
        self.decoder.decode_chunk(chunk, &mut self.changes)?;
        let (changes, (encoder, values)) = (&self.changes, &mut self.values);
        encoder.encode(changes, 0, values)?;
        let (encoder, addresses) = &mut self.addresses;
        while let Err(error) = encoder.encode(changes, 0, addresses) {
            let (Some(Need::Schema(request)), Some(registry)) =
                (error.need.as_deref(), self.registry.clone())
            else {
                return Err(error.into());
            };
            let (subject, schema) = (self.key_subject.clone(), Arc::clone(&request.schema));
            let id = match blocking(move || registry.id(&subject, &schema)).await {
                Err(fault) if fault.kind == FaultKind::Encode => UNREGISTERED,
                found => found?.id,
            };
            encoder.provide_schema(request, id);
        }
        let rows = EncodedRows { changes, values, addresses };
        Ok(self.decoder.chunk_relation().map(|relation| (relation, rows)))
    }
}

impl RowFormat<'_> {
    fn encoder(&self, output: Output) -> Result<Encoder, Fault> {
        let Self { task, tables, partitions, record_bytes, .. } = *self;
        let mut format = task.format.clone();
        format.debezium.topic_prefix.get_or_insert_with(|| task.name.to_string());
        if output == Output::Values {
            format.key = RecordKey::None;
        }
        Encoder::new(EncodeConfig {
            format,
            database: task.source.database.clone(),
            server_version: String::new(),
            partition: task.partition,
            key_change: task.key_change,
            partitions: vec![partitions; tables.topics().len()],
            record_bytes,
            next_ordinal: 1,
            dead_letters: Some(DeadLetterTopic { topic: 0, task: String::new() }),
            snapshot_marker: SnapshotMarker::Insert,
            context: EncodeContext { output, ..EncodeContext::default() },
        })
    }
}
