//! Continues each partition after the last record that MirrorMaker 2 copied.
//!
//! A copy does not say which offset it came from. The target's last records are therefore searched
//! for in the source, from the stored offset on. If they occur several times, the search takes the
//! first occurrence, which can repeat records but never skips any. The target's brokers may have
//! rejected a record before that occurrence, so each source record between the stored offset and
//! the occurrence must have a copy too.
//!
//! An *original* is a record in the source, and a *copy* is a record in the target.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use serde_json::{Value, json};
use tidewire_kafka::source::PartitionRange;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_kafka::{KafkaSettings, SourceRecord, Timestamp};
use tidewire_shared::documents::spec::{KafkaStart, KafkaTask, target_of};
use tidewire_shared::{Fault, counted};

use crate::cluster::{READ_TIMEOUT, REQUEST_TIMEOUT, check_quiet};
use crate::{TakeoverContext, TakeoverReport};

/// How many of the target's last records are searched for.
const WINDOW: usize = 32;
/// How many offsets are read to find `WINDOW` records among transaction markers.
const WINDOW_OFFSETS: i64 = 1_000;
/// How many records before the position are checked for a copy. MirrorMaker fails soon after a
/// rejection.
const UNCONFIRMED_MAX: usize = 200_000;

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

/// The last [`WINDOW`] records that were read from a partition, oldest first.
#[derive(Debug, Default)]
struct Window(VecDeque<Fingerprint>);

impl Window {
    fn push(&mut self, record: Fingerprint) {
        if self.0.len() == WINDOW {
            self.0.pop_front();
        }
        self.0.push_back(record);
    }

    /// Whether the last records equal the last records of `other`, once its final `shift` records
    /// are left out. Only as many are compared as both have.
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
    /// The source offset that follows MirrorMaker's stored offset.
    stored_next: Option<i64>,
    /// The last records of the target partition.
    copies: Window,
    /// The source records that were examined last.
    originals: Window,
    /// How many more source records to examine. It starts at the target's end offset, because the
    /// target cannot have received more records than that.
    remaining: i64,
    /// The source offset that follows the original of the target's last record, once it is found.
    found_next: Option<i64>,
    /// The last originals after the stored offset, with their offsets.
    unconfirmed: VecDeque<(i64, Fingerprint)>,
    /// The offset of the first record in `unconfirmed` that has no copy.
    gap: Option<i64>,
    /// The first original that is known to have been written after MirrorMaker had started.
    first_while_running: Option<i64>,
}

impl Search {
    /// Adds the next source record, and sets `found_next` if the source records so far end with the
    /// target's last records. Returns whether more records are needed.
    fn examine(&mut self, offset: i64, record: Fingerprint) -> bool {
        self.originals.push(record);
        // The last copy cannot come from before the stored offset. Earlier records only fill the
        // window.
        if Some(offset + 1) < self.stored_next {
            return true;
        }
        if Some(offset) >= self.stored_next {
            if self.unconfirmed.len() == UNCONFIRMED_MAX {
                self.unconfirmed.pop_front();
            }
            self.unconfirmed.push_back((offset, record));
        }
        // Retention may have removed the first originals, so that only part of the window can be
        // compared. Such a match proves little, so accept it only if the record has a producer's
        // timestamp.
        let is_complete =
            self.originals.0.len() >= self.copies.0.len() || record.timestamp.is_some();
        if is_complete && self.originals.ends_like(&self.copies, 0) {
            self.found_next = Some(offset + 1);
        }
        self.remaining -= 1;
        self.found_next.is_none() && self.remaining >= 0
    }

    /// Returns the part of the source partition `log` in which to search for the last copies.
    fn originals_to_read(&self, log: &PartitionRange) -> PartitionRange {
        if self.copies.0.is_empty() {
            // There is nothing to search for, so the range is empty.
            log.from(i64::MAX)
        } else {
            log.from(self.stored_next.unwrap_or(0) - WINDOW_OFFSETS)
        }
    }

    /// Returns the part of the target partition `log` that may have copies of `unconfirmed`.
    fn copies_to_read(&self, log: &PartitionRange) -> PartitionRange {
        let offsets =
            self.found_next.zip(self.unconfirmed.front()).map(|(next, (first, _))| next - first);
        // Each copy may be followed by a transaction marker.
        log.from(offsets.map_or(i64::MAX, |offsets| log.offsets.end - 2 * offsets - WINDOW_OFFSETS))
    }

    /// Looks for the unconfirmed originals, in order, among the target's last `copies`, and sets
    /// `gap`. With `may_start_later`, the originals before the first copied one do not count.
    fn confirm(&mut self, copies: &[Fingerprint], may_start_later: bool) {
        let contents: HashSet<_> = copies.iter().map(|copy| copy.content).collect();
        let originals = self.unconfirmed.iter();
        let mut originals = originals
            .skip_while(|(_, record)| may_start_later && !contents.contains(&record.content));
        // `any` consumes the copies up to its match, so the next original must have a later copy.
        let mut copies = copies.iter();
        let gap = originals.find(|(_, original)| !copies.any(|copy| copy.matches(*original)));
        self.gap = gap.map(|(offset, _)| *offset);
    }

