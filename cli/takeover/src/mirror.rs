//! Continues each partition after the last record that MirrorMaker 2 copied.
//!
//! A copy does not say which offset it came from. The target's last records are therefore searched for
//! in the source, from the stored offset on. The first match is never after the true position.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use tidewire_import::TaskDocument;
use tidewire_kafka::{Settings, SourceRecord, Timestamp};
use tidewire_shared::Fault;
use tidewire_shared::spec::{KafkaTask, target_of};

use crate::Report;
use crate::cluster::{Cluster, Log};
use crate::worker::StoppedConnector;

/// How many of the target's last records are searched for.
const WINDOW: usize = 32;
/// How many offsets are read to find that many records among transaction markers.
const WINDOW_OFFSETS: i64 = 1_000;

/// What a copy has in common with its original.
#[derive(Clone, Copy, Debug)]
struct Fingerprint {
    content: u64,
    /// `None` if the topic sets its own timestamps.
    timestamp: Option<i64>,
}

impl Fingerprint {
    fn of(record: &SourceRecord<'_>) -> Self {
        let mut hasher = DefaultHasher::new();
        (record.key, record.value).hash(&mut hasher);
        let timestamp =
            if let Timestamp::Create(millis) = record.timestamp { Some(millis) } else { None };
        Self { content: hasher.finish(), timestamp }
    }

    fn matches(self, other: Self) -> bool {
        self.content == other.content
            && self.timestamp.zip(other.timestamp).is_none_or(|(own, other)| own == other)
    }
}

#[derive(Debug, Default)]
struct Window(VecDeque<Fingerprint>);

impl Window {
    fn push(&mut self, record: Fingerprint) {
        if self.0.len() == WINDOW {
            self.0.pop_front();
        }
        self.0.push_back(record);
    }

    /// Whether the last records equal those of `other` without its last `shift`, as far as both go.
    fn ends_like(&self, other: &Self, shift: usize) -> bool {
        self.0
            .iter()
            .rev()
            .zip(other.0.iter().rev().skip(shift))
            .all(|(own, other)| own.matches(*other))
    }

    /// Whether the same records could also end at a later offset.
    fn repeats(&self) -> bool {
        (1..self.0.len()).any(|shift| self.ends_like(self, shift))
    }
}

/// The search in one source partition.
#[derive(Debug, Default)]
struct Search {
    /// The offset after the stored one.
    stored_next: Option<i64>,
    copies: Window,
    originals: Window,
    /// How many more records the target can have received.
    remaining: i64,
    found_next: Option<i64>,
}

impl Search {
    /// Returns whether more records are needed.
    fn examine(&mut self, offset: i64, record: Fingerprint) -> bool {
        self.originals.push(record);
        if Some(offset + 1) < self.stored_next {
            return true;
        }
        // Retention may have removed the first originals, but a part of the window proves little.
        let is_complete =
            self.originals.0.len() >= self.copies.0.len() || record.timestamp.is_some();
        if is_complete && self.originals.ends_like(&self.copies, 0) {
            self.found_next = Some(offset + 1);
        }
        self.remaining -= 1;
        self.found_next.is_none() && self.remaining >= 0
    }

    /// Whether records may be copied a second time.
    fn is_uncertain(&self) -> bool {
        !self.copies.0.is_empty() && (self.found_next.is_none() || self.copies.repeats())
    }
}

