//! Compares what PostgreSQL committed with what Kafka holds, record by record.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use anyhow::{Context, Result};
use serde::Serialize;
use tidewire_shared::Lsn;

use super::dts_avro::{Decoder, DeliveredChange, DtsAvro};
use super::expected::{Change, Keys};
use super::format::{Format, RecordDecoder};
use super::{Datum, Operation, Row, column};
use crate::reader::Record;

/// Maximum number of mismatches listed in a proof.
const MAX_LISTED: usize = 10;

/// Record and mismatch counts from comparing PostgreSQL with Kafka.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Proof {
    /// Row changes that PostgreSQL committed.
    pub rows: u64,
    /// Records in Kafka.
    pub records: u64,
    /// Expected records missing from Kafka.
    pub missing: u64,
    /// Duplicate records.
    pub doubled: u64,
    /// Records of changes that were never committed.
    pub unexpected: u64,
    /// Records that follow a later change of the same key or partition, or whose key appeared in
    /// another partition.
    pub out_of_order: u64,
    /// Records whose values differ from the row's.
    pub wrong_values: u64,
    /// The first mismatches, one line each.
    pub offenders: Vec<String>,
}

impl Proof {
    /// Returns whether there are no mismatches.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.mismatch_count() == 0
    }

    fn mismatch_count(&self) -> u64 {
        self.missing + self.doubled + self.unexpected + self.out_of_order + self.wrong_values
    }
}

impl fmt::Display for Proof {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "row changes committed   {:>10}", self.rows)?;
        writeln!(out, "records read back       {:>10}", self.records)?;
        writeln!(out, "missing                 {:>10}", self.missing)?;
        writeln!(out, "doubled                 {:>10}", self.doubled)?;
        writeln!(out, "never committed         {:>10}", self.unexpected)?;
        writeln!(out, "out of order per key    {:>10}", self.out_of_order)?;
        write!(out, "with other values       {:>10}", self.wrong_values)?;
        for offender in &self.offenders {
            write!(out, "\n  {offender}")?;
        }
        Ok(())
    }
}

/// Compares committed changes with all records of a task that partitions by primary key into
/// `partitions` partitions.
pub fn prove(
    changes: &[Change],
    keys: &Keys,
    format: Format,
    partitions: u32,
    records: impl IntoIterator<Item = Result<Record>>,
) -> Result<Proof> {
    let avro = DtsAvro::new()?;
    let decoder = RecordDecoder::new(format, &avro)?;
    let mut prover = Prover::new(changes, keys, partitions);
    for record in records {
        let record = record?;
        let Record { topic, partition, offset, .. } = &record;
        let entry = decoder.change(&record);
        let entry = entry.with_context(|| format!("{topic}/{partition}@{offset}"))?;
        if let Some(delivered) = entry {
            prover.delivered(&record, &delivered);
        }
    }
    Ok(prover.finish())
}

/// A table and the text of a key's values.
type Key = (Arc<str>, String);
/// A change's commit LSN and its index within the transaction.
type SourcePosition = (Lsn, u64);

/// Identifies an expected record. `operation` distinguishes the DELETE and INSERT of a key change.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Identity {
    xid: u32,
    number: u64,
    operation: Operation,
    /// The table and partition of a truncate, which can affect several tables and is sent to every
    /// partition.
    truncated: Option<(Arc<str>, u32)>,
}

impl Identity {
    fn of_row(xid: u32, number: u64, operation: Operation) -> Self {
        Self { xid, number, operation, truncated: None }
    }

    fn of_record(record: &Record, delivered: &DeliveredChange) -> Self {
        let DeliveredChange { xid, number, operation, .. } = *delivered;
        let truncated = (operation == Operation::Truncate)
            .then(|| (Arc::from(table_of(delivered)), record.partition));
        Self { truncated, ..Self::of_row(xid, number, operation) }
    }
}

/// `schema.table`.
fn table_of(delivered: &DeliveredChange) -> String {
    delivered.object.get(1..).unwrap_or_default().join(".")
}

#[derive(Clone, Debug)]
struct Expected {
    change: usize,
    seen: bool,
}

/// Incrementally compares records with the expected changes.
#[derive(Clone, Debug)]
pub struct Prover<'t> {
    changes: &'t [Change],
    keys: &'t Keys,
    expected: HashMap<Identity, Expected>,
    /// The partition and last source position of each key.
    last_of_key: HashMap<Key, (u32, SourcePosition)>,
    last_of_partition: HashMap<(String, u32), SourcePosition>,
    proof: Proof,
}

