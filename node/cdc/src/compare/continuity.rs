//! Finds the records of a changelog that do not continue the previous record of their key.

use super::entry::{NOT_CARRIED, NULL, RecordEffect, RecordEvent, ValueHash};

/// The timestamps of the latest invalid records, in Unix milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Continuity {
    /// An insert of an existing key, or an old row that differs from the previous new row.
    pub last_conflict_ms: Option<i64>,
    /// An update or a delete of a key without a row. Compaction and retention also leave such
    /// records.
    pub last_orphan_ms: Option<i64>,
}

impl Continuity {
    /// Checks that the `old` row of a record equals `previous`, the row that the earlier records of
    /// its key have left. Stores the record's timestamp if the record is invalid.
    pub(super) fn check(
        &mut self,
        event: RecordEvent,
        old: &[ValueHash],
        previous: Option<&[ValueHash]>,
    ) {
        // Only a record that has an old row, or an update, shows that a row should have existed.
        let last = match previous {
            Some(row) if event.effect == RecordEffect::Insert || contradicts(old, row) => {
                &mut self.last_conflict_ms
            }
            None if event.effect == RecordEffect::Update || !old.is_empty() => {
                &mut self.last_orphan_ms
            }
            _ => return,
        };
        *last = Some(event.timestamp).max(*last);
    }
}

/// Whether a value that the `old` row carries differs from the `previous` row.
fn contradicts(old: &[ValueHash], previous: &[ValueHash]) -> bool {
    // Consumers read a column that was added after the previous record as NULL.
    old.iter().zip(previous).any(|(old, previous)| {
        let expected = if *previous == NOT_CARRIED { NULL } else { *previous };
        *old != NOT_CARRIED && *old != expected
    })
}
