//! The positions in Debezium's stored offsets and in its records.

use serde_json::Value;
use tidewire_shared::Lsn;
use tidewire_shared::spec::Delivered;

/// A stored offset.
pub(super) struct Offset {
    pub(super) delivered: Delivered,
    pub(super) has_finished_snapshot: bool,
    pub(super) has_incremental_snapshot: bool,
}

impl Offset {
    /// `offset` is null if none is stored.
    pub(super) fn of(offset: &Value) -> Self {
        let is_in_snapshot = !offset["snapshot"].is_null() && offset["snapshot"] != false;
        let has_finished_snapshot = offset.is_object()
            && (!is_in_snapshot
                || offset["snapshot_completed"] == true
                || offset["last_snapshot_record"] == true);
        let mut delivered =
            Delivered { before: lsn(&offset["lsn_commit"]), ..Delivered::default() };
        // After other messages, `lsn` and `txId` do not belong to the same change.
        let is_change = ["INSERT", "UPDATE", "DELETE", "TRUNCATE"]
            .iter()
            .any(|it| offset["messageType"] == *it);
        if is_change && !is_in_snapshot {
            delivered = partly(delivered.before, xid(&offset["txId"]).zip(lsn(&offset["lsn"])));
            delivered.count = offset["lsn_events_processed"].as_u64().unwrap_or(delivered.count);
        }
        let tables = offset["incremental_snapshot_collections"].as_str().unwrap_or_default();
        Self {
            delivered,
            has_finished_snapshot,
            has_incremental_snapshot: !["", "[]"].contains(&tables),
        }
    }
}

/// What the last records of a partition show.
#[derive(Clone, Debug, Default)]
pub(super) struct Tail {
    /// The position of the last record, unless that is part of a snapshot.
    pub(super) bound: Option<Delivered>,
    /// Whether the records read so far include the first at that position.
    pub(super) is_complete: bool,
    pub(super) lacks_positions: bool,
    pub(super) lacks_keys: bool,
    /// The key of the previous record, if a tombstone may follow it.
    deleted: Option<Vec<u8>>,
}

impl Tail {
    /// Adds the next record. Those of connectors with another prefix are skipped.
    pub(super) fn push(&mut self, prefix: &str, key: Option<&[u8]>, value: Option<&Value>) {
        let deleted = self.deleted.take();
        let Some(value) = value else {
            if let Some(bound) =
                self.bound.as_mut().filter(|_| deleted.is_some() && deleted.as_deref() == key)
            {
                bound.count += 1;
            }
            return;
        };
        let source = &value["source"];
        if let Some(boundary) = self.boundary(value) {
            self.advance(boundary);
        } else if source["connector"] != "postgresql" {
            (self.lacks_positions, self.is_complete) = (true, true);
        } else if source["name"] == prefix && value["op"] == "r" {
            // An incremental snapshot is interleaved with changes.
            if source["snapshot"] != "incremental" {
                (self.bound, self.is_complete) = (None, true);
            }
        } else if source["name"] == prefix {
            self.lacks_keys |= key.is_none() && value["op"] != "t";
            self.deleted = key.filter(|_| value["op"] == "d").map(<[u8]>::to_vec);
            // The sequence is the end of the previous commit and the LSN, as a JSON array in a string.
            let sequence: Value = source["sequence"]
                .as_str()
                .and_then(|it| serde_json::from_str(it).ok())
                .unwrap_or_default();
            self.lacks_positions |= sequence.is_null();
            self.advance(partly(lsn(&sequence[0]), xid(&source["txId"]).zip(lsn(&source["lsn"]))));
        }
    }

    /// Whether the last record is a change after `lsn`.
    pub(super) fn is_after(&self, lsn: Option<Lsn>) -> bool {
        self.bound.as_ref().is_some_and(|bound| bound.before.max(bound.lsn) >= lsn)
    }