    /// Whether records may be copied a second time.
    fn is_uncertain(&self) -> bool {
        !self.copies.0.is_empty() && (self.found_next.is_none() || self.copies.repeats())
    }
}

/// Writes the offset at which each partition continues into the document. `alias` is MirrorMaker's
/// name for the source cluster.
pub(crate) fn take_over(
    task: &KafkaTask,
    alias: &str,
    takeover: TakeoverContext<'_>,
) -> Result<(), Fault> {
    let TakeoverContext { offsets, is_dry_run, document, report, .. } = takeover;
    let from = &task.source;
    let to = &task.target;
    let source = KafkaAdmin::new(&KafkaSettings::source(
        &from.brokers,
        &from.security,
        &from.properties,
        task.limits.record_bytes,
    )?)?;
    let target = KafkaAdmin::new(&KafkaSettings::for_inspection(&to.brokers, &to.security)?)?;
    let originals = source.ranges(|topic| task.topics.iter().any(|rule| rule.may_select(topic)))?;
    // Each source partition has one search, at the same index. Look it up by the topic and the
    // partition of the copy.
    let mut search_index_by_target = HashMap::new();
    for (index, log) in originals.iter().enumerate() {
        let copy = target_of(&task.topics, &log.topic)?;
        search_index_by_target.extend(copy.map(|topic| ((topic, log.partition), index)));
    }
    let mut copies =
        target.ranges(|topic| search_index_by_target.contains_key(&(topic.to_owned(), 0)))?;
    copies.retain(|log| search_index_by_target.contains_key(&(log.topic.clone(), log.partition)));
    report.progress(&format!(
        "comparing the ends of {} with the source",
        counted(copies.len(), "partition")
    ));

    let mut searches = begin_searches(&originals, &offsets, alias);
    let search_indexes: Vec<_> = copies
        .iter()
        .map(|log| search_index_by_target[&(log.topic.clone(), log.partition)])
        .collect();
    let tails: Vec<_> =
        copies.iter().map(|log| log.from(log.offsets.end - WINDOW_OFFSETS)).collect();
    target.read(&tails, READ_TIMEOUT, |index, record| {
        let search = &mut searches[search_indexes[index]];
        search.copies.push(Fingerprint::of(record));
        search.remaining = copies[index].offsets.end;
        Ok(true)
    })?;
    let ranges: Vec<_> = originals
        .iter()
        .zip(&searches)
        .map(|(log, search)| search.originals_to_read(log))
        .collect();
    source.read(&ranges, READ_TIMEOUT, |index, record| {
        Ok(searches[index].examine(record.offset, Fingerprint::of(record)))
    })?;
    let is_latest = task.start == KafkaStart::Latest;
    find_gaps(&target, &copies, &search_indexes, &mut searches, is_latest)?;
    if is_latest {
        find_records_while_running(&source, &originals, &mut searches)?;
    }
    if !is_dry_run {
        check_quiet(&target, &copies)?;
    }

    let mut starts = BTreeMap::<_, BTreeMap<_, _>>::new();
    for (log, search) in originals.iter().zip(&searches) {
        if let Some(next) = search.start(log, is_latest, report) {
            starts.entry(&log.topic).or_default().insert(log.partition, next);
        }
    }
    document.set(
        "start",
        if starts.is_empty() { json!("earliest") } else { json!({"offsets": starts}) },
    );
    document.set("existingData", "append");
    Ok(())
}

/// Begins a search in each of `originals`, at the offset that is stored for the source cluster
/// `alias`.
fn begin_searches(
    originals: &[PartitionRange],
    offsets: &[(Value, Value)],
    alias: &str,
) -> Vec<Search> {
    let of_cluster = offsets.iter().filter(|(key, _)| key["cluster"] == alias);
    let stored: HashMap<_, _> = of_cluster
        .filter_map(|(key, value)| {
            let partition = (key["topic"].as_str()?, key["partition"].as_u64()?);
            Some((partition, value["offset"].as_i64()? + 1))
        })
        .collect();
    originals
        .iter()
        .map(|log| Search {
            stored_next: stored.get(&(log.topic.as_str(), log.partition.into())).copied(),
            ..Search::default()
        })
        .collect()
}

/// Sets `first_while_running` of each search, by the time of the oldest known copy. MirrorMaker
/// skips only the records that a partition had when MirrorMaker started, and it started before each
/// record that it copied.
fn find_records_while_running(
    source: &KafkaAdmin,
    originals: &[PartitionRange],
    searches: &mut [Search],
) -> Result<(), Fault> {
    let copies = searches
        .iter()
        .filter(|search| search.found_next.is_some())
        .flat_map(|search| &search.copies.0);
    let Some(since) = copies.filter_map(|copy| copy.timestamp).min() else { return Ok(()) };
    let times: Vec<_> = originals.iter().map(|log| (&*log.topic, log.partition, since)).collect();
    let offsets = source.offsets_for_times(&times, REQUEST_TIMEOUT)?;
    for ((search, log), offset) in searches.iter_mut().zip(originals).zip(offsets) {
        search.first_while_running = Some(offset?.unwrap_or(log.offsets.end));
    }
    Ok(())
}

