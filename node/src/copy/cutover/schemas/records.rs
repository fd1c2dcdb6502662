//! Reads as many whole topics as a cutover has time for, to find every schema that their records
//! name.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidewire_kafka::source::PartitionRange;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_registry::SampledTopic;
use tidewire_shared::Fault;

use crate::copy::inspection::InspectedTask;
use crate::copy::maps::{PartitionMaps, copied_range};

/// The most offsets that one step reads in both clusters together. The number is limited because
/// the user's clients are stopped during the step.
const OFFSETS_MAX: i64 = 400_000;
/// The time for reading the records of one cluster.
const READ_TIMEOUT: Duration = Duration::from_secs(15);

/// The offsets to read in one cluster, each with the index of its topic.
type Ranges = Vec<(usize, PartitionRange)>;

/// Adds all records of the smallest topics to their samples. Returns the source names of the other
/// topics.
pub(super) fn read_all(
    task: &InspectedTask,
    maps: &PartitionMaps,
    topics: &mut [SampledTopic],
) -> Result<Vec<String>, Fault> {
    let originals =
        retained_ranges(&task.source.topics, topics.iter().map(|topic| topic.source.as_str()))?;
    // Also read the target, which may have copies of records that the source has deleted. Read only
    // the copied range, because other producers may have written before or after it.
    let mut copies =
        retained_ranges(&task.target.topics, topics.iter().map(|topic| topic.target.as_str()))?;
    for (topic, PartitionRange { partition, offsets, .. }) in &mut copies {
        let mapped = maps.get(&(topics[*topic].source.clone(), *partition));
        let copied = mapped.and_then(|mapped| copied_range(&mapped.map)).unwrap_or_default();
        *offsets = offsets.start.max(copied.start)..offsets.end.min(copied.end);
    }

    let mut sizes = vec![0; topics.len()];
    for (topic, range) in originals.iter().chain(&copies) {
        sizes[*topic] += (range.offsets.end - range.offsets.start).max(0);
    }
    let mut unread = beyond_limit(&sizes);

    for (cluster, ranges) in [(&task.source.topics, originals), (&task.target.topics, copies)] {
        let (owners, ranges): (Vec<_>, Vec<_>) = ranges
            .into_iter()
            .filter(|(topic, range)| !unread.contains(topic) && !range.offsets.is_empty())
            .unzip();
        let result = cluster.read(&ranges, READ_TIMEOUT, |index, record| {
            topics[owners[index]].sample.add([record.key, record.value], record.headers.iter());
            Ok(true)
        });
        if let Err(fault) = result {
            tracing::info!(%fault, "the cutover cannot read all records to find their schemas");
            unread.extend(owners);
        }
    }
    Ok(unread.into_iter().map(|topic| topics[topic].source.clone()).collect())
}

/// Returns the offsets of all partitions of these topics, each with the index of its topic in
/// `names`.
fn retained_ranges<'n>(
    cluster: &KafkaAdmin,
    names: impl Iterator<Item = &'n str>,
) -> Result<Ranges, Fault> {
    let indexes: BTreeMap<_, _> = names.zip(0..).collect();
    let ranges = cluster.ranges(|topic| indexes.contains_key(topic))?;
    Ok(ranges.into_iter().map(|range| (indexes[range.topic.as_str()], range)).collect())
}

/// Returns the indexes of the largest topics, without which the others fit [`OFFSETS_MAX`].
fn beyond_limit(sizes: &[i64]) -> BTreeSet<usize> {
    let mut by_size: Vec<_> = (0..sizes.len()).collect();
    by_size.sort_by_key(|topic| sizes[*topic]);

    let mut total = 0;
    let mut beyond = BTreeSet::new();
    for topic in by_size {
        total += sizes[topic];
        if total > OFFSETS_MAX {
            beyond.insert(topic);
        }
    }
    beyond
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_topic_does_not_keep_small_ones_from_being_read() {
        assert_eq!(beyond_limit(&[OFFSETS_MAX, 180, 0, OFFSETS_MAX - 180]), [0].into());
    }
}
