//! Node sessions (control streams): registration, heartbeats, leases and disconnection.

use std::collections::BTreeMap;

use tidewire_coordinator_core::state::activity::CounterReading;
use tidewire_coordinator_core::{
    CloseCause, ClusterState, CommandKind, CommandRejection, DrainCause, NodeLocation,
    NodeRegistration, RaftCommand, ShardObservation, admit, may_renew,
};
use tidewire_proto::convert::{ConvertError, optional, parsed};
use tidewire_proto::node::v1::to_node::Message;
use tidewire_proto::node::v1::{Heartbeat, Kept, Lease, Registered, Released, ToNode};
use tidewire_proto::task::v1::ShardReport as WireReport;
use tidewire_shared::{Epoch, NodeName, ShardId, ShardReport, whole_millis};
use tokio::sync::mpsc;

use super::LeaderHandle;
use super::observation::observation;
use super::term::NodeOutbox;
use crate::clock;
use crate::raft::ProposeError;

/// Capacity of a session's send queue, enough to assign all shards of a large node at once.
const OUTBOX_MAX: usize = 256;

/// An error opening a session.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    /// This coordinator is not the leader.
    #[error("not the leader")]
    NotLeader,
    /// The name is in use, or the state machine rejected the node.
    #[error(transparent)]
    Refused(Box<CommandRejection>),
    /// The registration did not commit in time.
    #[error("the coordinators could not commit the registration")]
    NotCommitted,
}

/// Identifies an open session or work stream.
#[derive(Clone, Debug)]
pub(crate) struct SessionKey {
    node: NodeName,
    instance: u64,
    serial: u64,
}

impl SessionKey {
    pub(super) fn new(node: NodeName, instance: u64, serial: u64) -> Self {
        Self { node, instance, serial }
    }

    /// Returns the connected node's name.
    pub(crate) fn node(&self) -> &NodeName {
        &self.node
    }

    pub(super) fn serial(&self) -> u64 {
        self.serial
    }
}

/// The receiving end of a stream's send queue.
pub(crate) type StreamInbox<T> = mpsc::Receiver<Result<T, tonic::Status>>;

impl LeaderHandle {
    /// Registers a node and opens its session. The returned inbox already holds the `Registered`
    /// message.
    pub(crate) async fn open_session(
        &self,
        node: NodeRegistration,
        supported_version: u32,
        location: NodeLocation,
    ) -> Result<(SessionKey, StreamInbox<ToNode>), OpenError> {
        let name = node.name.clone();
        let instance = node.instance;
        self.check_admission(&name, instance)?;

        let command = RaftCommand::internal(clock::wall_now(), CommandKind::RegisterNode { node });
        match self.handle.propose(command).await {
            Ok(_) => {}
            Err(ProposeError::NotLeader(_)) => return Err(OpenError::NotLeader),
            Err(ProposeError::Rejected(rejection)) => return Err(OpenError::Refused(rejection)),
            Err(ProposeError::Unknown) => return Err(OpenError::NotCommitted),
        }

        let cluster = self.handle.identity().cluster.to_string();
        let registered = Registered {
            cluster_id: cluster,
            heartbeat_interval_ms: whole_millis(self.timing.heartbeat),
            lease_ms: whole_millis(self.timing.lease),
            // Nodes of release 0.7.0 read this flag.
            accepts_table_changes: true,
        };
        let (sender, inbox) = mpsc::channel(OUTBOX_MAX);
        let first = ToNode { message: Some(Message::Registered(registered)) };
        sender.try_send(Ok(first)).map_err(|_| OpenError::NotCommitted)?;

        // Another process may have registered under this name while the proposal was committing.
        self.check_admission(&name, instance)?;
        let mut term = self.lock();
        let term = term.as_mut().ok_or(OpenError::NotLeader)?;
        let serial = term.next_serial();
        term.observed.session_opened(
            name.clone(),
            instance,
            supported_version,
            clock::monotonic_now(),
        );
        term.observed.set_location(&name, location);
        term.sessions.insert(name.clone(), NodeOutbox { serial, instance, sender });

        tracing::info!(node = %name, "session opened");
        self.wake();
        Ok((SessionKey::new(name, instance, serial), inbox))
    }

    fn check_admission(&self, name: &NodeName, instance: u64) -> Result<(), OpenError> {
        let term = self.lock();
        let term = term.as_ref().ok_or(OpenError::NotLeader)?;
        admit(&term.observed, name, instance, clock::monotonic_now())
            .map_err(|rejection| OpenError::Refused(Box::new(rejection)))
    }

    /// Records that a session has closed. Does not affect a newer session of the same node.
    pub(crate) fn close_session(&self, key: &SessionKey, cause: CloseCause) {
        let mut term = self.lock();
        let Some(term) = term.as_mut() else { return };
        if term.sessions.get(&key.node).is_some_and(|outbox| outbox.serial == key.serial) {
            term.sessions.remove(&key.node);
            term.observed.session_closed(&key.node, key.instance, cause, clock::monotonic_now());
            tracing::info!(node = %key.node, ?cause, "session closed");
            self.wake();
        }
    }

