//! Executes the running drill, one stage at a time, on whichever coordinator leads.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use tidewire_coordinator_core::leader::drill::{
    self, LeaderView, RaftVoters, RecoveryTracker, VictimReport, fault_evidence,
};
use tidewire_coordinator_core::leader::routes::addresses;
use tidewire_coordinator_core::state::drill::{Drill, DrillPlan, DrillVictim, TakeoverTimes};
use tidewire_coordinator_core::{CommandKind, CommandRejection, RaftCommand, RejectionCode, Task};
use tidewire_proto::node::v1::drill_order::Step;
use tidewire_proto::node::v1::{self as pb, NoArguments};
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::status::drill::{DrillFault, KILLED_EXIT_STATUS, RecordTally, ShardFindings};
use tidewire_shared::{
    DrillCheckKind, DrillStage, NodeName, Remedy, ShardId, TaskId, WallTime, whole_millis,
};
use tokio::time::{sleep, timeout};

use super::{LeaderHandle, LeaderTerm, WorkError, wire_hint};
use crate::clock;
use crate::raft::ProposeError;

const IDLE_INTERVAL: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum time from the start of a drill to its first stage. An older drill, such as one restored
/// from a backup, injects no fault.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a node's reply to a step that involves no other server.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for each wait on the shards, the victim or the observer.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const VERIFY_TIMEOUT: Duration = Duration::from_secs(150);
/// A victim ends its isolation after this time, even if no leader tells it to.
const MAX_ISOLATION: Duration = Duration::from_mins(1);
/// How long the target is read after the recovery, to catch late writes of the victim.
const SETTLE_INTERVAL: Duration = Duration::from_secs(1);

/// Distinguishes this process from one that a drill killed.
static INSTANCE: LazyLock<u64> = LazyLock::new(rand::random);

/// Why a stage did not complete.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DrillError {
    /// This coordinator is not the leader. The next leader continues from the stored stage.
    #[error("a leader change is in progress")]
    NotLeader,
    #[error(transparent)]
    Refused(Box<CommandRejection>),
    #[error("{0}")]
    Failed(String),
}

impl From<CommandRejection> for DrillError {
    fn from(rejection: CommandRejection) -> Self {
        Self::Refused(Box::new(rejection))
    }
}

impl From<WorkError> for DrillError {
    fn from(error: WorkError) -> Self {
        match error {
            WorkError::NotLeader => Self::NotLeader,
            WorkError::Failed(fault) => refused(&fault.object, &fault.message, &fault.remedy),
            error => Self::Failed(error.to_string()),
        }
    }
}

fn refused(object: &str, message: &str, remedy: impl Into<Remedy>) -> DrillError {
    CommandRejection::new(RejectionCode::Refused, object, message).with_remedy(remedy).into()
}

/// The loop that executes the stages of drills.
pub(crate) struct DrillRunner {
    pub(crate) leader: LeaderHandle,
}

impl DrillRunner {
    /// Advances drills until the coordinator stops.
    pub(crate) async fn run(self) {
        loop {
            let running = self.leader.handle.state().running_drill().cloned();
            let advanced = match running {
                Some(drill) if self.leader.is_leader() => {
                    Box::pin(self.advance(drill)).await.is_ok()
                }
                _ => false,
            };
            if !advanced {
                sleep(IDLE_INTERVAL).await;
            }
        }
    }

    /// Executes the drill's current stage and commits the next.
    async fn advance(&self, mut drill: Drill) -> Result<(), DrillError> {
        let outcome = match drill.stage {
            DrillStage::Preparing => self.prepare_and_inject(&mut drill).await,
            DrillStage::Recovering => self.await_recovery(&mut drill).await,
            DrillStage::Verifying | DrillStage::Finished => self.verify_target(&mut drill).await,
        };

        if let Err(error) = outcome {
            let remedy = match &error {
                DrillError::NotLeader => return Err(error),
                DrillError::Refused(it) if !it.advice.is_empty() => format!("; {}", it.advice),
                _ => String::new(),
            };
            let context = match drill.stage {
                DrillStage::Preparing => "no fault was injected",
                _ => "the target was not verified",
            };
            drill.check(DrillCheckKind::Completion, Err(format!("{context}: {error}{remedy}")));
            drill.finish(clock::wall_now());
            self.store(&drill).await.map_err(|_| DrillError::NotLeader)?;
        }

        if let Some(result) = drill.result() {
            tracing::info!(drill = drill.id, result = result.as_str(), "drill finished");
            // Tell the observer to stop reading the target. If this order is lost, its watch
            // expires.
            let stop =
                self.leader.send_step(drill.id, &drill.plan.observer, Step::Stop(NoArguments {}));
            drop(timeout(REPLY_TIMEOUT, stop).await);
            // End the victim's fault, which is still in effect if the drill failed early.
            if let Some((victim, step)) = closing_step(&drill.plan) {
                drop(timeout(REPLY_TIMEOUT, self.leader.send_step(drill.id, victim, step)).await);
            }
        }
        Ok(())
    }

