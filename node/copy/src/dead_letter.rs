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
        let record = self.to_json();
        // The text is ASCII, so it can be split anywhere.
        let chunks = record.as_bytes().chunks(PART_BYTES);
        let parts = chunks.len();
        let mut letters = Vec::with_capacity(parts);
        for (part, chunk) in (1_usize..).zip(chunks) {
            let letter = json!({
                "task": task, "topic": topic, "partition": partition, "offset": offset,
                "timestamp": timestamp, "reason": reason, "part": part, "parts": parts,
                "record": String::from_utf8_lossy(chunk),
            });
            letters.push((format!("{topic}/{partition}/{offset}/{part}"), letter.to_string()));
        }
        letters
    }

    /// Returns the key, the value and the headers as JSON, with all bytes in Base64.
    fn to_json(&self) -> String {
        let headers: Vec<_> = self
            .headers
            .iter()
            .map(|&(name, value)| json!({"name": to_base64(Some(name)), "value": to_base64(value)}))
            .collect();
        json!({"key": to_base64(self.key), "value": to_base64(self.value), "headers": headers})
            .to_string()
    }
}

fn to_base64(bytes: Option<&[u8]>) -> Option<String> {
    bytes.map(|bytes| BASE64_STANDARD.encode(bytes))
}
