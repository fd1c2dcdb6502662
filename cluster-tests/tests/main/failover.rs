//! Failover when the node that owns a streaming task is killed.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tidewire_cluster_tests::fault_target::SETTLE_TIMEOUT;
use tidewire_cluster_tests::faults::kill_owner;
use tidewire_cluster_tests::{FaultTarget as _, Fixture, TASK, kafka};
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::workload;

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
