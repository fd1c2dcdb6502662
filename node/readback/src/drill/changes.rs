//! Accounts for the records of a PostgreSQL shard, whose positions count every record written.
//!
//! A record that carries its ordinal is checked individually. The others are counted between the
//! write times of two positions, because the owner stamps records and positions with one clock.

use std::collections::BTreeMap;

use tidewire_cdc::encode::reader_for;
use tidewire_shared::Lsn;
use tidewire_shared::documents::spec::{Delivery, FormatKind};
use tidewire_shared::status::drill::RecordTally;

use super::ShardPosition;

/// What identifies a record in a target topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeliveredChange {
    /// The record's `id`, in the formats that have one.
    pub ordinal: Option<u64>,
    /// The commit LSN and the number in the transaction, if the record has identity headers.
    pub identity: Option<(Lsn, u64)>,
    /// The Kafka timestamp.
    pub timestamp_ms: i64,
}

impl DeliveredChange {
    /// Reads the identifying parts of a record without decoding its row.
    #[must_use]
    pub fn read<'r>(
        format: FormatKind,
        value: Option<&[u8]>,
        header: impl Fn(&str) -> Option<&'r [u8]>,
        timestamp_ms: i64,
    ) -> Self {
        let ordinal = value.and_then(|value| reader_for(format).ordinal(value));
        Self { ordinal, identity: change_identity(header), timestamp_ms }
    }
}

fn change_identity<'r>(header: impl Fn(&str) -> Option<&'r [u8]>) -> Option<(Lsn, u64)> {
    let lsn = parse(header("tw.lsn")?)?;
    let sequence = parse(header("tw.seq")?)?;
    Some((lsn, sequence))
}

fn parse<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// The records read so far, at about one bit each.
#[derive(Clone, Debug, Default)]
pub struct ChangeLedger {
    /// The first ordinal that the reading expects. Lower ordinals were delivered before it started.
    first_ordinal: u64,
    /// A sparse bitmap of the ordinals read. Ordinal `n` is bit `n % 64` of the word with the key
    /// `n / 64`.
    ordinals: BTreeMap<u64, u64>,
    /// The number of records without an ordinal, by timestamp.
    unnumbered: BTreeMap<i64, u64>,
    partitions: BTreeMap<usize, HighestSeen>,
    repeated: u64,
    reordered: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct HighestSeen {
    ordinal: u64,
    identity: Option<(Lsn, u64)>,
}

impl ChangeLedger {
    /// Creates the ledger for a reading that starts after `initial`.
    #[must_use]
    pub fn new(initial: &ShardPosition) -> Self {
        Self { first_ordinal: initial.source.next_ordinal(), ..Self::default() }
    }

    /// Adds the next record of a partition. A record without an ordinal counts as repeated if its
    /// identity is older than that of an earlier record in the partition.
    pub fn push(&mut self, partition: usize, change: DeliveredChange) {
        let highest = self.partitions.entry(partition).or_default();
        let is_older = change.identity.is_some() && change.identity < highest.identity;
        highest.identity = highest.identity.max(change.identity);
        match change.ordinal {
            None if is_older => self.repeated += 1,
            None => *self.unnumbered.entry(change.timestamp_ms).or_default() += 1,
            Some(ordinal) => {
                let word = self.ordinals.entry(ordinal / 64).or_default();
                let bit = ordinal % 64;
                let was_read = *word >> bit & 1 == 1;
                if ordinal < self.first_ordinal || was_read {
                    self.repeated += 1;
                } else {
                    self.reordered |= is_older || ordinal < highest.ordinal;
                }
                *word |= 1 << bit;
                highest.ordinal = highest.ordinal.max(ordinal);
            }
        }
    }

    /// Compares the records with the number that the two positions account for.
    #[must_use]
    pub fn tally(
        &self,
        begin: &ShardPosition,
        end: &ShardPosition,
        delivery: Delivery,
    ) -> RecordTally {
        let ordinals = begin.source.next_ordinal()..end.source.next_ordinal();
        let read = self.ordinals.iter().flat_map(|(index, word)| {
            (0..64).filter(move |bit| word >> bit & 1 == 1).map(move |bit| index * 64 + bit)
        });
        let numbered = read.filter(|ordinal| ordinals.contains(ordinal)).count() as u64;
        // Under `exactly_once`, the commit separates a position from the next records, so a record
        // with the position's millisecond precedes the position. Under `at_least_once`, such a
        // record may follow it.
        let from_ms = begin.written_at.as_millis() + i64::from(delivery == Delivery::ExactlyOnce);
        let between =
            self.unnumbered.range(from_ms..).filter(|(at, _)| **at <= end.written_at.as_millis());
        let unnumbered: u64 = between.map(|(_, count)| count).sum();
        let expected = ordinals.end.saturating_sub(ordinals.start);
        let delivered = numbered + unnumbered;
        RecordTally {
            expected,
            missing: expected.saturating_sub(delivered),
            surplus: self.repeated + delivered.saturating_sub(expected),
            reordered: self.reordered,
            only_counted: numbered < expected && unnumbered > 0,
        }
    }
}
