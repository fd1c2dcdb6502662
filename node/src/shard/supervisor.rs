//! Supervises one shard under one epoch: starts it, runs its pipeline, and restarts it with backoff
//! after errors.

use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use tidewire_shared::status::report::ShardReport;
use tidewire_shared::{ClusterId, Fault, FaultKind, NodeName, RetryClass, TaskSpec};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::ReportBoard;
use super::backoff::ShardBackoff;
use super::start::{self, PipelineParts, ShardState};
use crate::addresses;
use crate::arbiters::Arbiters;
use crate::cdc::compare::{ComparisonActor, ShardComparisons};
use crate::clock::{monotonic_now, wall_now};
use crate::copy::end_offsets;
use crate::copy::listing::TopicListings;
use crate::leader::LeaderClient;
use crate::lease::Lease;
use crate::runtime::assignment::ShardAssignment;
use crate::runtime::exit::{PipelineExit, RestartReason};
use crate::runtime::pipeline::Pipeline;
use crate::runtime::telemetry::ShardTelemetry;
use crate::runtime::verification::ComparisonQueue;
use crate::target::data_path::PathChoice;
use crate::target::lineage::LineageChecker;
use crate::task_log::{RepeatLimiter, TaskLog};

/// The resources that all shards of a node share.
#[derive(Clone)]
pub(crate) struct NodeContext {
    pub(crate) node: NodeName,
    pub(crate) rack: Option<String>,
    pub(crate) instance: u64,
    pub(crate) cluster: watch::Receiver<Option<ClusterId>>,
    pub(crate) leader: LeaderClient,
    pub(crate) board: ReportBoard,
    pub(crate) arbiters: Arbiters,
    pub(crate) lease: Lease,
    pub(crate) log: TaskLog,
    pub(crate) lineage: LineageChecker,
    pub(crate) listings: TopicListings,
    pub(crate) comparisons: ComparisonQueue,
}

impl NodeContext {
    /// Warms up name resolution and the source connection ahead of an assignment.
    pub(crate) fn prepare(&self, spec: TaskSpec) {
        actix_rt::spawn(async move { start::prepare(&spec).await });
    }
}

/// Runs one shard until it is stopped, is superseded or fails permanently.
pub(crate) struct ShardSupervisor {
    /// The first assignment of the epoch, for the keys that no update changes.
    assignment: Arc<ShardAssignment>,
    /// The newest assignment. Each attempt starts from it, and its pipeline follows later ones.
    updates: watch::Sender<Arc<ShardAssignment>>,
    context: NodeContext,
    stop: CancellationToken,
    telemetry: ShardTelemetry,
    state: ShardState,
    /// Runs the comparisons of tables beside the pipelines. `None` once the shard runs.
    comparer: Option<ComparisonActor>,
}

/// How one attempt ended.
enum AttemptOutcome {
    /// A stop was requested.
    Stopped,
    /// The pipeline needs a new startup.
    Restart(RestartReason),
    /// The assignment has changed in a way that the pipeline cannot follow.
    Outdated,
    /// Another owner has a higher epoch.
    Superseded,
    /// The attempt failed. `made_progress` resets the backoff.
    Failed { fault: Fault, made_progress: bool },
}

/// A pipeline that runs for this long counts as recovered even if it produced no records.
const STABLE_THRESHOLD: Duration = Duration::from_secs(30);

impl ShardSupervisor {
    pub(crate) fn new(
        assignment: ShardAssignment,
        context: NodeContext,
        stop: CancellationToken,
    ) -> Self {
        let log = context.log.for_shard(&assignment.shard, assignment.epoch);
        let report = ShardReport {
            received: Some(assignment.version()),
            ..ShardReport::initial(assignment.shard.clone(), assignment.epoch)
        };
        let telemetry = ShardTelemetry::new(assignment.spec.name().clone(), report, log);
        let (comparer, comparisons) = ComparisonActor::new(&context.comparisons, &telemetry);
        let state = ShardState::new(&assignment, &context, comparisons);
        let assignment = Arc::new(assignment);
        let updates = watch::Sender::new(Arc::clone(&assignment));
        Self { assignment, updates, context, stop, telemetry, state, comparer: Some(comparer) }
    }

    /// Returns the sender of the later assignments of this epoch.
    pub(crate) fn updates(&self) -> watch::Sender<Arc<ShardAssignment>> {
        self.updates.clone()
    }

    pub(crate) fn comparisons(&self) -> ShardComparisons {
        self.state.cdc.comparisons.clone()
    }

    pub(crate) fn telemetry(&self) -> &ShardTelemetry {
        &self.telemetry
    }

