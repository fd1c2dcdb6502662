//! Faults that a cluster must survive. Each function verifies that its fault took effect before it
//! returns.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tidewire_testbed::cluster::Member;
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::proxy::{EndTxnFault, Ending, FaultEvent, KafkaProxy};
use tidewire_testbed::servers::postgres::StopMode;
use tidewire_testbed::servers::{Kafka, Postgres};

use crate::chaos::SourceStop;
use crate::fault_target::{FaultTarget, SETTLE_TIMEOUT};

const PHASE_TIMEOUT: Duration = Duration::from_secs(60);
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
const POINT_TIMEOUT: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
const SESSIONS_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Generous, because a caught-up task has an open transaction only part of the time.
const ABORT_TIMEOUT: Duration = Duration::from_secs(240);

/// Kills the node that owns the first shard, waits for failover, and restarts the node.
///
/// # Errors
/// Fails if no other node takes over.
pub fn kill_owner(fixture: &mut impl FaultTarget) -> Result<()> {
    let owner = fixture.settled_owner()?;
    kill_node(fixture, &owner)
}

/// Kills a node, waits until its shards run elsewhere, and restarts it.
///
/// # Errors
/// Fails if no other node takes over.
pub fn kill_node(fixture: &mut impl FaultTarget, node: &Member) -> Result<()> {
    process::signal(node.pid, Signal::KILL)?;
    fixture.wait_settled(Some(&node.name), SETTLE_TIMEOUT)?;
    fixture.cluster_mut().restart(&node.name)
}

/// Kills the coordinator leader, waits for a new leader, and restarts the old one.
///
/// # Errors
/// Fails if no new leader is elected in time.
pub fn kill_leader(fixture: &mut impl FaultTarget) -> Result<()> {
    let leader = wait_leader(fixture, None)?;
    process::signal(leader.pid, Signal::KILL)?;
    wait_leader(fixture, Some(&leader))?;
    fixture.cluster_mut().restart(&leader.name)
}

/// Waits for a leader other than `old`.
fn wait_leader(fixture: &impl FaultTarget, old: Option<&Member>) -> Result<Member> {
    let end = Instant::now() + LEADER_TIMEOUT;
    loop {
        let leader = fixture.cluster().leader();
        match leader {
            Ok(leader) if old != Some(&leader) => return Ok(leader),
            _ => ensure!(Instant::now() < end, "no new leader in {LEADER_TIMEOUT:?}"),
        }
        thread::sleep(Duration::from_millis(200));
    }
}

/// Kills all coordinators and restarts them after `time`. Delivery must continue meanwhile.
///
/// # Errors
/// Fails if delivery stalls or a coordinator does not restart.
pub fn coordinator_outage(fixture: &mut impl FaultTarget, time: Duration) -> Result<()> {
    fixture.settled_owner()?;
    let coordinators = fixture.cluster().coordinators().to_vec();
    for coordinator in &coordinators {
        process::signal(coordinator.pid, Signal::KILL)?;
    }
    let since = Instant::now();
    thread::sleep(Duration::from_secs(1));
    let begin = fixture.stable_records()?;
    thread::sleep((time / 2).saturating_sub(since.elapsed()));
    let middle = fixture.stable_records()?;
    thread::sleep(time.saturating_sub(since.elapsed()));
    let end = fixture.stable_records()?;
    for coordinator in &coordinators {
        ensure!(
            !process::alive(coordinator.pid),
            "coordinator {} is still running",
            coordinator.name
        );
        fixture.cluster_mut().restart(&coordinator.name)?;
    }
    wait_leader(fixture, None)?;
    ensure!(
        begin < middle && middle < end,
        "delivery stalled; record counts: {begin}, {middle}, {end}"
    );
    Ok(())
}

/// Kills all brokers of `kafka` and restarts them after `time`. The task must recover
/// automatically.
///
/// # Errors
/// Fails if a broker or the task does not recover.
pub fn broker_outage(fixture: &impl FaultTarget, kafka: &Kafka, time: Duration) -> Result<()> {
    fixture.settled_owner()?;
    let before = fixture.stable_records()?;
    let mut brokers = 0..kafka.broker_ports().len();
    brokers.clone().for_each(|broker| kafka.kill_broker(broker));
    thread::sleep(time);
    ensure!(brokers.all(|broker| kafka.broker_pid(broker).is_none()), "a broker is still running");
    kafka.restart_all()?;
    wait_for_delivery(fixture, before)
}