    async fn prepare_and_inject(&self, drill: &mut Drill) -> Result<(), DrillError> {
        let id = drill.id;
        let plan = drill.plan.clone();
        if clock::wall_now().abs_diff(WallTime::from_millis(drill.started_at_ms)) > START_TIMEOUT {
            return Err(DrillError::Failed("the drill was interrupted".to_owned()));
        }
        let target = self.poll(&plan, |view, _| watched_shards(&plan, view)).await?;
        let state = self.leader.handle.state();
        let watch = Step::Watch(pb::WatchTarget {
            spec: Some(
                self.leader
                    .resolve_spec(state.task(&plan.task).ok_or_else(task_stopped)?.spec())?,
            ),
            task_id: plan.task.to_string(),
            shards: target,
        });
        self.leader.complete_step(id, &plan.observer, WAIT_TIMEOUT, || watch.clone()).await?;
        self.leader
            .complete_step(id, &plan.observer, WAIT_TIMEOUT, || {
                Step::Begin(self.reported_positions(&plan))
            })
            .await?;

        // Plan again, because the leader or an owner may have changed while the observer was
        // starting.
        let current = self
            .leader
            .plan_drill(self.leader.count_coordinators().await, plan.fault, &plan.task)
            .await?;
        if (current.term, &current.victim, &current.shards)
            != (plan.term, &plan.victim, &plan.shards)
        {
            return Err(refused(
                "cluster",
                "the leader or an owner changed",
                "run the drill again",
            ));
        }
        drill.plan.other_shards = current.other_shards;
        drill.stage = DrillStage::Recovering;
        drill.report.injected_at_ms = Some(clock::wall_now().as_millis());
        let stored = self.store(drill).await;
        // The next leader takes the stored `Recovering` stage as proof that this process has
        // exited. The process therefore exits whenever that stage may have committed.
        if let (DrillVictim::Leader(..), Ok(()) | Err(ProposeError::Unknown)) =
            (&plan.victim, &stored)
        {
            tracing::warn!(drill = id, "exiting abruptly for a drill");
            std::process::exit(KILLED_EXIT_STATUS);
        }
        stored.map_err(|_| DrillError::NotLeader)?;
        // Send the fault order once and accept a lost response: the victim usually cannot respond,
        // and the order must not be repeated.
        if let Some((victim, step)) = self.leader.fault_step(&plan, false)? {
            match timeout(IDLE_INTERVAL, self.leader.send_step(id, victim, step)).await {
                Ok(Ok(_) | Err(WorkError::ResponseLost)) | Err(_) => {}
                Ok(Err(error)) => return Err(error.into()),
            }
        }
        Ok(())
    }

    async fn await_recovery(&self, drill: &mut Drill) -> Result<(), DrillError> {
        let (takeover, recovery) = self.await_delivery(drill).await?;
        let mut report = VictimReport::default();
        if let Some((victim, step)) = closing_step(&drill.plan) {
            let pb::DrillStepDone { frozen_ms, cut_connections, .. } =
                self.leader.complete_step(drill.id, victim, WAIT_TIMEOUT, || step.clone()).await?;
            report = VictimReport { frozen_for: Duration::from_millis(frozen_ms), cut_connections };
        }
        sleep(SETTLE_INTERVAL).await;
        let plan = &drill.plan;
        let evidence = self.poll(plan, |view, _| fault_evidence(plan, view, report)).await?;
        drill.check(DrillCheckKind::Fault, Ok(evidence));
        // The victim's return must not have stopped delivery again.
        self.await_delivery(drill).await?;
        drill.check(DrillCheckKind::Recovery, Ok(recovery));
        drill.report.takeover = takeover;
        drill.stage = DrillStage::Verifying;
        self.store(drill).await.map_err(|_| DrillError::NotLeader)
    }

    async fn await_delivery(&self, drill: &Drill) -> Result<(TakeoverTimes, String), DrillError> {
        let mut recovery = RecoveryTracker::default();
        self.poll(&drill.plan, |view, term| {
            recovery.observe(drill, view, |node, id| {
                term.report(node, id).is_some_and(|report| report.caught_up)
            })
        })
        .await
    }

