//! Resharding a copy task under load. Every partition moves to a new shard, and each record is
//! copied once.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tidewire_cluster_tests::copy::{COPY, CopyFixture};
use tidewire_cluster_tests::fault_target::FaultTarget as _;
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::reader::{Reader, Record};

const TOPICS: [(&str, u32); 3] = [("orders", 6), ("clicks", 5), ("payments", 3)];
const TIMEOUT: Duration = Duration::from_secs(90);
/// Longer than the timeout after which a frozen owner is replaced.
const FREEZE_DURATION: Duration = Duration::from_secs(6);

/// A copy task that starts with two shards, with producers writing to all partitions of several
/// topics.
struct ReshardFixture {
    fixture: CopyFixture,
    /// The task's YAML options, except for `shards`.
    lines: &'static str,
    loads: Vec<CopyLoad>,
}

impl ReshardFixture {
    fn start(lines: &'static str) -> Result<Self> {
        let fixture = CopyFixture::start(1, 3)?;
        for (topic, partitions) in TOPICS {
            fixture.source.create_topic(topic, partitions, &[])?;
        }
        fixture.copy(&format!("{lines}\nshards: 2"))?;
        fixture.wait_settled(None, TIMEOUT)?;
        let load = |(topic, partitions)| CopyLoad::start(&fixture.source, topic, partitions, 300);
        let loads = TOPICS.into_iter().map(load).collect::<Result<_>>()?;
        thread::sleep(Duration::from_secs(2));
        Ok(Self { fixture, lines, loads })
    }

    /// Sets the shard count without waiting for it to take effect.
    fn apply(&self, shards: u32) -> Result<()> {
        let lines = format!("{}\nshards: {shards}", self.lines);
        let file = self.fixture.cluster.document("divided", &self.fixture.document(&lines))?;
        let file = file.to_str().context("a path")?;
        self.fixture.cluster.cli_ok(&["task", "apply", "-f", file]).map(drop)
    }

