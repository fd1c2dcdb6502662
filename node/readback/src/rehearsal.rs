//! Matches the records of a rehearsal with those of the tool in production, change by change.
//!
//! The two sides begin and end at different changes. A record without a counterpart is therefore a
//! difference only if its side has matched records both before and after it. Neither side writes
//! its partitions at the same instant, so only matches that are settled on both sides count for
//! that.
//!
//! A side is production or the rehearsal, and a pair is one record of each side for the same
//! change. [`HashedRecord::is_settled`] defines when a record is settled.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::time::Duration;

use tidewire_shared::{Lsn, WallTime};

/// How long a rehearsal may take to start on all partitions.
const START_SPREAD: Duration = Duration::from_secs(10);
/// How far a rehearsal may be behind production.
const LAG_MAX: Duration = Duration::from_secs(20);

/// A record, with hashes in place of its contents.
#[derive(Clone, Debug, Default)]
pub struct HashedRecord {
    /// The index of the production topic. A rehearsal record has the index of the corresponding
    /// production topic.
    pub topic: usize,
    /// The record's partition.
    pub partition: u32,
    /// The record's offset.
    pub offset: i64,
    /// The record's timestamp.
    pub timestamp: i64,
    /// The partition that the record would have in the production topic, or `None` if any partition
    /// is acceptable.
    pub placement: Option<u32>,
    /// The LSN of its change, if the record names one.
    pub lsn: Option<u64>,
    /// The end LSN of the commit that precedes the record's change.
    pub previous_commit: Option<u64>,
    /// The hash of the key.
    pub key: u64,
    /// The hash of the headers.
    pub headers: u64,
    /// The hash of the value. `None` for a tombstone.
    pub value: Option<u64>,
    /// Whether the record is settled, meaning that it was written some time before the topics were
    /// read.
    pub is_settled: bool,
}

/// How two sides differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum DifferenceKind {
    /// Only production has the change.
    Missing,
    /// Only the rehearsal has the change.
    Extra,
    /// Production and the rehearsal have the change in different topics.
    Topic,
    /// Production and the rehearsal have the change in different partitions.
    Partition,
    /// The keys differ.
    Key,
    /// The headers differ.
    Headers,
    /// The value differs.
    Value,
    /// The topics' last batches are compressed differently.
    Codec,
}

/// One difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RehearsalDifference {
    /// What differs.
    pub kind: DifferenceKind,
    /// The index of the production record and that of the rehearsal record, in this order.
    pub samples: [Option<usize>; 2],
}

/// The result of [`compare`].
#[derive(Clone, Debug, Default)]
pub struct RehearsalOutcome {
    /// The number of pairs, each of a production record and a rehearsal record of the same change.
    pub common: u64,
    /// The number of pairs without a difference.
    pub equal: u64,
    /// The number of unpaired records that do not count as differences, for example because they
    /// precede or follow all pairs.
    pub uncompared: u64,
    /// The differences.
    pub differences: Vec<RehearsalDifference>,
    /// The topics that have a pair.
    pub topics: BTreeSet<usize>,
    /// The topics for which the rehearsal has stopped or fallen behind.
    pub overdue_topics: BTreeSet<usize>,
}

/// A group of records whose positions can be compared with each other.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Sequence {
    /// All records that have an LSN, in the order of their commits.
    Wal,
    /// The records of one partition that have no LSN, in the order of their offsets.
    Partition { topic: usize, partition: u32 },
}

/// What two records must have in common to form a pair.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Criterion {
    /// The key and the value, if no other record of either side has the same combination. For
    /// records without an LSN, only these pairs determine the `Extent`.
    Unique,
    /// The key and the value.
    Content,
    /// The value.
    Value,
    /// The key.
    Key,
    /// Only the LSN.
    Lsn,
}

impl Criterion {
    const STRICTEST_FIRST: [Self; 5] =
        [Self::Unique, Self::Content, Self::Value, Self::Key, Self::Lsn];
}

/// Where a record's counterpart must be: at the same LSN or, if the record has no LSN, in the same
/// topic.
#[derive(PartialEq, Eq, Hash)]
enum Scope {
    Lsn(Lsn),
    Topic(usize),
}

/// The parts of a record that a [`Criterion`] compares. A hash that it ignores is `None`.
#[derive(PartialEq, Eq, Hash)]
struct Signature {
    scope: Scope,
    key_hash: Option<u64>,
    value_hash: Option<u64>,
    is_tombstone: bool,
}

/// The indexes of two records of the same change.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Pair {
    production: usize,
    rehearsal: usize,
}

