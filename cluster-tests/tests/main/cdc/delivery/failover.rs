//! Failover when the node that owns a task is killed, and its absence when no node can reach the
//! source.

use std::io::{self, Read as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::workload;

use crate::cdc::support::deliver;

#[test]
fn repeated_owner_kills_preserve_exactly_once() {
    let mut task = CdcTask::for_faults("failover", TestCluster::start(1, 2));
    task.prove_under_load(|task| {
        faults::kill_owner(task)?;
        task.wait_for_more_records()?;
        faults::kill_owner(task)
    })
    .unwrap();
}

#[test(
    main_path,
    guarantee = "A node that dies inside a large transaction loses and duplicates nothing"
)]
fn owner_kill_during_large_transaction_preserves_exactly_once() {
    const ROWS: u32 = 5_000;
    let task = CdcTask::named("large").workload().cluster(TestCluster::start(1, 2));
    // The limit keeps the task inside the transaction until the test lifts it.
    let mut task = task.kafka(&Broker::lease()).with("limits.rowsPerSecond: 50").start();
    workload::big_transaction(&mut task.client, 9_000_000_000, ROWS.into()).unwrap();
    task.wait_for_delivery(0).unwrap();
    faults::kill_owner(&mut task).unwrap();
    task.wait_for_more_records().unwrap();
    let delivered = task.stable_records().unwrap();
    assert!(delivered < ROWS.into(), "all {delivered} records were committed before the kill");
    task.update("limits: {}");
    assert_eq!(task.prove().unwrap().rows, u64::from(ROWS));
}

#[test]
fn slot_is_adopted_if_its_creator_dies_before_the_claim() {
    let mut task = CdcTask::named("unclaimed").cluster(TestCluster::start(1, 2)).create();
    task.cluster.points.arm("before_claim").unwrap();
    task.cluster.apply(&task.document, "--start");
    let creator = faults::wait_blocked_at(&task, "before_claim").unwrap();
    // Only the first owner's slot has this row.
    task.insert(1..=1);
    faults::kill_node(&mut task, &creator).unwrap();
    deliver(&mut task, 2..=3);
}

/// A proxy for PostgreSQL. While it is closed, it ends every connection and counts the probes.
#[derive(Default)]
struct Gate {
    is_closed: AtomicBool,
    probes: AtomicU32,
    clients: Mutex<Vec<TcpStream>>,
}

impl Gate {
    /// Returns the gate and its port.
    fn in_front_of(server_port: u16) -> (Arc<Self>, u16) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (gate, port) = (Arc::new(Self::default()), listener.local_addr().unwrap().port());
        let serving = Arc::clone(&gate);
        thread::spawn(move || {
            listener.incoming().flatten().for_each(|it| drop(serving.serve(it, server_port)));
        });
        (gate, port)
    }

    fn serve(&self, mut client: TcpStream, server_port: u16) -> io::Result<()> {
        let mut clients = self.clients.lock().unwrap();
        if self.is_closed.load(Ordering::SeqCst) {
            let mut startup = [0; 1_024];
            let length = client.read(&mut startup)?;
            let is_probe = String::from_utf8_lossy(&startup[..length]).contains("tidewire-probe");
            self.probes.fetch_add(is_probe.into(), Ordering::SeqCst);
            return Ok(());
        }
        let server = TcpStream::connect(("127.0.0.1", server_port))?;
        clients.push(client.try_clone()?);
        for (mut from, mut to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
            to.set_nodelay(true)?;
            thread::spawn(move || {
                drop((io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)))
            });
        }
        Ok(())
    }

    fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.clients.lock().unwrap().drain(..).for_each(|it| drop(it.shutdown(Shutdown::Both)));
    }
}

#[test(
    guarantee = "A shard that cannot connect from any node stays on its node, and keeps its retry \
                 window"
)]
fn shard_stays_and_keeps_its_retry_window_if_no_node_can_connect() {
    let (gate, port) = Gate::in_front_of(postgres().address().port);
    let task = CdcTask::named("no-route").cluster(TestCluster::start(1, 2));
    let mut task = task.with(&format!("source.hosts: ['127.0.0.1:{port}']")).start();
    let shard = || task.status()["shards"][0].take();
    let retrying_since_ms = || {
        let since: jiff::Timestamp = shard()["retry"]["since"].as_str()?.parse().unwrap();
        Some(since.as_millisecond())
    };
    let before = shard();

    gate.close();
    let since_ms = until("the shard retries", retrying_since_ms);
    // Two rounds on both nodes are enough for a move, and the third begins after the decision.
    until("both nodes probe", || gate.probes.load(Ordering::SeqCst) > 4);
    assert!(retrying_since_ms().unwrap().abs_diff(since_ms) <= 1_000, "{}", shard());

    gate.is_closed.store(false, Ordering::SeqCst);
    task.wait_settled(None).unwrap();
    let after = shard();
    assert_eq!((&after["node"], &after["epoch"]), (&before["node"], &before["epoch"]));
    deliver(&mut task, 1..=10);
}
