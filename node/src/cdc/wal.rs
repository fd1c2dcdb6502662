//! Compares the WAL that a slot retains with the task's budget, and drops the slot if the policy
//! requires it.

use std::time::Duration;

use tidewire_cdc::replication::holder::SessionOwner;
use tidewire_cdc::replication::topology::CopyTracker;
use tidewire_cdc::values::facts::{HostFacts, SlotFacts, Topology, WalStatus};
use tidewire_cdc::values::remedy::recover_remedy;
use tidewire_postgres::hosts::HostConnections;
use tidewire_postgres::{SourceConnector, Sql, slot};
use tidewire_shared::documents::spec::{AtLimit, Managed, PostgresSource, WalBudget, WalState};
use tidewire_shared::{ByteSize, Fault, FaultKind, Lsn, Problem, ProblemKind, Remedy, ShardId};

use crate::task_log::ShardLog;

/// Delay between attempts to drop a slot.
const DROP_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Attempts to drop a slot. After that, the leader's periodic WAL check of inactive tasks drops it.
const DROP_ATTEMPTS: u32 = 15;

/// Returns the error to report if retained WAL has reached the limit and the policy is `drop_slot`.
pub(crate) fn slot_drop_reason(
    slot: &SlotFacts,
    budget: &WalBudget,
    retained: u64,
    durable: Lsn,
) -> Option<Fault> {
    let must_drop =
        budget.state(retained) == WalState::Limit && budget.at_limit == AtLimit::DropSlot;
    must_drop.then(|| {
        let message = format!(
            "retained {} of WAL, reaching walBudget.limit of {}, and is dropped because \
             walBudget.atLimit is drop_slot. As a result, the changes after {durable} are \
             lost to this task",
            ByteSize(retained).rounded(),
            budget.limit
        );
        Fault::new(FaultKind::SourceState, format!("slot {}", slot.name), message)
            .remedy(recover_remedy())
    })
}

/// Writes to the node log and the task log when retained WAL crosses a budget threshold.
pub(crate) fn log_state_change(
    slot: &str,
    before: WalState,
    now: WalState,
    retained: u64,
    log: &ShardLog,
) {
    if now == before {
        return;
    }
    let size = ByteSize(retained).rounded();
    let status = match now {
        WalState::Ok => "below walBudget.warn again",
        WalState::Warn => "over walBudget.warn",
        WalState::Limit => "over walBudget.limit",
    };
    let text = format!("slot {slot} retains {size} of WAL, which is {status}");
    if now == WalState::Ok {
        tracing::info!("{text}");
        log.info(text);
    } else {
        tracing::warn!("{text}");
        log.notice(text);
    }
}

/// Returns a problem if the slot retains more than `max_slot_wal_keep_size`.
pub(crate) fn invalidation_problem(slot: &SlotFacts) -> Option<Problem> {
    if slot.wal_status != WalStatus::Unreserved {
        return None;
    }

    let message = "retains more WAL than max_slot_wal_keep_size, so the next checkpoint will \
                   remove WAL that the task needs";
    let remedy = Remedy::from("raise the setting, if the source's disk has room").commands([
        "ALTER SYSTEM SET max_slot_wal_keep_size = 'SIZE';",
        "SELECT pg_reload_conf();",
    ]);
    let fault = Fault::new(FaultKind::SourceState, format!("slot {}", slot.name), message);
    Some(Problem::new(ProblemKind::WalRetained, fault.remedy(remedy)))
}

/// Terminates the shard's sessions up to this owner's epoch and drops the slot. An earlier owner
/// may have crashed with an open connection or still be streaming behind a network partition.
///
/// # Errors
/// `Internal` for any slot but the shard's managed one.
/// `SourceBusy` if another client is streaming from it. Also returns connection errors.
pub(crate) async fn drop_now(sql: &Sql, name: &str, owner: &SessionOwner) -> Result<(), Fault> {
    check_ownership(name, &owner.shard)?;
    slot::free(sql, name, owner).await?;
    slot::drop(sql, name).await
}

/// Drops the stale copies of a managed slot, and removes them from `topology`. A copy is a slot of
/// the same name on another host. It is stale if the task's slot has superseded it and nothing
/// maintains it, so that it only retains WAL. Returns a log line for each dropped copy, and an
/// error for each failed attempt.
pub(crate) async fn drop_stale_copies(
    hosts: &mut HostConnections,
    topology: &mut Topology,
    copies: &CopyTracker,
    spec: &PostgresSource,
) -> Vec<Result<String, Fault>> {
    if spec.slot != Managed::Managed {
        return Vec::new();
    }

    let mut outcomes = Vec::new();
    let stale: Vec<_> = copies.stale(topology, spec.read_from).into_iter().cloned().collect();
    for host in stale {
        match drop_copy(hosts, &host).await {
            Ok(Some(line)) => {
                outcomes.push(Ok(line));
                let mut all_hosts = topology.others.iter_mut().chain([&mut topology.primary]);
                if let Some(inspected) =
                    all_hosts.find(|inspected| inspected.address == host.address)
                {
                    inspected.slot = None;
                }
            }
            Ok(None) => {}
            Err(fault) => outcomes.push(Err(fault)),
        }
    }
    outcomes
}

