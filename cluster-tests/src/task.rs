//! What tests and faults do with a task of either kind.
//!
//! A `line` is a `tidewire task` command without the task's name, such as `pause --topic orders`.

use anyhow::Result;
use serde_json::Value;
use tidewire_testbed::cluster::{CliOutput, Member};
use tidewire_testbed::wait::{self, TIMEOUT};

use crate::cluster::TestCluster;
use crate::{items, until};

/// A task on a cluster. A pair of a cluster and a name is one, too.
pub trait Task {
    /// The cluster.
    fn cluster(&self) -> &TestCluster;

    /// The task's name.
    fn name(&self) -> &str;

    /// Runs a command, whatever its exit code.
    fn output(&self, line: &str) -> CliOutput {
        self.cluster().output(&command(self.name(), line))
    }

    /// Runs a command, and asserts its exit code and that its stderr has all of `fragments`.
    #[track_caller]
    fn exits(&self, line: &str, code: i32, fragments: &[&str]) -> CliOutput {
        self.cluster().exits(&command(self.name(), line), code, fragments)
    }

    /// Runs a command that must succeed, and returns its stdout.
    #[track_caller]
    fn run(&self, line: &str) -> String {
        self.exits(line, 0, &[]).stdout
    }

    /// Runs a command that must succeed, and returns its JSON output.
    #[track_caller]
    fn query(&self, line: &str) -> Value {
        self.cluster().query(&command(self.name(), line))
    }

    /// The task as `task get` shows it.
    #[track_caller]
    fn status(&self) -> Value {
        self.query("get")
    }

    /// Pauses the task and waits until it has stopped.
    #[track_caller]
    fn pause(&self) {
        self.run("pause --wait --timeout 2m");
    }

    /// Resumes the task and waits until it is synchronizing.
    #[track_caller]
    fn resume(&self) {
        self.run("resume --wait --timeout 2m");
    }

    /// Runs `task wait` for a phase or for `caught-up`.
    #[track_caller]
    fn wait(&self, state: &str) {
        if let Err(error) = self.cluster().wait(self.name(), state, TIMEOUT) {
            panic!("{error:#}\n{}", self.status());
        }
    }

    /// Waits until the task has delivered everything that its source holds now.
    #[track_caller]
    fn catch_up(&self) {
        self.wait("caught-up");
    }

    /// Waits until the task's status satisfies `condition`, and returns the status.
    #[track_caller]
    fn wait_for(&self, condition: impl FnMut(&Value) -> bool) -> Value {
        self.cluster().poll(&command(self.name(), "get"), condition).unwrap()
    }

    /// Waits for `phase` with an error that has all of `fragments`, asserts that the error has a
    /// remedy, and returns the status.
    #[track_caller]
    fn wait_for_error(&self, phase: &str, fragments: &[&str]) -> Value {
        let status = self.wait_for(|status| {
            let error = status["error"].to_string();
            status["phase"] == phase && fragments.iter().all(|fragment| error.contains(fragment))
        });
        assert_ne!(status["error"]["remedy"], "", "{status}");
        status
    }

    /// Waits until the task is synchronizing but degraded by `cause`, and returns its status.
    #[track_caller]
    fn wait_degraded(&self, cause: &str) -> Value {
        let status = self.wait_for_error("Synchronizing", &[cause]);
        assert!(status["health"] == "degraded" && status["caughtUp"] == false, "{status}");
        status
    }

    /// Waits until the task is healthy.
    #[track_caller]
    fn wait_healthy(&self) {
        self.wait_for(|status| status["health"] == "healthy");
    }

    /// Waits until the task is synchronizing with a topic problem that has `text`, and returns the
    /// problem. The task must not fail meanwhile.
    #[track_caller]
    fn wait_for_problem(&self, text: &str) -> Value {
        let find = |status: &Value| {
            items(&status["topicProblems"]).find(|it| it.to_string().contains(text)).cloned()
        };
        let status = self.wait_for(|status| {
            assert_ne!(status["phase"], "Failed", "{status}");
            status["phase"] == "Synchronizing" && find(status).is_some()
        });
        find(&status).unwrap()
    }

