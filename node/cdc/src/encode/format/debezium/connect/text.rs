//! Converts a JSON payload to the text that Connect's StringConverter and header converter write.

use super::scanner::{self, JsonScanner, JsonToken};
use super::{ConnectSchema, ConnectType};
use crate::encode::text::{civil_date, iso_date, iso_time, number};
use crate::values::data_type::temporal::DAY_US;

const DAY_MS: i64 = DAY_US / 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TextStyle {
    /// Java's `toString`, as in `Struct{id=1,tags=[a, b]}`.
    Java,
    /// A header's whole value, in which a string has no quotes.
    Header,
    /// A part of a header's value, as in `{"id":1,"tags":["a","b"]}`.
    InHeader,
}

/// Appends the next value of `json`. Returns `None` if it does not fit `schema`.
pub(crate) fn write(
    out: &mut Vec<u8>,
    schema: &ConnectSchema,
    json: &mut JsonScanner<'_>,
    style: TextStyle,
) -> Option<()> {
    let inner = if style == TextStyle::Java { style } else { TextStyle::InHeader };
    let (comma, colon): (&[u8], u8) =
        if style == TextStyle::Java { (b", ", b'=') } else { (b",", b':') };

    match (&schema.kind, json.next()?) {
        (_, JsonToken::Null) => out.extend_from_slice(b"null"),
        (_, JsonToken::Boolean(value)) => {
            out.extend_from_slice(if value { b"true" } else { b"false" })
        }
        (_, JsonToken::Number(text)) if schema.is(ConnectSchema::DATE) => {
            date(out, scanner::parse::<i64>(text)? * DAY_MS, style)
        }
        (_, JsonToken::Number(text))
            if schema.is(ConnectSchema::TIME) || schema.is(ConnectSchema::TIMESTAMP) =>
        {
            date(out, scanner::parse(text)?, style)
        }
        (_, JsonToken::Number(text))
        | (ConnectType::Float | ConnectType::Double, JsonToken::String(text)) => {
            out.extend_from_slice(text)
        }
        (_, JsonToken::String(text)) if schema.is(ConnectSchema::DECIMAL) => {
            decimal(out, text, schema.parameter("scale")?.parse().ok()?)?
        }
        (_, JsonToken::String(text)) => string(out, style, |out| scanner::unescape(out, text))?,
        (ConnectType::Array(items), JsonToken::Array) => {
            list(out, json, *b"[]", comma, |out, json| write(out, items, json, inner))?
        }
        (ConnectType::Map(parts), _) => list(out, json, *b"{}", comma, |out, json| {
            let is_pair = json.accept(JsonToken::Array);
            write(out, &parts[0], json, inner)?;
            out.push(colon);
            write(out, &parts[1], json, inner)?;
            (!is_pair || json.accept(JsonToken::End)).then_some(())
        })?,
        (ConnectType::Struct(fields), JsonToken::Object) => {
            out.extend_from_slice(if style == TextStyle::Java { b"Struct{" } else { b"{" });
            let start = out.len();
            for (name, field) in fields {
                json.next()?;
                if style == TextStyle::Java && json.accept(JsonToken::Null) {
                    continue;
                }
                out.extend((out.len() > start).then_some(b','));
                string(out, inner, |out| {
                    out.extend_from_slice(name.as_bytes());
                    Some(())
                })?;
                out.push(colon);
                write(out, field, json, inner)?;
            }
            out.push(b'}');
            json.accept(JsonToken::End).then_some(())?;
        }
        _ => return None,
    }
    Some(())
}

/// Appends the text that `write` produces. Within a header's value, it is quoted and escaped.
fn string(
    out: &mut Vec<u8>,
    style: TextStyle,
    write: impl FnOnce(&mut Vec<u8>) -> Option<()>,
) -> Option<()> {
    let start = out.len();
    write(out)?;
    if style == TextStyle::InHeader {
        let text = out.split_off(start);
        out.push(b'"');
        for byte in text {
            if matches!(byte, b'"' | b'\\') {
                out.push(b'\\');
            }
            out.push(byte);
        }
        out.push(b'"');
    }
    Some(())
}

fn list(
    out: &mut Vec<u8>,
    json: &mut JsonScanner<'_>,
    brackets: [u8; 2],
    comma: &[u8],
    write_element: impl Fn(&mut Vec<u8>, &mut JsonScanner<'_>) -> Option<()>,
) -> Option<()> {
    out.push(brackets[0]);
    let mut separator: &[u8] = b"";
    while !json.accept(JsonToken::End) {
        out.extend_from_slice(std::mem::replace(&mut separator, comma));
        write_element(out, json)?;
    }
    out.push(brackets[1]);
    Some(())
}

/// Writes a `java.util.Date` for a JVM that runs in UTC.
fn date(out: &mut Vec<u8>, unix_ms: i64, style: TextStyle) {
    let day = unix_ms.div_euclid(DAY_MS);
    let time_us = unix_ms.rem_euclid(DAY_MS) * 1_000;
    if style == TextStyle::Java {
        let (year, month, of_month) = civil_date(day);
        // Day 0, 1 January 1970, was a Thursday.
        let weekday = nth_word("Thu Fri Sat Sun Mon Tue Wed", day.rem_euclid(7));
        let month = nth_word("Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec", month - 1);
        out.extend(format!("{weekday} {month} {of_month:02} ").bytes());
        iso_time(out, time_us - time_us % 1_000_000, 0);
        out.extend_from_slice(b" UTC ");
        return number(out, year);
    }
    // The header converter guesses the type from the value.
    if unix_ms >= DAY_MS {
        iso_date(out, day);
        if time_us == 0 {
            return;
        }
        out.push(b'T');
    }
    iso_time(out, time_us, 3);
    out.push(b'Z');
}

fn nth_word(words: &str, index: i64) -> &str {
    words.split(' ').nth(index.try_into().unwrap_or(0)).unwrap_or_default()
}

/// Writes a decimal as Java's `BigDecimal.toString` does. `text` has the bytes of the unscaled
/// value in Base64.
fn decimal(out: &mut Vec<u8>, text: &[u8], scale: i64) -> Option<()> {
    let mut bytes = Vec::new();
    scanner::bytes(&mut bytes, text)?;
    let digits = num_bigint::BigInt::from_signed_bytes_be(&bytes).to_string();
    let (sign, digits) =
        digits.strip_prefix('-').map_or(("", digits.as_str()), |digits| ("-", digits));
    let exponent = i64::try_from(digits.len()).ok()? - 1 - scale;
    let text = match usize::try_from(scale) {
        Ok(0) => digits.to_owned(),
        Ok(scale) if exponent >= -6 => {
            let mut padded = format!("{digits:0>width$}", width = scale + 1);
            padded.insert(padded.len() - scale, '.');
            padded
        }
        _ => {
            let (first, rest) = digits.split_at(1);
            format!("{first}{}{rest}E{exponent:+}", if rest.is_empty() { "" } else { "." })
        }
    };
    out.extend(sign.bytes().chain(text.bytes()));
    Some(())
}
