//! Begins and ends the changelogs of tables. A snapshot may fold changes only into a topic that has
//! no row of its table, because it would otherwise leave out the deletes of those rows.

use std::collections::BTreeSet;

use tidewire_delivery::startup::TopicPin;
use tidewire_shared::documents::spec::{OnDrift, Snapshot, SnapshotMethod};
use tidewire_shared::{DriftCause, TableOid, TablePositions};

use super::TaskTable;
use super::gaps::id_hash;
use crate::tables::table_state::{TableEvent, TableStates};

/// What is known about the changelogs of some tables.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangelogSelection<'a> {
    /// The task's settings.
    pub(crate) snapshot: Snapshot,
    /// The tables to which [a changelog applies](crate::tables::changelog::applies).
    pub(crate) eligible: &'a BTreeSet<TableOid>,
    /// The stored state of the tables.
    pub(crate) before: &'a TablePositions,
    /// The topics as they are now.
    pub(crate) topics: &'a [TopicPin],
    /// The topics that had records before the task wrote to them.
    pub(crate) adopted_topics: &'a BTreeSet<&'a str>,
}

impl ChangelogSelection<'_> {
    /// Updates a state in which `tables` have joined.
    pub(crate) fn update(&self, tables: &[TaskTable], state: &mut TableStates) {
        for table in tables {
            let oid = table.oid;
            if self.before.is_withheld(oid) && self.is_renamed_within_topic(table, state) {
                let message = "was renamed while its changes were withheld";
                state.apply(oid, TableEvent::Drifted(DriftCause::DeletesUnknown, message));
            }
            if self.eligible.contains(&oid) {
                self.enable(table, state);
            } else if state.changelog(oid).is_some() {
                if self.snapshot.method == SnapshotMethod::Auto {
                    let reason = "its key, its replica identity or its settings have changed";
                    state.apply(oid, TableEvent::ChangelogBroken(reason));
                }
                state.apply(oid, TableEvent::ChangelogDisabled);
            }
        }
    }

    /// Gives a table a changelog, marks it as broken if the topic has records that it does not
    /// continue, and plans the table's snapshot.
    fn enable(&self, table: &TaskTable, state: &mut TableStates) {
        let oid = table.oid;
        // Under FOR ALL TABLES, a new table has records before it joins.
        let begins_late = state.changelog(oid).is_none()
            && self.before.known.contains_key(&oid)
            && (state.has_records(oid) || state.scans.contains_key(&oid));
        state.apply(oid, TableEvent::ChangelogEnabled);
        if begins_late {
            let reason = "some predate its replica identity or snapshot.method";
            state.apply(oid, TableEvent::ChangelogBroken(reason));
        }

        let is_renamed = self.is_renamed_within_topic(table, state);
        if is_renamed {
            state.apply(
                oid,
                TableEvent::ChangelogBroken("its topic has them under an earlier name"),
            );
        }
        if is_renamed || self.adopted_topics.contains(table.topic.as_str()) {
            state.describe(oid, |entry| entry.has_records = true);
        }
        let repairs_drift = self.snapshot.on_drift == OnDrift::Repair;
        state.apply(oid, TableEvent::SnapshotPlanned { repairs_drift });
    }

    /// Whether a table that had records has been renamed, and keeps its topic. Without topic IDs,
    /// every rename is assumed to keep the topic.
    fn is_renamed_within_topic(&self, table: &TaskTable, state: &TableStates) -> bool {
        if !self.before.has_records(table.oid) || state.has_records(table.oid) {
            return false;
        }
        let id = self.topics.iter().find(|pin| pin.name == table.topic).and_then(id_hash);
        // A stored ID of 0 is unknown.
        id.is_none_or(|id| [0, id].contains(&self.before.catalog[&table.oid].topic_id))
    }
}

#[cfg(test)]
mod tests;
