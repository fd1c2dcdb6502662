//! Bounds the memory that one row takes, by leaving out its largest values while it is received.
//!
//! PostgreSQL sends a row of up to 1 GiB as one message, and each stage of a pipeline would hold a
//! copy. A [`MessageShortener`] replaces each value that cannot fit in a record with a short
//! marker. The marker passes through the pipeline like any other value, until the decoder rejects
//! the row. A row is still delivered if the task excludes the column.
//!
//! PostgreSQL cannot send a larger row at all. A query has the server replace a large `bytea`,
//! whose text has twice its size. The stream offers no such choice, and stops until the row's
//! transaction is skipped.

use tidewire_shared::{ByteSize, Fault, FaultKind, Lsn, WalRewindTarget};

use super::pgoutput::MalformedMessage;
use super::remedy::{rewind_remedy, then_repair};

/// A message of up to this size is always kept whole, so that its dead letter has every value.
const MIN_ROW_LIMIT: usize = 32 << 20;
/// A value of up to this size is always kept, because it may belong to the row's key.
const SMALL_VALUE_BYTES: usize = 64 << 10;
/// Precedes the length of a value that was left out. No text from the server has a NUL byte. The
/// second byte is not UTF-8, so the decoder finds a marker without a further check of each value.
const MARKER: &[u8] = b"\0\xFFtidewire: oversized value";
/// The hexadecimal digits of the `bytea` that a query returns for a value that it leaves out. The
/// value's length follows. The digits are random, so that no stored value has them by accident.
const SUBSTITUTE_DIGITS: &str = "c1f07a5e93d2486bb7e0359ad84c6f12";
/// The longest text of a value that the server can send, with room for the rest of its row.
const MAX_SENDABLE_BYTES: usize = 1_000_000_000;
/// The tag and the length of a message.
const HEADER_BYTES: usize = 5;
/// The rest of an XLogData message before its payload: a tag, two LSNs and a time.
const WAL_DATA_PREFIX: usize = 25;
/// The rest of a decoded change before its payload: the column count, an LSN with its length, and
/// the length of the payload.
const DECODED_PREFIX: usize = 18;

/// Returns the size above which a message is shortened. An update has two versions of its row, and
/// the text of a `bytea` has twice its size, so a row whose values together fit in `record_bytes`
/// stays whole.
#[must_use]
pub fn row_limit(record_bytes: ByteSize) -> usize {
    usize::try_from(record_bytes.0).unwrap_or(usize::MAX).saturating_mul(4).max(MIN_ROW_LIMIT)
}

/// Returns the length of the value that was left out, if `value` is a marker.
#[must_use]
pub fn omitted_bytes(value: &[u8]) -> Option<usize> {
    let length = value.strip_prefix(MARKER)?.try_into().ok()?;
    Some(u32::from_be_bytes(length) as usize)
}

/// Returns an SQL expression for the `bytea` in `column`, which the server replaces if its text
/// exceeds `row_limit`. The server then does not read the value.
#[must_use]
pub fn bounded_bytea(column: &str, row_limit: usize) -> String {
    let limit = row_limit.clamp(MIN_ROW_LIMIT, MAX_SENDABLE_BYTES) / 2;
    format!(
        "CASE WHEN octet_length({column}) > {limit} \
         THEN decode('{SUBSTITUTE_DIGITS}', 'hex') || int4send(octet_length({column})) \
         ELSE {column} END"
    )
}

/// Returns the marker for `text`, if [`bounded_bytea`] has put that text in place of a value.
#[must_use]
pub fn marker_for_substitute(text: &[u8]) -> Option<Vec<u8>> {
    let digits = text.strip_prefix(b"\\x")?.strip_prefix(SUBSTITUTE_DIGITS.as_bytes())?;
    let bytes = u32::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?;
    let text_length = bytes.checked_mul(2)?.checked_add(2)?;
    Some([MARKER, &text_length.to_be_bytes()].concat())
}

/// Returns the error of a stream from `host` that has ended at a row of over 1 GiB. The commit
/// record of the row's transaction starts at `commit`.
#[must_use]
pub fn unsendable_change(host: &str, commit: Lsn) -> Fault {
    let message = format!(
        "cannot send a row of the transaction that commits at {commit}, because its text exceeds \
         1 GiB, as that of a bytea of 512 MiB does. The changes of all tables wait behind it"
    );
    // The server skips each transaction whose commit record starts before the stream does.
    let after = WalRewindTarget::Lsn(Lsn(commit.0 + 1));
    let skip = rewind_remedy("skip that transaction, whose other rows the repair restores", after);
    Fault::new(FaultKind::SourceState, host, message).remedy(then_repair(skip))
}

/// The kinds of protocol message that carry rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowMessage {
    /// CopyData of the replication stream, with a pgoutput message.
    WalData,
    /// A DataRow of `pg_logical_slot_get_binary_changes`, with an LSN and a pgoutput message.
    DecodedChange,
    /// A DataRow of any other query.
    DataRow,
}

