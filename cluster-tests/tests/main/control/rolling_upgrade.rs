//! Upgrades a cluster from the previous release under load, with a rollback on the way.
//!
//! The cluster is started by the old binary, so the methods of [`Cluster`] run the old CLI.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tidewire_cluster_tests::copy::COPY;
use tidewire_cluster_tests::fault_target::SETTLE_TIMEOUT;
use tidewire_cluster_tests::{Fixture, FixtureOptions, FixtureSource, TASK, kafka, postgres};
use tidewire_testbed::cluster::{self, CliOutput, Cluster, ClusterOptions};
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::oracle::{CopyProof, Format};
use tidewire_testbed::previous_release;
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::task::CopyDocument;
use tidewire_testbed::workload::{self, TABLES};

const CDC_TOPIC: &str = "upgrade";
const COPY_SOURCE: &str = "upgrade-source";
const COPY_TARGET: &str = "upgrade-target";
const FINALIZE: &[&str] = &["cluster", "finalize-upgrade"];

#[test]
#[ignore = "long"]
fn rolling_upgrade_and_rollback_preserve_exactly_once() -> Result<()> {
    let (old, new) = (previous_release::binary()?, cluster::binary()?);
    let cluster = ClusterOptions {
        coordinators: 3,
        nodes: 2,
        binary: Some(old.clone()),
        ..Default::default()
    };
    let options = FixtureOptions { cluster, kafka: kafka(), format: Format::DtsAvro };
    let source = FixtureSource::create(postgres(), CDC_TOPIC, &TABLES, workload::create_tables)?;
    let mut fixture = Fixture::with_options(options, source, |yaml| yaml)?;
    kafka().create_topic(COPY_SOURCE, 3, &[])?;
    let load = CopyLoad::start(kafka(), COPY_SOURCE, 3, 100)?;
    fixture.cluster.apply_and_start(&copy_document(COPY, COPY_TARGET))?;

    fixture.prove_under_load(|fixture| {
        let mut upgrade = Upgrade { cluster: &mut fixture.cluster, old, new };
        upgrade.upgrade_and_roll_back_a_node()?;
        upgrade.lead_with_the_new_release_and_roll_back()?;
        upgrade.upgrade_all_members()?;
        upgrade.finalize_with_an_old_node()?;
        upgrade.check_that_rollback_is_refused()?;
        upgrade.upgrade("node-2")?;
        upgrade.operate_with_the_old_cli()
    })?;

    let written = load.finish()?;
    fixture.cluster.wait(COPY, "caught-up", SETTLE_TIMEOUT)?;
    let read = |topic| Reader::all(kafka(), &[topic]);
    let mut proof = CopyProof::default();
    proof.compare(COPY_SOURCE, &read(COPY_SOURCE)?, &read(COPY_TARGET)?);
    ensure!(proof.holds() && proof.originals == written, "{written} records written\n{proof}");
    Ok(())
}

fn copy_document(name: &str, topic: &str) -> String {
    let brokers = &kafka().bootstrap();
    let lines = &format!("shards: 2\ntopics: [{{match: [{COPY_SOURCE}], rename: {topic}}}]");
    CopyDocument { name, source: brokers, target: brokers, lines }.yaml()
}

