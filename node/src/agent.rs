//! The node's control-plane client, which keeps a control stream and a work stream open to the
//! leader.
//!
//! The agent has a dedicated thread and runtime so that replication load cannot starve heartbeats.
//! It only forwards messages: assignments to the shard supervisor, and shard reports to the leader.

mod certificate;
mod cluster_id;
mod control_stream;
mod heartbeats;
mod work;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tidewire_proto::node::v1 as pb;
use tidewire_shared::{ClusterId, Fault, FaultKind};
use tidewire_supervisor::MemberSupervisor;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::config::NodeConfig;
use crate::drill::DrillRoles;
use crate::leader::LeaderClient;
use crate::lease::Lease;
use crate::runtime::verification::ComparisonQueue;
use crate::shard::{ReportBoard, ShardCommand};
use crate::task_log::TaskLog;
use crate::work_order::WorkResources;

/// Capacity of the queue of shard events that wait for a session. Each shard sends about one per
/// state change.
pub(crate) const OUTBOX_CAPACITY: usize = 1_024;

/// State of the agent thread.
#[derive(Debug)]
pub(crate) struct Agent {
    pub(crate) config: NodeConfig,
    /// A random ID that identifies this process.
    pub(crate) instance: u64,
    pub(crate) lease: Lease,
    pub(crate) board: ReportBoard,
    /// Task log lines, which are sent over the work stream.
    pub(crate) log: TaskLog,
    /// Commands for the shard supervisor.
    pub(crate) commands: mpsc::Sender<ShardCommand>,
    pub(crate) comparisons: ComparisonQueue,
    /// Shard events to forward to the leader.
    pub(crate) outbox: mpsc::Receiver<pb::from_node::Message>,
    /// The cluster ID, set by the first successful registration.
    pub(crate) cluster: Arc<watch::Sender<Option<ClusterId>>>,
    pub(crate) leader: LeaderClient,
    /// Cancelled when a graceful shutdown is requested.
    pub(crate) leaving: CancellationToken,
    /// Cancelled by the agent when the leader dismisses the node, or by the node when it has to
    /// exit.
    pub(crate) ended: CancellationToken,
}

impl Agent {
    /// Starts the agent's thread, which returns a fault if the node's certificate is revoked.
    pub(crate) fn start(
        self,
        supervisor: MemberSupervisor,
    ) -> Result<JoinHandle<Option<Fault>>, Fault> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(start_fault)?;
        let work = async move {
            self.start_tasks(&supervisor);
            supervisor.run("agent", Box::pin(self.run())).await?.err()
        };
        std::thread::Builder::new()
            .name("agent".to_owned())
            .spawn(move || runtime.block_on(work))
            .map_err(start_fault)
    }

    fn start_tasks(&self, supervisor: &MemberSupervisor) {
        let orders = work::serve(
            self.config.name.clone(),
            self.instance,
            self.leader.clone(),
            Arc::clone(&self.cluster),
            self.log.clone(),
            Arc::new(WorkResources {
                drills: DrillRoles::new(self.config.allow_drills),
                comparisons: self.comparisons.clone(),
                shards: self.commands.clone(),
            }),
            self.ended.clone(),
        );
        let cluster_id = cluster_id::monitor(self.leader.clone(), self.config.coordinators.clone());
        let renewal = certificate::keep_renewed(self.leader.clone(), self.config.name.clone());

        tokio::spawn(supervisor.watch_until_done("work-orders", orders));
        tokio::spawn(supervisor.watch("cluster-id", cluster_id));
        tokio::spawn(supervisor.watch_until_done("node-certificate", renewal));
    }

    async fn run(mut self) -> Result<(), Fault> {
        let ended = self.ended.clone();
        let mut coordinator_index = 0;
        let mut errors = LoggedErrors::default();
        while !ended.is_cancelled() {
            let endpoint = self.next_endpoint(&mut coordinator_index);
            let next_attempt = tokio::time::sleep(RETRY_INTERVAL);
            let session = tokio::select! {
                outcome = control_stream::session(&mut self, &endpoint) => outcome,
                () = ended.cancelled() => break,
            };

            match session {
                Ok(control_stream::SessionEnd::Dismissed) => ended.cancel(),
                Ok(control_stream::SessionEnd::Redirected(leader)) => {
                    self.leader.redirect_to(leader)
                }
                Ok(control_stream::SessionEnd::Revoked(fault)) => {
                    ended.cancel();
                    return Err(fault);
                }
                Err(problem) => {
                    self.leader.clear();
                    if errors.should_log(&endpoint, &problem) {
                        tracing::warn!(
                            endpoint,
                            problem,
                            "the connection to the coordinator failed; retrying"
                        );
                    }
                    next_attempt.await;
                }
            }
        }
        Ok(())
    }

    /// Returns the leader's endpoint if known, otherwise the next coordinator in round-robin order.
    fn next_endpoint(&self, last_index: &mut usize) -> String {
        if let Some(leader) = self.leader.endpoint() {
            return leader;
        }
        let coordinators = &self.config.coordinators;
        *last_index = (*last_index + 1) % coordinators.len().max(1);
        coordinators.get(*last_index).cloned().unwrap_or_default()
    }
}

fn start_fault(error: std::io::Error) -> Fault {
    Fault::new(FaultKind::Internal, "node agent", error)
}

/// The least time between the starts of two attempts to find the leader. A node that loses its
/// session therefore tries again at once.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How often a persistent connection error is logged.
const REPEAT_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The last error logged for each coordinator. Keeps frequent retries from flooding the log.
#[derive(Debug, Default)]
struct LoggedErrors(BTreeMap<String, (String, Instant)>);

impl LoggedErrors {
    /// Returns whether the error is new or due to be logged again, and if so records it as logged.
    fn should_log(&mut self, endpoint: &str, problem: &str) -> bool {
        let logged = self.0.get(endpoint);
        if logged.is_some_and(|(last, at)| last == problem && at.elapsed() < REPEAT_LOG_INTERVAL) {
            return false;
        }
        self.0.insert(endpoint.to_owned(), (problem.to_owned(), Instant::now()));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_error_is_logged_once() {
        let mut errors = LoggedErrors::default();
        assert!(errors.should_log("c1", "name in use"));
        assert!(!errors.should_log("c1", "name in use"));
        assert!(errors.should_log("c2", "name in use"));
        assert!(errors.should_log("c1", "cannot connect"));
    }
}
