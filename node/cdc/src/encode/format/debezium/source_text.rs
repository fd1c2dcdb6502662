//! Turns a delivered key value back into text that PostgreSQL accepts, so that a repair can look up
//! a row that only the topic has.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use serde::Deserialize;
use tidewire_shared::documents::spec::{BinaryMode, DebeziumOptions, DecimalMode};

use super::kind::{DebeziumKind, TemporalPrecision};
use super::profile::DebeziumProfile;
use crate::encode::text::{iso_date, iso_time};
use crate::tables::relation::RelationColumn;
use crate::values::data_type::number::Numeric;
use crate::values::data_type::temporal::DAY_US;

#[derive(Deserialize)]
struct VariableDecimal {
    scale: i32,
    value: String,
}

/// Converts a delivered `value` to text that PostgreSQL accepts. Returns `None` if the encoding of
/// `column` cannot be reversed.
pub(crate) fn source_text(
    column: &RelationColumn,
    options: &DebeziumOptions,
    value: &str,
) -> Option<String> {
    let has_micros = !(0..=3).contains(&column.detail.type_modifier);
    match DebeziumKind::of(
        column,
        &DebeziumProfile { options: options.clone(), keeps_values: true },
    )? {
        // These two encodings round values. A lookup would miss the row, and the repair would then
        // delete its record.
        DebeziumKind::Decimal(DecimalMode::Double, _) => None,
        DebeziumKind::Time(TemporalPrecision::Connect)
        | DebeziumKind::Timestamp(TemporalPrecision::Connect)
            if has_micros =>
        {
            None
        }
        DebeziumKind::Date(TemporalPrecision::Iso)
        | DebeziumKind::Time(TemporalPrecision::Iso)
        | DebeziumKind::Integer(_)
        | DebeziumKind::Bool
        | DebeziumKind::Float(_)
        | DebeziumKind::Text(_)
        | DebeziumKind::Enum(_)
        | DebeziumKind::Decimal(DecimalMode::String, _) => Some(value.to_owned()),
        // Oracle types accept only the notation that the server prints.
        DebeziumKind::Timestamp(TemporalPrecision::Iso) => {
            Some(value.replace('T', " ").replace('Z', ""))
        }
        DebeziumKind::ZonedTimestamp(_) => Some(value.replace('T', " ").replace('Z', "+00")),
        DebeziumKind::Decimal(_, Numeric::Fixed { scale, .. }) => decimal(value, scale),
        DebeziumKind::Decimal(_, Numeric::Variable) => {
            let VariableDecimal { scale, value } = serde_json::from_str(value).ok()?;
            decimal(&value, scale)
        }
        DebeziumKind::Bytes(mode) => Some(format!("\\x{}", hex(value, mode)?)),
        DebeziumKind::Unknown(BinaryMode::Bytes | BinaryMode::Base64) => {
            String::from_utf8(STANDARD.decode(value).ok()?).ok()
        }
        DebeziumKind::Date(_) => date_and_time(Some(value.parse().ok()?), None),
        DebeziumKind::Time(precision) => date_and_time(None, Some(micros(value, precision)?)),
        DebeziumKind::Timestamp(precision) => {
            let micros = micros(value, precision)?;
            date_and_time(Some(micros.div_euclid(DAY_US)), Some(micros.rem_euclid(DAY_US)))
        }
        _ => None,
    }
}

/// Reads an unscaled value of up to 128 bits, in two's complement.
fn decimal(value: &str, scale: i32) -> Option<String> {
    let bytes = STANDARD.decode(value).ok()?;
    // Extend the sign to 128 bits.
    let mut wide = [if bytes.first()? & 0x80 == 0 { 0 } else { 0xFF }; 16];
    wide[16_usize.checked_sub(bytes.len())?..].copy_from_slice(&bytes);
    Some(format!("{}e{}", i128::from_be_bytes(wide), scale.checked_neg()?))
}

fn hex(value: &str, mode: BinaryMode) -> Option<String> {
    let bytes = match mode {
        BinaryMode::Hex => return Some(value.to_owned()),
        BinaryMode::Bytes | BinaryMode::Base64 => STANDARD.decode(value),
        BinaryMode::Base64UrlSafe => URL_SAFE.decode(value),
    };
    Some(bytes.ok()?.iter().map(|byte| format!("{byte:02x}")).collect())
}

fn micros(value: &str, precision: TemporalPrecision) -> Option<i64> {
    value.parse::<i64>().ok()?.checked_mul(if precision == TemporalPrecision::Micros {
        1
    } else {
        1_000
    })
}

fn date_and_time(days: Option<i64>, micros: Option<i64>) -> Option<String> {
    let mut text = Vec::new();
    if let Some(days) = days {
        iso_date(&mut text, i32::try_from(days).ok()?.into());
    }
    if let Some(micros) = micros {
        text.extend(days.map(|_| b' '));
        iso_time(&mut text, Some(micros).filter(|micros| (0..=DAY_US).contains(micros))?, 0);
    }
    String::from_utf8(text).ok()
}
