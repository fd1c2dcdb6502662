//! `task logs -f` keeps streaming a task's log across node failover and leader changes.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use tidewire_cluster_tests::faults::{kill_leader, kill_owner};
use tidewire_cluster_tests::{FaultTarget as _, Fixture, TASK, kafka};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A running `tidewire ARGUMENTS -f -o json` process.
pub(crate) struct LogTail {
    process: Child,
    lines: Receiver<Value>,
    pub(crate) received: Vec<Value>,
}

impl LogTail {
    pub(crate) fn start(cluster: &Cluster, arguments: &[&str]) -> Self {
        let mut process = cluster
            .command()
            .args(arguments)
            .args(["-f", "-o", "json"])
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let (sender, lines) = sync_channel(1_000);
        thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                if sender.send(serde_json::from_str(&line).unwrap()).is_err() {
                    return;
                }
            }
        });
        Self { process, lines, received: Vec::new() }
    }

    /// Waits for the next line that contains all of `fragments`.
    pub(crate) fn wait_for_line(&mut self, fragments: &[&str]) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let Ok(line) = self.lines.recv_timeout(left) else {
                panic!("no further line with {fragments:?}: {:#?}", self.received)
            };
            let text = line.to_string();
            self.received.push(line);
            if fragments.iter().all(|fragment| text.contains(fragment)) {
                return;
            }
        }
    }
}

impl Drop for LogTail {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

#[test]
fn log_stream_survives_owner_and_leader_failover() {
    let create = |client: &mut postgres::Client| {
        Ok(client.batch_execute("CREATE TABLE public.t (id int PRIMARY KEY, note text)")?)
    };
    let mut fixture = Fixture::with_cluster(
        "followed",
        ClusterOptions::default(),
        kafka(),
        &["public.t"],
        create,
    )
    .unwrap();
    let mut tail = LogTail::start(&fixture.cluster, &["task", "logs", TASK]);
    let owner = fixture.settled_owner().unwrap();
    tail.wait_for_line(&[&format!("assigned to {}", owner.name)]);
    tail.wait_for_line(&["streaming from"]);

    kill_owner(&mut fixture).unwrap();
    let next = fixture.settled_owner().unwrap();
    assert_ne!(next.name, owner.name);
    tail.wait_for_line(&[&format!("assigned to {}", next.name)]);
    tail.wait_for_line(&["streaming from"]);
    let log = fixture.cluster.cli_ok(&["task", "logs", TASK]).unwrap();
    assert_eq!(
        log.matches("streaming from").count(),
        2,
        "log entries must survive the node that wrote them: {log}"
    );

    kill_leader(&mut fixture).unwrap();
    fixture.wait_settled(None, TIMEOUT).unwrap();
    fixture.cluster.cli_ok(&["task", "pause", TASK]).unwrap();
    tail.wait_for_line(&["stopped"]);
    fixture.cluster.cli_ok(&["task", "resume", TASK]).unwrap();
    tail.wait_for_line(&["assigned to"]);
    tail.wait_for_line(&["streaming from"]);
    assert!(tail.process.try_wait().unwrap().is_none(), "the command must keep running");

    let mut unique: Vec<String> = tail.received.iter().map(ToString::to_string).collect();
    let lines = unique.len();
    unique.sort_unstable();
    unique.dedup();
    assert_eq!(unique.len(), lines, "duplicate log lines: {:#?}", tail.received);
}
