//! Translates consumer group offsets from a source topic to its target topic.
//!
//! Offsets differ between the two because transaction markers, aborted records and compaction gaps
//! are not copied. Translation therefore searches by content for the first target record that the
//! group has not consumed at the source. A translated offset never skips an unread record, even if
//! the group must restart from the beginning. If that cannot be guaranteed yet, no offset is
//! returned.

use std::collections::{HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

/// Identifies a record independently of its offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RecordFingerprint {
    /// Record timestamp in milliseconds since the Unix epoch.
    millis: i64,
    /// Hash of the key, value and headers.
    content: u64,
}

impl RecordFingerprint {
    /// Computes the fingerprint of a record.
    pub fn new<'a>(
        millis: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl IntoIterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) -> Self {
        let mut hasher = DefaultHasher::new();
        (key, value).hash(&mut hasher);
        headers.into_iter().for_each(|header| header.hash(&mut hasher));
        Self { millis, content: hasher.finish() }
    }

    /// Returns the fingerprint of a source record that matches this one whatever its timestamp. The
    /// producer replaces the timestamp 0 with the current time.
    #[must_use]
    pub fn without_timestamp(self) -> Self {
        Self { millis: 0, ..self }
    }
}

/// A sample of the first records that a group has not consumed from a source partition.
#[derive(Clone, Debug, Default)]
pub struct UnreadSample {
    fingerprints: HashSet<RecordFingerprint>,
    oldest: Option<i64>,
    /// Offset after the last sampled record.
    end: i64,
    records: usize,
    bytes: usize,
}

impl UnreadSample {
    /// Maximum sample size. One record is not enough, because compaction or retention may have
    /// removed the first ones from the target.
    const MAX_RECORDS: usize = 1_000;
    /// Sampling stops at this many bytes, regardless of the record count.
    const MAX_BYTES: usize = 4 << 20;

    /// Adds the next record. Returns whether the sample needs more.
    pub fn push(&mut self, offset: i64, fingerprint: RecordFingerprint, bytes: usize) -> bool {
        self.fingerprints.insert(fingerprint);
        self.end = offset + 1;
        self.oldest =
            Some(self.oldest.map_or(fingerprint.millis, |oldest| oldest.min(fingerprint.millis)));
        self.records += 1;
        self.bytes += bytes;
        self.records < Self::MAX_RECORDS && self.bytes < Self::MAX_BYTES
    }

    /// Whether the sample is empty, which means that the group has consumed everything.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.fingerprints.is_empty()
    }

    /// Whether all sampled records are below `durable`, the source offset up to which copying is
    /// committed.
    #[must_use]
    pub fn are_copied(&self, durable: i64) -> bool {
        self.end <= durable
    }

    /// Returns the oldest sampled timestamp, at which a search of the target can start. `None` if
    /// the timestamps are unusable.
    #[must_use]
    pub fn oldest_timestamp(&self) -> Option<i64> {
        self.oldest.filter(|millis| *millis > 0)
    }

    /// Whether a target record matches the sample. A source record with timestamp 0 matches any
    /// timestamp, because the producer replaces 0 with the current time.
    #[must_use]
    pub fn contains(&self, copy: RecordFingerprint) -> bool {
        self.fingerprints.contains(&copy) || self.fingerprints.contains(&copy.without_timestamp())
    }
}

/// Finds the end of the copied records in a target partition, for a group that has consumed its whole
/// source. The end of the partition would skip records that other producers have written there.
#[derive(Clone, Debug, Default)]
pub struct TailSearch {
    /// The last records of the source partition, oldest first.
    tail: VecDeque<RecordFingerprint>,
    /// The target offset after the latest of them that was found.
    after: Option<i64>,
    /// Whether the very last one was found.
    has_last: bool,
    /// Whether another record follows it.
    is_followed: bool,
    /// Whether it was found by content alone, which an earlier record may share.
    is_ambiguous: bool,
}

impl TailSearch {
    /// The numbers of source offsets to read in turn, until they contain a record. Transaction markers
    /// and aborted records occupy offsets too.
    pub const WINDOWS: [i64; 3] = [64, 4_096, 262_144];
    const MAX_RECORDS: usize = 64;

    /// Adds the next source record.
    pub fn push(&mut self, fingerprint: RecordFingerprint) {
        if self.tail.len() == Self::MAX_RECORDS {
            self.tail.pop_front();
        }
        self.tail.push_back(fingerprint);
    }

    /// Whether the last source record was found, so that [`Self::offset`] is not too early.
    #[must_use]
    pub fn is_exact(&self) -> bool {
        self.has_last && !(self.is_ambiguous && self.is_followed)
    }

    /// Whether a group at this target offset has consumed the last copied record. Many consumers
    /// commit the offset after a record, which precedes the transaction marker.
    #[must_use]
    pub fn is_consumed_at(&self, offset: i64) -> bool {
        self.is_exact() && self.after.is_some_and(|after| offset >= after)
    }

