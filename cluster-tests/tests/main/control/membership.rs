//! Replaces every member of a secure cluster while a task replicates a workload.

use tidewire_cluster_tests::prelude::*;

use super::support::free_address;

#[test(guarantee = "Every member can be replaced under load")]
fn replacing_every_member_under_load_preserves_exactly_once() -> Result<()> {
    let builder = CdcTask::named("membership").workload().kafka(&Broker::lease());
    let mut task = builder.cluster(TestCluster::secure(3, 2)).start();
    task.prove_under_load(|task| {
        for step in [move_leader, remove_dead, add_coordinators, replace_nodes, remove_running] {
            step(&mut task.cluster)?;
            task.wait_for_more_records()?;
        }
        Ok(())
    })?;

    let status = task.cluster.query("cluster status");
    let names = |key: &str| Vec::from_iter(items(&status[key]).map(|it| &it["id"]));
    assert_eq!(names("members"), ["c4", "c5", "c6"]);
    assert_eq!(names("nodes"), ["node-3", "node-4"]);
    let audit = task.cluster.run("audit coordinator c1");
    assert!(audit.lines().any(|it| it.contains("token:") && it.contains("remove")), "{audit}");
    Ok(())
}

fn move_leader(cluster: &mut TestCluster) -> Result<()> {
    lead(cluster, "c2");
    cluster.stop("c2")?;
    let address = free_address();
    cluster.set_flag("c2", "--listen", &address)?;
    cluster.restart("c2")?;
    cluster.poll("cluster members", |members| {
        items(members).any(|it| it["address"] == address && it["healthy"] == true)
    })?;
    Ok(())
}

fn remove_dead(cluster: &mut TestCluster) -> Result<()> {
    cluster.remove("c3")?;
    cluster.exits("cluster remove-member c2 --timeout 2m", 4, &["unreachable: ", "c3 at"]);
    let removal = cluster.poll("cluster remove-member c3", |_| true)?;
    assert_eq!(removal["voters"], json!(["c1", "c2"]));
    Ok(())
}

fn add_coordinators(cluster: &mut TestCluster) -> Result<()> {
    for name in ["c4", "c5", "c6"] {
        cluster.add_coordinator(name, &[])?;
        let address = cluster.flag(name, "--listen")?;
        cluster
            .run_when_accepted(&format!("cluster add-member {name} {address} --wait --timeout 2m"));
    }
    Ok(())
}

fn replace_nodes(cluster: &mut TestCluster) -> Result<()> {
    for (old, new) in [("node-1", "node-3"), ("node-2", "node-4")] {
        cluster.add_node(new, &[])?;
        cluster.wait_for_members()?;
        cluster.run(&format!("nodes drain {old}"));
        cluster.poll("nodes list", |nodes| {
            items(nodes).any(|it| it["id"] == old && it["tasks"] == 0)
        })?;
        cluster.remove(old)?;
        cluster.run_when_accepted(&format!("nodes remove {old}"));
    }
    Ok(())
}

/// Removes a follower and then the leader.
fn remove_running(cluster: &mut TestCluster) -> Result<()> {
    lead(cluster, "c1");
    for name in ["c2", "c1"] {
        cluster.run_when_accepted(&format!("cluster remove-member {name}"));
        cluster.wait_for_exit(name)?;
    }
    Ok(())
}

fn lead(cluster: &TestCluster, name: &str) {
    until(&format!("{name} leads"), || {
        cluster.cli_ok(&["cluster", "transfer-leader", name])?;
        cluster.leader().map(|leader| leader.name == name)
    });
}
