//! Lists what is wrong with a task, the most harmful first (docs/guides/monitoring.md#problems).

mod behind;
mod history;
mod login;

use std::sync::Arc;
use std::time::Duration;

use tidewire_shared::documents::spec::{BadCopyRecord, KafkaTask, PostgresTask};
use tidewire_shared::status::bottleneck::BEHIND_THRESHOLD_MS;
use tidewire_shared::status::precheck::{CheckItem, PrecheckReport};
use tidewire_shared::status::problem::{table_problems, topic_problems, verdict_problems};
use tidewire_shared::status::topic_hold::late_records_remedy;
use tidewire_shared::{
    Bottleneck, Desired, Fault, FaultKind, MonotonicTime, Phase, Problem, ProblemCause,
    ProblemKind, Remedy, Survival, TaskSpec,
};

pub use self::history::ProblemHistory;
use super::cutover_remedies::CutoverRemedies;
use super::observed::ObservedCluster;
use super::phase::shown_fault;
use super::session::{ObservedShardPhase, ShardObservation};
use crate::state::cluster::ClusterState;
use crate::state::task::Task;
use crate::state::task::lifecycle::settled_phase;
use crate::state::verdicts::CopyVerdicts;

/// What the leader knows about one task.
#[derive(Debug)]
pub struct TaskEvidence<'a> {
    /// The replicated state.
    pub state: &'a ClusterState,
    /// The task.
    pub task: &'a Task,
    /// The reports of the nodes.
    pub observed: &'a ObservedCluster,
    /// The error in the task's status.
    pub error: Option<Fault>,
    /// The last known size of the WAL that the task's slot retains.
    pub wal_bytes: Option<u64>,
    /// Why the retained WAL cannot be measured now.
    pub wal_error: Option<&'a str>,
    /// The leader's monotonic time.
    pub now: MonotonicTime,
}

