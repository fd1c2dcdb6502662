//! Drives a shard's startup sequence: executes each step that [`FencedStartup`] requests and feeds
//! the result back.
//!
//! `tidewire_delivery::startup` defines the sequence and explains why it is safe.
//! Each route implements the steps through [`RouteStartup`].

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::ArbiterHandle;
use tidewire_delivery::leased::LeasedStartup;
use tidewire_delivery::startup::{
    FencedStartup, OwnershipCheck, PriorProgress, StartupFact, StartupStep, StartupStop,
};
use tidewire_proto::node::v1::ConfirmOwnershipRequest;
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::{Epoch, Fault, FaultKind, TaskSpec};
use tidewire_supervisor::fault_point;
use tokio::sync::watch;

use super::supervisor::{NodeContext, no_cluster};
use crate::cdc::compare::ShardComparisons;
use crate::cdc::pipeline::{PostgresParts, build_postgres};
use crate::cdc::startup::{PostgresStartup, warm_up};
use crate::cdc::state::{CdcState, OtherTasks};
use crate::copy::listing::TopicListing;
use crate::copy::pipeline::CopyShard;
use crate::copy::startup::KafkaStartup;
use crate::copy::state::CopyState;
use crate::lease::Lease;
use crate::runtime::assignment::{AssignmentUpdates, ShardAssignment};
use crate::runtime::delivery::SharedSizeLimit;
use crate::runtime::pipeline::Pipeline;
use crate::runtime::startup::{RouteStartup, StartupProgress};
use crate::runtime::telemetry::ShardTelemetry;
use crate::target::data_path::PathChoice;
use crate::target::positions::StoredPosition;
use crate::target::spare_producer::SpareProducer;

/// Delay between ownership requests while the coordinators are unreachable.
const CONFIRM_RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// What a shard keeps from one attempt to the next.
pub(super) struct ShardState {
    /// Stays empty unless this is a copy shard.
    pub(super) copy: CopyState,
    listing: TopicListing,
    /// Stays empty unless this is a CDC shard.
    pub(super) cdc: CdcState,
    other_tasks: OtherTasks,
    spare: SpareProducer,
    size_limit: SharedSizeLimit,
}

impl ShardState {
    pub(super) fn new(
        assignment: &ShardAssignment,
        context: &NodeContext,
        comparisons: ShardComparisons,
    ) -> Self {
        Self {
            copy: CopyState::new(assignment),
            listing: context.listings.of_task(&assignment.shard.task),
            cdc: CdcState::new(comparisons),
            other_tasks: OtherTasks {
                known_topics: tokio::sync::watch::Sender::new(None),
                leader: context.leader.clone(),
                request: ownership_request(assignment, context),
            },
            spare: SpareProducer::default(),
            size_limit: SharedSizeLimit::default(),
        }
    }
}

/// The reason why startup did not reach streaming.
#[derive(Debug)]
pub(super) enum StartError {
    /// The shard has a newer owner, so this one must not modify anything.
    Superseded,
    /// A step failed.
    Fault(Fault),
}

impl From<Fault> for StartError {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

/// Runs the startup sequence until the stream is open. `is_retry` is set after an earlier attempt
/// under the same epoch. `assignment` is the last value that `updates` has marked as seen.
pub(super) async fn start(
    assignment: &ShardAssignment,
    updates: watch::Receiver<Arc<ShardAssignment>>,
    context: &NodeContext,
    telemetry: &ShardTelemetry,
    state: &ShardState,
    path: &PathChoice,
    is_retry: bool,
) -> Result<PipelineParts, StartError> {
    let cluster = context.cluster.borrow().clone().ok_or_else(no_cluster)?;
    let node = &context.node;
    let ShardState { copy, listing, cdc, other_tasks, .. } = state;
    let lease = context.lease.fresh_handle();

    // Box the large startup future so that its memory is freed while the pipeline runs.
    match &assignment.spec {
        TaskSpec::PostgresToKafka(task) => {
            let route = PostgresStartup::new(
                task,
                assignment,
                &cluster,
                node,
                cdc.clone(),
                other_tasks.clone(),
                updates.clone(),
            )?;
            let driver = StartupDriver { assignment, updates, context, lease, route };
            Box::pin(driver.run(telemetry, path, state, is_retry))
                .await
                .map(PipelineParts::Postgres)
        }
        TaskSpec::KafkaToKafka(task) => {
            let route = KafkaStartup::new(task, assignment, &cluster, node, copy.clone())?
                .in_rack(context.rack.as_deref())
                .reporting_quota_to(telemetry)
                .sharing(listing.clone());
            let driver = StartupDriver { assignment, updates, context, lease, route };
            Box::pin(driver.run(telemetry, path, state, is_retry)).await.map(PipelineParts::Kafka)
        }
    }
}

/// Connects to the source ahead of an assignment, to resolve host names and check that it responds.
pub(super) async fn prepare(spec: &TaskSpec) {
    if let TaskSpec::PostgresToKafka(task) = spec {
        warm_up(task).await;
    }
}

/// A startup sequence and its first step.
type InitialState<P> = (StartupSequence<P>, StartupStep<P>);

/// The startup state machine for the task's delivery mode.
enum StartupSequence<P> {
    Fenced(FencedStartup<P>),
    Leased(LeasedStartup<P>),
}

impl<P: StoredPosition> StartupSequence<P> {
    fn step(&mut self, fact: StartupFact<P>) -> StartupStep<P> {
        match self {
            Self::Fenced(sequence) => sequence.step(fact),
            Self::Leased(sequence) => sequence.step(fact),
        }
    }

