//! Tells the task's catalog what the decoder delivers and skips.

use tidewire_shared::{DriftCause, Lsn, TableOid, Xid};

use super::super::DecoderOptions;
use super::super::relations::{IncludedTable, RelationEntry};
use super::ChangeDecoder;
use crate::catalog::{SchemaChange, layout_of};
use crate::snapshot::StreamedChange;
use crate::stream::batch::ChangeBatch;
use crate::stream::tracker::TableTracker;
use crate::tables::relation::RelationPurpose;
use crate::tables::table_state::TableEvent;
use crate::values::change::{ChangeOperation, ColumnValue, OldRow};

/// The transaction ID and the LSN of a batch's last change.
#[derive(Clone, Copy)]
pub(super) struct ChangeLocation {
    pub(super) xid: Xid,
    pub(super) lsn: Lsn,
}

/// Tells the tracker about the key, the layout and the missing TOAST values of the last change in
/// `batch`, which came from the stream. `sent` has the change's operation and tuples if this change
/// or an earlier record lacks a TOAST value.
#[inline]
pub(super) fn note_change(
    record: ChangeLocation,
    sent: Option<(ChangeOperation, &[u8])>,
    table: &mut IncludedTable,
    options: &DecoderOptions,
    tracker: &mut TableTracker,
    batch: &mut ChangeBatch,
) {
    tracker.neighbour_keys.note(table.relation.oid, batch);
    if matches!(table.relation.purpose, RelationPurpose::Outbox(_)) {
        tracker.note_event(batch, &table.relation);
    }
    if !table.is_recorded {
        note_definition(record, table, options, tracker, batch);
    }
    if let Some((operation, tuples)) = sent {
        note_values(&table.streamed(record.xid, operation, tuples), table, options, tracker, batch);
    }
}

/// Stores the table's layout and hidden columns in the catalog, at the first record with this
/// definition. Adds a schema change to `batch` if the layout is new and the task announces layouts.
#[inline(never)]
pub(super) fn note_definition(
    record: ChangeLocation,
    table: &mut IncludedTable,
    options: &DecoderOptions,
    tracker: &mut TableTracker,
    batch: &mut ChangeBatch,
) {
    if !table.is_recorded {
        table.is_recorded = true;
        let topics = options.set.rules.topics();
        // An outbox whose rows choose their topics has no topic. The stored destination of such a
        // table is the hash of an empty topic name.
        let topic = topics.get(usize::from(table.relation.topic)).map_or("", String::as_str);
        let layout = layout_of(&table.relation, topic);
        let before = tracker.note_layout(&table.relation, &layout, record.xid);
        table.note_hidden(tracker);
        let columns: Vec<_> =
            table.relation.columns.iter().map(|column| column.name.as_str()).collect();
        if let Some(message) = options.set.rules.exposure(&table.relation.name, &columns) {
            tracker.raise(table.relation.oid, DriftCause::ColumnExposed, &message);
        }
        if options.announces_schemas && before.as_ref() != Some(&layout) {
            batch.schema_changes.push(SchemaChange::new(
                topic,
                before.as_ref(),
                &layout,
                record.lsn,
            ));
        }
    }
}

/// Tells the tracker whether the last change in `batch` lacks a TOAST value, and whether its row
/// must be read again. `streamed` is that change as the server sent it.
#[inline(never)]
fn note_values(
    streamed: &StreamedChange<'_>,
    table: &IncludedTable,
    options: &DecoderOptions,
    tracker: &mut TableTracker,
    batch: &ChangeBatch,
) {
    let mut values =
        batch.changes.last().into_iter().flat_map(|change| batch.new_image(change).values());
    let is_partial = table.relation.purpose == RelationPurpose::Table
        && values.any(|value| value == ColumnValue::Missing);
    // Fetching requires inserts among the table's operations, because the fetched row is delivered
    // as an insert.
    let is_fetched = options.fetches_values && table.operations.insert;
    tracker.track_partial_row(streamed, is_partial && is_fetched);
    if is_partial && !is_fetched {
        if is_insert(batch, options.splits_key_changes) {
            tracker.note_missing_value(streamed.table);
        }
        tracker.apply(streamed.table, TableEvent::PlaceholderDelivered);
    }
}

/// Whether the last change is delivered as an insert.
fn is_insert(batch: &ChangeBatch, splits_key_changes: bool) -> bool {
    let Some((change, relation)) =
        batch.changes.last().and_then(|change| Some((change, batch.relation(change)?)))
    else {
        return false;
    };
    if change.operation == ChangeOperation::Insert {
        return true;
    }

    let old = batch.old_image(change);
    let new = batch.new_image(change);
    let mut columns = relation.key.iter().chain(&relation.partition_columns);
    splits_key_changes
        && change.old_row != OldRow::Absent
        && columns.any(|at| old.value(*at) != new.value(*at))
}

impl ChangeDecoder {
    /// Takes the warnings for the task's log that decoding has produced since the last call.
    pub fn take_warnings(&mut self) -> Vec<String> {
        let mut warnings = std::mem::take(&mut self.warnings);
        warnings.extend(self.tracker.merger.take_restarts().into_iter().filter_map(
            |(table, reason)| {
                Some(format!(
                    "the snapshot of table {} starts over, and repeats rows, because {reason}",
                    self.options.set.names.get(&table)?
                ))
            },
        ));
        for (table, message) in self.tracker.take_new_drift() {
            let name =
                self.options.set.names.get(&table).or_else(|| match self.relations.get(table)? {
                    RelationEntry::IncludedTable(included) => Some(&included.relation.name),
                    RelationEntry::Skipped(skipped) => Some(&skipped.name),
                    _ => None,
                });
            warnings.extend(
                name.map(|name| format!("table {name} may not match its topic: {message}")),
            );
        }
        warnings
    }

    /// Reports a skipped change: as a warning of the table if it has a topic, and otherwise once in
    /// the task's log.
    #[cold]
    pub(super) fn report_skipped(&mut self, oid: TableOid) {
        let Some(RelationEntry::Skipped(table)) = self.relations.get(oid) else { return };
        if table.has_topic {
            self.tracker.raise(oid, DriftCause::ChangesSkipped, &table.message);
        } else if !table.is_reported {
            table.is_reported = true;
            self.warnings.push(format!("table {}: {}", table.name, table.message));
        }
    }
}
