//! `task logs -f` keeps streaming a task's log across node failover and leader changes.

use std::collections::BTreeSet;

use tidewire_cluster_tests::prelude::*;

use super::support::{Follower, disruptable};

#[test]
fn log_stream_survives_owner_and_leader_failover() -> Result<()> {
    let mut task = disruptable("followed", 3, 2).start();
    let mut follower = Follower::start(&task, "logs");
    let owner = task.settled_owner()?;
    follower.wait_for_line(&format!("assigned to {}", owner.name));
    follower.wait_for_line("streaming from");

    faults::kill_node(&mut task, &owner)?;
    let next = task.cluster.nodes().iter().find(|node| node.name != owner.name).unwrap();
    follower.wait_for_line(&format!("assigned to {}", next.name));
    follower.wait_for_line("streaming from");
    let log = task.run("logs");
    assert!(log.matches("streaming from").count() >= 2, "entries must outlive their node: {log}");

    faults::kill_leader(&mut task)?;
    task.wait_settled(None)?;
    task.run("pause");
    follower.wait_for_line("stopped");
    task.run("resume");
    follower.wait_for_line("assigned to");
    follower.wait_for_line("streaming from");
    assert!(follower.process.try_wait()?.is_none(), "the command must keep running");
    let unique: BTreeSet<_> = follower.received.iter().map(Value::to_string).collect();
    assert_eq!(unique.len(), follower.received.len(), "duplicates: {:#?}", follower.received);
    Ok(())
}
