//! How far a consumer group is behind in each cluster.

use std::collections::BTreeMap;

use crate::{ConsumerGroup, OffsetCommit, PartitionKey};

impl ConsumerGroup {
    /// Returns the number of source offsets that follow the group's commits. Returns `None` if it
    /// has no commit, or one of the partitions is missing from `ends` or ends before its commit.
    /// `ends` must have been read after the commits.
    #[must_use]
    pub fn source_lag(&self, ends: &BTreeMap<PartitionKey, i64>) -> Option<u64> {
        let read = self.partitions.iter().filter(|(_, offsets)| offsets.source.is_some());
        total_lag(read.map(|(at, offsets)| (offsets.source.as_ref(), ends.get(at))))
    }

    /// Like [`Self::source_lag`] for the copies, whose `ends` are keyed by source partition. Also
    /// returns `None` if the group reads a source partition, and has no offset in its copy.
    #[must_use]
    pub fn target_lag(&self, ends: &BTreeMap<PartitionKey, i64>) -> Option<u64> {
        let read = self
            .partitions
            .iter()
            .filter(|(_, offsets)| offsets.source.is_some() || offsets.target.is_some());
        total_lag(read.map(|(at, offsets)| (offsets.target.as_ref(), ends.get(at))))
    }
}

fn total_lag<'a>(
    partitions: impl Iterator<Item = (Option<&'a OffsetCommit>, Option<&'a i64>)>,
) -> Option<u64> {
    let mut total: Option<u64> = None;
    for (commit, end) in partitions {
        let lag = u64::try_from(end?.saturating_sub(commit?.offset)).ok()?;
        total = Some(total.unwrap_or(0).saturating_add(lag));
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::GroupPartition;

    fn commit(offset: i64) -> OffsetCommit {
        OffsetCommit { offset, ..OffsetCommit::default() }
    }

    fn group(offsets: &[[Option<i64>; 2]]) -> ConsumerGroup {
        let mut group = ConsumerGroup::default();
        for (number, [source, target]) in (0..).zip(offsets) {
            let partition = GroupPartition {
                source: source.map(commit),
                target: target.map(commit),
                ..GroupPartition::default()
            };
            group.partitions.insert(("orders".to_owned(), number), partition);
        }
        group
    }

    fn ends(offsets: &[i64]) -> BTreeMap<PartitionKey, i64> {
        (0..).zip(offsets).map(|(number, end)| (("orders".to_owned(), number), *end)).collect()
    }

    #[test]
    fn lag_is_summed_in_the_offsets_of_each_cluster() {
        let group = group(&[[Some(4), Some(1)], [Some(12), Some(5)], [None, None]]);
        assert_eq!(group.source_lag(&ends(&[10, 12])), Some(6));
        assert_eq!(group.source_lag(&ends(&[10, 11])), None, "a commit lies beyond the end");
        assert_eq!(group.target_lag(&ends(&[8, 6])), Some(8));
    }

    #[test]
    fn lag_without_all_offsets_is_unknown() {
        let untranslated = group(&[[Some(4), Some(1)], [Some(2), None]]);
        assert_eq!(untranslated.source_lag(&ends(&[10])), None);
        assert_eq!(untranslated.target_lag(&ends(&[10, 10])), None);
        assert_eq!(group(&[[None, Some(3)]]).source_lag(&ends(&[10])), None);
    }
}
