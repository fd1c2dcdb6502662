//! A Tidewire cluster under test, and assertions on the CLI's results.
//!
//! A `line` is a command line without `tidewire`, split at white space.

use std::fmt::Display;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use anyhow::{Result, ensure};
use serde_json::Value;
use tidewire_testbed::cluster::{CliOutput, Cluster, ClusterOptions, Member};
use tidewire_testbed::fault_points::FaultPoints;
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::servers::http;
use tidewire_testbed::{admission, wait};

use crate::servers::postgres;
use crate::{assert_mentions, items, until};

/// The environment variable in which the shared cluster has the shared server's password.
pub const PASSWORD: &str = "TIDEWIRE_TEST_PASSWORD";

/// The cluster of the tests that do not disrupt it: one coordinator and one node.
pub fn cluster() -> &'static TestCluster {
    static SHARED: LazyLock<TestCluster> = LazyLock::new(|| {
        let env = vec![(PASSWORD.to_owned(), postgres().address().password.clone())];
        admission::shared(|| {
            TestCluster::with(ClusterOptions { env, ..ClusterOptions::of(1, 1) }).unwrap()
        })
    });
    &SHARED
}

/// A handle to a cluster with fault points and short polling intervals. Members can be restarted
/// only through a sole handle.
#[derive(Clone, Debug)]
pub struct TestCluster {
    cluster: Arc<Cluster>,
    verification: Arc<Mutex<()>>,
    /// The fault points at which its nodes can be blocked.
    pub points: Arc<FaultPoints>,
}

impl TestCluster {
    /// Starts a cluster. One coordinator is enough unless Raft is the subject.
    #[must_use]
    pub fn start(coordinators: usize, nodes: usize) -> Self {
        Self::with(ClusterOptions::of(coordinators, nodes)).unwrap()
    }

    /// Starts a cluster that requires TLS and tokens.
    #[must_use]
    pub fn secure(coordinators: usize, nodes: usize) -> Self {
        Self::with(ClusterOptions { secure: true, ..ClusterOptions::of(coordinators, nodes) })
            .unwrap()
    }

    /// Starts a cluster that replaces a frozen node as quickly as in production.
    #[must_use]
    pub fn for_freezes(coordinators: usize, nodes: usize) -> Self {
        Self::with_production_detection(ClusterOptions::of(coordinators, nodes)).unwrap()
    }

    /// Starts one coordinator, and one node with a flag of the fault points. The flag
    /// `NAME=DURATION` sets a timer of `node/src/timing.rs`.
    #[must_use]
    pub fn with_flag(flag: &str) -> Self {
        let env = vec![FaultPoints::flags(&format!("short_intervals,{flag}"))];
        Self::with(ClusterOptions { env, ..ClusterOptions::of(1, 1) }).unwrap()
    }

    /// Starts a cluster that does not take a starved node for a failed one. It still replaces a
    /// killed node at once, because the node's connection closes.
    pub fn with(mut options: ClusterOptions) -> Result<Self> {
        options.timing.push("goneAfterSilence: 10m");
        Self::with_production_detection(options)
    }

    /// Starts a cluster. [`FaultPoints::flags`] in `options.env` replace `short_intervals`.
    pub fn with_production_detection(mut options: ClusterOptions) -> Result<Self> {
        let points = FaultPoints::new()?;
        options.env.splice(..0, [points.variable(), FaultPoints::flags("short_intervals")]);
        Ok(Self {
            cluster: Cluster::start(options)?.into(),
            verification: Arc::default(),
            points: points.into(),
        })
    }