    /// Runs the shard in a span that gives each of its log lines the task, shard and epoch. The
    /// span has the highest level, so that no filter hides it.
    pub(crate) async fn run(mut self) {
        let comparer = OptionFuture::from(self.comparer.take().map(|actor| Box::pin(actor.run())));
        let ShardAssignment { spec, shard, epoch, .. } = &*self.assignment;
        let span = tracing::error_span!("shard", task = %spec.name(), %shard, %epoch);
        let run = async {
            tokio::select! {
                () = self.serve() => {}
                Some(()) = comparer => {}
                () = end_offsets::monitor(spec, &self.telemetry, &self.state.copy) => {}
            }
        };
        run.instrument(span).await;
    }

    async fn serve(&self) {
        let shard = &self.assignment.shard;
        self.context.board.put(shard.clone(), self.telemetry.status.clone());
        tracing::info!("assigned");
        self.telemetry.log.info(format!("assigned to {}", self.context.node));

        let mut backoff = ShardBackoff::new(self.assignment.spec.retry());
        let mut is_retry = false;
        let mut repeats = RepeatLimiter::default();
        let mut path = PathChoice::first(&self.assignment.spec);
        loop {
            let outcome = self.attempt(&path, is_retry).await;
            is_retry = true;
            if matches!(outcome, AttemptOutcome::Failed { .. })
                && let Some(reason) = path.fall_back(&self.assignment.spec)
            {
                self.telemetry.log.info(format!("using librdkafka: {reason}"));
                continue;
            }

            match outcome {
                AttemptOutcome::Stopped => return self.telemetry.log.info("stopped"),
                AttemptOutcome::Restart(reason) => {
                    tracing::info!("restarting the pipeline, because {reason}");
                    self.telemetry.log.info(format!("restarting, because {reason}"));
                    backoff.reset();
                }
                AttemptOutcome::Outdated => {
                    tracing::info!("restarting the pipeline, because its assignment has changed");
                    self.telemetry.log.info("restarting, because its assignment has changed");
                    backoff.reset();
                }
                AttemptOutcome::Superseded => {
                    tracing::info!(%shard, epoch = %self.assignment.epoch, "superseded");
                    self.telemetry.log.info("superseded by an owner with a later epoch");
                    self.context.board.remove(shard, self.assignment.epoch);
                    return;
                }
                AttemptOutcome::Failed { fault, made_progress } => {
                    // A copy can restart at once without the topic or partition that a permanent
                    // error names.
                    if fault.retry_class() == RetryClass::Permanent {
                        let is_confined = self.state.copy.confine(&fault, &self.telemetry);
                        if is_confined {
                            backoff.reset();
                            continue;
                        }
                    }
                    if made_progress {
                        backoff.reset();
                        repeats = RepeatLimiter::default();
                    }
                    let may_retry = self.wait_for_retry(fault, &mut backoff, &mut repeats).await;
                    if !may_retry {
                        return;
                    }
                }
            }
        }
    }

    /// Reports an error and waits for the next attempt. Returns `false` if the shard has failed or
    /// was stopped.
    async fn wait_for_retry(
        &self,
        fault: Fault,
        backoff: &mut ShardBackoff,
        repeats: &mut RepeatLimiter,
    ) -> bool {
        let shard = &self.assignment.shard;
        let task = self.assignment.spec.name();
        let fault = self.explain(fault);

        let now = monotonic_now();
        let Some((wait, window)) = backoff.next_delay(&fault, now) else {
            tracing::error!(%task, %shard, kind = ?fault.kind, %fault, remedy = %fault.remedy, "the shard has failed");
            self.telemetry.log.error(&fault, "failed");
            self.telemetry.status.set_failed(fault);
            return false;
        };

        tracing::warn!(%task, %shard, kind = ?fault.kind, %fault, remedy = %fault.remedy, ?wait, "retrying the shard");
        if let Some(times) = repeats.count(&fault) {
            let in_a_row =
                if times > 1 { format!(", {times} times in a row") } else { String::new() };
            let action = format!("trying again in {} ms{in_a_row}", wait.as_millis());
            self.telemetry.log.warn(&fault, &action);
        }

        self.telemetry.status.set_retrying(fault);
        self.telemetry.status.update(|report| {
            // The window has monotonic times, and the report needs wall-clock times.
            report.retry = Some(window.shifted(wall_now().as_millis() - now.as_millis()));
            report.restarts += 1;
        });

        let mut updates = self.updates.subscribe();
        tokio::select! {
            () = tokio::time::sleep(wait) => true,
            Ok(()) = updates.changed() => true,
            () = self.stop.cancelled() => false,
        }
    }

