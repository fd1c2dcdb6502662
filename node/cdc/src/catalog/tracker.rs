//! Keeps the catalog in step with one replication connection. It learns from the stream's rows, and
//! from observations of the source once the stream has passed them.

use std::collections::HashMap;

use tidewire_shared::positions::table_catalog::{HeldColumn, RecordLayout};
use tidewire_shared::{CatalogEntry, Drift, DriftCause, Lsn, TableOid, Xid};

use super::CatalogObservation;
use super::names::add_former_name;
use crate::tables::relation::Relation;
use crate::tables::table_state::TableStates;
use crate::values::data_type::money;
use crate::values::facts::{POLARDB_ROWID, UniqueKey, record_key};

/// The message for [`DriftCause::Replaced`].
pub(crate) const REPLACED: &str =
    "was recreated, renamed or left out for a time, and its topic has earlier rows under that name";

/// The warnings that the caller has to raise.
type NewDrift = Vec<(TableOid, Drift)>;

/// The comparisons of the catalog with the source on one connection.
#[derive(Debug, Default)]
pub(crate) struct CatalogTracker {
    waiting: Option<CatalogObservation>,
    applied: u64,
    /// The tables whose dead letters have a warning that no batch carries yet.
    warned_tables: Vec<TableOid>,
    /// The transaction with which the stream last changed each catalog entry. An observation that
    /// does not see that transaction skips the entry, because it would undo the change.
    changed_by: HashMap<TableOid, Xid>,
}

impl CatalogTracker {
    /// The number of observations that have taken effect.
    pub(crate) fn applied(&self) -> u64 {
        self.applied
    }

    /// Whether an observation waits for the stream, so that further ones are ignored.
    pub(crate) fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    pub(crate) fn take_warned_tables(&mut self) -> Vec<TableOid> {
        std::mem::take(&mut self.warned_tables)
    }

    /// Queues an observation until the stream has passed its fence. An empty observation does not
    /// have to wait, and is returned instead.
    pub(crate) fn push(&mut self, observation: CatalogObservation) -> Option<CatalogObservation> {
        if self.waiting.is_none() && observation.is_empty() {
            return Some(observation);
        }
        self.waiting.get_or_insert(observation);
        None
    }

    #[inline]
    pub(crate) fn take_due(&mut self, lsn: Lsn) -> Option<CatalogObservation> {
        self.waiting.take_if(|observation| observation.fence <= lsn)
    }

    /// Updates the entries of the tables that still exist.
    pub(crate) fn apply(
        &mut self,
        observation: CatalogObservation,
        tables: &mut TableStates,
    ) -> NewDrift {
        let CatalogObservation { visibility, changed, lost_records, rejected, .. } = observation;
        self.applied += 1;
        self.changed_by.retain(|_, xid| !visibility.sees(*xid));

        // Look for copies before the entries are updated. Otherwise the tables of a first
        // observation would be taken for copies of each other.
        let changed: Vec<_> = changed
            .into_iter()
            .map(|(table, observed)| (table, observed.held_columns(tables, table), observed))
            .collect();

        let mut found = NewDrift::new();
        let money_scale = tables.money_scale.unwrap_or(money::C_SCALE);
        for (table, mut held, observed) in changed {
            let Some(entry) = tables.catalog.get(&table) else { continue };
            if self.changed_by.contains_key(&table) {
                continue;
            }

            // The stream has passed the last change with a column that no longer exists.
            held.retain(|column| observed.holds(column));
            let observed = observed.holding(&held).into_owned();
            let mut drift = observed.drift(entry, money_scale);
            // A rewrite needs no warning if the table's snapshot has delivered nothing yet, because
            // the snapshot reads the rewritten table.
            drift.retain(|warning| {
                !(tables.is_unread(table) && warning.cause == DriftCause::Rewritten)
            });
            found.extend(drift.into_iter().map(|drift| (table, drift)));

            let hidden = observed.hidden_columns(&tables.catalog, table);
            tables.describe(table, |entry| observed.update(entry, hidden));
            tables.hold_columns(table, held);
        }

        for table in lost_records {
            let message = "its topic has lost records, as after an unclean leader election";
            found.push((table, drift(DriftCause::RecordsLost, message)));
        }
        for (table, reason) in rejected {
            if tables.catalog.contains_key(&table) {
                let cause = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
                let message = format!("has at least one change that became a dead letter{cause}");
                found.push((table, drift(DriftCause::ChangesRejected, &message)));
            }
            self.warned_tables.push(table);
        }
        found
    }

