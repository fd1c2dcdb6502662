//! Parses dates, times and intervals, as PostgreSQL prints them with `DateStyle=ISO` and
//! `IntervalStyle=postgres`.
//!
//! The functions that pass an [`PgInstant`] are always inlined, because returning one through
//! memory makes encoding a date measurably slower.

/// The microseconds in a day.
pub(crate) const DAY_US: i64 = 86_400_000_000;

/// A `date`, `timestamp` or `timestamptz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PgInstant {
    At(DateTime),
    /// `infinity`.
    Future,
    /// `-infinity`.
    Past,
}

/// The components of a finite [`PgInstant`], as they were printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DateTime {
    pub(crate) date: Date,
    pub(crate) is_bc: bool,
    pub(crate) time: Option<TimeOfDay>,
    pub(crate) zone: Option<Zone>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Date {
    pub(crate) year: i32,
    pub(crate) month: i32,
    pub(crate) day: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeOfDay {
    pub(crate) hour: i32,
    pub(crate) minute: i32,
    pub(crate) second: i32,
    pub(crate) micro: i32,
}

/// An offset from UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Zone {
    pub(crate) sign: u8,
    /// Hours, minutes, seconds: two digits each.
    pub(crate) parts: [[u8; 2]; 3],
}

/// An `interval`. Each component has its own sign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Interval {
    pub(crate) months: i64,
    pub(crate) days: i64,
    pub(crate) micros: i64,
}

impl DateTime {
    /// Returns the days since 1970-01-01 and the microseconds in that day, in UTC.
    #[inline(always)]
    pub(crate) fn utc(self) -> (i64, i64) {
        let Date { year, month, day } = self.date;
        let year = if self.is_bc { 1 - year } else { year };
        let days = unix_days(year.into(), month.into(), day.into());
        let time = self.time.map_or(0, TimeOfDay::micros) - self.zone.map_or(0, Zone::micros);
        (days + time.div_euclid(DAY_US), time.rem_euclid(DAY_US))
    }
}

impl TimeOfDay {
    /// Microseconds since midnight. `24:00:00` is a full day.
    #[inline]
    pub(crate) fn micros(self) -> i64 {
        let seconds = self.hour * 3_600 + self.minute * 60 + self.second;
        i64::from(seconds) * 1_000_000 + i64::from(self.micro)
    }
}

impl Zone {
    /// Microseconds east of UTC.
    #[inline]
    pub(crate) fn micros(self) -> i64 {
        let [hours, minutes, seconds] =
            self.parts.map(|[tens, ones]| i64::from((tens - b'0') * 10 + (ones - b'0')));
        let micros = (hours * 3_600 + minutes * 60 + seconds) * 1_000_000;
        if self.sign == b'-' { -micros } else { micros }
    }
}

/// Days since 1970-01-01 in the proleptic Gregorian calendar, whose year 0 is 1 BC.
///
/// Counts in eras of 400 years that begin on a 1 March, so that the leap day is the last of its
/// year.
#[inline]
fn unix_days(year: i64, month: i64, day: i64) -> i64 {
    let year = year - i64::from(month <= 2);
    let era = year.div_euclid(400);
    let of_era = year.rem_euclid(400);
    let from_march = (month + 9).rem_euclid(12);
    // From March on, every five months have 153 days.
    let of_year = (153 * from_march + 2) / 5 + day - 1;
    // An era has 146,097 days, and 1970-01-01 is day 719,468 after 0000-03-01.
    era * 146_097 + of_era * 365 + of_era / 4 - of_era / 100 + of_year - 719_468
}

/// Parses a date such as `2026-08-10`, `0044-03-15 BC` or `infinity`.
#[inline(always)]
pub(crate) fn date(text: &[u8]) -> Option<PgInstant> {
    instant(text, |_| Some((None, None)))
}

/// Parses a timestamp such as `2026-08-10 06:16:00.123456`, followed by an offset if `with_zone` is
/// set.
#[inline(always)]
pub(crate) fn timestamp(text: &[u8], with_zone: bool) -> Option<PgInstant> {
    instant(text, |cursor| {
        cursor.expect(b' ')?;
        let time = cursor.time()?;
        Some((Some(time), if with_zone { Some(cursor.zone()?) } else { None }))
    })
}

