//! Parses `numeric`, `money` and floating-point values.

/// The declared precision and scale of a `numeric`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Numeric {
    /// Unconstrained: each value has its own scale.
    Variable,
    /// With precision and scale.
    Fixed {
        /// The total number of digits.
        precision: i32,
        /// Digits after the point.
        scale: i32,
    },
}

impl Numeric {
    /// The precision and scale of `money`, whose modifier is its scale in the database, if not 2.
    pub(crate) fn of_money(modifier: i32) -> Self {
        Self::Fixed { precision: 19, scale: modifier.max(2) }
    }

    /// Unpacks a type modifier like PostgreSQL's `numeric_typmod_precision` and
    /// `numeric_typmod_scale`. The scale is a signed 11-bit number.
    pub(crate) fn of(modifier: i32) -> Self {
        // PostgreSQL adds 4 (`VARHDRSZ`) to the packed value. The XOR and subtraction below extend
        // the sign of the scale.
        if modifier < 4 {
            return Self::Variable;
        }
        let packed = modifier - 4;
        Self::Fixed { precision: packed >> 16, scale: ((packed & 0x7FF) ^ 1_024) - 1_024 }
    }

    /// Pads a decimal string with zeros to the declared scale.
    pub(crate) fn scaled(self, text: &str) -> String {
        let Self::Fixed { scale, .. } = self else { return text.to_owned() };
        let given = text.split_once('.').map_or(0, |(_, fraction)| fraction.len());
        let missing = usize::try_from(scale).unwrap_or(0).saturating_sub(given);
        let point = if given == 0 && missing > 0 { "." } else { "" };
        format!("{text}{point}{}", "0".repeat(missing))
    }
}

/// Whether a `numeric` or floating-point value is NaN or infinite.
#[inline]
pub(crate) fn is_non_finite(text: &[u8]) -> bool {
    matches!(text, b"NaN" | b"Infinity" | b"-Infinity")
}

/// Parses a number as the nearest `f64`.
#[inline]
pub(crate) fn float(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// Stores a `money` value such as `-$1,234.56` (`lc_monetary=C`) in `amount`, as a `numeric`.
pub(crate) fn money(text: &[u8], amount: &mut Vec<u8>) {
    amount.clear();
    amount.extend(text.iter().filter(|byte| !matches!(byte, b'$' | b',')));
}

/// A finite decimal number, split into its sign, digits and exponent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Decimal<'a> {
    pub(crate) negative: bool,
    /// Digits before the point.
    pub(crate) whole: &'a [u8],
    /// Digits after the point.
    pub(crate) fraction: &'a [u8],
    /// Power of ten.
    pub(crate) exponent: i32,
}

impl<'a> Decimal<'a> {
    /// Parses a number such as `-12.50` or `1.5e-07`.
    #[inline]
    pub(crate) fn parse(text: &'a [u8]) -> Option<Self> {
        let (number, rest) = Self::mantissa(text)?;
        if rest.is_empty() {
            return Some(number);
        }
        let exponent = str::from_utf8(rest.strip_prefix(b"e")?).ok()?.parse().ok()?;
        Some(Self { exponent, ..number })
    }

    /// Parses a number without an exponent, as `numeric` prints it.
    #[inline]
    pub(crate) fn parse_plain(text: &'a [u8]) -> Option<Self> {
        let (number, rest) = Self::mantissa(text)?;
        rest.is_empty().then_some(number)
    }

    /// Parses the sign and the digits, and returns the remaining input.
    #[inline]
    fn mantissa(text: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let unsigned = text.strip_prefix(b"-");
        let (whole, rest) = split_digits(unsigned.unwrap_or(text));
        let (fraction, rest) = split_digits(rest.strip_prefix(b".").unwrap_or(rest));
        let number = Self { negative: unsigned.is_some(), whole, fraction, exponent: 0 };
        (whole.len() + fraction.len() > 0).then_some((number, rest))
    }

