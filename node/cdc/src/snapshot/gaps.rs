//! Warns about the tables whose topics may have missed something while the stream was not running,
//! and queues the repairs of a recovery.

use std::collections::HashMap;

use tidewire_delivery::startup::TopicPin;
use tidewire_shared::positions::table_catalog::TableInTopic;
use tidewire_shared::{DriftCause, Gap, TopicId};

use super::TaskTable;
use crate::tables::table_state::{TableEvent, TableStates};
use crate::values::facts::record_key;
use crate::values::hash::name_hash;

/// The gaps that a startup has accepted, and the facts that decide which tables get a warning for
/// them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AcceptedGaps<'a> {
    /// The topics as they are now.
    pub(crate) topics: &'a [TopicPin],
    /// Whether a record's partition depends on the number of partitions.
    pub(crate) spreads_records: bool,
    /// Whether the user has accepted a publication gap.
    pub(crate) has_publication_gap: bool,
    /// Whether the delivery mode allows repairs.
    pub(crate) can_repair: bool,
}

/// Returns the value for `CatalogEntry::topic_id`, unless the brokers report no IDs.
pub(super) fn id_hash(topic: &TopicPin) -> Option<u32> {
    match topic.id {
        TopicId(0, 0) => None,
        TopicId(high, low) => Some(name_hash(&format!("{high} {low}"))),
    }
}

impl AcceptedGaps<'_> {
    /// Adds the warnings for `tables` to their state.
    pub(crate) fn warn(&self, tables: &[TaskTable], state: &mut TableStates) {
        let gap = state.take_gap();
        let topics: HashMap<_, _> = self.topics.iter().map(|pin| (&pin.name, pin)).collect();
        for table in tables.iter().filter(|table| table.inserts) {
            // A first snapshot makes up for a gap, but does not delete the rows of a table that
            // this table has replaced.
            let is_successor = state.has_drift(table.oid, DriftCause::Replaced);
            if !state.is_unread(table.oid) || is_successor {
                self.note_gap(gap, table, state);
            }
            if let Some(topic) = topics.get(&table.topic) {
                self.compare_topic(table, topic, state);
            }
        }
    }

    /// Warns a table about `gap`, or else about a gap in the publication. After a recovery, also
    /// queues a repair if the table can have one.
    fn note_gap(&self, gap: Option<Gap>, table: &TaskTable, state: &mut TableStates) {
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
        state.apply(table.oid, TableEvent::Drifted(cause, message));
        if cause != DriftCause::ChangesMissed {
            state.apply(table.oid, TableEvent::RepairQueued { is_confirmed: false });
            state.apply(table.oid, TableEvent::ChangesWithheld("the task was recovered"));
        }
    }

    /// Stores the ID and the partition count of a table's topic, and warns if they differ from the
    /// stored ones. A stored 0 is unknown. Kafka cannot remove partitions, so a topic with fewer
    /// has been recreated.
    fn compare_topic(&self, table: &TaskTable, topic: &TopicPin, state: &mut TableStates) {
        let published_as = TableInTopic::new(table.name.to_string(), topic.name.clone());
        let table = table.oid;
        let Some(before) = state.catalog.get(&table).cloned() else { return };
        let id = id_hash(topic).unwrap_or(before.topic_id);
        state.describe(table, |entry| {
            entry.published_as = Some(published_as);
            entry.topic_id = id;
            entry.topic_partitions = topic.partitions;
        });
        if !before.has_records || before.topic_partitions == 0 {
            return;
        }

        let has_other_id = before.topic_id != 0 && before.topic_id != id;
        if has_other_id || topic.partitions < before.topic_partitions {
            let message = "its topic was deleted and recreated";
            state.apply(table, TableEvent::Drifted(DriftCause::RecordsLost, message));
        } else if topic.partitions > before.topic_partitions && self.spreads_records {
            let message = "its topic has more partitions, so its keys have moved";
            state.apply(table, TableEvent::Drifted(DriftCause::KeysMoved, message));
        }
    }
}