    /// Whether no source record was sampled.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tail.is_empty()
    }

    /// Returns the timestamp at which the search of the target can start, if there is one.
    #[must_use]
    pub fn oldest_timestamp(&self) -> Option<i64> {
        self.tail.iter().map(|it| it.millis).min().filter(|millis| *millis > 0)
    }

    /// Examines the next target record. Returns whether the search needs more.
    pub fn visit(&mut self, offset: i64, copy: RecordFingerprint, is_restamped: bool) -> bool {
        let matches = |it: &RecordFingerprint| {
            it.content == copy.content
                && (is_restamped || it.millis == 0 || it.millis == copy.millis)
        };
        // Without timestamps, a later match could be another producer's record.
        if self.tail.iter().any(matches) && !(self.has_last && is_restamped) {
            self.after = Some(offset + 1);
            self.has_last |= self.tail.back().is_some_and(matches);
            self.is_ambiguous =
                is_restamped || self.tail.back().is_some_and(|last| last.millis <= 0);
        } else {
            self.is_followed = self.has_last;
        }
        !self.is_followed
    }

    /// Returns the group's target offset, once the search needs no more or has reached `end`. `floor`
    /// is a lower bound of that offset.
    #[must_use]
    pub fn offset(&self, floor: i64, end: i64) -> i64 {
        match self.after {
            Some(after) if self.has_last && !self.is_followed => after.max(end),
            after => after.unwrap_or(floor).max(floor),
        }
    }
}

/// The offset translation that the task last committed for a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TranslatedOffset {
    /// The group's offset in the source partition.
    pub source_offset: i64,
    /// The corresponding target offset. It stays valid until the group moves, because anything
    /// appended to the target later is unread.
    pub target_offset: i64,
}

/// Offsets of a source partition and its target. They must be fetched in field order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TranslationBounds {
    /// All source records below this offset have been copied.
    pub durable: i64,
    /// Log start offset of the target. A group below it would be reset, possibly to the end of the
    /// log.
    pub low: i64,
    /// High watermark of the target, which includes open transactions.
    pub high: i64,
    /// Last stable offset of the target. It can exceed `high`, because it is fetched later.
    pub target_end: i64,
    /// Last stable offset of the source.
    pub source_end: i64,
}

impl TranslationBounds {
    /// Translates the source offset `group`, if that is possible without a search.
    #[must_use]
    pub fn translate(&self, group: i64, previous: Option<TranslatedOffset>) -> Option<i64> {
        let unmoved = self.if_valid(previous).filter(|previous| previous.source_offset == group);
        unmoved.map(|previous| previous.target_offset.max(self.low))
    }

    /// Whether the target is fully caught up and the group, which has consumed everything below `read`,
    /// is at the end of the source. A source that ends below the copied offset has lost records and
    /// does not qualify.
    #[must_use]
    pub fn is_drained(&self, read: i64) -> bool {
        self.durable == self.source_end && self.target_end >= self.high && read >= self.source_end
    }

    /// Returns a lower bound for the search: the previous translation if the group has not moved
    /// back since, otherwise the log start offset.
    #[must_use]
    pub fn floor(&self, group: i64, previous: Option<TranslatedOffset>) -> i64 {
        let before = self.if_valid(previous).filter(|previous| previous.source_offset <= group);
        before.map_or(self.low, |previous| previous.target_offset.max(self.low))
    }