    /// Converts a failed step into an input for the state machine. With exactly_once, fencing
    /// invalidates the producer and restarts the sequence. With at_least_once, it means that a
    /// later epoch holds the source, so the attempt fails and the next one first checks ownership
    /// with the coordinators.
    fn on_failure(&self, fault: Fault) -> StartupFact<P> {
        match self {
            Self::Fenced(_) if fault.kind == FaultKind::Fenced => StartupFact::ProducerLost,
            Self::Fenced(_) | Self::Leased(_) => StartupFact::Failed(fault),
        }
    }
}

struct StartupDriver<'a, E> {
    assignment: &'a ShardAssignment,
    updates: watch::Receiver<Arc<ShardAssignment>>,
    context: &'a NodeContext,
    /// The lease handle taken before the last ownership check.
    lease: Lease,
    route: E,
}

impl<E: RouteStartup> StartupDriver<'_, E> {
    async fn run(
        mut self,
        telemetry: &ShardTelemetry,
        path: &PathChoice,
        state: &ShardState,
        is_retry: bool,
    ) -> Result<E::Parts, StartError> {
        self.route.target().path = path.clone();
        self.route.target().spare = state.spare.clone();
        self.route.target().logs = telemetry.target_logs.clone();
        self.route.target().size_limit = state.size_limit.clone();
        self.route.target().updates = AssignmentUpdates::new(self.updates.clone());
        self.route.target().settings.throttling = telemetry.timer.target_quota.clone();
        let (progress, _guard) = StartupProgress::begin(&telemetry.status);
        self.route.target().progress = progress.clone();
        self.route.connect_ahead();

        let (mut sequence, mut step) = self.begin(telemetry, is_retry)?;
        loop {
            tracing::debug!(step = step_name(&step));
            progress.show(step_name(&step));
            let fact = match step {
                StartupStep::Stream(start) => {
                    let parts = self.route.into_parts(start, telemetry, self.lease).await?;
                    telemetry.status.update(|report| report.data_path = path.kind());
                    telemetry.status.set_revision(self.assignment.revision);
                    telemetry.status.set_synchronizing();
                    return Ok(parts);
                }
                StartupStep::Stop(stop) => return Err(self.stop(stop).await),
                step => self
                    .execute(step, telemetry)
                    .await
                    .unwrap_or_else(|fault| sequence.on_failure(fault)),
            };

            for line in self.route.take_log_lines() {
                telemetry.log.info(line);
            }
            step = sequence.step(fact);
        }
    }

    /// Creates the state machine. A position from an earlier attempt on this node takes precedence
    /// over the older one in the assignment.
    fn begin(
        &mut self,
        telemetry: &ShardTelemetry,
        is_retry: bool,
    ) -> Result<InitialState<E::Position>, Fault> {
        let assignment = self.assignment;
        let shard = assignment.shard.clone();
        let epoch = assignment.epoch;
        let policy = self.route.pin_policy();
        let brokers = self.route.target().settings.brokers().to_owned();
        match assignment.spec.delivery() {
            Delivery::ExactlyOnce => {
                let hint = telemetry.status.report().position.or(assignment.hint);
                let remembered = hint.map_or(PriorProgress::Nothing, PriorProgress::Position);
                let begin = if is_retry { FencedStartup::retry } else { FencedStartup::begin };
                let (sequence, step) = begin(shard, epoch, remembered, policy, brokers);
                Ok((StartupSequence::Fenced(sequence), step))
            }
            Delivery::AtLeastOnce => {
                let written =
                    Some(telemetry.status.report().record).filter(|record| !record.is_empty());
                let stored = written.as_ref().unwrap_or(&assignment.record);
                let stored = self.route.target().load_stored_position(stored)?;
                if let Some(stored) = &stored {
                    self.route.set_position(&stored.position);
                }
                let (sequence, step) = LeasedStartup::begin(shard, epoch, stored, policy, brokers);
                Ok((StartupSequence::Leased(sequence), step))
            }
        }
    }

    /// Executes one step and returns its result.
    async fn execute(
        &mut self,
        step: StartupStep<E::Position>,
        telemetry: &ShardTelemetry,
    ) -> Result<StartupFact<E::Position>, Fault> {
        match step {
            StartupStep::InitProducer => {
                fault_point::reach("before_init_producer");
                let initialised = self.route.target().init_producer().await;
                initialised.map(|()| StartupFact::ProducerInitialised)
            }
            StartupStep::ReadPositions { hint } => {
                let newest = self.route.target().read_positions(hint).await?;
                let cluster = self.context.cluster.borrow().clone().ok_or_else(no_cluster)?;
                self.context.lineage.check(self.assignment, &cluster, self.route.target()).await?;
                if let Some(newest) = &newest {
                    self.route.set_position(&newest.position);
                }
                Ok(StartupFact::PositionsRead(newest))
            }
            StartupStep::ConfirmOwnership => {
                self.lease = self.context.lease.fresh_handle();
                self.route.target().is_confirmed = false;
                let ownership = self.confirm_ownership().await;
                if ownership == OwnershipCheck::Unreachable && self.route.target().reuse_producer()
                {
                    telemetry.log.info("the coordinators are unavailable; reusing the producer");
                    return Ok(StartupFact::ProducerReused);
                }
                Ok(StartupFact::Ownership(ownership))
            }
            StartupStep::VerifyTopics(stored) => {
                self.route.target().is_confirmed = true;
                self.route.verify_topics(stored).await
            }
            StartupStep::PrepareSource => self.route.prepare_source().await,
            StartupStep::FindStart => self.route.find_start(telemetry).await,
            StartupStep::CommitClaim(entry) => {
                fault_point::reach("before_claim");
                let target = self.route.target();
                let ended = match self.assignment.spec.delivery() {
                    Delivery::ExactlyOnce => target.commit_claim(entry).await,
                    Delivery::AtLeastOnce => Ok(target.persist_claim(&entry, telemetry).await),
                };
                fault_point::reach("after_claim");
                ended.map(StartupFact::ClaimEnded)
            }
            StartupStep::TakeSource => self.route.take_source().await,
            StartupStep::VerifySource(position) => self.route.verify_source(&position).await,
            StartupStep::Stream(_) | StartupStep::Stop(_) => {
                Err(Fault::new(FaultKind::Internal, "startup sequence", "has already finished"))
            }
        }
    }

    fn is_leased(&self) -> bool {
        self.assignment.spec.delivery() == Delivery::AtLeastOnce
    }

    /// Asks the leader whether this assignment is current. Pauses before it returns `Unreachable`,
    /// so that the startup sequence does not repeat the request at once.
    async fn confirm_ownership(&self) -> OwnershipCheck {
        match self.superseding_epoch(Epoch(0)).await {
            // The lease expired during the request, so the confirmation cannot be relied on.
            Ok(None) if self.is_leased() && !self.lease.is_valid() => {
                tokio::time::sleep(CONFIRM_RETRY_INTERVAL).await;
                OwnershipCheck::Unreachable
            }
            Ok(None) => OwnershipCheck::Current,
            Ok(Some(epoch)) => OwnershipCheck::Superseded(epoch),
            Err(fault) => {
                tracing::info!(shard = %self.assignment.shard, %fault, "waiting for the coordinators");
                tokio::time::sleep(CONFIRM_RETRY_INTERVAL).await;
                OwnershipCheck::Unreachable
            }
        }
    }

    /// Returns the shard's current epoch if this assignment has been superseded. `seen_epoch` is a
    /// higher epoch that was found in the target, or 0 if there is none.
    async fn superseding_epoch(&self, seen_epoch: Epoch) -> Result<Option<Epoch>, Fault> {
        let request = ownership_request(self.assignment, self.context);
        let response = self
            .context
            .leader
            .confirm(ConfirmOwnershipRequest { seen_epoch: seen_epoch.0, ..request })
            .await?;
        Ok((!response.current).then_some(Epoch(response.current_epoch)))
    }

    /// Aborts startup. A higher epoch found in the target is reported to the coordinators. If the
    /// coordinators do not know that epoch, they were restored from a backup, and must assign a
    /// still higher epoch.
    async fn stop(&self, stop: StartupStop) -> StartError {
        match stop {
            StartupStop::HigherEpoch(seen_epoch) => {
                match self.superseding_epoch(seen_epoch).await {
                    Ok(_) => StartError::Superseded,
                    Err(fault) => StartError::Fault(fault),
                }
            }
            StartupStop::NotOwner(_) => StartError::Superseded,
            StartupStop::Fault(fault) => StartError::Fault(fault),
        }
    }
}

