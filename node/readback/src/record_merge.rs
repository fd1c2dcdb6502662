//! Merges the records of several partitions: by offset within a partition, and by timestamp across
//! partitions. Sorting by timestamp would not do, because timestamps can decrease in a partition.

use std::collections::{BTreeMap, BTreeSet};

/// A record with the fields that determine its order, and with its size.
#[derive(Debug)]
pub struct MergeEntry<T> {
    /// The caller's index for the partition.
    pub partition: usize,
    /// The record's offset.
    pub offset: i64,
    /// The record's timestamp.
    pub timestamp: i64,
    /// The record's size.
    pub bytes: usize,
    /// The record.
    pub record: T,
}

/// A buffer that accepts records in any order and returns the oldest first.
#[derive(Debug, Default)]
pub struct RecordMerge<T> {
    /// Keyed by partition and offset.
    entries: BTreeMap<(usize, i64), MergeEntry<T>>,
    /// The timestamp, partition and offset of each partition's first entry.
    heads: BTreeSet<(i64, usize, i64)>,
    bytes: usize,
}

impl<T> RecordMerge<T> {
    /// Returns the number of buffered records.
    #[must_use]
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// Returns the total size of the buffered records.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a record that is not buffered yet.
    pub fn push(&mut self, entry: MergeEntry<T>) {
        let partition = entry.partition;
        if let Some(head) = self.head(partition) {
            self.heads.remove(&head);
        }
        self.bytes += entry.bytes;
        self.entries.insert((partition, entry.offset), entry);
        self.heads.extend(self.head(partition));
    }

    /// Removes the oldest record.
    pub fn pop(&mut self) -> Option<MergeEntry<T>> {
        let (_, partition, offset) = self.heads.pop_first()?;
        let entry = self.entries.remove(&(partition, offset))?;
        self.bytes -= entry.bytes;
        self.heads.extend(self.head(partition));
        Some(entry)
    }

    /// Returns the element of `heads` for a partition, or `None` if the partition has no entry.
    fn head(&self, partition: usize) -> Option<(i64, usize, i64)> {
        let (_, first) =
            self.entries.range((partition, i64::MIN)..=(partition, i64::MAX)).next()?;
        Some((first.timestamp, partition, first.offset))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_keeps_offset_order_when_timestamps_decrease() {
        let mut merge = RecordMerge::default();
        for (partition, offset, timestamp, record) in
            [(0, 9, 5, 'd'), (1, 0, 20, 'b'), (1, 1, 40, 'e'), (0, 2, 10, 'a'), (0, 3, 30, 'c')]
        {
            merge.push(MergeEntry { partition, offset, timestamp, bytes: 2, record });
        }
        assert_eq!((merge.count(), merge.bytes()), (5, 10));
        let order: String = std::iter::from_fn(|| merge.pop()).map(|entry| entry.record).collect();
        assert_eq!((order.as_str(), merge.bytes()), ("abcde", 0));
    }
}