impl TaskEvidence<'_> {
    /// Returns the task's problems. Only the problems that come from the replicated state have a
    /// start time.
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        let Self { task, observed, now, .. } = *self;
        let remedies = CutoverRemedies::of(self.state, task);
        let mut problems = self.errors();
        problems.extend(self.failed_checks());
        problems.extend(self.file_difference());
        problems.extend(self.delay());
        // The shards of a copy can have the same problem.
        for problem in self.streaming_reports().flat_map(|report| &report.diagnosis.problems) {
            if !problems.contains(problem) {
                problems.push(problem.clone());
            }
        }

        match task.spec().as_ref() {
            TaskSpec::PostgresToKafka(spec) => {
                let stored = self.state.table_summary(task.id()).map(|summary| summary.warnings);
                problems.extend(table_problems(spec, observed.tables(task, now), stored));

                let is_held_back = problems.iter().any(|problem| {
                    matches!(
                        problem.kind,
                        ProblemKind::Failed | ProblemKind::Blocked | ProblemKind::Behind
                    )
                });
                problems.extend(self.retained_wal(spec, is_held_back));
                problems.extend(self.unmeasured_wal());
                problems.extend(self.failover_risks());
            }
            TaskSpec::KafkaToKafka(spec) => {
                problems.extend(topic_problems(observed.topic_problems(task, now)));
                problems.extend(self.uncopied_records(spec));
                let of_verdicts = self.verdict_problems(&problems, &remedies);
                problems.extend(of_verdicts);
            }
        }

        for problem in &mut problems {
            problem.remedy = remedies.complete(&problem.remedy);
        }
        problems.sort_by_key(|problem| problem.kind);
        problems
    }

    /// Returns the problems that follow from a copy's verdicts. Leaves out the late records that
    /// are among the `reported` problems, because a running shard watches them too.
    fn verdict_problems(
        &self,
        reported: &[Problem],
        remedies: &CutoverRemedies<'_>,
    ) -> Vec<Problem> {
        let watched: Vec<_> =
            reported.iter().flat_map(|problem| remedies.resumed_topics(&problem.remedy)).collect();
        let verdicts = self.state.verdicts(self.task.id()).into_iter().flat_map(CopyVerdicts::iter);
        verdict_problems(verdicts.filter(|(topic, verdict)| {
            !watched.contains(&topic.as_str()) || verdict.remedy != late_records_remedy(topic)
        }))
    }

    /// Returns the reports of the live owners of a running task.
    fn reports(&self) -> impl Iterator<Item = &ShardObservation> {
        self.task
            .shards()
            .filter(|(_, shard)| {
                self.task.may_run() && self.observed.has_live_owner(shard, self.now)
            })
            .filter_map(|(id, shard)| self.observed.owner_report(&id, shard))
    }

    fn streaming_reports(&self) -> impl Iterator<Item = &ShardObservation> {
        self.reports().filter(|report| report.phase == ObservedShardPhase::Synchronizing)
    }

    /// Returns the task's spec with the fields of its connections, or without them if one is
    /// missing.
    fn resolved_spec(&self) -> Arc<TaskSpec> {
        self.state.resolve(self.task.spec()).unwrap_or_else(|_| Arc::clone(self.task.spec()))
    }

    /// Returns the task's error, and each other error that one of its shards has.
    fn errors(&self) -> Vec<Problem> {
        // Leave out the error of the task's file, which `file_difference` reports.
        let file_fault = self.observed.files().fault(self.task);
        let task_error = self.error.iter().filter(|error| Some(*error) != file_fault.as_ref());
        let reported = self.reports().filter_map(shown_fault);

        let mut faults: Vec<&Fault> = Vec::new();
        for fault in task_error.chain(reported) {
            if faults.iter().all(|known| known.kind != fault.kind || known.object != fault.object) {
                faults.push(fault);
            }
        }
        faults.into_iter().map(|fault| self.explain(fault)).collect()
    }

    /// Turns an error into a problem, and adds what the code that raised the error could not know.
    fn explain(&self, fault: &Fault) -> Problem {
        let failed_at_ms = self.task.failure().map(|failure| failure.at_ms);
        let report = self.reports().find(|report| report.fault.as_ref() == Some(fault));
        // If a copy keeps streaming despite a `SourceState` error, that error is about paused or
        // cut-over topics.
        let is_held_topic = fault.kind == FaultKind::SourceState
            && self.task.spec().as_copy().is_some()
            && report.is_some_and(|report| report.phase == ObservedShardPhase::Synchronizing);
        let kind = match failed_at_ms {
            Some(_) => ProblemKind::Failed,
            None if is_held_topic => {
                return Problem::new(ProblemKind::PartlyBlocked, fault.clone());
            }
            None => ProblemKind::Blocked,
        };
        let mut problem = Problem { since_ms: failed_at_ms, ..Problem::new(kind, fault.clone()) };

        if let Some(remedy) =
            login::password_remedy(self.task.spec(), &self.resolved_spec(), fault.kind)
        {
            problem.remedy = remedy.or(&fault.remedy);
        }

        let bottleneck = report.and_then(|report| Some(report.diagnosis.delay_cause?.bottleneck));
        if let Some(quota) =
            bottleneck.filter(|bottleneck| is_caused_by_quota(fault.kind, *bottleneck))
        {
            problem.message =
                format!("{}, while it waits for {}", fault.message, behind::describe(quota));
            problem.remedy = behind::remedy(quota, &self.resolved_spec()).or(&fault.remedy);
            return problem.caused_by(quota.as_str());
        }
        problem
    }

    /// Returns the failed items of the task's precheck, and those of a refused revision.
    fn failed_checks(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        if settled_phase(self.task) == Phase::PrecheckFailed
            && let Some(report) = self.task.precheck()
        {
            let start = Remedy::run("start the task again", "tidewire task start <task>");
            for (item, problem) in failed_items(report, ProblemKind::Failed) {
                let mut remedy = problem.remedy.then(&start);
                if item.overridable {
                    let command = format!("tidewire task start <task> --override {}", item.name);
                    remedy = remedy.or(Remedy::run("accept the risk without a change", command));
                }
                problems.push(Problem { remedy, ..problem });
            }
        }

        if let Some(draft) = self.task.draft()
            && let Some(report) = &draft.refused
        {
            for (_, problem) in failed_items(report, ProblemKind::NotApplied) {
                let object = format!("{} of revision {}", problem.object, draft.revision);
                problems.push(Problem { object, ..problem });
            }
        }
        problems
    }

    fn file_difference(&self) -> Option<Problem> {
        let files = self.observed.files();
        let status = files.status(self.task)?;
        let fault = match files.fault(self.task) {
            Some(fault) => fault,
            None if status.differs => {
                let message = "manages this task, and differs from its current revision";
                let remedy = "send SIGHUP to `tidewire run` to apply the file, or copy the task's \
                              changes into it";
                Fault::new(FaultKind::Configuration, &status.declared.location, message)
                    .remedy(remedy)
            }
            None => return None,
        };
        let kind = if status.is_held { ProblemKind::Blocked } else { ProblemKind::NotApplied };
        Some(Problem::new(kind, fault).caused_by("file_differs"))
    }

    /// Describes the shard with the longest delay that no error explains.
    fn delay(&self) -> Option<Problem> {
        let slowest = self
            .streaming_reports()
            .filter(|report| is_delay_unexplained(report))
            .max_by_key(|report| report.delay)?;

        (slowest.delay >= Duration::from_millis(BEHIND_THRESHOLD_MS)).then(|| {
            let cause = slowest.diagnosis.delay_cause.unwrap_or_default();
            behind::problem(&self.resolved_spec(), slowest.delay, cause)
        })
    }

    /// Returns the problem of a slot that retains too much WAL, with its cause. `is_held_back` is
    /// whether another problem keeps the task from delivering that WAL.
    fn retained_wal(&self, spec: &PostgresTask, is_held_back: bool) -> Option<Problem> {
        let mut problem = Problem::of_wal(&spec.source.wal_budget, self.wal_bytes?)?;
        if let Some(holder) =
            self.streaming_reports().find_map(|report| report.diagnosis.wal_holder.as_ref())
        {
            problem.message =
                format!("{}, because {} {}", problem.message, holder.object, holder.message);
            problem.remedy = holder.remedy.clone();
            return Some(problem.caused_by("open_transaction"));
        }

        if is_held_back {
            problem.message.push_str(", because the task has not delivered it");
            problem.remedy =
                "solve the task's first problem before the source's disk is full".into();
        } else if self.task.desired() == Desired::Paused {
            problem.message.push_str(", because the task is paused");
            problem.remedy = Remedy::run("resume the task", "tidewire task resume <task>");
        } else {
            problem.remedy = Remedy::from(
                "look again in a minute. By then the slot has released the delivered WAL, or this entry \
                 names the open transaction that holds it",
            )
            .then(Remedy::run("if the server is idle, let the slot advance", "CHECKPOINT;"))
            .then(Remedy::run(
                "otherwise look for an old transaction, which holds WAL only if it has written",
                "SELECT pid, usename, xact_start FROM pg_stat_activity WHERE backend_xid IS NOT NULL ORDER BY xact_start;",
            ))
            .then(Remedy::run(
                "otherwise check on each host whether the slot, or its copy on a standby, advances",
                "SELECT slot_name, restart_lsn, confirmed_flush_lsn FROM pg_replication_slots;",
            ));
        }
        Some(problem)
    }

    fn unmeasured_wal(&self) -> Option<Problem> {
        let message = format!(
            "retains an unknown amount of WAL, because no node can measure it ({})",
            self.wal_error?
        );
        let fault = Fault::new(FaultKind::SourceUnreachable, "slot", message)
            .remedy("watch the source's free disk space until a node can reach it again");
        Some(Problem::new(ProblemKind::Warning, fault).caused_by("wal_unknown"))
    }

    fn failover_risks(&self) -> impl Iterator<Item = Problem> {
        let verdicts =
            self.streaming_reports().filter_map(|report| report.diagnosis.source_failover.as_ref());
        let faults = verdicts
            .filter(|verdict| verdict.survives == Survival::No)
            .flat_map(|verdict| &verdict.problems);
        faults.map(|fault| {
            let message =
                format!("{}; the task would not survive a failover of the source", fault.message);
            Problem::new(ProblemKind::Warning, Fault { message, ..fault.clone() })
                .caused_by("source_failover")
        })
    }

    fn uncopied_records(&self, spec: &KafkaTask) -> Option<Problem> {
        let records = match self.state.undismissed_records(self.task.id()) {
            0 => return None,
            1 => "1 record".to_owned(),
            count => format!("{count} records"),
        };

        let outcome = match &spec.on_bad_record {
            BadCopyRecord::DeadLetterTopic(topic) => format!("has put into topic {topic} instead"),
            BadCopyRecord::Skip => "has skipped".to_owned(),
            BadCopyRecord::Stop => "has left out under an earlier `onBadRecord`".to_owned(),
        };
        let message = format!("lacks {records} that the task could not write, and {outcome}");
        let remedy =
            Remedy::run("show the topic, the offset and the cause", "tidewire task logs <task>")
                .then(Remedy::run("accept the loss", "tidewire task dismiss <task>"));
        let fault = Fault::new(FaultKind::TargetState, "the target", message).remedy(remedy);
        Some(
            Problem::new(ProblemKind::TopicDiffers, fault)
                .caused_by(ProblemCause::RecordsRejected.as_str()),
        )
    }
}

