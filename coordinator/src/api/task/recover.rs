//! `RecoverTask` and `source.onSlotLoss: repair`.
//!
//! A node stores the new position together with the pending repairs, and the task is resumed last.
//! Every step can be repeated, so a recovery that a failover interrupts is simply run again.

use std::collections::HashSet;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tidewire_coordinator_core::{ClusterState, CommandKind, Task, TaskAction, settled_phase};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::node::v1::Recover;
use tidewire_proto::task::v1::Recovery;
use tidewire_shared::{Phase, Remedy, TaskId};
use tokio::time::Instant;
use tonic::Status;

use super::rewind::{StoppedTask, wait_until_stopped};
use crate::api::context::{propose, request_id, resolve, view_task, work_failed};
use crate::leader::LeaderHandle;
use crate::{clock, error};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The longest pause between two automatic attempts for a task.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Why a node is asked to recover a task.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    DryRun,
    Confirmed,
    Automatic,
}

pub(crate) async fn recover(
    leader: LeaderHandle,
    request: pb::RecoverTaskRequest,
) -> Result<pb::RecoverTaskResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let (id, object) = resolve(&leader, &request.name)?;
    let state = wait_until_stopped(&leader, &id).await;
    let recovery = match state.outcome_of(&request_id) {
        // A retry of a request that has already succeeded.
        Some(Ok(_)) => None,
        Some(Err(rejection)) => return Err(error::rejected(rejection)),
        None => {
            let task = postgres_task(&state, &id, &object)?;
            let mode = if request.dry_run { Mode::DryRun } else { Mode::Confirmed };
            let recovery = reposition(&leader, task, &object, mode).await?;
            if mode == Mode::Confirmed {
                let action = match settled_phase(task) {
                    Phase::PrecheckFailed => TaskAction::Start,
                    _ => TaskAction::Resume,
                };
                let kind = CommandKind::SetDesired { task: id.clone(), action };
                propose(&leader, request_id, kind, &object).await?;
            }
            recovery
        }
    };
    Ok(pb::RecoverTaskResponse { task: Some(view_task(&leader, &id, &object)?), recovery })
}

/// Returns the task if it reads from PostgreSQL.
pub(super) fn postgres_task<'s>(
    state: &'s ClusterState,
    id: &TaskId,
    object: &str,
) -> Result<&'s Task, Status> {
    let task = state.task(id).ok_or_else(|| error::task_not_found(object))?;
    if task.spec().as_postgres().is_none() {
        let rewind = format!("tidewire task rewind {} --to POSITION", task.name());
        let remedy = Remedy::run("move its offsets instead", rewind);
        return Err(error::invalid(object, "copies topics, so it has no slot", remedy));
    }
    Ok(task)
}

/// Has a node move the position, and records that in the task's history. In `Mode::DryRun`, only
/// returns what the recovery would do.
async fn reposition(
    leader: &LeaderHandle,
    task: &Task,
    object: &str,
    mode: Mode,
) -> Result<Option<Recovery>, Status> {
    let stopped = StoppedTask::new(leader, task, object, "recover")?;
    let run = async |dry_run| {
        let order = Recover {
            spec: Some(stopped.spec.clone()),
            task_id: task.id().to_string(),
            shard: stopped.only_shard(),
            dry_run,
            is_automatic: mode == Mode::Automatic,
        };
        leader.run_order(order).await.map_err(|error| work_failed(object, error))
    };

    // Start an automatic recovery with a dry run, which does not fence the task's Kafka producer.
    // Most failed tasks still have their slot and need no recovery.
    if mode == Mode::Automatic {
        run(true).await?;
    }
    let done = run(mode == Mode::DryRun).await?;

    if mode != Mode::DryRun {
        stopped.store_positions(&done.kept, object).await?;
        let purpose =
            if mode == Mode::Automatic { "for onSlotLoss: repair" } else { "for a recovery" };
        let moved = [vec![purpose.to_owned()], done.moved].concat();
        let kind = CommandKind::RecordMove { task: task.id().clone(), moved };
        propose(leader, request_id(String::new())?, kind, object).await?;
    }
    Ok(done.recovery)
}

/// Recovers the tasks that have `onSlotLoss: repair`, until the coordinator stops.
pub(crate) async fn recover_lost_slots(leader: LeaderHandle) {
    run_concurrently(|| tasks_due_for_recovery(&leader), |id| recover_with_retries(&leader, id))
        .await;
}

fn tasks_due_for_recovery(leader: &LeaderHandle) -> Vec<TaskId> {
    let state = leader.handle().state();
    state.tasks().filter(|task| is_due(leader, task)).map(|task| task.id().clone()).collect()
}

fn is_due(leader: &LeaderHandle, task: &Task) -> bool {
    leader.is_leader() && task.awaits_recovery(clock::wall_now())
}

/// Keeps one recovery running for each due task. No recovery waits for another, because creating a
/// slot waits for the open transactions of its source.
async fn run_concurrently<F: Future<Output = ()>>(
    due_tasks: impl Fn() -> Vec<TaskId>,
    recover: impl Fn(TaskId) -> F,
) {
    let mut running = HashSet::new();
    let mut recoveries = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(id) = recoveries.next() => {
                running.remove(&id);
            }
            () = tokio::time::sleep(POLL_INTERVAL) => {
                for id in due_tasks() {
                    if running.insert(id.clone()) {
                        recoveries.push(recover(id.clone()).map(|()| id));
                    }
                }
            }
        }
    }
}

/// Tries to recover a task at growing intervals, until that succeeds or the task is no longer due.
async fn recover_with_retries(leader: &LeaderHandle, id: TaskId) {
    let mut interval = POLL_INTERVAL;
    let mut next_attempt = Instant::now();
    loop {
        let state = leader.handle().state();
        let Some(task) = state.task(&id).filter(|task| is_due(leader, task)) else { return };

        if next_attempt <= Instant::now() {
            let Err(status) = recover_by_itself(leader, task).await else { return };
            tracing::info!(task = %task.name(), reason = status.message(), "not recovering the task");
            interval = (interval * 2).min(MAX_RETRY_INTERVAL);
            next_attempt = Instant::now() + interval;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn recover_by_itself(leader: &LeaderHandle, task: &Task) -> Result<(), Status> {
    let object = format!("task {}", task.name());
    reposition(leader, task, &object, Mode::Automatic).await?;
    tracing::warn!(task = %task.name(), "recovering from a lost slot");
    // `ClearFault` restarts the task. Unlike a resume, it acknowledges no other problem on the
    // user's behalf.
    let kind = CommandKind::ClearFault { task: task.id().clone() };
    propose(leader, request_id(String::new())?, kind, &object).await.map(drop)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn recovery_that_never_ends_is_not_repeated_and_holds_up_no_other() {
        let [stuck, quick] = ["t1", "t2"].map(|id| id.parse::<TaskId>().expect("an ID"));
        let started = RefCell::new(Vec::new());
        let recover = |id: TaskId| {
            let is_stuck = id == stuck;
            started.borrow_mut().push(id);
            async move {
                if is_stuck {
                    std::future::pending::<()>().await;
                }
            }
        };

        let recoveries = run_concurrently(|| vec![stuck.clone(), quick.clone()], recover);
        tokio::time::timeout(POLL_INTERVAL * 5 / 2, recoveries).await.expect_err("never ends");
        assert_eq!(started.into_inner(), [stuck, quick.clone(), quick]);
    }
}
