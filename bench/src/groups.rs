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
const RECORDS: u32 = 20;
/// How long a shard runs before its first round.
const ROUND_INTERVAL: Duration = Duration::from_secs(10);

/// Copies 1,000 partitions, commits the offsets of 1,000 groups that each read `topics_per_group` of the
/// topics, and times the first round after the task is resumed.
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
        writer.send(&topic, &Vec::from_iter((0..RECORDS * PARTITIONS).map(record)))?;
    }
    let cluster = Cluster::start(ClusterOptions { nodes: 1, ..ClusterOptions::default() })?;
    cluster.apply_and_start(
        Document::copy("copy", &source.bootstrap(), &target.bootstrap())
            .with("syncGroups.match: ['*']"),
    )?;
    cluster.cli_ok(&["task", "wait", "copy", "--for", "caught-up", "--timeout", "10m"])?;
    cluster.cli_ok(&["task", "pause", "copy", "--wait"])?;

    step("committing the offsets");
    let (source, target) = (client(&source)?, client(&target)?);
    for client in [&source, &target] {
        wait::until("the group coordinator has loaded", || {
            client.group_offsets("any", TIMEOUT).is_ok()
        })?;
    }
    for group in 0..GROUPS {
        let topics =
            (group..group + topics_per_group).map(|number| format!("topic-{}", number % TOPICS));
        let offset = |topic: &str, partition| GroupOffset {
            topic: topic.to_owned(),
            partition,
            offset: (group % RECORDS).into(),
            metadata: String::new(),
        };
        let offsets = topics
            .flat_map(|topic| (0..PARTITIONS).map(move |partition| offset(&topic, partition)));
        source.alter_group_offsets(&format!("group-{group}"), &Vec::from_iter(offsets), TIMEOUT)?;
    }
    cluster.cli_ok(&["task", "resume", "copy", "--wait"])?;
    let resumed = Instant::now();
    for group in (0..GROUPS).rev() {
        while target.group_offsets(&format!("group-{group}"), TIMEOUT).map_or(0, |it| it.len())
            < (topics_per_group * PARTITIONS) as usize
        {
            ensure!(
                resumed.elapsed() < Duration::from_secs(300),
                "group-{group} is not synchronized"
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }
    let seconds = resumed.elapsed().saturating_sub(ROUND_INTERVAL).as_secs_f64();
    let peak_mib = usage::peak_mib(cluster.member("node-1")?.pid)?;
    Ok(ResultTable {
        title: format!("{GROUPS} groups on {} partitions", TOPICS * PARTITIONS),
        headers: vec!["offsets", "seconds for a round", "peak RSS MiB"],
        rows: vec![vec![
            (GROUPS * topics_per_group * PARTITIONS).to_string(),
            format!("{seconds:.1}"),
            format!("{peak_mib:.0}"),
        ]],
    })
}

fn client(kafka: &Kafka) -> Result<Topics> {
    Ok(Topics::new(&Settings::for_inspection(&[kafka.bootstrap()], &Default::default())?)?)
}
