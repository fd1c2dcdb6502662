//! Parses arrays and `hstore`.

/// A part of an array literal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ArrayToken<'a> {
    /// The start of the array, or of one of its inner dimensions.
    Open,
    Close,
    Delimiter,
    Null,
    /// The text of an element, without quotes and escapes.
    Element(&'a [u8]),
}

/// Calls `visit` for each token of an array with any number of dimensions, ignoring explicit
/// bounds. `delimiter` is `;` for boxes, and `,` for all other built-in types.
#[inline]
pub(crate) fn array(
    text: &[u8],
    delimiter: u8,
    buffer: &mut Vec<u8>,
    mut visit: impl FnMut(ArrayToken<'_>) -> Option<()>,
) -> Option<()> {
    let mut rest = match text.first()? {
        b'[' => text.get(text.iter().position(|byte| *byte == b'=')? + 1..)?,
        _ => text,
    };

    let mut depth = 0_usize;
    while let Some((&byte, after)) = rest.split_first() {
        rest = match byte {
            b'{' => {
                depth += 1;
                visit(ArrayToken::Open)?;
                after
            }
            b'}' => {
                depth = depth.checked_sub(1)?;
                visit(ArrayToken::Close)?;
                after
            }
            _ if byte == delimiter => {
                visit(ArrayToken::Delimiter)?;
                after
            }
            b'"' => {
                buffer.clear();
                let after = unquote(rest, buffer)?;
                visit(ArrayToken::Element(buffer))?;
                after
            }
            _ => {
                let end = rest.iter().position(|byte| *byte == delimiter || *byte == b'}')?;
                let (plain, after) = rest.split_at(end);
                visit(if plain == b"NULL" {
                    ArrayToken::Null
                } else {
                    ArrayToken::Element(plain)
                })?;
                after
            }
        };
    }

    (depth == 0).then_some(())
}

/// Calls `visit` with each key and value of an hstore such as `"a"=>"1", "b"=>NULL`.
#[inline]
pub(crate) fn hstore(
    mut text: &[u8],
    buffer: &mut Vec<u8>,
    mut visit: impl FnMut(&[u8], Option<&[u8]>),
) -> Option<()> {
    let mut separator: &[u8] = b"";
    while !text.is_empty() {
        buffer.clear();
        text = unquote(text.strip_prefix(separator)?, buffer)?.strip_prefix(b"=>")?;
        separator = b", ";
        if let Some(rest) = text.strip_prefix(b"NULL") {
            text = rest;
            visit(buffer, None);
        } else {
            let key_length = buffer.len();
            text = unquote(text, buffer)?;
            let (key, value) = buffer.split_at(key_length);
            visit(key, Some(value));
        }
    }
    Some(())
}

/// Appends a double-quoted, backslash-escaped string to `out`, and returns the remaining input.
fn unquote<'a>(text: &'a [u8], out: &mut Vec<u8>) -> Option<&'a [u8]> {
    let mut rest = text.strip_prefix(b"\"")?;
    loop {
        let special = rest.iter().position(|byte| matches!(byte, b'"' | b'\\'))?;
        let (plain, tail) = rest.split_at(special);
        out.extend_from_slice(plain);
        match tail {
            [b'"', after @ ..] => return Some(after),
            [_, escaped, after @ ..] => {
                out.push(*escaped);
                rest = after;
            }
            _ => return None,
        }
    }
}
