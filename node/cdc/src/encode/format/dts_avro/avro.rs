//! Avro's binary encoding of primitives.
//!
//! Source: Apache Avro specification, "Binary Encoding".

pub(crate) use tidewire_delivery::varint::write as long;

/// Writes a length as a non-negative `long`.
#[inline]
pub(crate) fn length(out: &mut Vec<u8>, length: usize) {
    long(out, i64::try_from(length).unwrap_or(i64::MAX));
}

/// Writes a `string` or `bytes`.
#[inline]
pub(crate) fn bytes(out: &mut Vec<u8>, value: &[u8]) {
    length(out, value.len());
    out.extend_from_slice(value);
}

/// Writes a `double`.
#[inline]
pub(crate) fn double(out: &mut Vec<u8>, value: f64) {
    out.extend_from_slice(&value.to_bits().to_le_bytes());
}

/// Writes the header of a single-block array. The caller terminates the array with [`END`].
#[inline]
pub(crate) fn block(out: &mut Vec<u8>, items: usize) {
    if items > 0 {
        length(out, items);
    }
}

/// The end of an array or map.
pub(crate) const END: u8 = 0;
/// The null value of a union whose first branch is `null`.
pub(crate) const NULL: u8 = 0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longs_match_specification() {
        for (value, wire) in [
            (0, vec![0x00]),
            (-1, vec![0x01]),
            (1, vec![0x02]),
            (-64, vec![0x7F]),
            (64, vec![0x80, 0x01]),
            (8192, vec![0x80, 0x80, 0x01]),
        ] {
            let mut out = Vec::new();
            long(&mut out, value);
            assert_eq!(out, wire, "{value}");
        }
    }

    #[test]
    fn extreme_longs_take_ten_bytes() {
        for value in [i64::MIN, i64::MAX] {
            let mut out = Vec::new();
            long(&mut out, value);
            assert_eq!(out.len(), 10);
        }
    }
}
