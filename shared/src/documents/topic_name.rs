//! The rules for Kafka topic names.

/// Kafka's limit on the length of a topic name.
pub const MAX_LENGTH: usize = 249;

/// The topic that holds the position records (docs/concepts/delivery.md).
pub const POSITIONS: &str = "__tidewire_positions";

/// What `tidewire import --rehearse` puts before the name of each topic.
pub const REHEARSAL_PREFIX: &str = "rehearsal.";

const RESERVED: [&str; 3] = ["__consumer_offsets", "__transaction_state", POSITIONS];

/// Why a name cannot be used. The text completes the sentence "The name is …".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTopicName {
    /// The name is empty, `.` or `..`.
    #[error("not a valid Kafka topic name")]
    EmptyOrDots,
    /// The name exceeds [`MAX_LENGTH`].
    #[error("longer than {MAX_LENGTH} characters")]
    TooLong,
    /// The name contains a character that [`is_legal`] rejects.
    #[error("not limited to letters, digits, `.`, `_` and `-`")]
    IllegalCharacter,
    /// The name is valid, but tasks must not write their output to that topic.
    #[error("an internal topic of Kafka or Tidewire")]
    Reserved,
}

/// Whether Kafka allows the character in a topic name.
#[must_use]
pub fn is_legal(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '.' | '_' | '-')
}

/// Replaces each character that Kafka does not allow with `_`.
#[must_use]
pub fn sanitize(name: &str) -> String {
    name.chars().map(|character| if is_legal(character) { character } else { '_' }).collect()
}

/// Replaces each character outside ASCII with `_u` and its code point, like Debezium's
/// `avro_unicode`.
#[must_use]
pub fn escape(name: &str) -> String {
    name.chars()
        .map(|c| if c.is_ascii() { c.to_string() } else { format!("_u{:04x}", u32::from(c)) })
        .collect()
}

/// Returns a topic's name as it appears in Kafka's metrics. Kafka refuses to create a topic whose
/// metric name equals that of an existing topic.
#[must_use]
pub fn metric_name(topic: &str) -> String {
    topic.replace('.', "_")
}

/// Proposes a topic template with escaped characters for a table whose name is not ASCII. The
/// default topic would replace each such character with `_`.
#[must_use]
pub fn propose(schema: &str, table: &str) -> Option<String> {
    let name = format!("{schema}.{table}");
    (!name.is_ascii()).then(|| format!("{{database}}.{}", sanitize(&escape(&name))))
}

/// Checks that Kafka accepts `name`.
///
/// # Errors
/// The first rule that the name breaks.
pub fn check(name: &str) -> Result<(), InvalidTopicName> {
    match name {
        "" | "." | ".." => Err(InvalidTopicName::EmptyOrDots),
        _ if name.len() > MAX_LENGTH => Err(InvalidTopicName::TooLong),
        _ if !name.chars().all(is_legal) => Err(InvalidTopicName::IllegalCharacter),
        _ => Ok(()),
    }
}

/// Checks that a task may write its output to a topic called `name`.
///
/// # Errors
/// The first rule that the name breaks.
pub fn check_target(name: &str) -> Result<(), InvalidTopicName> {
    if RESERVED.contains(&name) { Err(InvalidTopicName::Reserved) } else { check(name) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_kafkas_rules() {
        for name in ["a", "...", "dr.Orders_2-eu", POSITIONS, &"x".repeat(MAX_LENGTH)] {
            assert_eq!(check(name), Ok(()), "{name}");
        }
        for name in ["", ".", ".."] {
            assert_eq!(check(name), Err(InvalidTopicName::EmptyOrDots), "{name}");
        }
        for name in ["my orders", "a/b", "café"] {
            assert_eq!(check(name), Err(InvalidTopicName::IllegalCharacter), "{name}");
        }
        assert_eq!(check(&"x".repeat(MAX_LENGTH + 1)), Err(InvalidTopicName::TooLong));
    }

    #[test]
    fn names_of_equal_length_get_distinct_topics() {
        assert_eq!(propose("public", "订单").unwrap(), "{database}.public._u8ba2_u5355");
        assert_eq!(propose("public", "客户 2").unwrap(), "{database}.public._u5ba2_u6237_2");
        assert_eq!(propose("public", "order items"), None);
    }

    #[test]
    fn internal_topics_cannot_be_targets() {
        for name in RESERVED {
            assert_eq!(check_target(name), Err(InvalidTopicName::Reserved), "{name}");
        }
        assert_eq!(check_target("__orders"), Ok(()));
        assert_eq!(check_target(".."), Err(InvalidTopicName::EmptyOrDots));
    }
}
