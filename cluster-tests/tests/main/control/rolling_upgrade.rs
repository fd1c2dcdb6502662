//! Upgrades a cluster from the previous release under load, with a rollback on the way.
//!
//! The cluster is started by the old binary, so the methods of [`TestCluster`] run the old CLI.

use std::path::{Path, PathBuf};

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::cluster::{CliOutput, binary};
use tidewire_testbed::previous_release;

use super::support::{LoadedCopy, local_copy};

const FINALIZE: &str = "cluster finalize-upgrade";

#[test(
    guarantee = "A rolling upgrade and a rollback before finalization keep exactly-once delivery"
)]
#[ignore = "needs the previous release"]
fn rolling_upgrade_and_rollback_preserve_exactly_once() -> Result<()> {
    let (old, new) = (previous_release::binary()?, binary()?);
    let options = ClusterOptions { binary: Some(old.clone()), ..ClusterOptions::of(3, 2) };
    let builder = CdcTask::named("upgrade").workload().kafka(&Broker::lease());
    let mut task = builder.cluster(TestCluster::with(options)?).start();
    let copy = LoadedCopy::start(&task, "upgrade-source", "shards: 2")?;
    task.prove_under_load(|task| {
        let mut upgrade = Upgrade { task, copy: &copy, old, new };
        upgrade.upgrade_and_roll_back_a_node()?;
        upgrade.lead_with_the_new_release_and_roll_back()?;
        upgrade.upgrade_all_members()?;
        upgrade.finalize_with_an_old_node()?;
        upgrade.check_that_rollback_is_refused()?;
        upgrade.upgrade("node-2")?;
        upgrade.operate_with_the_old_cli()
    })?;
    copy.prove(&task.cluster)
}

struct Upgrade<'a> {
    task: &'a mut CdcTask,
    copy: &'a LoadedCopy,
    old: PathBuf,
    new: PathBuf,
}

