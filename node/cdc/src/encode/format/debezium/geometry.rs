//! Encodes geometric values as Debezium structs that contain well-known binary (WKB).
//!
//! Source: `io.debezium.data.geometry`.

use base64::engine::general_purpose::STANDARD;

use super::number::float;
use super::value::{ScratchBuffers, base64};
use crate::encode::text;
use crate::values::data_type::geometry::{self, numbers};

/// Writes `"name":` and the number.
fn member(out: &mut Vec<u8>, name: &[u8], number: &[u8]) -> Option<()> {
    out.extend_from_slice(name);
    float(out, number)
}

fn wkb(out: &mut Vec<u8>, wkb: &[u8]) {
    out.extend_from_slice(b"\"wkb\":\"");
    base64(out, wkb, &STANDARD);
    out.extend_from_slice(b"\",\"srid\":null");
}

/// Writes a point such as `(1,2.5)`.
pub(super) fn point(out: &mut Vec<u8>, text: &[u8], work: &mut ScratchBuffers) -> Option<()> {
    let mut numbers = numbers(text);
    xy(out, [numbers.next()?, numbers.next()?], work)?;
    numbers.next().is_none().then_some(())
}

fn xy(out: &mut Vec<u8>, [x, y]: [&[u8]; 2], work: &mut ScratchBuffers) -> Option<()> {
    geometry::point([x, y], &mut work.bytes)?;
    member(out, b"{\"x\":", x)?;
    member(out, b",\"y\":", y)?;
    out.push(b',');
    wkb(out, &work.bytes);
    out.push(b'}');
    Some(())
}

/// Writes a line such as `{1,2,3}`.
pub(super) fn line(out: &mut Vec<u8>, text: &[u8]) -> Option<()> {
    let mut numbers = numbers(text);
    member(out, b"{\"a\":", numbers.next()?)?;
    member(out, b",\"b\":", numbers.next()?)?;
    member(out, b",\"c\":", numbers.next()?)?;
    out.push(b'}');
    Some(())
}

/// Writes a circle such as `<(1,2),3>`.
pub(super) fn circle(out: &mut Vec<u8>, text: &[u8], work: &mut ScratchBuffers) -> Option<()> {
    let mut numbers = numbers(text);
    out.extend_from_slice(b"{\"center\":");
    xy(out, [numbers.next()?, numbers.next()?], work)?;
    member(out, b",\"radius\":", numbers.next()?)?;
    out.push(b'}');
    Some(())
}

/// Writes a line segment, an open path `[…]` or a closed path `(…)`.
pub(super) fn line_string(
    out: &mut Vec<u8>,
    text: &[u8],
    name: &str,
    work: &mut ScratchBuffers,
) -> Option<()> {
    geometry::line_string(text, &mut work.bytes)?;
    let closed = match (name, text.first()?) {
        ("path", b'[') => ",\"closed\":\"false\"",
        ("path", _) => ",\"closed\":\"true\"",
        _ => "",
    };
    geometry(out, &work.bytes, name, closed);
    Some(())
}

/// Writes a box such as `(1,1),(0,0)`.
pub(super) fn rectangle(out: &mut Vec<u8>, text: &[u8], work: &mut ScratchBuffers) -> Option<()> {
    geometry::rectangle(text, &mut work.bytes)?;
    geometry(out, &work.bytes, "box", "");
    Some(())
}

/// Writes a polygon such as `((0,0),(1,1),(1,0))`.
pub(super) fn polygon(out: &mut Vec<u8>, text: &[u8], work: &mut ScratchBuffers) -> Option<()> {
    geometry::polygon(text, &mut work.bytes)?;
    geometry(out, &work.bytes, "polygon", "");
    Some(())
}

fn geometry(out: &mut Vec<u8>, bytes: &[u8], name: &str, closed: &str) {
    out.push(b'{');
    wkb(out, bytes);
    out.extend_from_slice(b",\"extensions\":{\"type\":\"");
    out.extend_from_slice(name.as_bytes());
    out.push(b'"');
    out.extend_from_slice(closed.as_bytes());
    out.extend_from_slice(b"}}");
}

/// Writes a PostGIS value, whose text is extended WKB in hexadecimal.
pub(super) fn postgis(
    out: &mut Vec<u8>,
    text: &[u8],
    has_extensions: bool,
    work: &mut ScratchBuffers,
) -> Option<()> {
    const HAS_SRID: i32 = 0x2000_0000;
    work.bytes.clear();
    for pair in text.chunks(2) {
        work.bytes.push(u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok()?);
    }
    // Extended WKB begins with the byte order (0 is big-endian) and the geometry type. The SRID
    // follows if the type has the flag for it.
    let (byte_order, rest) = work.bytes.split_first()?;
    let read = if *byte_order == 0 { i32::from_be_bytes } else { i32::from_le_bytes };
    let [kind, srid, ..] = rest.as_chunks::<4>().0 else { return None };
    out.extend_from_slice(b"{\"wkb\":\"");
    base64(out, &work.bytes, &STANDARD);
    out.extend_from_slice(b"\",\"srid\":");
    match read(*kind) & HAS_SRID {
        0 => out.extend_from_slice(b"null"),
        _ => text::number(out, read(*srid)),
    }
    out.extend_from_slice(if has_extensions { b",\"extensions\":null}" } else { b"}" });
    Some(())
}
