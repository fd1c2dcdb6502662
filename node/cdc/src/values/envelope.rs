//! Reads the WAL position from a record that Debezium, or a task with `debeziumVersion`, has
//! written.

use serde_json::Value;
use tidewire_shared::{Lsn, Xid};

/// Parses JSON that may be wrapped with its schema. Anything else is null.
#[must_use]
pub fn payload(bytes: &[u8]) -> Value {
    let mut value: Value = serde_json::from_slice(bytes).unwrap_or_default();
    if has_schema(&value) { value["payload"].take() } else { value }
}

/// Whether `value` is a payload with its schema.
#[must_use]
pub fn has_schema(value: &Value) -> bool {
    value.get("schema").is_some() && value.get("payload").is_some()
}

/// Reads an LSN that is a number, or a number in a string.
#[must_use]
pub fn lsn(value: &Value) -> Option<Lsn> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok()).map(Lsn)
}

/// Reads a transaction ID. Debezium may include the epoch, which `pgoutput` does not send.
#[must_use]
pub fn xid(value: &Value) -> Option<Xid> {
    (value.as_u64()? & u64::from(u32::MAX)).try_into().ok().map(Xid)
}

/// The position of a change, a message or a transaction boundary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordPosition {
    /// The LSN of the change, message or boundary itself. The rows of a `COPY` share an LSN, and so
    /// do the records of a key change.
    pub lsn: Lsn,
    /// The transaction that contains this position, if any.
    pub xid: Option<Xid>,
    /// The end LSN of the last commit that the record's producer had received.
    pub previous_commit: Option<Lsn>,
}

/// Where a record comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordProvenance {
    /// The replication stream.
    Stream(RecordPosition),
    /// A snapshot that precedes the stream.
    Snapshot,
    /// A snapshot whose rows are interleaved with changes.
    IncrementalSnapshot,
    /// A connector with another topic prefix.
    OtherConnector,
    /// The record does not state its origin. Flattened rows and outbox events are examples.
    Unknown,
}

/// Reads the records of one partition in order, because a tombstone has the position of its delete.
#[derive(Clone, Debug, Default)]
pub struct EnvelopeReader {
    last_delete: Option<(Vec<u8>, RecordProvenance)>,
}

impl EnvelopeReader {
    /// Returns the provenance of the next record, given the [`payload`] of its value.
    pub fn next(
        &mut self,
        prefix: &str,
        key: Option<&[u8]>,
        value: Option<&Value>,
    ) -> RecordProvenance {
        let last_delete = self.last_delete.take();
        let Some(value) = value else {
            let delete = last_delete.filter(|(deleted, _)| Some(deleted.as_slice()) == key);
            return delete.map_or(RecordProvenance::Unknown, |(_, provenance)| provenance);
        };
        // A transaction boundary has no `source` block. The operation `r` is the read of a
        // snapshot.
        let source = &value["source"];
        let provenance = if source["connector"] != "postgresql" {
            boundary_position(value).map_or(RecordProvenance::Unknown, RecordProvenance::Stream)
        } else if source["name"] != prefix {
            RecordProvenance::OtherConnector
        } else if value["op"] != "r" {
            change_position(source).map_or(RecordProvenance::Unknown, RecordProvenance::Stream)
        } else if source["snapshot"] == "incremental" {
            RecordProvenance::IncrementalSnapshot
        } else {
            RecordProvenance::Snapshot
        };
        self.last_delete = match key {
            Some(key) if value["op"] == "d" => Some((key.to_vec(), provenance)),
            _ => None,
        };
        provenance
    }
}

/// Reads the position of a change or a message from its `source` block.
fn change_position(source: &Value) -> Option<RecordPosition> {
    // The sequence is the end of the previous commit and the LSN, as a JSON array in a string.
    let sequence: Value = serde_json::from_str(source["sequence"].as_str()?).ok()?;
    Some(RecordPosition {
        lsn: lsn(&source["lsn"])?,
        xid: xid(&source["txId"]),
        previous_commit: lsn(&sequence[0]),
    })
}

/// Reads the position of a BEGIN or END record of Debezium's transaction topic, whose `id` is
/// `XID:LSN`.
fn boundary_position(value: &Value) -> Option<RecordPosition> {
    // Only the markers of a transaction have this field.
    value.get("event_count")?;
    let id = value["id"].as_str()?;
    let (xid, lsn) = id.split_once(':')?;
    let xid = Xid(xid.parse().ok()?);
    let lsn = Lsn(lsn.parse().ok()?);
    Some(match value["status"].as_str()? {
        "END" => RecordPosition { lsn, xid: None, previous_commit: Some(lsn) },
        _ => RecordPosition { lsn, xid: Some(xid), previous_commit: None },
    })
}