impl Upgrade<'_> {
    /// The old node resumes from positions that the new one wrote under an old leader.
    fn upgrade_and_roll_back_a_node(&mut self) -> Result<()> {
        self.upgrade("node-1")?;
        self.run_without("node-2")?;
        self.roll_back("node-1")
    }

    fn lead_with_the_new_release_and_roll_back(&mut self) -> Result<()> {
        self.upgrade("c1")?;
        self.upgrade("c2")?;
        self.make_leader("c1")?;
        ensure!(self.version_and_pending()? == json!([7, true]));
        self.ensure_refused(FINALIZE, "coordinator c3 supports only version 7")?;
        let file = self.task.cluster.file(local_copy(&self.task.kafka, "written-by-new", ""));
        self.new_json(&format!("task apply -f {file}"))?;

        self.roll_back("c1")?;
        self.make_leader("c1")?;
        ensure!(self.task.cluster.task("written-by-new")?["phase"] == "NotStarted");
        self.ensure_refused(FINALIZE, "its leader supports no newer one")?;
        self.hold_an_election_across_releases()?;
        self.upgrade("c1")
    }

    /// Leaves the upgraded c2 and the old c3 to elect a leader.
    fn hold_an_election_across_releases(&mut self) -> Result<()> {
        self.task.cluster.kill("c1")?;
        self.task.cluster.wait_for_leader(Some("c1"))?;
        self.restart("c1")
    }

    fn upgrade_all_members(&mut self) -> Result<()> {
        ["c3", "node-1", "node-2"].iter().try_for_each(|name| self.upgrade(name))
    }

    fn finalize_with_an_old_node(&mut self) -> Result<()> {
        self.roll_back("node-2")?;
        self.task.cluster.stop("c3")?;
        self.task.cluster.wait_for_leader(Some("c3"))?;
        self.ensure_refused(FINALIZE, "the version of coordinator c3 is unknown")?;
        self.restart("c3")?;
        ensure!(self.version_and_pending()? == json!([7, true]));
        for raised in [true, false] {
            ensure!(self.new_json(FINALIZE)? == json!({"clusterVersion": 8, "raised": raised}));
        }
        ensure!(self.version_and_pending()? == json!([8, false]));
        self.run_without("node-1")
    }

    fn check_that_rollback_is_refused(&mut self) -> Result<()> {
        let cluster = &mut self.task.cluster;
        cluster.replace_binary("c3", &self.old)?;
        cluster.wait_for_exit("c3")?;
        let log = process::tail(&cluster.folder().join("c3.restarted.log"), 2_000);
        ensure!(log.contains("written in format 14"), "{log}");
        cluster.restart_with("c3", &self.new)?;
        self.settle()
    }

    fn operate_with_the_old_cli(&self) -> Result<()> {
        let CdcTask { cluster, kafka, .. } = &*self.task;
        kafka.create_topic("written-by-old", 3, &[])?;
        cluster.apply_and_start(local_copy(kafka, "written-by-old", "shards: 2"))?;
        for line in ["pause --wait", "resume --wait", "history", "tail"] {
            self.task.run(line);
        }
        for line in
            ["task delete written-by-old", "task list", "audit", "cluster members", "nodes list"]
        {
            cluster.run(line);
        }
        self.settle()
    }

    fn upgrade(&mut self, name: &str) -> Result<()> {
        self.replace(name, &self.new.clone())
    }

    fn roll_back(&mut self, name: &str) -> Result<()> {
        self.replace(name, &self.old.clone())
    }

    fn replace(&mut self, name: &str, binary: &Path) -> Result<()> {
        eprintln!("restarting {name} with {}", binary.display());
        self.task.cluster.replace_binary(name, binary)?;
        self.settle()
    }

    fn restart(&mut self, name: &str) -> Result<()> {
        self.task.cluster.restart(name)?;
        self.settle()
    }

    fn make_leader(&self, name: &str) -> Result<()> {
        self.task.cluster.run_when_accepted(&format!("cluster transfer-leader {name}"));
        self.settle()
    }

    /// Stops a node until the other one delivers the records of both tasks.
    fn run_without(&mut self, node: &str) -> Result<()> {
        self.task.cluster.stop(node)?;
        self.task.wait_settled(Some(node))?;
        self.wait_for_records()?;
        self.restart(node)
    }

    /// Waits until all members are back and both tasks deliver new records.
    fn settle(&self) -> Result<()> {
        until("all members have the whole log", || {
            let status = self.task.cluster.wait_for_members()?;
            anyhow::Ok(items(&status["members"]).all(|member| member["lag"] == 0))
        });
        self.wait_for_records()
    }

    fn wait_for_records(&self) -> Result<()> {
        self.task.wait_for_more_records()?;
        self.copy.wait_for_more_records(&self.task.cluster)
    }

    /// Runs the new CLI against `c1`, because an old coordinator drops fields when it relays a
    /// call.
    fn new_cli(&self, line: &str) -> Result<CliOutput> {
        let line = format!("{line} --timeout 2m --endpoint {}", self.task.cluster.endpoints[0]);
        self.task.cluster.cli_with(&self.new, &Vec::from_iter(line.split(' ')))
    }

    fn new_json(&self, line: &str) -> Result<Value> {
        let output = self.new_cli(&format!("{line} -o json"))?;
        ensure!(output.code == 0, "{output:?}");
        Ok(serde_json::from_str(&output.stdout)?)
    }

    fn ensure_refused(&self, line: &str, cause: &str) -> Result<()> {
        let output = self.new_cli(line)?;
        ensure!(
            output.code != 0 && output.stderr.contains(cause),
            "expected {cause:?}: {output:?}"
        );
        Ok(())
    }

    fn version_and_pending(&self) -> Result<Value> {
        let status = self.new_json("cluster status")?;
        Ok(json!([status["clusterVersion"], status["finalizationPending"]]))
    }
}
