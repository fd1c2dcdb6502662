//! Encodes the dead letters of records that a target topic cannot accept.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;

/// A record is split into parts of this size, because it may be too large for any topic.
const PART_BYTES: usize = 64 << 10;

/// A source record that was not copied.
#[derive(Debug)]
pub struct RejectedRecord<'a> {
    /// Source topic.
    pub topic: &'a str,
    /// Partition number.
    pub partition: u32,
    /// Source offset.
    pub offset: i64,
    /// The record's timestamp in Unix milliseconds, or -1 if it has none.
    pub timestamp: i64,
    /// The key, unless it is null.
    pub key: Option<&'a [u8]>,
    /// The value, unless it is null.
    pub value: Option<&'a [u8]>,
    /// Header names and values.
    pub headers: Vec<(&'a [u8], Option<&'a [u8]>)>,
}

impl RejectedRecord<'_> {
    /// Returns the key and the value of each dead letter.
    #[must_use]
    pub fn dead_letters(&self, task: &str, reason: &str) -> Vec<(String, String)> {
        let Self { topic, partition, offset, timestamp, .. } = *self;
        let base64 = |bytes: Option<&[u8]>| bytes.map(|bytes| BASE64_STANDARD.encode(bytes));
        let header = |(name, value): &(&[u8], Option<&[u8]>)| json!({"name": base64(Some(name)), "value": base64(*value)});
        let headers: Vec<_> = self.headers.iter().map(header).collect();
        let record =
            json!({"key": base64(self.key), "value": base64(self.value), "headers": headers})
                .to_string();
        // The text is ASCII, so it can be split anywhere.
        let chunks = record.as_bytes().chunks(PART_BYTES);
        let parts = chunks.len();
        let letter = |(part, chunk): (usize, &[u8])| {
            let value = json!({
                "task": task, "topic": topic, "partition": partition, "offset": offset,
                "timestamp": timestamp, "reason": reason, "part": part, "parts": parts,
                "record": String::from_utf8_lossy(chunk),
            });
            (format!("{topic}/{partition}/{offset}/{part}"), value.to_string())
        };
        (1..).zip(chunks).map(letter).collect()
    }
}
