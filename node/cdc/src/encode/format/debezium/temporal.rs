//! Converts dates, timestamps and intervals to Debezium's temporal types.
//!
//! Source: `io.debezium.time` in Debezium 3.7, verified by `cargo x parity`.

use crate::encode::text::{self, fraction, iso_date, iso_time};
use crate::values::data_type::temporal::{DAY_US, Interval, PgInstant};

/// Debezium's values for infinite dates, which result from Java and JDBC conversions.
const FUTURE_DAY: i64 = 2_146_033_979;
const PAST_DAY: i64 = -2_147_472_691;
/// Debezium's values for infinite timestamps in milliseconds. In microseconds it uses the limits of
/// `i64`.
const FUTURE_MS: i64 = 9_223_372_036_825_200_000;
const PAST_MS: i64 = -9_223_372_036_832_400_000;

/// Converts an interval to microseconds, counting a month as 365.25 / 12 days.
pub(super) fn interval_micros(Interval { months, days, micros }: Interval) -> i64 {
    // 30.4375 days are a whole number of microseconds.
    const MONTH_US: i128 = 2_629_800_000_000;
    let sum =
        i128::from(months) * MONTH_US + i128::from(days) * i128::from(DAY_US) + i128::from(micros);
    i64::try_from(sum).unwrap_or(if sum < 0 { i64::MIN } else { i64::MAX })
}

/// Writes an interval as `P1Y2M-3DT4H5M6.7S`, including zero components.
pub(super) fn iso_interval(out: &mut Vec<u8>, Interval { months, days, micros }: Interval) {
    out.push(b'P');
    for (number, unit) in [(months / 12, b'Y'), (months % 12, b'M'), (days, b'D')] {
        text::number(out, number);
        out.push(unit);
    }
    out.push(b'T');
    let seconds = micros % 60_000_000;
    for (number, unit) in [(micros / 3_600_000_000, b'H'), (micros / 60_000_000 % 60, b'M')] {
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

/// Returns the days since 1970.
#[inline]
pub(super) fn days(instant: PgInstant) -> i64 {
    match instant {
        PgInstant::At(at) => {
            let (day, _) = at.utc();
            day
        }
        PgInstant::Future => FUTURE_DAY,
        PgInstant::Past => PAST_DAY,
    }
}

/// Returns the Unix time in microseconds if `unit` is 1, or in milliseconds if it is 1,000.
#[inline]
pub(super) fn epoch(instant: PgInstant, unit: i64) -> i64 {
    match instant {
        PgInstant::At(at) => {
            let (day, time) = at.utc();
            day.saturating_mul(DAY_US / unit).saturating_add(time.div_euclid(unit))
        }
        PgInstant::Future if unit == 1 => i64::MAX,
        PgInstant::Future => FUTURE_MS,
        PgInstant::Past if unit == 1 => i64::MIN,
        PgInstant::Past => PAST_MS,
    }
}

/// Writes `"2026-08-10T06:16:00.123456Z"` with at least `digits` digits of the fraction.
#[inline]
pub(super) fn iso_timestamp(out: &mut Vec<u8>, instant: PgInstant, digits: usize) {
    match instant {
        PgInstant::At(at) => {
            let (day, time) = at.utc();
            out.push(b'"');
            iso_date(out, day);
            out.push(b'T');
            iso_time(out, time, digits);
            out.extend_from_slice(b"Z\"");
        }
        PgInstant::Future => out.extend_from_slice(b"\"+292278994-08-16T23:00:00Z\""),
        PgInstant::Past => out.extend_from_slice(b"\"-292275055-05-16T23:00:00Z\""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::data_type::temporal::{interval, timestamp};

    #[test]
    fn timestamps_use_unix_epoch() {
        let at = timestamp(b"2026-02-28 12:34:56.789+02", true).expect("a timestamp");
        assert_eq!(epoch(at, 1), 1_772_274_896_789_000);
        let at = timestamp(b"1969-12-31 23:59:59.9995", false).expect("a timestamp");
        assert_eq!(epoch(at, 1_000), -1);
    }

    #[test]
    fn intervals_cover_the_range_of_postgresql() {
        for (text, micros, iso) in [
            ("1 year 2 mons -3 days +04:05:06.7", 36_572_706_700_000, "P1Y2M-3DT4H5M6.7S"),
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
    }
}