impl HashedRecord {
    /// Returns the parts of the record that `criterion` compares, or `None` if the record lacks one
    /// of them.
    fn signature(&self, criterion: Criterion) -> Option<Signature> {
        let scope = match self.lsn {
            Some(lsn) => Scope::Lsn(Lsn(lsn)),
            None if criterion == Criterion::Lsn => return None,
            None => Scope::Topic(self.topic),
        };
        let key_hash = match criterion {
            Criterion::Unique | Criterion::Content | Criterion::Key => Some(self.key),
            Criterion::Value | Criterion::Lsn => None,
        };
        let value_hash = match criterion {
            Criterion::Unique | Criterion::Content => self.value,
            Criterion::Value => Some(self.value?),
            Criterion::Key | Criterion::Lsn => None,
        };
        Some(Signature { scope, key_hash, value_hash, is_tombstone: self.value.is_none() })
    }

    fn sequence(&self) -> Sequence {
        match self.lsn {
            Some(_) => Sequence::Wal,
            None => Sequence::Partition { topic: self.topic, partition: self.partition },
        }
    }

    /// The record's position in its [`Sequence`], if that is known.
    fn position(&self) -> Option<u64> {
        match self.sequence() {
            Sequence::Wal => self.previous_commit,
            Sequence::Partition { .. } => Some(self.offset.unsigned_abs()),
        }
    }
}

/// The positions of the first and the last settled pair in a sequence.
struct Extent {
    first: u64,
    last: u64,
}

/// The records of production or of the rehearsal.
struct Side<'a> {
    records: &'a [HashedRecord],
    is_paired: Vec<bool>,
    extents: HashMap<Sequence, Extent>,
}

impl<'a> Side<'a> {
    fn new(records: &'a [HashedRecord]) -> Self {
        Self { records, is_paired: vec![false; records.len()], extents: HashMap::new() }
    }

    /// Whether `record` is settled and lies between two pairs, so that it must have a counterpart.
    fn is_inside(&self, record: &HashedRecord) -> bool {
        let Some(position) = record.position() else { return false };
        let Some(extent) = self.extents.get(&record.sequence()) else { return false };
        record.is_settled && extent.first < position && position < extent.last
    }

    fn unpaired(&self) -> impl Iterator<Item = (usize, &'a HashedRecord)> {
        self.records.iter().enumerate().filter(|(index, _)| !self.is_paired[*index])
    }

    /// Returns the indexes of the unpaired records that `criterion` may pair, by signature. The
    /// records inside the extent come first, because only they count as differences if they stay
    /// unpaired.
    fn candidates(&self, criterion: Criterion) -> HashMap<Signature, VecDeque<usize>> {
        let (inside, outside): (Vec<_>, Vec<_>) =
            self.unpaired().partition(|(_, record)| self.is_inside(record));
        // A record outside the extent need not have a counterpart. A criterion that ignores the key
        // or the value could pair it with another change, and so report a false difference. Such a
        // criterion therefore needs an LSN that identifies the change, and a settled record, whose
        // counterpart the other side has had time to write.
        let outside = outside.into_iter().filter(|(_, record)| match criterion {
            Criterion::Unique | Criterion::Content => true,
            Criterion::Value | Criterion::Key | Criterion::Lsn => {
                record.is_settled && record.lsn.is_some()
            }
        });

        let mut candidates = HashMap::<_, VecDeque<_>>::new();
        for (index, record) in inside.into_iter().chain(outside) {
            if let Some(signature) = record.signature(criterion) {
                candidates.entry(signature).or_default().push_back(index);
            }
        }
        candidates
    }

    /// Notes that a record has a counterpart. `is_settled` says whether both records are settled.
    ///
    /// A settled pair widens the extent if it is certain to be one change. Without an LSN, that
    /// needs unique contents, because an older change can have the same key and value.
    fn mark_paired(&mut self, index: usize, criterion: Criterion, is_settled: bool) {
        self.is_paired[index] = true;

        let record = &self.records[index];
        let is_certain = record.lsn.is_some() || criterion == Criterion::Unique;
        if is_certain
            && is_settled
            && let Some(position) = record.position()
        {
            let only_this = Extent { first: position, last: position };
            let extent = self.extents.entry(record.sequence()).or_insert(only_this);
            extent.first = extent.first.min(position);
            extent.last = extent.last.max(position);
        }
    }
}

