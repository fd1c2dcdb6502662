//! Encodes column values as branches of the DTS Avro value union.

use super::avro;
use crate::values::data_type::number::{self, Decimal};
use crate::values::data_type::temporal::{self, Date, PgInstant, TimeOfDay, Zone};
use crate::values::data_type::{LogicalType, binary};

/// The type name for values without a dedicated branch.
const XTYPE: &[u8] = b"XTYPE";

/// Branches of the union of a value.
const INTEGER: u8 = 1;
const CHARACTER: u8 = 2;
const DECIMAL: u8 = 3;
const FLOAT: u8 = 4;
const DATE_TIME: u8 = 6;
const TIMESTAMP_WITH_TIME_ZONE: u8 = 7;
const BINARY_OBJECT: u8 = 10;
const TEXT_OBJECT: u8 = 11;

/// A branch number on the wire: a zigzag `long` of one byte.
const fn branch(number: u8) -> u8 {
    number * 2
}

/// Writes a value with its branch. The error describes the value that was expected.
#[inline]
pub(super) fn write(
    out: &mut Vec<u8>,
    logical_type: LogicalType,
    text: &[u8],
) -> Result<(), &'static str> {
    match logical_type {
        LogicalType::Int2 | LogicalType::Int4 | LogicalType::Int8 => integer(out, text)?,
        LogicalType::Text | LogicalType::PaddedText | LogicalType::Char => {
            // 8 is the length of the charset's name, 4, in zigzag encoding.
            out.extend_from_slice(&[branch(CHARACTER), 8]);
            out.extend_from_slice(b"utf8");
            avro::bytes(out, text);
        }
        LogicalType::Numeric => decimal(out, text)?,
        LogicalType::Float4 | LogicalType::Float8 => float(out, text)?,
        LogicalType::Date => instant(out, text, temporal::date(text).ok_or("a date")?),
        LogicalType::Timestamp => {
            instant(out, text, temporal::timestamp(text, false).ok_or("a timestamp")?);
        }
        LogicalType::TimestampTz => {
            let value = temporal::timestamp(text, true).ok_or("a timestamp with time zone")?;
            instant(out, text, value);
        }
        LogicalType::Time => {
            date_time(out, None, Some(temporal::time(text).ok_or("a time")?), None)
        }
        LogicalType::TimeTz => {
            let (time, zone) = temporal::time_with_zone(text).ok_or("a time with time zone")?;
            date_time(out, None, Some(time), Some(zone));
        }
        LogicalType::Bytea => bytea(out, text)?,
        LogicalType::Jsonb => {
            object(out, BINARY_OBJECT, b"JSON");
            avro::bytes(out, text);
        }
        LogicalType::Bool => text_object(out, b"BOOL", text),
        LogicalType::Json => text_object(out, b"JSON", text),
        LogicalType::Xml => text_object(out, b"XML", text),
        LogicalType::Uuid => text_object(out, b"UUID", text),
        LogicalType::Enum => text_object(out, b"ENUM", text),
        _ => text_object(out, XTYPE, text),
    }
    Ok(())
}

/// Writes a value of an earlier record. It becomes text if its column has since got another type.
pub(super) fn write_delivered(
    out: &mut Vec<u8>,
    logical_type: LogicalType,
    text: &[u8],
) -> Result<(), &'static str> {
    let start = out.len();
    write(out, logical_type, text).or_else(|_| {
        out.truncate(start);
        write(out, LogicalType::Other, text)
    })
}

fn object(out: &mut Vec<u8>, kind: u8, name: &[u8]) {
    out.push(branch(kind));
    avro::bytes(out, name);
}

fn text_object(out: &mut Vec<u8>, name: &[u8], text: &[u8]) {
    object(out, TEXT_OBJECT, name);
    avro::bytes(out, text);
}

fn integer(out: &mut Vec<u8>, text: &[u8]) -> Result<(), &'static str> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return Err("an integer");
    }
    // Precision is always 0.
    out.extend_from_slice(&[branch(INTEGER), 0]);
    avro::bytes(out, text);
    Ok(())
}

/// Writes a decimal with the precision and scale that Java's `BigDecimal` would infer. NaN and
/// infinities are written as text, because the DTS SDK cannot parse them as a Decimal.
fn decimal(out: &mut Vec<u8>, text: &[u8]) -> Result<(), &'static str> {
    if number::is_non_finite(text) {
        text_object(out, XTYPE, text);
        return Ok(());
    }
    let (precision, scale) = precision_and_scale(text).ok_or("a numeric")?;
    out.push(branch(DECIMAL));
    avro::bytes(out, text);
    avro::length(out, precision);
    avro::length(out, scale);
    Ok(())
}

#[inline]
fn precision_and_scale(text: &[u8]) -> Option<(usize, usize)> {
    let number = Decimal::parse_plain(text)?;
    let digits = number.whole.len() + number.fraction.len();
    Some(((digits - number.leading_zeros()).max(1), number.fraction.len()))
}

