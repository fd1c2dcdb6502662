//! Measures the synchronization of consumer groups.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tidewire_kafka::KafkaSettings;
use tidewire_kafka::topics::{GroupOffset, KafkaAdmin};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::document::Document;
use tidewire_testbed::servers::kafka::Kafka;
use tidewire_testbed::wait::{self, TIMEOUT};
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::broker::{self, Distance};
use crate::report::{ResultTable, median, step};
use crate::usage;

const GROUPS: u32 = 1_000;
const TOPICS: u32 = 100;
const PARTITIONS: u32 = 10;
/// How far the groups advance.
const STEP: u32 = 20;

/// Copies 1,000 partitions, and commits the offsets of 1,000 groups that each read
/// `topics_per_group` of the topics. Times their first synchronization, and then `rounds` of a
/// tenth of them.
pub(crate) fn measure(topics_per_group: u32, rounds: usize) -> Result<ResultTable> {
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
    let groups = Groups { source, target, topics_per_group, node: cluster.member("node-1")?.pid };
    step("the first synchronization");
    cluster.cli_ok(&["task", "pause", "copy", "--wait"])?;
    let all = Vec::from_iter(0..GROUPS);
    groups.commit(&all, 0)?;
    cluster.cli_ok(&["task", "resume", "copy", "--wait"])?;
    let mut rows = vec![groups.row("all, for the first time", &[groups.wait(&all, 0)?])?];
    let mut costs = Vec::new();
    for round in (0..10).take(rounds) {
        step("a tenth of the groups");
        let tenth = Vec::from_iter((round..GROUPS).step_by(10));
        groups.commit(&tenth, STEP)?;
        costs.push(groups.wait(&tenth, STEP)?);
    }
    rows.push(groups.row("a tenth, median", &costs)?);
    Ok(ResultTable {
        title: format!(
            "{GROUPS} groups, each on {} of {} partitions",
            topics_per_group * PARTITIONS,
            TOPICS * PARTITIONS
        ),
        headers: vec!["groups that have moved", "delay s", "node CPU s", "peak RSS MiB so far"],
        rows,
    })
}

struct Groups {
    source: KafkaAdmin,
    target: KafkaAdmin,
    topics_per_group: u32,
    /// The node's process ID.
    node: u32,
}

/// What a synchronization has taken, in seconds.
struct Cost {
    delay: f64,
    cpu: f64,
}

impl Groups {
    /// Commits offsets of at least `least` on the source.
    fn commit(&self, groups: &[u32], least: u32) -> Result<()> {
        for group in groups {
            let topics =
                (*group..group + self.topics_per_group).map(|it| format!("topic-{}", it % TOPICS));
            let commit = |topic: &str, partition| GroupOffset {
                topic: topic.to_owned(),
                partition,
                offset: (least + group % (STEP / 2)).into(),
                metadata: String::new(),
            };
            let commits =
                topics.flat_map(|topic| (0..PARTITIONS).map(move |it| commit(&topic, it)));
            self.source.alter_group_offsets(
                &format!("group-{group}"),
                &Vec::from_iter(commits),
                TIMEOUT,
            )?;
        }
        Ok(())
    }

    /// Waits until the target has all those offsets.
    fn wait(&self, groups: &[u32], least: u32) -> Result<Cost> {
        let (started, cpu) = (Instant::now(), usage::cpu_seconds(self.node)?);
        let count = (self.topics_per_group * PARTITIONS) as usize;
        let advanced = |offsets: Vec<GroupOffset>| {
            offsets.iter().filter(|it| it.offset >= least.into()).count()
        };
        for group in groups.iter().map(|number| format!("group-{number}")) {
            while self.target.group_offsets(&group, TIMEOUT).map_or(0, advanced) < count {
                ensure!(
                    started.elapsed() < Duration::from_secs(600),
                    "{group} is not synchronized"
                );
                std::thread::sleep(Duration::from_millis(100));
            }
        }
        Ok(Cost {
            delay: started.elapsed().as_secs_f64(),
            cpu: usage::cpu_seconds(self.node)? - cpu,
        })
    }

    fn row(&self, title: &str, costs: &[Cost]) -> Result<Vec<String>> {
        let delay = median(&Vec::from_iter(costs.iter().map(|it| it.delay)));
        let cpu = median(&Vec::from_iter(costs.iter().map(|it| it.cpu)));
        let peak_mib = usage::peak_mib(self.node)?;
        Ok(vec![
            title.to_owned(),
            format!("{delay:.1}"),
            format!("{cpu:.1}"),
            format!("{peak_mib:.0}"),
        ])
    }
}

fn client(kafka: &Kafka) -> Result<KafkaAdmin> {
    Ok(KafkaAdmin::new(&KafkaSettings::for_inspection(&[kafka.bootstrap()], &Default::default())?)?)
}
