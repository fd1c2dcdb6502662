//! Finds source partitions in which records wait to be copied, and names the cause.
//!
//! The pipeline cannot see these records: it does not read held topics, and its consumer stops at
//! the last stable offset. Other partitions may flow meanwhile, so each partition has its own
//! clock.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_delivery::hanging::BlockingTransaction;
use tidewire_shared::status::topic_hold::late_records_remedy;
use tidewire_shared::{Fault, FaultKind, MonotonicTime, Remedy, TopicHold, counted};

/// How long a partition that is being read may stay at one offset before it is overdue. An ordinary
/// open transaction causes shorter pauses.
const PATIENCE: Duration = Duration::from_secs(20);

/// The offsets of a source partition at one poll.
#[derive(Clone, Copy, Debug)]
pub struct PartitionEnds<'a> {
    /// The bootstrap servers of the source, for remedies.
    pub brokers: &'a str,
    /// Source topic.
    pub topic: &'a str,
    /// Partition number.
    pub partition: u32,
    /// All records below this offset are durable at the target.
    pub durable: i64,
    /// The last stable offset.
    pub stable: i64,
    /// The high watermark.
    pub high: i64,
    /// Why the topic is not read, if it is held.
    pub hold: Option<TopicHold>,
}

/// The partitions of one shard that have uncopied records.
#[derive(Debug, Default)]
pub struct WaitingRecords(BTreeMap<(String, u32), Wait>);

#[derive(Clone, Copy, Debug)]
struct Wait {
    durable: i64,
    /// When the partition was first seen at `durable` with records behind it.
    since: MonotonicTime,
    /// Whether the pipeline had nothing to do although the partition was overdue. Otherwise the
    /// partition may just be waiting for its turn in a backlog.
    is_passed_over: bool,
}

impl WaitingRecords {
    /// Records a poll, and returns the obstacle of the partition that has waited longest.
    pub fn observe(
        &mut self,
        partitions: &[PartitionEnds<'_>],
        is_pipeline_idle: bool,
        now: MonotonicTime,
    ) -> Option<Fault> {
        let before = std::mem::take(&mut self.0);
        let mut obstructed = Vec::new();
        for ends in partitions.iter().filter(|ends| ends.high > ends.durable) {
            let key = (ends.topic.to_owned(), ends.partition);
            let new = Wait { durable: ends.durable, since: now, is_passed_over: false };
            let mut wait =
                *before.get(&key).filter(|wait| wait.durable == new.durable).unwrap_or(&new);
            let is_overdue = now.since(wait.since) >= PATIENCE;
            wait.is_passed_over |= is_overdue && is_pipeline_idle;
            let is_behind_open_transaction = is_overdue && ends.is_at_stable_end();
            if ends.hold.is_some() || wait.is_passed_over || is_behind_open_transaction {
                obstructed.push((wait.since, ends));
            }
            self.0.insert(key, wait);
        }
        let (_, longest) = obstructed.iter().min_by_key(|(since, _)| since)?;
        let mut fault = longest.obstacle();
        if let count @ 2.. = obstructed.len() {
            fault.message = format!("{} (records wait in {count} partitions)", fault.message);
        }
        Some(fault)
    }

    /// Returns since when the oldest records have been known to wait.
    #[must_use]
    pub fn since(&self) -> Option<MonotonicTime> {
        self.0.values().map(|wait| wait.since).min()
    }
}

impl PartitionEnds<'_> {
    /// Whether all records below the last stable offset have been copied, so that only an open
    /// transaction can hold back further ones.
    fn is_at_stable_end(&self) -> bool {
        self.durable >= self.stable
    }