impl<'t> Prover<'t> {
    /// Expects `changes` in a topic with `partitions` partitions, partitioned by primary key.
    /// `keys` lists each table's key columns. A key change is expected as a DELETE and an INSERT,
    /// and a truncate in every partition.
    #[must_use]
    pub fn new(changes: &'t [Change], keys: &'t Keys, partitions: u32) -> Self {
        let mut expected = HashMap::with_capacity(changes.len());
        for (index, change) in changes.iter().enumerate() {
            let mut expect = |identity| {
                expected.insert(identity, Expected { change: index, seen: false });
            };
            let half = |operation| Identity::of_row(change.xid, change.number, operation);
            if changes_key(change, keys) {
                expect(half(Operation::Delete));
                expect(half(Operation::Insert));
            } else if change.operation == Operation::Truncate {
                for partition in 0..partitions {
                    let truncated = Some((Arc::clone(&change.table), partition));
                    expect(Identity { truncated, ..half(Operation::Truncate) });
                }
            } else {
                expect(half(change.operation));
            }
        }
        let rows = u64::try_from(changes.len()).unwrap_or(u64::MAX);
        Self {
            changes,
            keys,
            expected,
            last_of_key: HashMap::new(),
            last_of_partition: HashMap::new(),
            proof: Proof { rows, ..Proof::default() },
        }
    }

    /// Decodes and checks a `dts_avro` record. Pass each partition's records in offset order.
    pub fn record(&mut self, record: &Record, decoder: &Decoder<'_>) -> Result<DeliveredChange> {
        let Record { topic, partition, offset, .. } = record;
        let location = format!("{topic}/{partition}@{offset}");
        let value = record.value.as_deref().with_context(|| format!("{location} has no value"))?;
        let delivered = decoder.decode(value).with_context(|| location.clone())?;
        self.compare(&location, record, &delivered);
        Ok(delivered)
    }

    /// Checks a decoded record of any format. Pass each partition's records in offset order.
    pub fn delivered(&mut self, record: &Record, delivered: &DeliveredChange) {
        let Record { topic, partition, offset, .. } = record;
        self.compare(&format!("{topic}/{partition}@{offset}"), record, delivered);
    }

    fn compare(&mut self, location: &str, record: &Record, delivered: &DeliveredChange) {
        self.proof.records += 1;
        let DeliveredChange { xid, number, operation, commit, .. } = *delivered;
        let entry = format!("{location}: {operation:?} xid {xid} {commit}@{number}");
        self.check_order(record, delivered, &entry);
        let Some(expected) = self.expected.get_mut(&Identity::of_record(record, delivered)) else {
            self.proof.unexpected += 1;
            return self.report_mismatch(|| format!("{entry} was never committed"));
        };
        if expected.seen {
            self.proof.doubled += 1;
            return self.report_mismatch(|| format!("{entry} is a duplicate"));
        }
        expected.seen = true;
        let changes = self.changes;
        let change = changes.get(expected.change);
        if let Some(difference) = change.and_then(|change| difference(change, delivered)) {
            self.proof.wrong_values += 1;
            self.report_mismatch(|| format!("{entry}: {difference}"));
        }
    }

    /// Returns the result after all records have been checked.
    #[must_use]
    pub fn finish(mut self) -> Proof {
        let mut missing: Vec<_> = self
            .expected
            .iter()
            .filter(|(_, expected)| !expected.seen)
            .map(|(identity, expected)| (expected.change, identity.clone()))
            .collect();
        missing.sort_unstable();
        self.proof.missing = u64::try_from(missing.len()).unwrap_or(u64::MAX);
        for (change, identity) in missing.into_iter().take(MAX_LISTED) {
            let Some(change) = self.changes.get(change) else { continue };
            self.report_mismatch(|| {
                format!(
                    "missing: {:?} in {} xid {} number {}, commit ends at {}",
                    identity.operation,
                    change.table,
                    identity.xid,
                    identity.number,
                    change.commit_end
                )
            });
        }
        self.proof
    }

    fn check_order(&mut self, record: &Record, delivered: &DeliveredChange, entry: &str) {
        let at = (delivered.commit, delivered.number);
        let partition = (record.topic.clone(), record.partition);
        let before = self.last_of_partition.insert(partition, at);
        let mut disorder = before.is_some_and(|before| before > at);
        if let Some(key) = self.key(delivered) {
            // The DELETE and INSERT of a key change share a position but have different keys.
            let before = self.last_of_key.insert(key, (record.partition, at));
            disorder |= before
                .is_some_and(|(partition, before)| before > at || partition != record.partition);
        }
        if disorder {
            self.proof.out_of_order += 1;
            self.report_mismatch(|| format!("{entry} follows a later change"));
        }
    }

