//! Stores the restrictions that the stream shows, which a listing of the source can miss: a table
//! may be created and renamed, or a partition created and detached, while the task is paused.

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{DriftCause, TableOid};

use super::super::relations::RelationEntry;
use super::ChangeDecoder;
use crate::catalog::copies::column_hashes;
use crate::catalog::restrictions::{SelectedTable, is_restricted};
use crate::stream::tracker::TableTracker;
use crate::tables::table_state::{NameChange, RestrictionChange};
use crate::values::pgoutput::RelationMessage;

/// The name that a table had in the source when its rows were written or read. The pipeline
/// delivers them under the name that the table has in the table set.
#[derive(Clone, Copy)]
pub(super) enum SourceName<'a> {
    BeforeListing(&'a TableName),
    SinceListing(&'a TableName),
}

/// What the stream shows of one table's restrictions.
#[derive(Default)]
pub(super) struct StreamedNames {
    pub(super) names: Vec<TableName>,
    pub(super) is_copy: bool,
    pub(super) columns: Option<Vec<u32>>,
}

impl StreamedNames {
    /// Adds the names to those that restrict the table `oid`. A stored table keeps its own name and
    /// columns, because the stream can be older than the last listing.
    pub(super) fn store(self, tracker: &mut TableTracker, oid: TableOid, name: &TableName) {
        let stored = tracker.tables().restricted.get(&oid);
        let present = stored.map_or(name, |stored| &stored.name).clone();
        let change = RestrictionChange::Table {
            oid,
            names: NameChange { present, added: self.names, lifted: Vec::new() },
            is_waiting: stored.is_some_and(|stored| stored.is_waiting),
            is_copy: self.is_copy,
            columns: if stored.is_none() { self.columns } else { None },
        };
        tracker.change_restrictions(&[change]);
    }
}

/// Records that the table in `message` has had the restricted name `actual`.
pub(super) fn store_name(
    tracker: &mut TableTracker,
    message: &RelationMessage<'_>,
    actual: &TableName,
) {
    let columns = Some(column_hashes(column_names(message)));
    let streamed = StreamedNames { names: vec![actual.clone()], is_copy: false, columns };
    streamed.store(tracker, message.oid, actual);
}

pub(super) fn column_names<'m>(message: &RelationMessage<'m>) -> Vec<&'m str> {
    message.columns.iter().map(|column| column.name).collect()
}

impl ChangeDecoder {
    /// Records that a row of `table` is in `partition`.
    #[cold]
    pub(super) fn note_partition_of(
        &mut self,
        table: TableOid,
        partition: TableOid,
        name: &TableName,
    ) {
        let is_chunk = self.chunks.table_of(partition) != partition;
        if let Some(RelationEntry::IncludedTable(root)) = self.relations.get(table)
            && !is_chunk
            && is_restricted(self.options.set.rules.rules(), &root.relation.name)
        {
            let names = vec![root.relation.name.clone()];
            let streamed = StreamedNames { names, ..StreamedNames::default() };
            streamed.store(&mut self.tracker, partition, name);
        }
    }

    /// Returns why the rows of the table in `message` must not be delivered under the name that
    /// they have there.
    pub(super) fn restriction_of(
        &self,
        message: &RelationMessage<'_>,
        source_name: SourceName<'_>,
    ) -> Option<String> {
        let rules = self.options.set.rules.rules();
        let stored = self.tracker.tables();
        let restricted = stored.restricted.get(&message.oid);
        let table = SelectedTable {
            oid: message.oid,
            name: &message.table_name(),
            columns: &column_names(message),
            is_copy: restricted.is_some_and(|stored| stored.is_copy),
        };

        let former_names = restricted.into_iter().flat_map(|stored| &stored.restricted_as);
        let checked = table.check(rules, stored, former_names).and_then(|()| match source_name {
            SourceName::BeforeListing(name) => table.check(rules, stored, [name]),
            SourceName::SinceListing(name) if name != table.name => table.check_name(rules, name),
            SourceName::SinceListing(_) => Ok(()),
        });
        checked.err().map(|fault| fault.message)
    }

    /// Whether the name `actual` has to be stored for the table in `message`. It need not if the
    /// table is delivered under another name, which has been found to be restrictive enough.
    pub(super) fn must_store_name(
        &self,
        message: &RelationMessage<'_>,
        actual: &TableName,
        is_refused: bool,
    ) -> bool {
        let name = message.table_name();
        let is_delivered = !is_refused && self.options.set.rules.rule(&name).is_some();
        is_restricted(self.options.set.rules.rules(), actual) && (*actual == name || !is_delivered)
    }

    /// Whether the topic of `table` would lack the changes that are left out now. It would not if
    /// the table has yet to join the task, or to get its first snapshot.
    pub(super) fn needs_its_changes(&self, table: TableOid) -> bool {
        self.options.set.names.contains_key(&table) && !self.tracker.tables().is_unread(table)
    }

    /// Whether the rows that were read for the table in `message` must be left out. The table then
    /// gets a warning, which lasts until the next table set takes the table out of the task.
    pub(super) fn refuses_read_rows(
        &mut self,
        message: &RelationMessage<'_>,
        actual: &TableName,
    ) -> bool {
        let Some(reason) = self.restriction_of(message, SourceName::SinceListing(actual)) else {
            return false;
        };
        self.tracker.raise(message.oid, DriftCause::ChangesSkipped, &reason);
        true
    }
}
