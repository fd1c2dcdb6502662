//! Formats LSNs, numbers and timestamps for records. Avoids `fmt`, which would cost more
//! than encoding the row.

use tidewire_shared::Lsn;

use crate::values::data_type::temporal::DAY_US;

/// Writes `0/16B3748`.
pub(crate) fn lsn(out: &mut Vec<u8>, lsn: Lsn) {
    hex(out, lsn.0 >> 32);
    out.push(b'/');
    hex(out, lsn.0 & 0xFFFF_FFFF);
}

/// Writes a number in upper-case hexadecimal.
pub(crate) fn hex(out: &mut Vec<u8>, number: u64) {
    let count = (u64::BITS - number.leading_zeros()).div_ceil(4).max(1);
    out.extend((0..count).rev().map(|nibble| {
        let [digit, ..] = ((number >> (4 * nibble)) & 15).to_le_bytes();
        if digit < 10 { b'0' + digit } else { b'A' + digit - 10 }
    }));
}

/// Writes a decimal number.
#[inline]
pub(crate) fn number(out: &mut Vec<u8>, number: impl itoa::Integer) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

/// Writes a number with leading zeros, at least `width` (up to 6) digits.
fn padded(out: &mut Vec<u8>, number: u32, width: usize) {
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(number).as_bytes();
    let zeros = width.saturating_sub(digits.len());
    out.extend_from_slice(b"000000".get(..zeros).unwrap_or(b"000000"));
    out.extend_from_slice(digits);
}

/// Writes a time as `2026-08-10T06:16:00.123456Z`.
pub(crate) fn utc_time(out: &mut Vec<u8>, unix_us: i64) {
    iso_date(out, unix_us.div_euclid(DAY_US));
    out.push(b'T');
    iso_time(out, unix_us.rem_euclid(DAY_US), 6);
    out.push(b'Z');
}

/// Writes a day as Java's ISO dates: `2026-08-10`, `-0043-03-15`, `+10000-01-01`.
pub(crate) fn iso_date(out: &mut Vec<u8>, day: i64) {
    let (year, month, day) = civil_date(day);
    if year < 0 {
        out.push(b'-');
    } else if year > 9_999 {
        out.push(b'+');
    }
    let part = |value: i64| u32::try_from(value).unwrap_or(0);
    padded(out, part(year.abs()), 4);
    out.push(b'-');
    padded(out, part(month), 2);
    out.push(b'-');
    padded(out, part(day), 2);
}

/// Writes a time of day, trimming trailing zeros down to `digits` fractional digits.
pub(crate) fn iso_time(out: &mut Vec<u8>, time_us: i64, digits: usize) {
    let part = |value: i64| u32::try_from(value).unwrap_or(0);
    padded(out, part(time_us / 3_600_000_000), 2);
    out.push(b':');
    padded(out, part(time_us / 60_000_000 % 60), 2);
    out.push(b':');
    padded(out, part(time_us / 1_000_000 % 60), 2);
    fraction(out, time_us.rem_euclid(1_000_000).unsigned_abs(), digits);
}

/// Writes a fraction such as `.123456`, trimming trailing zeros down to `digits` digits.
pub(crate) fn fraction(out: &mut Vec<u8>, micros: u64, digits: usize) {
    let start = out.len();
    out.push(b'.');
    padded(out, u32::try_from(micros).unwrap_or(0), 6);
    while out.len() > start + 1 + digits && out.last() == Some(&b'0') {
        out.pop();
    }
    if out.len() == start + 1 {
        out.pop();
    }
}

/// Year, month and day of a day counted from 1970-01-01, in the proleptic Gregorian calendar.
///
/// Counts in eras of 400 years that begin on a 1 March, so that the leap day is the last of its
/// year.
pub(crate) fn civil_date(day: i64) -> (i64, i64, i64) {
    let shifted = day + 719_468;
    let era = shifted.div_euclid(146_097);
    let of_era = shifted.rem_euclid(146_097);
    let year = (of_era - of_era / 1_460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year + year / 4 - year / 100);
    let from_march = (5 * of_year + 2) / 153;
    let day = of_year - (153 * from_march + 2) / 5 + 1;
    let month = if from_march < 10 { from_march + 3 } else { from_march - 9 };
    (year + era * 400 + i64::from(month <= 2), month, day)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        write(&mut out);
        String::from_utf8(out).expect("UTF-8")
    }

    #[test]
    fn lsns_use_postgresql_format() {
        for position in [0, 1, 0x16B_3748, 0xFF_0000_0001, u64::MAX, 0x1_0000_0000] {
            assert_eq!(written(|out| lsn(out, Lsn(position))), Lsn(position).to_string());
        }
    }

    #[test]
    fn formats_utc_timestamps() {
        for (unix_us, text) in [
            (0, "1970-01-01T00:00:00.000000Z"),
            (-1, "1969-12-31T23:59:59.999999Z"),
            (951_782_400_000_000, "2000-02-29T00:00:00.000000Z"),
            (1_786_342_560_123_456, "2026-08-10T06:16:00.123456Z"),
            (4_107_542_399_000_001, "2100-02-28T23:59:59.000001Z"),
            (4_107_542_400_000_000, "2100-03-01T00:00:00.000000Z"),
        ] {
            assert_eq!(written(|out| utc_time(out, unix_us)), text);
        }
    }

    #[test]
    fn formats_extreme_timestamps() {
        for extreme in [i64::MIN, i64::MAX] {
            assert!(written(|out| utc_time(out, extreme)).ends_with('Z'));
        }
    }
}