    /// Processes a heartbeat and renews the node's lease if this leader still has a quorum.
    ///
    /// Returns `false` if the session is no longer current.
    ///
    /// # Errors
    /// Fails if a shard report is malformed.
    pub(crate) fn heartbeat(
        &self,
        key: &SessionKey,
        heartbeat: Heartbeat,
    ) -> Result<bool, ConvertError> {
        let mut reports = BTreeMap::new();
        let mut observations = BTreeMap::new();
        let mut readings = Vec::new();
        let mut partial_reports = Vec::new();
        for (index, mut wire) in (0..).zip(heartbeat.shards) {
            // Only the observation keeps the tables and topic problems, so that listing tasks does
            // not copy them.
            let tables = std::mem::take(&mut wire.tables);
            let topic_problems = std::mem::take(&mut wire.topic_problems);
            let whole = WireReport { tables, topic_problems, ..wire.clone() };
            let report = ShardReport::try_from(whole)
                .map_err(|error| error.within(&format!("shards[{index}]")))?;
            if let Some(changes) = heartbeat.table_changes.get(&index) {
                partial_reports.push((report.shard.clone(), &changes.indexes));
            }
            reports.insert(report.shard.clone(), wire);
            let reading = CounterReading {
                epoch: report.epoch,
                instance: key.instance,
                counters: report.counters,
                errors: report.restarts.into(),
                released: false,
            };
            readings.push((report.shard.clone(), reading));
            observations.insert(report.shard.clone(), observation(report));
        }

        let received_at = clock::wall_now();
        let acked_at = self.handle.quorum_acked_at();
        let now = clock::monotonic_now();
        let mut term = self.lock();
        let Some(term) = term.as_mut() else { return Ok(false) };
        let Some(outbox) =
            term.sessions.get(&key.node).filter(|session| session.serial == key.serial)
        else {
            return Ok(false);
        };
        for (shard, indexes) in partial_reports {
            let report = observations.get_mut(&shard);
            report
                .and_then(|report| {
                    term.observed.complete_tables(&key.node, &shard, report, indexes)
                })
                .ok_or_else(|| {
                    ConvertError::new("table_changes", "do not fit the last heartbeat")
                })?;
        }
        let state = self.handle.state();

        if may_renew(acked_at, &self.timing, now) {
            let stored = stored_checkpoints(&state, key, &observations);
            let lease = Message::Lease(Lease {
                sequence: heartbeat.sequence,
                kept: stored,
                sent_at_ms: Some(received_at.as_millis()),
            });
            // If the node's queue is full, its lease is not renewed.
            drop(outbox.sender.try_send(Ok(ToNode { message: Some(lease) })));
        }

        let changed = term.observed.session(&key.node).is_none_or(|session| {
            session.shards.as_ref().is_none_or(|previous| shards_changed(previous, &observations))
        });
        if let Some(sent_at_ms) = heartbeat.sent_at_ms {
            term.observed
                .set_clock_offset(&key.node, sent_at_ms.saturating_sub(received_at.as_millis()));
        }
        term.observed.heartbeat(&key.node, key.instance, observations, now);
        term.copy_views.observe(&key.node, &reports, now);
        term.reports.insert(key.node.clone(), reports);
        for (shard, reading) in readings {
            term.activity.record_reading(&state, &shard, reading);
        }

        if changed {
            self.wake();
        }
        Ok(true)
    }

    /// Records that a node has stopped a shard, and its final report. Only the owner can release a
    /// shard, and only on its current session.
    ///
    /// # Errors
    /// Fails if the task ID or the report is malformed.
    pub(crate) fn released(
        &self,
        key: &SessionKey,
        released: Released,
    ) -> Result<(), ConvertError> {
        let task = parsed("released.task_id", &released.task_id)?;
        let shard = ShardId { task, index: released.shard };
        let epoch = Epoch(released.epoch);
        let report: Option<ShardReport> = optional("released.report", released.report)?;
        let counters = report.as_ref().map(|report| report.counters).unwrap_or_default();
        let state = self.handle.state();
        if let Some(term) = self.lock().as_mut()
            && term.sessions.get(&key.node).is_some_and(|outbox| outbox.serial == key.serial)
        {
            let reading = CounterReading {
                epoch,
                instance: key.instance,
                counters,
                // The totals keep the highest count of each epoch, so this leaves the count from
                // the heartbeats unchanged.
                errors: 0,
                released: true,
            };
            term.activity.record_reading(&state, &shard, reading);
            if state.owns(&key.node, key.instance, &shard, epoch) {
                if let Some(report) = &report {
                    term.keep_final_tables(report);
                }
                term.observed.shard_released(shard, epoch, report.map(observation));
            }
        }
        self.wake();
        Ok(())
    }

    /// Drains a node that is shutting down.
    pub(crate) async fn leaving(&self, key: &SessionKey) {
        let kind = CommandKind::DrainNode { node: key.node.clone(), cause: DrainCause::Leaving };
        let drained = self.handle.propose(RaftCommand::internal(clock::wall_now(), kind)).await;
        if let Err(error) = drained {
            tracing::warn!(node = %key.node, %error, "could not drain a node that is shutting down; the node must retry");
        }
        self.wake();
    }
}

/// Returns the serials of the checkpoints in the Raft log for this node's `at_least_once` shards.
fn stored_checkpoints(
    state: &ClusterState,
    key: &SessionKey,
    reports: &BTreeMap<ShardId, ShardObservation>,
) -> Vec<Kept> {
    reports
        .iter()
        .filter(|(id, report)| {
            !report.record.is_empty() && state.owns(&key.node, key.instance, id, report.epoch)
        })
        .filter_map(|(id, report)| {
            let serial = state.shard(id)?.checkpoint()?.hint.serial;
            Some(Kept {
                task_id: id.task.to_string(),
                shard: id.index,
                epoch: report.epoch.0,
                serial,
            })
        })
        .collect()
}

/// Returns whether the set of shards, an epoch or a phase has changed.
fn shards_changed(
    previous: &BTreeMap<ShardId, ShardObservation>,
    current: &BTreeMap<ShardId, ShardObservation>,
) -> bool {
    previous.len() != current.len()
        || previous
            .iter()
            .zip(current)
            .any(|((a, old), (b, new))| a != b || old.epoch != new.epoch || old.phase != new.phase)
}
