//! The coordinator's HTTP endpoints: readiness, Raft metrics and, on the leader, cluster metrics.

mod task;

use std::sync::atomic::Ordering;

use tidewire_coordinator_core::{ClusterState, LeaderTime, node_state, phase_of};
use tidewire_metrics::catalog::{coordinator, leader};
use tidewire_metrics::{HttpListener, Scrape, StatusSource};
use tidewire_shared::{Fault, NodeState, Phase};
use tidewire_supervisor::MemberSupervisor;
use tidewire_tls::{CertificateRole, Dialer};
use tokio::sync::watch;

use crate::clock;
use crate::config::CoordinatorConfig;
use crate::leader::LeaderTerm;
use crate::raft::RaftHandle;
use crate::readiness::{readiness, task_health};
use crate::startup::StartupState;

/// Starts the HTTP listener if one is configured.
pub(crate) async fn listen(
    config: &CoordinatorConfig,
    dialer: &Dialer,
    supervisor: &MemberSupervisor,
    startup_state: watch::Receiver<StartupState>,
) -> Result<Option<HttpListener>, Fault> {
    let Some(address) = &config.http_listen else { return Ok(None) };
    let source = CoordinatorStatus(startup_state);
    let routes = tidewire_metrics::routes(
        CertificateRole::Coordinator,
        &config.name,
        dialer.credentials(),
        supervisor,
        source,
    );
    HttpListener::start(address, routes).await.map(Some)
}

struct CoordinatorStatus(watch::Receiver<StartupState>);

impl StatusSource for CoordinatorStatus {
    fn readiness(&self) -> Result<String, String> {
        let state = self.0.borrow().clone();
        readiness(&state)
    }

    fn task_health(&self) -> Result<String, String> {
        let state = self.0.borrow().clone();
        task_health(&state)
    }

    fn collect(&self, scrape: &mut Scrape) {
        let StartupState::Member(member) = self.0.borrow().clone() else { return };
        let leads = member.quorum_term().is_some();
        scrape.add(coordinator::RAFT_IS_LEADER, [], leads);
        scrape.add(coordinator::FAILED_LOGINS, [], member.failed_logins.load(Ordering::Relaxed));
        collect_raft(scrape, member.handle());

        // Without a quorum, another leader may be exporting newer values.
        if !leads {
            return;
        }

        for peer in member.handle().status().members {
            scrape.add(leader::RAFT_MEMBER_UP, [&peer.name], peer.healthy);
            scrape.add(leader::RAFT_MEMBER_LAG, [&peer.name], peer.lag);
        }

        let state = member.handle().state();
        scrape.add(leader::LAST_BACKUP, [], state.last_backup_ms().map(|at_ms| at_ms / 1_000));
        for token in state.tokens().iter().filter(|token| !token.role.is_join()) {
            let expiry = token.expires_at_ms.map(|at_ms| at_ms / 1_000);
            scrape.add(leader::TOKEN_EXPIRY, [token.name.as_str()], expiry);
        }

        if let Some(term) = member.lock().as_ref() {
            collect_counts(scrape, &state, term, clock::now());
        }
        for task in state.tasks() {
            // Lock once per task, so that a large scrape does not hold up heartbeats.
            if let Some(term) = member.lock().as_ref() {
                task::collect(scrape, &state, task, term, clock::now());
            }
        }
    }
}

fn collect_raft(scrape: &mut Scrape, handle: &RaftHandle) {
    let raft = handle.watch_raft().borrow().clone();
    scrape.add(coordinator::RAFT_TERM, [], raft.current_term);
    scrape.add(coordinator::RAFT_LAST_LOG_INDEX, [], raft.last_log_index);
    scrape.add(coordinator::RAFT_APPLIED_INDEX, [], raft.last_applied.map(|log_id| log_id.index));
    scrape.add_histogram(coordinator::RAFT_FSYNC_DURATION, [], handle.fsync_latency());
    let state = handle.state();
    // A new member knows neither the voters nor the cluster version until it has received the start
    // of the Raft log.
    if state.cluster_id().is_some() {
        scrape.add(coordinator::RAFT_VOTERS, [], raft.membership_config.voter_ids().count());
        scrape.add(coordinator::CLUSTER_VERSION, [], u64::from(state.cluster_version()));
    }
}

fn collect_counts(scrape: &mut Scrape, state: &ClusterState, term: &LeaderTerm, now: LeaderTime) {
    use NodeState::{Drained, Draining, Gone, Ready, Silent};
    let nodes: Vec<_> =
        state.nodes().map(|node| node_state(state, &term.observed, node, now.monotonic)).collect();
    for wanted in [Ready, Silent, Draining, Drained, Gone] {
        scrape.add(
            leader::NODES,
            [wanted.as_str()],
            nodes.iter().filter(|node_state| **node_state == wanted).count(),
        );
    }
    scrape.add(leader::FILE_PROBLEMS, [], term.observed.files().problems(state).count());
    let phases: Vec<_> = state.tasks().map(|task| phase_of(task, &term.observed)).collect();
    for wanted in Phase::ALL {
        scrape.add(
            leader::TASKS,
            [wanted.as_str()],
            phases.iter().filter(|phase| **phase == wanted).count(),
        );
    }
}