/// Polls until `holds` returns true. Errors are expected while members restart.
pub(crate) fn until(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        match holds() {
            Ok(true) => return Ok(()),
            last => ensure!(Instant::now() < deadline, "timed out waiting until {what}: {last:?}"),
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

fn ensure_refused(output: &CliOutput, cause: &str) -> Result<()> {
    ensure!(output.code != 0 && output.stderr.contains(cause), "expected {cause:?}: {output:?}");
    Ok(())
}

struct Upgrade<'c> {
    cluster: &'c mut Cluster,
    old: PathBuf,
    new: PathBuf,
}

impl Upgrade<'_> {
    /// The old node resumes from positions that the new one wrote under an old leader.
    fn upgrade_and_roll_back_a_node(&mut self) -> Result<()> {
        self.upgrade("node-1")?;
        self.run_only_on("node-1", "node-2")?;
        self.roll_back("node-1")
    }

    fn lead_with_the_new_release_and_roll_back(&mut self) -> Result<()> {
        self.upgrade("c1")?;
        self.upgrade("c2")?;
        self.make_leader("c1")?;
        ensure!(self.version_and_pending()? == json!([2, true]));
        ensure_refused(&self.new_cli(FINALIZE)?, "coordinator c3 supports only version 2")?;
        let file = self.cluster.document("new", &copy_document("written-by-new", "unused"))?;
        self.new_json(&["task", "apply", "-f", &file.to_string_lossy()])?;

        self.roll_back("c1")?;
        self.make_leader("c1")?;
        ensure!(self.cluster.task("written-by-new")?["phase"] == "NotStarted");
        self.hold_an_election_across_releases()?;
        self.upgrade("c1")
    }

    /// Leaves c2, which asks for pre-votes, and c3, which does not know them, to elect a leader.
    fn hold_an_election_across_releases(&mut self) -> Result<()> {
        process::signal(self.cluster.member("c1")?.pid, Signal::KILL)?;
        until("a leader is elected", || Ok(self.cluster.leader()?.name != "c1"))?;
        self.cluster.restart("c1")?;
        self.settle()
    }

    fn upgrade_all_members(&mut self) -> Result<()> {
        for name in ["c3", "node-1", "node-2"] {
            self.upgrade(name)?;
        }
        let drill = ["drill", "run", "--yes", "--fault", "isolate-node", "--task", TASK];
        ensure_refused(&self.new_cli(&drill)?, "requires cluster version 3")
    }

    fn finalize_with_an_old_node(&mut self) -> Result<()> {
        self.roll_back("node-2")?;
        self.stop("c3")?;
        until("a leader is elected", || Ok(self.cluster.leader()?.name != "c3"))?;
        ensure_refused(&self.new_cli(FINALIZE)?, "the version of coordinator c3 is unknown")?;
        self.cluster.restart("c3")?;
        self.settle()?;
        ensure!(self.version_and_pending()? == json!([2, true]));
        for raised in [true, false] {
            ensure!(self.new_json(FINALIZE)? == json!({"clusterVersion": 3, "raised": raised}));
        }
        ensure!(self.version_and_pending()? == json!([3, false]));
        self.run_only_on("node-2", "node-1")
    }

    fn check_that_rollback_is_refused(&mut self) -> Result<()> {
        self.stop("c3")?;
        self.cluster.restart_with("c3", &self.old)?;
        self.wait_for_exit("c3")?;
        let log = process::tail(&self.cluster.folder().join("c3.restarted.log"), 2_000);
        ensure!(log.contains("written in format 9"), "{log}");
        self.cluster.restart_with("c3", &self.new)?;
        self.settle()
    }

    fn operate_with_the_old_cli(&self) -> Result<()> {
        self.cluster.apply_and_start(&copy_document("written-by-old", "upgrade-late"))?;
        for command in [
            &["task", "pause", TASK, "--wait"][..],
            &["task", "resume", TASK, "--wait"],
            &["task", "history", TASK],
            &["task", "delete", "written-by-old"],
            &["task", "list"],
            &["task", "tail", TASK],
            &["audit"],
            &["cluster", "members"],
            &["nodes", "list"],
        ] {
            self.cluster.cli_ok(command)?;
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
        self.stop(name)?;
        self.cluster.restart_with(name, binary)?;
        self.settle()
    }

    fn stop(&self, name: &str) -> Result<()> {
        process::signal(self.cluster.member(name)?.pid, Signal::TERM)?;
        self.wait_for_exit(name)
    }

    fn wait_for_exit(&self, name: &str) -> Result<()> {
        until("the process exits", || Ok(!process::alive(self.cluster.member(name)?.pid)))
    }

    fn make_leader(&self, name: &str) -> Result<()> {
        self.cluster.cli_ok(&["cluster", "transfer-leader", name])?;
        self.settle()
    }

    /// Stops the `other` node until `node` delivers the records of both tasks.
    fn run_only_on(&mut self, node: &str, other: &str) -> Result<()> {
        self.stop(other)?;
        until("the task has moved", || Ok(self.cluster.owner(TASK)?.name == node))?;
        self.wait_for_records()?;
        self.cluster.restart(other)?;
        self.settle()
    }

    /// Waits until all members are back and both tasks deliver new records.
    fn settle(&self) -> Result<()> {
        until("all members are healthy", || {
            let status = self.cluster.json(&["cluster", "status"])?;
            let all = |key: &str| status[key].as_array().into_iter().flatten();
            let is_ready = |pid| all("nodes").any(|it| it["pid"] == pid && it["state"] == "ready");
            Ok(all("members").all(|it| it["healthy"] == true && it["lag"] == 0)
                && self.cluster.nodes().iter().map(|node| node.pid).all(is_ready))
        })?;
        self.wait_for_records()
    }

    fn wait_for_records(&self) -> Result<()> {
        for (task, topic) in [(TASK, CDC_TOPIC), (COPY, COPY_TARGET)] {
            until("the task runs", || Ok(self.cluster.task(task)?["phase"] == "Synchronizing"))?;
            let delivered = || anyhow::Ok(kafka().end_offsets(topic)?.stable.values().sum::<u64>());
            let before = delivered()?;
            until("records arrive", || Ok(delivered()? > before))?;
        }
        Ok(())
    }

    /// Runs the new CLI against `c1`, because an old coordinator drops fields when it relays a call.
    fn new_cli(&self, arguments: &[&str]) -> Result<CliOutput> {
        let endpoint = ["--endpoint", self.cluster.endpoints[0].as_str()];
        self.cluster.cli_with(&self.new, &[arguments, &endpoint].concat())
    }

    fn new_json(&self, arguments: &[&str]) -> Result<Value> {
        let output = self.new_cli(&[arguments, &["-o", "json"]].concat())?;
        ensure!(output.code == 0, "{output:?}");
        Ok(serde_json::from_str(&output.stdout)?)
    }

    fn version_and_pending(&self) -> Result<Value> {
        let status = self.new_json(&["cluster", "status"])?;
        Ok(json!([status["clusterVersion"], status["finalizationPending"]]))
    }
}
