//! Warns about the tables whose topics may have missed something while the stream was not running, and
//! queues the repairs of a recovery.

use std::collections::HashMap;
use std::sync::Arc;

use tidewire_shared::{CatalogEntry, DriftCause, Gap, Repair, TablePositions};

use super::TaskTable;
use crate::cdc::facts::record_key;
use crate::cdc::publication_mark::name_hash;
use crate::delivery::startup::TopicPin;

/// What a startup has accepted.
#[derive(Clone, Copy, Debug)]
pub struct Gaps<'a> {
    /// The topics as they are now.
    pub topics: &'a [TopicPin],
    /// Whether a record's partition depends on the number of partitions.
    pub spreads_records: bool,
    /// Whether the user has accepted a publication gap.
    pub has_publication_gap: bool,
    /// Whether the delivery mode allows repairs.
    pub can_repair: bool,
}

impl Gaps<'_> {
    /// Adds the warnings for `tables` to their state at the start of a stream.
    pub fn warn(&self, tables: &[TaskTable], state: &mut TablePositions) {
        let gap = state.gap.take();
        let topics: HashMap<_, _> = self.topics.iter().map(|pin| (&pin.name, pin)).collect();
        for table in tables.iter().filter(|table| table.inserts) {
            let Some(before) = state.catalog.get(&table.oid) else { continue };
            let mut entry = CatalogEntry::clone(before);
            if !state.is_unread(table.oid) {
                self.note_gap(gap, table, &mut entry);
            }
            if let Some(topic) = topics.get(&table.topic) {
                self.compare_topic(&mut entry, topic);
            }
            if entry != **before {
                Arc::make_mut(&mut state.catalog).insert(table.oid, Arc::new(entry));
            }
        }
    }

    fn note_gap(&self, gap: Option<Gap>, table: &TaskTable, entry: &mut CatalogEntry) {
        let (cause, message) = match gap {
            None if !self.has_publication_gap => return,
            None => {
                (DriftCause::ChangesMissed, "may have had changes during a gap in its publication")
            }
            Some(Gap::Rewind) => {
                (DriftCause::ChangesMissed, "may have had changes that a rewind skipped")
            }
            Some(_) if !self.can_repair || table.is_outbox || record_key(&table.keys).is_none() => {
                (DriftCause::ChangesMissed, "may have had changes that a recovery skipped")
            }
            Some(Gap::Recovery) => {
                (DriftCause::Recovery, "has not been repaired since the task's recovery")
            }
            Some(Gap::OtherDatabase) => (
                DriftCause::SourceReplaced,
                "has not been repaired since the task moved to another database",
            ),
        };
        entry.add_drift(cause, message);
        if cause != DriftCause::ChangesMissed {
            entry.repair = Some(Repair::queued());
        }
    }

    fn compare_topic(&self, entry: &mut CatalogEntry, topic: &TopicPin) {
        let id = match topic.id {
            (0, 0) => entry.topic_id,
            (high, low) => name_hash(&format!("{high} {low}")),
        };
        let before = (entry.topic_id, entry.topic_partitions);
        entry.topic_id = id;
        entry.topic_partitions = topic.partitions;
        if !entry.has_records || before.1 == 0 {
            return;
        }
        if (before.0 != 0 && before.0 != id) || topic.partitions < before.1 {
            entry.add_drift(DriftCause::RecordsLost, "its topic was deleted and recreated");
        } else if topic.partitions > before.1 && self.spreads_records {
            let message = "its topic has more partitions, so its keys have moved";
            entry.add_drift(DriftCause::KeysMoved, message);
        }
    }
}
