//! The scenarios of Kafka to Kafka. A record's value is its source offset.

mod migration;
mod verdicts;
mod views;

use std::ops::Range;

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use serde_json::json;
use tidewire_testbed::document::Document;
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::wait;
use tidewire_testbed::writer::ProducerRecord;

use super::Scenario;
use super::run::{COMMAND_TIMEOUT, NoAnswer, Run, StepKind, expect};
use crate::servers::{Broker, wait_for_markers};

pub(super) const GROUPS: Scenario = Scenario::new("copy-groups", groups);
pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario::new("copy-start-earliest", start_earliest),
    Scenario::new("copy-start-latest-append", start_latest),
    Scenario::new("copy-start-timestamp-rewrite", start_at_timestamp),
    Scenario::new("copy-start-offsets-librdkafka", start_at_offsets),
    Scenario::new("copy-start-stop", stop_at_existing_data),
    Scenario::new("copy-resume", resume),
    Scenario::new("copy-resume-split", resume).with_split_positions(),
    Scenario::new("copy-wait", wait_until_caught_up),
    Scenario::new("copy-rewind", rewind),
    Scenario::new("copy-rewind-split", rewind).with_split_positions(),
    Scenario::new("copy-verify", verify).on_own_cluster(),
    Scenario::new("copy-scheduled-comparison", verdicts::scheduled_comparison)
        .with_flags("short_intervals,comparison_retry=1s,target_log_poll=2s"),
    Scenario::new("copy-sample", verdicts::sample)
        .with_flags("short_intervals,comparison_retry=1s,few_compared_records"),
    Scenario::new("copy-deletion", verdicts::deletion_during_a_pause)
        .with_flags("short_intervals,comparison_retry=1s,target_log_poll=2s"),
    GROUPS,
    Scenario::new("copy-views", views::topics_and_groups),
    Scenario::new("copy-cutover", cutover),
    Scenario::new("copy-cutover-unused", cutover_of_unused_topic),
    Scenario::new("copy-cutover-refused", migration::refused_cutover),
    Scenario::new("copy-settings", removed_setting),
    Scenario::new("copy-empty-shard", empty_shard),
    Scenario::new("copy-takeover", takeover),
    Scenario::new("copy-schemas", migration::schemas),
    Scenario::new("copy-share-group", migration::share_group),
    Scenario::new("copy-translate", migration::translate).on_own_cluster(),
];

/// The records that are in the source before the task starts.
const FIRST: Range<i64> = 0..10;
/// The records of another producer in the target.
const FOREIGN: Range<i64> = -3..0;

/// A source topic, and the records that its copy must have.
struct Fixture<'a> {
    run: &'a Run<'a>,
    source: &'a Broker,
    target: &'a Broker,
    end: i64,
    expected: Vec<i64>,
}

impl<'a> Fixture<'a> {
    fn new(run: &'a Run<'a>, expected: impl IntoIterator<Item = i64>) -> Result<Self> {
        fill(&run.lane.servers.source, run.name, FIRST)?;
        Ok(Self { end: FIRST.end, expected: expected.into_iter().collect(), ..Self::empty(run) })
    }

    fn empty(run: &'a Run<'a>) -> Self {
        let servers = &run.lane.servers;
        Self { run, source: &servers.source, target: &servers.target, end: 0, expected: Vec::new() }
    }

    /// Returns a task that has copied the first records.
    fn running(run: &'a Run<'a>, lines: &str) -> Result<Self> {
        let fixture = Self::new(run, FIRST)?;
        run.repeat(|| run.start(fixture.document(lines)?).and_then(|()| run.catch_up()))?;
        Ok(fixture)
    }

    fn document(&self, lines: &str) -> Result<Document> {
        let Run { lane, name, .. } = self.run;
        let document =
            Document::copy(name, &lane.source_proxy.bootstrap()?, &lane.target_proxy.bootstrap()?);
        Ok(document.with(&format!("shards: 1\ntopics: [{{match: ['{name}*']}}]\n{lines}")))
    }

    fn write_more(&mut self) {
        let numbers = self.end..self.end + 5;
        write(self.source, self.run.name, numbers.clone());
        self.end = numbers.end;
        self.expected.extend(numbers);
    }

    fn copies(&self) -> Result<Vec<Record>> {
        Reader::all(self.target, &[self.run.name])
    }

    fn check(&self) -> Result<()> {
        wait_for_markers(self.target, self.run.name)?;
        let copies = self.copies()?;
        let numbers = copies.iter().map(|it| it.text().parse()).collect::<Result<Vec<_>, _>>()?;
        expect("the copy", &numbers, &self.expected)
    }

    /// Checks that the task still copies, and has no lasting problem.
    fn finish(&mut self) -> Result<()> {
        self.write_more();
        self.run.repeat(|| self.run.catch_up())?;
        self.check()?;
        self.run.wait_healthy()
    }

    fn first_start(mut self, lines: &str) -> Result<()> {
        self.run.step_of(StepKind::CopyStart, || self.run.start(self.document(lines)?))?;
        self.finish()
    }

