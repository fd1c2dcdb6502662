//! Tests of reading, filtering and passing batches. The client tests compare with Kafka's own
//! clients.

use std::collections::BTreeMap;

use tidewire_delivery::record_batch::{
    AbortedTransaction, BatchBuilder, BatchError, Codec, CommittedFilter, HEADER_BYTES,
    ProducerEpoch, RecordBatch,
};
use tidewire_shared::{PartitionPosition, WallTime};

use crate::TargetLimits;
use crate::batch_read::{BatchPart, FetchStep, divide, read_steps};
use crate::pass_through::{PassRules, SizeEstimate};

/// The positions of the header's fields, from Kafka's documentation of the format.
mod field {
    pub(super) const BASE_OFFSET: usize = 0;
    pub(super) const MAGIC: usize = 16;
    pub(super) const CRC: usize = 17;
    pub(super) const ATTRIBUTES: usize = 21;
    pub(super) const LAST_OFFSET_DELTA: usize = 23;
    pub(super) const MAX_TIMESTAMP: usize = 35;
    pub(super) const PRODUCER_ID: usize = 43;
}

const LOG_APPEND_TIME: u16 = 0x08;
const TRANSACTIONAL: u16 = 0x10;
const CONTROL: u16 = 0x20;
const DELETE_HORIZON: u16 = 0x40;

fn attributes(batch: &[u8]) -> u16 {
    u16::from_be_bytes([batch[field::ATTRIBUTES], batch[field::ATTRIBUTES + 1]])
}

/// A batch as a broker stores it.
#[derive(Clone)]
struct Stored(Vec<u8>);

impl Stored {
    /// Record `n` has the timestamp `1000 + n`.
    fn of(codec: Codec, key: Option<&[u8]>, values: &[Vec<u8>]) -> Self {
        let mut builder = BatchBuilder::new(usize::MAX);
        for (value, timestamp) in values.iter().zip(1_000..) {
            assert!(builder.push(timestamp, key, Some(value), [(&b"h"[..], None)].into_iter()));
        }
        let sealed = builder.finish(codec).unwrap().seal(ProducerEpoch::default(), 0);
        let attributes = attributes(&sealed) & !TRANSACTIONAL;
        Self(sealed.to_vec()).with(field::ATTRIBUTES, attributes.to_be_bytes())
    }

    /// Three records of 100 bytes.
    fn small() -> Self {
        Self::of(Codec::Lz4, None, &vec![vec![7; 100]; 3])
    }

    /// A hundred records of 1,000 bytes that compress to half.
    fn large() -> Self {
        let value = |n: u32| {
            (0..250)
                .flat_map(|it| crc32c::crc32c(&(n * 250 + it.min(125)).to_be_bytes()).to_be_bytes())
                .collect()
        };
        Self::of(Codec::Lz4, None, &(0..100).map(value).collect::<Vec<_>>())
    }

    fn marker(is_commit: bool, producer: i64) -> Self {
        let marker = Self::of(Codec::None, Some(&[0, 0, 0, is_commit.into()]), &[vec![0; 6]]);
        marker.by(producer).flagged(CONTROL)
    }

    fn with<const N: usize>(mut self, at: usize, value: [u8; N]) -> Self {
        self.0[at..at + N].copy_from_slice(&value);
        let crc = crc32c::crc32c(&self.0[field::ATTRIBUTES..]);
        self.0[field::CRC..field::ATTRIBUTES].copy_from_slice(&crc.to_be_bytes());
        self
    }

    fn at(self, offset: i64) -> Self {
        self.with(field::BASE_OFFSET, offset.to_be_bytes())
    }

    fn by(self, producer: i64) -> Self {
        self.with(field::PRODUCER_ID, producer.to_be_bytes()).flagged(TRANSACTIONAL)
    }

    fn flagged(self, attribute: u16) -> Self {
        let attributes = attributes(&self.0) | attribute;
        self.with(field::ATTRIBUTES, attributes.to_be_bytes())
    }

    fn parse(&self) -> Result<Option<RecordBatch>, BatchError> {
        RecordBatch::take(&mut self.0.clone().into())
    }

