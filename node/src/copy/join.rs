//! Adds partitions to a running pipeline: those of new topics, new partitions, and blocked ones
//! that are tried again.
//!
//! They take the [steps of a startup](super::prepare), with two messages that pass through the
//! reader to the produce actor. The first makes their start offsets and pins durable, as a claim
//! does. Only then are target records deleted, and the second lets the partitions be read. After a
//! crash between any two steps, the next startup continues from what is durable.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use tidewire_copy::{CopyLayout, ReadPartitions, check_same_cluster, has_new_partitions};
use tidewire_delivery::startup::{PinPolicy, PositionEntry, SourceVerdict, TopicPin, check_pins};
use tidewire_kafka::Idempotence;
use tidewire_shared::{Fault, FaultKind, KafkaPosition, RetryClass, counted};
use tidewire_supervisor::fault_point;

use super::monitor::SourceIdentityChecker;
use super::prepare::{Findings, OpenedPartitions, Preparation, ShardContext};
use crate::runtime::exit::{PartResult, PipelineExit, RestartReason};
use crate::runtime::kill::KillSwitch;
use crate::runtime::telemetry::ShardTelemetry;
use crate::target::data_path::PathChoice;
use crate::target::startup::{REQUEST_TIMEOUT, TargetSide, needs_other_producer};

/// A change of the partitions, on its way to the produce actor.
pub(super) struct PartitionChange {
    pub(super) step: JoinStep,
    /// Receives a message once the step is complete.
    pub(super) done: SyncSender<()>,
}

pub(super) enum JoinStep {
    /// Makes these start offsets and pins durable.
    Record(KafkaPosition, Vec<TopicPin>),
    /// Begins to copy these partitions.
    Open(Box<OpenedPartitions>),
}

/// Set while the shard knows of partitions that it does not read yet, and so is not caught up.
#[derive(Clone, Default)]
pub(super) struct JoinFlag(Arc<AtomicBool>);

impl JoinFlag {
    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    fn set(&self, is_joining: bool) {
        self.0.store(is_joining, Ordering::Relaxed);
    }
}

/// The owner of a pipeline's layout.
pub(super) struct PartitionJoiner {
    shard: ShardContext,
    /// The layout of the last startup or join.
    pub(super) layout: CopyLayout,
    /// The check of the source topics that the pipeline reads.
    pub(super) identity: SourceIdentityChecker,
    read: ReadPartitions,
    /// The position. It is current only for the partitions that are not in `read`.
    position: KafkaPosition,
    pins: Vec<TopicPin>,
    path: PathChoice,
    idempotence: Idempotence,
    changes: SyncSender<PartitionChange>,
    is_joining: JoinFlag,
    /// Whether the task log says that the current join waits for a quota.
    has_logged_quota: bool,
    kill: KillSwitch,
    telemetry: ShardTelemetry,
}

impl PartitionJoiner {
    /// Returns the joiner of a pipeline that begins with `opened`, and the reader's end of its
    /// queue. That holds one change, because the joiner waits for each.
    pub(super) fn new(
        shard: &ShardContext,
        claim: &PositionEntry<KafkaPosition>,
        opened: &OpenedPartitions,
        target: &TargetSide,
        is_joining: JoinFlag,
        kill: &KillSwitch,
        telemetry: &ShardTelemetry,
    ) -> (Self, Receiver<PartitionChange>) {
        let (changes, receiver) = sync_channel(1);
        let mut joiner = Self {
            shard: shard.clone(),
            layout: CopyLayout::default(),
            identity: SourceIdentityChecker::new(&shard.clients.source, &opened.layout),
            read: ReadPartitions::new(),
            position: KafkaPosition::default(),
            pins: claim.topics.clone(),
            path: target.path.clone(),
            idempotence: target.idempotence,
            changes,
            is_joining,
            has_logged_quota: false,
            kill: kill.clone(),
            telemetry: telemetry.clone(),
        };
        joiner.note_partitions(opened);
        (joiner, receiver)
    }

    /// Whether a join has begun, and has to be repeated because it has not succeeded.
    pub(super) fn is_unfinished(&self) -> bool {
        self.is_joining.is_set()
    }

