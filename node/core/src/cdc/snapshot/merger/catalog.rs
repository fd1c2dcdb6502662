//! Updates the task's catalog at the right points of the stream, and raises drift.

use std::collections::HashMap;
use std::sync::Arc;

use tidewire_shared::spec::Operations;
use tidewire_shared::table_catalog::{HiddenColumn, RecordLayout};
use tidewire_shared::{Catalog, CatalogEntry, DriftCause, Lsn, Resolution, TableOid, Xid};

use super::Merger;
use crate::cdc::catalog::{Observation, add_former_name, hidden};
use crate::cdc::data_type::money;
use crate::cdc::facts::{POLARDB_ROWID, UniqueKey, record_key};
use crate::cdc::relation::Relation;
use crate::cdc::snapshot::roster::REPLACED;
use crate::cdc::table_state::TableEvent;

/// The comparisons of the catalog with the source on one connection.
#[derive(Debug, Default)]
pub(super) struct Observations {
    pub(super) waiting: Option<Observation>,
    pub(super) has_applied: bool,
    /// The tables whose dead letters have a warning that no batch carries yet.
    warned_tables: Vec<TableOid>,
    /// The transaction with which the stream last changed each entry. An observation that does not
    /// see it would undo that change.
    changed_by: HashMap<TableOid, Xid>,
}

impl Merger {
    pub(crate) fn take_warned_tables(&mut self) -> Vec<TableOid> {
        std::mem::take(&mut self.observations.warned_tables)
    }

    pub(crate) fn catalog(&self) -> &Catalog {
        &self.tables.catalog
    }

    pub(crate) fn take_new_drift(&mut self) -> Vec<(TableOid, String)> {
        self.tables.take_new_warnings()
    }

    pub(super) fn observe_catalog(&mut self, observation: Observation) {
        match &self.observations.waiting {
            None if observation.is_empty() => self.apply_observation(observation),
            None => self.observations.waiting = Some(observation),
            Some(_) => {}
        }
    }

    /// Applies the waiting observation if the stream has passed it between two transactions.
    #[inline]
    pub(crate) fn apply_due_observation(&mut self, lsn: Lsn) {
        if let Some(observation) = self.observations.waiting.take_if(|it| it.fence <= lsn) {
            self.apply_observation(observation);
        }
    }

    #[cold]
    fn apply_observation(&mut self, observation: Observation) {
        let Observation { visibility, changed, gone, lost_records, rejected, .. } = observation;
        self.observations.changed_by.retain(|_, xid| !visibility.sees(*xid));
        let money_scale = self.tables.money_scale.unwrap_or(money::C_SCALE);
        for (table, observed) in changed {
            let Some(entry) = self.tables.catalog.get(&table) else { continue };
            if !self.observations.changed_by.contains_key(&table) {
                let mut drift = observed.drift(entry, money_scale);
                // A snapshot that has delivered nothing yet reads the new file.
                let is_unread = self.tables.is_unread(table);
                drift.retain(|it| !(is_unread && it.cause == DriftCause::Rewritten));
                let hidden = observed.hidden_columns(&self.tables.catalog, table);
                self.tables.describe(table, |entry| observed.update(entry, hidden));
                drift.iter().for_each(|it| self.raise(table, it.cause, &it.message));
            }
        }
        for table in lost_records {
            let message = "its topic has lost records, as after an unclean leader election";
            self.raise(table, DriftCause::RecordsLost, message);
        }
        for table in rejected {
            if self.tables.catalog.contains_key(&table) {
                self.raise(
                    table,
                    DriftCause::ChangesRejected,
                    "has changes that became dead letters",
                );
            }
            self.observations.warned_tables.push(table);
        }
        for table in gone {
            self.apply(table, TableEvent::Forgotten);
        }
        self.observations.has_applied = true;
    }

    /// Records that transaction `xid` has a row with this layout. Returns the previous layout.
    pub(crate) fn note_layout(
        &mut self,
        relation: &Relation,
        layout: &RecordLayout,
        xid: Xid,
    ) -> Option<RecordLayout> {
        let table = relation.oid;
        let entry = self.tables.catalog.get(&table).cloned().unwrap_or_default();
        let key: Vec<_> =
            relation.key.iter().map(|at| relation.columns[*at].name.clone()).collect();
        let has_new_key =
            relation.key_known && record_key(&entry.keys).map_or(&[][..], |it| &it.columns) != key;
        if has_new_key {
            self.observations.changed_by.insert(table, xid);
        }
        self.tables.describe(table, |entry| {
            if has_new_key {
                let key = UniqueKey {
                    primary: true,
                    not_null: true,
                    columns: key,
                    ..UniqueKey::default()
                };
                entry.keys = Vec::from_iter((!key.columns.is_empty()).then_some(key));
            }
            if entry.definition.is_none() && !entry.has_records {
                entry.first_xid = Some(xid);
            }
            entry.layout = Some(layout.clone());
            entry.has_records = true;
        });
        self.compare_layouts(relation, entry.layout.as_ref(), layout);
        if has_replaced_unobserved_column(&entry, layout) {
            self.raise(table, DriftCause::ColumnChanged, "a new column may have been renamed");
        }
        entry.layout.clone()
    }

