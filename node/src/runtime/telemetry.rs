//! The handles through which the parts of a shard report on it.

use tidewire_delivery::obstacles::ObstacleSide;
use tidewire_shared::status::report::ShardReport;
use tidewire_shared::{Fault, Problem, TaskName};

use super::jobs::JobOutcomes;
use super::stage_timer::StageTimer;
use super::status::StatusRecorder;
use crate::target::logs::SharedTargetLogs;
use crate::task_log::ShardLog;

/// The status and the log of one shard under one epoch. Its methods write to both.
#[derive(Clone, Debug)]
pub(crate) struct ShardTelemetry {
    pub(crate) status: StatusRecorder,
    pub(crate) log: ShardLog,
    pub(crate) timer: StageTimer,
    pub(crate) jobs: JobOutcomes,
    pub(crate) target_logs: SharedTargetLogs,
}

impl ShardTelemetry {
    pub(crate) fn new(task: TaskName, report: ShardReport, log: ShardLog) -> Self {
        let timer = StageTimer::new();
        let jobs = JobOutcomes::new(log.clone());
        let status = StatusRecorder::new(task, report, timer.clone(), jobs.clone());
        Self { status, log, timer, jobs, target_logs: SharedTargetLogs::default() }
    }

    /// Replaces the problems that have this `cause`, and logs the new ones.
    pub(crate) fn set_problems(&self, cause: &str, found: impl IntoIterator<Item = Problem>) {
        let found: Vec<_> = found.into_iter().map(|problem| problem.caused_by(cause)).collect();
        let earlier = self.status.replace_problems(cause, &found);
        for problem in found.iter().filter(|problem| !earlier.contains(problem)) {
            let remedy = problem.remedy.of_task(self.status.task());
            self.log.notice(format!("{problem}. To fix: {remedy}"));
        }
    }

    /// Sets or clears what holds back the data of a streaming pipeline without stopping it. The
    /// task is degraded meanwhile. Logs the obstacle only when its object changes.
    pub(crate) fn set_obstacle(&self, side: ObstacleSide, fault: Option<Fault>) {
        let is_new = self.status.set_obstacle(side, fault.clone());
        if is_new && let Some(fault) = fault {
            self.log.warn(&fault.of_task(self.status.task()), "waiting");
        }
    }

    /// Reports an error that blocks startup. Logs it only when its object changes.
    pub(crate) fn set_startup_blocked_by(&self, fault: &Fault) {
        let before = self.status.replace_fault(fault.clone());
        if before.is_none_or(|before| before.object != fault.object) {
            self.log.warn(fault, "waiting");
        }
    }
}
