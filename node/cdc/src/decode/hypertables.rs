//! Attributes the changes of TimescaleDB's chunks to their hypertables, as the server does for
//! partitions.

use std::collections::HashMap;

use tidewire_shared::TableOid;

use crate::values::facts::Hypertable;
use crate::values::pgoutput::RelationMessage;

/// The chunks that the server has described on one connection.
#[derive(Debug, Default)]
pub(super) struct DescribedChunks {
    hypertables: HashMap<TableOid, TableOid>,
    /// The column names in each hypertable's last description.
    columns: HashMap<TableOid, Vec<String>>,
}

impl DescribedChunks {
    /// Returns `message` as a description of the hypertable, if it describes a chunk.
    pub(super) fn describe<'a>(
        &mut self,
        message: &RelationMessage<'a>,
        hypertables: &'a [Hypertable],
    ) -> Option<RelationMessage<'a>> {
        let Hypertable { oid, name, .. } =
            hypertables.iter().find(|hypertable| has_chunk(hypertable, message))?;

        // If the columns have changed, forget the hypertable's other chunks, so that no chunk's
        // rows are read with another chunk's columns. After DDL, the server sends a new Relation
        // message for each chunk.
        let columns: Vec<_> = message.columns.iter().map(|column| column.name.to_owned()).collect();
        if self.columns.get(oid) != Some(&columns) {
            self.hypertables.retain(|_, hypertable| hypertable != oid);
            self.columns.insert(*oid, columns);
        }
        self.hypertables.insert(message.oid, *oid);
        Some(RelationMessage {
            oid: *oid,
            schema: &name.schema,
            name: &name.table,
            ..message.clone()
        })
    }

    /// Returns the table that the changes of `relation` belong to.
    #[inline]
    pub(super) fn table_of(&self, relation: TableOid) -> TableOid {
        self.hypertables.get(&relation).copied().unwrap_or(relation)
    }
}

/// Whether `message` describes a chunk of `hypertable`. A chunk that is newer than the stream, or
/// has been dropped, is recognized by its name.
fn has_chunk(hypertable: &Hypertable, message: &RelationMessage<'_>) -> bool {
    let expected = &hypertable.chunk_prefix;
    let numbered = message.name.strip_suffix("_chunk").and_then(|stem| stem.rsplit_once('_'));
    hypertable.chunks.contains(&message.oid)
        || (message.schema == expected.schema
            && numbered.is_some_and(|(prefix, _)| prefix == expected.table))
}
