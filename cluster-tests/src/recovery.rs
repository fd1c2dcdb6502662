//! PostgreSQL and Kafka faults that an operator would repair. Each function injects a fault,
//! repairs it and waits for delivery to continue, resuming the task if it has failed.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tidewire_testbed::servers::Postgres;
use tidewire_testbed::wait;

use crate::cdc::CdcTask;
use crate::task::{FaultTarget as _, Task as _};

/// The Kafka client ID that tasks use.
const CLIENT_ID: &str = "tidewire";
/// Producer quota per broker, in bytes per second.
const QUOTA: u64 = 20_000;
const BEHIND_MS: u64 = 5_000;
/// A repair can race with the task's last retry, so one resume may not be enough.
const MAX_RESUMES: u32 = 2;

/// Terminates the task's WAL sender. The task must reconnect automatically.
pub fn kill_walsender(task: &CdcTask) -> Result<()> {
    task.settled_owner()?;
    let before = task.stable_records()?;
    let terminated = terminate_walsender(task)?;
    wait::until("a new WAL sender starts", || {
        walsender_pid(task).map(|pid| pid.filter(|pid| *pid != terminated))
    })?;
    task.wait_for_delivery(before)
}

/// Calls `inject` to block new connections, terminates the WAL sender, waits until the task's error
/// contains `expected`, then calls `repair`.
pub fn lock_out_and_repair(
    task: &CdcTask,
    expected: &str,
    inject: impl FnOnce() -> Result<()>,
    repair: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let lock_out = || {
        // A task still recovering from the previous fault would have no WAL sender to terminate.
        wait::until("a WAL sender starts", || walsender_pid(task))?;
        inject()?;
        terminate_walsender(task).map(drop)
    };
    inject_and_repair(task, expected, lock_out, repair)
}

/// Calls `inject` and waits until the task's error contains `expected`. Then calls `repair`, even
/// if the wait failed.
pub fn inject_and_repair(
    task: &CdcTask,
    expected: &str,
    inject: impl FnOnce() -> Result<()>,
    repair: impl FnOnce() -> Result<()>,
) -> Result<()> {
    task.settled_owner()?;
    let reported =
        inject().and_then(|()| poll(task, |it| it["error"].to_string().contains(expected)));
    let before = task.stable_records();
    repair()?;
    reported?;
    wait_for_recovery(task, before?)
}

/// Applies a low producer quota until the task lags behind the changes that `write` commits.
pub fn throttle(task: &CdcTask, write: impl FnOnce() -> Result<()>) -> Result<()> {
    task.settled_owner()?;
    task.kafka.set_quota(CLIENT_ID, Some(QUOTA))?;
    let behind = write().and_then(|()| poll(task, |it| it["delayMs"].as_u64() >= Some(BEHIND_MS)));
    let before = task.stable_records();
    task.kafka.set_quota(CLIENT_ID, None)?;
    behind?;
    task.wait_for_delivery(before?)
}

/// Kills the primary and promotes the standby. The standby has every change that the task received
/// (see [`Postgres::wait_for_standby`]), so the task must fail over automatically.
pub fn promote(
    task: &CdcTask,
    source: &mut Postgres,
    standby: &mut Option<Postgres>,
) -> Result<()> {
    task.settled_owner()?;
    let slots = "SELECT slot_name::text FROM pg_replication_slots WHERE failover";
    for slot in task.address.connect()?.query(slots, &[])? {
        standby.as_ref().context("no standby")?.wait_synced(slot.get(0))?;
    }
    let new_primary = standby.take().context("no standby")?;
    let before = task.stable_records()?;
    source.kill();
    new_primary.promote()?;
    *source = new_primary;
    task.wait_for_delivery(before)
}

fn poll(task: &CdcTask, condition: impl FnMut(&Value) -> bool) -> Result<Value> {
    task.cluster.poll(&format!("task get {}", task.name), condition)
}

fn walsender_pid(task: &CdcTask) -> Result<Option<i32>> {
    let query = "SELECT active_pid FROM pg_replication_slots WHERE slot_name = $1::text::name";
    Ok(task.address.connect()?.query_one(query, &[&task.slot])?.get(0))
}

/// Terminates the task's WAL sender and returns its PID.
fn terminate_walsender(task: &CdcTask) -> Result<i32> {
    let terminate = "SELECT active_pid FROM pg_replication_slots \
                     WHERE CASE WHEN slot_name = $1::text::name THEN pg_terminate_backend(active_pid) END";
    wait::until("a WAL sender is terminated", || {
        let terminated = task.address.connect()?.query_opt(terminate, &[&task.slot])?;
        anyhow::Ok(terminated.map(|row| row.get(0)))
    })
}

/// Waits until delivery continues, resuming the task if it has failed.
fn wait_for_recovery(task: &CdcTask, before: u64) -> Result<()> {
    let mut resumes = 0;
    wait::until("records are delivered after the repair", || {
        let status = task.cluster.task(&task.name)?;
        if status["phase"] == "Failed" && resumes < MAX_RESUMES {
            task.cluster.cli_ok(&["task", "resume", &task.name])?;
            resumes += 1;
        }
        ensure!(task.stable_records()? > before, "{status}");
        Ok(true)
    })?;
    task.wait_settled(None)
}
