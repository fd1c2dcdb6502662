//! Converts PostgreSQL's ISO dates, times and intervals to Debezium's temporal types.
//!
//! Source: `io.debezium.time` in Debezium 3.7, verified by `cargo x parity`.

use crate::cdc::encode::format::pg_text::Cursor;
use crate::cdc::encode::text::{self, DAY_US, fraction, iso_date, iso_time};

/// Debezium's values for infinite dates, which result from Java and JDBC conversions.
const FUTURE_DAY: i64 = 2_146_033_979;
const PAST_DAY: i64 = -2_147_472_691;
/// Debezium's values for infinite timestamps in milliseconds. In microseconds it uses the limits of
/// `i64`.
const FUTURE_MS: i64 = 9_223_372_036_825_200_000;
const PAST_MS: i64 = -9_223_372_036_832_400_000;

/// A point in time, which may be infinite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Instant {
    /// Days since 1970-01-01 and microseconds in the day, UTC.
    At(i64, i64),
    /// `infinity`.
    Future,
    /// `-infinity`.
    Past,
}

/// Converts hour, minute, second and microsecond to microseconds.
fn micros(time: [i32; 4]) -> i64 {
    let [hour, minute, second, micro] = time.map(i64::from);
    (hour * 3_600 + minute * 60 + second) * 1_000_000 + micro
}

/// Days since 1970-01-01 in the proleptic Gregorian calendar, whose year 0 is 1 BC.
///
/// Counts in eras of 400 years that begin on a 1 March, so that the leap day is the last of its year.
fn days(year: i64, month: i64, day: i64) -> i64 {
    let year = year - i64::from(month <= 2);
    let (era, of_era) = (year.div_euclid(400), year.rem_euclid(400));
    let from_march = (month + 9).rem_euclid(12);
    let of_year = (153 * from_march + 2) / 5 + day - 1;
    era * 146_097 + of_era * 365 + of_era / 4 - of_era / 100 + of_year - 719_468
}

