//! Decides which tables are due for a repair or a check.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidewire_node_core::cdc::facts::record_key;
use tidewire_postgres::snapshot::{TableReader, count_rows};
use tidewire_shared::spec::{OnDrift, Snapshot, UnchangedValues};
use tidewire_shared::{
    Automation, CatalogEntry, DriftCause, RepairPhase, Resolution, SnapshotPhase, TableOid,
    TablePositions,
};
use tokio::time::Instant;

use super::ReadLoop;
use crate::cdc::verify::Mode;

/// The tables of one comparison, each of which can keep a temporary file open.
const MAX_TABLES: usize = 64;

/// The repairs of one pipeline.
#[derive(Default)]
pub(super) struct Schedule {
    /// The number of rounds that each running repair has had.
    pub(super) rounds: BTreeMap<TableOid, u32>,
    /// When a table may next be compared without a request.
    pub(super) automatic_at: BTreeMap<TableOid, Instant>,
    /// The tables for which a repair has ended.
    pub(super) ended: BTreeSet<TableOid>,
    /// Whether each table with drift is within `snapshot.maxRepairRows`.
    is_within_limit: BTreeMap<TableOid, bool>,
}

impl ReadLoop<'_> {
    /// Counts the rows of the tables with new drift, up to `snapshot.maxRepairRows`.
    pub(super) async fn measure_tables(&mut self, reader: &mut Option<TableReader>) {
        let snapshots = self.snapshots;
        let Snapshot { on_drift: OnDrift::Repair, max_repair_rows: Some(limit), .. } =
            snapshots.task.snapshot
        else {
            return;
        };
        let tables = self.link.view().tables;
        let has_drift = |oid: &TableOid| {
            tables.drift(*oid).any(|it| it.policy().automation == Automation::Full)
        };
        self.repairs.is_within_limit.retain(|oid, _| has_drift(oid));

        for oid in tables.catalog.keys().copied().filter(has_drift) {
            if self.repairs.is_within_limit.contains_key(&oid)
                || tables.repair_phase(oid) == RepairPhase::Running
                || !self.can_read(&tables, oid)
            {
                continue;
            }
            let Some(table) = snapshots.status.table(oid) else { continue };
            let count = async {
                count_rows(self.reader(reader).await?.sql(), oid, &table.name, limit + 1).await
            };
            let rows = match count.await {
                Ok(rows) => rows,
                Err(fault) => {
                    self.postpone(reader, oid, fault);
                    continue;
                }
            };

            snapshots.status.set_fault(oid, None);
            self.repairs.is_within_limit.insert(oid, rows <= limit);
            if rows > limit {
                snapshots.context.meter.log().notice(format!(
                    "table {} has more rows than snapshot.maxRepairRows, so its repair needs a request",
                    table.name
                ));
            }
        }
    }

    /// Whether `onDrift: repair` applies to a table.
    pub(super) fn repairs_drift(&self, table: TableOid) -> bool {
        let Snapshot { on_drift, max_repair_rows, .. } = self.snapshots.task.snapshot;
        on_drift == OnDrift::Repair
            && (max_repair_rows.is_none()
                || self.repairs.is_within_limit.get(&table) == Some(&true))
    }

    /// Returns the tables of one topic that are due for a repair or a check.
    pub(super) fn due_tables(&self, mode: Mode) -> Vec<TableOid> {
        let view = self.link.view();
        // Drift that is found during a round outdates it, so the first observation comes first.
        if !view.is_observed {
            return Vec::new();
        }

        let due = view.tables.catalog.keys().filter(|oid| self.is_due(mode, &view.tables, **oid));
        let mut due = Vec::from_iter(due);
        due.sort_by_key(|oid| !view.tables.is_withheld(**oid));
        let mut due =
            due.into_iter().filter_map(|oid| self.snapshots.status.table(*oid)).peekable();
        let topic = due.peek().map(|table| table.topic.clone()).unwrap_or_default();
        due.take(MAX_TABLES).filter(|table| table.topic == topic).map(|table| table.oid).collect()
    }

    /// Whether a table that delivers nothing until its repair can have a round now.
    pub(super) fn has_urgent_repair(&self) -> bool {
        let view = self.link.view();
        let is_urgent = |(oid, entry): (&TableOid, &Arc<CatalogEntry>)| {
            entry.has_drift(DriftCause::ChangesWithheld)
                && self.is_due(Mode::Repair, &view.tables, *oid)
                && self.snapshots.status.table(*oid).is_some()
        };
        view.is_observed && view.tables.catalog.iter().any(is_urgent)
    }

    fn is_due(&self, mode: Mode, tables: &TablePositions, table: TableOid) -> bool {
        let is_wanted = match (mode, tables.repair_phase(table)) {
            (_, RepairPhase::Running) => mode != Mode::Check,
            _ if self.repairs.automatic_at.get(&table).is_some_and(|at| *at > Instant::now()) => {
                false
            }
            (Mode::Check, _) => {
                tables.drift(table).any(|it| it.policy().automation >= Automation::Check)
                    && !tables.catalog[&table].is_checked
            }
            _ => self.repairs_by_itself(tables, table),
        };
        is_wanted && self.can_read(tables, table)
    }

    fn can_read(&self, tables: &TablePositions, table: TableOid) -> bool {
        !matches!(tables.snapshot_phase(table), SnapshotPhase::Joining | SnapshotPhase::Pending)
            && self.retry_at.get(&table).is_none_or(|(at, _)| *at <= Instant::now())
    }

    fn repairs_by_itself(&self, tables: &TablePositions, table: TableOid) -> bool {
        let repairs_drift = self.repairs_drift(table);
        let fetches = self.snapshots.task.source.unchanged_values == UnchangedValues::Fetch;
        let has_cause = tables.drift(table).any(|cause| {
            (repairs_drift && cause.policy().automation == Automation::Full)
                || (fetches && cause.is_resolved_by(Resolution::Values))
        });
        // Each pipeline repeats a failed repair once, because a new document may have removed the cause.
        let may_try = tables.repair_phase(table) != RepairPhase::Failed
            || (repairs_drift && !self.repairs.ended.contains(&table));
        has_cause && may_try && record_key(&tables.catalog[&table].keys).is_some()
    }
}
