//! Failover when the node that owns a streaming task is killed, and its absence when no node can
//! reach the source.

use std::io::{self, Read as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tidewire_cluster_tests::fault_target::SETTLE_TIMEOUT;
use tidewire_cluster_tests::faults::kill_owner;
use tidewire_cluster_tests::{
    FaultTarget as _, Fixture, FixtureOptions, FixtureSource, TASK, kafka, postgres,
};
use tidewire_testbed::cluster::ClusterOptions;
use tidewire_testbed::oracle::Format;
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::workload::{self, TABLES};

use crate::cluster_identity::wait_for;

#[test]
fn repeated_owner_kills_preserve_exactly_once() {
    let mut fixture = Fixture::start("failover", 3, kafka()).unwrap();
    let prove = fixture.prove_under_load(|fixture| {
        for _ in 0..2 {
            kill_owner(fixture)?;
            thread::sleep(Duration::from_secs(2));
        }
        Ok(())
    });
    prove.unwrap();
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

#[test]
fn shard_stays_and_keeps_its_retry_window_if_no_node_can_connect() {
    let source =
        FixtureSource::create(postgres(), "no_route", &TABLES, workload::create_tables).unwrap();
    let server_port = source.address.port;
    let (gate, port) = Gate::in_front_of(server_port);
    let cluster = ClusterOptions { coordinators: 1, nodes: 2, ..ClusterOptions::default() };
    let options = FixtureOptions { cluster, kafka: kafka(), format: Format::DtsAvro };
    let document = |yaml: String| yaml.replace(&format!(":{server_port}"), &format!(":{port}"));
    let mut fixture = Fixture::with_options(options, source, document).unwrap();
    let shard = || fixture.cluster.task(TASK).unwrap()["shards"][0].take();
    let retrying_since_ms = || {
        let since: jiff::Timestamp = shard()["retry"]["since"].as_str()?.parse().unwrap();
        Some(since.as_millisecond())
    };
    let before = shard();

    gate.close();
    wait_for("the shard retries", || retrying_since_ms().is_some());
    let since_ms = retrying_since_ms().unwrap();
    // Two rounds on both nodes are enough for a move, and the third begins after the decision.
    wait_for("both nodes probe", || gate.probes.load(Ordering::SeqCst) > 4);
    assert!(retrying_since_ms().unwrap().abs_diff(since_ms) <= 1_000, "{}", shard());

    gate.is_closed.store(false, Ordering::SeqCst);
    fixture.wait_settled(None, SETTLE_TIMEOUT).unwrap();
    let after = shard();
    assert_eq!((&after["node"], &after["epoch"]), (&before["node"], &before["epoch"]));
    workload::big_transaction(&mut fixture.client, 9_000_000_000, 10).unwrap();
    assert_eq!(fixture.prove().unwrap().rows, 10);
}

const LARGE_ROWS: u32 = 200_000;

#[test]
#[ignore = "long"]
fn owner_kill_during_large_transaction_preserves_exactly_once() {
    let mut fixture = Fixture::start("large", 2, kafka()).unwrap();
    workload::big_transaction(&mut fixture.client, 9_000_000_000, LARGE_ROWS.into()).unwrap();
    wait_for_first_records(&fixture).unwrap();
    let owner = fixture.cluster.owner(TASK).unwrap();
    process::signal(owner.pid, Signal::KILL).unwrap();
    let delivered = fixture.stable_records().unwrap();
    assert!(
        delivered < u64::from(LARGE_ROWS),
        "all {delivered} records were committed before the kill"
    );
    fixture.wait_settled(Some(&owner.name), SETTLE_TIMEOUT).unwrap();
    let proof = fixture.prove().unwrap();
    assert_eq!(proof.rows, u64::from(LARGE_ROWS));
}

/// Waits until the first records of the large transaction are committed to the target.
fn wait_for_first_records(fixture: &Fixture<'_>) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(60);
    while fixture.stable_records()? == 0 {
        ensure!(Instant::now() < deadline, "no record of the large transaction in 60 s");
        thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}
