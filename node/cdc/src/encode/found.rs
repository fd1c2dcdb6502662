//! The records that Debezium has written since it last stored its offset.
//!
//! They need not be a prefix of a partition's records: a broker can reject one record and accept
//! the next. The task skips only what it finds here. Once it writes a record with some key, it also
//! writes that key's later records, so that the last one is still the current row.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use serde_json::Value;
use tidewire_shared::Lsn;

use crate::values::envelope::payload;

/// The records of each topic.
#[derive(Clone, Debug, Default)]
pub struct FoundRecords(pub(super) HashMap<String, FoundInTopic>);

/// A record of a change or a transaction boundary.
#[derive(Clone, Copy, Debug)]
pub struct FoundRecord<'a> {
    /// The LSN of the change.
    pub lsn: Lsn,
    /// The record key.
    pub key: Option<&'a [u8]>,
    /// The [`payload`] of the value. `None` for a tombstone.
    pub value: Option<&'a Value>,
}

/// The part of a record that distinguishes it from other records with the same LSN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordSubject {
    Key,
    /// The whole row, for records without a unique key, because the rows of a `COPY` share LSNs.
    Row,
    /// The table of a truncate, because one statement can truncate several tables.
    Table,
}

/// A record that the task is about to write.
pub(super) struct CandidateRecord<'a> {
    pub(super) lsn: Lsn,
    pub(super) subject: RecordSubject,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct FoundInTopic {
    /// The two fingerprints of each record: one by its key, and one by its content.
    records: HashSet<u64>,
    /// The fingerprints of each key's records in offset order, by the hash of the key.
    by_key: HashMap<u64, Vec<[u64; 2]>>,
    /// What the task has written before this pipeline.
    earlier: Writes,
}

/// The records that one pipeline has written or matched in a topic.
#[derive(Clone, Debug, Default)]
pub(super) struct MatchProgress {
    writes: Writes,
    /// The LSN of the last candidate.
    lsn: Lsn,
    /// The fingerprints at `lsn` that have been matched. A fingerprint matches only one record.
    matched: HashSet<u64>,
}

#[derive(Clone, Debug, Default)]
struct Writes {
    has_records: bool,
    has_truncate: bool,
    /// The hashes of the written keys that Debezium has written too.
    keys: HashSet<u64>,
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

fn by_key(lsn: Lsn, key: Option<&[u8]>, has_value: bool) -> u64 {
    hash((lsn.0, key, has_value))
}

fn by_content(lsn: Lsn, key: Option<&[u8]>, value: &Value) -> u64 {
    let source = &value["source"];
    hash((lsn.0, key, &source["schema"], &source["table"], &value["after"]))
}

impl FoundRecords {
    /// Adds a record of Debezium. Those of a partition must be in offset order.
    pub fn add(&mut self, topic: &str, FoundRecord { lsn, key, value }: FoundRecord<'_>) {
        let found = self.0.entry(topic.to_owned()).or_default();
        let plain = by_key(lsn, key, value.is_some());
        let content = value.map_or(plain, |value| by_content(lsn, key, value));
        let fingerprints = [plain, content];
        if key.is_some() {
            let earlier = found.by_key.entry(hash(key)).or_default();
            // After a restart, Debezium repeats changes. The records that followed the original of
            // a repeated change are then no longer the key's last records, and are forgotten.
            while found.records.contains(&content)
                && let Some(superseded) = earlier.pop()
            {
                for fingerprint in superseded {
                    found.records.remove(&fingerprint);
                }
            }
            earlier.push(fingerprints);
        }
        // A repeated truncate has removed the rows of the records before it.
        found.earlier.has_truncate |=
            value.is_some_and(|value| value["op"] == "t") && found.records.contains(&content);
        found.records.extend(fingerprints);
    }

    /// Adds a record that the task has written after those of Debezium.
    pub fn add_own(&mut self, topic: &str, FoundRecord { key, value, .. }: FoundRecord<'_>) {
        let FoundInTopic { by_key, earlier, .. } = self.0.entry(topic.to_owned()).or_default();
        earlier.has_records = true;
        earlier.has_truncate |= value.is_some_and(|value| value["op"] == "t");
        earlier.keys.extend(Some(hash(key)).filter(|key| by_key.contains_key(key)));
    }
}

impl FoundInTopic {
    /// Matches `record` with a record of Debezium, and returns whether it can be skipped. A matched
    /// record is still needed if the task has written a truncate or the same key, and a matched
    /// truncate if the task has written any record.
    pub(super) fn take(&self, progress: &mut MatchProgress, record: &CandidateRecord<'_>) -> bool {
        let CandidateRecord { lsn, subject, key, value } = *record;
        let is_needed = |writes: &Writes| {
            writes.has_truncate
                || writes.keys.contains(&hash(key))
                || (subject == RecordSubject::Table && writes.has_records)
        };
        let fingerprint = match value {
            Some(value) if subject != RecordSubject::Key => by_content(lsn, key, &payload(value)),
            _ => by_key(lsn, key, value.is_some()),
        };
        if progress.lsn != lsn {
            progress.lsn = lsn;
            progress.matched = HashSet::new();
        }
        if !self.records.contains(&fingerprint) {
            return false;
        }
        let is_first_match = progress.matched.insert(fingerprint);
        is_first_match && !is_needed(&self.earlier) && !is_needed(&progress.writes)
    }

