//! Sizes and durations with unit suffixes, such as `64KiB` and `720m`.
//!
//! Parsing is lenient. Formatting is exact and uses one unit, because stored specs contain the
//! result.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A string is not a valid size or duration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not a {what}; use a value such as {example}")]
pub struct InvalidQuantity {
    text: String,
    /// `size` or `duration`.
    pub what: &'static str,
    /// Some valid values.
    pub example: &'static str,
}

/// Parses an integer with one unit, as `Display` writes it. Unlike `bytesize` and `jiff`, this
/// covers the whole range of `u64`.
fn parse_exact(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    if text == "0" {
        return Some(0);
    }
    units.iter().find_map(|(unit, scale)| {
        let count: u64 = text.strip_suffix(unit)?.parse().ok()?;
        scale.checked_mul(count)
    })
}

fn parse_bytes(text: &str) -> Option<u64> {
    let bytes = text.parse::<bytesize::ByteSize>().ok()?.as_u64();
    // `bytesize` saturates on overflow.
    (bytes < u64::MAX).then_some(bytes)
}

fn parse_millis(text: &str) -> Option<u64> {
    let span: jiff::Span = text.to_ascii_lowercase().parse().ok()?;
    let duration = span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).ok()?;
    if duration.subsec_nanos() % 1_000_000 != 0 {
        return None;
    }
    u64::try_from(duration.as_millis()).ok()
}

macro_rules! quantity {
    ($name:ident, $parse:ident, $what:literal, $example:literal, $units:expr) => {
        impl $name {
            const UNITS: &'static [(&'static str, u64)] = $units;
        }

        impl FromStr for $name {
            type Err = InvalidQuantity;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                let number = parse_exact(text, Self::UNITS).or_else(|| $parse(text));
                number.map(Self).ok_or_else(|| InvalidQuantity {
                    text: text.to_owned(),
                    what: $what,
                    example: $example,
                })
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let exact = |scale: u64| self.0 >= scale && self.0.is_multiple_of(scale);
                match Self::UNITS.iter().rev().find(|(_, scale)| exact(*scale)) {
                    Some((unit, scale)) => write!(f, "{}{unit}", self.0 / scale),
                    None => write!(f, "{}", self.0),
                }
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidQuantity;

            fn try_from(text: String) -> Result<Self, Self::Error> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(quantity: $name) -> Self {
                quantity.to_string()
            }
        }
    };
}

/// A number of bytes, written with binary units.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(try_from = "String", into = "String")]
pub struct ByteSize(pub u64);

quantity!(
    ByteSize,
    parse_bytes,
    "size",
    "64KiB, 1MiB or 10GiB",
    &[("B", 1), ("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40)]
);

/// A span of time in whole milliseconds.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(try_from = "String", into = "String")]
pub struct Period(pub u64);

quantity!(
    Period,
    parse_millis,
    "duration",
    "500ms, 10s, 5m or 12h",
    &[("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)]
);

impl Period {
    /// A period of whole seconds.
    #[must_use]
    pub const fn from_secs(seconds: u64) -> Self {
        Self(seconds * 1_000)
    }

    /// A period of whole minutes.
    #[must_use]
    pub const fn from_mins(minutes: u64) -> Self {
        Self(minutes * 60_000)
    }

    /// Formats the period in its two largest units, without fractions of a second, such as `2m36s`.
    #[must_use]
    pub fn rounded(self) -> String {
        let duration = jiff::SignedDuration::from_secs((self.0 / 1_000).cast_signed());
        format!("{duration:#}").split(' ').take(2).collect()
    }

    /// Converts to a [`Duration`].
    #[must_use]
    pub const fn duration(self) -> Duration {
        Duration::from_millis(self.0)
    }
}

impl From<Duration> for Period {
    fn from(duration: Duration) -> Self {
        Self(crate::whole_millis(duration))
    }
}

impl ByteSize {
    /// Rounds down to whole MiB for display. Sizes below 1 MiB are unchanged.
    #[must_use]
    pub fn rounded(self) -> Self {
        if self.0 < 1 << 20 { self } else { Self(self.0 >> 20 << 20) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_round_trip() {
        for text in ["1MiB", "64KiB", "10GiB", "3B", "0"] {
            assert_eq!(text.parse::<ByteSize>().expect(text).to_string(), text);
        }
        assert_eq!("720m".parse::<Period>().expect("period"), Period::from_mins(720));
        assert_eq!(Period::from_mins(720).to_string(), "12h");
        for bad in ["-1", "-1s", "5min", "99999999999TiB", ""] {
            assert!(bad.parse::<ByteSize>().is_err(), "{bad}");
        }
        for bad in ["10", "1500us", "-1s", "s", "", "18446744073709551615s 1000ms"] {
            assert!(bad.parse::<Period>().is_err(), "{bad}");
        }
    }

    #[test]
    fn common_spellings_are_accepted() {
        for (text, bytes) in [("1MB", 1_000_000), ("1048576", 1 << 20), ("1.5 kib", 1536)] {
            assert_eq!(text.parse(), Ok(ByteSize(bytes)));
        }
        for (text, seconds) in [("30 s", 30), ("5min", 300), ("5M", 300), ("1d 1h", 90_000)] {
            assert_eq!(text.parse(), Ok(Period::from_secs(seconds)));
        }
    }

    #[test]
    fn extreme_stored_values_are_read_exactly() {
        for number in [0, (1 << 53) + 1, u64::MAX / 3_600_000 * 3_600_000, u64::MAX] {
            assert_eq!(ByteSize(number).to_string().parse(), Ok(ByteSize(number)));
            assert_eq!(Period(number).to_string().parse(), Ok(Period(number)));
        }
    }
}
