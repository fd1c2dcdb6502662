//! Converts column defaults to Debezium JSON values.

use tidewire_shared::documents::spec::DecimalMode;

use super::kind::{DebeziumKind, TemporalPrecision};
use super::profile::{DebeziumBehaviour, DebeziumProfile};
use super::value::ScratchBuffers;
use crate::tables::relation::RelationColumn;
use crate::values::data_type::LogicalType;
use crate::values::data_type::number::Numeric;

impl DebeziumKind {
    /// Converts the DEFAULT of `column` to JSON.
    pub(super) fn default(
        &self,
        column: &RelationColumn,
        profile: &DebeziumProfile,
    ) -> Option<Vec<u8>> {
        let expression = column.detail.default.as_deref()?;
        let text = match (expression, self) {
            (_, Self::Bytes(_) | Self::Unknown(_) | Self::Array(_)) => return None,
            // Connect has no defaults for structures.
            (_, Self::Decimal(DecimalMode::Precise, Numeric::Variable))
                if profile.reproduces_debezium() || profile.uses_avro() =>
            {
                return None;
            }
            // Avro accepts only null as the default of a point's `wkb`.
            (_, Self::Point | Self::Circle) if profile.uses_avro() => return None,
            _ if profile.reproduces_debezium() => as_debezium_reads(expression, column, profile)?,
            ("true", Self::Bool) => "t".to_owned(),
            ("false", Self::Bool) => "f".to_owned(),
            ("now()" | "CURRENT_TIMESTAMP", Self::ZonedTimestamp(_)) => {
                "1970-01-01 00:00:00+00".to_owned()
            }
            _ => literal(expression)?,
        };

        if profile.reproduces_debezium()
            && text.ends_with("infinity")
            && self.is_date_or_timestamp()
        {
            return self.infinite_default(text.starts_with('-')).map(Vec::from);
        }

        let text = match self {
            Self::Decimal(_, numeric) => numeric.scaled(&text),
            _ => text,
        };
        let mut out = Vec::new();
        let mut work = ScratchBuffers::default();
        self.write(&mut out, text.as_bytes(), &mut work)?;
        Some(out)
    }

    fn is_date_or_timestamp(&self) -> bool {
        matches!(self, Self::Date(_) | Self::Timestamp(_) | Self::ZonedTimestamp(_))
    }

    /// Returns the default that Debezium derives from `infinity` or `-infinity`. Debezium converts
    /// Java's first or last date, which either overflows, or fails and leaves no default.
    fn infinite_default(&self, is_negative: bool) -> Option<&'static str> {
        match (self, is_negative) {
            (Self::Date(TemporalPrecision::Iso), _) => None,
            (Self::Date(_), false) => Some("169560311"),
            (Self::Date(_), true) => Some("-170999002"),
            (Self::Timestamp(TemporalPrecision::Micros), false) => Some("-9223372036853775810"),
            (Self::Timestamp(TemporalPrecision::Micros), true) => Some("-9223372036854775808"),
            _ => None,
        }
    }
}

/// Extracts the value of a literal such as `1.5`, `(-5)` or `'it''s'::text`.
fn literal(expression: &str) -> Option<String> {
    let inner = expression.strip_prefix('(').and_then(|e| e.strip_suffix(')'));
    let plain = inner.unwrap_or(expression);
    let digits = plain.strip_prefix('-').unwrap_or(plain);
    if !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return Some(plain.to_owned());
    }
    let (quoted, cast) = expression.strip_prefix('\'')?.rsplit_once('\'')?;
    let single_literal = !quoted.replace("''", "").contains('\'');
    (single_literal && cast.starts_with("::")).then(|| quoted.replace("''", "'"))
}

/// Returns the value that Debezium reads from a DEFAULT expression: the type's zero value for a
/// function call, and otherwise the first quoted text of the expression. The result is part of the
/// key schema, and so of the key bytes.
fn as_debezium_reads(
    expression: &str,
    column: &RelationColumn,
    profile: &DebeziumProfile,
) -> Option<String> {
    use LogicalType as Type;

    let logical_type = column.logical_type();
    let zero = match logical_type {
        _ if column.detail.is_domain => return None,
        Type::Bool => "false",
        Type::Int2 | Type::Int4 | Type::Int8 | Type::VarBit => "0",
        Type::Bit => "00",
        Type::Numeric | Type::Float4 | Type::Float8 => "0.0",
        Type::Text | Type::PaddedText | Type::Xml => "",
        Type::Json | Type::Jsonb => "{}",
        Type::Uuid => "00000000-0000-0000-0000-000000000000",
        Type::Date => "1970-01-01",
        Type::Time | Type::Interval => "00:00:00",
        Type::Timestamp => "1970-01-01 00:00:00",
        Type::TimestampTz => "1970-01-01 00:00:00+00",
        Type::Enum => return Some(expression.strip_prefix('\'')?.rsplit_once("'::")?.0.to_owned()),
        _ => return None,
    };
    let text = match expression.split_once('\'') {
        _ if is_generated(expression) => zero.to_owned(),
        None if expression.starts_with("NULL::") => return None,
        None => expression.to_owned(),
        Some((_, rest)) if profile.has(DebeziumBehaviour::UnescapedDefaults) => {
            rest.replace("''", "\0").split('\'').next()?.replace('\0', "'")
        }
        Some((_, rest)) => rest.split('\'').next()?.to_owned(),
    };
    match logical_type {
        Type::Bool => Some(if text.eq_ignore_ascii_case("true") { "t" } else { "f" }.to_owned()),
        Type::Int2 | Type::Int4 | Type::Int8 => {
            text.parse::<i64>().ok().map(|number| number.to_string())
        }
        _ => Some(text),
    }
}

/// Whether an expression starts with a function call, or is the current date or time.
fn is_generated(expression: &str) -> bool {
    let call = expression.strip_prefix('(').unwrap_or(expression).split_once('(');
    call.is_some_and(|(name, _)| is_function_name(name))
        || ["CURRENT_TIMESTAMP", "CURRENT_TIME", "CURRENT_DATE", "LOCALTIME", "LOCALTIMESTAMP"]
            .contains(&expression)
}

fn is_function_name(name: &str) -> bool {
    !name.is_empty()
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_literals_have_a_value() {
        for (expression, text) in [
            ("1", Some("1")),
            ("1.5", Some("1.5")),
            ("(-5)", Some("-5")),
            ("'none'::text", Some("none")),
            ("'it''s'::character varying(9)", Some("it's")),
            ("nextval('s'::regclass)", None),
            ("('a'::text || 'b'::text)", None),
            ("'a'::text || 'b'::text", None),
            ("NULL::text", None),
        ] {
            assert_eq!(literal(expression).as_deref(), text, "{expression}");
        }
    }
}
