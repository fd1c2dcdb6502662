//! Parses PostgreSQL's text output of dates, times and `bytea`, for formats with typed values.

/// An offset from UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Zone {
    pub(super) sign: u8,
    /// Hours, minutes, seconds: two digits each.
    pub(super) parts: [[u8; 2]; 3],
}

impl Zone {
    /// Seconds east of UTC.
    pub(super) fn seconds(self) -> i64 {
        let parts = self.parts.map(|[tens, ones]| i64::from((tens - b'0') * 10 + (ones - b'0')));
        let seconds = parts[0] * 3_600 + parts[1] * 60 + parts[2];
        if self.sign == b'-' { -seconds } else { seconds }
    }
}

/// A parsing cursor. Its methods return `None` on unexpected input.
pub(super) struct Cursor<'a> {
    pub(super) rest: &'a [u8],
}

impl Cursor<'_> {
    #[inline]
    pub(super) fn expect(&mut self, byte: u8) -> Option<()> {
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

    #[inline]
    pub(super) fn date(&mut self) -> Option<[i32; 3]> {
        let (year, count) = self.digits()?;
        if count < 4 {
            return None;
        }
        self.expect(b'-')?;
        let month = self.two_digits(1, 12)?;
        self.expect(b'-')?;
        Some([year, month, self.two_digits(1, 31)?])
    }

    /// Parses a time of day. PostgreSQL allows `24:00:00` and, on input only, second 60.
    #[inline]
    pub(super) fn time(&mut self) -> Option<[i32; 4]> {
        let hour = self.two_digits(0, 24)?;
        self.time_after(hour)
    }

    /// Parses the `:MM:SS.ffffff` after `hour`. Returns hour, minute, second and microsecond.
    #[inline]
    pub(super) fn time_after(&mut self, hour: i32) -> Option<[i32; 4]> {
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
        Some([hour, minute, second, micro])
    }

    #[inline]
    pub(super) fn zone(&mut self) -> Option<Zone> {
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

/// Appends the bytes of a `bytea` in its hex form: `\x` and two digits per byte.
pub(super) fn bytea(text: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let (pairs, rest) = text.strip_prefix(b"\\x")?.as_chunks::<2>();
    // Valid digits are below 16, so an invalid one sets a high bit in the accumulated OR.
    let mut combined = 0;
    out.extend(pairs.iter().map(|[high, low]| {
        let (high, low) = (HEX_DIGITS[usize::from(*high)], HEX_DIGITS[usize::from(*low)]);
        combined |= high | low;
        (high << 4) | (low & 15)
    }));
    (combined < 16 && rest.is_empty()).then_some(())
}

/// The value of each hexadecimal digit; 255 for every other byte.
const HEX_DIGITS: [u8; 256] = {
    let mut table = [255; 256];
    let mut digit: u8 = 0;
    while digit < 16 {
        let bytes = b"0123456789abcdef0123456789ABCDEF";
        table[bytes[digit as usize] as usize] = digit;
        table[bytes[digit as usize + 16] as usize] = digit;
        digit += 1;
    }
    table
};