pub(crate) fn take_over(
    task: &KafkaTask,
    connector: &StoppedConnector,
    alias: &str,
    document: &mut TaskDocument,
    report: &mut dyn Report,
) -> Result<(), Fault> {
    let (from, to) = (&task.source, &task.target);
    let source = Cluster::new(Settings::source(
        &from.brokers,
        &from.security,
        &from.properties,
        task.limits.record_bytes,
    )?)?;
    let target = Cluster::new(Settings::for_inspection(&to.brokers, &to.security)?)?;
    let originals = source.logs(|topic| task.topics.iter().any(|rule| rule.may_select(topic)))?;
    let mut indexes = HashMap::new();
    for (index, log) in originals.iter().enumerate() {
        let copy = target_of(&task.topics, &log.topic)?;
        indexes.extend(copy.map(|topic| ((topic, log.partition), index)));
    }
    let mut copies = target.logs(|topic| indexes.contains_key(&(topic.to_owned(), 0)))?;
    copies.retain(|log| indexes.contains_key(&(log.topic.clone(), log.partition)));
    report
        .progress(&format!("comparing the ends of {} partitions with their source", copies.len()));

    let own = connector.offsets.iter().filter(|(key, _)| key["cluster"] == alias);
    let stored: HashMap<_, _> = own
        .filter_map(|(key, value)| {
            Some((
                (key["topic"].as_str()?, key["partition"].as_u64()?),
                value["offset"].as_i64()? + 1,
            ))
        })
        .collect();
    let search = |log: &Log| Search {
        stored_next: stored.get(&(log.topic.as_str(), log.partition.into())).copied(),
        ..Search::default()
    };
    let mut searches: Vec<_> = originals.iter().map(search).collect();
    let tails: Vec<_> =
        copies.iter().map(|log| log.from(log.offsets.end - WINDOW_OFFSETS)).collect();
    let owners: Vec<_> = copies
        .iter()
        .filter_map(|log| indexes.get(&(log.topic.clone(), log.partition)).zip(Some(log)))
        .collect();
    target.read(&tails, |index, record| {
        if let Some((search, log)) =
            owners.get(index).and_then(|(owner, log)| searches.get_mut(**owner).zip(Some(log)))
        {
            search.copies.push(Fingerprint::of(record));
            search.remaining = log.offsets.end;
        }
        true
    })?;
    let start = |search: &Search| {
        if search.copies.0.is_empty() {
            i64::MAX
        } else {
            search.stored_next.unwrap_or(0) - WINDOW_OFFSETS
        }
    };
    let ranges: Vec<_> =
        originals.iter().zip(&searches).map(|(log, search)| log.from(start(search))).collect();
    source.read(&ranges, |index, record| {
        searches.get_mut(index).is_some_and(|it| it.examine(record.offset, Fingerprint::of(record)))
    })?;
    target.check_quiet(&copies)?;
    write_start(&originals, &searches, document, report);
    Ok(())
}

fn write_start(
    originals: &[Log],
    searches: &[Search],
    document: &mut TaskDocument,
    report: &mut dyn Report,
) {
    let mut starts = BTreeMap::<_, BTreeMap<_, _>>::new();
    for (Log { topic, partition, offsets }, search) in originals.iter().zip(searches) {
        let next = search.found_next.or(search.stored_next);
        if search.is_uncertain() && next.unwrap_or(offsets.start) < offsets.end {
            report.warn(format!(
                "topic {topic}, partition {partition}: the target's last records do not identify a position, so records from offset {} on may be copied again",
                next.unwrap_or(offsets.start)
            ));
        }
        starts.entry(topic).or_default().extend(next.map(|next| (partition, next)));
    }
    starts.retain(|_, partitions| !partitions.is_empty());
    document.set(
        "start",
        if starts.is_empty() { "earliest".into() } else { serde_json::json!({"offsets": starts}) },
    );
    document.set("existingData", "append");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn search(source: &[u64], copied: &[u64], stored_next: Option<i64>) -> (Option<i64>, bool) {
        let record = |content: &u64| Fingerprint { content: *content, timestamp: None };
        let mut search = Search {
            stored_next,
            remaining: copied.len().try_into().unwrap(),
            ..Search::default()
        };
        copied.iter().for_each(|it| search.copies.push(record(it)));
        (0..).zip(source).find(|(offset, it)| !search.examine(*offset, record(it)));
        (search.found_next, search.is_uncertain())
    }

    #[test]
    fn position_is_after_the_last_copy_whatever_offset_was_stored() {
        let source: Vec<_> = (0..200).collect();
        for stored in [None, Some(1), Some(119), Some(120)] {
            assert_eq!(search(&source, &source[..120], stored), (Some(120), false));
        }
    }

    #[test]
    fn equal_records_give_the_earliest_position_and_a_warning() {
        assert_eq!(search(&[7; 200], &[7; 120], Some(50)), (Some(50), true));
    }

    #[test]
    fn records_of_another_producer_give_no_position() {
        assert_eq!(search(&[1, 2, 3, 4], &[1, 2, 9], Some(1)), (None, true));
    }
}
