//! Derives a task's [`Health`] from its phase and the tables that its owner reports.

use tidewire_shared::{Fault, FaultKind, Health, Phase, TableReport};

use crate::lifecycle::phase_of;
use crate::observed::Observed;
use crate::state::Task;

/// The error that makes a task degraded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableFault {
    /// The error of one table. It names the table and counts the other tables with errors.
    pub fault: Fault,
    /// Whether alerts on the phase `Failed` apply, because release 0.1.0 failed the task for it.
    pub counts_as_failure: bool,
}

impl Observed {
    /// Returns the tables in the current report of a running task's live owner.
    #[must_use]
    pub fn tables(&self, task: &Task, now_ms: u64) -> &[TableReport] {
        // Only CDC tasks have tables, and they have one shard.
        let shard = task.shards().next().filter(|_| task.may_run());
        let report = shard
            .filter(|(_, shard)| self.has_live_owner(shard, now_ms))
            .and_then(|(id, shard)| self.owner_report(&id, shard));
        report.map_or(&[], |report| report.tables.as_slice())
    }

    /// Returns the health of a task.
    #[must_use]
    pub fn task_health(&self, task: &Task, now_ms: u64) -> Health {
        match phase_of(task, self) {
            Phase::Failed | Phase::PrecheckFailed => Health::Failed,
            _ if self.tables(task, now_ms).iter().any(|it| it.fault.is_some()) => Health::Degraded,
            Phase::Synchronizing if task.may_run() && self.is_streaming(task, now_ms) => {
                Health::Healthy
            }
            _ => Health::Unknown,
        }
    }

    /// Returns the most serious table error of a degraded task.
    #[must_use]
    pub fn table_fault(&self, task: &Task, now_ms: u64) -> Option<TableFault> {
        let tables = self.tables(task, now_ms).iter();
        let faults = tables.filter_map(|table| Some((table, table.fault.as_ref()?)));
        let (table, fault) =
            faults.clone().min_by_key(|(table, fault)| !counts_as_failure(table, fault))?;
        let mut named = fault.clone().of_task(task.name());
        if !named.object.contains(&table.name) {
            named.object = format!("table {}: {}", table.name, named.object);
        }
        let count = faults.count();
        if count > 1 {
            named.message = format!("{} ({count} tables have errors)", named.message);
        }
        Some(TableFault { fault: named, counts_as_failure: counts_as_failure(table, fault) })
    }
}

/// Whether a missing privilege or a lock keeps the table out of the publication.
fn counts_as_failure(table: &TableReport, fault: &Fault) -> bool {
    !table.published && fault.kind != FaultKind::SourceState
}