    async fn verify_target(&self, drill: &mut Drill) -> Result<(), DrillError> {
        let done = self
            .leader
            .complete_step(drill.id, &drill.plan.observer, VERIFY_TIMEOUT, || {
                Step::Verify(self.reported_positions(&drill.plan))
            })
            .await?;
        drill.conclude(&done.findings.into_iter().map(decode_findings).collect::<Vec<_>>());
        drill.finish(clock::wall_now());
        self.store(drill).await.map_err(|_| DrillError::NotLeader)
    }

    /// Returns the latest position of each at_least_once shard: its owner's, or else its
    /// checkpoint.
    fn reported_positions(&self, plan: &DrillPlan) -> pb::ReportedPositions {
        let records = self.leader.view(|view, _| {
            plan.shard_ids().filter_map(|id| Some((id.index, latest_record(view, &id)?))).collect()
        });
        pb::ReportedPositions { records: records.unwrap_or_default() }
    }

    async fn store(&self, drill: &Drill) -> Result<(), ProposeError> {
        let kind = CommandKind::RecordDrill { drill: Arc::new(drill.clone()) };
        self.leader.handle.propose(RaftCommand::internal(clock::wall_now(), kind)).await.map(drop)
    }

    /// Polls until `condition` succeeds. Fails with its error at the timeout, or if the task stops.
    async fn poll<T>(
        &self,
        plan: &DrillPlan,
        mut condition: impl FnMut(LeaderView<'_>, &LeaderTerm) -> Result<T, String>,
    ) -> Result<T, DrillError> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            if !self.leader.handle.state().task(&plan.task).is_some_and(Task::may_run) {
                return Err(task_stopped());
            }
            match self.leader.view(&mut condition)? {
                Ok(value) => return Ok(value),
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                Err(missing) => {
                    return Err(DrillError::Failed(format!("after {WAIT_TIMEOUT:?}, {missing}")));
                }
            }
        }
    }
}

impl LeaderHandle {
    /// Sets whether a drill may kill this process.
    pub(crate) fn allowing_drills(self, allow_drills: bool) -> Self {
        Self { allow_drills, ..self }
    }

    /// Probes the Raft voters, and returns how many there are and how many are healthy.
    pub(crate) async fn count_coordinators(&self) -> RaftVoters {
        let mut voters = self.handle.probed_status().await.members;
        voters.retain(|member| member.role.is_voter());
        let healthy = voters.iter().filter(|member| member.healthy).count();
        RaftVoters { voters: voters.len(), healthy }
    }

    /// Plans a drill, and confirms that its victim would accept the fault.
    pub(crate) async fn plan_drill(
        &self,
        coordinators: RaftVoters,
        fault: DrillFault,
        task: &TaskId,
    ) -> Result<DrillPlan, DrillError> {
        let plan = self.view(|view, _| {
            let task = view.state.task(task).ok_or_else(task_stopped)?;
            drill::plan(view, coordinators, fault, task).map_err(DrillError::from)
        })??;
        // Send the fault order as a dry run, with the drill ID 0, which no stored drill has.
        if let Some((victim, step)) = self.fault_step(&plan, true)? {
            self.complete_step(0, victim, REPLY_TIMEOUT, || step.clone()).await?;
        } else if fault == DrillFault::KillLeader && !self.allow_drills {
            let object = format!("coordinator {}", plan.victim.name());
            let remedy = "restart the coordinators with --allow-drills (allowDrills: true)";
            return Err(refused(&object, "does not allow drills", remedy));
        }
        Ok(plan)
    }