    pub(super) fn note_written(&self, progress: &mut MatchProgress, record: &CandidateRecord<'_>) {
        let writes = &mut progress.writes;
        writes.has_records = true;
        writes.has_truncate |= record.subject == RecordSubject::Table;
        writes.keys.extend(Some(hash(record.key)).filter(|key| self.by_key.contains_key(key)));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// An LSN, a key or nothing, and a row or `truncate`.
    type Change = (u64, &'static str, &'static str);

    fn value(row: &str) -> Value {
        match row {
            "truncate" => json!({"op": "t", "source": {"table": "t"}}),
            _ => json!({"op": "c", "source": {"table": "t"}, "after": {"note": row}}),
        }
    }

    fn key(text: &str) -> Option<&[u8]> {
        Some(text.as_bytes()).filter(|it| !it.is_empty())
    }

    /// Returns the changes of `stream` that the task writes.
    fn written(theirs: &[Change], own: &[Change], stream: &[Change]) -> Vec<Change> {
        let mut found = FoundRecords::default();
        for (index, (lsn, text, row)) in theirs.iter().chain(own).enumerate() {
            let record = FoundRecord { lsn: Lsn(*lsn), key: key(text), value: Some(&value(row)) };
            if index < theirs.len() { found.add("t", record) } else { found.add_own("t", record) }
        }
        let (found, mut progress) = (&found.0["t"], MatchProgress::default());
        let is_written = |(lsn, text, row): &Change| {
            let subject = match (*text, *row) {
                (_, "truncate") => RecordSubject::Table,
                ("", _) => RecordSubject::Row,
                _ => RecordSubject::Key,
            };
            let value = value(row).to_string();
            let record = CandidateRecord {
                lsn: Lsn(*lsn),
                subject,
                key: key(text),
                value: Some(value.as_bytes()),
            };
            let is_skipped = found.take(&mut progress, &record);
            if !is_skipped {
                found.note_written(&mut progress, &record);
            }
            !is_skipped
        };
        stream.iter().copied().filter(is_written).collect()
    }

    const A1: Change = (1, "a", "1");
    const B2: Change = (2, "b", "2");
    const A3: Change = (3, "a", "3");
    const B4: Change = (4, "b", "4");

    #[test]
    fn rejected_record_is_written_with_the_later_ones_of_its_key() {
        assert_eq!(written(&[A1, A3, B4], &[], &[A1, B2, A3, B4]), [B2, B4]);
    }

    #[test]
    fn later_records_of_a_key_are_also_written_after_a_restart() {
        assert_eq!(written(&[A1, A3, B4], &[B2], &[A3, B4]), [B4]);
    }

    #[test]
    fn record_that_a_replay_has_superseded_is_written_again() {
        assert_eq!(written(&[A1, B2, A3, B4, A1], &[], &[A1, B2, A3, B4]), [A3]);
    }

    #[test]
    fn replayed_rows_of_a_copy_do_not_stand_for_other_rows() {
        for keys in [["a", "b", "c", "d"], [""; 4]] {
            let rows = [0, 1, 2, 3].map(|at| (7, keys[at], ["w", "x", "y", "z"][at]));
            assert_eq!(written(&[rows[0], rows[1], rows[0], rows[1]], &[], &rows), rows[2..]);
        }
    }

    #[test]
    fn one_record_stands_for_one_of_several_equal_rows() {
        let row = (7, "", "same");
        assert_eq!(written(&[row], &[], &[row, row]), [row]);
    }

    #[test]
    fn order_of_a_truncate_and_the_rows_around_it_is_kept() {
        let (truncate, stream) = ((2, "", "truncate"), [A1, (2, "", "truncate"), B4]);
        assert_eq!(written(&stream, &[], &stream), []);
        assert_eq!(written(&[A1, B4], &[], &stream), [truncate, B4]);
        assert_eq!(written(&[truncate, B4], &[], &stream), stream);
        assert_eq!(written(&[A1, truncate, B4, truncate], &[], &stream), stream);
    }
}