    fn compare_layouts(
        &mut self,
        relation: &Relation,
        before: Option<&RecordLayout>,
        layout: &RecordLayout,
    ) {
        let table = relation.oid;
        let key = layout.key.join(", ");
        if !relation.key_known {
            let delivered = if key.is_empty() {
                "without a key".to_owned()
            } else {
                format!("with the key ({key})")
            };
            let message = format!(
                "rows were delivered {delivered}, because DDL had removed the key that they were written with"
            );
            self.raise(table, DriftCause::KeyChanged, &message);
        }
        match before {
            Some(before) if before.destination != layout.destination => {
                self.tables.depart(before.destination);
                self.tables.describe(table, |entry| add_former_name(entry, before));
            }
            Some(before) if before.key != layout.key => {
                let message =
                    format!("its key changes from ({}) to ({key})", before.key.join(", "));
                self.raise(table, DriftCause::KeyChanged, &message);
            }
            _ => {}
        }
        // The stream can deliver rows of an earlier table after its successor has joined.
        let known = Arc::clone(&self.tables.known);
        if known.get(&table) != Some(&layout.destination)
            && let Some((successor, _)) = known.iter().find(|(_, it)| **it == layout.destination)
        {
            self.raise(*successor, DriftCause::Replaced, REPLACED);
        }
    }

    /// Records the columns that are masked or excluded in a row, and the [`CatalogEntry::sent_columns`].
    pub(crate) fn note_hidden(
        &mut self,
        table: TableOid,
        columns: Vec<HiddenColumn>,
        sent: Vec<String>,
    ) {
        if !sent.is_empty() || self.tables.catalog.contains_key(&table) {
            self.tables.describe(table, |entry| {
                hidden::merge(&mut entry.hidden, columns);
                entry.sent_columns = sent;
            });
        }
    }

    /// Records that transaction `xid` has a row in this partition.
    pub(crate) fn note_partition(&mut self, table: TableOid, partition: TableOid, xid: Xid) {
        if self.tables.catalog.get(&table).is_some_and(|it| !it.occupied.contains(&partition)) {
            self.observations.changed_by.insert(table, xid);
            self.tables.describe(table, |entry| entry.occupied.extend([partition]));
        }
    }

    /// Records a truncate in the stream. Even a delivered one can conceal a rewrite of the new file.
    pub(crate) fn note_truncate(
        &mut self,
        table: TableOid,
        operations: Operations,
        repairs_truncates: bool,
    ) {
        self.rounds.remove(&table);
        if self.tables.is_folding(table) {
            self.apply(table, TableEvent::ScanDiscarded);
        }
        if operations.delete && self.tables.has_records(table) {
            let message = match operations.truncate {
                true => "was truncated",
                false => "was truncated, and `operations` omits truncate",
            };
            self.raise(table, DriftCause::Rewritten, message);
            if repairs_truncates && !operations.truncate {
                self.apply(table, TableEvent::ChangesWithheld("it was truncated"));
            }
        }
    }

    /// Gives a table a warning.
    pub(crate) fn raise(&mut self, table: TableOid, cause: DriftCause, message: &str) {
        if cause.policy().resolution == Resolution::Snapshot && self.tables.pending.contains(&table)
        {
            self.leave_attempt(table);
            if self.tables.scans.contains_key(&table) {
                self.start_over(table, "DDL changed or added rows");
            }
        }
        self.apply(table, TableEvent::Drifted(cause, message));
    }
}

/// Whether `layout` has a new column in place of one that came and went between two observations.
fn has_replaced_unobserved_column(entry: &CatalogEntry, layout: &RecordLayout) -> bool {
    let Some((before, definition)) = entry.layout.as_ref().zip(entry.definition.as_ref()) else {
        return false;
    };
    // The definition does not show whether records have the row ID.
    let defined =
        definition.columns.iter().filter(|it| it.is_delivered && it.name != POLARDB_ROWID);
    let mut unobserved =
        before.columns.iter().filter(|it| it.name != POLARDB_ROWID).skip(defined.count());
    unobserved.any(|column| !layout.columns.contains(column))
        && layout.columns.iter().any(|column| !before.columns.contains(column))
}