    /// Returns the order that injects the fault, if a node has to execute it.
    fn fault_step<'p>(
        &self,
        plan: &'p DrillPlan,
        dry_run: bool,
    ) -> Result<Option<(&'p NodeName, Step)>, DrillError> {
        let fault = |duration, addresses| pb::InjectFault {
            dry_run,
            duration_ms: whole_millis(duration),
            addresses,
        };
        let step = match plan.fault {
            DrillFault::KillNode => Step::Kill(fault(Duration::ZERO, Vec::new())),
            DrillFault::FreezeNode => {
                Step::Freeze(fault(plan.freeze_duration(&self.timing), Vec::new()))
            }
            DrillFault::IsolateNode => {
                let state = self.handle.state();
                let spec =
                    state.resolve(state.task(&plan.task).ok_or_else(task_stopped)?.spec())?;
                Step::Isolate(fault(MAX_ISOLATION, addresses(&spec).concat()))
            }
            DrillFault::DrainNode | DrillFault::KillLeader => return Ok(None),
        };
        Ok(plan.victim.node().map(|victim| (victim, step)))
    }

    fn view<T>(
        &self,
        inspect: impl FnOnce(LeaderView<'_>, &LeaderTerm) -> T,
    ) -> Result<T, DrillError> {
        let state = self.handle.state();
        let term = self.lock();
        let term = term.as_ref().ok_or(DrillError::NotLeader)?;
        let view = LeaderView {
            state: &state,
            observed: &term.observed,
            leader: &self.handle.identity().name,
            instance: *INSTANCE,
            term: term.number,
            now: clock::now(),
        };
        Ok(inspect(view, term))
    }

    /// Repeats a step while it is pending or the node is reconnecting.
    async fn complete_step(
        &self,
        id: u64,
        node: &NodeName,
        limit: Duration,
        step: impl Fn() -> Step,
    ) -> Result<pb::DrillStepDone, DrillError> {
        let attempts = async {
            loop {
                match self.send_step(id, node, step()).await {
                    Ok(done) if !done.pending => return Ok(done),
                    Ok(_) | Err(WorkError::NoNode | WorkError::ResponseLost) => {}
                    Err(error) => return Err(error.into()),
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(limit, attempts).await.map_err(|_| {
            DrillError::Failed(format!("node {node} did not complete its part within {limit:?}"))
        })?
    }

    async fn send_step(
        &self,
        id: u64,
        node: &NodeName,
        step: Step,
    ) -> Result<pb::DrillStepDone, WorkError> {
        let order = pb::DrillOrder { drill_id: id.to_string(), step: Some(step) };
        self.run_order_on(node, order).await
    }
}

/// Returns the position record that the shard's streaming owner reports, or else the one in its
/// checkpoint. Only `at_least_once` shards have either.
fn latest_record(view: LeaderView<'_>, id: &ShardId) -> Option<Vec<u8>> {
    let reported = view.streaming(id).map(|(_, report)| &report.record);
    let stored = view.state.shard(id)?.checkpoint().map(|checkpoint| &checkpoint.record);
    reported.into_iter().chain(stored).find(|record| !record.is_empty()).cloned()
}

/// Returns the victim and the step that collects its measurements after a freeze or an isolation.
fn closing_step(plan: &DrillPlan) -> Option<(&NodeName, Step)> {
    let step = match plan.fault {
        DrillFault::FreezeNode => Step::ReportFreeze(NoArguments {}),
        DrillFault::IsolateNode => Step::EndIsolation(NoArguments {}),
        DrillFault::KillNode | DrillFault::DrainNode | DrillFault::KillLeader => return None,
    };
    Some((plan.victim.node()?, step))
}

fn task_stopped() -> DrillError {
    let remedy = Remedy::run("find out why", "tidewire audit task");
    refused("the task", "failed, or was paused or deleted", remedy)
}

/// Returns where the observer finds each measured shard's position. Fails if an `at_least_once`
/// shard has no checkpoint yet.
fn watched_shards(plan: &DrillPlan, view: LeaderView<'_>) -> Result<Vec<pb::WatchedShard>, String> {
    let shards: Option<_> = plan.shard_ids().map(|id| watched_shard(plan, view, &id)).collect();
    shards.ok_or_else(|| "a shard has no checkpoint".to_owned())
}

fn watched_shard(plan: &DrillPlan, view: LeaderView<'_>, id: &ShardId) -> Option<pb::WatchedShard> {
    let shard = view.state.shard(id)?;
    let checkpoint = shard.checkpoint();
    (checkpoint.is_some() || plan.delivery == Delivery::ExactlyOnce).then(|| pb::WatchedShard {
        shard: id.index,
        ordinal: shard.ordinal(),
        hint: checkpoint.map(|checkpoint| wire_hint(checkpoint.hint)),
        record: checkpoint.map_or_else(Vec::new, |checkpoint| checkpoint.record.clone()),
    })
}

fn decode_findings(found: pb::ShardFindings) -> ShardFindings {
    let pb::ShardFindings { expected, missing, surplus, reordered, only_counted, .. } = found;
    ShardFindings {
        shard: found.shard,
        longest_pause_ms: found.longest_pause_ms,
        last_record_ms: found.last_record_ms,
        positions: found.positions,
        epoch: found.epoch,
        position_error: found.position_error,
        records: RecordTally { expected, missing, surplus, reordered, only_counted },
    }
}
