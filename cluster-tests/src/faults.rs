//! Faults that a cluster must survive. Each function fails unless its fault took effect and the
//! cluster recovered.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tidewire_testbed::cluster::Member;
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::proxy::{EndTxnFault, Ending, FaultEvent, KafkaProxy};
use tidewire_testbed::servers::postgres::StopMode;
use tidewire_testbed::servers::{Kafka, Postgres};
use tidewire_testbed::wait::{self, TIMEOUT};

use crate::chaos::SourceStop;
use crate::task::{FaultTarget, Task};

/// How long a fault must last for a node's lease to expire.
pub const LONGER_THAN_A_LEASE: Duration = Duration::from_secs(6);

/// Kills the node that owns the first shard, waits for failover, and restarts the node.
pub fn kill_owner(task: &mut impl FaultTarget) -> Result<()> {
    let owner = task.settled_owner()?;
    kill_node(task, &owner)
}

/// Kills a node, waits until its shards run elsewhere, and restarts it.
pub fn kill_node(task: &mut impl FaultTarget, node: &Member) -> Result<()> {
    process::signal(node.pid, Signal::KILL)?;
    task.wait_settled(Some(&node.name))?;
    task.cluster_mut().restart(&node.name)
}

/// Kills the leader, waits for a new one, and restarts the old one.
pub fn kill_leader(task: &mut impl FaultTarget) -> Result<()> {
    let cluster = task.cluster_mut();
    let leader = cluster.wait_for_leader(None)?.name;
    cluster.kill(&leader)?;
    cluster.wait_for_leader(Some(&leader))?;
    cluster.restart(&leader)
}

/// Kills all coordinators and restarts them after `time`. Delivery must continue until then.
pub fn coordinator_outage(task: &mut impl FaultTarget, time: Duration) -> Result<()> {
    task.settled_owner()?;
    let coordinators = task.cluster().coordinators().to_vec();
    coordinators.iter().try_for_each(|it| task.cluster().kill(&it.name))?;
    thread::sleep(time);
    let before = task.stable_records()?;
    wait::until("records arrive without coordinators", || {
        task.stable_records().map(|now| now > before)
    })?;
    coordinators.iter().try_for_each(|it| task.cluster_mut().restart(&it.name))?;
    task.cluster().wait_for_leader(None).map(drop)
}

/// Kills all brokers of `kafka` and restarts them after `time`.
pub fn broker_outage(task: &impl FaultTarget, kafka: &Kafka, time: Duration) -> Result<()> {
    task.settled_owner()?;
    let before = task.stable_records()?;
    let mut brokers = 0..kafka.broker_ports().len();
    brokers.clone().for_each(|broker| kafka.kill_broker(broker));
    thread::sleep(time);
    ensure!(brokers.all(|broker| kafka.broker_pid(broker).is_none()), "a broker is still running");
    kafka.restart_all()?;
    task.wait_for_delivery(before)
}

/// Restarts the PostgreSQL server.
pub fn restart_source(
    task: &impl FaultTarget,
    source: &mut Postgres,
    stop: SourceStop,
) -> Result<()> {
    task.settled_owner()?;
    let (before, pid) = (task.stable_records()?, source.pid());
    match stop {
        SourceStop::Fast => source.restart(StopMode::Fast)?,
        SourceStop::Immediate => source.restart(StopMode::Immediate)?,
        SourceStop::Kill => {
            source.kill();
            // A backend that is executing a statement briefly outlives the postmaster and blocks
            // startup.
            wait::until("PostgreSQL restarts", || source.resume().map(Some))?;
        }
    }
    ensure!(source.pid() != pid, "the postmaster PID did not change");
    task.wait_for_delivery(before)
}

/// Freezes the owning node at an arbitrary point, until it has been replaced and `time` has passed.
pub fn freeze_owner(task: &impl Task, time: Duration) -> Result<()> {
    let owner = task.settled_owner()?;
    freeze(task, &owner, time, || Ok(()))
}