/// Compares the records of production with those of the rehearsal, as they were at `now`.
#[must_use]
pub fn compare(
    production: &[HashedRecord],
    rehearsal: &[HashedRecord],
    now: WallTime,
) -> RehearsalOutcome {
    let mut production = Side::new(production);
    let mut rehearsal = Side::new(rehearsal);
    let mut pairs = Vec::new();
    for criterion in Criterion::STRICTEST_FIRST {
        pairs.extend(pair_by(criterion, &mut production, &mut rehearsal));
    }
    pairs.sort_unstable();

    let mut outcome = RehearsalOutcome::default();
    for pair in &pairs {
        outcome.add_pair(
            pair,
            &production.records[pair.production],
            &rehearsal.records[pair.rehearsal],
        );
    }
    outcome.add_missing(&production, &pairs, now);
    outcome.add_extra(&rehearsal);
    outcome
}

/// Pairs the records that are still unpaired and agree in `criterion`.
fn pair_by(criterion: Criterion, production: &mut Side<'_>, rehearsal: &mut Side<'_>) -> Vec<Pair> {
    let mut pairs = Vec::new();
    let mut production_candidates = production.candidates(criterion);
    for (signature, rehearsal_indexes) in rehearsal.candidates(criterion) {
        let production_indexes = production_candidates.remove(&signature).unwrap_or_default();
        let is_unique = production_indexes.len() == 1 && rehearsal_indexes.len() == 1;
        if criterion == Criterion::Unique && !is_unique {
            continue;
        }

        let indexes = production_indexes.into_iter().zip(rehearsal_indexes);
        for (production_index, rehearsal_index) in indexes {
            let is_settled = production.records[production_index].is_settled
                && rehearsal.records[rehearsal_index].is_settled;
            production.mark_paired(production_index, criterion, is_settled);
            rehearsal.mark_paired(rehearsal_index, criterion, is_settled);
            pairs.push(Pair { production: production_index, rehearsal: rehearsal_index });
        }
    }
    pairs
}

impl RehearsalOutcome {
    fn add_pair(&mut self, pair: &Pair, production: &HashedRecord, rehearsal: &HashedRecord) {
        self.common += 1;
        self.topics.insert(rehearsal.topic);

        let kinds = differences(production, rehearsal);
        if kinds.is_empty() {
            self.equal += 1;
        }
        let samples = [Some(pair.production), Some(pair.rehearsal)];
        self.differences
            .extend(kinds.into_iter().map(|kind| RehearsalDifference { kind, samples }));
    }

    /// Accounts for the records that only production has.
    fn add_missing(&mut self, production: &Side<'_>, pairs: &[Pair], now: WallTime) {
        let paired = || pairs.iter().map(|pair| &production.records[pair.production]);
        let paired_changes: HashSet<_> = paired()
            .filter(|record| record.lsn.is_some())
            .map(|record| record.signature(Criterion::Content))
            .collect();
        // The rehearsal should have written a production record if it had started on all partitions
        // by the record's timestamp, and has since had time to catch up. The earliest pair shows
        // when the rehearsal started.
        let overdue_timestamps =
            match paired().map(|record| WallTime::from_millis(record.timestamp)).min() {
                Some(first) => (first + START_SPREAD).as_millis()..(now - LAG_MAX).as_millis(),
                None => 0..0,
            };

        for (index, record) in production.unpaired() {
            if paired_changes.contains(&record.signature(Criterion::Content)) {
                // Debezium repeats records after a restart.
                self.uncompared += 1;
            } else if production.is_inside(record) {
                let samples = [Some(index), None];
                self.differences
                    .push(RehearsalDifference { kind: DifferenceKind::Missing, samples });
            } else {
                self.uncompared += 1;
                if overdue_timestamps.contains(&record.timestamp) {
                    self.overdue_topics.insert(record.topic);
                }
            }
        }
    }

    /// Accounts for the records that only the rehearsal has.
    fn add_extra(&mut self, rehearsal: &Side<'_>) {
        for (index, record) in rehearsal.unpaired() {
            if rehearsal.is_inside(record) {
                let samples = [None, Some(index)];
                self.differences.push(RehearsalDifference { kind: DifferenceKind::Extra, samples });
            } else {
                self.uncompared += 1;
            }
        }
    }
}