    fn obstacle(&self) -> Fault {
        let Self { brokers, topic, partition, durable, stable, .. } = self;
        let lag = self.high - durable;
        let resume = format!("tidewire task resume <task> --topic {topic}");
        let transaction =
            BlockingTransaction { brokers, topic, partition: *partition, start_offset: *stable };
        let held = |state| {
            let message = format!("is {state}, and partition {partition} has a lag of {lag}");
            Fault::new(FaultKind::SourceState, format!("source topic {topic}"), message)
        };
        let stuck = |message| {
            let object = format!("source topic {topic}, partition {partition}");
            Fault::new(FaultKind::SourceBusy, object, message)
        };

        match self.hold {
            Some(TopicHold::CutOver) => held("cut over").remedy(
                late_records_remedy(topic).or("give them up by removing the topic from the task"),
            ),
            Some(TopicHold::Paused | TopicHold::CuttingOver) => {
                held("paused").remedy(Remedy::run("to copy the records, resume the topic", resume))
            }
            None if self.is_at_stable_end() => stuck(format!(
                "has an open transaction at offset {stable}, which holds back {}",
                counted(lag, "offset")
            ))
            .remedy(
                Remedy::from("make its producer commit or abort")
                    .or(transaction
                        .find("if the producer is gone, check whether the transaction hangs"))
                    .then(transaction.abort("only if it is listed as hanging, abort it")),
            ),
            None => stuck(format!("delivers no records at offset {durable}, with a lag of {lag}"))
                .remedy(
                    Remedy::from("check the partition's leader")
                        .then("to reconnect, pause and resume the task"),
                ),
        }
    }
}

/// Returns the obstacle of a running task whose topics are all cut over.
#[must_use]
pub fn nothing_to_copy() -> Fault {
    let message = "runs, but copies nothing, because all its topics are cut over";
    let resume = "tidewire task resume <task> --topic TOPIC";
    Fault::new(FaultKind::SourceState, "the task", message).remedy(
        Remedy::run("finish the cutover, which pauses the task", "tidewire task cutover <task>")
            .or(Remedy::run("undo the cutover of a topic, to copy it again", resume)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: MonotonicTime = MonotonicTime::from_millis(0);

    fn ends(durable: i64, stable: i64, high: i64) -> PartitionEnds<'static> {
        PartitionEnds {
            brokers: "kafka1:9092",
            topic: "orders",
            partition: 0,
            durable,
            stable,
            high,
            hold: None,
        }
    }

    #[test]
    fn only_a_transaction_that_stays_open_is_an_obstacle() {
        let mut waiting = WaitingRecords::default();
        // Some transaction is open at every poll, but each one ends in time.
        for poll in 0..20_u32 {
            let offset = i64::from(poll / 2 * 10);
            let partitions = [ends(offset, offset, offset + 5)];
            assert_eq!(waiting.observe(&partitions, true, START + PATIENCE * poll / 2), None);
        }
        let since = waiting.since().unwrap();
        let flowing = PartitionEnds { partition: 1, ..ends(7, 9, 9) };
        let fault =
            waiting.observe(&[flowing, ends(90, 90, 141)], false, START + PATIENCE * 20).unwrap();
        assert_eq!(
            fault.to_string(),
            "source topic orders, partition 0: has an open transaction at offset 90, which holds \
             back 51 offsets"
        );
        assert_eq!(waiting.since(), Some(since));
        assert_eq!(waiting.observe(&[ends(142, 142, 142)], true, START + PATIENCE * 21), None);
        assert_eq!(waiting.since(), None);
    }

    #[test]
    fn readable_records_are_an_obstacle_only_if_no_backlog_explains_them() {
        let (mut waiting, partitions) = (WaitingRecords::default(), [ends(3, 50, 60)]);
        assert_eq!(waiting.observe(&partitions, true, START), None);
        assert_eq!(waiting.observe(&partitions, false, START + PATIENCE * 10), None);
        assert!(waiting.observe(&partitions, true, START + PATIENCE * 11).is_some());
        assert!(
            waiting.observe(&partitions, false, START + PATIENCE * 12).is_some(),
            "no flapping"
        );
    }

    #[test]
    fn held_topic_is_an_obstacle_as_soon_as_it_has_records() {
        for hold in TopicHold::ALL.map(Some) {
            let observe = |high| {
                let partitions = [PartitionEnds { hold, ..ends(5, high, high) }];
                WaitingRecords::default().observe(&partitions, true, START).map(|it| it.kind)
            };
            assert_eq!((observe(5), observe(55)), (None, Some(FaultKind::SourceState)));
        }
    }
}
