//! Escapes JSON strings, scanning eight bytes at a time and copying unescaped runs in bulk.

use crate::values::data_type::binary::hex_digits;

const LOW_BITS: u64 = 0x0101_0101_0101_0101;
const HIGH_BITS: u64 = 0x8080_8080_8080_8080;

/// Writes `text`, which is UTF-8, as a JSON string with its quotes.
#[inline]
pub(crate) fn string(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    escape(out, text);
    out.push(b'"');
}

/// Writes the UTF-8 `text` with JSON escapes but without surrounding quotes.
#[inline]
pub(crate) fn escape(out: &mut Vec<u8>, mut text: &[u8]) {
    // Most texts need no escape. Without an early exit, the compiler vectorizes this check.
    if !text.iter().fold(false, |found, byte| found | is_special(*byte)) {
        return out.extend_from_slice(text);
    }

    loop {
        let (plain, rest) = text.split_at(plain_prefix(text));
        out.extend_from_slice(plain);
        let Some((special, after)) = rest.split_first() else { return };
        escaped(out, *special);
        text = after;
    }
}

fn escaped(out: &mut Vec<u8>, byte: u8) {
    match byte {
        b'"' => out.extend_from_slice(b"\\\""),
        b'\\' => out.extend_from_slice(b"\\\\"),
        b'\n' => out.extend_from_slice(b"\\n"),
        b'\r' => out.extend_from_slice(b"\\r"),
        b'\t' => out.extend_from_slice(b"\\t"),
        0x08 => out.extend_from_slice(b"\\b"),
        0x0C => out.extend_from_slice(b"\\f"),
        _ => {
            let [high, low] = hex_digits(byte);
            out.extend_from_slice(&[b'\\', b'u', b'0', b'0', high, low]);
        }
    }
}

/// Returns the length of the prefix that needs no escaping.
#[inline]
fn plain_prefix(text: &[u8]) -> usize {
    let (words, tail) = text.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        let special = special_bytes(u64::from_le_bytes(*word));
        if special != 0 {
            return index * 8 + special.trailing_zeros() as usize / 8;
        }
    }
    words.len() * 8 + tail.iter().position(|byte| is_special(*byte)).unwrap_or(tail.len())
}

#[inline]
fn is_special(byte: u8) -> bool {
    byte < 0x20 || byte == b'"' || byte == b'\\'
}

/// Sets the high bit of each byte that needs escaping. Only the lowest set bit is reliable, and the
/// caller uses no other.
#[inline]
fn special_bytes(word: u64) -> u64 {
    let control = word.wrapping_sub(LOW_BITS * 0x20) & !word;
    let quote = zero_bytes(word ^ (LOW_BITS * u64::from(b'"')));
    let backslash = zero_bytes(word ^ (LOW_BITS * u64::from(b'\\')));
    (control | quote | backslash) & HIGH_BITS
}

/// Sets the high bit of the lowest zero byte. The other bits are not reliable.
#[inline]
fn zero_bytes(word: u64) -> u64 {
    word.wrapping_sub(LOW_BITS) & !word
}

/// Writes `"name":`.
pub(crate) fn name(out: &mut Vec<u8>, name: &str) {
    string(out, name.as_bytes());
    out.push(b':');
}

/// Writes `,"name":`, and returns `out` for the value.
pub(crate) fn member<'o>(out: &'o mut Vec<u8>, key: &str) -> &'o mut Vec<u8> {
    out.push(b',');
    name(out, key);
    out
}

/// Writes a further member with a string value, if there is one.
pub(crate) fn text_member(out: &mut Vec<u8>, key: &str, value: Option<&str>) {
    if let Some(value) = value {
        string(member(out, key), value.as_bytes());
    }
}

/// Writes `items` between `brackets`, separated by commas.
pub(crate) fn list<T>(
    out: &mut Vec<u8>,
    brackets: &[u8; 2],
    items: impl IntoIterator<Item = T>,
    mut write: impl FnMut(&mut Vec<u8>, T),
) {
    out.push(brackets[0]);
    for (index, item) in items.into_iter().enumerate() {
        out.extend((index > 0).then_some(b','));
        write(out, item);
    }
    out.push(brackets[1]);
}

/// Appends `json` with the escapes of Java's Jackson: upper-case digits, and surrogate pairs for
/// characters beyond U+FFFF.
pub(crate) fn with_java_escapes(out: &mut Vec<u8>, json: &[u8]) {
    let mut rest = json;
    while let [byte, after @ ..] = rest {
        rest = match (byte, after) {
            (b'\\', [b'u', a, b, c, d, after @ ..]) => {
                out.extend_from_slice(b"\\u");
                out.extend([a, b, c, d].map(u8::to_ascii_uppercase));
                after
            }
            (b'\\', [escaped, after @ ..]) => {
                out.extend([b'\\', *escaped]);
                after
            }
            (0xF0.., [_, _, _, after @ ..]) => {
                for unit in str::from_utf8(&rest[..4]).unwrap_or_default().encode_utf16() {
                    out.extend_from_slice(b"\\u");
                    super::text::hex(out, unit.into());
                }
                after
            }
            _ => {
                out.push(*byte);
                after
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn strings_round_trip(text in "(?s).{0,40}|[\"\\\\a\u{0}-\u{20}]{0,40}") {
            let mut out = Vec::new();
            string(&mut out, text.as_bytes());
            let read: String = serde_json::from_slice(&out).expect("JSON");
            prop_assert_eq!(read, text);
        }
    }

    #[test]
    fn every_ascii_byte_round_trips_at_every_offset() {
        for byte in 0..128_u8 {
            for offset in 0..20 {
                let mut text = vec![b'x'; 20];
                text[offset] = byte;
                let mut out = Vec::new();
                string(&mut out, &text);
                let read: String = serde_json::from_slice(&out).expect("JSON");
                assert_eq!(read.as_bytes(), text);
            }
        }
    }
}