/// A part of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    /// Everything up to and including the type of a pgoutput message.
    MessageType,
    /// One byte of the prefix of a logical decoding message.
    PrefixByte,
    /// The byte that begins a tuple or one of its columns.
    Tag,
    /// The length of a value.
    Length,
    /// A value that is kept, or other bytes that a column follows.
    Kept,
    /// A value that is left out.
    Omitted,
}

/// Rewrites one message, which can arrive in pieces of any size.
#[derive(Debug)]
pub struct MessageShortener {
    kind: RowMessage,
    limit: usize,
    output: Vec<u8>,
    /// The bytes of the message that have not arrived.
    remaining: usize,
    field: Field,
    /// The bytes of `field` that have not arrived.
    field_remaining: usize,
}

impl MessageShortener {
    /// Begins a message of `length` bytes, counted from its tag. `limit` is the result of
    /// [`row_limit`].
    #[must_use]
    pub fn new(kind: RowMessage, length: usize, limit: usize) -> Self {
        let (field, bytes) = match kind {
            RowMessage::WalData => (Field::MessageType, WAL_DATA_PREFIX + 1),
            RowMessage::DecodedChange => (Field::MessageType, DECODED_PREFIX + 1),
            RowMessage::DataRow => (Field::Kept, size_of::<u16>()),
        };
        let field_remaining = HEADER_BYTES + bytes;
        Self { kind, limit, output: Vec::new(), remaining: length, field, field_remaining }
    }

    /// Consumes the part of `input` that belongs to the message, and returns its length.
    ///
    /// # Errors
    /// Fails if a field is invalid or extends beyond the message.
    pub fn push(&mut self, input: &[u8]) -> Result<usize, MalformedMessage> {
        let consumed = input.len().min(self.remaining);
        let mut input = &input[..consumed];
        while !input.is_empty() {
            if self.field_remaining > self.remaining {
                return Err("message is truncated");
            }

            let (part, rest) = input.split_at(input.len().min(self.field_remaining));
            if self.field != Field::Omitted {
                self.output.extend_from_slice(part);
            }
            input = rest;
            self.remaining -= part.len();
            self.field_remaining -= part.len();

            if self.field_remaining == 0 {
                (self.field, self.field_remaining) = self.next_field()?;
            }
        }
        Ok(consumed)
    }

    /// Takes the shortened message once all of the original has arrived.
    pub fn finish(&mut self) -> Option<Vec<u8>> {
        if self.remaining > 0 {
            return None;
        }

        let length = self.output.len();
        self.write_length_before(HEADER_BYTES, length - 1);
        if self.kind == RowMessage::DecodedChange {
            let payload = HEADER_BYTES + DECODED_PREFIX;
            self.write_length_before(payload, length - payload);
        }
        Some(std::mem::take(&mut self.output))
    }

    /// Returns the field that follows the one that has just arrived, and its length.
    fn next_field(&mut self) -> Result<(Field, usize), MalformedMessage> {
        const LENGTH: (Field, usize) = (Field::Length, size_of::<u32>());
        Ok(match (self.field, self.output.last()) {
            // The table's OID follows.
            (Field::MessageType, Some(b'I' | b'U' | b'D')) => (Field::Kept, size_of::<u32>()),
            // Flags and an LSN precede the first byte of the prefix.
            (Field::MessageType, Some(b'M')) => (Field::PrefixByte, 1 + size_of::<u64>() + 1),
            (Field::MessageType, _) => (Field::Kept, self.remaining),
            (Field::PrefixByte, Some(0)) | (Field::Tag, Some(b't' | b'b')) => LENGTH,
            (Field::PrefixByte, _) => (Field::PrefixByte, 1),
            // The number of columns follows.
            (Field::Tag, Some(b'N' | b'K' | b'O')) => (Field::Kept, size_of::<u16>()),
            (Field::Tag, Some(b'n' | b'u')) => (Field::Tag, 1),
            (Field::Tag, _) => return Err("column has an unknown kind"),
            (Field::Length, _) => self.begin_value()?,
            (Field::Kept | Field::Omitted, _) if self.kind == RowMessage::DataRow => LENGTH,
            (Field::Kept | Field::Omitted, _) => (Field::Tag, 1),
        })
    }

    /// Decides whether to keep the value whose length has just arrived, or to write a marker
    /// instead.
    fn begin_value(&mut self) -> Result<(Field, usize), MalformedMessage> {
        let declared: [u8; 4] = *self.output.last_chunk().ok_or("value has no length")?;
        // NULL has the length -1.
        let length = usize::try_from(i32::from_be_bytes(declared)).unwrap_or(0);
        if length > self.remaining {
            return Err("message is truncated");
        }

        let fits = length <= self.limit / 2 && self.output.len() + length <= self.limit;
        if fits || length <= SMALL_VALUE_BYTES {
            return Ok((Field::Kept, length));
        }
        self.write_length_before(self.output.len(), MARKER.len() + declared.len());
        self.output.extend_from_slice(MARKER);
        self.output.extend_from_slice(&declared);
        Ok((Field::Omitted, length))
    }