/// Parses an infinity, or a date followed by what `read_time` reads.
#[inline(always)]
fn instant(
    text: &[u8],
    read_time: impl FnOnce(&mut Cursor<'_>) -> Option<(Option<TimeOfDay>, Option<Zone>)>,
) -> Option<PgInstant> {
    let mut cursor = Cursor { rest: text };
    let Some(date) = cursor.date() else {
        return match text {
            b"infinity" => Some(PgInstant::Future),
            b"-infinity" => Some(PgInstant::Past),
            _ => None,
        };
    };
    let (time, zone) = read_time(&mut cursor)?;
    let is_bc = cursor.rest == b" BC";
    (is_bc || cursor.rest.is_empty()).then_some(PgInstant::At(DateTime { date, is_bc, time, zone }))
}

/// Parses a time such as `06:16:00.123456`.
#[inline]
pub(crate) fn time(text: &[u8]) -> Option<TimeOfDay> {
    let mut cursor = Cursor { rest: text };
    let time = cursor.time()?;
    cursor.rest.is_empty().then_some(time)
}

/// Parses a time such as `06:16:00.123456+02`.
#[inline]
pub(crate) fn time_with_zone(text: &[u8]) -> Option<(TimeOfDay, Zone)> {
    let mut cursor = Cursor { rest: text };
    let time = cursor.time()?;
    let zone = cursor.zone()?;
    cursor.rest.is_empty().then_some((time, zone))
}

/// Parses an interval such as `1 year 2 mons -3 days +04:05:06.7`.
pub(crate) fn interval(text: &[u8]) -> Option<Interval> {
    let mut months = 0;
    let mut days = 0;
    let mut micros = 0;
    let mut words = str::from_utf8(text).ok()?.split(' ');
    while let Some(word) = words.next() {
        if let Some(colon) = word.find(':') {
            let (hours, rest) = word.split_at(colon);
            let mut cursor = Cursor { rest: rest.as_bytes() };
            let time = cursor.time_after(0)?;
            if !cursor.rest.is_empty() {
                return None;
            }
            let rest = time.micros();
            // Take the sign from the text, because `-00` hours parse as 0.
            let rest = if hours.starts_with('-') { -rest } else { rest };
            micros = hours.parse::<i64>().ok()?.checked_mul(3_600_000_000)?.checked_add(rest)?;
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
    Some(Interval { months, days, micros })
}

/// A parsing cursor. Its methods return `None` on unexpected input.
struct Cursor<'a> {
    rest: &'a [u8],
}

impl Cursor<'_> {
    #[inline]
    fn expect(&mut self, byte: u8) -> Option<()> {
        let (first, rest) = self.rest.split_first()?;
        self.rest = rest;
        (*first == byte).then_some(())
    }

    /// Consumes `byte` if it is next.
    #[inline]
    fn accept(&mut self, byte: u8) -> bool {
        let next = self.rest.strip_prefix(&[byte]);
        self.rest = next.unwrap_or(self.rest);
        next.is_some()
    }

    #[inline]
    fn two(&mut self) -> Option<[u8; 2]> {
        let (digits, rest) = self.rest.split_first_chunk::<2>()?;
        self.rest = rest;
        digits.iter().all(u8::is_ascii_digit).then_some(*digits)
    }

    #[inline]
    fn two_digits(&mut self, min: i32, max: i32) -> Option<i32> {
        let [tens, ones] = self.two()?;
        let value = i32::from(tens - b'0') * 10 + i32::from(ones - b'0');
        (min..=max).contains(&value).then_some(value)
    }

    /// Parses a run of digits and returns its value and length.
    #[inline]
    fn digits(&mut self) -> Option<(i32, usize)> {
        let count = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (digits, rest) = self.rest.split_at(count);
        self.rest = rest;
        // Up to nine digits fit in an i32.
        if !(1..=9).contains(&count) {
            return None;
        }
        let number = digits.iter().fold(0, |n, digit| n * 10 + i32::from(digit - b'0'));
        Some((number, count))
    }

    #[inline(always)]
    fn date(&mut self) -> Option<Date> {
        let (year, count) = self.digits()?;
        if count < 4 {
            return None;
        }
        self.expect(b'-')?;
        let month = self.two_digits(1, 12)?;
        self.expect(b'-')?;
        Some(Date { year, month, day: self.two_digits(1, 31)? })
    }

    /// Parses a time of day. PostgreSQL allows `24:00:00` and, on input only, second 60.
    #[inline]
    fn time(&mut self) -> Option<TimeOfDay> {
        let hour = self.two_digits(0, 24)?;
        self.time_after(hour)
    }

    /// Parses the `:MM:SS.ffffff` after `hour`.
    #[inline]
    fn time_after(&mut self, hour: i32) -> Option<TimeOfDay> {
        self.expect(b':')?;
        let minute = self.two_digits(0, 59)?;
        self.expect(b':')?;
        let second = self.two_digits(0, 60)?;
        let mut micro = 0;
        if self.accept(b'.') {
            let (fraction, count) = self.digits()?;
            // PolarDB can pad a fraction with zeros to nine digits.
            let nanos = fraction * 10_i32.pow(9 - u32::try_from(count).ok()?);
            micro = (nanos % 1_000 == 0).then_some(nanos / 1_000)?;
        }
        Some(TimeOfDay { hour, minute, second, micro })
    }

    #[inline]
    fn zone(&mut self) -> Option<Zone> {
        let (sign, rest) = self.rest.split_first()?;
        if !matches!(sign, b'+' | b'-') {
            return None;
        }
        self.rest = rest;
        let mut parts = [*b"00"; 3];
        parts[0] = self.two()?;
        for part in parts.iter_mut().skip(1) {
            if !self.accept(b':') {
                break;
            }
            *part = self.two()?;
        }
        Some(Zone { sign: *sign, parts })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finite(instant: Option<PgInstant>) -> DateTime {
        let Some(PgInstant::At(at)) = instant else { panic!("{instant:?}") };
        at
    }

    #[test]
    fn components_are_preserved() {
        let at = finite(timestamp(b"2026-08-10 06:16:00.1204+00", true));
        assert_eq!(at.date, Date { year: 2026, month: 8, day: 10 });
        assert_eq!(at.time, Some(TimeOfDay { hour: 6, minute: 16, second: 0, micro: 120_400 }));
        assert_eq!(finite(date(b"294276-12-31")).date.year, 294_276);
        assert_eq!(finite(date(b"5874897-12-31")).date.year, 5_874_897);
        assert_eq!(finite(timestamp(b"0001-01-01 00:00:00", false)).date.year, 1);
        assert_eq!(time(b"24:00:00").map(TimeOfDay::micros), Some(DAY_US));
    }

    #[test]
    fn dates_count_from_the_unix_epoch() {
        for (text, day) in [
            ("1970-01-01", 0),
            ("2026-02-28", 20_512),
            ("0001-01-01", -719_162),
            ("0044-03-15 BC", -735_160),
            ("2000-02-29", 11_016),
        ] {
            assert_eq!(finite(date(text.as_bytes())).utc(), (day, 0), "{text}");
        }
    }

    #[test]
    fn intervals_parse_by_component() {
        let read = |text: &str| interval(text.as_bytes()).map(|it| [it.months, it.days, it.micros]);
        assert_eq!(read("1 year 2 mons -3 days +04:05:06.7"), Some([14, -3, 14_706_700_000]));
        assert_eq!(read("-1 mons +3 days -00:00:00.000001"), Some([-1, 3, -1]));
        assert_eq!(read("00:00:00"), Some([0, 0, 0]));
    }

    #[test]
    fn malformed_values_are_rejected() {
        for text in ["", "2026", "2026-13-01", "26-01-01", "0x2026-01-01", "99999999999-01-01"] {
            assert_eq!(date(text.as_bytes()), None, "{text}");
        }
        for text in ["2026-01-01x", "2026-01-01 AD", "2026-01-01 10:00:00"] {
            assert_eq!(date(text.as_bytes()), None, "{text}");
        }
        for text in ["1:2:3", "25:00:00", "01:02:03.", "01:02:03.1234567", "01:02:03+00"] {
            assert_eq!(time(text.as_bytes()), None, "{text}");
        }
        for text in ["PT1S", "2562047788:00:54.775808", "9999999999:00:00", "2147483648 days"] {
            assert_eq!(interval(text.as_bytes()), None, "{text}");
        }
    }
}
