//! Debezium's stored offset, and the records that may follow it.

use serde_json::Value;
use tidewire_cdc::values::envelope::{RecordPosition, RecordProvenance, lsn, xid};
use tidewire_cdc::values::facts::SlotFacts;
use tidewire_shared::documents::spec::Delivered;
use tidewire_shared::{Lsn, Xid};

use super::shape::ObservedRecordShape;

/// A stored offset.
pub(super) struct DebeziumOffset {
    pub(super) delivered: Delivered,
    pub(super) has_finished_snapshot: bool,
    pub(super) has_incremental_snapshot: bool,
}

impl DebeziumOffset {
    /// Parses Debezium's stored offset. `offset` is null if none is stored.
    pub(super) fn of(offset: &Value) -> Self {
        let is_in_snapshot = !offset["snapshot"].is_null() && offset["snapshot"] != false;
        let has_finished_snapshot = offset.is_object()
            && (!is_in_snapshot
                || offset["snapshot_completed"] == true
                || offset["last_snapshot_record"] == true);
        let mut delivered =
            Delivered { before: lsn(&offset["lsn_commit"]), ..Delivered::default() };
        // Use `lsn` and `txId` only if the offset was stored for a data change. For other message
        // types, they do not belong to the same change.
        let is_change = ["INSERT", "UPDATE", "DELETE", "TRUNCATE"]
            .iter()
            .any(|kind| offset["messageType"] == *kind);
        let change = xid(&offset["txId"]).zip(lsn(&offset["lsn"]));
        if is_change
            && !is_in_snapshot
            && let Some((xid, lsn)) = change
        {
            delivered.xid = Some(xid.0);
            delivered.lsn = Some(lsn);
            delivered.count = offset["lsn_events_processed"].as_u64().unwrap_or(1);
        }
        let tables = offset["incremental_snapshot_collections"].as_str().unwrap_or_default();
        Self {
            delivered,
            has_finished_snapshot,
            has_incremental_snapshot: !["", "[]"].contains(&tables),
        }
    }
}

/// Where the task's stream begins.
#[derive(Clone, Debug, Default)]
pub(super) struct TakeoverStart {
    /// The server does not send the transactions that ended at or before this LSN.
    pub(super) lsn: Option<Lsn>,
    /// The slot's restart LSN. No transaction that the slot still sends has an earlier change.
    restart_lsn: Option<Lsn>,
    /// The transaction and the change that the stored offset names.
    stored: Option<(Xid, Lsn)>,
    /// The end of the WAL. Debezium has received nothing after it.
    pub(super) wal_end: Lsn,
}

impl TakeoverStart {
    /// Combines the stored offset with the slot's state. Returns `None` if the offset is beyond
    /// `wal_end`.
    pub(super) fn new(offset: &DebeziumOffset, slot: &SlotFacts, wal_end: Lsn) -> Option<Self> {
        let Delivered { before, xid, lsn, .. } = offset.delivered;
        (before.max(lsn) <= Some(wal_end)).then(|| Self {
            lsn: before.max(slot.confirmed_flush),
            restart_lsn: slot.restart_lsn,
            stored: xid.map(Xid).zip(lsn),
            wal_end,
        })
    }

    /// Whether the slot has or had this change. A change beyond the end of the WAL is from before a
    /// restore or a move of the database.
    fn retains(&self, change: RecordPosition) -> bool {
        Some(change.lsn) >= self.restart_lsn && change.lsn <= self.wal_end
    }

    /// Whether `change` is in the transaction that the stored offset names, and before its change.
    /// The stored offset then already shows that `change` was delivered.
    fn precedes_stored_change(&self, change: RecordPosition) -> bool {
        self.stored.is_some_and(|(xid, lsn)| change.xid == Some(xid) && change.lsn < lsn)
    }
}

/// What the last records of a partition show.
#[derive(Clone, Debug, Default)]
pub(super) struct PartitionTail {
    /// The Kafka offset of the first record whose change the slot may send again.
    pub(super) first_offset: Option<i64>,
    /// Whether the partition has been read far enough back, so that earlier records need not be
    /// read.
    pub(super) is_complete: bool,
    /// Whether the last record is a change that the slot has.
    pub(super) ends_in_stream: bool,
    /// Whether the last record does not show which change it comes from.
    pub(super) lacks_positions: bool,
    /// Whether a record has no key.
    pub(super) lacks_keys: bool,
    pub(super) last_shape: Option<ObservedRecordShape>,
    /// The transaction of the last record.
    xid: Option<Xid>,
}

impl PartitionTail {
    /// Creates an empty tail. `is_whole` is whether the records begin at the start of the
    /// partition.
    pub(super) fn new(is_whole: bool) -> Self {
        Self { is_complete: is_whole, ..Self::default() }
    }

