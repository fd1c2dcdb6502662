//! Converts PostgreSQL's ISO dates and times to the Avro `DateTime` type. Components are copied as
//! they are, without allocation or calendar arithmetic.

use super::avro;
use crate::cdc::encode::format::pg_text::{Cursor, Zone};

/// The result of parsing a date or time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ParseOutcome {
    /// A value that `DateTime` can represent.
    Value(DateTime),
    /// An infinite value or a BC date.
    Unrepresentable,
    /// Not in ISO form.
    Malformed,
}

/// A date, a time of day or both, with an optional UTC offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DateTime {
    date: Option<[i32; 3]>,
    /// Hour, minute, second, microsecond.
    time: Option<[i32; 4]>,
    pub(super) zone: Option<Zone>,
}

/// Parses a date such as `2026-08-10`.
pub(super) fn date(text: &[u8]) -> ParseOutcome {
    parse_with(text, |cursor| Some(DateTime { date: Some(cursor.date()?), ..DateTime::default() }))
}

/// Parses a time such as `06:16:00.123456`.
pub(super) fn time(text: &[u8]) -> ParseOutcome {
    parse_with(text, |cursor| Some(DateTime { time: Some(cursor.time()?), ..DateTime::default() }))
}

/// Parses a time such as `06:16:00.123456+02`.
pub(super) fn time_with_zone(text: &[u8]) -> ParseOutcome {
    parse_with(text, |cursor| {
        Some(DateTime { date: None, time: Some(cursor.time()?), zone: Some(cursor.zone()?) })
    })
}

/// Parses a timestamp such as `2026-08-10 06:16:00.123456`.
pub(super) fn timestamp(text: &[u8]) -> ParseOutcome {
    parse_with(text, |cursor| {
        let date = Some(cursor.date()?);
        cursor.expect(b' ')?;
        Some(DateTime { date, time: Some(cursor.time()?), zone: None })
    })
}

/// Parses a timestamp such as `2026-08-10 06:16:00.123456+00`.
pub(super) fn timestamp_with_zone(text: &[u8]) -> ParseOutcome {
    parse_with(text, |cursor| {
        let date = Some(cursor.date()?);
        cursor.expect(b' ')?;
        Some(DateTime { date, time: Some(cursor.time()?), zone: Some(cursor.zone()?) })
    })
}

#[inline]
fn parse_with(text: &[u8], read: impl FnOnce(&mut Cursor<'_>) -> Option<DateTime>) -> ParseOutcome {
    let mut cursor = Cursor { rest: text };
    match read(&mut cursor) {
        Some(value) if cursor.rest.is_empty() => ParseOutcome::Value(value),
        Some(_) if cursor.rest == b" BC" => ParseOutcome::Unrepresentable,
        None if matches!(text, b"infinity" | b"-infinity") => ParseOutcome::Unrepresentable,
        _ => ParseOutcome::Malformed,
    }
}

impl DateTime {
    /// Writes the components from year to microsecond, with null for absent ones, then the offset
    /// if there is one.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        parts(out, self.date);
        parts(out, self.time);
        if let Some(zone) = self.zone {
            zone.write(out);
        }
    }
}

#[inline]
fn parts<const N: usize>(out: &mut Vec<u8>, values: Option<[i32; N]>) {
    match values {
        None => out.extend_from_slice(&[avro::NULL; N]),
        Some(values) => {
            for value in values {
                // Branch 1: an int.
                out.push(2);
                avro::long(out, i64::from(value));
            }
        }
    }
}

impl Zone {
    /// Writes an offset such as `+08:00`, adding seconds only if they are nonzero.
    fn write(&self, out: &mut Vec<u8>) {
        let [hours, minutes, seconds] = self.parts;
        let has_seconds = seconds != *b"00";
        // The length, zigzag: 6 or 9.
        out.push(if has_seconds { 18 } else { 12 });
        out.extend_from_slice(&[self.sign, hours[0], hours[1], b':', minutes[0], minutes[1]]);
        if has_seconds {
            out.extend_from_slice(&[b':', seconds[0], seconds[1]]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(parsed: ParseOutcome) -> DateTime {
        match parsed {
            ParseOutcome::Value(value) => value,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn components_are_preserved() {
        let whole = value(timestamp_with_zone(b"2026-08-10 06:16:00.1204+00"));
        assert_eq!(whole.date, Some([2026, 8, 10]));
        assert_eq!(whole.time, Some([6, 16, 0, 120_400]));
        assert_eq!(value(date(b"294276-12-31")).date, Some([294_276, 12, 31]));
        assert_eq!(value(date(b"5874897-12-31")).date, Some([5_874_897, 12, 31]));
        assert_eq!(value(time(b"24:00:00")).time, Some([24, 0, 0, 0]));
        assert_eq!(value(timestamp(b"0001-01-01 00:00:00")).date, Some([1, 1, 1]));
    }

    #[test]
    fn offsets_include_seconds_only_if_nonzero() {
        for (text, written) in [
            (&b"01:02:03+00"[..], &b"\x0c+00:00"[..]),
            (b"01:02:03-05:30", b"\x0c-05:30"),
            (b"01:02:03+02:30:15", b"\x12+02:30:15"),
        ] {
            let mut out = Vec::new();
            value(time_with_zone(text)).zone.expect("zone").write(&mut out);
            assert_eq!(out, written);
        }
    }

    #[test]
    fn distinguishes_unrepresentable_from_malformed_values() {
        for text in [&b"infinity"[..], b"-infinity", b"0044-03-15 BC"] {
            assert_eq!(date(text), ParseOutcome::Unrepresentable);
        }
        assert_eq!(timestamp(b"0044-03-15 01:02:03.5 BC"), ParseOutcome::Unrepresentable);
        assert_eq!(
            timestamp_with_zone(b"0044-03-15 01:02:03+00 BC"),
            ParseOutcome::Unrepresentable
        );
        for text in
            [&b""[..], b"2026", b"2026-13-01", b"26-01-01", b"2026-01-01 AD", b"0x2026-01-01"]
        {
            assert_eq!(date(text), ParseOutcome::Malformed);
        }
        for text in [&b"1:2:3"[..], b"25:00:00", b"01:02:03.", b"01:02:03.1234567", b"01:02:03+00"]
        {
            assert_eq!(time(text), ParseOutcome::Malformed);
        }
    }
}
