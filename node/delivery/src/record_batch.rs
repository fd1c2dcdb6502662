//! Kafka's record batches, format 2: reading them, building them, and deciding which are committed.
//!
//! A batch is a fixed header and a body of records, which may be compressed. The records hold their
//! offsets and timestamps relative to the header, so a body stays valid under another producer's
//! header.

mod builder;
mod codec;
mod committed;
mod records;
#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;

pub use builder::BatchBuilder;
pub use codec::Codec;
pub use committed::{AbortedTransaction, CommittedFilter};
pub use records::{BatchRecord, BatchRecords, RecordHeader, RecordHeaders};

/// The size of a batch without records.
pub const HEADER_BYTES: usize = 61;

/// The positions of the header's fields.
mod field {
    pub(super) const BASE_OFFSET: usize = 0;
    /// The batch length, which counts the bytes after this field.
    pub(super) const LENGTH: usize = 8;
    pub(super) const LEADER_EPOCH: usize = 12;
    pub(super) const MAGIC: usize = 16;
    /// The CRC-32C of the bytes after this field.
    pub(super) const CRC: usize = 17;
    pub(super) const ATTRIBUTES: usize = 21;
    pub(super) const LAST_OFFSET_DELTA: usize = 23;
    pub(super) const BASE_TIMESTAMP: usize = 27;
    pub(super) const MAX_TIMESTAMP: usize = 35;
    pub(super) const PRODUCER_ID: usize = 43;
    pub(super) const PRODUCER_EPOCH: usize = 51;
    pub(super) const BASE_SEQUENCE: usize = 53;
    pub(super) const COUNT: usize = 57;
}

const MAGIC: u8 = 2;
const CODEC_BITS: u16 = 0x07;
const LOG_APPEND_TIME: u16 = 0x08;
const TRANSACTIONAL: u16 = 0x10;
const CONTROL: u16 = 0x20;

/// Why a batch cannot be read or built. Each message completes a sentence that begins with "the
/// batch".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// Message format 0 or 1, of Kafka before 0.11.
    #[error("has the message format of Kafka before 0.11")]
    OldFormat,
    /// A later format or an unknown codec.
    #[error("has an unknown format or compression codec")]
    UnknownFormat,
    /// The content does not match its checksum.
    #[error("failed its CRC check")]
    Checksum,
    /// A length, count or offset is impossible, or the compressed data is invalid.
    #[error("is malformed")]
    Malformed,
    /// The records exceed the limit for decompression.
    #[error("exceeds {} MiB without compression", codec::MAX_BODY_BYTES >> 20)]
    TooLarge,
}

/// A producer ID with its epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ProducerEpoch {
    /// The producer ID.
    pub id: i64,
    /// The epoch.
    pub epoch: i16,
}

/// A fetched batch whose checksum and header are valid.
#[derive(Clone, Debug)]
pub struct RecordBatch {
    bytes: Bytes,
    codec: Codec,
}

impl RecordBatch {
    /// Removes the first batch from a partition's fetched data. Returns `None` at the end, where
    /// brokers may leave part of a batch.
    ///
    /// # Errors
    /// Fails if the batch is damaged or has another format.
    pub fn take(data: &mut Bytes) -> Result<Option<Self>, BatchError> {
        let Some(&magic) = data.get(field::MAGIC) else { return Ok(None) };
        if magic != MAGIC {
            return Err(if magic < MAGIC {
                BatchError::OldFormat
            } else {
                BatchError::UnknownFormat
            });
        }

        let length = usize::try_from(i32::from_be_bytes(read(data, field::LENGTH)));
        // The length field does not count the bytes up to its own end, where the leader epoch
        // begins.
        let size = length.map_or(0, |length| length + field::LEADER_EPOCH);
        if size < HEADER_BYTES {
            return Err(BatchError::Malformed);
        }
        if size > data.len() {
            return Ok(None);
        }

        let bytes = data.split_to(size);
        if checksum(&bytes) != read(&bytes, field::CRC) {
            return Err(BatchError::Checksum);
        }

        // A batch covers at least one offset, and after compaction more offsets than it has
        // records.
        let base_offset = i64::from_be_bytes(read(&bytes, field::BASE_OFFSET));
        let span = i64::from(i32::from_be_bytes(read(&bytes, field::LAST_OFFSET_DELTA))) + 1;
        let count = i64::from(u32::from_be_bytes(read(&bytes, field::COUNT)));
        if base_offset < 0 || span < count.max(1) || base_offset.checked_add(span).is_none() {
            return Err(BatchError::Malformed);
        }

        let codec = Codec::from_repr(attributes(&bytes) & CODEC_BITS);
        Ok(Some(Self { bytes, codec: codec.ok_or(BatchError::UnknownFormat)? }))
    }

