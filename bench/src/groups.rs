//! Measures one round of consumer group synchronization.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tidewire_kafka::Settings;
use tidewire_kafka::topics::{GroupOffset, Topics};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::document::Document;
use tidewire_testbed::servers::kafka::Kafka;
use tidewire_testbed::wait::{self, TIMEOUT};
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::broker::{self, Distance};
use crate::report::{ResultTable, step};
use crate::usage;

const GROUPS: u32 = 1_000;
const TOPICS: u32 = 100;
const PARTITIONS: u32 = 10;
/// How far the groups advance before each round.
const STEP: u32 = 20;
/// How long a shard runs before its first round.
const ROUND_INTERVAL: Duration = Duration::from_secs(10);

/// Copies 1,000 partitions, commits the offsets of 1,000 groups that each read `topics_per_group` of the
/// topics, and times the first round after the task is resumed, twice.
pub(crate) fn measure(topics_per_group: u32) -> Result<ResultTable> {
    let ((source, _), (target, _)) =
        (broker::start(Distance::Local)?, broker::start(Distance::Local)?);
    step("filling and copying the topics");
    let mut writer = Writer::start(&source, "lz4", None)?;
    let record = |number| ProducerRecord {
        partition: number % PARTITIONS,
        ..ProducerRecord::value("value")
    };
    for topic in (0..TOPICS).map(|number| format!("topic-{number}")) {
        source.create_topic(&topic, PARTITIONS, &[])?;
        writer.send(&topic, &Vec::from_iter((0..2 * STEP * PARTITIONS).map(record)))?;
    }
    let cluster = Cluster::start(ClusterOptions { nodes: 1, ..ClusterOptions::default() })?;
    cluster.apply_and_start(
        Document::copy("copy", &source.bootstrap(), &target.bootstrap())
            .with("syncGroups.match: ['*']"),
    )?;
    cluster.cli_ok(&["task", "wait", "copy", "--for", "caught-up", "--timeout", "10m"])?;

    let (source, target) = (client(&source)?, client(&target)?);
    for client in [&source, &target] {
        wait::until("the group coordinator has loaded", || {
            client.group_offsets("any", TIMEOUT).is_ok()
        })?;
    }
    let mut rows = Vec::new();
    for (title, first) in [("the first", 0), ("after all groups have advanced", STEP)] {
        step(&format!("round: {title}"));
        cluster.cli_ok(&["task", "pause", "copy", "--wait"])?;
        for group in 0..GROUPS {
            let topics = (group..group + topics_per_group)
                .map(|number| format!("topic-{}", number % TOPICS));
            let offset = (first + group % (STEP / 2)).into();
            let commit = |topic: &str, partition| GroupOffset {
                topic: topic.to_owned(),
                partition,
                offset,
                metadata: String::new(),
            };
            let commits = topics
                .flat_map(|topic| (0..PARTITIONS).map(move |partition| commit(&topic, partition)));
            source.alter_group_offsets(
                &format!("group-{group}"),
                &Vec::from_iter(commits),
                TIMEOUT,
            )?;
        }
        cluster.cli_ok(&["task", "resume", "copy", "--wait"])?;
        let seconds = wait_for_groups(&target, topics_per_group * PARTITIONS, first)?.as_secs_f64();
        let peak_mib = usage::peak_mib(cluster.member("node-1")?.pid)?;
        rows.push(vec![title.to_owned(), format!("{seconds:.1}"), format!("{peak_mib:.0}")]);
    }
    Ok(ResultTable {
        title: format!(
            "{GROUPS} groups, each on {} of {} partitions",
            topics_per_group * PARTITIONS,
            TOPICS * PARTITIONS
        ),
        headers: vec!["round", "seconds", "peak RSS MiB so far"],
        rows,
    })
}

/// Returns the time from the start of the round until every group has `count` offsets of at least `least`.
fn wait_for_groups(target: &Topics, count: u32, least: u32) -> Result<Duration> {
    let resumed = Instant::now();
    for group in (0..GROUPS).map(|number| format!("group-{number}")) {
        let advanced = |offsets: Vec<GroupOffset>| {
            offsets.iter().filter(|it| it.offset >= least.into()).count()
        };
        while target.group_offsets(&group, TIMEOUT).map_or(0, advanced) < count as usize {
            ensure!(resumed.elapsed() < Duration::from_secs(300), "{group} is not synchronized");
            std::thread::sleep(Duration::from_millis(100));
        }
    }
    Ok(resumed.elapsed().saturating_sub(ROUND_INTERVAL))
}

fn client(kafka: &Kafka) -> Result<Topics> {
    Ok(Topics::new(&Settings::for_inspection(&[kafka.bootstrap()], &Default::default())?)?)
}