    /// The digits on both sides of the point.
    #[inline]
    pub(crate) fn digits(&self) -> impl DoubleEndedIterator<Item = u8> + use<'a> {
        self.whole.iter().chain(self.fraction).copied()
    }

    /// The number of digits before the first nonzero one.
    #[inline]
    pub(crate) fn leading_zeros(&self) -> usize {
        self.digits().take_while(|digit| *digit == b'0').count()
    }

    /// Removes trailing zeros from the fraction.
    pub(crate) fn stripped(self) -> Self {
        let end = self.fraction.iter().rposition(|digit| *digit != b'0').map_or(0, |at| at + 1);
        Self { fraction: self.fraction.get(..end).unwrap_or_default(), ..self }
    }

    /// Stores the unscaled value for `scale` in `bytes`, as minimal big-endian two's complement. A
    /// negative scale drops digits before the point. `limbs` is working space.
    pub(crate) fn unscaled(&self, scale: i32, limbs: &mut Vec<u32>, bytes: &mut Vec<u8>) {
        let fraction_digits = usize::try_from(scale).unwrap_or(0);
        let dropped = usize::try_from(-scale.min(0)).unwrap_or(0);
        let count = self.whole.len().saturating_sub(dropped);
        let fraction =
            self.fraction.iter().copied().chain(std::iter::repeat(b'0')).take(fraction_digits);
        let digits = self.whole.iter().copied().take(count).chain(fraction);
        limbs.clear();
        // Add the digits in groups of nine, the most that fit into a limb.
        let mut group = 0_u64;
        let mut base = 1_u64;
        for digit in digits {
            group = group * 10 + u64::from(digit.wrapping_sub(b'0'));
            base *= 10;
            if base == 1_000_000_000 {
                push_group(limbs, base, group);
                group = 0;
                base = 1;
            }
        }
        push_group(limbs, base, group);
        twos_complement(limbs, self.negative, bytes);
    }
}

/// Splits `text` after its leading digits.
#[inline]
fn split_digits(text: &[u8]) -> (&[u8], &[u8]) {
    text.split_at(text.iter().take_while(|byte| byte.is_ascii_digit()).count())
}

/// Computes `limbs * base + group`. `limbs` is a number in base 2³², the lowest limb first.
fn push_group(limbs: &mut Vec<u32>, base: u64, group: u64) {
    let mut carry = group;
    for limb in limbs.iter_mut() {
        let value = u64::from(*limb) * base + carry;
        *limb = low(value);
        carry = value >> 32;
    }
    if carry > 0 {
        limbs.push(low(carry));
    }
}

fn low(value: u64) -> u32 {
    let [a, b, c, d, ..] = value.to_le_bytes();
    u32::from_le_bytes([a, b, c, d])
}

/// Writes the limbs as minimal-length big-endian two's complement.
fn twos_complement(limbs: &[u32], negative: bool, bytes: &mut Vec<u8>) {
    bytes.clear();
    // Leave room for the sign bit.
    bytes.push(0);
    bytes.extend(limbs.iter().rev().flat_map(|limb| limb.to_be_bytes()));
    if negative {
        let mut carry = true;
        for byte in bytes.iter_mut().rev() {
            let (value, over) = (!*byte).overflowing_add(u8::from(carry));
            *byte = value;
            carry = over;
        }
    }
    // A leading byte is redundant if it only repeats the sign bit of the next byte.
    let redundant =
        bytes.windows(2).take_while(|pair| matches!(pair, [0, 0..=127] | [255, 128..=255])).count();
    bytes.drain(..redundant);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_finite_numbers_are_decimals() {
        for wrong in ["", "NaN", "1x", "-Infinity"] {
            assert_eq!(Decimal::parse(wrong.as_bytes()), None, "{wrong}");
        }
    }

    #[test]
    fn unscaled_values_match_big_integer() {
        let bytes = |text: &str, scale| {
            let (mut limbs, mut bytes) = (Vec::new(), Vec::new());
            Decimal::parse(text.as_bytes())
                .expect("a number")
                .unscaled(scale, &mut limbs, &mut bytes);
            bytes
        };
        assert_eq!(bytes("0", 0), [0]);
        assert_eq!(bytes("12.50", 2), [0x04, 0xE2]);
        assert_eq!(bytes("12.5", 2), [0x04, 0xE2]);
        assert_eq!(bytes("128", 0), [0, 128]);
        assert_eq!(bytes("-128", 0), [128]);
        assert_eq!(bytes("-129", 0), [255, 127]);
        assert_eq!(bytes("12300", -2), [123]);
        assert_eq!(bytes("-0.01", 2), [255]);
        let large = "12345678901234567890.1234567890123456789";
        let expected = 123_456_789_012_345_678_901_234_567_890_123_456_789_i128.to_be_bytes();
        assert_eq!(bytes(large, 19), expected);
    }
}
