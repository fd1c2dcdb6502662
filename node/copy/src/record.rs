//! Summaries of records, by which a source partition is compared with its copy.

use std::hash::{DefaultHasher, Hash, Hasher};

/// Identifies a record independently of its offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RecordFingerprint {
    /// Record timestamp in milliseconds since the Unix epoch.
    millis: i64,
    /// Hash of the key, value and headers.
    content: u64,
}

impl RecordFingerprint {
    /// Computes the fingerprint of a record.
    pub fn new<'a>(
        millis: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl IntoIterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) -> Self {
        let mut hasher = DefaultHasher::new();
        (key, value).hash(&mut hasher);
        headers.into_iter().for_each(|header| header.hash(&mut hasher));
        Self { millis, content: hasher.finish() }
    }

    /// Returns this fingerprint with the timestamp 0. A source record with that timestamp matches a
    /// copy with any timestamp, because librdkafka replaces 0 with the current time.
    #[must_use]
    pub fn without_timestamp(self) -> Self {
        Self { millis: 0, ..self }
    }
}

/// What a comparison needs of a record.
#[derive(Clone, Copy, Debug)]
pub struct LogRecord {
    /// The offset.
    pub offset: i64,
    /// The content, with the timestamp unless the comparison must ignore it.
    pub fingerprint: RecordFingerprint,
    /// Whether the broker has set the timestamp.
    pub is_restamped: bool,
    /// Whether the offset map shows that another producer wrote the record.
    pub is_foreign: bool,
    pub(super) timestamp: i64,
    /// Hash of the key, if there is one.
    pub(super) key: Option<u64>,
    pub(super) is_tombstone: bool,
}

impl LogRecord {
    /// Summarizes a record.
    #[must_use]
    pub fn new(
        offset: i64,
        fingerprint: RecordFingerprint,
        key: Option<&[u8]>,
        has_value: bool,
    ) -> Self {
        let key = key.map(|key| {
            let mut hasher = DefaultHasher::new();
            key.hash(&mut hasher);
            hasher.finish()
        });
        let timestamp = fingerprint.millis;
        let is_tombstone = !has_value;
        Self {
            offset,
            fingerprint,
            is_restamped: false,
            is_foreign: false,
            timestamp,
            key,
            is_tombstone,
        }
    }
}
