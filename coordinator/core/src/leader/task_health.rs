//! The rule that determines a task's [`Health`].
//!
//! A task that should run is degraded while an obstacle is known, whether it holds back a shard, a
//! table or a topic. Otherwise it is healthy if live owners report that every shard streams. An
//! owner that streams without delivering reports that as an obstacle itself.

use std::collections::BTreeSet;

use tidewire_shared::{
    Fault, FaultKind, Health, MonotonicTime, Phase, TableReport, TableState, TopicProblem,
};

use super::observed::ObservedCluster;
use super::phase::{phase_of, shown_fault};
use super::session::ObservedShardPhase;
use crate::state::task::Task;

/// The error of a table or topic, which makes its task degraded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectFault {
    /// The error of one table or topic. If several have errors, its message says how many.
    pub fault: Fault,
    /// Whether this error fires the alerts on the phase `Failed`. That holds for a blocked topic,
    /// and for a table that a missing privilege or a lock keeps out of the publication.
    pub counts_as_failure: bool,
}

impl ObservedCluster {
    /// Returns the tables in the current report of a running task's live owner.
    #[must_use]
    pub fn tables(&self, task: &Task, now: MonotonicTime) -> &[TableReport] {
        if !task.may_run() {
            return &[];
        }
        // Only CDC tasks have tables, and they have one shard.
        let shard = task.shards().next();
        let report = shard
            .filter(|(_, shard)| self.has_live_owner(shard, now))
            .and_then(|(id, shard)| self.owner_report(&id, shard));
        report.map_or(&[], |report| report.tables.as_slice())
    }

    /// Returns the topic problems in the current reports of a running task's live owners.
    pub fn topic_problems<'a>(
        &'a self,
        task: &'a Task,
        now: MonotonicTime,
    ) -> impl Iterator<Item = &'a TopicProblem> {
        task.shards()
            .filter(move |(_, shard)| task.may_run() && self.has_live_owner(shard, now))
            .filter_map(|(id, shard)| self.owner_report(&id, shard))
            .flat_map(|report| &report.topic_problems)
    }

    /// Returns the health of a task.
    #[must_use]
    pub fn task_health(&self, task: &Task, now: MonotonicTime) -> Health {
        match phase_of(task, self) {
            Phase::Failed | Phase::PrecheckFailed => Health::Failed,
            _ if !task.may_run() => Health::Unknown,
            _ if self.shard_fault(task, now).is_some() => Health::Degraded,
            _ if self.object_fault(task, now).is_some() => Health::Degraded,
            Phase::Synchronizing if self.is_streaming(task, now) => Health::Healthy,
            _ => Health::Unknown,
        }
    }

    /// Returns the most serious obstacle of any shard: the shard has no node, the shard retries,
    /// its owner reports an obstacle, or the task's file could not be applied.
    #[must_use]
    pub fn shard_fault(&self, task: &Task, now: MonotonicTime) -> Option<Fault> {
        let outage = task.shards().find_map(|(id, shard)| self.outage(&id, shard, now));
        outage.or_else(|| self.reported_fault(task)).or_else(|| self.files().fault(task))
    }

    /// Returns an error that an owner reports, preferring a shard that is not synchronizing.
    fn reported_fault(&self, task: &Task) -> Option<Fault> {
        let reports = task.shards().filter_map(|(id, shard)| self.owner_report(&id, shard));
        let faults = reports.filter_map(|report| Some((report.phase, shown_fault(report)?)));
        let (_, fault) =
            faults.min_by_key(|(phase, _)| *phase == ObservedShardPhase::Synchronizing)?;
        Some(fault.clone())
    }

    /// Returns the most serious error of any table or topic.
    #[must_use]
    pub fn object_fault(&self, task: &Task, now: MonotonicTime) -> Option<ObjectFault> {
        self.table_fault(task, now).or_else(|| self.topic_fault(task, now))
    }

    /// Returns the warning of the first table that has one. If several tables have warnings, the
    /// message says how many.
    #[must_use]
    pub fn table_warning(&self, task: &Task, now: MonotonicTime) -> Option<Fault> {
        let mut tables = self.tables(task, now).iter().filter(|table| !table.drift.is_empty());
        let mut warning = tables.next()?.warning(task.name().as_str())?;
        if let others @ 1.. = tables.count() {
            warning.message = format!("{} ({} tables have warnings)", warning.message, others + 1);
        }
        Some(warning)
    }

    fn topic_fault(&self, task: &Task, now: MonotonicTime) -> Option<ObjectFault> {
        let blocked: Vec<_> =
            self.topic_problems(task, now).filter(|problem| problem.blocked).collect();
        let mut fault = blocked.first()?.fault.clone();
        let count = blocked.iter().map(|problem| &problem.topic).collect::<BTreeSet<_>>().len();
        if count > 1 {
            fault.message = format!("{} ({count} topics have errors)", fault.message);
        }
        Some(ObjectFault { fault, counts_as_failure: true })
    }

    /// Returns the error of one table, preferring an error that counts as a failure. A warning that
    /// degrades the task stands in for an error. Tables that are left out are ignored.
    fn table_fault(&self, task: &Task, now: MonotonicTime) -> Option<ObjectFault> {
        let tables =
            self.tables(task, now).iter().filter(|table| table.state != TableState::LeftOut);
        let faults = tables.filter_map(|table| {
            let lacks_changes = table.drift.iter().any(|warning| warning.cause.degrades_task());
            let fault = match &table.fault {
                Some(fault) => fault.clone(),
                None if lacks_changes => table.warning(task.name().as_str())?,
                None => return None,
            };
            Some((table, fault))
        });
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
        Some(ObjectFault { fault: named, counts_as_failure: counts_as_failure(table, &fault) })
    }
}

/// Whether a missing privilege or a lock keeps the table out of the publication.
fn counts_as_failure(table: &TableReport, fault: &Fault) -> bool {
    !table.published && fault.kind != FaultKind::SourceState
}