    /// Waits until the task has exactly these shard numbers, and returns its status.
    fn wait_for_shards(&self, numbers: std::ops::Range<u32>) -> Result<Value> {
        let deadline = Instant::now() + TIMEOUT;
        let expected: Vec<String> = numbers.map(|number| format!("{COPY}/{number}")).collect();
        loop {
            let task = self.fixture.cluster.task(COPY)?;
            let shards = task["shards"].as_array().context("no shards")?;
            if shards
                .iter()
                .map(|shard| shard["id"].as_str())
                .eq(expected.iter().map(|id| Some(id.as_str())))
            {
                return Ok(task);
            }
            ensure!(Instant::now() < deadline, "timed out waiting for shards {expected:?}: {task}");
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Waits until these shards are copying on nodes other than `excluded`.
    fn wait_copying(&self, numbers: std::ops::Range<u32>, excluded: Option<&str>) -> Result<()> {
        self.wait_for_shards(numbers)?;
        self.fixture.wait_settled(excluded, TIMEOUT)?;
        let shards = self.fixture.shards()?;
        let partitions: usize = shards.iter().map(|shard| shard.partitions.len()).sum();
        let all: u32 = TOPICS.iter().map(|(_, partitions)| partitions).sum();
        ensure!(partitions == usize::try_from(all)?, "{partitions} partitions in {shards:?}");
        thread::sleep(Duration::from_secs(2));
        Ok(())
    }

    /// Reshards while a node is frozen at `point`, and unfreezes it once the new shards are
    /// copying. The node owns an old shard, or is the first owner of a new one.
    fn reshard_with_frozen_owner(
        &self,
        point: &str,
        shards: u32,
        numbers: std::ops::Range<u32>,
    ) -> Result<()> {
        let fixture = &self.fixture;
        fixture.points.arm(point)?;
        // Only the new shards reach `before_claim`.
        let is_new = point == "before_claim";
        if is_new {
            self.apply(shards)?;
        }
        let pid = fixture.points.wait_hit(point, TIMEOUT)?;
        let nodes = fixture.cluster.nodes();
        let blocked = nodes
            .iter()
            .find(|node| node.pid == pid)
            .context("the blocked process is not a node")?;
        process::signal(pid, Signal::STOP)?;
        let since = Instant::now();
        if !is_new {
            self.apply(shards)?;
        }
        self.wait_copying(numbers.clone(), Some(&blocked.name))?;
        thread::sleep(FREEZE_DURATION.saturating_sub(since.elapsed()));
        ensure!(process::state_of(pid) == Some('T'), "{} was not frozen", blocked.name);
        fixture.points.release(point)?;
        process::signal(pid, Signal::CONT)?;
        // Give the node time to attempt the interrupted operation.
        thread::sleep(Duration::from_secs(4));
        self.wait_copying(numbers, None)
    }

    fn finish_loads(&mut self) -> Result<u64> {
        self.loads.drain(..).map(CopyLoad::finish).sum()
    }

    /// Stops the producers and checks that source and target match in every partition.
    fn prove(&mut self) -> Result<()> {
        let written = self.finish_loads()?;
        let copied = self.fixture.prove(&TOPICS.map(|(topic, _)| topic), str::to_owned)?;
        ensure!(copied == written, "{copied} of {written} records");
        Ok(())
    }

    /// Returns the reshard actions in the task's history.
    fn reshard_actions(&self) -> Result<Vec<String>> {
        let history = self.fixture.cluster.json(&["task", "history", COPY])?;
        let actions = history["actions"].as_array().context("no actions")?.iter();
        let name = actions.filter_map(|it| it["action"].as_str());
        Ok(name.filter(|it| it.starts_with("reshard")).map(str::to_owned).collect())
    }
}

#[test]
#[ignore = "long"]
fn reshard_with_frozen_owners_preserves_exactly_once() {
    let mut copy = ReshardFixture::start("existingData: stop").unwrap();
    copy.reshard_with_frozen_owner("before_end_txn", 5, 2..7).unwrap();
    copy.reshard_with_frozen_owner("after_end_txn", 3, 7..10).unwrap();
    copy.reshard_with_frozen_owner("before_claim", 4, 10..14).unwrap();
    copy.prove().unwrap();
    let reshard_actions = copy.reshard_actions().unwrap();
    assert_eq!(
        reshard_actions,
        ["reshard from 2 to 5", "reshard from 5 to 3", "reshard from 3 to 4"]
    );
    let log = copy.fixture.cluster.cli_ok(&["task", "logs", COPY]).unwrap();
    assert!(log.contains("inherited the offsets of"), "{log}");

    // Deleting the task removes the position records of all current and earlier shards.
    let cluster = &copy.fixture.cluster;
    let bootstrap = copy.fixture.target.bootstrap();
    let positions = || cluster.json(&["positions", "show", "--brokers", &bootstrap]).unwrap();
    let records = |status: &Value| status.as_array().map(Vec::len);
    assert_eq!(records(&positions()), Some(14));
    cluster.cli_ok(&["task", "delete", COPY, "--yes"]).unwrap();
    assert_eq!(records(&positions()), Some(0));
}

#[test]
#[ignore = "long"]
fn reshard_while_paused_keeps_positions() {
    let mut copy = ReshardFixture::start("existingData: stop").unwrap();
    let cluster = |copy: &ReshardFixture, command| {
        copy.fixture.cluster.cli_ok(&["task", command, COPY]).unwrap();
    };
    cluster(&copy, "pause");
    copy.fixture.cluster.wait(COPY, "Paused", TIMEOUT).unwrap();
    copy.apply(5).unwrap();
    let paused = copy.wait_for_shards(2..7).unwrap();
    assert_eq!(paused["phase"], "Paused", "{paused}");
    copy.apply(3).unwrap();
    copy.wait_for_shards(7..10).unwrap();
    cluster(&copy, "resume");
    copy.wait_copying(7..10, None).unwrap();

    // With several shards, `task move` needs a shard number. Without one, the error suggests it.
    let moved =
        |name: &str| copy.fixture.cluster.cli(&["task", "move", name, "--to", "node-2"]).unwrap();
    let unnamed = moved(COPY);
    assert!(unnamed.code != 0 && unnamed.stderr.contains(&format!("{COPY}/7")), "{unnamed:?}");
    let named = moved(&format!("{COPY}/7"));
    assert_eq!(named.code, 0, "{named:?}");
    let arrived = (0..TIMEOUT.as_secs()).any(|_| {
        thread::sleep(Duration::from_secs(1));
        copy.fixture.shards().unwrap()[0].node == "node-2"
    });
    assert!(arrived, "{:?}", copy.fixture.shards());
    copy.fixture.wait_settled(None, TIMEOUT).unwrap();
    copy.prove().unwrap();

    // A recreated target topic has lost the old shards' records. A rewind must refill it, even
    // though no new shard has copied to it.
    cluster(&copy, "pause");
    copy.fixture.cluster.wait(COPY, "Paused", TIMEOUT).unwrap();
    copy.fixture.target.delete_topic("clicks").unwrap();
    copy.fixture.target.create_topic("clicks", 5, &[]).unwrap();
    copy.apply(2).unwrap();
    copy.wait_for_shards(10..12).unwrap();
    cluster(&copy, "resume");
    let error = crate::copy_problems::pause_when_blocked(&copy.fixture);
    assert!(error.contains("topic clicks") && error.contains("deleted and recreated"), "{error}");
    let rewind = ["task", "rewind", COPY, "--to", "clicks=earliest", "--yes"];
    copy.fixture.cluster.cli_ok(&rewind).unwrap();
    cluster(&copy, "resume");
    copy.wait_copying(10..12, None).unwrap();
    copy.fixture.prove(&TOPICS.map(|(topic, _)| topic), str::to_owned).unwrap();
}

/// Returns each record's topic, partition and value, which together identify it.
fn identities(records: Vec<Record>) -> BTreeSet<(String, u32, Vec<u8>)> {
    let identity = |it: Record| (it.topic, it.partition, it.value.unwrap_or_default());
    records.into_iter().map(identity).collect()
}

#[test]
#[ignore = "long"]
fn at_least_once_reshard_survives_owner_kill() {
    let mut copy = ReshardFixture::start("delivery: at_least_once").unwrap();
    let victim = copy.fixture.shards().unwrap()[0].node.clone();
    copy.apply(5).unwrap();
    process::signal(copy.fixture.cluster.member(&victim).unwrap().pid, Signal::KILL).unwrap();
    copy.wait_copying(2..7, Some(&victim)).unwrap();
    copy.apply(3).unwrap();
    copy.wait_copying(7..10, Some(&victim)).unwrap();
    let written = copy.finish_loads().unwrap();
    copy.fixture.cluster.wait(COPY, "caught-up", TIMEOUT).unwrap();
    let topics = TOPICS.map(|(topic, _)| topic);
    let source = identities(Reader::all(&copy.fixture.source, &topics).unwrap());
    let target = identities(Reader::all(&copy.fixture.target, &topics).unwrap());
    assert_eq!(u64::try_from(source.len()).unwrap(), written);
    assert!(source == target, "{} records, {} copies", source.len(), target.len());
}
