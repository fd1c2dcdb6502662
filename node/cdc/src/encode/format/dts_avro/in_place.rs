//! Parses a DTS Avro record without building a tree, and borrows its text.
//!
//! It follows `schemas/Record.avsc` field by field, and shares no code with the writer.

use std::borrow::Cow;
use std::fmt::Write as _;

use crate::encode::format::reader::{self, DeliveredColumns, ParsedChange};
use crate::values::change::ChangeOperation;

/// Returns `None` if `value` is not exactly one record of a row change or of DDL.
pub(super) fn change(value: &[u8]) -> Option<ParsedChange<'_>> {
    let mut input = Input(value);
    input.skip_longs(3)?; // version, id, sourceTimestamp
    let position = reader::position(input.string()?, '@');
    input.bytes()?; // safeSourcePosition
    input.bytes()?; // sourceTxid
    input.long()?; // source.sourceType
    input.bytes()?; // source.version
    let operation = match input.long()? {
        // The symbols INSERT and INIT, then UPDATE, DELETE and DDL.
        0 | 16 => ChangeOperation::Insert,
        1 => ChangeOperation::Update,
        2 => ChangeOperation::Delete,
        3 => ChangeOperation::Truncate,
        _ => return None,
    };
    let table = input.optional(Input::string)??.into();
    input.optional(|input| input.items(|input| input.skip_longs(1)))?; // processTimestamps
    input.items(|input| input.bytes().and_then(|_| input.bytes()).map(drop))?; // tags
    let mut names = Vec::with_capacity(16);
    input.array(|input| {
        names.push(input.string()?);
        input.skip_longs(1) // dataTypeNumber
    })?;
    let before = input.image(&names)?;
    let after = input.image(&names)?;
    input.long()?; // bornTimestamp
    input.0.is_empty().then_some(ParsedChange { table, operation, position, before, after })
}

/// The unread part of a record. Each method returns `None` if it is malformed.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    /// Reads a row image whose columns have these `names`. A null or a string is an empty row.
    fn image(&mut self, names: &[&'a str]) -> Option<DeliveredColumns<'a>> {
        let mut row = DeliveredColumns::new();
        let mut unread = names.iter();
        let is_array = self.array(|input| {
            row.reserve(unread.len());
            let name = Cow::from(*unread.next()?);
            match input.long()? {
                0 => row.push((name, None)),
                // The symbol NONE of EmptyObject: the record does not carry the column.
                12 => return (input.long()? == 1).then_some(()),
                branch => row.push((name, Some(input.column(branch)?))),
            }
            Some(())
        })?;
        (!is_array || unread.len() == 0).then_some(row)
    }

    /// Reads the column type that has the index `branch` in the union of an image.
    fn column(&mut self, branch: i64) -> Option<Cow<'a, str>> {
        Some(match branch {
            // Integer
            1 => self.long().and_then(|_| self.string())?.into(),
            // Character, TextGeometry and TextObject
            2 | 9 | 11 => self.bytes().and_then(|_| self.string())?.into(),
            // Decimal
            3 => {
                let digits = self.string()?;
                self.skip_longs(2)?;
                digits.into()
            }
            // Float
            4 => {
                let (number, rest) = self.0.split_first_chunk()?;
                self.0 = rest;
                self.skip_longs(2)?;
                float_text(f64::from_le_bytes(*number)).into()
            }
            6 => self.date_time()?.text()?.into(),
            // TimestampWithTimeZone
            7 => (self.date_time()?.text()? + self.string()?).into(),
            // BinaryGeometry and BinaryObject
            8 | 10 => match self.string()? {
                "BYTEA" => bytea_text(self.bytes()?).into(),
                _ => self.string()?.into(),
            },
            _ => return None,
        })
    }

    fn date_time(&mut self) -> Option<DtsDateTime> {
        let mut parts = [None; 7];
        for part in &mut parts {
            *part = self.optional(|input| input.long()?.try_into().ok())?;
        }
        Some(DtsDateTime(parts))
    }

    /// Reads a union of null, a string and an array. Returns whether it is the array.
    fn array(&mut self, item: impl FnMut(&mut Self) -> Option<()>) -> Option<bool> {
        match self.long()? {
            0 => Some(false),
            1 => self.bytes().map(|_| false),
            2 => self.items(item).map(|()| true),
            _ => None,
        }
    }

    /// Reads the blocks of an array or a map.
    fn items(&mut self, mut item: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        loop {
            let count = self.long()?;
            match count {
                0 => return Some(()),
                // The block's size follows.
                ..0 => self.skip_longs(1)?,
                _ => {}
            }
            (0..count.unsigned_abs()).try_for_each(|_| item(self))?;
        }
    }

    /// Reads a union of null and one type.
    fn optional<T>(&mut self, value: impl FnOnce(&mut Self) -> Option<T>) -> Option<Option<T>> {
        match self.long()? {
            0 => Some(None),
            1 => value(self).map(Some),
            _ => None,
        }
    }

    fn string(&mut self) -> Option<&'a str> {
        str::from_utf8(self.bytes()?).ok()
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.long()?.try_into().ok()?;
        self.0.split_off(..length)
    }

    fn skip_longs(&mut self, count: usize) -> Option<()> {
        (0..count).try_for_each(|_| self.long().map(drop))
    }

    /// Reads a zigzag varint.
    fn long(&mut self) -> Option<i64> {
        let mut zigzag = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = *self.0.split_off_first()?;
            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
            }
        }
        None
    }
}

/// The year, month, day, hour, minute, second and `millis`, which despite its name holds
/// microseconds.
pub(super) struct DtsDateTime(pub(super) [Option<i32>; 7]);

impl DtsDateTime {
    /// Formats a date, a time or both.
    pub(super) fn text(&self) -> Option<String> {
        let mut text = String::with_capacity(32);
        if let [Some(year), Some(month), Some(day), ..] = self.0 {
            write!(text, "{year:04}-{month:02}-{day:02}").ok()?;
        }
        if let [.., Some(hour), Some(minute), Some(second), Some(micros)] = self.0 {
            let separator = if text.is_empty() { "" } else { " " };
            write!(text, "{separator}{hour:02}:{minute:02}:{second:02}").ok()?;
            if micros != 0 {
                write!(text, ".{micros:06}").ok()?;
                text.truncate(text.trim_end_matches('0').len());
            }
        }
        (!text.is_empty()).then_some(text)
    }
}

pub(super) fn float_text(number: f64) -> String {
    format!("{number:?}").replace("inf", "Infinity")
}

pub(super) fn bytea_text(bytes: &[u8]) -> String {
    let nibbles = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    let digits = nibbles.filter_map(|nibble| char::from_digit(nibble.into(), 16));
    "\\x".chars().chain(digits).collect()
}
