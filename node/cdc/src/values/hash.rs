//! Hash functions that assign records to partitions (docs/formats/keys-and-partitions.md).
//!
//! The policies compatible with Alibaba Cloud DTS use Java's `String.hashCode`. Partitioning by
//! record key uses murmur2, like Kafka's own clients. Neither allocates.

/// Separates key values in the hash input.
const SEPARATOR: u16 = 0x1F;

/// An incremental version of Java's `String.hashCode`.
///
/// Source: Java documentation, `java.lang.String#hashCode`: `s[0]*31^(n-1) + … + s[n-1]` over
/// UTF-16 code units, in 32-bit arithmetic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JavaHash(i32);

impl JavaHash {
    /// Hashes a complete string.
    #[must_use]
    pub fn of(text: &str) -> i32 {
        let mut hash = Self::default();
        hash.text(text.as_bytes());
        hash.value()
    }

    /// Appends UTF-8 text. Invalid UTF-8 is hashed byte by byte.
    #[inline]
    pub fn text(&mut self, text: &[u8]) {
        if !text.is_ascii()
            && let Ok(text) = std::str::from_utf8(text)
        {
            text.encode_utf16().for_each(|unit| self.unit(unit));
        } else {
            text.iter().for_each(|byte| self.unit(u16::from(*byte)));
        }
    }

    /// Appends the separator between two key values.
    #[inline]
    pub fn separator(&mut self) {
        self.unit(SEPARATOR);
    }

    #[inline]
    fn unit(&mut self, unit: u16) {
        self.0 = self.0.wrapping_mul(31).wrapping_add(i32::from(unit));
    }

    /// The hash of the input so far.
    #[must_use]
    pub fn value(self) -> i32 {
        self.0
    }
}

/// Returns `|hash| mod partitions`, computed in 64 bits so that `i32::MIN` does not overflow.
/// `partitions` must be positive.
#[must_use]
#[inline]
pub fn of_java_hash(hash: i32, partitions: i32) -> i32 {
    let remainder = i64::from(hash).abs() % i64::from(partitions.max(1));
    i32::try_from(remainder).unwrap_or(0)
}

/// The partition that Kafka's own clients choose for a record with this key.
#[must_use]
#[inline]
pub fn of_record_key(key: &[u8], partitions: i32) -> i32 {
    (murmur2(key) & 0x7FFF_FFFF).cast_signed() % partitions.max(1)
}

/// murmur2 with Kafka's seed.
///
/// Source: Apache Kafka, `org.apache.kafka.common.utils.Utils#murmur2`.
#[must_use]
pub fn murmur2(data: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_B28C;
    const M: u32 = 0x5BD1_E995;
    // Java's `int` length: a key is far shorter than 4 GiB.
    let length = u32::try_from(data.len()).unwrap_or(u32::MAX);
    let (words, tail) = data.as_chunks::<4>();
    let mut hash = SEED ^ length;
    for word in words {
        let k = u32::from_le_bytes(*word).wrapping_mul(M);
        hash = hash.wrapping_mul(M) ^ (k ^ (k >> 24)).wrapping_mul(M);
    }
    if !tail.is_empty() {
        for (at, byte) in tail.iter().enumerate() {
            hash ^= u32::from(*byte) << (8 * at);
        }
        hash = hash.wrapping_mul(M);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(M);
    hash ^ (hash >> 15)
}

/// Returns the hash under which a position stores a name.
#[must_use]
pub fn name_hash(name: &str) -> u32 {
    murmur2(name.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_match_java() {
        for (text, hash) in [
            ("shop", 3_529_462),
            ("orders", -1_008_770_331),
            ("shop.orders", 570_428_637),
            ("shoporders", -335_106_725),
            ("shop.public.orders", -200_135_406),
            ("public.orders", 762_281_482),
            ("42", 1_662),
            ("", 0),
            // This string hashes to Integer.MIN_VALUE.
            ("polygenelubricants", i32::MIN),
            ("ä", 228),
            // Two UTF-16 units: D83D DE00.
            ("😀", 0xD83D * 31 + 0xDE00),
        ] {
            assert_eq!(JavaHash::of(text), hash, "{text}");
        }
    }

    #[test]
    fn incremental_hash_matches_one_shot_hash() {
        let mut hash = JavaHash::default();
        hash.text(b"a");
        hash.separator();
        hash.text("é".as_bytes());
        assert_eq!(hash.value(), JavaHash::of("a\u{1f}é"));
    }

    #[test]
    fn minimum_hash_maps_to_valid_partition() {
        assert_eq!(of_java_hash(i32::MIN, 7), i32::try_from(2_147_483_648_i64 % 7).expect("small"));
        assert_eq!(of_java_hash(-7, 4), 3);
        assert_eq!(of_java_hash(5, 1), 0);
    }

    #[test]
    fn murmur2_matches_kafka_test_vectors() {
        for (key, hash) in [
            ("21", -973_932_308),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
            ("a-little-bit-longer-string", -1_486_304_829),
            ("lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
            ("abc", 479_470_107),
        ] {
            assert_eq!(murmur2(key.as_bytes()).cast_signed(), hash, "{key}");
        }
    }
}
