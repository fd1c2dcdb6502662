//! Translates a consumer group's offsets by searching the target topics for the first source
//! records that it has not consumed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidewire_kafka::source::scan;
use tidewire_kafka::topics::OffsetSpec;
use tidewire_kafka::{Isolation, Item, SourcePartition, SourceRecord, Timestamp};
use tidewire_node_core::copy::{RecordFingerprint, TranslationBounds, UnreadSample};
use tidewire_shared::Fault;

use super::{PartitionPair, REQUEST_TIMEOUT};
use crate::copy::clients::ClusterClient;

/// Time limit for reading from one cluster. An unfinished search continues at the next poll.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Finds the target offsets that correspond to source offsets.
pub(crate) struct OffsetSearch {
    pub(crate) source: ClusterClient,
    pub(crate) target: ClusterClient,
    /// Whether `target` holds the originals. Only the very first unread record may match then: if its
    /// timestamp was replaced, a match of a later one would skip it.
    is_reversed: bool,
}

/// The offset below which each source partition has been copied, by topic and partition.
pub(crate) type Durable = BTreeMap<(String, u32), i64>;

/// The offset bounds of each partition in which some group has a committed offset.
pub(super) type PartitionBounds<'l> = BTreeMap<PartitionPair<'l>, TranslationBounds>;

/// A group offset that can only be translated by searching the target partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct SearchRequest<'l> {
    pub(super) at: PartitionPair<'l>,
    /// The group's source offset when the search began.
    pub(super) group: i64,
    pub(super) bounds: TranslationBounds,
    /// A lower bound on the target offset of any record that the group has not consumed.
    pub(super) floor: i64,
    /// The target offset up to which the partition has been searched.
    pub(super) searched: i64,
}

/// The point from which an unfinished search resumes.
#[derive(Clone, Copy, Debug)]
pub(super) struct SearchProgress {
    /// The group's source offset when the search began.
    pub(super) group: i64,
    /// No matching record precedes this target offset.
    pub(super) until: i64,
}

/// The result of searching one partition.
#[derive(Clone, Copy, Debug)]
pub(super) enum SearchOutcome {
    /// The target offset at which the group resumes.
    Found(i64),
    /// A target offset that skips nothing, but may precede records that the group has consumed.
    Earlier(i64),
    /// The group's next record has not been copied yet, or the search has not reached it.
    Pending(SearchProgress),
    /// The offset cannot be translated, for the given reason.
    Untranslatable(&'static str),
}

const DELETED: &str = "the group's next record was deleted at the source before it was consumed";
const RESTAMPED: &str = "the target topic uses LogAppendTime, so offsets can be translated only while the group has \
     no lag on the source";

/// The state of the search in one partition.
struct PartitionSearch<'o, 'l> {
    request: &'o SearchRequest<'l>,
    unread: UnreadSample,
    /// Whether the group has consumed the whole partition, and all of it is copied.
    is_drained: bool,
    outcome: SearchOutcome,
}

impl OffsetSearch {
    pub(crate) fn new(source: ClusterClient, target: ClusterClient) -> Self {
        Self { source, target, is_reversed: false }
    }

    /// Returns the search for the source offsets that correspond to target offsets.
    pub(super) fn reversed(&self) -> Self {
        Self { source: self.target.clone(), target: self.source.clone(), is_reversed: true }
    }

    /// Fetches the offset bounds of partitions, omitting those for which either cluster returns none.
    pub(super) fn fetch_bounds<'l>(
        &self,
        partitions: &BTreeSet<PartitionPair<'l>>,
        durable: &Durable,
    ) -> Result<PartitionBounds<'l>, Fault> {
        let fetch = |cluster: &ClusterClient, name: fn(&PartitionPair<'l>) -> &'l str, spec| {
            let names: Vec<_> = partitions.iter().map(|at| (name(at), at.partition)).collect();
            let offsets = cluster.topics.offsets(&names, spec, REQUEST_TIMEOUT)?.into_iter();
            Ok::<Vec<_>, Fault>(offsets.map(|offset| offset.ok().flatten()).collect())
        };
        let on_target = |spec| fetch(&self.target, |at| at.target_topic, spec);
        let committed = OffsetSpec::Latest(Isolation::Committed);
        let lows = on_target(OffsetSpec::Earliest)?;
        let highs = on_target(OffsetSpec::Latest(Isolation::Uncommitted))?;
        let target_ends = on_target(committed)?;
        let source_ends = fetch(&self.source, |at| at.topic, committed)?;
        let bounds = partitions.iter().enumerate().filter_map(|(index, at)| {
            let (durable, low, high) = (*durable.get(&at.key())?, lows[index]?, highs[index]?);
            let (target_end, source_end) = (target_ends[index]?, source_ends[index]?);
            Some((*at, TranslationBounds { durable, low, high, target_end, source_end }))
        });
        Ok(bounds.collect())
    }

    /// Searches all partitions of one group concurrently, until cancelled. Omits partitions that
    /// could not be read from the source in time.
    pub(super) fn run<'o, 'l>(
        &self,
        request: &'o [SearchRequest<'l>],
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Vec<(&'o SearchRequest<'l>, SearchOutcome)>, Fault> {
        if request.is_empty() {
            return Ok(Vec::new());
        }
        let mut search = self.read_unconsumed(request, is_cancelled)?;
        self.find(&mut search, is_cancelled)?;
        let drained: Vec<_> = search.iter_mut().filter(|it| it.is_drained).collect();
        let requests: Vec<_> = drained.iter().map(|it| it.request).collect();
        for (search, end) in drained.into_iter().zip(self.find_ends(&requests, is_cancelled)?) {
            search.outcome = end.unwrap_or(search.outcome);
        }
        Ok(search.into_iter().map(|search| (search.request, search.outcome)).collect())
    }

