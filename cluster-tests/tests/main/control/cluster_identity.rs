//! Members keep their identity when their address changes, and never mix up clusters or names.

use tidewire_cluster_tests::prelude::*;

use super::support::{coordinator, free_address, spawn, spawned_log, wait_until_rejoined};

#[test(guarantee = "A coordinator can change its address")]
fn leader_moves_to_a_new_address_with_its_data() -> Result<()> {
    let cluster = TestCluster::start(3, 1);
    let (id, new) = (&cluster.query("cluster status")["clusterId"], free_address());
    cluster.run_when_accepted("cluster transfer-leader c1");
    cluster.kill("c1")?;
    let _c1 = spawn(&cluster, "c1", &coordinator("c1", &new));
    let status = format!("cluster status --endpoint {new}");
    cluster.poll(&status, |status| status["members"][0]["address"] == new)?;
    wait_until_rejoined(&cluster, &new, id)
}

#[test]
fn sole_coordinator_moves_to_a_new_address() -> Result<()> {
    let cluster = TestCluster::start(1, 1);
    let (id, new) = (&cluster.query("cluster status")["clusterId"], free_address());
    cluster.kill("c1")?;
    let _c1 = spawn(&cluster, "c1", &coordinator("c1", &new));
    let status = format!("cluster status --endpoint {new}");
    let status = cluster.poll(&status, |status| status["members"][0]["address"] == new)?;
    assert_eq!(status["clusterId"], *id);
    Ok(())
}

#[test(guarantee = "Endpoints of different clusters are reported")]
fn cli_and_nodes_report_endpoints_of_different_clusters() {
    let (cluster, listen) = (TestCluster::start(2, 1), free_address());
    let bootstrap = format!("{} --bootstrap --bootstrap-wait 0s", coordinator("other", &listen));
    let _other = spawn(&cluster, "other", &bootstrap);
    let (first, second) = (&cluster.endpoints[0], &cluster.endpoints[1]);
    let other = &format!("http://{listen}");
    cluster.run_when_accepted(&format!("cluster status --endpoint {other}"));
    let status_at = |endpoint| cluster.query(&format!("cluster status --endpoint {endpoint}"));
    let [ours, theirs] = [first, other].map(|endpoint| {
        format!("{endpoint} is in cluster {}", status_at(endpoint)["clusterId"].as_str().unwrap())
    });
    for command in ["task list", "cluster status"] {
        let line = format!("{command} --endpoint {other},{first}");
        // The CLI compares only the endpoints that answer within a second.
        until("the CLI reports both clusters", || {
            let output = cluster.output(&line);
            let is_reported =
                [&ours, &theirs, "--join"].iter().all(|it| output.stderr.contains(it));
            ensure!(output.code == 4 && is_reported, "{output:?}");
            Ok(true)
        });
    }

    let _tied = spawn(&cluster, "tied", &format!("node --coordinators {other},{first}"));
    // A node tries its second endpoint first.
    let majority = format!("node --coordinators {first},{other},{second}");
    let _majority = spawn(&cluster, "majority", &majority);
    for node in ["tied", "majority"] {
        until("the node reports the other cluster", || {
            spawned_log(&cluster, node).contains(&theirs)
        });
    }
    let nodes = |endpoint| status_at(endpoint)["nodes"].to_string();
    until("the node with a majority registers", || nodes(first).contains("majority"));
    let refusal = "the connection to the coordinator failed";
    until("the other node refuses to register", || spawned_log(&cluster, "tied").contains(refusal));
    assert!(!nodes(first).contains("tied"));
    assert_eq!(nodes(other), "[]");
}

#[test(guarantee = "A second node with the same name or port is rejected")]
fn duplicate_node_name_or_listen_port_is_rejected() -> Result<()> {
    let cluster = TestCluster::start(1, 1);
    let address = cluster.flag("c1", "--listen")?;
    let _second = spawn(&cluster, "node-1", &format!("node --coordinators {address}"));
    let log = || spawned_log(&cluster, "node-1");
    let error = "node-1: another process is running under this name";
    until("the second node is refused", || log().contains(error));
    // Let it try again.
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(log().matches(error).count(), 1, "the error must be logged once: {}", log());
    let nodes = cluster.query("nodes list");
    assert_eq!(nodes[0]["pid"], cluster.nodes()[0].pid, "the first must stay registered: {nodes}");

    let second = format!("{} --name x --bootstrap", coordinator("x", &address));
    cluster.process_exits(&second, 2, &[&address, "in use", "--listen"]);
    Ok(())
}