    /// Stops sharing memory with the rest of the fetched data.
    pub fn detach(&mut self) {
        self.bytes = Bytes::copy_from_slice(&self.bytes);
    }

    /// Returns the stored size in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the codec of the body.
    #[must_use]
    pub fn codec(&self) -> Codec {
        self.codec
    }

    /// Returns the number of records.
    #[must_use]
    pub fn count(&self) -> u32 {
        u32::from_be_bytes(read(&self.bytes, field::COUNT))
    }

    /// Returns the offsets that the batch covers. After compaction, some have no record.
    #[must_use]
    pub fn offsets(&self) -> Range<i64> {
        let base = self.i64_field(field::BASE_OFFSET);
        let last_delta = i32::from_be_bytes(read(&self.bytes, field::LAST_OFFSET_DELTA));
        base..base + i64::from(last_delta) + 1
    }

    /// Returns the epoch of the leader that appended the batch.
    #[must_use]
    pub fn leader_epoch(&self) -> Option<i32> {
        Some(i32::from_be_bytes(read(&self.bytes, field::LEADER_EPOCH))).filter(|epoch| *epoch >= 0)
    }

    /// Returns the latest timestamp of any record.
    #[must_use]
    pub fn max_timestamp(&self) -> i64 {
        self.i64_field(field::MAX_TIMESTAMP)
    }

    /// Whether all records have [`Self::max_timestamp`], whatever the body says.
    #[must_use]
    pub fn has_log_append_time(&self) -> bool {
        self.has_attribute(LOG_APPEND_TIME)
    }

    /// Decompresses the body.
    ///
    /// # Errors
    /// Fails if it is malformed or too large.
    pub fn records(&self) -> Result<BatchRecords<'_>, BatchError> {
        Ok(BatchRecords { batch: self, body: self.codec.decompress(&self.bytes[HEADER_BYTES..])? })
    }

    /// Returns a copy to produce, or `None` if the records must be encoded again. A broker rejects
    /// gaps between offsets. It accepts the body of a batch with `LogAppendTime`, but consumers
    /// would then see the original producer's timestamps.
    #[must_use]
    pub fn to_outgoing(&self) -> Option<OutgoingBatch> {
        let offsets = self.offsets();
        let has_gaps = offsets.end - offsets.start != i64::from(self.count());
        (!has_gaps && !self.has_log_append_time()).then(|| OutgoingBatch(self.bytes.to_vec()))
    }

    fn has_attribute(&self, attribute: u16) -> bool {
        attributes(&self.bytes) & attribute != 0
    }

    fn i64_field(&self, at: usize) -> i64 {
        i64::from_be_bytes(read(&self.bytes, at))
    }
}

/// A batch that is ready to produce, except for its producer ID, epoch, sequence number and
/// checksum.
#[derive(Clone, Debug)]
pub struct OutgoingBatch(Vec<u8>);

impl OutgoingBatch {
    /// Returns the number of records.
    #[must_use]
    pub fn count(&self) -> u32 {
        u32::from_be_bytes(read(&self.0, field::COUNT))
    }

    /// Completes the batch for a transaction. Of the attributes, it keeps only the codec: a copied
    /// delete horizon would let the target remove tombstones early.
    #[must_use]
    pub fn seal(self, producer: ProducerEpoch, sequence: i32) -> Bytes {
        let mut bytes = self.0;
        let attributes = attributes(&bytes) & CODEC_BITS | TRANSACTIONAL;
        write(&mut bytes, field::BASE_OFFSET, 0_i64.to_be_bytes());
        write(&mut bytes, field::LEADER_EPOCH, (-1_i32).to_be_bytes());
        write(&mut bytes, field::ATTRIBUTES, attributes.to_be_bytes());
        write(&mut bytes, field::PRODUCER_ID, producer.id.to_be_bytes());
        write(&mut bytes, field::PRODUCER_EPOCH, producer.epoch.to_be_bytes());
        write(&mut bytes, field::BASE_SEQUENCE, sequence.to_be_bytes());
        let crc = checksum(&bytes);
        write(&mut bytes, field::CRC, crc);
        bytes.into()
    }
}

fn attributes(batch: &[u8]) -> u16 {
    u16::from_be_bytes(read(batch, field::ATTRIBUTES))
}

fn checksum(batch: &[u8]) -> [u8; 4] {
    crc32c::crc32c(&batch[field::ATTRIBUTES..]).to_be_bytes()
}

fn read<const N: usize>(batch: &[u8], at: usize) -> [u8; N] {
    std::array::from_fn(|index| batch[at + index])
}

fn write<const N: usize>(batch: &mut [u8], at: usize, value: [u8; N]) {
    batch[at..at + N].copy_from_slice(&value);
}