    /// Returns the position of a record that marks the start or the end of a transaction.
    fn boundary(&self, value: &Value) -> Option<Delivered> {
        let (xid, lsn) =
            value["id"].as_str().filter(|_| value.get("event_count").is_some())?.split_once(':')?;
        let (xid, lsn) = (xid.parse().ok()?, Lsn(lsn.parse().ok()?));
        Some(match value["status"].as_str()? {
            "END" => partly(Some(lsn), None),
            _ => partly(self.bound.as_ref().and_then(|it| it.before), Some((xid, lsn))),
        })
    }

    fn advance(&mut self, next: Delivered) {
        match &mut self.bound {
            Some(bound) if next.lsn.is_some() && (bound.xid, bound.lsn) == (next.xid, next.lsn) => {
                bound.count += 1
            }
            bound => {
                self.is_complete |= bound.is_some();
                *bound = Some(next);
            }
        }
    }
}

/// The position after the first record of a change, or after the commit at `before`.
fn partly(before: Option<Lsn>, change: Option<(u32, Lsn)>) -> Delivered {
    let (xid, lsn) = change.unzip();
    Delivered { before, xid, lsn, count: change.is_some().into(), ..Delivered::default() }
}

fn lsn(value: &Value) -> Option<Lsn> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok()).map(Lsn)
}

/// Debezium may include the epoch, which `pgoutput` does not send.
fn xid(value: &Value) -> Option<u32> {
    (value.as_u64()? & u64::from(u32::MAX)).try_into().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn change(op: &str, lsn: u64) -> Value {
        json!({"op": op, "source": {"connector": "postgresql", "name": "shop", "txId": 7, "lsn": lsn, "sequence": format!("[\"90\",\"{lsn}\"]")}})
    }

    fn tail(records: &[(&str, Option<Value>)]) -> Tail {
        let mut tail = Tail::default();
        records
            .iter()
            .for_each(|(key, value)| tail.push("shop", Some(key.as_bytes()), value.as_ref()));
        tail
    }

    #[test]
    fn records_of_a_key_change_are_counted_with_their_tombstone() {
        let tail = tail(&[
            ("a", Some(change("c", 100))),
            ("a", Some(change("d", 110))),
            ("a", None),
            ("b", Some(change("c", 110))),
            ("x", None),
        ]);
        assert_eq!(
            tail.bound,
            Some(Delivered { count: 3, ..partly(Some(Lsn(90)), Some((7, Lsn(110)))) })
        );
        assert!(tail.is_complete && !tail.lacks_positions);
    }

    #[test]
    fn snapshot_rows_and_flattened_rows_give_no_position() {
        assert_eq!(
            tail(&[("a", Some(change("c", 95))), ("a", Some(change("r", 100)))]).bound,
            None
        );
        assert!(tail(&[("a", Some(json!({"id": 1})))]).lacks_positions);
    }

    #[test]
    fn offset_of_a_commit_names_no_partly_delivered_transaction() {
        let offset =
            Offset::of(&json!({"lsn": 120, "txId": 7, "lsn_commit": 120, "messageType": "COMMIT"}));
        assert_eq!(offset.delivered, partly(Some(Lsn(120)), None));
        assert!(offset.has_finished_snapshot);
    }

    #[test]
    fn incremental_snapshot_is_noticed() {
        assert!(
            Offset::of(&json!({"incremental_snapshot_collections": "[{}]"}))
                .has_incremental_snapshot
        );
        assert!(!Offset::of(&json!({"lsn": 5})).has_incremental_snapshot);
    }

    #[test]
    fn snapshot_is_unfinished_without_proof() {
        for offset in [
            Value::Null,
            json!({"lsn": 5, "snapshot": true}),
            json!({"snapshot": "INITIAL", "snapshot_completed": false}),
        ] {
            assert!(!Offset::of(&offset).has_finished_snapshot, "{offset}");
        }
    }
}