    /// Adds the next record that has a value. If it shows that the slot does not send the changes
    /// of the earlier records again, those records are forgotten.
    pub(super) fn push(
        &mut self,
        offset: i64,
        provenance: RecordProvenance,
        start: &TakeoverStart,
    ) {
        let change = match provenance {
            RecordProvenance::Stream(change) => change,
            RecordProvenance::IncrementalSnapshot | RecordProvenance::OtherConnector => return,
            RecordProvenance::Snapshot | RecordProvenance::Unknown => {
                self.lacks_positions = provenance == RecordProvenance::Unknown;
                self.ends_in_stream = false;
                return self.forget_earlier_records();
            }
        };
        self.ends_in_stream = start.retains(change);
        self.lacks_positions = false;
        let previous_xid = std::mem::replace(&mut self.xid, change.xid);
        if !start.retains(change) || start.precedes_stored_change(change) {
            return self.forget_earlier_records();
        }
        let begins_transaction = previous_xid != change.xid || change.xid.is_none();
        // If the commit before this transaction is not after the start, the slot sends none of the
        // earlier transactions. That needs an earlier record, because the first record that was
        // read may be in the middle of its transaction.
        let follows_old_commit = change.previous_commit.is_some_and(|end| Some(end) <= start.lsn);
        if begins_transaction && follows_old_commit && self.first_offset.is_some() {
            self.forget_earlier_records();
        }
        self.first_offset.get_or_insert(offset);
    }

    /// Notes that no record so far needs to be matched with its change, so none before them does
    /// either.
    fn forget_earlier_records(&mut self) {
        self.first_offset = None;
        self.is_complete = true;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each change is a transaction ID, the previous commit and an LSN. The stream starts at 200.
    fn tail(changes: &[(u32, u64, u64)], stored: Option<(u32, Lsn)>) -> (Option<i64>, bool) {
        let stored = stored.map(|(xid, lsn)| (Xid(xid), lsn));
        let start = TakeoverStart {
            lsn: Some(Lsn(200)),
            restart_lsn: Some(Lsn(50)),
            stored,
            wal_end: Lsn(900),
        };
        let mut tail = PartitionTail::default();
        for (offset, (xid, previous, lsn)) in (0..).zip(changes) {
            let change = RecordPosition {
                lsn: Lsn(*lsn),
                xid: Some(Xid(*xid)),
                previous_commit: Some(Lsn(*previous)),
            };
            tail.push(offset, RecordProvenance::Stream(change), &start);
        }
        (tail.first_offset, tail.is_complete)
    }

    #[test]
    fn records_begin_with_the_last_transaction_that_may_end_after_the_start() {
        assert_eq!(
            tail(&[(1, 90, 95), (2, 150, 60), (2, 150, 210), (3, 220, 230)], None),
            (Some(1), true)
        );
    }

    #[test]
    fn more_records_are_needed_while_all_may_follow_the_start() {
        assert_eq!(tail(&[(2, 150, 160), (2, 150, 210), (3, 220, 230)], None), (Some(0), false));
    }

    #[test]
    fn changes_before_the_stored_one_and_outside_the_wal_are_left_out() {
        assert_eq!(tail(&[(2, 150, 160), (2, 150, 210)], Some((2, Lsn(210)))), (Some(1), true));
        assert_eq!(tail(&[(2, 30, 40)], None), (None, true));
        assert_eq!(tail(&[(2, 950, 960)], None), (None, true));
    }

    #[test]
    fn offset_of_a_commit_names_no_partly_delivered_transaction() {
        let offset = DebeziumOffset::of(
            &json!({"lsn": 120, "txId": 7, "lsn_commit": 120, "messageType": "COMMIT"}),
        );
        assert_eq!(offset.delivered, Delivered { before: Some(Lsn(120)), ..Delivered::default() });
        assert!(offset.has_finished_snapshot);
    }

    #[test]
    fn incremental_snapshot_is_noticed() {
        assert!(
            DebeziumOffset::of(&json!({"incremental_snapshot_collections": "[{}]"}))
                .has_incremental_snapshot
        );
        assert!(!DebeziumOffset::of(&json!({"lsn": 5})).has_incremental_snapshot);
    }

    #[test]
    fn snapshot_is_unfinished_without_proof() {
        for offset in [
            Value::Null,
            json!({"lsn": 5, "snapshot": true}),
            json!({"snapshot": "INITIAL", "snapshot_completed": false}),
        ] {
            assert!(!DebeziumOffset::of(&offset).has_finished_snapshot, "{offset}");
        }
    }
}