    /// Lists the source's topics, and lets every partition join that the shard should copy. A
    /// permanent error blocks its topic or partition. It is returned only if that does not avoid
    /// it, or if the pipeline has to stop reading a partition.
    pub(super) fn join(&mut self) -> PartResult {
        let source = &self.shard.clients.source;
        let listed = source.list(REQUEST_TIMEOUT)?;
        if check_same_cluster(self.layout.cluster(), source.cluster_id().as_ref()).is_err() {
            return Ok(Some(PipelineExit::Restart(RestartReason::OtherSourceCluster)));
        }
        let listed = listed.with_all(|topic| self.layout.find(topic).is_some())?;
        let all = self.layout.refreshed(&listed)?;
        // If the topic was deleted, the next check of its identity reports that.
        if let Some(topic) = self.read.keys().find(|topic| all.find(topic).is_none()) {
            let message = "is unknown to one of the brokers";
            return Err(Fault::new(
                FaultKind::SourceBusy,
                format!("source topic {topic}"),
                message,
            ));
        }
        if all.needs_no_pipeline(&self.position) {
            return Ok(Some(PipelineExit::Restart(RestartReason::NoPartitions)));
        }

        let joining = all.clone().beyond(self.read.clone());
        let state = self.shard.state.clone();
        let layout = state.lock().blocks.leave_out(joining.clone());
        let mut found = Findings { layout, ..Findings::default() };
        if found.layout.partitions().next().is_some() {
            self.is_joining.set(true);
            self.telemetry.status.update(|report| report.caught_up = false);
        }

        loop {
            let attempted = found.layout.clone();
            state.set_layout(all.clone());
            let result = self.attempt(&mut found);
            found.log_lines.drain(..).for_each(|line| self.telemetry.log.info(line));
            let fault = match result {
                Err(fault) if fault.retry_class() == RetryClass::Permanent => fault,
                result => return result,
            };

            state.block_all([&fault]);
            found.layout = state.lock().blocks.leave_out(joining.clone());
            if found.layout == attempted || found.layout.blocks_read_partition() {
                return Err(fault);
            }
        }
    }

    /// Takes all steps for the partitions of `found.layout`.
    fn attempt(&mut self, found: &mut Findings) -> PartResult {
        let shard = self.shard.clone();
        let mut steps = Preparation { shard: &shard, found };
        steps.check_retried_rights()?;

        // Waiting for the quota would hold up the monitor, so a later round continues instead.
        let target = &shard.clients.target;
        let kill = self.kill.clone();
        let check_running = || if kill.is_tripped() { Err(pipeline_stopped()) } else { Ok(()) };
        let unless_throttled = |_, _| target.mutation_quota().map_or_else(check_running, Err);
        let described = steps.ensure_targets(Some(&self.position), &self.pins, &unless_throttled);
        let described = described.inspect_err(|fault| self.log_quota(fault))?;
        let pins = check_pins(&self.pins, &described, PinPolicy::Mirrored, shard.target.brokers())?;
        if needs_other_producer(&shard.target, self.idempotence, &described) {
            return Ok(Some(PipelineExit::Restart(RestartReason::ProducerSettings)));
        }

        if has_new_partitions(&steps.found.layout, &self.position) || pins != self.pins {
            let position = steps.with_new_partitions(&self.position)?;
            fault_point::reach("before_join_record");
            self.send(JoinStep::Record(position.clone(), pins.clone()))?;
            self.position = position;
            self.pins = pins;
            fault_point::reach("after_join_record");
        }

        // The remaining steps change the state that the next pipeline shares.
        check_running()?;
        let starts = match steps.verify(&self.position, &self.pins)? {
            SourceVerdict::Stream(starts) => starts,
            SourceVerdict::Stop(fault) => return Err(fault),
        };
        let opened = steps.open(self.position.clone(), starts, &self.path, &self.telemetry)?;
        if !opened.starts.is_empty() {
            fault_point::reach("before_join_open");
            steps.found.log_lines.push(format!(
                "also copying {} of {}",
                counted(opened.starts.len(), "partition"),
                counted(opened.topics.len(), "topic")
            ));
        }
        self.note_partitions(&opened);
        self.send(JoinStep::Open(Box::new(opened)))?;
        self.is_joining.set(false);
        self.has_logged_quota = false;
        Ok(None)
    }

    fn log_quota(&mut self, fault: &Fault) {
        let is_quota = self.shard.clients.target.mutation_quota().as_ref() == Some(fault);
        if is_quota && !self.has_logged_quota {
            self.has_logged_quota = true;
            self.telemetry.log.warn(fault, "waiting");
        }
    }

    fn note_partitions(&mut self, opened: &OpenedPartitions) {
        for start in &opened.starts {
            self.read.entry(start.topic.clone()).or_default().insert(start.partition);
        }
        self.identity.expect_topics_of(&opened.layout);
        self.position.clone_from(&opened.position);
        self.layout = opened.layout.clone().beyond(ReadPartitions::new());
        self.shard.state.set_layout(self.layout.clone());
    }

    /// Sends a step to the pipeline, and waits until it is complete.
    fn send(&self, step: JoinStep) -> Result<(), Fault> {
        let (done, completion) = sync_channel(1);
        self.changes.send(PartitionChange { step, done }).map_err(|_| pipeline_stopped())?;
        completion.recv().map_err(|_| pipeline_stopped())
    }
}

fn pipeline_stopped() -> Fault {
    Fault::new(FaultKind::Coordination, "the pipeline", "has stopped")
}