/// Writes a float. A `float4` becomes the double nearest to its shortest decimal representation.
fn float(out: &mut Vec<u8>, text: &[u8]) -> Result<(), &'static str> {
    out.push(branch(FLOAT));
    avro::double(out, number::float(text).ok_or("a floating-point number")?);
    // Alibaba Cloud DTS writes precision 8 and scale 15 for every float.
    out.extend_from_slice(&[16, 30]);
    Ok(())
}

/// Writes a date or timestamp. `DateTime` cannot represent BC dates and infinities, so they are
/// written as text.
#[inline]
fn instant(out: &mut Vec<u8>, text: &[u8], value: PgInstant) {
    match value {
        PgInstant::At(at) if !at.is_bc => date_time(out, Some(at.date), at.time, at.zone),
        _ => text_object(out, XTYPE, text),
    }
}

/// Writes the components from year to microsecond, with null for absent ones, then the offset if
/// there is one.
#[inline]
fn date_time(out: &mut Vec<u8>, date: Option<Date>, time: Option<TimeOfDay>, zone: Option<Zone>) {
    out.push(branch(if zone.is_some() { TIMESTAMP_WITH_TIME_ZONE } else { DATE_TIME }));
    parts(out, date.map(|date| [date.year, date.month, date.day]));
    parts(out, time.map(|time| [time.hour, time.minute, time.second, time.micro]));
    if let Some(zone) = zone {
        offset(out, zone);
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

/// Writes an offset such as `+08:00`, adding seconds only if they are nonzero.
fn offset(out: &mut Vec<u8>, zone: Zone) {
    let [hours, minutes, seconds] = zone.parts;
    let has_seconds = seconds != *b"00";
    // The length, zigzag: 6 or 9.
    out.push(if has_seconds { 18 } else { 12 });
    out.extend_from_slice(&[zone.sign, hours[0], hours[1], b':', minutes[0], minutes[1]]);
    if has_seconds {
        out.extend_from_slice(&[b':', seconds[0], seconds[1]]);
    }
}

fn bytea(out: &mut Vec<u8>, text: &[u8]) -> Result<(), &'static str> {
    object(out, BINARY_OBJECT, b"BYTEA");
    // The text is `\x` and two digits for each byte.
    avro::length(out, text.len().saturating_sub(2) / 2);
    binary::bytea(text, out).ok_or("bytea in hex form")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn precision_and_scale_match_big_decimal() {
        for (text, expected) in [
            ("0", (1, 0)),
            ("0.00", (1, 2)),
            ("0.05", (1, 2)),
            ("-12.50", (4, 2)),
            ("1000", (4, 0)),
            ("123456789012345678901234567890.1", (31, 1)),
        ] {
            assert_eq!(precision_and_scale(text.as_bytes()), Some(expected), "{text}");
        }
        for bad in ["", "-", ".", "1.2.3", "1e5", "x"] {
            assert_eq!(precision_and_scale(bad.as_bytes()), None, "{bad}");
        }
    }

    #[test]
    fn offsets_include_seconds_only_if_nonzero() {
        for (text, written) in [
            (&b"01:02:03+00"[..], &b"\x0c+00:00"[..]),
            (b"01:02:03-05:30", b"\x0c-05:30"),
            (b"01:02:03+02:30:15", b"\x12+02:30:15"),
        ] {
            let mut out = Vec::new();
            offset(&mut out, temporal::time_with_zone(text).expect("a time").1);
            assert_eq!(out, written);
        }
    }

    #[test]
    fn bc_dates_and_infinities_are_written_as_text() {
        for (kind, text) in [
            (LogicalType::Date, "infinity"),
            (LogicalType::Date, "-infinity"),
            (LogicalType::Date, "0044-03-15 BC"),
            (LogicalType::Timestamp, "0044-03-15 01:02:03.5 BC"),
            (LogicalType::TimestampTz, "0044-03-15 01:02:03+00 BC"),
        ] {
            let (mut out, mut expected) = (Vec::new(), Vec::new());
            write(&mut out, kind, text.as_bytes()).expect(text);
            text_object(&mut expected, XTYPE, text.as_bytes());
            assert_eq!(out, expected, "{text}");
        }
    }

    #[test]
    fn rejects_values_invalid_for_their_type() {
        for (kind, text) in [
            (LogicalType::Int4, "1.5"),
            (LogicalType::Int4, "-"),
            (LogicalType::Numeric, "1e9"),
            (LogicalType::Float8, "abc"),
            (LogicalType::Date, "10/08/2026"),
            (LogicalType::Timestamp, "2026-08-10"),
            (LogicalType::Bytea, "abc"),
            (LogicalType::Bytea, "\\x1"),
            (LogicalType::Bytea, "\\x1g"),
        ] {
            assert!(write(&mut Vec::new(), kind, text.as_bytes()).is_err(), "{kind:?} {text}");
        }
    }
}
