//! Decides which batches a copy forwards without re-encoding them. The records of all other batches
//! are decoded and encoded again.

use tidewire_delivery::record_batch::{BatchError, Codec, OutgoingBatch};
use tidewire_shared::WallTime;

use super::batch_read::BatchPart;
use super::target_limits::{RecordShape, TargetLimits};

/// The factor by which a request to a replicated partition is more costly, because it waits for the
/// followers.
const REPLICATION_COST: usize = 5;
/// The byte counter measures a partition's first batches up to this stored size, so that it is
/// exact for small topics.
const EXACT_BYTES: u64 = 1 << 20;
/// After `EXACT_BYTES`, the byte counter decompresses one stored byte in this many.
const SAMPLE_RATIO: u64 = 32;

/// What decides whether a batch can be passed to a target partition.
#[derive(Clone, Copy, Debug)]
pub struct PassRules<'a> {
    /// The settings of the target topic.
    pub limits: &'a TargetLimits,
    /// The codec that the task demands.
    pub codec: Option<Codec>,
    /// The task's limit for the key and value of a record.
    pub record_limit: Option<u64>,
    /// Whether a rate limit depends on the size of the records.
    pub needs_exact_size: bool,
    /// Whether the target topic has more than one replica.
    pub is_replicated: bool,
    /// Whether the open transaction already has records for the partition.
    pub has_sent: bool,
    /// The time against which the timestamps of records are checked.
    pub now: WallTime,
}

/// A batch that the target is expected to accept as it is.
#[derive(Debug)]
pub struct PassedBatch {
    /// The batch.
    pub batch: OutgoingBatch,
    /// The size of its keys and values, measured or estimated.
    pub bytes: u64,
}

/// Estimates the size of a partition's keys and values, which the header of a batch does not state.
#[derive(Clone, Debug, Default)]
pub struct SizeEstimate {
    /// The stored size of all passed batches, and of the measured ones.
    passed: u64,
    measured: u64,
    latest: Option<Sample>,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    codec: Codec,
    stored: u64,
    bytes: u64,
}

impl Sample {
    /// Whether a batch has the sample's codec, and a stored size within a factor of four.
    fn is_similar(&self, codec: Codec, stored: u64) -> bool {
        self.codec == codec && (self.stored / 4..self.stored * 4).contains(&stored)
    }
}

impl SizeEstimate {
    /// Estimates the size of a batch's keys and values. Returns `None` if the batch should be
    /// measured, for example because a batch of another size may compress differently.
    fn estimate(&self, codec: Codec, stored: u64) -> Option<u64> {
        let sample = self.latest.filter(|sample| sample.is_similar(codec, stored))?;
        let is_due =
            codec == Codec::None || self.measured < EXACT_BYTES + self.passed / SAMPLE_RATIO;
        (!is_due).then(|| stored * sample.bytes / sample.stored)
    }
}

impl PassRules<'_> {
    /// Returns the batch to send, or `None` if its records must be checked and encoded one by one.
    ///
    /// # Errors
    /// Fails if the records had to be read and are malformed.
    pub fn pass(
        &self,
        part: &BatchPart,
        sizes: &mut SizeEstimate,
    ) -> Result<Option<PassedBatch>, BatchError> {
        let source = &part.batch;
        let codec = part.batch.codec();
        let stored = part.batch.size() as u64;
        let is_small = source.size() < self.merge_threshold(codec);
        // A small batch is encoded again if it can share a batch with other records.
        let is_worth_merging = is_small && (self.has_sent || !part.is_alone);
        // The header does not tell whether all records have keys. They are checked below if the
        // topic requires them.
        let is_passable = part.offsets == source.offsets()
            && !is_worth_merging
            && self.codec.is_none_or(|demanded| demanded == codec)
            && self.limits.accepts_batch(stored)
            && self.accepts(true, source.max_timestamp());
        let Some(batch) = is_passable.then(|| source.to_outgoing()).flatten() else {
            return Ok(None);
        };
        sizes.passed += stored;

        let needs_records = is_small
            || self.needs_exact_size
            || self.record_limit.is_some()
            || self.limits.depends_on_each_record();
        if let Some(bytes) = sizes.estimate(codec, stored)
            && !needs_records
        {
            return Ok(Some(PassedBatch { batch, bytes }));
        }

        let mut bytes = 0;
        for record in source.records()?.iter() {
            let record = record?;
            let is_too_large = self.record_limit.is_some_and(|limit| record.size() > limit);
            if is_too_large || !self.accepts(record.key.is_some(), record.timestamp) {
                return Ok(None);
            }
            bytes += record.size();
        }

        // Earlier measurements beyond the sampling budget do not postpone the next sample.
        sizes.measured = (sizes.measured).min(EXACT_BYTES + sizes.passed / SAMPLE_RATIO) + stored;
        sizes.latest = Some(Sample { codec, stored, bytes });
        Ok(Some(PassedBatch { batch, bytes }))
    }

    /// Whether the target topic accepts a record with these properties, whatever its size.
    fn accepts(&self, has_key: bool, timestamp: i64) -> bool {
        self.limits.check(RecordShape { bytes: 0, has_key, timestamp }, self.now).is_none()
    }

    /// Returns the stored size below which compressing a batch's records again costs less than a
    /// request.
    fn merge_threshold(&self, codec: Codec) -> usize {
        let bytes = match codec {
            Codec::None | Codec::Lz4 | Codec::Snappy => 24 << 10,
            Codec::Zstd => 4 << 10,
            Codec::Gzip => 1 << 10,
        };
        if self.is_replicated { bytes * REPLICATION_COST } else { bytes }
    }
}
