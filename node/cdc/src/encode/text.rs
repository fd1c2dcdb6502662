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

/// Returns the last `N` decimal digits of a number.
#[inline]
fn digits<const N: usize>(mut number: u64) -> [u8; N] {
    let mut digits = [b'0'; N];
    for digit in digits.iter_mut().rev() {
        *digit += (number % 10) as u8;
        number /= 10;
    }
    digits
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
    match year.unsigned_abs() {
        year @ ..=9_999 => out.extend_from_slice(&digits::<4>(year)),
        year => number(out, year),
    }
    for part in [month, day] {
        let [tens, ones] = digits(part.unsigned_abs());
        out.extend_from_slice(&[b'-', tens, ones]);
    }
}

/// Writes a time of day, trimming trailing zeros down to `min_digits` fractional digits.
pub(crate) fn iso_time(out: &mut Vec<u8>, time_us: i64, min_digits: usize) {
    let seconds = time_us.unsigned_abs() / 1_000_000;
    out.extend_from_slice(&digits::<2>(seconds / 3_600));
    for part in [seconds / 60 % 60, seconds % 60] {
        let [tens, ones] = digits(part);
        out.extend_from_slice(&[b':', tens, ones]);
    }
    fraction(out, time_us.rem_euclid(1_000_000).unsigned_abs(), min_digits);
}

/// Writes a fraction such as `.123456`, trimming trailing zeros down to `min_digits` digits.
pub(crate) fn fraction(out: &mut Vec<u8>, micros: u64, min_digits: usize) {
    let all = digits::<6>(micros);
    let significant = all.iter().rposition(|digit| *digit != b'0').map_or(0, |last| last + 1);
    let count = significant.max(min_digits).min(all.len());
    if count > 0 {
        out.push(b'.');
        out.extend_from_slice(&all[..count]);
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
