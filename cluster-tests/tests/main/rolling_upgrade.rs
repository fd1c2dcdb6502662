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
    fixture.cluster.apply_and_start(&copy_document(COPY, COPY_TARGET, ""))?;

    fixture.prove_under_load(|fixture| {
        let mut upgrade = Upgrade { cluster: &mut fixture.cluster, old, new };
        upgrade.upgrade_and_roll_back_a_node()?;
        upgrade.lead_with_the_new_release_and_roll_back()?;
        upgrade.upgrade_coordinators_and_finalize()?;
        upgrade.check_that_rollback_is_refused()?;
        upgrade.upgrade_nodes()?;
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

fn copy_document(name: &str, topic: &str, target_keys: &str) -> String {
    let brokers = &kafka().bootstrap();
    let lines = &format!("shards: 2\ntopics: [{{match: [{COPY_SOURCE}], rename: {topic}}}]");
    CopyDocument { name, source: brokers, target: brokers, lines }.yaml_with("", target_keys)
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
        self.roll_back("node-2")?;
        ensure!(self.cluster.owner(TASK)?.name == "node-1");
        self.roll_back("node-1")
    }

    fn lead_with_the_new_release_and_roll_back(&mut self) -> Result<()> {
        self.upgrade("c1")?;
        self.upgrade("c2")?;
        self.restart_leaders_until(|leader| leader != "c3")?;
        ensure!(self.version_and_pending()? == json!([1, true]));
        ensure_refused(&self.new_cli(FINALIZE)?, "coordinator c3 supports only version 1")?;
        ensure_refused(&self.apply_gated()?, "requires cluster version 2")?;
        let applied = self.apply(&copy_document("written-by-new", "upgrade-unused", ""))?;
        ensure!(applied.code == 0, "{applied:?}");

        let writer = self.cluster.leader()?.name;
        self.roll_back(&writer)?;
        self.restart_leaders_until(|leader| leader == writer || leader == "c3")?;
        ensure!(self.cluster.task("written-by-new")?["phase"] == "NotStarted");
        self.upgrade(&writer)
    }

    fn upgrade_coordinators_and_finalize(&mut self) -> Result<()> {
        self.upgrade("c3")?;
        self.stop("c3")?;
        until("a leader is elected", || Ok(self.cluster.leader()?.name != "c3"))?;
        ensure_refused(&self.new_cli(FINALIZE)?, "the version of coordinator c3 is unknown")?;
        self.cluster.restart("c3")?;
        self.settle()?;
        ensure!(self.version_and_pending()? == json!([1, true]));
        for raised in [true, false] {
            ensure!(self.new_json(FINALIZE)? == json!({"clusterVersion": 2, "raised": raised}));
        }
        ensure!(self.version_and_pending()? == json!([2, false]));
        self.settle()
    }

    fn check_that_rollback_is_refused(&mut self) -> Result<()> {
        self.stop("c3")?;
        self.cluster.restart_with("c3", &self.old)?;
        self.wait_for_exit("c3")?;
        let log = process::tail(&self.cluster.folder().join("c3.restarted.log"), 2_000);
        ensure!(log.contains("written in format 8"), "{log}");
        self.cluster.restart_with("c3", &self.new)?;
        self.settle()
    }

    fn upgrade_nodes(&mut self) -> Result<()> {
        let applied = self.apply_gated()?;
        ensure!(applied.code == 0, "{applied:?}");
        let precheck = self.new_cli(&["task", "precheck", "gated"])?;
        ensure_refused(&precheck, "no connected node supports skipHostnameVerification")?;
        // Whether or not the command waits for the precheck, the task stays started.
        self.new_cli(&["task", "start", "gated", "--timeout", "3s"])?;
        let task = self.cluster.task("gated")?;
        ensure!(task["error"].to_string().contains("waiting for a node that supports"), "{task}");
        self.upgrade("node-1")?;
        // The precheck fails because the CA file does not exist.
        until("the precheck has run", || {
            Ok(self.cluster.task("gated")?["phase"] == "PrecheckFailed")
        })?;
        self.upgrade("node-2")
    }

    fn operate_with_the_old_cli(&self) -> Result<()> {
        self.cluster.apply_and_start(&copy_document("written-by-old", "upgrade-late", ""))?;
        for command in [
            &["task", "pause", TASK, "--wait"][..],
            &["task", "resume", TASK, "--wait"],
            &["task", "history", TASK],
            &["task", "delete", "written-by-old"],
            &["task", "list"],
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

    fn restart_leaders_until(&mut self, wanted: impl Fn(&str) -> bool) -> Result<()> {
        loop {
            let leader = self.cluster.leader()?.name;
            if wanted(&leader) {
                return Ok(());
            }
            self.stop(&leader)?;
            until("a leader is elected", || Ok(self.cluster.leader()?.name != leader))?;
            self.cluster.restart(&leader)?;
            self.settle()?;
        }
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

    fn apply(&self, yaml: &str) -> Result<CliOutput> {
        let file = self.cluster.document("applied", yaml)?;
        self.new_cli(&["task", "apply", "-f", &file.to_string_lossy()])
    }

    fn apply_gated(&self) -> Result<CliOutput> {
        let ca = self.cluster.folder().join("missing.pem");
        let keys = format!(
            "security: {{protocol: ssl, ca: {{file: {ca:?}}}, skipHostnameVerification: true}}"
        );
        self.apply(&copy_document("gated", "upgrade-gated", &keys))
    }
}
