//! Encodes the vector types of PostgreSQL and pgvector.

use super::number::float;
use crate::encode::text;

/// Writes an `oidvector` or `int2vector` such as `1 2 3`.
pub(super) fn spaced(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'[');
    out.extend(text.iter().map(|byte| if *byte == b' ' { b',' } else { *byte }));
    out.push(b']');
}

/// Writes a vector such as `[1,2.5]`.
pub(super) fn dense(out: &mut Vec<u8>, text: &[u8]) -> Option<()> {
    elements(out, text.strip_prefix(b"[")?.strip_suffix(b"]")?, float)
}

/// Writes a sparse vector such as `{1:1.5,3:2}/5`.
pub(super) fn sparse(out: &mut Vec<u8>, text: &[u8]) -> Option<()> {
    let (entries, dimensions) = str::from_utf8(text).ok()?.strip_prefix('{')?.split_once("}/")?;
    out.extend_from_slice(b"{\"dimensions\":");
    text::number(out, dimensions.parse::<i16>().ok()?);
    out.extend_from_slice(b",\"vector\":");
    // The order of a Java `HashMap` that was created for this many entries.
    let mut entries: Vec<_> = entries.split(',').collect();
    let buckets = (entries.len() * 4).div_ceil(3).next_power_of_two();
    entries.sort_by_key(|entry| {
        entry.split(':').next()?.parse::<usize>().ok().map(|index| index % buckets)
    });
    elements(out, entries.join(",").as_bytes(), |out, entry| {
        let (index, value) = entry.split_at(memchr::memchr(b':', entry)?);
        out.push(b'[');
        out.extend_from_slice(index);
        out.push(b',');
        float(out, &value[1..])?;
        out.push(b']');
        Some(())
    })?;
    out.push(b'}');
    Some(())
}

fn elements(
    out: &mut Vec<u8>,
    text: &[u8],
    write: impl Fn(&mut Vec<u8>, &[u8]) -> Option<()>,
) -> Option<()> {
    out.push(b'[');
    for (index, element) in
        text.split(|byte| *byte == b',').filter(|element| !element.is_empty()).enumerate()
    {
        out.extend((index > 0).then_some(b','));
        write(out, element)?;
    }
    out.push(b']');
    Some(())
}