    /// Records that transaction `xid` has a row with this layout, and returns the warnings that the
    /// layout causes. If the stream shows another key than the stored one, it replaces the stored
    /// keys.
    pub(crate) fn note_layout(
        &mut self,
        relation: &Relation,
        layout: &RecordLayout,
        xid: Xid,
        tables: &mut TableStates,
    ) -> NewDrift {
        let table = relation.oid;
        let before = tables.catalog.get(&table).cloned().unwrap_or_default();
        let columns: Vec<_> =
            relation.key.iter().map(|at| relation.columns[*at].name.clone()).collect();
        if relation.key_known
            && record_key(&before.keys).map_or(&[][..], |key| &key.columns) != columns
        {
            self.changed_by.insert(table, xid);
            let key = UniqueKey { primary: true, not_null: true, columns, ..UniqueKey::default() };
            let keys = if key.columns.is_empty() { Vec::new() } else { vec![key] };
            tables.describe(table, |entry| entry.keys = keys);
        }

        tables.describe(table, |entry| {
            if entry.definition.is_none() && !entry.has_records {
                entry.first_xid = Some(xid);
            }
            entry.layout = Some(layout.clone());
            entry.has_records = true;
        });
        if let Some(former) =
            before.layout.as_ref().filter(|earlier| earlier.destination != layout.destination)
        {
            tables.depart(former.destination);
            tables.describe(table, |entry| add_former_name(entry, former));
        }

        let mut found: NewDrift = layout_drift(relation, &before, layout)
            .into_iter()
            .map(|warning| (table, warning))
            .collect();
        // The stream can still deliver rows of a table after another table with the same name and
        // topic has joined. Those rows outdate the topic for the new table, so the new table gets
        // the warning.
        if tables.known.get(&table) != Some(&layout.destination)
            && let Some((successor, _)) =
                tables.known.iter().find(|(_, destination)| **destination == layout.destination)
        {
            found.push((*successor, drift(DriftCause::Replaced, REPLACED)));
        }
        found
    }

    /// Records the columns that are held back from transaction `xid` on.
    pub(crate) fn note_held_columns(
        &mut self,
        table: TableOid,
        columns: Vec<HeldColumn>,
        xid: Xid,
        tables: &mut TableStates,
    ) {
        if tables.hold_columns(table, columns) {
            self.changed_by.insert(table, xid);
        }
    }

    /// Records that transaction `xid` has a truncate that was delivered.
    pub(crate) fn note_truncate(&mut self, table: TableOid, xid: Xid) {
        self.changed_by.insert(table, xid);
    }

    /// Records that transaction `xid` has a row in this partition.
    pub(crate) fn note_partition(
        &mut self,
        table: TableOid,
        partition: TableOid,
        xid: Xid,
        tables: &mut TableStates,
    ) {
        if tables.catalog.get(&table).is_some_and(|entry| !entry.occupied.contains(&partition)) {
            self.changed_by.insert(table, xid);
            tables.describe(table, |entry| entry.occupied.extend([partition]));
        }
    }
}

fn drift(cause: DriftCause, message: &str) -> Drift {
    Drift { cause, message: message.to_owned() }
}

/// Compares the layout of a table's next record with what its `entry` says about the earlier ones.
fn layout_drift(relation: &Relation, entry: &CatalogEntry, layout: &RecordLayout) -> Vec<Drift> {
    let mut found = Vec::new();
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
        found.push(drift(DriftCause::KeyChanged, &message));
    }

    if let Some(before) = &entry.layout
        && before.destination == layout.destination
        && before.key != layout.key
    {
        let message = format!("its key changes from ({}) to ({key})", before.key.join(", "));
        found.push(drift(DriftCause::KeyChanged, &message));
    }

    if has_replaced_unobserved_column(entry, layout) {
        found.push(drift(DriftCause::ColumnChanged, "a new column may have been renamed"));
    }
    found
}

/// Whether `layout` has a new column in place of one that came and went between two observations.
fn has_replaced_unobserved_column(entry: &CatalogEntry, layout: &RecordLayout) -> bool {
    let Some((before, definition)) = entry.layout.as_ref().zip(entry.definition.as_ref()) else {
        return false;
    };
    // Ignore PolarDB's row ID, because the definition does not show whether records have that
    // column.
    let defined = definition
        .columns
        .iter()
        .filter(|column| column.is_delivered && column.name != POLARDB_ROWID);
    let mut unobserved =
        before.columns.iter().filter(|column| column.name != POLARDB_ROWID).skip(defined.count());
    unobserved.any(|column| !layout.columns.contains(column))
        && layout.columns.iter().any(|column| !before.columns.contains(column))
}