/// Whether a shard's delay needs a problem of its own. An error explains the delay. So does a
/// blocked topic, unless the node has also found a bottleneck.
fn is_delay_unexplained(report: &ShardObservation) -> bool {
    let has_blocked_topic = report.topic_problems.iter().any(|problem| problem.blocked);
    report.fault.is_none() && (report.diagnosis.delay_cause.is_some() || !has_blocked_topic)
}

/// Whether `bottleneck` is a quota that can cause this kind of error. A stalled stream has the kind
/// `SourceBusy`.
fn is_caused_by_quota(kind: FaultKind, bottleneck: Bottleneck) -> bool {
    use FaultKind::{SourceBusy, SourceUnreachable, TargetBusy, TargetUnreachable};
    matches!(
        (bottleneck, kind),
        (Bottleneck::SourceQuota, SourceBusy | SourceUnreachable)
            | (Bottleneck::TargetQuota, SourceBusy | TargetBusy | TargetUnreachable)
    )
}

fn failed_items(
    report: &PrecheckReport,
    kind: ProblemKind,
) -> impl Iterator<Item = (&CheckItem, Problem)> {
    report.items.iter().filter(|item| item.blocks()).map(move |item| {
        let problem = Problem::new(kind, item.fault()).caused_by(&item.name);
        (item, Problem { since_ms: Some(report.at_ms), ..problem })
    })
}