    /// Reads the group's first unconsumed records from each source partition.
    fn read_unconsumed<'o, 'l>(
        &self,
        request: &'o [SearchRequest<'l>],
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Vec<PartitionSearch<'o, 'l>>, Fault> {
        let names: Vec<(&str, u32)> =
            request.iter().map(|it| (it.at.topic, it.at.partition)).collect();
        let lows = self.source.topics.offsets(&names, OffsetSpec::Earliest, REQUEST_TIMEOUT)?;
        let mut search = Vec::with_capacity(request.len());
        for (request, low) in request.iter().zip(lows) {
            let outcome = match low?.is_some_and(|low| request.group < low) {
                true => SearchOutcome::Untranslatable(DELETED),
                false => SearchOutcome::Pending(request.progress(request.searched)),
            };
            search.push(PartitionSearch {
                request,
                unread: UnreadSample::default(),
                is_drained: false,
                outcome,
            });
        }
        let from = search.iter().enumerate().filter(|(_, search)| search.is_pending());
        let from = from.map(|(number, search)| {
            let SearchRequest { at, group, .. } = search.request;
            (number, SourcePartition::new(at.topic, at.partition, *group))
        });
        let (numbers, from): (Vec<usize>, Vec<_>) = from.unzip();
        let source = &self.source.settings;
        let read = scan(source, &from, READ_TIMEOUT, is_cancelled, |position, item| {
            let PartitionSearch { request, unread, is_drained, .. } =
                &mut search[numbers[position]];
            match item {
                // Stop at the known end offset, because a busy partition never reports its end.
                Item::Record(record) => {
                    unread.push(record.offset, fingerprint(&record), size(&record))
                        && !self.is_reversed
                        && record.offset + 1 < request.bounds.source_end
                }
                Item::EndOfPartition { offset, .. } => {
                    *is_drained = unread.is_empty() && request.bounds.is_drained(offset);
                    false
                }
            }
        })?;
        let read: BTreeSet<usize> = read.into_iter().map(|position| numbers[position]).collect();
        let known = |(number, search): &(usize, PartitionSearch<'_, '_>)| {
            read.contains(number) || !search.is_pending()
        };
        Ok((0..).zip(search).filter(known).map(|(_, search)| search).collect())
    }

    /// Searches each target partition for the first record that the group has not consumed.
    fn find(
        &self,
        search: &mut [PartitionSearch<'_, '_>],
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<(), Fault> {
        let mut search: Vec<_> = search
            .iter_mut()
            .filter(|search| search.is_pending() && !search.unread.is_empty())
            .collect();
        // Start 1 ms early: the broker's time index may point past the first of several records
        // with the same timestamp.
        let times: Vec<(&str, u32, i64)> = (search.iter())
            .map(|PartitionSearch { request: SearchRequest { at, .. }, unread, .. }| {
                (
                    at.target_topic,
                    at.partition,
                    unread.oldest_timestamp().map_or(0, |since| since - 1),
                )
            })
            .collect();
        let by_timestamp = self.target.topics.offsets_for_times(&times, REQUEST_TIMEOUT)?;
        let mut from = Vec::with_capacity(search.len());
        for (PartitionSearch { request, unread, .. }, by_timestamp) in
            search.iter().zip(by_timestamp)
        {
            let by_timestamp = match unread.oldest_timestamp() {
                Some(_) => by_timestamp?.unwrap_or(request.bounds.target_end),
                None => request.bounds.low,
            };
            let start = by_timestamp.max(request.floor).max(request.searched);
            from.push(SourcePartition::new(request.at.target_topic, request.at.partition, start));
        }
        scan(&self.target.settings, &from, READ_TIMEOUT, is_cancelled, |position, item| {
            let PartitionSearch { request, unread, outcome, .. } = &mut *search[position];
            let (until, is_end) = match item {
                Item::Record(SourceRecord { timestamp: Timestamp::LogAppend(_), .. })
                    if !self.is_reversed =>
                {
                    *outcome = SearchOutcome::Untranslatable(RESTAMPED);
                    return false;
                }
                Item::Record(record) if unread.contains(fingerprint(&record)) => {
                    *outcome = SearchOutcome::Found(record.offset);
                    return false;
                }
                Item::Record(record) => (record.offset + 1, false),
                Item::EndOfPartition { offset, .. } => (offset, true),
            };
            // Records beyond this end offset were written later and are searched at the next poll.
            let all = until >= request.bounds.high;
            *outcome = match all && unread.are_copied(request.bounds.durable) {
                // None of the records is in the target, so fall back to the safe lower bound.
                true => request.fallback(request.floor),
                false => SearchOutcome::Pending(request.progress(until)),
            };
            !all && !is_end
        })?;
        Ok(())
    }
}

impl SearchRequest<'_> {
    /// Returns the outcome for a lower bound of the group's offset.
    pub(super) fn fallback(&self, offset: i64) -> SearchOutcome {
        // Nothing can be read again if no record follows.
        match offset >= self.bounds.target_end {
            true => SearchOutcome::Found(offset),
            false => SearchOutcome::Earlier(offset),
        }
    }

    fn progress(&self, until: i64) -> SearchProgress {
        SearchProgress { group: self.group, until }
    }
}

impl PartitionSearch<'_, '_> {
    fn is_pending(&self) -> bool {
        matches!(self.outcome, SearchOutcome::Pending(_))
    }
}

pub(crate) fn fingerprint(record: &SourceRecord<'_>) -> RecordFingerprint {
    RecordFingerprint::new(
        record.timestamp.millis(),
        record.key,
        record.value,
        record.headers.iter(),
    )
}

fn size(record: &SourceRecord<'_>) -> usize {
    record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len)
}