fn ownership_request(
    assignment: &ShardAssignment,
    context: &NodeContext,
) -> ConfirmOwnershipRequest {
    ConfirmOwnershipRequest {
        node: context.node.to_string(),
        instance: context.instance,
        task_id: assignment.shard.task.to_string(),
        shard: assignment.shard.index,
        epoch: assignment.epoch.0,
        ..ConfirmOwnershipRequest::default()
    }
}

fn step_name<P: StoredPosition>(step: &StartupStep<P>) -> &'static str {
    match step {
        StartupStep::InitProducer => "fencing earlier owners",
        StartupStep::ReadPositions { .. } => "reading the position",
        StartupStep::ConfirmOwnership => "confirming the assignment",
        StartupStep::VerifyTopics(_) => "checking the topics",
        StartupStep::PrepareSource => "preparing the source",
        StartupStep::FindStart => "finding the start position",
        StartupStep::CommitClaim(_) => "claiming the shard",
        StartupStep::TakeSource => "taking over the source",
        StartupStep::VerifySource(_) => "checking the source",
        StartupStep::Stream(_) => "opening the stream",
        StartupStep::Stop(_) => "stopping",
    }
}

/// The components of a pipeline, created by the startup sequence.
pub(crate) enum PipelineParts {
    Postgres(Box<PostgresParts>),
    Kafka(CopyShard),
}