    /// Waits until the task has a problem with this `cause`, and returns the problem.
    #[track_caller]
    fn wait_for_cause(&self, cause: &str) -> Value {
        let find = |status: &Value| {
            items(&status["problems"]).find(|problem| problem["cause"] == cause).cloned()
        };
        find(&self.wait_for(|status| find(status).is_some())).unwrap()
    }

    /// Runs those commands of a problem's remedy that have one of these `words`.
    #[track_caller]
    fn follow_remedy(&self, problem: &Value, words: &[&str]) {
        let mut commands = crate::commands(problem);
        commands.retain(|command| command.split(' ').any(|word| words.contains(&word)));
        assert!(!commands.is_empty(), "no {words:?} in {problem}");
        for command in commands {
            self.cluster().run(command.trim_start_matches("tidewire "));
        }
    }

    /// Waits until the task's log has all of `fragments`.
    #[track_caller]
    fn wait_for_log(&self, fragments: &[&str]) {
        until(&format!("the log has {fragments:?}"), || {
            let log = self.cluster().cli_ok(&["task", "logs", self.name()])?;
            anyhow::ensure!(fragments.iter().all(|fragment| log.contains(fragment)), "{log}");
            Ok(true)
        });
    }

    /// Asserts that resuming fails with a remedy and an error that has all of `fragments`.
    #[track_caller]
    fn assert_resume_fails(&self, fragments: &[&str]) {
        self.exits("resume --wait --timeout 2m", 1, &[fragments, &["do: "]].concat());
    }

    /// Rewinds the task to a position, resumes it, and returns the rewind's stderr.
    #[track_caller]
    fn rewind(&self, to: &str) -> String {
        let output = self.exits(&format!("rewind --to {to} --yes"), 0, &[]);
        self.resume();
        output.stderr
    }

    /// Runs the rewind in the failed task's remedy, resumes the task, and returns the rewind's
    /// stderr.
    #[track_caller]
    fn rewind_as_suggested(&self) -> String {
        let error = &self.status()["error"];
        let rewind =
            crate::commands(error).into_iter().find(|it| it.starts_with("tidewire task rewind "));
        let rewind = rewind.unwrap_or_else(|| panic!("no rewind in {error}"));
        let output = self.cluster().exits(rewind.trim_start_matches("tidewire"), 0, &[]);
        self.resume();
        output.stderr
    }

    /// Waits until every shard is streaming on a node other than `excluded`.
    fn wait_settled(&self, excluded: Option<&str>) -> Result<()> {
        let streams =
            |shard: &Value| shard["phase"] == "Synchronizing" && shard["node"].as_str() != excluded;
        let is_settled =
            |it: &Value| it["shards"][0].is_object() && items(&it["shards"]).all(streams);
        self.cluster().poll(&command(self.name(), "get"), is_settled).map(drop)
    }

    /// Waits until all shards are streaming, and returns the owner of the first.
    fn settled_owner(&self) -> Result<Member> {
        self.wait_settled(None)?;
        wait::until("the task has an owner", || self.cluster().owner(self.name()).map(Some))
    }
}

impl Task for (&TestCluster, &str) {
    fn cluster(&self) -> &TestCluster {
        self.0
    }

    fn name(&self) -> &str {
        self.1
    }
}

fn command(name: &str, line: &str) -> String {
    let (verb, flags) = line.split_once(' ').unwrap_or((line, ""));
    format!("task {verb} {name} {flags}")
}

/// A task whose cluster can be disrupted, and whose delivery can be observed at the target.
pub trait FaultTarget: Task {
    /// The cluster, for restarting its members.
    fn cluster_mut(&mut self) -> &mut TestCluster;

    /// The sum of the last stable offsets of the task's target topics.
    fn stable_records(&self) -> Result<u64>;

    /// Waits until the target has more than `before` committed records and all shards are
    /// streaming.
    fn wait_for_delivery(&self, before: u64) -> Result<()> {
        wait::until("records are delivered", || self.stable_records().map(|now| now > before))?;
        self.wait_settled(None)
    }

    /// Waits until the target has more committed records than now.
    fn wait_for_more_records(&self) -> Result<()> {
        self.wait_for_delivery(self.stable_records()?)
    }
}
