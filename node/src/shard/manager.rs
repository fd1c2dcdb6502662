//! Starts and stops shard supervisors on the leader's commands. At most one supervisor runs per
//! shard.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidewire_proto::node::v1 as pb;
use tidewire_shared::{Epoch, ShardId, ShardReport};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::ShardCommand;
use super::supervisor::{NodeContext, ShardSupervisor};
use crate::cdc::compare::ShardComparisons;
use crate::runtime::assignment::ShardAssignment;
use crate::runtime::telemetry::ShardTelemetry;

/// Capacity of the queue of leader commands, of which each shard gets a few.
pub(crate) const COMMAND_CAPACITY: usize = 256;

/// Holds the supervisors of this node.
pub(crate) struct ShardManager {
    context: NodeContext,
    running: BTreeMap<ShardId, RunningShard>,
    outbox: mpsc::Sender<pb::from_node::Message>,
}

/// An assigned shard. The entry is kept until the shard has been revoked and has stopped.
struct RunningShard {
    epoch: Epoch,
    stop: CancellationToken,
    /// Cancelled once the shard has stopped and has no writes in flight.
    ended: CancellationToken,
    revoked: bool,
    telemetry: ShardTelemetry,
    comparisons: ShardComparisons,
    /// The supervisor's newest assignment.
    assignment: watch::Sender<Arc<ShardAssignment>>,
}

impl RunningShard {
    /// Passes on an assignment of the same epoch, if it has a new revision or request.
    fn update(&self, update: ShardAssignment) {
        let Some(updated) = self.assignment.borrow().updated(update) else { return };
        let version = updated.version();
        self.assignment.send_replace(Arc::new(updated));
        self.telemetry.status.update(|report| report.received = Some(version));
    }

    fn stop(&self) -> CancellationToken {
        self.stop.cancel();
        self.ended.clone()
    }
}

impl ShardManager {
    pub(crate) fn new(context: NodeContext, outbox: mpsc::Sender<pb::from_node::Message>) -> Self {
        Self { context, running: BTreeMap::new(), outbox }
    }

    /// Handles commands until the node shuts down, then stops every shard.
    pub(crate) async fn run(
        mut self,
        mut commands: mpsc::Receiver<ShardCommand>,
        ended: CancellationToken,
    ) {
        loop {
            tokio::select! {
                command = commands.recv() => match command {
                    Some(command) => self.handle(command),
                    None => break,
                },
                () = ended.cancelled() => break,
            }
        }
        let stopping: Vec<_> = self.running.values().map(RunningShard::stop).collect();
        for ended in stopping {
            ended.cancelled().await;
        }
    }

    fn handle(&mut self, command: ShardCommand) {
        self.running.retain(|_, running| !(running.revoked && running.ended.is_cancelled()));

        match command {
            ShardCommand::Run(assignment) => self.assign(*assignment),
            ShardCommand::Stop(shard, epoch) => self.revoke(shard, epoch),
            ShardCommand::Verify(shard, order) => {
                if let Some(running) = self.running.get(&shard) {
                    running.comparisons.verify(*order);
                }
            }
            ShardCommand::Prepare { shard, epoch, spec, reason } => {
                if !reason.is_empty() {
                    self.context.log.for_shard(&shard, epoch).notice(reason);
                }
                self.context.prepare(*spec);
            }
        }
    }

    /// Starts the shard once its previous supervisor on this node has exited. Updates a shard that
    /// already has this epoch, and ignores a stale epoch.
    fn assign(&mut self, assignment: ShardAssignment) {
        let shard = assignment.shard.clone();
        let epoch = assignment.epoch;
        match self.running.get(&shard) {
            Some(running) if running.epoch == epoch => return running.update(assignment),
            Some(running) if running.epoch > epoch => return,
            _ => {}
        }
        let previous = self.running.remove(&shard);
        if let Some(previous) = &previous {
            previous.stop.cancel();
        }

        let stop = CancellationToken::new();
        let ended = CancellationToken::new();
        let supervisor = ShardSupervisor::new(assignment, self.context.clone(), stop.clone());
        let telemetry = supervisor.telemetry().clone();
        let assignment = supervisor.updates();
        let comparisons = supervisor.comparisons();
        let outbox = self.outbox.clone();
        let id = shard.clone();
        let done = ended.clone().drop_guard();
        actix_rt::spawn(async move {
            if let Some(previous) = previous {
                previous.ended.cancelled().await;
                // Send the previous epoch's final report only if the queue has room. Only the
                // task's totals depend on it, so it must not delay the start.
                drop(outbox.try_send(released(&id, previous.epoch, Some(&previous.telemetry))));
            }
            supervisor.run().await;
            drop(done);
        });
        let running =
            RunningShard { epoch, stop, ended, revoked: false, telemetry, comparisons, assignment };
        self.running.insert(shard, running);
    }

    /// Stops the shard and sends `Released` once it has no writes in flight.
    fn revoke(&mut self, shard: ShardId, epoch: Epoch) {
        // A stale revocation must not stop a later epoch.
        let stopping = match self.running.get_mut(&shard) {
            Some(running) if running.epoch <= epoch => {
                running.revoked = true;
                Some(running.stop())
            }
            _ => None,
        };
        let outbox = self.outbox.clone();
        let board = self.context.board.clone();
        let telemetry = self
            .running
            .get(&shard)
            .filter(|running| running.epoch == epoch)
            .map(|running| running.telemetry.clone());
        actix_rt::spawn(async move {
            if let Some(ended) = stopping {
                ended.cancelled().await;
                board.remove(&shard, epoch);
            }
            tracing::info!(%shard, %epoch, "released");
            drop(outbox.send(released(&shard, epoch, telemetry.as_ref())).await);
        });
    }
}

/// Reports that a shard has stopped, with its final report if it ran here under this epoch.
fn released(
    shard: &ShardId,
    epoch: Epoch,
    telemetry: Option<&ShardTelemetry>,
) -> pb::from_node::Message {
    let report = telemetry.map(|telemetry| telemetry.status.report_with_tables(None));
    pb::from_node::Message::Released(pb::Released {
        task_id: shard.task.to_string(),
        shard: shard.index,
        epoch: epoch.0,
        report: report
            .map(|(report, tables)| ShardReport { tables: tables.reports, ..report }.into()),
    })
}