/// Drops the copy of the slot on `host`, and returns a line for the task log. Keeps the copy and
/// returns `None` if its position or the server's role has changed since `host` was inspected.
async fn drop_copy(hosts: &mut HostConnections, host: &HostFacts) -> Result<Option<String>, Fault> {
    let (_, sql) = hosts.take(host).await?;
    let was_dropped = slot::drop_unchanged(&sql, host).await?;
    if !was_dropped {
        return Ok(None);
    }
    let size = ByteSize(host.retained_bytes()).rounded();
    let line = format!(
        "dropped a stale copy of the slot on {}, which retained {size} of WAL",
        host.address
    );
    tracing::info!("{line}");
    Ok(Some(line))
}

/// Fails unless the shard owns `slot`. A shard owns only the slot that is named after its task ID.
fn check_ownership(slot: &str, shard: &ShardId) -> Result<(), Fault> {
    if slot == shard.slot_name() {
        return Ok(());
    }
    let message = "was not dropped because this task did not create it";
    Err(Fault::new(FaultKind::Internal, format!("slot {slot}"), message)
        .remedy("drop the slot manually if it is no longer needed"))
}

/// Drops the slot of a stopping pipeline, retrying until the source allows it or the attempts run
/// out.
pub(crate) async fn drop_slot(source: SourceConnector, name: String, owner: SessionOwner) {
    for _ in 0..DROP_ATTEMPTS {
        let attempt = async { drop_now(&source.connect().await?, &name, &owner).await };
        match attempt.await {
            Ok(()) => return tracing::error!(slot = name, "dropped the slot at walBudget.limit"),
            Err(fault) => tracing::warn!(slot = name, %fault, "could not drop the slot yet"),
        }
        tokio::time::sleep(DROP_RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(restart: Option<u64>) -> SlotFacts {
        SlotFacts {
            name: "tidewire_x".to_owned(),
            plugin: "pgoutput".to_owned(),
            database: "shop".to_owned(),
            temporary: false,
            two_phase: false,
            restart_lsn: restart.map(Lsn),
            confirmed_flush: None,
            wal_status: WalStatus::Unreported,
            invalidation: None,
            active_pid: None,
            active_application: None,
            failover: false,
            synced: false,
        }
    }

    #[test]
    fn slot_is_dropped_at_limit_only_with_drop_slot_policy() {
        let mut budget =
            WalBudget { warn: ByteSize(100), limit: ByteSize(200), at_limit: AtLimit::DropSlot };
        let slot = slot(Some(1_000));
        let bytes = slot.retained_bytes(Lsn(1_200));
        let fault =
            slot_drop_reason(&slot, &budget, bytes, Lsn(0x77)).expect("the limit is reached");
        for word in ["200B", "drop_slot", "0/77", "lost"] {
            assert!(fault.message.contains(word), "{word} is not in {fault}");
        }
        assert!(slot_drop_reason(&slot, &budget, 199, Lsn(0)).is_none());
        budget.at_limit = AtLimit::Alert;
        assert!(slot_drop_reason(&slot, &budget, bytes, Lsn(0)).is_none());
    }

    #[test]
    fn zero_limit_never_drops_the_slot() {
        for (warn, state) in [(0, WalState::Ok), (10, WalState::Warn)] {
            let budget =
                WalBudget { warn: ByteSize(warn), limit: ByteSize(0), at_limit: AtLimit::DropSlot };
            for retained in [56, u64::MAX] {
                assert_eq!(budget.state(retained), state);
                assert_eq!(slot_drop_reason(&slot(Some(1)), &budget, retained, Lsn(0)), None);
            }
        }
    }

    #[test]
    fn only_the_managed_slot_may_be_dropped() {
        let shard = ShardId { task: "k3v9".parse().expect("a task ID"), index: 0 };
        assert_eq!(check_ownership("tidewire_k3v9", &shard), Ok(()));
        for foreign in ["debezium", "tidewire_k3v8"] {
            assert!(check_ownership(foreign, &shard).is_err(), "{foreign}");
        }
    }

    #[test]
    fn warns_when_slot_exceeds_max_slot_wal_keep_size() {
        let mut slot = slot(Some(1));
        assert_eq!(invalidation_problem(&slot), None);
        slot.wal_status = WalStatus::Unreserved;
        let problem = invalidation_problem(&slot).expect("a problem");
        assert_eq!(problem.kind, ProblemKind::WalRetained);
        assert_eq!(problem.object, "slot tidewire_x");
    }

    #[test]
    fn invalidated_slot_retains_no_wal() {
        assert_eq!(slot(None).retained_bytes(Lsn(5)), 0);
        assert_eq!(slot(Some(7)).retained_bytes(Lsn(5)), 0);
    }
}
