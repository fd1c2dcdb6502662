//! Splits valid JSON into tokens, in order and without allocating.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JsonToken<'a> {
    Null,
    Boolean(bool),
    Number(&'a [u8]),
    /// The text between the quotes, with its escapes.
    String(&'a [u8]),
    Object,
    Array,
    /// The end of an object or array.
    End,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct JsonScanner<'a>(pub(crate) &'a [u8]);

impl<'a> JsonScanner<'a> {
    /// Returns the next token. Commas and colons count as white space.
    #[inline]
    pub(crate) fn next(&mut self) -> Option<JsonToken<'a>> {
        let start = self.0.iter().position(|byte| !matches!(byte, b',' | b':' | ..=b' '))?;
        let rest = &self.0[start..];
        let (token, length) = match rest[0] {
            b'{' => (JsonToken::Object, 1),
            b'[' => (JsonToken::Array, 1),
            b'}' | b']' => (JsonToken::End, 1),
            b'n' => (JsonToken::Null, 4),
            b't' => (JsonToken::Boolean(true), 4),
            b'f' => (JsonToken::Boolean(false), 5),
            b'"' => {
                let mut end = 1;
                loop {
                    end += memchr::memchr2(b'"', b'\\', rest.get(end..)?)?;
                    if rest[end] == b'"' {
                        break (JsonToken::String(&rest[1..end]), end + 1);
                    }
                    end += 2;
                }
            }
            _ => {
                let length = rest
                    .iter()
                    .position(|byte| matches!(byte, b',' | b'}' | b']' | ..=b' '))
                    .unwrap_or(rest.len());
                (JsonToken::Number(&rest[..length]), length)
            }
        };
        self.0 = rest.get(length..)?;
        Some(token)
    }

    /// Consumes the next token if it is `token`.
    #[inline]
    pub(crate) fn accept(&mut self, token: JsonToken<'_>) -> bool {
        let mut ahead = *self;
        let is_next = ahead.next() == Some(token);
        if is_next {
            *self = ahead;
        }
        is_next
    }
}

/// Appends the text of a [`JsonToken::String`].
#[inline]
pub(super) fn unescape(out: &mut Vec<u8>, mut text: &[u8]) -> Option<()> {
    while let Some(at) = memchr::memchr(b'\\', text) {
        out.extend_from_slice(&text[..at]);
        let (escaped, rest) = text[at + 1..].split_first()?;
        text = rest;
        let character = match escaped {
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'b' => '\x08',
            b'f' => '\x0c',
            b'u' => {
                let units = [utf16_unit(rest), rest.get(6..).and_then(utf16_unit)];
                let character = char::decode_utf16(units.into_iter().flatten()).next()?.ok()?;
                // Each UTF-16 unit takes six bytes, and the first two have been consumed.
                text = rest.get(character.len_utf16() * 6 - 2..)?;
                character
            }
            other => char::from(*other),
        };
        out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    }
    out.extend_from_slice(text);
    Some(())
}

/// Parses the four hexadecimal digits at the start of `digits`.
#[inline]
fn utf16_unit(digits: &[u8]) -> Option<u16> {
    u16::from_str_radix(str::from_utf8(digits.get(..4)?).ok()?, 16).ok()
}

/// Appends the bytes of a [`JsonToken::String`] in Base64.
pub(super) fn bytes(out: &mut Vec<u8>, text: &[u8]) -> Option<()> {
    STANDARD.decode_vec(text, out).ok()
}

#[inline]
pub(super) fn parse<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok()
}