/// Builds and starts a pipeline.
pub(crate) fn build(
    parts: PipelineParts,
    source: &ArbiterHandle,
    codec: &ArbiterHandle,
) -> Pipeline {
    match parts {
        PipelineParts::Postgres(parts) => build_postgres(*parts, source, codec),
        PipelineParts::Kafka(shard) => shard.start(source),
    }
}

#[cfg(test)]
mod tests {
    use tidewire_delivery::startup::{PinPolicy, PositionEntry};
    use tidewire_shared::documents::spec::TopicChange;
    use tidewire_shared::{Lsn, PgPosition, ShardId};

    use super::*;

    const POLICY: PinPolicy = PinPolicy::Keyed(TopicChange::Stop);

    fn shard() -> ShardId {
        ShardId { task: "k3v9".parse().expect("a task's id"), index: 0 }
    }

    fn fence() -> Fault {
        Fault::new(FaultKind::Fenced, "slot tidewire_k3v9", "is held by e4, a later owner than e3")
    }

    #[test]
    fn fencing_restarts_exactly_once_startup() {
        let (sequence, _) = FencedStartup::<PgPosition>::begin(
            shard(),
            Epoch(3),
            PriorProgress::Nothing,
            POLICY,
            String::new(),
        );
        let mut sequence = StartupSequence::Fenced(sequence);
        let fact = sequence.on_failure(fence());
        assert_eq!(sequence.step(fact), StartupStep::ConfirmOwnership);
    }

    #[test]
    fn fencing_fails_at_least_once_startup_with_original_error() {
        let position = PgPosition {
            system_id: 7,
            timeline: 1,
            lsn: Lsn(100),
            delivered: Lsn(100),
            inside: None,
            incarnation: 0,
            fingerprint: 0,
            next_ordinal: 1,
            publications: std::sync::Arc::default(),
            slot_restart: Lsn::ZERO,
            tables: None,
            rejected_tables: Default::default(),
            last_version: 0,
        };
        let stored = PositionEntry {
            serial: 9,
            epoch: Epoch(2),
            claim: false,
            position,
            topics: Vec::new(),
        };
        let (sequence, _) =
            LeasedStartup::begin(shard(), Epoch(3), Some(stored), POLICY, String::new());
        let mut sequence = StartupSequence::Leased(sequence);
        let current = StartupFact::Ownership(OwnershipCheck::Current);
        let _topics = sequence.step(current);
        assert_eq!(sequence.step(StartupFact::TopicsFetched(Vec::new())), StartupStep::TakeSource);
        let fact = sequence.on_failure(fence());
        assert_eq!(sequence.step(fact), StartupStep::Stop(StartupStop::Fault(fence())));
    }
}