/// Waits until the target has more than `before` committed records and all shards are streaming.
pub(crate) fn wait_for_delivery(fixture: &impl FaultTarget, before: u64) -> Result<()> {
    let end = Instant::now() + SETTLE_TIMEOUT;
    while fixture.stable_records().unwrap_or_default() <= before {
        ensure!(
            Instant::now() < end,
            "no new records within {SETTLE_TIMEOUT:?} after the fault ended"
        );
        thread::sleep(Duration::from_millis(500));
    }
    fixture.wait_settled(None, SETTLE_TIMEOUT)
}

/// Restarts the PostgreSQL server. The task must recover automatically.
///
/// # Errors
/// Fails if the server or the task does not recover.
pub fn restart_source(
    fixture: &impl FaultTarget,
    source: &mut Postgres,
    stop: SourceStop,
) -> Result<()> {
    fixture.settled_owner()?;
    let (before, pid) = (fixture.stable_records()?, source.pid());
    match stop {
        SourceStop::Fast => source.restart(StopMode::Fast)?,
        SourceStop::Immediate => source.restart(StopMode::Immediate)?,
        SourceStop::Kill => {
            source.kill();
            // A backend that is executing a statement briefly outlives the postmaster and blocks
            // startup.
            let end = Instant::now() + SESSIONS_TIMEOUT;
            while let Err(error) = source.resume() {
                ensure!(Instant::now() < end, "PostgreSQL did not restart: {error:#}");
                thread::sleep(Duration::from_secs(1));
            }
        }
    }
    ensure!(source.pid() != pid, "the postmaster PID did not change");
    wait_for_delivery(fixture, before)
}

/// Freezes the owning node at an arbitrary point, until it has been replaced and `time` has passed.
///
/// # Errors
/// Fails if no other node takes over.
pub fn freeze_owner(fixture: &impl FaultTarget, time: Duration) -> Result<()> {
    let owner = fixture.settled_owner()?;
    freeze(fixture, &owner, time, || Ok(()))
}

/// Freezes the node that reaches a fault point, until it has been replaced and `time` has passed.
/// Pauses and resumes the task to reach points in the startup sequence.
///
/// # Errors
/// Fails if no node reaches the point or no other node takes over.
pub fn freeze_at(fixture: &impl FaultTarget, point: &str, time: Duration) -> Result<()> {
    fixture.settled_owner()?;
    if matches!(point, "before_init_producer" | "after_claim") {
        fixture.cluster().cli_ok(&["task", "pause", fixture.task()])?;
        fixture.cluster().wait(fixture.task(), "Paused", PHASE_TIMEOUT)?;
        // A shard that restarts after an earlier fault would block there, and keep the task from pausing.
        fixture.points().arm(point)?;
        fixture.cluster().cli_ok(&["task", "resume", fixture.task()])?;
    } else {
        fixture.points().arm(point)?;
    }
    let blocked = wait_blocked_at(fixture, point)?;
    freeze(fixture, &blocked, time, || fixture.points().release(point))
}

/// Waits until a node blocks at an armed fault point, and returns that node.
///
/// # Errors
/// Fails if no node reaches the point.
pub fn wait_blocked_at(fixture: &impl FaultTarget, point: &str) -> Result<Member> {
    let pid = fixture.points().wait_hit(point, POINT_TIMEOUT)?;
    let blocked = fixture.cluster().nodes().iter().find(|node| node.pid == pid).cloned();
    blocked.with_context(|| format!("process {pid} at fault point {point} is not a node"))
}

fn freeze(
    fixture: &impl FaultTarget,
    frozen: &Member,
    time: Duration,
    before_waking: impl FnOnce() -> Result<()>,
) -> Result<()> {
    process::signal(frozen.pid, Signal::STOP)?;
    let since = Instant::now();
    fixture.wait_settled(Some(&frozen.name), SETTLE_TIMEOUT)?;
    thread::sleep(time.saturating_sub(since.elapsed()));
    ensure!(process::state_of(frozen.pid) == Some('T'), "{} was not frozen", frozen.name);
    before_waking()?;
    process::signal(frozen.pid, Signal::CONT)?;
    // Give the node time to attempt the interrupted operation.
    thread::sleep(Duration::from_secs(4));
    Ok(())
}

