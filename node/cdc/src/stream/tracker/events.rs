//! Keeps the snapshot of an outbox table from repeating the events that the stream has delivered.

use std::collections::BTreeSet;

use sha2::{Digest as _, Sha256};
use tidewire_shared::{DriftCause, RowKey, TableOid};

use super::TableTracker;
use crate::stream::batch::ChangeBatch;
use crate::tables::relation::{Relation, RelationPurpose};
use crate::values::change::ColumnValue;

/// How many events are remembered for a table. They are part of every position record.
const MAX_EVENTS: usize = 8 << 10;
/// `int8`, `int2` and `int4`.
const INTEGER_TYPES: [u32; 3] = [20, 21, 23];

/// Returns the table and the key of the batch's last change, if that is an event with a key.
fn last_event(batch: &ChangeBatch) -> Option<(TableOid, RowKey)> {
    let change = batch.changes.last()?;
    let relation = batch
        .relation(change)
        .filter(|relation| matches!(relation.purpose, RelationPurpose::Outbox(_)))?;
    let mut key = Vec::new();
    for at in &relation.key {
        let ColumnValue::Text(text) = batch.new_image(change).value(*at) else { return None };
        key.push(text.to_vec());
    }
    (!key.is_empty()).then_some((relation.oid, RowKey(key)))
}

/// Hashes the key of an event. The result is stored, so the function must not change.
fn digest(key: &RowKey) -> u64 {
    let digest = Sha256::digest(key.0.join(&0));
    u64::from_be_bytes(std::array::from_fn(|at| digest[at]))
}

/// Whether `key` is known to sort after `upper`. Only integer keys are compared here, because only
/// the server can order other keys.
fn is_beyond(key: &RowKey, upper: &RowKey) -> bool {
    integer_key(key).zip(integer_key(upper)).is_some_and(|(key, upper)| key > upper)
}

fn integer_key(key: &RowKey) -> Option<i64> {
    match &key.0[..] {
        [text] => str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}

impl TableTracker {
    /// Remembers the batch's last change, which the stream has delivered, if a snapshot may read it
    /// too.
    #[inline(never)]
    pub(crate) fn note_event(&mut self, batch: &ChangeBatch, relation: &Relation) {
        // Under FOR ALL TABLES, a new table is streamed before it joins the task.
        if !self.states.pending.contains(&relation.oid)
            && self.states.known.contains_key(&relation.oid)
        {
            return;
        }
        let Some((table, key)) = last_event(batch) else { return };
        let column = &relation.columns[relation.key[0]];
        let range = self.states.scans.get(&table).map(|scan| &scan.range);
        let upper = range
            .filter(|range| range.key == [column.name.as_str()])
            .and_then(|range| range.upper.as_ref());
        // The scan ends at `upper`, so it never reads an event with a greater key.
        if INTEGER_TYPES.contains(&column.type_oid)
            && upper.is_some_and(|upper| is_beyond(&key, upper))
        {
            return;
        }
        if self.states.streamed_events.get(&table).is_some_and(|events| events.len() >= MAX_EVENTS)
        {
            let message = "received so many events during its snapshot that some may be repeated";
            return self.raise(table, DriftCause::EventsRepeated, message);
        }
        self.states.add_streamed_event(table, digest(&key));
    }

    /// Whether the batch's last change, which a snapshot has read, is among its table's `streamed`
    /// events.
    pub(crate) fn is_streamed_event(streamed: &BTreeSet<u64>, batch: &ChangeBatch) -> bool {
        last_event(batch).is_some_and(|(_, key)| streamed.contains(&digest(&key)))
    }
}