    fn part(&self) -> BatchPart {
        let batch = self.parse().unwrap().unwrap();
        BatchPart { offsets: batch.offsets(), batch, is_alone: true }
    }
}

fn summary(step: &FetchStep) -> String {
    match step {
        FetchStep::Records(part) => format!("{:?}", part.offsets),
        FetchStep::Skip(to) => format!("skip to {}", to.next),
        FetchStep::End(offset) => format!("end {offset}"),
    }
}

/// Returns the steps from the offset `next`, and then any error.
fn steps(log: &[Stored], aborted: &[(i64, i64)], next: i64) -> Vec<String> {
    let aborted = aborted
        .iter()
        .map(|&(producer, first_offset)| AbortedTransaction { producer, first_offset });
    let data = log.iter().flat_map(|it| it.0.clone()).collect();
    let mut position = PartitionPosition { next, leader_epoch: None };
    let (steps, outcome) = read_steps(data, CommittedFilter::new(aborted.collect()), &mut position);
    steps.iter().map(summary).chain(outcome.err().map(|it| format!("{it:?}"))).collect()
}

fn rules(limits: &TargetLimits) -> PassRules<'_> {
    PassRules {
        limits,
        codec: None,
        record_limit: None,
        needs_exact_size: false,
        is_replicated: false,
        has_sent: false,
        now: WallTime::from_millis(1_050),
    }
}