    fn consume(&self, count: usize) -> Result<()> {
        Reader::as_group(self.source, (&self.run.lane.name, true), self.run.name, count).map(drop)
    }

    fn group_offset(&self) -> Result<Option<u64>> {
        Ok(self.target.group_offsets(&self.run.lane.name, self.run.name)?.remove(&0))
    }

    fn check_group_is_at(&self, number: i64) -> Result<()> {
        let offset = self.group_offset()?.context("the group has no offset on the target")?;
        self.check_next(offset, number)
    }

    /// Checks the record with which a reader at a target offset continues.
    fn check_next(&self, offset: u64, number: i64) -> Result<()> {
        let next = self.copies()?.iter().find(|it| it.offset >= offset).map(Record::text);
        expect("the next record", &next, &Some(number.to_string()))
    }
}

fn time_of(number: i64) -> Timestamp {
    Timestamp::constant(1_700_000_000 + number, 0)
}

fn write(broker: &Broker, topic: &str, numbers: Range<i64>) {
    let record = |number| ProducerRecord {
        timestamp: Some(time_of(number).as_millisecond()),
        ..ProducerRecord::value(format!("{number}"))
    };
    broker.send(topic, &numbers.map(record).collect::<Vec<_>>());
}

fn fill(broker: &Broker, topic: &str, numbers: Range<i64>) -> Result<()> {
    broker.create_topic(topic, 1, &[("retention.bytes", "123456789")])?;
    write(broker, topic, numbers);
    Ok(())
}

fn start_earliest(run: &Run<'_>) -> Result<()> {
    Fixture::new(run, FIRST)?.first_start("")?;
    let retention =
        |it: &Broker| anyhow::Ok(it.config_overrides(run.name)?.remove("retention.bytes"));
    let servers = &run.lane.servers;
    expect("the copy's retention", &retention(&servers.target)?, &retention(&servers.source)?)
}

fn start_latest(run: &Run<'_>) -> Result<()> {
    let fixture = Fixture::new(run, FOREIGN)?;
    fill(fixture.target, run.name, FOREIGN)?;
    fixture.first_start("start: latest\nexistingData: append")
}

fn start_at_timestamp(run: &Run<'_>) -> Result<()> {
    let fixture = Fixture::new(run, 4..FIRST.end)?;
    fill(fixture.target, run.name, FOREIGN)?;
    fixture.first_start(&format!("start.timestamp: '{}'\nexistingData: rewrite", time_of(4)))
}

fn start_at_offsets(run: &Run<'_>) -> Result<()> {
    let lines = format!("start.offsets: {{{}: {{0: 7}}}}\ndataPath: librdkafka", run.name);
    Fixture::new(run, 7..FIRST.end)?.first_start(&lines)
}

fn stop_at_existing_data(run: &Run<'_>) -> Result<()> {
    let fixture = Fixture::new(run, FOREIGN)?;
    fill(fixture.target, run.name, FOREIGN)?;
    run.step_of(StepKind::CopyStart, || {
        let started = run.start(fixture.document("existingData: stop")?);
        let refusal = started.err().context("the task starts despite the existing records")?;
        let phase = &run.lane.cluster.task(run.name)?["phase"];
        if phase == "PrecheckFailed" || phase == "Failed" { Ok(()) } else { Err(refusal) }
    })?;
    fixture.check()
}

fn resume(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::running(run, "")?;
    run.rounds(|| {
        run.task("pause --wait")?;
        fixture.write_more();
        run.step(|| run.resume())?;
        fixture.finish()
    })
}

fn wait_until_caught_up(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::running(run, "")?;
    run.rounds(|| {
        run.step(|| {
            fixture.write_more();
            run.catch_up()?;
            fixture.check()
        })?;
        fixture.finish()
    })
}

fn rewind(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::running(run, "")?;
    run.rounds(|| {
        run.task("pause --wait")?;
        run.step(|| run.task(&format!("rewind --yes --to {}={}", run.name, time_of(6))))?;
        fixture.expected.extend(6..fixture.end);
        run.repeat(|| run.resume())?;
        fixture.finish()
    })
}

fn removed_setting(run: &Run<'_>) -> Result<()> {
    const SETTING: &str = "min.compaction.lag.ms";
    let mut fixture = Fixture::running(run, "")?;
    let (source, target) = (fixture.source, fixture.target);
    let change = |value: Option<&str>| {
        source.alter_topic_config(run.name, &[(SETTING, value)])?;
        let has_followed = || {
            target.config_overrides(run.name).map(|it| it.get(SETTING).map(String::as_str) == value)
        };
        let followed = wait::within(COMMAND_TIMEOUT, "the setting follows", has_followed);
        ensure!(followed.is_ok(), NoAnswer("the setting is not synchronized".to_owned()));
        Ok(())
    };
    run.rounds(|| {
        run.repeat(|| change(Some("5")))?;
        run.step(|| change(None))?;
        fixture.finish()
    })
}