/// Injects `fault` into the next EndTxn request of the kind `ending`.
///
/// # Errors
/// Fails if the proxy sees no such request.
pub fn disrupt_end_txn(
    fixture: &impl FaultTarget,
    proxy: &KafkaProxy,
    fault: EndTxnFault,
    ending: Ending,
) -> Result<FaultEvent> {
    let done = proxy.events().len();
    proxy.arm(fault, ending);
    if ending == Ending::Abort {
        trigger_abort(fixture, || proxy.events().len() > done)?;
    }
    proxy.wait_events(done + 1, REQUEST_TIMEOUT)?;
    let end = Instant::now() + RETRY_TIMEOUT;
    loop {
        let events = proxy.events();
        let event = events.get(done).context("the proxy did not record the fault")?;
        // A delayed request keeps its connection open, so librdkafka does not retry it.
        if event.repeated > 0 || matches!(fault, EndTxnFault::Hold(_)) {
            return Ok(event.clone());
        }
        ensure!(Instant::now() < end, "librdkafka did not retry the request: {event:?}");
        thread::sleep(Duration::from_millis(20));
    }
}

/// Pauses and resumes the task, with varying timing, until a pause aborts an open transaction.
fn trigger_abort(fixture: &impl FaultTarget, happened: impl Fn() -> bool) -> Result<()> {
    let end = Instant::now() + ABORT_TIMEOUT;
    for attempt in 0_u64.. {
        let before = fixture.stable_records()?;
        fixture.cluster().cli_ok(&["task", "pause", fixture.task()])?;
        fixture.cluster().wait(fixture.task(), "Paused", PHASE_TIMEOUT)?;
        fixture.cluster().cli_ok(&["task", "resume", fixture.task()])?;
        fixture.wait_settled(None, PHASE_TIMEOUT)?;
        if happened() || Instant::now() > end {
            break;
        }
        // Decoding of a large source transaction restarts after each pause. Wait for it, or no
        // Kafka transaction would be open at the next pause.
        wait_for_delivery(fixture, before)?;
        thread::sleep(Duration::from_millis(100 + 37 * (attempt % 30)));
    }
    Ok(())
}

/// Drains the owning node, waits until the task's shards have moved, and returns it to service.
///
/// # Errors
/// Fails if the shards are not handed over.
pub fn drain_owner(fixture: &impl FaultTarget) -> Result<()> {
    let owner = fixture.settled_owner()?;
    fixture.cluster().cli_ok(&["nodes", "drain", &owner.name])?;
    let handed_over = fixture.wait_settled(Some(&owner.name), SETTLE_TIMEOUT);
    fixture.cluster().cli_ok(&["nodes", "resume", &owner.name])?;
    handed_over
}

/// Gracefully stops and restarts a broker.
///
/// # Errors
/// Fails if the broker does not restart.
pub fn restart_broker(kafka: &Kafka, broker: usize) -> Result<()> {
    let old = kafka.broker_pid(broker);
    kafka.stop_broker(broker);
    ensure!(old.is_some_and(|pid| !process::alive(pid)), "broker {broker} did not stop");
    thread::sleep(Duration::from_secs(3));
    kafka.restart_broker(broker)?;
    ensure!(kafka.broker_pid(broker) != old, "broker {broker} did not restart");
    Ok(())
}

/// Kills a partition's leader, waits for a new leader, and restarts the killed broker.
///
/// # Errors
/// Fails if no new leader is elected in time or the broker does not restart.
pub fn kill_broker(kafka: &Kafka, (topic, partition): (&str, u32)) -> Result<()> {
    let killed = kafka.leader_of(topic, partition)?;
    kafka.kill_broker(killed);
    let end = Instant::now() + LEADER_TIMEOUT;
    // The lookup fails while the partition has no leader.
    while kafka.leader_of(topic, partition).ok().is_none_or(|leader| leader == killed) {
        ensure!(
            Instant::now() < end,
            "{topic}-{partition} has no new leader after broker {killed} was killed"
        );
        thread::sleep(Duration::from_millis(200));
    }
    thread::sleep(Duration::from_secs(3));
    kafka.restart_broker(killed)
}