    /// Replaces the length that ends at the offset `end` of the output.
    fn write_length_before(&mut self, end: usize, length: usize) {
        // The new length fits into a `u32`, because it is no larger than the old length.
        let length = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
        self.output[end - length.len()..end].copy_from_slice(&length);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 400_000;

    fn with_length(bytes: &[u8], extra: usize) -> Vec<u8> {
        [&u32::try_from(bytes.len() + extra).unwrap().to_be_bytes(), bytes].concat()
    }

    fn marker(length: u32) -> Vec<u8> {
        [MARKER, &length.to_be_bytes()].concat()
    }

    fn wal_data(payload: &[u8]) -> Vec<u8> {
        [vec![b'd'], with_length(&[&b"w"[..], &[7; 24], payload].concat(), 4)].concat()
    }

    fn data_row(values: &[Option<Vec<u8>>]) -> Vec<u8> {
        let mut body = u16::try_from(values.len()).unwrap().to_be_bytes().to_vec();
        for value in values {
            body.extend(value.as_ref().map_or_else(|| vec![0xFF; 4], |it| with_length(it, 0)));
        }
        [vec![b'D'], with_length(&body, 4)].concat()
    }

    /// A message with these values. In pgoutput, it is an update that also has an old key.
    fn message(kind: RowMessage, values: &[Option<Vec<u8>>]) -> Vec<u8> {
        let mut update = b"U\0\0\0\x09K\0\x02nuN\0\x09".to_vec();
        for value in values {
            update.push(if value.is_some() { b't' } else { b'n' });
            update.extend(value.iter().flat_map(|it| with_length(it, 0)));
        }
        match kind {
            RowMessage::WalData => wal_data(&update),
            RowMessage::DecodedChange => data_row(&[Some(vec![7; 8]), Some(update)]),
            RowMessage::DataRow => data_row(values),
        }
    }

    fn shorten(
        kind: RowMessage,
        message: &[u8],
        piece: usize,
    ) -> Result<Vec<u8>, MalformedMessage> {
        let mut shortener = MessageShortener::new(kind, message.len(), LIMIT);
        assert_eq!(shortener.finish(), None);
        let input = [message, b"the next message"].concat();
        let consumed =
            input.chunks(piece).map(|it| shortener.push(it)).sum::<Result<usize, _>>()?;
        assert_eq!(consumed, message.len());
        Ok(shortener.finish().unwrap())
    }

    #[test]
    fn values_that_do_not_fit_become_markers_however_the_message_is_split() {
        let lengths = [3, 200_001, 190_000, 0, 190_000, 70_000, 60_000, 0];
        let mut values = Vec::from(lengths.map(|length| Some(vec![b't'; length])));
        values.insert(2, None);
        let mut expected = values.clone();
        expected[1] = Some(marker(200_001));
        expected[6] = Some(marker(70_000));

        for kind in [RowMessage::WalData, RowMessage::DecodedChange, RowMessage::DataRow] {
            for piece in [1, 7, 1 << 20] {
                let shortened = shorten(kind, &message(kind, &values), piece).unwrap();
                assert!(shortened == message(kind, &expected), "{kind:?} in pieces of {piece}");
            }
        }
        assert_eq!(omitted_bytes(&marker(70_000)), Some(70_000));
    }

    #[test]
    fn substitute_of_a_bytea_becomes_a_marker_with_the_length_of_its_text() {
        let text = format!("\\x{SUBSTITUTE_DIGITS}{:08x}", 540_000_000);
        assert_eq!(marker_for_substitute(text.as_bytes()), Some(marker(1_080_000_002)));
        assert_eq!(marker_for_substitute(b"\\x202fbf00"), None);
    }

    #[test]
    fn content_of_a_logical_message_becomes_a_marker() {
        for prefix in ["\0", "audit\0"] {
            let logical = |content: &[u8]| {
                wal_data(
                    &[&b"M"[..], &[0; 9], prefix.as_bytes(), &with_length(content, 0)].concat(),
                )
            };
            let shortened = shorten(RowMessage::WalData, &logical(&vec![0; 500_000]), 1_000);
            assert_eq!(shortened, Ok(logical(&marker(500_000))));
        }
    }

    #[test]
    fn value_that_extends_beyond_its_message_is_an_error() {
        let row = data_row(&[Some(vec![0; 500_000])]);
        assert!(shorten(RowMessage::DataRow, &row[..row.len() - 1], 1_000).is_err());
    }
}
