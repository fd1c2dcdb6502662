//! Hashes the logical decoding settings into one number that is stored in position records.

use std::collections::BTreeMap;

/// The settings that determine which rows the server sends, and in which order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodingOptions {
    /// The pgoutput options as sent (`proto_version`, `streaming`, …), except publication names.
    pub options: BTreeMap<String, String>,
    /// OID of the main publication.
    pub publication: Option<u32>,
    /// OID of the insert-only publication, if the task has one.
    pub inserts: Option<u32>,
    /// Major server version, such as 15.
    pub server_major: u32,
}

/// A hash of [`DecodingOptions`].
///
/// The upper 24 bits identify the main publication and the next 16 the insert-only publication.
/// Neither may change, although the latter may be added. The lower 24 bits cover the options and
/// server version, which may change between transactions but not inside one. Tables are excluded,
/// because a table joins a publication at a WAL position that is the same for every decoding
/// session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct DecodingFingerprint(u64);

impl DecodingOptions {
    /// Computes the fingerprint with FNV-1a. The value is stable across machines and releases.
    #[must_use]
    pub fn fingerprint(&self) -> DecodingFingerprint {
        let mut publication = Fnv::default();
        publication.add(&self.publication.unwrap_or(0).to_be_bytes());
        let mut options = Fnv::default();
        options.add(&self.server_major.to_be_bytes());
        for (name, value) in &self.options {
            options.add_text(name);
            options.add_text(value);
        }
        let upper = (publication.folded(24) << 16) | self.inserts_hash();
        DecodingFingerprint((upper << 24) | options.folded(24))
    }

    /// Hashes the OID of the insert-only publication to 16 bits. Zero is reserved for "no
    /// publication".
    fn inserts_hash(&self) -> u64 {
        let Some(oid) = self.inserts else { return 0 };
        let mut fnv = Fnv::default();
        fnv.add(&oid.to_be_bytes());
        fnv.folded(16).max(1)
    }
}

impl DecodingFingerprint {
    /// Whether `current` has the same publications, apart from a newly added insert-only
    /// publication.
    #[must_use]
    pub fn same_publications(self, current: Self) -> bool {
        self.0 >> 40 == current.0 >> 40
            && (self.inserts_hash() == 0 || self.inserts_hash() == current.inserts_hash())
    }

    /// Returns the bits that identify the insert-only publication.
    fn inserts_hash(self) -> u64 {
        (self.0 >> 24) & 0xFFFF
    }

    /// Whether a transaction would be decoded as before.
    #[must_use]
    pub fn same_decoding(self, current: Self) -> bool {
        self.same_publications(current) && self.same_options(current)
    }

    /// Whether both have the same options and major server version.
    #[must_use]
    pub fn same_options(self, other: Self) -> bool {
        self.0 & 0xFF_FFFF == other.0 & 0xFF_FFFF
    }
}

impl From<u64> for DecodingFingerprint {
    fn from(number: u64) -> Self {
        Self(number)
    }
}

impl From<DecodingFingerprint> for u64 {
    fn from(fingerprint: DecodingFingerprint) -> Self {
        fingerprint.0
    }
}

/// FNV-1a, 64 bits (draft-eastlake-fnv).
struct Fnv(u64);

impl Default for Fnv {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Fnv {
    fn add(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.0 = (self.0 ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }

    /// Adds a string and a terminator, so that ("ab", "c") and ("a", "bc") differ.
    fn add_text(&mut self, text: &str) {
        self.add(text.as_bytes());
        self.add(&[0]);
    }

    /// XOR-folds the hash to `bits` bits, as the draft specifies for shorter hashes.
    fn folded(&self, bits: u32) -> u64 {
        ((self.0 >> bits) ^ self.0) & ((1 << bits) - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(oid: u32, major: u32, streaming: &str) -> DecodingOptions {
        DecodingOptions {
            options: [("proto_version", "1"), ("streaming", streaming)]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            publication: Some(oid),
            inserts: None,
            server_major: major,
        }
    }

    #[test]
    fn hash_matches_the_fnv_test_vector() {
        let mut fnv = Fnv::default();
        fnv.add(b"foobar");
        assert_eq!(fnv.0, 0x8594_4171_f739_67e8);
    }

    /// Positions written by earlier releases contain these values, so the hash and bit layout must
    /// not change.
    #[test]
    fn fingerprint_is_stable_across_releases() {
        let alone = options(16_384, 15, "off");
        let with_inserts = DecodingOptions { inserts: Some(16_400), ..alone.clone() };
        assert_eq!(u64::from(alone.fingerprint()), 0xe336_2800_00b9_d3d9);
        assert_eq!(u64::from(with_inserts.fingerprint()), 0xe336_28b3_90b9_d3d9);
    }

    #[test]
    fn publication_and_option_changes_are_distinguished() {
        let current = options(16_384, 15, "off").fingerprint();
        let inserts = DecodingOptions { inserts: Some(16_400), ..options(16_384, 15, "off") };
        let other = DecodingOptions { inserts: Some(16_401), ..inserts.clone() };
        assert!(
            current.same_decoding(inserts.fingerprint()),
            "the insert-only publication may be added"
        );
        assert!(!inserts.fingerprint().same_publications(current), "it was dropped");
        assert!(!inserts.fingerprint().same_publications(other.fingerprint()), "it was recreated");
        for (other, same) in [
            (options(16_385, 15, "off"), false),
            (options(16_384, 16, "off"), true),
            (options(16_384, 15, "on"), true),
        ] {
            assert_ne!(current, other.fingerprint());
            assert_eq!(current.same_publications(other.fingerprint()), same);
        }
    }
}
