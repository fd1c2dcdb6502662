//! Parses geometric values into their coordinates, or into well-known binary (WKB).
//!
//! Source: OGC 06-103r4 §8.2. The functions that take `wkb` replace its contents.

use super::number::float;

const POINT: u32 = 1;
const LINE_STRING: u32 = 2;
const POLYGON: u32 = 3;

/// Splits a geometric value into its numbers.
pub(crate) fn numbers(text: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    text.split(|byte| matches!(byte, b'(' | b')' | b'[' | b']' | b'{' | b'}' | b'<' | b'>' | b','))
        .filter(|number| !number.is_empty())
}

/// Converts the coordinates of a point.
pub(crate) fn point([x, y]: [&[u8]; 2], wkb: &mut Vec<u8>) -> Option<()> {
    put_header(wkb, POINT);
    put_coordinate(wkb, float(x)?);
    put_coordinate(wkb, float(y)?);
    Some(())
}

/// Converts a line segment or a path.
pub(crate) fn line_string(text: &[u8], wkb: &mut Vec<u8>) -> Option<()> {
    put_header(wkb, LINE_STRING);
    put_count(wkb, numbers(text).count() / 2)?;
    for number in numbers(text) {
        put_coordinate(wkb, float(number)?);
    }
    Some(())
}

/// Converts a box such as `(1,1),(0,0)` to a ring that starts with the first corner's vertical
/// edge.
pub(crate) fn rectangle(text: &[u8], wkb: &mut Vec<u8>) -> Option<()> {
    let mut corners = numbers(text).map(float);
    let mut next = || corners.next().flatten();
    let [x1, y1, x2, y2] = [next()?, next()?, next()?, next()?];
    put_header(wkb, POLYGON);
    // One ring of five points, of which the last repeats the first.
    put_count(wkb, 1)?;
    put_count(wkb, 5)?;
    for number in [x1, y1, x1, y2, x2, y2, x2, y1, x1, y1] {
        put_coordinate(wkb, number);
    }
    Some(())
}

/// Converts a polygon such as `((0,0),(1,1),(1,0))` to one closed ring.
pub(crate) fn polygon(text: &[u8], wkb: &mut Vec<u8>) -> Option<()> {
    let all = || numbers(text).map(float);
    let total = all().count();
    let first = [all().next()??, all().nth(1)??];
    let last = [all().nth(total.checked_sub(2)?)??, all().last()??];
    let open = first.map(f64::to_bits) != last.map(f64::to_bits);
    put_header(wkb, POLYGON);
    // One ring. WKB requires it to end at its first point, which an open ring therefore repeats.
    put_count(wkb, 1)?;
    put_count(wkb, total / 2 + usize::from(open))?;
    for number in all() {
        put_coordinate(wkb, number?);
    }
    if open {
        first.into_iter().for_each(|number| put_coordinate(wkb, number));
    }
    Some(())
}

fn put_header(wkb: &mut Vec<u8>, kind: u32) {
    wkb.clear();
    // Little endian.
    wkb.push(1);
    wkb.extend_from_slice(&kind.to_le_bytes());
}

fn put_coordinate(wkb: &mut Vec<u8>, number: f64) {
    wkb.extend_from_slice(&number.to_le_bytes());
}

fn put_count(wkb: &mut Vec<u8>, count: usize) -> Option<()> {
    wkb.extend_from_slice(&u32::try_from(count).ok()?.to_le_bytes());
    Some(())
}