/// Parses an infinity, or a date followed by what `time` reads, in microseconds.
fn instant(text: &[u8], time: impl FnOnce(&mut Cursor<'_>) -> Option<i64>) -> Option<Instant> {
    match text {
        b"infinity" => return Some(Instant::Future),
        b"-infinity" => return Some(Instant::Past),
        _ => {}
    }
    let mut cursor = Cursor { rest: text };
    let [year, month, day] = cursor.date()?.map(i64::from);
    let time = time(&mut cursor)?;
    let year = match cursor.rest {
        b"" => year,
        b" BC" => 1 - year,
        _ => return None,
    };
    Some(Instant::At(days(year, month, day) + time.div_euclid(DAY_US), time.rem_euclid(DAY_US)))
}

/// Parses a date such as `2026-08-10`, `0044-03-15 BC` or `infinity`.
pub(super) fn date(text: &[u8]) -> Option<Instant> {
    instant(text, |_| Some(0))
}

/// Parses a timestamp such as `2026-08-10 06:16:00.123456`. If `with_zone` is set, also parses its
/// offset and converts it to UTC.
pub(super) fn timestamp(text: &[u8], with_zone: bool) -> Option<Instant> {
    instant(text, |cursor| {
        cursor.expect(b' ')?;
        let time = micros(cursor.time()?);
        Some(if with_zone { time - cursor.zone()?.seconds() * 1_000_000 } else { time })
    })
}

/// Parses a time such as `06:16:00.123456` into microseconds. `24:00:00` is a full day.
pub(super) fn time(text: &[u8]) -> Option<i64> {
    let mut cursor = Cursor { rest: text };
    cursor.time().filter(|_| cursor.rest.is_empty()).map(micros)
}

/// Parses a time such as `06:16:00.123456+02` into microseconds and an offset in seconds.
pub(super) fn time_with_zone(text: &[u8]) -> Option<(i64, i64)> {
    let mut cursor = Cursor { rest: text };
    let (time, zone) = (cursor.time()?, cursor.zone()?);
    cursor.rest.is_empty().then(|| (micros(time), zone.seconds()))
}

/// Parses an interval such as `1 year 2 mons -3 days +04:05:06.7` into months, days and
/// microseconds. Each component has its own sign.
pub(super) fn interval(text: &[u8]) -> Option<[i64; 3]> {
    let (mut months, mut days, mut time) = (0, 0, 0);
    let mut words = str::from_utf8(text).ok()?.split(' ');
    while let Some(word) = words.next() {
        if let Some(colon) = word.find(':') {
            let (hours, rest) = word.split_at(colon);
            let mut cursor = Cursor { rest: rest.as_bytes() };
            let rest = micros(cursor.time_after(0).filter(|_| cursor.rest.is_empty())?);
            // The hours lose their sign if they are zero.
            let rest = if hours.starts_with('-') { -rest } else { rest };
            time = hours.parse::<i64>().ok()?.checked_mul(3_600_000_000)?.checked_add(rest)?;
            continue;
        }
        let number = i64::from(word.parse::<i32>().ok()?);
        match words.next()? {
            "year" | "years" => months += 12 * number,
            "mon" | "mons" => months += number,
            "day" | "days" => days += number,
            _ => return None,
        }
    }
    Some([months, days, time])
}

/// Converts an interval to microseconds, counting a month as 365.25 / 12 days.
pub(super) fn interval_micros([months, days, time]: [i64; 3]) -> i64 {
    // 30.4375 days are a whole number of microseconds.
    const MONTH_US: i128 = 2_629_800_000_000;
    let sum =
        i128::from(months) * MONTH_US + i128::from(days) * i128::from(DAY_US) + i128::from(time);
    i64::try_from(sum).unwrap_or(if sum < 0 { i64::MIN } else { i64::MAX })
}

/// Writes an interval as `P1Y2M-3DT4H5M6.7S`, including zero components.
pub(super) fn iso_interval(out: &mut Vec<u8>, [months, days, time]: [i64; 3]) {
    out.push(b'P');
    for (number, unit) in [(months / 12, b'Y'), (months % 12, b'M'), (days, b'D')] {
        text::number(out, number);
        out.push(unit);
    }
    out.push(b'T');
    let seconds = time % 60_000_000;
    for (number, unit) in [(time / 3_600_000_000, b'H'), (time / 60_000_000 % 60, b'M')] {
        text::number(out, number);
        out.push(unit);
    }
    if seconds < 0 {
        out.push(b'-');
    }
    let seconds = seconds.unsigned_abs();
    text::number(out, seconds / 1_000_000);
    fraction(out, seconds % 1_000_000, 0);
    out.push(b'S');
}

impl Instant {
    /// Days since 1970.
    pub(super) fn days(self) -> i64 {
        match self {
            Self::At(day, _) => day,
            Self::Future => FUTURE_DAY,
            Self::Past => PAST_DAY,
        }
    }

    /// Returns the Unix time in microseconds if `unit` is 1, or in milliseconds if it is 1,000.
    pub(super) fn epoch(self, unit: i64) -> i64 {
        match self {
            Self::At(day, time) => {
                day.saturating_mul(DAY_US / unit).saturating_add(time.div_euclid(unit))
            }
            Self::Future if unit == 1 => i64::MAX,
            Self::Future => FUTURE_MS,
            Self::Past if unit == 1 => i64::MIN,
            Self::Past => PAST_MS,
        }
    }

    /// Writes `2026-08-10T06:16:00.123456Z` with at least `digits` digits of the fraction.
    pub(super) fn iso(self, out: &mut Vec<u8>, digits: usize) {
        match self {
            Self::At(day, time) => {
                iso_date(out, day);
                out.push(b'T');
                iso_time(out, time, digits);
                out.push(b'Z');
            }
            Self::Future => out.extend_from_slice(b"+292278994-08-16T23:00:00Z"),
            Self::Past => out.extend_from_slice(b"-292275055-05-16T23:00:00Z"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instants_use_unix_epoch() {
        for (text, day) in [
            ("1970-01-01", 0),
            ("2026-02-28", 20_512),
            ("0001-01-01", -719_162),
            ("0044-03-15 BC", -735_160),
            ("2000-02-29", 11_016),
        ] {
            assert_eq!(date(text.as_bytes()), Some(Instant::At(day, 0)), "{text}");
        }
        let at = timestamp(b"2026-02-28 12:34:56.789+02", true).expect("a timestamp");
        assert_eq!(at.epoch(1), 1_772_274_896_789_000);
        assert_eq!(timestamp(b"1969-12-31 23:59:59.9995", false).expect("one").epoch(1_000), -1);
        for wrong in ["", "2026", "2026-01-01x", "2026-01-01 10:00:00", "99999999999-01-01"] {
            assert_eq!(date(wrong.as_bytes()), None, "{wrong}");
        }
    }

    #[test]
    fn intervals_parse_by_component() {
        let read = |text: &str| interval(text.as_bytes());
        assert_eq!(read("1 year 2 mons -3 days +04:05:06.7"), Some([14, -3, 14_706_700_000]));
        assert_eq!(read("-1 mons +3 days -00:00:00.000001"), Some([-1, 3, -1]));
        assert_eq!(read("00:00:00"), Some([0, 0, 0]));
        assert_eq!(read("PT1S"), None);
        assert_eq!(interval_micros([14, -3, 14_706_700_000]), 36_572_706_700_000);
        let mut out = Vec::new();
        iso_interval(&mut out, [14, -3, 14_706_700_000]);
        assert_eq!(out, b"P1Y2M-3DT4H5M6.7S");
    }

    #[test]
    fn intervals_cover_the_range_of_postgresql() {
        for (text, micros, iso) in [
            ("2562047788:00:54.775807", i64::MAX, "P0Y0M0DT2562047788H0M54.775807S"),
            ("-2562047788:00:54.775808", i64::MIN, "P0Y0M0DT-2562047788H0M-54.775808S"),
            ("1000000000:00:00", 3_600_000_000_000_000_000, "P0Y0M0DT1000000000H0M0S"),
            ("2147483647 days", i64::MAX, "P0Y0M2147483647DT0H0M0S"),
            ("-2147483648 days", i64::MIN, "P0Y0M-2147483648DT0H0M0S"),
            ("-4000000 years +1461000001 days", DAY_US, "P-4000000Y0M1461000001DT0H0M0S"),
        ] {
            let parts = interval(text.as_bytes()).expect(text);
            let mut out = Vec::new();
            iso_interval(&mut out, parts);
            assert_eq!((interval_micros(parts), str::from_utf8(&out)), (micros, Ok(iso)));
        }
        for text in ["2562047788:00:54.775808", "9999999999:00:00", "2147483648 days"] {
            assert_eq!(interval(text.as_bytes()), None, "{text}");
        }
    }
}
