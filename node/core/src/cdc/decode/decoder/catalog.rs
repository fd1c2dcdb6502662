//! Tells the task's catalog what the decoder delivers and skips.

use tidewire_shared::{DriftCause, Lsn};

use super::super::Options;
use super::super::relations::{IncludedTable, RelationEntry};
use super::Decoder;
use crate::cdc::batch::ChangeBatch;
use crate::cdc::catalog::{SchemaChange, layout_of};
use crate::cdc::change::{OldRow, Operation, Value};
use crate::cdc::snapshot::Merger;

/// The circumstances of a batch's last change.
#[derive(Clone, Copy)]
pub(super) struct Record {
    pub(super) xid: u32,
    pub(super) lsn: Lsn,

    /// Whether the server left out an unchanged TOAST value.
    pub(super) has_unchanged: bool,
}

/// Takes note of the last change in `batch`.
#[inline(never)]
pub(super) fn note(
    record: Record,
    table: &mut IncludedTable,
    options: &Options,
    merger: &mut Merger,
    batch: &mut ChangeBatch,
) {
    let oid = table.relation.oid;
    if !std::mem::replace(&mut table.is_recorded, true) {
        let topics = options.tables.topics();
        let topic = topics.get(usize::from(table.relation.topic)).map_or("", String::as_str);
        let layout = layout_of(&table.relation, topic);
        let before = merger.note_layout(&table.relation, &layout, record.xid);
        table.note_hidden(merger);
        if options.announces_schemas && before.as_ref() != Some(&layout) {
            batch.schema_changes.push(SchemaChange::new(
                topic,
                before.as_ref(),
                &layout,
                record.lsn,
            ));
        }
    }

    if record.has_unchanged && inserts_without_value(batch, options.splits_key_changes) {
        merger.note_missing_value(oid);
    }
}

/// Whether the last change is delivered as an insert that is missing a value.
fn inserts_without_value(batch: &ChangeBatch, splits_key_changes: bool) -> bool {
    let Some((change, relation)) =
        batch.changes.last().and_then(|it| Some((it, batch.relation(it)?)))
    else {
        return false;
    };
    let (old, new) = (batch.old_image(change), batch.new_image(change));
    let is_split = || {
        let mut columns = relation.key.iter().chain(&relation.partition_columns);
        splits_key_changes
            && change.old_row != OldRow::Absent
            && columns.any(|at| old.value(*at) != new.value(*at))
    };
    (change.operation == Operation::Insert || is_split())
        && new.values().any(|value| value == Value::Missing)
}

impl Decoder {
    /// Takes the warnings for the task's log that decoding has produced since the last call.
    pub fn take_warnings(&mut self) -> Vec<String> {
        let mut warnings = std::mem::take(&mut self.warnings);
        warnings.extend(self.merger.take_restarts().into_iter().filter_map(|(table, reason)| {
            Some(format!(
                "the snapshot of table {} starts over, and repeats rows, because {reason}",
                self.options.names.get(&table)?
            ))
        }));
        for (table, message) in self.merger.take_new_drift() {
            let name =
                self.options.names.get(&table).or_else(|| match self.relations.get(table)? {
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

    #[cold]
    pub(super) fn report_skipped(&mut self, oid: u32) {
        let Some(RelationEntry::Skipped(table)) = self.relations.get(oid) else { return };
        if table.has_topic {
            self.merger.raise(oid, DriftCause::ChangesSkipped, &table.message);
        } else if !std::mem::replace(&mut table.is_reported, true) {
            self.warnings.push(format!("table {}: {}", table.name, table.message));
        }
    }
}