    /// Discards a translation beyond the end of the target, which indicates a recreated topic.
    fn if_valid(&self, previous: Option<TranslatedOffset>) -> Option<TranslatedOffset> {
        previous.filter(|previous| previous.target_offset <= self.target_end)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// A source record: offset, timestamp, content, and whether the target still has it.
    type Record = (i64, i64, u8, bool);

    fn fingerprint((_, millis, content, _): &Record) -> RecordFingerprint {
        RecordFingerprint::new(*millis, None, Some(&[*content]), [])
    }

    /// Searches the target as the node does, starting at the oldest sampled timestamp.
    fn search(source: &[Record], group: i64) -> Option<usize> {
        let mut unread = UnreadSample::default();
        for record in source.iter().filter(|record| record.0 >= group) {
            unread.push(record.0, fingerprint(record), 1);
        }
        let copy: Vec<&Record> = source.iter().filter(|record| record.3).collect();
        let oldest_timestamp = unread.oldest_timestamp().unwrap_or(i64::MIN);
        let first = copy.iter().position(|record| record.1 >= oldest_timestamp)?;
        (first..copy.len()).find(|at| unread.contains(fingerprint(copy[*at])))
    }

    proptest! {
        #[test]
        fn translation_never_skips_unread_records(
            records in vec((1..4_i64, -1..9_i64, 0..4_u8, any::<bool>()), 0..40),
            group in 0..100_i64,
        ) {
            let mut offset = 0;
            let source: Vec<Record> = records.into_iter().map(|(gap, millis, content, copied)| {
                offset += gap;
                (offset, millis, content, copied)
            }).collect();
            let copy: Vec<&Record> = source.iter().filter(|record| record.3).collect();
            let unread = copy.iter().position(|record| record.0 >= group);
            match (search(&source, group), unread) {
                (Some(translated), Some(unread)) => prop_assert!(translated <= unread),
                (translated, unread) => prop_assert!(unread.is_none() || translated.is_some()),
            }
        }

        #[test]
        fn translation_is_exact_for_distinct_records(
            copied in vec(any::<bool>(), 0..200),
            group in 0..200_i64,
        ) {
            let source: Vec<Record> = (0..).zip(copied)
                .map(|(offset, copied)| (offset, 1_000 + offset, 0, copied))
                .collect();
            let mut copy = source.iter().filter(|record| record.3);
            prop_assert_eq!(search(&source, group), copy.position(|record| record.0 >= group));
        }
    }

    #[test]
    fn record_with_timestamp_zero_matches_by_content() {
        let mut unread = UnreadSample::default();
        unread.push(7, RecordFingerprint::new(0, Some(b"k"), None, []), 1);
        assert_eq!(unread.oldest_timestamp(), None);
        assert!(unread.contains(RecordFingerprint::new(1_700_000_000_000, Some(b"k"), None, [])));
        assert!(!unread.contains(RecordFingerprint::new(0, Some(b"k"), Some(b""), [])));
    }

    const BOUNDS: TranslationBounds =
        TranslationBounds { durable: 100, low: 10, target_end: 70, high: 70, source_end: 100 };

    #[test]
    fn group_has_drained_the_source_only_if_everything_is_copied() {
        assert!(BOUNDS.is_drained(100) && !BOUNDS.is_drained(99));
        // The group has consumed a record that is not copied yet.
        assert!(!TranslationBounds { durable: 99, ..BOUNDS }.is_drained(100));
        // The target has an open transaction.
        assert!(!TranslationBounds { high: 75, ..BOUNDS }.is_drained(100));
        // The source lost its log, so only the target has the unread records.
        assert!(!TranslationBounds { source_end: 0, ..BOUNDS }.is_drained(85));
    }

    #[test]
    fn drained_group_resumes_after_the_last_copied_record() {
        let offset = |target: &[u8]| {
            let record = |content: &u8| fingerprint(&(0, 5, *content, true));
            let mut search = TailSearch::default();
            b"abc".iter().for_each(|it| search.push(record(it)));
            (10..).zip(target).all(|(offset, it)| search.visit(offset, record(it), false));
            search.offset(7, 99)
        };
        assert_eq!(offset(b"abc"), 99, "only transaction markers follow");
        assert_eq!(offset(b"abcxy"), 13);
        assert_eq!(offset(b"abxy"), 12, "compaction removed the last record");
        assert_eq!(offset(b"xy"), 7);
    }

    #[test]
    fn translation_is_reused_until_the_group_moves() {
        let previous = Some(TranslatedOffset { source_offset: 100, target_offset: 70 });
        // Both logs have grown.
        let later = TranslationBounds {
            durable: 180,
            target_end: 150,
            high: 150,
            source_end: 180,
            ..BOUNDS
        };
        assert_eq!(later.translate(100, previous), Some(70));
        assert_eq!(later.translate(101, previous), None);
        assert_eq!(later.floor(101, previous), 70);
        // Retention has advanced the target's log start offset.
        assert_eq!(TranslationBounds { low: 75, ..later }.translate(100, previous), Some(75));
        // The target topic was recreated.
        let recreated = TranslationBounds { low: 0, target_end: 7, ..later };
        assert_eq!((recreated.translate(100, previous), recreated.floor(101, previous)), (None, 0));
        // The group was rewound.
        assert_eq!((later.translate(50, previous), later.floor(50, previous)), (None, 10));
    }

    #[test]
    fn in_flight_records_do_not_count_as_copied() {
        let mut unread = UnreadSample::default();
        unread.push(41, RecordFingerprint::new(1, None, None, []), 1);
        unread.push(43, RecordFingerprint::new(2, None, None, []), 1);
        assert!(!unread.are_copied(43));
        assert!(unread.are_copied(44));
    }

    #[test]
    fn group_before_the_last_transaction_marker_has_consumed_the_tail() {
        let record = |content| fingerprint(&(0, 5, content, true));
        let mut search = TailSearch::default();
        b"ab".iter().for_each(|it| search.push(record(*it)));
        search.visit(8, record(b'a'), false);
        assert!(!search.is_consumed_at(11), "the last record has not been found");
        search.visit(9, record(b'b'), false);
        assert_eq!([9, 10, 11].map(|it| search.is_consumed_at(it)), [false, true, true]);
    }

    #[test]
    fn tail_that_is_found_by_content_alone_is_exact_only_at_the_end_of_the_target() {
        let record = |millis, value: &[u8]| RecordFingerprint::new(millis, None, Some(value), []);
        let mut search = TailSearch::default();
        search.push(record(900, b"heartbeat"));
        assert!(search.visit(3, record(5_000, b"heartbeat"), true) && search.is_exact());
        assert!(!search.visit(4, record(5_000, b"order"), true) && !search.is_exact());
    }
}
