//! Parses booleans, bit strings and `bytea`, and writes hexadecimal digits.

/// Parses `t` or `f`.
#[inline]
pub(crate) fn boolean(text: &[u8]) -> Option<bool> {
    match text {
        b"t" => Some(true),
        b"f" => Some(false),
        _ => None,
    }
}

/// Parses `1` or `0`.
#[inline]
pub(crate) fn bit(text: &[u8]) -> Option<bool> {
    match text {
        b"1" => Some(true),
        b"0" => Some(false),
        _ => None,
    }
}

/// Converts a bit string, most significant bit first, to little-endian bytes without trailing zero
/// bytes.
pub(crate) fn bits(text: &[u8], into: &mut Vec<u8>) -> Option<()> {
    into.clear();
    for group in text.rchunks(8) {
        let mut byte = 0;
        for digit in group {
            byte = byte << 1 | u8::from(bit(&[*digit])?);
        }
        into.push(byte);
    }
    while into.last() == Some(&0) {
        into.pop();
    }
    Some(())
}

/// Appends the bytes of a `bytea` in its hex form: `\x` and two digits per byte.
pub(crate) fn bytea(text: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let (pairs, rest) = text.strip_prefix(b"\\x")?.as_chunks::<2>();
    // Valid digits are below 16, so an invalid one sets a high bit in the accumulated OR.
    let mut combined = 0;
    out.extend(pairs.iter().map(|[high, low]| {
        let high = HEX_DIGITS[usize::from(*high)];
        let low = HEX_DIGITS[usize::from(*low)];
        combined |= high | low;
        (high << 4) | (low & 15)
    }));
    (combined < 16 && rest.is_empty()).then_some(())
}

/// Returns the two lowercase hexadecimal digits of `byte`.
#[inline]
pub(crate) fn hex_digits(byte: u8) -> [u8; 2] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 0xF)]]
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
