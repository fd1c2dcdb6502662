//! Compares values in PostgreSQL's text output format, with the same results as the server.

use std::cmp::Ordering;

use crate::values::data_type::number::Decimal;
use crate::values::data_type::{LogicalType, POLARDB_DATE};

/// A group of types that share comparison rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TypeClass {
    /// `int2`, `int4`, `int8` and `numeric`, compared exactly.
    Exact,
    /// `float4`, widened to `float8` for comparison.
    Float4,
    /// `float8`.
    Float8,
    Bool,
    /// `text` and `varchar`. Only bytewise equality is supported, because ordering depends on a
    /// collation.
    Text,
    /// `char(n)`, compared without trailing spaces.
    Padded,
    /// Text that a condition compares with a number, as after a migration from a numeric type.
    NumberAsText,
    Uuid,
    Date,
    Timestamp,
    /// `timestamptz`, which Tidewire's sessions output in UTC.
    TimestampTz,
    /// An enum. Only label equality is supported, because ordering depends on the catalog.
    Label,
    /// Any other type. Only NULL tests are supported.
    Opaque,
}

impl TypeClass {
    /// Classifies a base type by its OID and `pg_type.typtype`.
    pub(super) fn of(type_oid: u32, kind: char) -> Self {
        match LogicalType::of(type_oid, kind, "") {
            LogicalType::Int2 | LogicalType::Int4 | LogicalType::Int8 | LogicalType::Numeric => {
                Self::Exact
            }
            LogicalType::Float4 => Self::Float4,
            LogicalType::Float8 => Self::Float8,
            LogicalType::Bool => Self::Bool,
            LogicalType::Text => Self::Text,
            LogicalType::PaddedText => Self::Padded,
            LogicalType::Uuid => Self::Uuid,
            LogicalType::Date => Self::Date,
            LogicalType::Timestamp => Self::Timestamp,
            _ if type_oid == POLARDB_DATE => Self::Timestamp,
            LogicalType::TimestampTz => Self::TimestampTz,
            LogicalType::Enum | LogicalType::Dropped => Self::Label,
            _ => Self::Opaque,
        }
    }

    /// Whether ordering operators such as `<` are supported.
    pub(super) fn is_ordered(self) -> bool {
        !matches!(self, Self::Text | Self::Padded | Self::Label | Self::Opaque)
    }

    /// Compares two values. Returns `None` if either is invalid for the class.
    pub(super) fn compare(self, left: &str, right: &str) -> Option<Ordering> {
        match self {
            Self::Exact => exact(left, right),
            Self::NumberAsText => exact(finite(left)?, finite(right)?),
            Self::Float4 => Some(floats(float4(left)?, float4(right)?)),
            Self::Float8 => Some(floats(float8(left)?, float8(right)?)),
            Self::Padded => Some(left.trim_end_matches(' ').cmp(right.trim_end_matches(' '))),
            Self::Bool | Self::Text | Self::Uuid | Self::Label => Some(left.cmp(right)),
            Self::Date | Self::Timestamp | Self::TimestampTz => {
                Some(temporal_sort_key(left)?.cmp(&temporal_sort_key(right)?))
            }
            Self::Opaque => None,
        }
    }
}

/// Parses a `float4`. Literals must not be rounded to `float4` precision, so they are marked with a
/// leading `+`, which PostgreSQL never outputs.
fn float4(text: &str) -> Option<f64> {
    match text.strip_prefix('+') {
        Some(literal) => literal.parse().ok(),
        None => text.parse::<f32>().ok().map(f64::from),
    }
}

fn float8(text: &str) -> Option<f64> {
    text.strip_prefix('+').unwrap_or(text).parse().ok()
}

/// Compares floats. NaN equals itself and is greater than any other value.
fn floats(left: f64, right: f64) -> Ordering {
    match (left.is_nan(), right.is_nan()) {
        (false, false) => left.partial_cmp(&right).unwrap_or(Ordering::Equal),
        (left, right) => left.cmp(&right),
    }
}

/// Compares decimal numbers of any length; NaN is above infinity.
fn exact(left: &str, right: &str) -> Option<Ordering> {
    let left_rank = special_value_rank(left);
    let right_rank = special_value_rank(right);
    if left_rank != 0 || right_rank != 0 {
        return Some(left_rank.cmp(&right_rank));
    }
    let (left_negative, left) = sign_and_magnitude(left)?;
    let (right_negative, right) = sign_and_magnitude(right)?;
    Some(match (left_negative, right_negative) {
        (false, false) => left.cmp(&right),
        (true, true) => right.cmp(&left),
        // The signs differ, and the negative number is the smaller one.
        (left, right) => right.cmp(&left),
    })
}

