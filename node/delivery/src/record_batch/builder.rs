//! Encodes records into a batch.

use super::codec::GzipEffort;
use super::{BatchError, Codec, HEADER_BYTES, MAGIC, OutgoingBatch, RecordHeader, field, write};
use crate::varint;

/// The records of one batch, before compression.
#[derive(Debug)]
pub struct BatchBuilder {
    /// Room for the header, then the records.
    bytes: Vec<u8>,
    max_bytes: usize,
    count: i32,
    base_timestamp: i64,
    max_timestamp: i64,
}

impl BatchBuilder {
    /// Creates an empty batch that holds up to `max_bytes` before compression. The first record is
    /// accepted even if it exceeds that limit.
    #[must_use]
    pub fn new(max_bytes: usize) -> Self {
        Self {
            bytes: vec![0; HEADER_BYTES],
            max_bytes,
            count: 0,
            base_timestamp: 0,
            max_timestamp: -1,
        }
    }

    /// Returns the memory in use, in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.bytes.capacity()
    }

    /// Returns the number of records.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count.cast_unsigned()
    }

    /// Appends a record. Returns `false` if it does not fit.
    #[must_use]
    pub fn push<'a>(
        &mut self,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl Iterator<Item = RecordHeader<'a>> + Clone,
    ) -> bool {
        if self.count == 0 {
            self.base_timestamp = timestamp;
        }

        let deltas = [timestamp.wrapping_sub(self.base_timestamp), self.count.into()];
        let (header_count, header_bytes) =
            headers.clone().fold((0, 0), |(count, bytes), (name, value)| {
                (count + 1, bytes + nullable_size(Some(name)) + nullable_size(value))
            });
        // The first byte holds the record's attributes.
        let size = 1
            + deltas.map(varint::size).iter().sum::<usize>()
            + nullable_size(key)
            + nullable_size(value)
            + varint::size(header_count)
            + header_bytes;

        let out = &mut self.bytes;
        let end = out.len() + varint::size(size as i64) + size;
        if self.count > 0 && end > self.max_bytes {
            return false;
        }
        // Double the capacity, but not beyond the size limit unless this record needs it.
        if end > out.capacity() {
            out.reserve_exact((2 * out.capacity()).min(self.max_bytes).max(end) - out.len());
        }

        varint::write(out, size as i64);
        // Records have no attributes.
        out.push(0);
        deltas.into_iter().for_each(|delta| varint::write(out, delta));
        put_nullable(out, key);
        put_nullable(out, value);
        varint::write(out, header_count);
        for (name, value) in headers {
            put_nullable(out, Some(name));
            put_nullable(out, value);
        }

        self.count += 1;
        self.max_timestamp = self.max_timestamp.max(timestamp);
        true
    }

    /// Compresses the records, unless that would enlarge them.
    ///
    /// # Errors
    /// Fails if the batch is too large for its length field.
    pub fn finish(self, codec: Codec) -> Result<OutgoingBatch, BatchError> {
        // Compress harder if a single record exceeds the batch size. Such a record may fit into the
        // target topic only if it becomes as small as it was in the source topic.
        let effort =
            if self.bytes.len() > self.max_bytes { GzipEffort::Standard } else { GzipEffort::Fast };
        let mut compressed = vec![0; HEADER_BYTES];
        let is_smaller = codec != Codec::None
            && codec.compress(&self.bytes[HEADER_BYTES..], effort, &mut compressed).is_ok()
            && compressed.len() < self.bytes.len();
        let (mut bytes, codec) =
            if is_smaller { (compressed, codec) } else { (self.bytes, Codec::None) };
        let length =
            i32::try_from(bytes.len() - field::LEADER_EPOCH).map_err(|_| BatchError::TooLarge)?;
        write(&mut bytes, field::LENGTH, length.to_be_bytes());
        write(&mut bytes, field::MAGIC, [MAGIC]);
        write(&mut bytes, field::ATTRIBUTES, (codec as u16).to_be_bytes());
        write(&mut bytes, field::LAST_OFFSET_DELTA, (self.count - 1).to_be_bytes());
        write(&mut bytes, field::BASE_TIMESTAMP, self.base_timestamp.to_be_bytes());
        write(&mut bytes, field::MAX_TIMESTAMP, self.max_timestamp.to_be_bytes());
        write(&mut bytes, field::COUNT, self.count.to_be_bytes());
        bytes.shrink_to_fit();
        Ok(OutgoingBatch(bytes))
    }
}

/// Returns the number of bytes that [`put_nullable`] appends.
#[inline]
fn nullable_size(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| varint::size(bytes.len() as i64) + bytes.len())
}

/// Appends a byte string with a varint length prefix, which is -1 for null.
#[inline]
fn put_nullable(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    varint::write(out, bytes.map_or(-1, |bytes| bytes.len() as i64));
    out.extend_from_slice(bytes.unwrap_or_default());
}