    /// Whether the cluster outlives this handle.
    pub(crate) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.cluster) > 1
    }

    /// Runs a command, whatever its exit code.
    #[must_use]
    pub fn output(&self, line: &str) -> CliOutput {
        let arguments: Vec<_> = line.split_whitespace().collect();
        // Tests that share a node take turns, because it refuses a third verification.
        let is_verification = matches!(arguments[..], ["task", "verify", ..]);
        let _turn = is_verification
            .then(|| self.verification.lock().unwrap_or_else(PoisonError::into_inner));
        self.cli(&arguments).unwrap()
    }

    /// Runs a command, and asserts its exit code and that its stderr has all of `fragments`.
    #[track_caller]
    pub fn exits(&self, line: &str, code: i32, fragments: &[&str]) -> CliOutput {
        let output = self.output(line);
        assert_eq!(output.code, code, "{line}: {}{}", output.stdout, output.stderr);
        assert_mentions(&output.stderr, fragments);
        output
    }

    /// Like [`Self::exits`], but in the cluster's folder, and for servers too: with
    /// `--exit-with-parent`, one that keeps running ends with the failed test.
    #[track_caller]
    pub fn process_exits(&self, line: &str, code: i32, fragments: &[&str]) {
        let mut command = self.command();
        command.args(line.split_whitespace()).current_dir(self.folder());
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        until(&format!("`{line}` exits"), || child.try_wait().unwrap());
        let output = child.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        assert_mentions(&String::from_utf8_lossy(&output.stderr), fragments);
    }

    /// Runs a command that must succeed, and returns its stdout.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        // Without a timeout, `cluster status` gives up as soon as slow coordinators miss a probe.
        let needs_timeout = line.starts_with("cluster ") && !line.contains("--timeout");
        let timeout = if needs_timeout { " --timeout 2m" } else { "" };
        self.exits(&format!("{line}{timeout}"), 0, &[]).stdout
    }

    /// Repeats a command that is refused while members seem unreachable, busy or behind.
    #[track_caller]
    pub fn run_when_accepted(&self, line: &str) {
        until(line, || self.cli_ok(&line.split_whitespace().collect::<Vec<_>>()).map(|_| true));
    }

    /// Runs a command that must succeed, and returns its JSON output.
    #[track_caller]
    #[must_use]
    pub fn query(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} -o json"))).unwrap()
    }

    /// Repeats a command until it succeeds with JSON that satisfies `condition`, and returns that.
    pub fn poll(&self, line: &str, mut condition: impl FnMut(&Value) -> bool) -> Result<Value> {
        wait::until(&format!("`{line}` has the expected output"), || {
            let output = self.json(&line.split_whitespace().collect::<Vec<_>>())?;
            ensure!(condition(&output), "{output}");
            Ok(Some(output))
        })
    }

    /// Writes a document to a new file, and returns its path.
    #[must_use]
    pub fn file(&self, document: impl Display) -> String {
        self.document(document).unwrap()
    }

    /// Runs `task apply` with `flags`, which must succeed.
    #[track_caller]
    pub fn apply(&self, document: impl Display, flags: &str) {
        self.run(&format!("task apply -f {} --timeout 2m {flags}", self.file(document)));
    }

    /// Prechecks a task document, and returns the exit code and the report's items.
    #[track_caller]
    #[must_use]
    pub fn precheck(&self, document: impl Display) -> (i32, Vec<Value>) {
        let output = self.output(&format!("task precheck -f {} -o json", self.file(document)));
        let report: Value = serde_json::from_str(&output.stdout).expect(&output.stderr);
        (output.code, items(&report["items"]).cloned().collect())
    }

    /// Asserts that a precheck `item` has this result and mentions all of `fragments`, and returns
    /// it.
    #[track_caller]
    pub fn assert_precheck(
        &self,
        document: impl Display,
        item: &str,
        result: &str,
        fragments: &[&str],
    ) -> Value {
        let (_, items) = self.precheck(document);
        let found = items.iter().find(|it| it["name"] == item);
        let found = found.unwrap_or_else(|| panic!("no item {item} in {items:?}"));
        assert_eq!(found["result"], result, "{found}");
        assert_mentions(&found.to_string(), fragments);
        found.clone()
    }

    /// Asserts that only `item` fails the precheck, with a remedy and all of `fragments`.
    #[track_caller]
    pub fn assert_precheck_fails(&self, document: impl Display, item: &str, fragments: &[&str]) {
        let (code, mut items) = self.precheck(document);
        items.retain(|it| it["result"] == "fail");
        let [failed] = &items[..] else { panic!("exactly one item must fail: {items:?}") };
        assert_eq!((code, failed["name"].as_str()), (5, Some(item)), "{failed}");
        assert!(failed["remedy"].as_str().is_some_and(|it| !it.is_empty()), "{failed}");
        assert_mentions(&failed.to_string(), fragments);
    }

    /// Kills a member and waits until it has exited.
    pub fn kill(&self, name: &str) -> Result<()> {
        process::signal(self.member(name)?.pid, Signal::KILL)?;
        self.wait_for_exit(name)
    }

    /// Stops a member gracefully and waits until it has exited.
    pub fn stop(&self, name: &str) -> Result<()> {
        process::signal(self.member(name)?.pid, Signal::TERM)?;
        self.wait_for_exit(name)
    }

    /// Stops a member gracefully, and starts it again with another release.
    pub fn replace_binary(&mut self, name: &str, binary: &Path) -> Result<()> {
        self.stop(name)?;
        self.restart_with(name, binary)
    }

    /// Like [`Cluster::leader`], but waits for the end of an election.
    pub fn leader(&self) -> Result<Member> {
        self.wait_for_leader(None)
    }

    /// Waits for a leader other than `excluded`.
    pub fn wait_for_leader(&self, excluded: Option<&str>) -> Result<Member> {
        wait::until("a leader is elected", || {
            self.cluster.leader().map(|leader| (Some(&*leader.name) != excluded).then_some(leader))
        })
    }

    /// Waits until the current processes of all members are healthy voters and ready nodes.
    pub fn wait_for_members(&self) -> Result<Value> {
        self.poll("cluster status", |status| {
            let is_voter = |it: &&Value| it["healthy"] == true && it["role"] != "learner";
            let is_ready = |node: &Member| {
                items(&status["nodes"]).any(|it| it["pid"] == node.pid && it["state"] == "ready")
            };
            items(&status["members"]).filter(is_voter).count() == self.coordinators().len()
                && self.nodes().iter().all(is_ready)
        })
    }

    /// Waits until the leader exports `sample`, which is a whole line.
    #[track_caller]
    pub fn wait_for_sample(&self, sample: &str) {
        until(sample, || {
            let url = format!("{}/metrics", self.leader()?.http);
            let metrics = http("GET", &url, "")?;
            anyhow::Ok(metrics.lines().any(|line| line == sample))
        });
    }
}

impl Deref for TestCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for TestCluster {
    fn deref_mut(&mut self) -> &mut Cluster {
        Arc::get_mut(&mut self.cluster).expect("the cluster has no other handle")
    }
}