/// Freezes the node that reaches a fault point, until it has been replaced and `time` has passed.
/// Pauses and resumes the task to reach points in the startup sequence.
pub fn freeze_at(task: &impl Task, point: &str, time: Duration) -> Result<()> {
    let cluster = task.cluster();
    task.settled_owner()?;
    if matches!(point, "before_init_producer" | "after_claim") {
        // A shard that restarts after an earlier fault would block there, and keep the task from
        // pausing.
        cluster.cli_ok(&["task", "pause", task.name(), "--wait"])?;
        cluster.points.arm(point)?;
        cluster.cli_ok(&["task", "resume", task.name()])?;
    } else {
        cluster.points.arm(point)?;
    }
    let blocked = wait_blocked_at(task, point)?;
    freeze(task, &blocked, time, || cluster.points.release(point))
}

/// Waits until a node blocks at an armed fault point, and returns that node.
pub fn wait_blocked_at(task: &impl Task, point: &str) -> Result<Member> {
    let pid = task.cluster().points.wait_hit(point)?;
    let blocked = task.cluster().nodes().iter().find(|node| node.pid == pid).cloned();
    blocked.with_context(|| format!("process {pid} at fault point {point} is not a node"))
}

/// Freezes a node until the task streams elsewhere and `time` has passed, calls `before_waking`,
/// and lets the node continue its interrupted operation.
pub fn freeze(
    task: &impl Task,
    node: &Member,
    time: Duration,
    before_waking: impl FnOnce() -> Result<()>,
) -> Result<()> {
    process::signal(node.pid, Signal::STOP)?;
    let since = Instant::now();
    task.wait_settled(Some(&node.name))?;
    thread::sleep(time.saturating_sub(since.elapsed()));
    ensure!(process::state_of(node.pid) == Some('T'), "{} was not frozen", node.name);
    before_waking()?;
    process::signal(node.pid, Signal::CONT)?;
    // Nothing must come of the interrupted operation, so there is no effect to wait for.
    thread::sleep(Duration::from_secs(2));
    task.cluster().wait_for_members().map(drop)
}

/// Injects `fault` into the next EndTxn request of the kind `ending`. An abort needs nodes with the
/// flag `always_abort`.
pub fn disrupt_end_txn(
    task: &impl FaultTarget,
    proxy: &KafkaProxy,
    fault: EndTxnFault,
    ending: Ending,
) -> Result<FaultEvent> {
    let done = proxy.events().len();
    proxy.arm(fault, ending);
    if ending == Ending::Abort {
        // A shard that is restarting has no producer to abort with.
        wait::until("a pause aborts a transaction", || -> Result<bool> {
            task.cluster().cli_ok(&["task", "pause", task.name(), "--wait"])?;
            task.cluster().cli_ok(&["task", "resume", task.name()])?;
            task.wait_settled(None)?;
            Ok(proxy.events().len() > done)
        })?;
    }
    Ok(proxy.wait_events(done + 1, TIMEOUT)?.swap_remove(done))
}

/// Drains the owning node, waits until the task's shards have moved, and returns it to service.
pub fn drain_owner(task: &impl Task) -> Result<()> {
    let owner = task.settled_owner()?;
    task.cluster().cli_ok(&["nodes", "drain", &owner.name])?;
    let handed_over = task.wait_settled(Some(&owner.name));
    task.cluster().cli_ok(&["nodes", "resume", &owner.name])?;
    handed_over
}

/// Gracefully stops and restarts a broker.
pub fn restart_broker(kafka: &Kafka, broker: usize) -> Result<()> {
    let old = kafka.broker_pid(broker);
    kafka.stop_broker(broker);
    ensure!(old.is_some_and(|pid| !process::alive(pid)), "broker {broker} did not stop");
    kafka.restart_broker(broker)?;
    ensure!(kafka.broker_pid(broker) != old, "broker {broker} did not restart");
    Ok(())
}

/// Kills a partition's leader, waits for a new leader, and restarts the killed broker.
pub fn kill_broker(kafka: &Kafka, (topic, partition): (&str, u32)) -> Result<()> {
    let killed = kafka.leader_of(topic, partition)?;
    kafka.kill_broker(killed);
    wait::until(&format!("{topic}-{partition} has a new leader"), || {
        kafka.leader_of(topic, partition).map(|leader| leader != killed)
    })?;
    kafka.restart_broker(killed)
}
