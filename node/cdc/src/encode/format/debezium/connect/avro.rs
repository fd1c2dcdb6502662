//! Converts a JSON payload to Avro's binary encoding, for the schema that `avro_schema` derives.

use tidewire_delivery::varint::write as long;

use super::scanner::{self, JsonScanner, JsonToken};
use super::{ConnectSchema, ConnectType};

/// Appends the next value of `json`. Returns `None` if it does not fit `schema`.
pub(super) fn write(
    out: &mut Vec<u8>,
    schema: &ConnectSchema,
    json: &mut JsonScanner<'_>,
) -> Option<()> {
    let token = json.next()?;
    if schema.is_optional {
        // A union starts with the type of its default.
        let is_first_branch = (token == JsonToken::Null) == schema.default.is_none();
        long(out, (!is_first_branch).into());
        if token == JsonToken::Null {
            return Some(());
        }
    }

    match (&schema.kind, token) {
        (ConnectType::Int16 | ConnectType::Int32, JsonToken::Number(text)) => {
            long(out, scanner::parse::<i32>(text)?.into())
        }
        (ConnectType::Int64, JsonToken::Number(text)) => long(out, scanner::parse(text)?),
        (ConnectType::Float, JsonToken::Number(text) | JsonToken::String(text)) => {
            out.extend(scanner::parse::<f32>(text)?.to_le_bytes())
        }
        (ConnectType::Double, JsonToken::Number(text) | JsonToken::String(text)) => {
            out.extend(scanner::parse::<f64>(text)?.to_le_bytes())
        }
        (ConnectType::Boolean, JsonToken::Boolean(value)) => out.push(value.into()),
        (ConnectType::String, JsonToken::String(text)) => {
            with_length(out, |out| scanner::unescape(out, text))?
        }
        (ConnectType::Bytes, JsonToken::String(text)) => {
            with_length(out, |out| scanner::bytes(out, text))?
        }
        (ConnectType::Array(items), JsonToken::Array) => {
            block(out, json, |out, json| write(out, items, json))?
        }
        (ConnectType::Map(parts), JsonToken::Object | JsonToken::Array) => {
            block(out, json, |out, json| {
                let is_pair = json.accept(JsonToken::Array);
                parts.iter().try_for_each(|part| write(out, part, json))?;
                (!is_pair || json.accept(JsonToken::End)).then_some(())
            })?
        }
        (ConnectType::Struct(fields), JsonToken::Object) => {
            for (_, field) in fields {
                // Skip the member's name. The members are in the order of the schema.
                json.next()?;
                write(out, field, json)?;
            }
            json.accept(JsonToken::End).then_some(())?;
        }
        _ => return None,
    }
    Some(())
}

/// Replaces the byte that was reserved at `start` with a count, which may be longer. The count is
/// appended first. Its first byte then takes the reserved place, and the others are rotated to
/// follow it.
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
    json: &mut JsonScanner<'_>,
    item: impl Fn(&mut Vec<u8>, &mut JsonScanner<'_>) -> Option<()>,
) -> Option<()> {
    let start = out.len();
    let mut count = 0;
    out.push(0);
    while !json.accept(JsonToken::End) {
        item(out, json)?;
        count += 1;
    }
    // An empty block ends the items. Without items, the reserved byte is that block.
    if count > 0 {
        out.push(0);
    }
    fill_count(out, start, count)
}