/// Returns text without its padding, unless it spells an infinity or NaN.
fn finite(text: &str) -> Option<&str> {
    let text = text.trim_end_matches(' ');
    (special_value_rank(text) == 0).then_some(text)
}

/// Orders the infinities and NaN around the finite numbers, whose rank is 0.
fn special_value_rank(text: &str) -> i8 {
    match text {
        "-Infinity" => -1,
        "Infinity" => 1,
        "NaN" => 2,
        _ => 0,
    }
}

/// Returns whether a number is less than zero, which `-0` is not, and a sort key for its magnitude.
fn sign_and_magnitude(text: &str) -> Option<(bool, impl Ord)> {
    let number = Decimal::parse_plain(text.as_bytes())?.stripped();
    let whole = number.whole.get(number.leading_zeros()..).unwrap_or_default();
    let is_zero = whole.is_empty() && number.fraction.is_empty();
    Some((number.negative && !is_zero, (whole.len(), whole, number.fraction)))
}

/// Returns a sort key for a date or timestamp: the year, the month and day, and the time. The last
/// two sort as strings, because only the fraction varies in width.
fn temporal_sort_key(text: &str) -> Option<(i64, &str, &str)> {
    match text {
        "infinity" => return Some((i64::MAX, "", "")),
        "-infinity" => return Some((i64::MIN, "", "")),
        _ => {}
    }
    let (text, is_bc) = text.strip_suffix(" BC").map_or((text, false), |rest| (rest, true));
    let (date, time) = text.split_once(' ').unwrap_or((text, ""));
    let (year, day) = date.split_once('-')?;
    let year: i64 = year.parse().ok()?;
    let time = time.strip_suffix("+00").unwrap_or(time);
    // PolarDB can pad a fraction with zeros.
    let time =
        if time.contains('.') { time.trim_end_matches('0').trim_end_matches('.') } else { time };
    // There is no year 0, so 1 BC takes that number.
    Some((if is_bc { 1 - year } else { year }, day, time))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polardb_dates_compare_as_timestamps_regardless_of_padding() {
        let class = TypeClass::of(POLARDB_DATE, 'b');
        let order = class.compare("2024-05-06 07:08:10.000000", "2024-05-06 07:08:10");
        assert_eq!(order, Some(Ordering::Equal));
    }

    #[test]
    fn numbers_are_compared_by_value() {
        for (left, order, right) in [
            ("10", Ordering::Greater, "9"),
            ("-10", Ordering::Less, "9"),
            ("-10", Ordering::Less, "-9"),
            ("1.50", Ordering::Equal, "01.5"),
            ("0.1", Ordering::Greater, "0.09"),
            ("-0.0", Ordering::Equal, "0"),
            (".5", Ordering::Equal, "0.5"),
            ("NaN", Ordering::Greater, "Infinity"),
            ("-Infinity", Ordering::Less, "-99999999999999999999999"),
            ("99999999999999999999999.1", Ordering::Greater, "99999999999999999999999"),
        ] {
            assert_eq!(TypeClass::Exact.compare(left, right), Some(order), "{left} {right}");
        }
        assert_eq!(TypeClass::Exact.compare("1e3", "1"), None);
        assert_eq!(TypeClass::Exact.compare("", "1"), None);
    }

    #[test]
    fn floats_compare_at_column_precision() {
        assert_eq!(TypeClass::Float4.compare("0.1", "+0.1"), Some(Ordering::Greater));
        assert_eq!(TypeClass::Float4.compare("0.5", "+0.5"), Some(Ordering::Equal));
        assert_eq!(TypeClass::Float8.compare("0.1", "+0.1"), Some(Ordering::Equal));
        assert_eq!(TypeClass::Float8.compare("NaN", "Infinity"), Some(Ordering::Greater));
        assert_eq!(TypeClass::Float8.compare("-0", "0"), Some(Ordering::Equal));
    }

    #[test]
    fn timestamps_compare_chronologically() {
        for (earlier, later) in [
            ("0044-03-15 BC", "0001-01-01"),
            ("0044-03-15 BC", "0043-01-01 BC"),
            ("2024-01-31", "2024-02-01"),
            ("9999-12-31", "10000-01-01"),
            ("-infinity", "0044-03-15 BC"),
            ("2024-01-01 10:00:00+00", "2024-01-01 10:00:00.5+00"),
            ("2024-01-01 10:00:00", "infinity"),
        ] {
            assert_eq!(TypeClass::TimestampTz.compare(earlier, later), Some(Ordering::Less));
        }
    }
}