fn differences(production: &HashedRecord, rehearsal: &HashedRecord) -> Vec<DifferenceKind> {
    let has_moved = rehearsal.placement.is_some_and(|partition| partition != production.partition);
    let kinds = [
        (production.topic != rehearsal.topic, DifferenceKind::Topic),
        (production.topic == rehearsal.topic && has_moved, DifferenceKind::Partition),
        (production.key != rehearsal.key, DifferenceKind::Key),
        (production.headers != rehearsal.headers, DifferenceKind::Headers),
        (production.value != rehearsal.value, DifferenceKind::Value),
    ];
    kinds.into_iter().filter_map(|(differs, kind)| differs.then_some(kind)).collect()
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::DifferenceKind as Kind;
    use super::*;

    /// One record for each of these changes, with or without its position.
    fn records(changes: Range<u64>, has_lsn: bool) -> Vec<HashedRecord> {
        let record = |change: u64| HashedRecord {
            offset: change.cast_signed(),
            timestamp: change.cast_signed() * 1_000,
            placement: Some(0),
            lsn: has_lsn.then_some(change * 10 + 5),
            previous_commit: has_lsn.then_some(change * 10),
            key: change % 4,
            value: Some(change),
            is_settled: true,
            ..HashedRecord::default()
        };
        changes.map(record).collect()
    }

    fn kinds(production: &[HashedRecord], rehearsal: &[HashedRecord]) -> Vec<Kind> {
        compare(production, rehearsal, WallTime::default())
            .differences
            .iter()
            .map(|it| it.kind)
            .collect()
    }

    #[test]
    fn records_before_and_after_the_common_ones_are_no_difference() {
        for has_lsn in [true, false] {
            let outcome =
                compare(&records(0..15, has_lsn), &records(10..30, has_lsn), WallTime::default());
            assert_eq!((outcome.common, outcome.equal, outcome.uncompared), (5, 5, 25));
            assert_eq!(outcome.differences, []);
        }
    }

    #[test]
    fn each_kind_of_difference_is_found() {
        type Change = fn(&mut HashedRecord);
        let changes: [(Change, Kind); 4] = [
            (|it| it.placement = Some(1), Kind::Partition),
            (|it| it.key = 99, Kind::Key),
            (|it| it.headers = 99, Kind::Headers),
            (|it| it.value = Some(99), Kind::Value),
        ];
        for has_lsn in [true, false] {
            let all = records(0..9, has_lsn);
            for (change, kind) in changes {
                let mut changed = all.clone();
                change(&mut changed[4]);
                assert_eq!(kinds(&all, &changed), [kind]);
            }
            let mut fewer = all.clone();
            fewer.remove(4);
            assert_eq!(kinds(&all, &fewer), [Kind::Missing]);
            assert_eq!(kinds(&fewer, &all), [Kind::Extra]);
        }
    }

    #[test]
    fn change_is_recognized_by_its_lsn_alone() {
        let production = records(0..1, true);
        let other = HashedRecord { topic: 1, key: 99, value: Some(99), ..production[0].clone() };
        assert_eq!(kinds(&production, &[other]), [Kind::Topic, Kind::Key, Kind::Value]);
    }

    #[test]
    fn record_that_the_other_side_may_still_write_is_no_difference() {
        let (mut production, mut rehearsal) = (records(0..9, true), records(0..9, true));
        production[7].is_settled = false;
        rehearsal.remove(7);
        assert_eq!(kinds(&production, &rehearsal), []);
    }

    #[test]
    fn lagging_side_may_write_its_partitions_out_of_order() {
        let all = records(0..20, true);
        let mut lagging = records(0..9, true);
        lagging.remove(7);
        lagging[7].is_settled = false;
        assert_eq!(kinds(&lagging, &all), []);
        assert_eq!(kinds(&all, &lagging), []);
    }

    #[test]
    fn older_record_with_the_same_content_does_not_widen_the_comparison() {
        let mut production = records(0..20, false);
        (production[0].key, production[0].value) = (production[15].key, production[15].value);
        assert_eq!(kinds(&production, &records(10..20, false)), []);
    }

    #[test]
    fn rehearsal_that_stops_or_omits_a_topic_is_overdue() {
        let overdue = |production: &[HashedRecord], rehearsal: &[HashedRecord]| {
            compare(production, rehearsal, WallTime::from_millis(100_000))
                .overdue_topics
                .into_iter()
                .collect::<Vec<_>>()
        };
        let all = records(0..100, false);
        assert_eq!(overdue(&all, &all[20..90]), [0; 0]);
        assert_eq!(overdue(&all, &all[20..50]), [0]);
        let other = HashedRecord { topic: 1, ..all[50].clone() };
        assert_eq!(overdue(&[&all[..], &[other]].concat(), &all), [1]);
    }

    #[test]
    fn records_that_debezium_repeats_are_no_difference() {
        let production = [records(0..6, true), records(3..9, true)].concat();
        assert_eq!(kinds(&production, &records(0..9, true)), []);
    }
}
