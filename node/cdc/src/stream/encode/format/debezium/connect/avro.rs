//! Converts a JSON payload to Avro's binary encoding, for the schema that `avro_schema` derives.

use tidewire_delivery::varint::write as long;

use super::scanner::{self, Scanner, Token};
use super::{Schema, Type};

/// Appends the next value of `json`. Returns `None` if it does not fit `schema`.
pub(super) fn write(out: &mut Vec<u8>, schema: &Schema, json: &mut Scanner<'_>) -> Option<()> {
    let token = json.next()?;
    if schema.is_optional {
        // A union starts with the type of its default.
        let is_first_branch = (token == Token::Null) == schema.default.is_none();
        long(out, (!is_first_branch).into());
        if token == Token::Null {
            return Some(());
        }
    }

    match (&schema.kind, token) {
        (Type::Int16 | Type::Int32, Token::Number(text)) => {
            long(out, scanner::parse::<i32>(text)?.into())
        }
        (Type::Int64, Token::Number(text)) => long(out, scanner::parse(text)?),
        (Type::Float, Token::Number(text) | Token::String(text)) => {
            out.extend(scanner::parse::<f32>(text)?.to_le_bytes())
        }
        (Type::Double, Token::Number(text) | Token::String(text)) => {
            out.extend(scanner::parse::<f64>(text)?.to_le_bytes())
        }
        (Type::Boolean, Token::Boolean(value)) => out.push(value.into()),
        (Type::String, Token::String(text)) => {
            with_length(out, |out| scanner::unescape(out, text))?
        }
        (Type::Bytes, Token::String(text)) => with_length(out, |out| scanner::bytes(out, text))?,
        (Type::Array(items), Token::Array) => {
            block(out, json, |out, json| write(out, items, json))?
        }
        (Type::Map(parts), Token::Object | Token::Array) => block(out, json, |out, json| {
            let is_pair = json.accept(Token::Array);
            parts.iter().try_for_each(|part| write(out, part, json))?;
            (!is_pair || json.accept(Token::End)).then_some(())
        })?,
        (Type::Struct(fields), Token::Object) => {
            for (_, field) in fields {
                json.next()?;
                write(out, field, json)?;
            }
            json.accept(Token::End).then_some(())?;
        }
        _ => return None,
    }
    Some(())
}

/// Replaces the byte that was reserved at `start` with a count, which may be longer.
#[inline]
fn fill_count(out: &mut Vec<u8>, start: usize, count: usize) -> Option<()> {
    let end = out.len();
    long(out, count.try_into().ok()?);
    out[start] = out.remove(end);
    let further = out.len() - end;
    out[start + 1..].rotate_right(further);
    Some(())
}

#[inline]
fn with_length(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>) -> Option<()>) -> Option<()> {
    let start = out.len();
    out.push(0);
    write(out)?;
    fill_count(out, start, out.len() - start - 1)
}

/// Writes the items up to the end of an array or object as one block.
fn block(
    out: &mut Vec<u8>,
    json: &mut Scanner<'_>,
    item: impl Fn(&mut Vec<u8>, &mut Scanner<'_>) -> Option<()>,
) -> Option<()> {
    let start = out.len();
    let mut count = 0;
    out.push(0);
    while !json.accept(Token::End) {
        item(out, json)?;
        count += 1;
    }
    out.extend((count > 0).then_some(0));
    fill_count(out, start, count)
}
