//! The leader tells a node that has exited from a proxy that has closed a node's connection.

use std::fs;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::delay_proxy::DelayProxy;

/// Waits until the leader has closed the session with this index, and returns the logged cause.
fn close_cause(cluster: &TestCluster, index: usize) -> String {
    until("the session is closed", || {
        let log = fs::read_to_string(cluster.folder().join("data/c1.log"))?;
        let line = log.lines().filter(|line| line.contains("session closed")).nth(index);
        anyhow::Ok(line.and_then(|line| Some(line.split_once("cause=")?.1.to_owned())))
    })
}

#[test(guarantee = "The short wait after a node's exit does not apply when a proxy closes its \
                    connection")]
fn only_a_connection_without_a_proxy_shows_that_its_node_has_exited() -> Result<()> {
    let mut cluster = TestCluster::start(1, 1);
    let coordinator = cluster.flag("c1", "--listen")?.parse()?;
    let (address, _proxy) = DelayProxy::in_front_of_socket(coordinator, Duration::ZERO)?;
    cluster.wait_for_members()?;
    cluster.kill("node-1")?;
    assert_eq!(close_cause(&cluster, 0), "DirectConnectionLost");

    cluster.set_flag("node-1", "--coordinators", &address.to_string())?;
    cluster.restart("node-1")?;
    cluster.wait_for_members()?;
    cluster.kill("node-1")?;
    assert_eq!(close_cause(&cluster, 1), "Other");
    Ok(())
}

#[test]
fn exit_of_a_node_is_recognized_over_tls() -> Result<()> {
    let cluster = TestCluster::secure(1, 1);
    cluster.wait_for_members()?;
    cluster.kill("node-1")?;
    assert_eq!(close_cause(&cluster, 0), "DirectConnectionLost");
    Ok(())
}
