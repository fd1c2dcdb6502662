//! Translates the offsets of many consumer groups from one cluster to another. Reads a partition's
//! records only if its offset map alone does not determine the result.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use tidewire_copy::compare::CommittedLog;
use tidewire_copy::offset_map::{RangeLog, Translator};
use tidewire_copy::{ConsumerGroup, GroupPartition, LogRecord, PartitionKey};
use tidewire_kafka::IsolationLevel;
use tidewire_kafka::topics::OffsetSpec;
use tidewire_shared::{Fault, FaultKind, OffsetMap};

use super::{REQUEST_TIMEOUT, in_parallel};
use crate::copy::clients::ClusterClient;
use crate::copy::maps::PartitionMaps;
use crate::copy::partition_log::{ClusterReader, ReadProgress};

/// The number of threads that translate offsets. Each may open two consumers, and hold a span of
/// each log in memory.
const THREADS: usize = 4;

/// The offsets to translate in one partition, and their results.
pub(in crate::copy) struct OffsetLookup<'a, T> {
    /// The partition that `offsets` belong to. `map` translates them to the partition with the same
    /// number in `to_topic`.
    pub(in crate::copy) from: PartitionKey,
    pub(in crate::copy) to_topic: &'a str,
    pub(in crate::copy) map: &'a OffsetMap,
    pub(in crate::copy) offsets: BTreeSet<i64>,
    /// The start and end offsets of `from`. [`TranslationClusters::fetch_bounds`] fills them in.
    pub(in crate::copy) from_bounds: Option<Range<i64>>,
    /// The start and end offsets of the partition in `to_topic`, likewise.
    pub(in crate::copy) to_bounds: Option<Range<i64>>,
    pub(in crate::copy) results: Result<BTreeMap<i64, T>, Fault>,
}

impl<'a, T> OffsetLookup<'a, T> {
    pub(in crate::copy) fn new(from: PartitionKey, to_topic: &'a str, map: &'a OffsetMap) -> Self {
        Self {
            from,
            to_topic,
            map,
            offsets: BTreeSet::new(),
            from_bounds: None,
            to_bounds: None,
            results: Ok(BTreeMap::new()),
        }
    }

    /// Returns the topic that the offsets belong to.
    pub(in crate::copy) fn topic(&self) -> &str {
        &self.from.0
    }

    /// Returns the partition number, which is the same in both topics.
    pub(in crate::copy) fn partition(&self) -> u32 {
        self.from.1
    }
}

/// The two clusters of a translation: offsets in `from` become offsets in `to`. `from` is `None` if
/// that cluster is lost.
#[derive(Clone, Copy)]
pub(in crate::copy) struct TranslationClusters<'a> {
    pub(in crate::copy) from: Option<&'a ClusterClient>,
    pub(in crate::copy) to: &'a ClusterClient,
}

impl TranslationClusters<'_> {
    /// Fetches the start and end offsets of each lookup's two partitions. If a partition's offsets
    /// cannot be fetched, the error becomes the lookup's result.
    pub(in crate::copy) fn fetch_bounds<T>(
        self,
        lookups: &mut [OffsetLookup<'_, T>],
    ) -> Result<(), Fault> {
        if let Some(from) = self.from {
            let names: Vec<_> =
                lookups.iter().map(|lookup| (lookup.topic(), lookup.partition())).collect();
            let fetched = log_bounds(from, &names)?;
            for (lookup, bounds) in lookups.iter_mut().zip(fetched) {
                match bounds {
                    Ok(bounds) => lookup.from_bounds = Some(bounds),
                    Err(fault) => lookup.results = Err(fault),
                }
            }
        }

        let names: Vec<_> =
            lookups.iter().map(|lookup| (lookup.to_topic, lookup.partition())).collect();
        let fetched = log_bounds(self.to, &names)?;
        for (lookup, bounds) in lookups.iter_mut().zip(fetched) {
            match bounds {
                Ok(bounds) => lookup.to_bounds = Some(bounds),
                Err(fault) => lookup.results = Err(fault),
            }
        }
        Ok(())
    }

    /// Runs `translate` for each offset that has no result yet, and stores the result in its
    /// lookup.
    pub(in crate::copy) fn run<T: Send>(
        self,
        lookups: &mut [OffsetLookup<'_, T>],
        is_cancelled: &(dyn Fn() -> bool + Sync),
        translate: impl Fn(&mut Translator<'_, ClusterLog<'_>>, &PartitionKey, i64) -> Result<T, Fault>
        + Sync,
    ) {
        let progress = |_| if is_cancelled() { Err(out_of_time()) } else { Ok(()) };

        in_parallel(lookups, THREADS, |lookups| {
            // The log of a lost cluster has no bounds and is never read, so any client serves.
            let mut from_log = ClusterLog::new(self.from.unwrap_or(self.to), &progress);
            let mut to_log = ClusterLog::new(self.to, &progress);
            for lookup in lookups {
                let to = (lookup.to_topic.to_owned(), lookup.partition());
                let OffsetLookup { from, map, offsets, from_bounds, to_bounds, results, .. } =
                    lookup;
                let Ok(translated) = results else { continue };
                from_log.select(from.clone(), from_bounds.clone());
                to_log.select(to, to_bounds.clone());
                let mut translator = Translator::new(map, from_log, to_log);

                let outcome = offsets
                    .iter()
                    .filter(|offset| !translated.contains_key(offset))
                    .map(|offset| Ok((*offset, translate(&mut translator, from, *offset)?)))
                    .collect::<Result<Vec<_>, Fault>>();
                match outcome {
                    Ok(new) => translated.extend(new),
                    Err(fault) => *results = Err(fault),
                }
                (from_log, to_log) = translator.into_logs();
            }
        });
    }
}

/// Fetches the log start offset and the high watermark of each partition, in the given order.
fn log_bounds(
    cluster: &ClusterClient,
    partitions: &[(&str, u32)],
) -> Result<Vec<Result<Range<i64>, Fault>>, Fault> {
    let latest = OffsetSpec::Latest(IsolationLevel::Uncommitted);
    let starts = cluster.topics.offsets(partitions, OffsetSpec::Earliest, REQUEST_TIMEOUT)?;
    let ends = cluster.topics.offsets(partitions, latest, REQUEST_TIMEOUT)?;
    Ok(starts.into_iter().zip(ends).map(|(start, end)| Ok(start?..end?)).collect())
}

fn out_of_time() -> Fault {
    Fault::new(FaultKind::TargetBusy, "consumer groups", "could not all be translated in time")
        .remedy("try again")
}

/// Reads records from the currently selected partition of a cluster. Connects only when it has to
/// read.
pub(in crate::copy) struct ClusterLog<'a> {
    cluster: &'a ClusterClient,
    reader: ClusterReader<'a>,
    at: PartitionKey,
    bounds: Option<Range<i64>>,
    /// Caches the last read that returned more than one record, because the offsets of several
    /// groups often lie between the same two points of the offset map.
    last_read: Option<(Range<i64>, usize, Vec<LogRecord>)>,
}

