//! Answers health checks: `/readyz`, the gRPC health service and `/healthz/tasks`.

use std::time::Duration;

use tidewire_coordinator_core::phase_of;
use tidewire_proto::admin::v1::admin_service_server::SERVICE_NAME as ADMIN_SERVICE;
use tidewire_proto::node::v1::node_service_server::SERVICE_NAME as NODE_SERVICE;
use tidewire_proto::raft::v1::raft_service_server::SERVICE_NAME as RAFT_SERVICE;
use tidewire_shared::{Desired, Health, MemberRole};
use tokio::sync::watch;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use crate::clock;
use crate::startup::StartupState;

/// Interval between readiness checks. Readiness expires with time, so it has to be polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The name under which clients check the server as a whole.
const SERVER: &str = "";

/// Returns the coordinator's role if it is ready, and otherwise the reason.
pub(crate) fn readiness(state: &StartupState) -> Result<String, String> {
    let member = match state {
        StartupState::Member(member) => member,
        StartupState::Opening => return Err("loading the data directory".to_owned()),
        StartupState::Unjoined(_) => return Err("waiting to create or join a cluster".to_owned()),
    };
    if let Some(fault) = member.handle().disk_fault() {
        return Err(fault.to_string());
    }
    let group = member.handle().status();
    let this = group.members.iter().find(|listed| listed.id == member.handle().identity().id);
    match (this.map(|listed| listed.role), group.leader) {
        (Some(MemberRole::Leader), _) if member.is_leader() => Ok("leader".to_owned()),
        (Some(MemberRole::Follower), Some(leader)) if member.handle().is_replicated_to() => {
            Ok(format!("follower of {leader}"))
        }
        (Some(MemberRole::Follower), Some(leader)) => {
            Err(format!("no leader: {leader} has not contacted this follower recently"))
        }
        (Some(MemberRole::Leader), _) => {
            Err("no quorum has acknowledged this leader recently".to_owned())
        }
        (Some(MemberRole::Follower), None) => {
            Err("no leader: an election is running, or there is no quorum".to_owned())
        }
        _ => Err("not a voting member of the cluster".to_owned()),
    }
}

/// Returns a summary if every task that should run is healthy, and otherwise a line for each
/// problem. The endpoint has no login, so the lines name only tasks and their states.
pub(crate) fn task_health(state: &StartupState) -> Result<String, String> {
    let leader = match state {
        StartupState::Member(member) if member.is_leader() => member,
        _ => return Err(unknown_health()),
    };
    let state = leader.handle().state();
    let term = leader.lock();
    let observed = &term.as_ref().ok_or_else(unknown_health)?.observed;

    let mut healthy = 0;
    let mut problems = Vec::new();
    for task in state.tasks() {
        match observed.task_health(task, clock::monotonic_now()) {
            Health::Healthy => healthy += 1,
            Health::Unknown if task.desired() != Desired::Running => {}
            health => {
                problems.push(format!(
                    "{health}: task {} is {}",
                    task.name(),
                    phase_of(task, observed)
                ));
            }
        }
    }
    if observed.files().problems(&state).next().is_some() {
        problems.push("degraded: a file or an abandoned slot needs attention".to_owned());
    }
    if !problems.is_empty() {
        return Err(problems.join("\n"));
    }
    Ok(format!("ok: {healthy} healthy, {} not meant to run", state.tasks().count() - healthy))
}

fn unknown_health() -> String {
    "unknown: this coordinator is not the leader".to_owned()
}

/// Keeps the gRPC health service up to date until dropped. `NodeService` is serving only on the
/// leader, so that load balancers can find it.
pub(crate) async fn report_health(state: watch::Receiver<StartupState>, health: HealthReporter) {
    let mut reported = None;
    loop {
        let current = state.borrow().clone();
        let is_ready = readiness(&current).is_ok();
        let leads = is_ready && matches!(current, StartupState::Member(it) if it.is_leader());
        // Report only changes, because every update sends a message to the clients that watch a
        // service.
        if reported != Some((is_ready, leads)) {
            reported = Some((is_ready, leads));
            for service in [SERVER, ADMIN_SERVICE, RAFT_SERVICE] {
                health.set_service_status(service, status(is_ready)).await;
            }
            health.set_service_status(NODE_SERVICE, status(leads)).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn status(is_serving: bool) -> ServingStatus {
    if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing }
}
