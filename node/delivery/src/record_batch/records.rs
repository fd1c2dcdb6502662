//! Reads the records in the body of a batch, without copying them.

use std::borrow::Cow;

use super::{BatchError, RecordBatch, field};

/// The name and value of a record header.
pub type RecordHeader<'a> = (&'a [u8], Option<&'a [u8]>);

/// The decompressed body of a batch.
#[derive(Debug)]
pub struct BatchRecords<'a> {
    pub(super) batch: &'a RecordBatch,
    pub(super) body: Cow<'a, [u8]>,
}

/// A record as a consumer sees it.
#[derive(Clone, Copy, Debug)]
pub struct BatchRecord<'a> {
    /// The offset.
    pub offset: i64,
    /// Unix milliseconds, or -1.
    pub timestamp: i64,
    /// The key. A null key differs from an empty one.
    pub key: Option<&'a [u8]>,
    /// The value, or `None` for a tombstone.
    pub value: Option<&'a [u8]>,
    /// The headers.
    pub headers: RecordHeaders<'a>,
}

impl BatchRecord<'_> {
    /// Returns the combined size of the key and value in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        (self.key.map_or(0, <[u8]>::len) + self.value.map_or(0, <[u8]>::len)) as u64
    }
}

/// The encoded headers of a record, which are known to be valid.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecordHeaders<'a>(&'a [u8]);

impl<'a> RecordHeaders<'a> {
    /// Iterates over the headers in order.
    pub fn iter(self) -> impl Iterator<Item = RecordHeader<'a>> + Clone {
        let mut rest = self.0;
        std::iter::from_fn(move || take_header(&mut rest))
    }
}

impl BatchRecords<'_> {
    /// Iterates over the records. An error is the last item; it also reports a body with more or
    /// fewer records than the header counts.
    pub fn iter(&self) -> impl Iterator<Item = Result<BatchRecord<'_>, BatchError>> {
        let mut rest = &*self.body;
        let mut remaining = self.batch.count();
        let mut offsets = self.batch.offsets();
        let base_offset = offsets.start;
        let base_timestamp = self.batch.i64_field(field::BASE_TIMESTAMP);
        let append_time = self.batch.has_log_append_time().then(|| self.batch.max_timestamp());
        std::iter::from_fn(move || {
            if remaining == 0 && rest.is_empty() {
                return None;
            }
            let next = take_record(&mut rest, base_offset, base_timestamp);
            let Some(next) =
                next.filter(|record| remaining > 0 && offsets.contains(&record.offset))
            else {
                rest = &[];
                remaining = 0;
                return Some(Err(BatchError::Malformed));
            };
            offsets.start = next.offset + 1;
            remaining -= 1;
            Some(Ok(BatchRecord { timestamp: append_time.unwrap_or(next.timestamp), ..next }))
        })
    }

    /// Returns the combined size of all keys and values in bytes.
    ///
    /// # Errors
    /// Fails if a record is malformed.
    pub fn size(&self) -> Result<u64, BatchError> {
        self.iter().map(|record| Ok(record?.size())).sum()
    }
}

/// Removes the first record from `body`, and validates its headers. Returns `None` if the record is
/// malformed.
fn take_record<'a>(
    body: &mut &'a [u8],
    base_offset: i64,
    base_timestamp: i64,
) -> Option<BatchRecord<'a>> {
    let (_attributes, mut rest) = take_nullable(body)??.split_first()?;
    let timestamp = base_timestamp.wrapping_add(take_varint(&mut rest)?);
    let offset = base_offset.checked_add(take_varint(&mut rest)?)?;
    let key = take_nullable(&mut rest)?;
    let value = take_nullable(&mut rest)?;
    let count = usize::try_from(take_varint(&mut rest)?).ok()?;
    let headers = RecordHeaders(rest);
    for _ in 0..count {
        take_header(&mut rest)?;
    }
    rest.is_empty().then_some(BatchRecord { offset, timestamp, key, value, headers })
}

/// Removes a header from `rest`. Returns `None` if it is malformed, which includes a null name.
fn take_header<'a>(rest: &mut &'a [u8]) -> Option<RecordHeader<'a>> {
    Some((take_nullable(rest)??, take_nullable(rest)?))
}

/// Removes a byte string with a varint length prefix from `rest`. Returns `Some(None)` for a
/// negative length, which means null, and `None` if the input is malformed.
fn take_nullable<'a>(rest: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    let Ok(length) = usize::try_from(take_varint(rest)?) else { return Some(None) };
    rest.split_off(..length).map(Some)
}

/// Removes a zigzag varint from `rest`. See [`crate::varint`] for the format.
fn take_varint(rest: &mut &[u8]) -> Option<i64> {
    let mut zigzag = 0_u64;
    for shift in (0..64).step_by(7) {
        let byte = *rest.split_off_first()?;
        zigzag |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
        }
    }
    None
}
