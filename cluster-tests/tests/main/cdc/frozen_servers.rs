//! Servers that hang with their connections open. Only a timeout detects this, and requests that
//! they had already received take effect late.

use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::servers::{Kafka, KafkaOptions};

use crate::source_failures::{V17, dedicated_server};
use crate::task_fixture::{TIMEOUT, Task, cluster};

/// Keeps a process stopped with SIGSTOP until dropped.
struct Frozen(u32);

impl Frozen {
    fn new(pid: u32) -> Self {
        process::signal(pid, Signal::STOP).unwrap();
        Self(pid)
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        drop(process::signal(self.0, Signal::CONT));
    }
}

/// Returns the PID of the task's WAL sender.
fn walsender(task: &mut Task) -> u32 {
    let query = "SELECT active_pid FROM pg_replication_slots WHERE slot_name = $1::text::name";
    let pid: i32 = task.client.query_one(query, &[&task.slot]).unwrap().get(0);
    pid.try_into().unwrap()
}

/// Tests both together, because each takes about 30 seconds to time out.
#[test]
#[ignore = "long"]
fn frozen_walsender_and_broker_time_out_without_loss_or_duplicates() {
    // The task's receive timeout is twice this setting, and at least 25 s.
    let server = dedicated_server(V17, &[("wal_sender_timeout", "10s")]);
    let broker: &'static Kafka =
        Box::leak(Box::new(Kafka::start(KafkaOptions::default()).unwrap()));
    let mut unsent = Task::start("unsent", &server);
    let mut unwritten = Task::on_broker(broker, "unwritten", &server, |yaml| yaml);
    for task in [&mut unsent, &mut unwritten] {
        task.insert(1..=5);
        assert_eq!(task.verify_inserts(), 5);
    }
    let frozen = [walsender(&mut unsent), broker.broker_pid(0).unwrap()].map(Frozen::new);
    for task in [&mut unsent, &mut unwritten] {
        task.insert(6..=9);
    }
    unwritten.wait_for_error("Synchronizing", &["TargetUnreachable", "target.brokers"]);
    unsent.wait_for_error(
        "Retrying",
        &["SourceUnreachable", "no data received on the replication stream for 25s"],
    );
    cluster().wait(unwritten.name, "Retrying", TIMEOUT).unwrap();
    drop(frozen);
    for task in [&mut unsent, &mut unwritten] {
        task.insert(10..=12);
        assert_eq!(task.verify_inserts(), 12);
    }
    drop(unwritten);
    broker.kill_broker(0);
}
