//! Decides whether a record has the key that a user looks for.

use serde_json::Value;

/// A key as a user has typed it.
#[derive(Clone, Debug)]
pub struct WantedKey {
    text: String,
    json: Option<Value>,
}

impl WantedKey {
    /// Parses `text`, which is either a whole key or the value of one column of a JSON key.
    #[must_use]
    pub fn new(text: &str) -> Self {
        Self { text: text.to_owned(), json: serde_json::from_str(text).ok() }
    }

    /// Whether `key` is this key, or has a column with this value.
    #[must_use]
    pub fn matches(&self, key: &[u8]) -> bool {
        key == self.text.as_bytes()
            || serde_json::from_slice(key).is_ok_and(|key: Value| self.matches_json(&key))
    }

    fn matches_json(&self, key: &Value) -> bool {
        // With schemas enabled, Kafka Connect's JSON converter wraps a key in `schema` and
        // `payload`.
        let key = match key.get("payload") {
            Some(payload) if key.get("schema").is_some() => payload,
            _ => key,
        };
        let is_wanted = |value: &Value| self.json.as_ref() == Some(value) || *value == *self.text;
        is_wanted(key) || key.as_object().is_some_and(|columns| columns.values().any(is_wanted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_keys_and_whole_column_values_match() {
        for (text, key, is_match) in [
            ("42", "42", true),
            ("42", r#"{"id":42}"#, true),
            ("42", r#"{"region":"eu","id":"42"}"#, true),
            (r#"{"id": 42}"#, r#"{"schema":{"type":"struct"},"payload":{"id":42}}"#, true),
            ("42", r#"{"id":142}"#, false),
            ("id", r#"{"id":42}"#, false),
            ("user", "user-1", false),
        ] {
            assert_eq!(WantedKey::new(text).matches(key.as_bytes()), is_match, "{text} {key}");
        }
    }
}