    /// The table and the key's values.
    fn key(&self, delivered: &DeliveredChange) -> Option<Key> {
        let table = table_of(delivered);
        let columns = self.keys.get(&table)?;
        let row = match delivered.operation {
            Operation::Delete => delivered.before.as_ref()?,
            _ => delivered.after.as_ref()?,
        };
        let values: Vec<_> =
            columns.iter().map(|name| format!("{:?}", column(row, name))).collect();
        Some((Arc::from(table), values.join("\u{1f}")))
    }

    fn report_mismatch(&mut self, offender: impl FnOnce() -> String) {
        if self.proof.offenders.len() < MAX_LISTED {
            self.proof.offenders.push(offender());
        }
    }
}

/// Returns whether an update changes the row's key.
fn changes_key(change: &Change, keys: &Keys) -> bool {
    let (Operation::Update, Some(before), Some(after), Some(columns)) =
        (change.operation, &change.before, &change.after, keys.get(&*change.table))
    else {
        return false;
    };
    columns.iter().any(|name| column(before, name) != column(after, name))
}

/// The first difference between a committed row and a record of it.
fn difference(change: &Change, delivered: &DeliveredChange) -> Option<String> {
    let object = table_of(delivered);
    if object != *change.table {
        return Some(format!("table {object} instead of {}", change.table));
    }
    if delivered.commit >= change.commit_end {
        return Some(format!("commit LSN not below the commit's end {}", change.commit_end));
    }
    let after = match delivered.operation {
        Operation::Delete => None,
        _ => change.after.as_ref(),
    };
    let before = match delivered.operation {
        Operation::Insert => None,
        _ => change.before.as_ref(),
    };
    let old = match (before, delivered.operation) {
        (None, Operation::Update) => filled_difference(after, delivered.before.as_ref()),
        _ => row_difference("before", (before, None), delivered.before.as_ref()),
    };
    old.or_else(|| row_difference("after", (after, before), delivered.after.as_ref()))
}

/// Checks the before image of an update that has no old tuple. The key is unchanged, so the image
/// may only repeat values from the new row.
fn filled_difference(after: Option<&Row>, record: Option<&Row>) -> Option<String> {
    let entry = record?.iter().filter(|(_, found)| *found != Datum::Missing);
    entry.into_iter().find_map(|(name, found)| {
        let now = after.and_then(|after| column(after, name)).unwrap_or(&Datum::Missing);
        (!equal(now, found))
            .then(|| format!("before {name}: {found:?}, which the source did not send"))
    })
}

/// Compares a record's image with the expected one. A column that the server did not send must be
/// absent or match the `other` image.
fn row_difference(
    image: &str,
    (expected_row, other): (Option<&Row>, Option<&Row>),
    record: Option<&Row>,
) -> Option<String> {
    match (expected_row, record) {
        (None, None) => None,
        (None, Some(_)) => Some(format!("unexpected {image} image")),
        (Some(_), None) => Some(format!("missing {image} image")),
        (Some(expected_row), Some(record)) => expected_row.iter().find_map(|(name, expected)| {
            let found = column(record, name).unwrap_or(&Datum::Missing);
            let unsent = || other.and_then(|other| column(other, name));
            let equal = equal(expected, found)
                || (*expected == Datum::Missing && unsent().is_some_and(|it| equal(it, found)));
            (!equal).then(|| format!("{image} {name}: {found:?} instead of {expected:?}"))
        }),
    }
}

