//! Decides how a task continues after a lost slot, or on another server
//! (docs/guides/replacing-postgresql.md).
//!
//! A recovery is a [rewind](crate::replication::rewind) that skips as little as possible, and whose
//! position makes the next startup repair every table.

mod carry;
mod upgrade;

use std::collections::BTreeSet;
use std::sync::Arc;

pub use carry::carry_over;
use tidewire_shared::documents::spec::{Delivery, PostgresTask, SnapshotMode, TableName};
use tidewire_shared::{Fault, FaultKind, Gap, PgPosition, Remedy, WalRewindTarget};
pub use upgrade::ServerUpgrade;

use crate::replication::reconnect::{
    DecodingFingerprint, ServerLineage, is_lost, regressed_restart_lsn,
};
use crate::tables::relation::RelationPurpose;
use crate::tables::table_rules::{TableMatch, TableRule, TaskTables};
use crate::values::facts::{ServerFacts, SlotFacts, TableFacts, TimelineEnd, record_key};
use crate::values::remedy::rewind_remedy;

/// A table that the task selects in the database which it is connected to.
#[derive(Clone, Debug)]
pub struct SourceTable {
    /// Its definition.
    pub facts: TableFacts,
    /// Its settings.
    pub rule: Arc<TableRule>,
    /// Its topic.
    pub topic: String,
}

impl SourceTable {
    /// Returns why a repair cannot restore what the table's topic has missed.
    #[must_use]
    pub fn obstacle(&self, delivery: Delivery) -> Option<&'static str> {
        if self.rule.purpose != RelationPurpose::Table {
            Some("outbox events are not sent again")
        } else if delivery != Delivery::ExactlyOnce {
            Some("a repair needs delivery: exactly_once")
        } else if !self.rule.operations.insert {
            Some("`operations` omits insert")
        } else {
            record_key(&self.facts.unique_keys).is_none().then_some("it has no key")
        }
    }
}

/// A stopped task's position, and the source as it is now.
#[derive(Clone, Copy, Debug)]
pub struct RecoverySituation<'a> {
    /// The durable position.
    pub position: &'a PgPosition,
    /// The connected server.
    pub server: &'a ServerFacts,
    /// Its timeline history.
    pub history: &'a [TimelineEnd],
    /// The task's slot, if it exists.
    pub slot: Option<&'a SlotFacts>,
    /// The fingerprint of the existing publications.
    pub fingerprint: DecodingFingerprint,
    /// Whether all the task's publications exist.
    pub has_publications: bool,
    /// The tables that the task selects.
    pub tables: &'a [SourceTable],
}

