//! Values that a release of Debezium writes differently from what its documentation says.

use super::kind::{DebeziumKind, TemporalPrecision};
use super::number::float;
use super::profile::{DebeziumBehaviour, DebeziumProfile};

/// The JSON of a value, and what Debezium writes in its place.
pub(super) type ValueReplacement = (&'static str, &'static str);

/// Returns the replacements for infinities and for the time 24:00, most of which come from the JDBC
/// driver.
pub(super) fn replacements(
    kind: &DebeziumKind,
    profile: &DebeziumProfile,
) -> &'static [ValueReplacement] {
    let (kind, is_array) = match kind {
        DebeziumKind::Array(element) => (&**element, true),
        kind => (kind, false),
    };
    match kind {
        _ if !profile.reproduces_debezium() || profile.keeps_values => &[],
        DebeziumKind::Time(TemporalPrecision::Micros) if is_array => &[("86400000000", "0")],
        DebeziumKind::Time(TemporalPrecision::Millis | TemporalPrecision::Connect) if is_array => {
            &[("86400000", "0")]
        }
        DebeziumKind::Date(_) if is_array => &[("2146033979", "-622191234")],
        DebeziumKind::ZonedTime if !profile.has(DebeziumBehaviour::EndOfDay) => {
            &[("\"24:00:00Z\"", "\"00:00:00Z\"")]
        }
        _ if profile.has(DebeziumBehaviour::Infinities) => &[],
        DebeziumKind::Date(_) => &[("2146033979", "-2147472692")],
        DebeziumKind::Timestamp(TemporalPrecision::Micros) => &[
            ("9223372036854775807", "9223372036825200000"),
            ("-9223372036854775808", "-9223372036832400000"),
        ],
        DebeziumKind::Timestamp(TemporalPrecision::Millis | TemporalPrecision::Connect) => &[
            ("9223372036825200000", "9223372036825200"),
            ("-9223372036832400000", "-9223372036832400"),
        ],
        _ => &[],
    }
}

/// Whether PostgreSQL's text of a date or time may need a replacement: it is `infinity`, the only
/// such text with a `y`, or 24:00, or an array.
pub(super) fn is_extreme(text: &[u8]) -> bool {
    memchr::memchr(b'y', text).is_some() || text.starts_with(b"24:") || text.starts_with(b"{")
}

/// Replaces a scalar, or the elements of an array.
pub(super) fn replace(out: &mut Vec<u8>, json: &[u8], replacements: &[ValueReplacement]) {
    for piece in json.split_inclusive(|byte| b"[,]".contains(byte)) {
        let (value, rest) = piece.split_at(
            piece.len() - usize::from(piece.last().is_some_and(|byte| b"[,]".contains(byte))),
        );
        let replaced = replacements.iter().find(|(exact, _)| exact.as_bytes() == value);
        out.extend(
            [replaced.map_or(value, |(_, replacement)| replacement.as_bytes()), rest].concat(),
        );
    }
}

/// Returns the text of a geometric value with its numbers as Java prints them.
pub(super) fn shape_text(text: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    for piece in text.chunk_by(|a, b| is_punctuation(*a) == is_punctuation(*b)) {
        if piece.first().copied().is_some_and(is_punctuation) {
            out.extend_from_slice(piece);
        } else {
            float(&mut out, piece)?;
        }
    }
    Some(out)
}

fn is_punctuation(byte: u8) -> bool {
    b"(){}[]<>,".contains(&byte)
}
