//! Helpers that several files of this folder use.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;

use tidewire_cluster_tests::cdc::CdcBuilder;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::oracle::CopyProof;
use tidewire_testbed::process::Process;
use tidewire_testbed::servers::free_port;
use tidewire_testbed::wait::TIMEOUT;

/// The precheck item that finds the position of a task which the cluster does not know.
pub(super) const EARLIER_POSITION: &str = "earlier_position";

/// A local address that is reserved for the caller, and on which nothing listens yet.
pub(super) fn free_address() -> String {
    format!("127.0.0.1:{}", free_port().unwrap())
}

/// Begins a task on [`TABLE`] with a cluster and a broker that the test may disrupt.
pub(super) fn disruptable(name: &str, coordinators: usize, nodes: usize) -> CdcBuilder<'static> {
    let kafka = Broker::lease();
    CdcTask::named(name).kafka(&kafka).cluster(TestCluster::start(coordinators, nodes))
}

/// Repeats a command, which must always exit with `code`, until its error has all of `fragments`.
#[track_caller]
pub(super) fn wait_for_failure(cluster: &TestCluster, line: &str, code: i32, fragments: &[&str]) {
    until(&format!("`{line}` reports {fragments:?}"), || {
        let error = cluster.exits(line, code, &[]).stderr;
        ensure!(fragments.iter().all(|fragment| error.contains(fragment)), "{error}");
        Ok(true)
    });
}

/// Starts a server that the cluster's handle does not know, in the cluster's folder.
pub(super) fn spawn(cluster: &TestCluster, name: &str, line: &str) -> Process {
    let mut command = cluster.command();
    command.args(line.split_whitespace()).args(["--name", name]).current_dir(cluster.folder());
    Process::spawn(name, &mut command, &cluster.folder().join(format!("{name}.log"))).unwrap()
}

/// The output of the servers that [`spawn`] started under this name.
pub(super) fn spawned_log(cluster: &TestCluster, name: &str) -> String {
    fs::read_to_string(cluster.folder().join(format!("{name}.log"))).unwrap()
}

/// The command line of a coordinator, for [`spawn`].
pub(super) fn coordinator(name: &str, address: &str) -> String {
    format!("coordinator --exit-with-parent --listen {address} --data-dir data/{name}")
}

/// Waits until the coordinator at `address` reports three healthy voters of the cluster `id`.
pub(super) fn wait_until_rejoined(cluster: &TestCluster, address: &str, id: &Value) -> Result<()> {
    let is_voter = |it: &Value| it["healthy"] == true && it["role"] != "learner";
    cluster.poll(&format!("cluster status --endpoint {address}"), |status| {
        assert_eq!(status["clusterId"], *id, "a second cluster was created");
        items(&status["members"]).map(is_voter).eq([true; 3])
    })?;
    Ok(())
}

/// Asserts that [`EARLIER_POSITION`] refuses the task and can be overridden, and returns the
/// remedy.
#[track_caller]
pub(super) fn earlier_position_remedy(task: &impl Task, document: &Document) -> String {
    let apply = format!("task apply -f {} --start", task.cluster().file(document));
    task.cluster().exits(&apply, 5, &[EARLIER_POSITION]);
    let report: Value = serde_json::from_str(&task.output("precheck -o json").stdout).unwrap();
    let item = items(&report["items"]).find(|item| item["name"] == EARLIER_POSITION).unwrap();
    assert!(item["result"] == "fail" && item["overridable"] == true, "{item}");
    item["remedy"].as_str().unwrap().to_owned()
}

/// Sets the keys that a remedy quotes.
pub(super) fn amend(document: &Document, remedy: &str) -> Document {
    let keys = remedy.split('`').skip(1).step_by(2).filter(|quoted| quoted.contains(": "));
    keys.fold(document.clone(), Document::with)
}

/// Starts a task that is refused at first, with the keys that the refusal suggests.
#[track_caller]
pub(super) fn continue_from_earlier_position(task: &impl Task, document: &Document) {
    let remedy = earlier_position_remedy(task, document);
    task.cluster().apply(amend(document, &remedy), "--start --wait");
}

/// A task that copies the topic `name` to `NAME-copy` within one Kafka cluster.
pub(super) fn local_copy(kafka: &Broker, name: &str, lines: &str) -> Document {
    let topics = format!("topics: [{{match: [{name}], rename: {name}-copy}}]");
    Document::copy(name, &kafka.bootstrap(), &kafka.bootstrap()).with(&topics).with(lines)
}

/// A [`local_copy`] whose source is being written to.
pub(super) struct LoadedCopy {
    pub(super) name: &'static str,
    kafka: Broker,
    load: CopyLoad,
}

impl LoadedCopy {
    /// Starts the load and the task, on the cluster and broker of `beside`.
    pub(super) fn start(beside: &CdcTask, name: &'static str, lines: &str) -> Result<Self> {
        let kafka = beside.kafka.clone();
        kafka.create_topic(name, 3, &[])?;
        let load = CopyLoad::start(&kafka, name, 3, 30)?;
        beside.cluster.apply_and_start(local_copy(&kafka, name, lines))?;
        Ok(Self { name, kafka, load })
    }

    /// Waits until all shards are streaming and the target has more records than now.
    pub(super) fn wait_for_more_records(&self, cluster: &TestCluster) -> Result<()> {
        (cluster, self.name).wait_settled(None)?;
        let copied = || self.kafka.stable_offsets(&format!("{}-copy", self.name));
        let before = copied()?;
        until("records are copied", || copied().map(|now| now > before));
        Ok(())
    }

    /// Stops the load, and checks that the target has each record exactly once and in order.
    pub(super) fn prove(self, cluster: &TestCluster) -> Result<()> {
        let Self { name, kafka, load } = self;
        let written = load.finish()?;
        (cluster, name).catch_up();
        let mut proof = CopyProof::default();
        proof.compare(name, &kafka.records(name), &kafka.records(&format!("{name}-copy")));
        ensure!(proof.holds() && proof.originals == written, "{written} records written\n{proof}");
        Ok(())
    }
}

/// A running `tidewire task VERB NAME -f -o json`.
pub(super) struct Follower {
    pub(super) process: Child,
    lines: Receiver<Value>,
    pub(super) received: Vec<Value>,
}

impl Follower {
    pub(super) fn start(task: &impl Task, verb: &str) -> Self {
        let mut command = task.cluster().command();
        command.args(["task", verb, task.name(), "-f", "-o", "json"]);
        let mut process = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let (sender, lines) = sync_channel(1_000);
        thread::spawn(move || {
            let mut lines = output.lines().map_while(Result::ok);
            lines.all(|line| sender.send(serde_json::from_str(&line).unwrap()).is_ok())
        });
        Self { process, lines, received: Vec::new() }
    }

    /// Waits for the next line that contains `text`.
    #[track_caller]
    pub(super) fn wait_for_line(&mut self, text: &str) {
        while let Ok(line) = self.lines.recv_timeout(TIMEOUT) {
            let is_match = line.to_string().contains(text);
            self.received.push(line);
            if is_match {
                return;
            }
        }
        panic!("no further line has {text:?}: {:#?}", self.received);
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
