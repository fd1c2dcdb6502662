//! Encodes dead letters for changes that the output format cannot represent. A dead letter contains
//! the row, split across several records if necessary (docs/guides/dead-letters.md).

use tidewire_shared::documents::spec::RecordKey;

use super::columns::JsonColumns;
use super::partitioner::{Partitioner, key_hash};
use super::row::OutputRow;
use super::{EncodedBatch, EncodedRecord, columns, json, text};
use crate::values::change::RowDefect;
use crate::values::hash;

/// Bytes reserved in each record for JSON punctuation, field names and numbers.
const ENVELOPE_BYTES: usize = 512;

/// The topic that receives rejected changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetterTopic {
    /// Index of the topic in [`crate::tables::table_rules::TaskTables::topics`].
    pub topic: u16,
    /// The task name to include in each record.
    pub task: String,
}

impl DeadLetterTopic {
    /// The minimum size limit for dead letters. It overrides a lower `limits.recordBytes`, so that
    /// the names and the reason fit.
    pub const MIN_RECORD_BYTES: u64 = 16 << 10;
}

/// Encodes rejected changes as dead letters.
#[derive(Debug)]
pub(super) struct DeadLetterWriter {
    pub(super) destination: DeadLetterTopic,
    pub(super) partitions: i32,
    pub(super) partitioner: Partitioner,
    pub(super) record_bytes: usize,
}

impl DeadLetterWriter {
    /// Writes the dead-letter records for one change and returns their count.
    pub(super) fn write(
        &self,
        out: &mut EncodedBatch,
        rejected: &OutputRow<'_>,
        reason: &str,
    ) -> u64 {
        let image = rejected.image();
        let hash = key_hash(rejected.relation, image);
        let min_bytes = usize::try_from(DeadLetterTopic::MIN_RECORD_BYTES).unwrap_or(usize::MAX);
        let max_bytes = self.record_bytes.max(min_bytes);

        // A row for which `where` cannot be evaluated may be one that it hides.
        let may_be_hidden = rejected.change.defect.is_some_and(RowDefect::prevents_filtering);
        let mut key = Vec::new();
        if !may_be_hidden
            && self.partitioner.record_key == RecordKey::Json
            && self.partitioner.check_key(rejected.relation, image).is_ok()
        {
            JsonColumns::key(rejected.relation).write_key(&mut key, image);
        }
        // Every part repeats the key, so a key that takes a quarter of the size limit is left out.
        let key = Some(key).filter(|key| (1..max_bytes / 4).contains(&key.len()));

        let head = self.head(rejected, hash, reason);
        let row = if may_be_hidden { b"{}".to_vec() } else { row(rejected) };
        let overhead = key.as_ref().map_or(0, Vec::len) + head.len() + ENVELOPE_BYTES;
        // Escaping JSON text at most doubles its size.
        let parts = parts(&row, max_bytes.saturating_sub(overhead) / 2);
        let count = parts.len();

        for (part, text) in parts.into_iter().enumerate() {
            let start = out.buf.len();
            out.buf.extend_from_slice(key.as_deref().unwrap_or_default());
            let value = out.buf.len();
            out.buf.extend_from_slice(&head);
            text::number(&mut out.buf, part + 1);
            out.buf.extend_from_slice(b",\"parts\":");
            text::number(&mut out.buf, count);
            out.buf.extend_from_slice(b",\"row\":");
            json::string(&mut out.buf, text);
            out.buf.push(b'}');

            out.max_record_bytes = out.max_record_bytes.max(out.buf.len() - start);
            out.records.push(EncodedRecord {
                topic: self.destination.topic,
                partition: hash::of_java_hash(hash, self.partitions),
                key: key.is_some().then_some(start..value),
                value: value..out.buf.len(),
                identity: rejected.identity(),
                dead_letter: true,
                tombstone: false,
                headers: 0..0,
            });
        }
        count as u64
    }

    /// Serializes the fields that precede the part number.
    fn head(&self, rejected: &OutputRow<'_>, hash: i32, reason: &str) -> Vec<u8> {
        let OutputRow { change, transaction, relation, .. } = rejected;
        let mut time = Vec::new();
        text::utc_time(&mut time, transaction.commit_time_us);
        [
            b"{\"task\":".as_slice(),
            &columns::quoted(&self.destination.task),
            b",\"table\":",
            &columns::quoted(&relation.name.to_string()),
            b",\"lsn\":",
            &columns::quoted(&transaction.final_lsn.to_string()),
            b",\"sequence\":",
            change.sequence.to_string().as_bytes(),
            b",\"xid\":",
            transaction.xid.0.to_string().as_bytes(),
            b",\"time\":\"",
            &time,
            b"\",\"operation\":",
            &columns::quoted(rejected.command()),
            b",\"keyHash\":",
            &columns::quoted(&format!("{hash:08x}")),
            b",\"reason\":",
            &columns::quoted(reason),
            b",\"part\":",
        ]
        .concat()
    }
}

/// Serializes the change's row images as `{"old":{…},"new":{…}}`, using source column names.
fn row(rejected: &OutputRow<'_>) -> Vec<u8> {
    let columns =
        JsonColumns::new(rejected.relation.columns.iter().map(|column| &column.name).enumerate());
    let mut out = Vec::new();
    for (name, image) in [("old", rejected.old), ("new", rejected.new)] {
        if image.is_empty() {
            continue;
        }
        out.push(if out.is_empty() { b'{' } else { b',' });
        json::string(&mut out, name.as_bytes());
        out.push(b':');
        columns.write(&mut out, |index| image.value(index));
    }
    if out.is_empty() {
        out.push(b'{');
    }
    out.push(b'}');
    out
}

/// Splits UTF-8 at character boundaries into one or more parts of at most `size` bytes. `size` is
/// raised to at least 1 KiB.
fn parts(mut text: &[u8], size: usize) -> Vec<&[u8]> {
    // No character is longer than four bytes.
    let size = size.max(1 << 10);
    let mut parts = Vec::with_capacity(text.len() / size + 1);
    while text.len() > size {
        let cut = (size.saturating_sub(3)..=size)
            .rev()
            .find(|at| !is_inside_character(text, *at))
            .unwrap_or(size);
        let (part, rest) = text.split_at(cut);
        parts.push(part);
        text = rest;
    }
    parts.push(text);
    parts
}

/// Whether the byte at `at` is a UTF-8 continuation byte.
fn is_inside_character(text: &[u8], at: usize) -> bool {
    text.get(at).is_some_and(|byte| byte & 0xC0 == 0x80)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn parts_split_losslessly_at_character_boundaries(
            text in "(?s)[aä\u{20AC}\u{1F30A}]{0,3000}",
            size in 1..4_000_usize,
        ) {
            let parts = parts(text.as_bytes(), size);
            prop_assert!(parts.iter().all(|part| part.len() <= size.max(1 << 10)));
            prop_assert!(parts.iter().all(|part| std::str::from_utf8(part).is_ok()));
            prop_assert_eq!(parts.concat(), text.as_bytes());
        }
    }
}