fn equal(expected: &Datum, found: &Datum) -> bool {
    match (expected, found) {
        (Datum::Text(text), Datum::Float(number)) => match text.parse::<f64>() {
            Ok(expected) => expected == *number || (expected.is_nan() && number.is_nan()),
            Err(_) => false,
        },
        (Datum::Text(text), Datum::OneOf(texts)) => texts.contains(text),
        (Datum::Text(_), Datum::Opaque) => true,
        (expected, found) => expected == found,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(id: u32, note: &str) -> Row {
        let text = |text: &str| Datum::Text(text.into());
        vec![("id".into(), text(&id.to_string())), ("note".into(), text(note))]
    }

    fn key(id: u32) -> Row {
        vec![("id".into(), Datum::Text(id.to_string().into()))]
    }

    fn change(xid: u32, operation: Operation, before: Option<Row>, after: Option<Row>) -> Change {
        let commit_end = Lsn(u64::from(xid) * 100 + 50);
        Change { xid, commit_end, number: 1, table: "public.t".into(), operation, before, after }
    }

    /// Insert 1, update 1, change the key 1 to 2, delete 2.
    fn history() -> Vec<Change> {
        vec![
            change(1, Operation::Insert, None, Some(row(1, "a"))),
            change(2, Operation::Update, None, Some(row(1, "b"))),
            change(3, Operation::Update, Some(key(1)), Some(row(2, "b"))),
            change(4, Operation::Delete, Some(key(2)), None),
        ]
    }

    fn delivered(
        xid: u32,
        operation: Operation,
        before: Option<Row>,
        after: Option<Row>,
    ) -> DeliveredChange {
        DeliveredChange {
            id: 0,
            commit: Lsn(u64::from(xid) * 100),
            number: 1,
            xid,
            safe_position: Lsn(0),
            source_timestamp: 0,
            object: ["shop", "public", "t"].map(str::to_owned).to_vec(),
            operation,
            fields: Vec::new(),
            tags: std::collections::BTreeMap::new(),
            before,
            after,
            statement: None,
        }
    }

    /// Returns the correct records for [`history`].
    fn correct_records() -> Vec<DeliveredChange> {
        vec![
            delivered(1, Operation::Insert, None, Some(row(1, "a"))),
            delivered(2, Operation::Update, Some(key(1)), Some(row(1, "b"))),
            delivered(3, Operation::Delete, Some(key(1)), None),
            delivered(3, Operation::Insert, None, Some(row(2, "b"))),
            delivered(4, Operation::Delete, Some(key(2)), None),
        ]
    }

    fn verify(records: &[DeliveredChange]) -> Proof {
        let changes = history();
        let keys = Keys::from([("public.t".to_owned(), vec!["id".to_owned()])]);
        let mut prover = Prover::new(&changes, &keys, 1);
        for delivered in records {
            prover.compare("t/0", &record(0), delivered);
        }
        prover.finish()
    }

    fn record(partition: u32) -> Record {
        Record {
            topic: "t".to_owned(),
            partition,
            offset: 0,
            timestamp: 0,
            received_at_micros: 0,
            key: None,
            value: None,
            headers: Vec::new(),
        }
    }

    #[test]
    fn correct_stream_passes() {
        let proof = verify(&correct_records());
        assert!(proof.holds(), "{proof}");
        assert_eq!((proof.rows, proof.records), (4, 5));
    }

    #[test]
    fn detects_each_missing_record() {
        for index in 0..correct_records().len() {
            let mut records = correct_records();
            records.remove(index);
            assert_eq!(verify(&records).missing, 1);
        }
    }

    #[test]
    fn detects_adjacent_duplicates() {
        for index in 0..correct_records().len() {
            let mut records = correct_records();
            records.insert(index, records[index].clone());
            let proof = verify(&records);
            assert_eq!((proof.doubled, proof.missing), (1, 0));
        }
    }

    #[test]
    fn detects_reordered_records() {
        let mut records = correct_records();
        records.swap(0, 1);
        assert_eq!(verify(&records).out_of_order, 1);
    }

    #[test]
    fn detects_rolled_back_record() {
        let mut records = correct_records();
        records.push(delivered(9, Operation::Insert, None, Some(row(9, "z"))));
        assert_eq!(verify(&records).unexpected, 1);
    }

    #[test]
    fn truncate_is_expected_per_table_and_partition() {
        let truncated = |table: &str| Change {
            table: table.into(),
            ..change(1, Operation::Truncate, None, None)
        };
        let changes = [truncated("public.t"), truncated("public.u")];
        let keys = Keys::new();
        let of = |table: &str| {
            let mut delivered = delivered(1, Operation::Truncate, None, None);
            delivered.object[2] = table.to_owned();
            delivered
        };
        let mut prover = Prover::new(&changes, &keys, 2);
        for (partition, table) in [(0, "t"), (0, "u"), (1, "t")] {
            prover.compare("t", &record(partition), &of(table));
        }
        let mut complete = prover.clone();
        complete.compare("t/1", &record(1), &of("u"));
        let proof = complete.clone().finish();
        assert!(proof.holds(), "{proof}");
        assert_eq!((proof.rows, proof.records), (2, 4));
        complete.compare("t/1", &record(1), &of("u"));
        assert_eq!(complete.finish().doubled, 1);
        let proof = prover.finish();
        assert_eq!(proof.missing, 1);
        assert!(proof.offenders[0].contains("public.u"), "{proof}");
    }

    #[test]
    fn detects_wrong_value_extra_image_and_missing_column() {
        let mut records = correct_records();
        records[0].after = Some(row(1, "other"));
        records[1].after = Some(key(1));
        records[3].before = Some(key(1));
        records[4].object[2] = "u".to_owned();
        let proof = verify(&records);
        assert_eq!(proof.wrong_values, 4, "{proof}");
    }
}