    /// Runs the startup sequence and then the pipeline, once.
    async fn attempt(&self, path: &PathChoice, is_retry: bool) -> AttemptOutcome {
        let mut updates = self.updates.subscribe();
        let assignment = Arc::clone(&updates.borrow_and_update());
        let start = start::start(
            &assignment,
            updates,
            &self.context,
            &self.telemetry,
            &self.state,
            path,
            is_retry,
        );
        let started = tokio::select! {
            // A shard that was revoked before it started must not fence its next owner.
            biased;
            () = self.stop.cancelled() => return AttemptOutcome::Stopped,
            started = start => started,
        };
        let parts: PipelineParts = match started {
            Ok(parts) => parts,
            Err(start::StartError::Superseded) => return AttemptOutcome::Superseded,
            Err(start::StartError::Fault(fault)) => {
                return AttemptOutcome::Failed { fault, made_progress: false };
            }
        };

        let before = self.telemetry.status.report().counters.records;
        let source = self.context.arbiters.next();
        let codec = self.context.arbiters.next();
        let started_at = tokio::time::Instant::now();
        let exit = self.run_pipeline(start::build(parts, &source, &codec), &assignment).await;
        let made_progress = self.telemetry.status.report().counters.records > before
            || started_at.elapsed() > STABLE_THRESHOLD;

        match exit {
            // Ignore an error during a requested stop, because the shard's next owner can fence a
            // pipeline that is finishing.
            _ if self.stop.is_cancelled() => AttemptOutcome::Stopped,
            PipelineExit::Stopped if needs_startup(&assignment, &self.updates.borrow()) => {
                AttemptOutcome::Outdated
            }
            PipelineExit::Stopped => AttemptOutcome::Stopped,
            PipelineExit::Restart(reason) => AttemptOutcome::Restart(reason),
            // The next startup asks the coordinators whether this node still owns the shard.
            PipelineExit::Failed(fault) => AttemptOutcome::Failed { fault, made_progress },
        }
    }

    /// Runs the pipeline until it ends, a stop is requested or an update needs a new startup. Then
    /// waits for it to shut down.
    async fn run_pipeline(
        &self,
        mut pipeline: Pipeline,
        started: &ShardAssignment,
    ) -> PipelineExit {
        let mut updates = self.updates.subscribe();
        let finish = async {
            tokio::select! {
                () = self.stop.cancelled() => {}
                Ok(_) = updates.wait_for(|newest| needs_startup(started, newest)) => {}
            }
            pipeline.finish.as_mut().await;
        };
        tokio::select! {
            () = pipeline.kill.tripped() => {}
            () = finish => pipeline.kill.stop(),
        }

        let Some(PipelineExit::Failed(fault)) = pipeline.kill.exit() else {
            return pipeline.join(self.stop.cancelled()).await;
        };
        // Report the error now, because shutdown can wait about 30 s for unresponsive brokers.
        let fault = self.telemetry.status.with_blocking_cause(fault);
        if !self.stop.is_cancelled() {
            self.telemetry.status.set_retrying(self.explain(fault.clone()));
        }
        pipeline.join(self.stop.cancelled()).await;
        PipelineExit::Failed(fault)
    }

    /// Adds the node's name, clock or addresses where they matter, and the task name to the
    /// commands in the remedy.
    fn explain(&self, mut fault: Fault) -> Fault {
        // Blame the node's clock for an invalid timestamp only in a CDC task, whose timestamps come
        // from that clock. A copy keeps the timestamps of its source.
        let is_cdc = self.assignment.spec.as_postgres().is_some();
        if is_cdc && fault.is_invalid_timestamp && !fault.is_wrong_clock() {
            fault = Fault::wrong_clock(&fault.object);
        }
        addresses::add_to_fault(fault)
            .on_node(&self.context.node)
            .of_task(self.assignment.spec.name())
    }
}

impl Drop for ShardSupervisor {
    /// Marks the shard as failed on a panic, so that its report does not appear healthy.
    fn drop(&mut self) {
        if std::thread::panicking() {
            let object = format!("shard {}", self.assignment.shard);
            let fault = Fault::new(FaultKind::Internal, object, "its supervisor panicked");
            self.telemetry.status.set_failed(
                fault.remedy("check the node's log for the panic and report it as a bug"),
            );
        }
    }
}

/// Whether a pipeline that has `started` with one assignment cannot follow the `newest`. An edit
/// can come with an override of `topic_collision`, which only a startup reads.
fn needs_startup(started: &ShardAssignment, newest: &ShardAssignment) -> bool {
    newest.needs_own_topics != started.needs_own_topics
}

/// Returns the error for a node that has not registered with a cluster yet.
pub(crate) fn no_cluster() -> Fault {
    Fault::new(FaultKind::Coordination, "coordinators", "the node has not registered yet")
}