/// The second shard has no partition until a topic with two appears.
fn empty_shard(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::running(run, "shards: 2")?;
    let other = format!("{}-other", run.name);
    let copied = || Reader::all(fixture.target, &[&other]).map(|records| records.len());

    let mut is_created = false;
    run.step(|| {
        if !std::mem::replace(&mut is_created, true) {
            let record = |partition| ProducerRecord { partition, ..ProducerRecord::value("0") };
            fixture.source.create_topic(&other, 2, &[])?;
            fixture.source.send(&other, &[0, 1].map(record));
        }
        let has_both = || anyhow::Ok(fixture.target.topics()?.contains(&other) && copied()? >= 2);
        let followed = wait::within(COMMAND_TIMEOUT, "both partitions are copied", has_both);
        ensure!(followed.is_ok(), NoAnswer("the new topic is not copied".to_owned()));
        expect("the number of copies", &copied()?, &2)
    })?;
    fixture.finish()
}

/// One topic matches its copy, and the other does not.
fn verify(run: &Run<'_>) -> Result<()> {
    let other = format!("{}-other", run.name);
    fill(&run.lane.servers.source, &other, FIRST)?;
    let fixture = Fixture::running(run, "")?;
    write(fixture.target, &other, FOREIGN);
    run.rounds(|| {
        run.step(|| {
            let partitions = run.verify("", "partitions")?;
            let found: Vec<_> = partitions
                .iter()
                .map(|it| json!([it["result"], it["records"], it["extra"]]))
                .collect();
            let expected = json!([["match", 10, 0], ["differs", 10, 3]]);
            expect("the verdict", &json!(found).to_string(), &expected.to_string())
        })
    })
}

/// Starts a task whose offsets differ from the source's.
fn shifted<'a>(run: &'a Run<'a>, lines: &str) -> Result<Fixture<'a>> {
    let start = format!("start.offsets: {{{}: {{0: 2}}}}", run.name);
    let mut fixture = Fixture::running(run, &format!("{start}\n{lines}"))?;
    fixture.expected.drain(..2);
    Ok(fixture)
}

/// Like [`shifted`], and synchronizes the lane's group.
fn with_group<'a>(run: &'a Run<'a>) -> Result<Fixture<'a>> {
    shifted(run, &format!("syncGroups.match: [{}]", run.lane.name))
}

fn groups(run: &Run<'_>) -> Result<()> {
    let mut fixture = with_group(run)?;
    let mut next = 0;
    run.rounds(|| {
        let before = fixture.group_offset()?;
        let mut unread = Some(4);
        next += 4;
        run.step(|| {
            unread.take().map_or(Ok(()), |count| fixture.consume(count))?;
            let has_moved = || fixture.group_offset().map(|now| now != before);
            let moved = wait::within(COMMAND_TIMEOUT, "its offset changes", has_moved);
            ensure!(moved.is_ok(), NoAnswer("the group is not synchronized".to_owned()));
            fixture.check_group_is_at(next)
        })?;
        fixture.finish()
    })
}

fn cutover(run: &Run<'_>) -> Result<()> {
    let mut fixture = with_group(run)?;
    let mut have_clients_stopped = false;
    run.step(|| {
        if !have_clients_stopped {
            fixture.write_more();
            fixture.consume(6)?;
            have_clients_stopped = true;
        }
        run.task("cutover")?;
        fixture.check()?;
        fixture.check_group_is_at(6)
    })
}

/// The topic gets its first records just before the cutover, so an end offset of 0 would be
/// plausible.
fn cutover_of_unused_topic(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::empty(run);
    fixture.source.create_topic(run.name, 1, &[])?;
    run.repeat(|| run.start(fixture.document("")?).and_then(|()| run.catch_up()))?;
    run.step(|| {
        if fixture.expected.is_empty() {
            fixture.write_more();
        }
        run.task("cutover")?;
        fixture.check()
    })
}

/// MirrorMaker 2 has copied seven records, and stored the offset of the third.
fn takeover(run: &Run<'_>) -> Result<()> {
    let Run { lane, name, .. } = run;
    let mut fixture = Fixture::new(run, FIRST)?;
    fill(fixture.target, name, 0..7)?;

    let partition = json!({"cluster": name, "partition": 0, "topic": name});
    let stored = ProducerRecord {
        key: Some(json!(["MirrorSourceConnector", partition]).to_string().into()),
        ..ProducerRecord::value(json!({"offset": 2}).to_string())
    };
    let offsets = format!("mm2-offsets.{name}.internal");
    fixture.target.create_topic(&offsets, 1, &[])?;
    fixture.target.send(&offsets, &[stored]);

    let file = lane.cluster.folder().join(format!("{name}.properties"));
    let configuration = format!(
        "clusters = {name}, new
         {name}.bootstrap.servers = {}
         new.bootstrap.servers = {}
         {name}->new.enabled = true
         {name}.consumer.isolation.level = read_committed
         topics = {name}
         replication.policy.class = org.apache.kafka.connect.mirror.IdentityReplicationPolicy
         replication.factor = 1
         sync.topic.acls.enabled = false",
        lane.source_proxy.bootstrap()?,
        lane.target_proxy.bootstrap()?,
    );
    std::fs::write(&file, configuration)?;

    let document = run.import(&file.display().to_string())?;
    run.repeat(|| run.start(document.replace(&format!("{name}-to-new"), name)))?;
    fixture.finish()
}