impl RecoverySituation<'_> {
    /// Whether the server has another system identifier, or has none of the task's tables under
    /// their known OIDs, as after a restore from a dump.
    #[must_use]
    pub fn is_other_database(&self) -> bool {
        self.lineage() == ServerLineage::Foreign || self.has_other_tables()
    }

    fn has_other_tables(&self) -> bool {
        self.position.tables.as_ref().map(|tables| &tables.known).is_some_and(|known| {
            !known.is_empty()
                && self.tables.iter().all(|table| !known.contains_key(&table.facts.oid))
        })
    }

    /// Returns the position that skips and repeats the fewest changes. That is the current end of
    /// the WAL if the slot is lost, or if its changes cannot be decoded with the present
    /// publications.
    #[must_use]
    pub fn destination(&self) -> WalRewindTarget {
        let can_decode = match self.lineage() {
            // Unless an upgrade has kept it, a slot on another server has copies of delivered
            // changes.
            ServerLineage::Foreign => self.has_publications && !self.has_other_tables(),
            _ => DecodingFingerprint::from(self.position.fingerprint)
                .same_publications(self.fingerprint),
        };
        if !can_decode || is_lost(self.slot) {
            return WalRewindTarget::Now;
        }
        let confirmed = self.slot.and_then(|slot| slot.confirmed_flush);
        let Some(confirmed) = confirmed else {
            return WalRewindTarget::Now;
        };
        match self.lineage() {
            ServerLineage::Continuous { from } if !self.is_restored() => {
                WalRewindTarget::Lsn(from.max(confirmed))
            }
            // Undelivered changes of an unfinished transaction may precede the switch.
            ServerLineage::Diverged(switch) => {
                WalRewindTarget::Lsn(switch.min(self.position.lsn).max(confirmed))
            }
            _ => WalRewindTarget::Slot,
        }
    }

    /// Checks that a recovery needs no confirmation: the same database has lost the slot, or an
    /// earlier recovery was interrupted.
    ///
    /// # Errors
    /// [`FaultKind::SourceState`], with the reason.
    pub fn check_automatic(&self) -> Result<(), Fault> {
        let from = match self.lineage() {
            ServerLineage::Continuous { from }
                if !self.is_other_database() && !self.is_restored() =>
            {
                from
            }
            _ => {
                return Err(needs_confirmation(
                    "does not continue the history of the task's database",
                ));
            }
        };
        let is_slot_ahead = self.slot.is_some_and(|slot| slot.confirmed_flush > Some(from));
        // The gaps after `Rewind` are those that a recovery stores.
        let has_begun =
            self.position.tables.as_ref().is_some_and(|tables| tables.gap > Some(Gap::Rewind));
        if is_lost(self.slot) || is_slot_ahead || has_begun {
            Ok(())
        } else {
            Err(needs_confirmation("still has the task's slot"))
        }
    }

    /// Fails if the task has delivered rows, but all its tables are empty in the new database.
    /// `rows` has the row count of each table, if it is known.
    ///
    /// # Errors
    /// [`FaultKind::SourceState`].
    pub fn check_not_empty(&self, rows: &[Option<u64>]) -> Result<(), Fault> {
        let mut entries = self.position.tables.iter().flat_map(|tables| tables.catalog.values());
        let mut counted = self.tables.iter().zip(rows);
        // An outbox table is usually empty.
        let has_only_outboxes = !self.tables.is_empty()
            && self.tables.iter().all(|table| table.rule.purpose != RelationPurpose::Table);
        if has_only_outboxes
            || !entries.any(|entry| entry.has_records)
            || counted.any(|(_, rows)| *rows != Some(0))
        {
            return Ok(());
        }
        let message = "is not the database that the task has read, and the task's tables are \
            missing or empty there, so a repair would delete every key";
        let remedy = Remedy::from("check source.hosts, and that the copy is complete").or(
            rewind_remedy("if that is intended, continue without a repair", WalRewindTarget::Now),
        );
        Err(Fault::new(FaultKind::SourceState, "source server", message).remedy(remedy))
    }

    /// Returns the tables that the task has delivered and `rules` still select, but which do not
    /// exist.
    #[must_use]
    pub fn missing_tables(&self, rules: &TaskTables) -> Vec<String> {
        let present: BTreeSet<_> =
            self.tables.iter().map(|table| table.facts.name.to_string()).collect();
        let entries = self.position.tables.iter().flat_map(|tables| tables.catalog.values());
        let names = entries.filter_map(|entry| Some(&entry.definition.as_ref()?.name));
        names
            .filter(|name| !present.contains(*name) && may_be_selected(rules, name))
            .cloned()
            .collect()
    }

    fn lineage(&self) -> ServerLineage {
        ServerLineage::of(self.position, self.server, self.history)
    }

    /// Whether the slot's `restart_lsn` has moved backwards, as after the server was restored from
    /// an earlier copy.
    fn is_restored(&self) -> bool {
        regressed_restart_lsn(self.position, self.server, self.slot).is_some()
    }
}

fn needs_confirmation(reason: &str) -> Fault {
    Fault::new(FaultKind::SourceState, "source server", reason)
}

/// Whether `rules` may select a table that is displayed as `name`.
fn may_be_selected(rules: &TaskTables, name: &str) -> bool {
    TableName::displayed_as(name)
        .any(|table| !matches!(rules.match_table(&table), Ok(TableMatch::Excluded)))
}

/// Describes what the repairs of a task's recovery do, and what they do not restore.
#[must_use]
pub fn describe_repairs(task: &PostgresTask) -> Vec<String> {
    if task.delivery != Delivery::ExactlyOnce {
        return vec!["skipped changes are not restored, and every table gets a warning".to_owned()];
    }
    let lines = [
        Some("a repair then writes the current row or a delete for each key that differs"),
        Some("the intermediate states of rows that changed in the meantime are not restored"),
        Some(
            "if a topic's records have expired, deletes cannot be known, and the table keeps a \
             warning",
        ),
        task.format.debezium.messages.as_ref().map(|_| "skipped logical messages are not restored"),
        (task.snapshot.mode != SnapshotMode::Initial)
            .then_some("rows that predate the task and were never delivered are written too"),
    ];
    lines.into_iter().flatten().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests;