/// Decides after enough batches that this one is not decompressed for its size.
fn passes(part: &BatchPart, config: &[(&str, &str)], change: fn(&mut PassRules<'_>)) -> bool {
    let (mut sizes, earlier) = (SizeEstimate::default(), Stored::large().part());
    for _ in 0..30 {
        rules(&TargetLimits::new(&BTreeMap::new())).pass(&earlier, &mut sizes).unwrap();
    }
    let limits = TargetLimits::new(
        &config.iter().map(|&(name, value)| (name.into(), value.into())).collect(),
    );
    let mut rules = rules(&limits);
    change(&mut rules);
    rules.pass(part, &mut sizes).unwrap().is_some()
}

#[test]
fn aborted_range_ends_at_the_marker_of_its_own_producer() {
    let data = Stored::small;
    let log = [
        data().by(1).at(0),
        Stored::marker(true, 1).at(3),
        data().by(1).at(4),
        data().by(2).at(7),
        Stored::marker(false, 2).at(10),
        data().by(1).at(11),
        data().by(2).at(14),
        Stored::marker(false, 1).at(17),
        data().by(1).at(18),
        Stored::marker(true, 1).at(21),
    ];
    assert_eq!(steps(&log, &[(2, 7), (1, 4)], 0), ["0..3", "14..17", "18..21", "skip to 22"]);
}

#[test]
fn empty_batch_only_advances_the_position() {
    let emptied =
        Stored::of(Codec::None, None, &[]).with(field::LAST_OFFSET_DELTA, 4_i32.to_be_bytes());
    assert_eq!(steps(&[emptied], &[], 0), ["skip to 5"]);
}

#[test]
fn partial_batch_at_the_end_is_ignored() {
    let second = Stored::small().at(3).0;
    for length in 0..second.len() {
        assert_eq!(steps(&[Stored::small(), Stored(second[..length].to_vec())], &[], 0), ["0..3"]);
    }
}

#[test]
fn reading_ends_before_a_damaged_batch_or_an_old_format() {
    let mut damaged = Stored::small().at(3);
    damaged.0[70] ^= 1;
    assert_eq!(
        steps(&[Stored::small(), damaged, Stored::small().at(6)], &[], 0),
        ["0..3", "Checksum"]
    );
    assert_eq!(steps(&[Stored::small().with(field::MAGIC, [1])], &[], 0), ["OldFormat"]);
}

#[test]
fn batch_that_starts_before_the_position_is_not_passed() {
    assert_eq!(steps(&[Stored::small(), Stored::small().at(3)], &[], 4), ["4..6"]);
    assert!(!passes(&BatchPart { offsets: 1..100, ..Stored::large().part() }, &[], |_| ()));
}

#[test]
fn batch_with_offset_gaps_is_not_passed() {
    let compacted = Stored::large().with(field::LAST_OFFSET_DELTA, 100_i32.to_be_bytes());
    assert!(!passes(&compacted.part(), &[], |_| ()));
}

#[test]
fn log_append_time_replaces_the_timestamps_of_the_body() {
    let part = Stored::large()
        .flagged(LOG_APPEND_TIME)
        .with(field::MAX_TIMESTAMP, 5_i64.to_be_bytes())
        .part();
    assert!(!passes(&part, &[], |_| ()));
    assert!(part.batch.records().unwrap().iter().all(|it| it.unwrap().timestamp == 5));
}

#[test]
fn passed_batch_keeps_its_body_and_loses_its_delete_horizon() {
    let source = Stored::large().at(500).flagged(DELETE_HORIZON);
    let mut sealed =
        source.part().batch.to_outgoing().unwrap().seal(ProducerEpoch { id: 9, epoch: 1 }, 0);
    assert_eq!(sealed[HEADER_BYTES..], source.0[HEADER_BYTES..]);
    assert_eq!(attributes(&sealed), Codec::Lz4 as u16 | TRANSACTIONAL);
    let batch = RecordBatch::take(&mut sealed).unwrap().unwrap();
    assert_eq!((batch.offsets(), batch.leader_epoch()), (0..100, None));
}

#[test]
fn batch_that_the_target_or_the_task_would_reject_is_not_passed() {
    let part = Stored::large().part();
    assert!(passes(&part, &[("compression.type", "gzip"), ("max.message.bytes", "60000")], |it| {
        it.codec = Some(Codec::Lz4)
    }));
    for setting in [
        ("max.message.bytes", "40000"),
        ("segment.bytes", "40000"),
        ("cleanup.policy", "compact"),
        ("message.timestamp.before.max.ms", "10"),
        ("message.timestamp.after.max.ms", "10"),
    ] {
        assert!(!passes(&part, &[setting], |_| ()), "{setting:?}");
    }
    assert!(!passes(&part, &[], |it| it.record_limit = Some(999)));
    assert!(!passes(&part, &[], |it| it.codec = Some(Codec::Zstd)));
}

#[test]
fn small_batch_is_merged_unless_it_is_alone() {
    assert!(passes(&Stored::small().part(), &[], |_| ()));
    assert!(!passes(&Stored::small().part(), &[], |it| it.has_sent = true));
    let in_backlog = |stored: Stored| BatchPart { is_alone: false, ..stored.part() };
    assert!(!passes(&in_backlog(Stored::small()), &[], |_| ()));
    assert!(passes(&in_backlog(Stored::large()), &[], |_| ()));
    assert!(!passes(&in_backlog(Stored::large()), &[], |it| it.is_replicated = true));
}

#[test]
fn byte_counter_estimates_the_size_before_compression() {
    let (limits, part, mut sizes) =
        (TargetLimits::new(&BTreeMap::new()), Stored::large().part(), SizeEstimate::default());
    let bytes = (0..200).map(|_| rules(&limits).pass(&part, &mut sizes).unwrap().unwrap().bytes);
    assert_eq!(bytes.sum::<u64>(), 200 * 100_000);
}

#[test]
fn rate_limits_divide_batches() {
    let groups = |records, bytes| {
        let steps = [0, 3].map(|offset| (0, FetchStep::Records(Stored::small().at(offset).part())));
        let describe = |group: Vec<(usize, FetchStep)>| {
            group.iter().map(|(_, it)| summary(it)).collect::<Vec<_>>().join(" ")
        };
        divide(steps.into(), records, bytes).into_iter().map(describe).collect::<Vec<_>>()
    };
    assert_eq!(groups(Some(2), None), ["0..2", "2..3 3..4", "4..6"]);
    assert_eq!(groups(None, Some(300)), ["0..3", "3..6"]);
}

#[test]
fn large_response_is_divided_between_batches() {
    let groups = divide(vec![(0, FetchStep::Records(Stored::large().part())); 14], None, None);
    assert_eq!(groups.len(), 3);
}