impl<'a> ClusterLog<'a> {
    fn new(cluster: &'a ClusterClient, progress: ReadProgress<'a>) -> Self {
        let reader = ClusterReader::new(&cluster.settings, progress);
        Self { cluster, reader, at: PartitionKey::default(), bounds: None, last_read: None }
    }

    fn select(&mut self, at: PartitionKey, bounds: Option<Range<i64>>) {
        self.at = at;
        self.bounds = bounds;
        self.last_read = None;
    }
}

impl RangeLog for ClusterLog<'_> {
    fn offsets(&self) -> Option<Range<i64>> {
        self.bounds.clone()
    }

    fn read(&mut self, offsets: Range<i64>, limit: usize) -> Result<Vec<LogRecord>, Fault> {
        if let Some((last, last_limit, records)) = &self.last_read
            && (last, *last_limit) == (&offsets, limit)
        {
            return Ok(records.clone());
        }
        let (topic, partition) = &self.at;
        let mut log = self.reader.open((topic.as_str(), *partition), offsets.clone())?;
        let records = std::iter::from_fn(|| log.read().transpose())
            .take(limit)
            .collect::<Result<Vec<_>, _>>()?;
        if records.len() > 1 {
            self.last_read = Some((offsets, limit, records.clone()));
        }
        Ok(records)
    }

    fn offset_at(&mut self, millis: i64) -> Result<Option<i64>, Fault> {
        let (topic, partition) = &self.at;
        let at = [(topic.as_str(), *partition, millis)];
        self.cluster.topics.offsets_for_times(&at, REQUEST_TIMEOUT)?.remove(0)
    }
}

/// Returns a lookup for each partition in which a group has an offset and is synchronized.
pub(in crate::copy) fn lookups_for<'m, T>(
    groups: &[ConsumerGroup],
    maps: &'m PartitionMaps,
) -> Vec<OffsetLookup<'m, T>> {
    let mut lookups = BTreeMap::new();
    for (at, offsets) in
        groups.iter().filter(|group| group.is_synchronized).flat_map(|group| &group.partitions)
    {
        let Some((at, partition)) = maps.get_key_value(at) else { continue };
        let lookup = lookups.entry(at).or_insert_with(|| {
            OffsetLookup::new(at.clone(), &partition.target_topic, &partition.map)
        });
        lookup.offsets.extend(offsets.source.as_ref().map(|commit| commit.offset));
    }
    lookups.into_values().collect()
}

/// Passes the result for each source offset of the synchronized groups to `accept`. Partitions
/// without a result are removed from the groups. Returns the first error of such a partition.
pub(in crate::copy) fn distribute<T>(
    groups: &mut [ConsumerGroup],
    lookups: &[OffsetLookup<'_, T>],
    accept: impl Fn(&mut GroupPartition, &T),
) -> Option<Fault> {
    let by_partition: BTreeMap<_, _> =
        lookups.iter().map(|lookup| (&lookup.from, lookup)).collect();
    for group in groups.iter_mut().filter(|group| group.is_synchronized) {
        group.partitions.retain(|at, offsets| {
            let Some(OffsetLookup { results: Ok(results), from_bounds, .. }) = by_partition.get(at)
            else {
                return false;
            };
            if let Some(result) =
                offsets.source.as_ref().and_then(|commit| results.get(&commit.offset))
            {
                accept(offsets, result);
            }
            // Skip the partition if the group's source offset has vanished and the source now ends
            // before the offset that was last translated. That suggests a recreated source topic:
            // Kafka deletes a group's offsets together with their topic, so the missing offset does
            // not mean that the group wants to read the target topic again.
            let source_end = from_bounds.as_ref().map(|bounds| bounds.end);
            !offsets.is_orphaned()
                || offsets.own_commit().map(|commit| commit.source_offset) <= source_end
        });
    }
    lookups.iter().find_map(|lookup| lookup.results.as_ref().err().cloned())
}