/// Checks that each original up to the found position has a copy. `search_indexes[i]` is the index
/// in `searches` for the target partition `copies[i]`.
fn find_gaps(
    target: &KafkaAdmin,
    copies: &[PartitionRange],
    search_indexes: &[usize],
    searches: &mut [Search],
    is_latest: bool,
) -> Result<(), Fault> {
    let ranges: Vec<_> = copies
        .iter()
        .zip(search_indexes)
        .map(|(log, search_index)| searches[*search_index].copies_to_read(log))
        .collect();
    let mut found = vec![Vec::new(); ranges.len()];
    target.read(&ranges, READ_TIMEOUT, |index, record| {
        found[index].push(Fingerprint::of(record));
        Ok(true)
    })?;
    for ((log, search_index), found) in copies.iter().zip(search_indexes).zip(found) {
        let search = &mut searches[*search_index];
        if search.found_next.is_some() {
            // Without a stored offset, the first originals may rightly lack a copy. MirrorMaker may
            // have started at the latest offset, or retention may have removed their copies.
            let may_start_later =
                search.stored_next.is_none() && (is_latest || log.offsets.start > 0);
            search.confirm(&found, may_start_later);
        }
    }
    Ok(())
}

impl Search {
    /// Returns the offset at which the task starts in `log`, or `None` to start at the earliest
    /// offset.
    fn start(
        &self,
        log: &PartitionRange,
        is_latest: bool,
        report: &mut dyn TakeoverReport,
    ) -> Option<i64> {
        let PartitionRange { topic, partition, offsets } = log;
        let mut warn =
            |text: String| report.warn(format!("topic {topic}, partition {partition}: {text}"));

        // Without a usable offset, start where `auto.offset.reset` would make MirrorMaker start.
        let reset = is_latest.then_some(offsets.end);
        let next = match self.gap.or(self.found_next).or(self.stored_next) {
            Some(next) if !(offsets.start..=offsets.end).contains(&next) => {
                let instead = reset.unwrap_or(offsets.start);
                warn(format!(
                    "the source no longer has the stored offset {next}, so the task starts at {instead}"
                ));
                return reset;
            }
            None if self.copies.0.is_empty() => {
                if is_latest && self.first_while_running.is_none() && !offsets.is_empty() {
                    warn(format!(
                        "no record has a copy, so the task skips those before offset {}, as auto.offset.reset says",
                        offsets.end
                    ));
                }
                return self.first_while_running.or(reset);
            }
            next => next,
        };

        let first = next.unwrap_or(offsets.start);
        if self.gap.is_some() {
            warn(format!(
                "the record at offset {first} has no copy, so the task starts there, and the later ones are copied again"
            ));
        } else if self.is_uncertain() && first < offsets.end {
            warn(format!(
                "the target's last records do not identify a position, so records from offset {first} on may be copied again"
            ));
        }
        next
    }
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

    impl TakeoverReport for Vec<String> {
        fn progress(&mut self, _: &str) {}

        fn warn(&mut self, text: String) {
            self.push(text);
        }
    }

    #[test]
    fn first_record_without_a_copy_is_a_gap() {
        let record = |content: u64| Fingerprint { content, timestamp: None };
        let unconfirmed =
            (10..20).map(|offset: i64| (offset, record(offset.unsigned_abs()))).collect();
        let mut search = Search { unconfirmed, ..Search::default() };
        let mut gap = |copies: &[u64], may_start_later| {
            search
                .confirm(&copies.iter().copied().map(record).collect::<Vec<_>>(), may_start_later);
            search.gap
        };
        assert_eq!(gap(&[9, 10, 11, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19], false), None);
        assert_eq!(gap(&[9, 10, 11, 13, 14, 15, 16, 17, 18, 19], false), Some(12));
        assert_eq!(gap(&[17, 18, 19], false), Some(10));
        assert_eq!(gap(&[17, 18, 19], true), None);
    }

    #[test]
    fn partition_without_a_usable_offset_starts_where_mirrormaker_would() {
        let log = PartitionRange { topic: "t".into(), partition: 0, offsets: 50..80 };
        let start = |stored_next, is_latest| {
            let mut warnings = Vec::new();
            let search = Search { stored_next, ..Search::default() };
            (search.start(&log, is_latest, &mut warnings), warnings.len())
        };
        assert_eq!([start(None, false), start(None, true)], [(None, 0), (Some(80), 1)]);
        let idle = Search { first_while_running: Some(78), ..Search::default() };
        assert_eq!(idle.start(&log, true, &mut Vec::new()), Some(78));
        assert_eq!([start(Some(10), false), start(Some(10), true)], [(None, 1), (Some(80), 1)]);
        assert_eq!(start(Some(60), true), (Some(60), 0));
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
