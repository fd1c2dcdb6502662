//! Offsets in the form `TOPIC:PARTITION:OFFSET`.

use tidewire_proto::cutover::v1::{OffsetTranslation, PartitionOffset};

use crate::CommandError;

const FORM: &str = "use the form TOPIC:PARTITION:OFFSET, such as orders:0:1200, with the offset of the next record to read";

/// Parses offsets that spaces, commas or line breaks separate. `orders/0=1200` and `orders/0@1200`
/// are accepted too.
///
/// # Errors
/// If there is none, or one has another form.
pub fn parse(text: &str) -> Result<Vec<PartitionOffset>, CommandError> {
    let words = text.split(|c: char| c.is_whitespace() || c == ',').filter(|word| !word.is_empty());
    let offsets = words.map(|word| parse_one(word).ok_or_else(|| not_an_offset(word)));
    let offsets: Vec<_> = offsets.collect::<Result<_, _>>()?;
    if offsets.is_empty() {
        Err(CommandError::invalid("offsets", "are missing").remedy(FORM))
    } else {
        Ok(offsets)
    }
}

fn not_an_offset(word: &str) -> CommandError {
    let quoted = format!("{word:?}");
    CommandError::invalid(format!("{quoted:.300}"), "is not an offset").remedy(FORM)
}

fn parse_one(word: &str) -> Option<PartitionOffset> {
    let (topic, rest) = word.split_once([':', '/']).filter(|(topic, _)| !topic.is_empty())?;
    let (partition, offset) = rest.split_once([':', '=', '@'])?;
    let offset = offset.parse().ok().filter(|offset| *offset >= 0)?;
    Some(PartitionOffset { topic: topic.to_owned(), partition: partition.parse().ok()?, offset })
}

/// Writes an offset as [`parse`] reads it.
#[must_use]
pub fn describe(PartitionOffset { topic, partition, offset }: &PartitionOffset) -> String {
    format!("{topic}:{partition}:{offset}")
}

/// Returns `exact`, `inexact` or `unknown`.
#[must_use]
pub fn result(translation: &OffsetTranslation) -> &'static str {
    match translation.to {
        Some(_) if translation.is_exact => "exact",
        Some(_) => "inexact",
        None => "unknown",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_are_read_as_people_write_them() {
        let offsets = parse(" a.b-c:0:7,\r\nd/1=8\te/2@0 ").unwrap();
        assert_eq!(
            offsets.iter().map(describe).collect::<Vec<_>>(),
            ["a.b-c:0:7", "d:1:8", "e:2:0"]
        );
        for text in ["", "a:0", "a:0:-1", ":0:1", "a:x:1", "a:0:1:2", "a:0:1 b"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
