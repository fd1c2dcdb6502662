//! Tracks the accepted, durable and confirmed positions of a CDC shard.
//!
//! The invariant is `confirmed ≤ durable ≤ accepted`. A position is durable once its record is
//! committed in the same transaction as the output that it covers. Only then may PostgreSQL discard
//! earlier WAL. Keepalive positions from an idle source are also persisted before they are
//! confirmed, so a slot that is ahead of the durable position must have been advanced by another
//! client.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidewire_delivery::startup::{PositionEntry, StreamParams, TopicPin};
use tidewire_shared::{
    Epoch, Fault, FaultKind, InTransaction, Lsn, PgPosition, PublicationMark, TableOid,
    TablePositions,
};

/// An idle position is persisted once this much time has passed since the last position record.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// An idle position is persisted once it is this far ahead of the durable position.
const IDLE_BYTES: u64 = 16 << 20;

/// The position up to which all output has been passed to the producer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AcceptedPosition(PgPosition);

/// The position up to which all output is committed in Kafka.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DurablePosition(PgPosition);

/// The LSN reported to PostgreSQL as flushed. Earlier WAL may have been removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConfirmedLsn(Lsn);

macro_rules! position {
    ($($name:ident),*) => {$(
        impl $name {
            /// The position.
            #[must_use]
            pub fn position(&self) -> &PgPosition {
                &self.0
            }
        }
    )*};
}

position!(AcceptedPosition, DurablePosition);

impl ConfirmedLsn {
    /// The LSN.
    #[must_use]
    pub fn lsn(self) -> Lsn {
        self.0
    }
}

/// The position in the replication stream that a piece of output reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamPosition {
    /// A row message within an unfinished transaction.
    Inside(InTransaction),
    /// The end of a transaction (`Commit.end_lsn`), which may have produced no output.
    End(Lsn),
}

/// The progress of one shard under one owner.
///
/// All events, including keepalives, must arrive in stream order. A keepalive that overtook rows
/// would mark them as delivered.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CdcProgress {
    epoch: Epoch,
    serial: u64,
    /// The pins, unless `sealed` has them.
    topics: Vec<TopicPin>,
    /// State of the publications when they were last verified.
    publications: Arc<Vec<PublicationMark>>,
    /// State of the tables after the accepted output.
    tables: Option<Arc<TablePositions>>,
    /// The slot's `restart_lsn`, as saved to disk by the server.
    slot_restart: Lsn,
    rejected_tables: BTreeMap<TableOid, Option<String>>,
    accepted: AcceptedPosition,
    durable: DurablePosition,
    confirmed: ConfirmedLsn,
    /// LSN of the latest keepalive received with no output pending. It is safe to persist.
    idle: Lsn,
    /// The position record in the open Kafka transaction.
    sealed: Option<PositionEntry<PgPosition>>,
    /// When a position was last persisted, on the caller's clock.
    persisted_at: Duration,
}

impl CdcProgress {
    /// Starts tracking after the claim is committed and the source is verified.
    ///
    /// `confirmed` is the slot's `confirmed_flush_lsn`. `now` must come from the same monotonic
    /// clock in every call.
    ///
    /// # Errors
    /// [`FaultKind::Internal`] if the slot is ahead of the claim, which source verification rules
    /// out.
    pub fn resume(
        claim: &PositionEntry<PgPosition>,
        params: StreamParams,
        confirmed: Lsn,
        now: Duration,
    ) -> Result<Self, Fault> {
        let StreamParams { from, timeline, fingerprint } = params;
        let mut position =
            PgPosition { timeline, lsn: from, fingerprint, ..claim.position.clone() };
        if timeline != claim.position.timeline {
            // A promoted standby's copy of the slot may lag behind.
            position.slot_restart = Lsn::ZERO;
        }

        let mut progress = Self {
            epoch: claim.epoch,
            serial: claim.serial,
            topics: claim.topics.clone(),
            publications: Arc::clone(&position.publications),
            tables: position.tables.clone(),
            slot_restart: position.slot_restart,
            rejected_tables: position.rejected_tables.clone(),
            accepted: AcceptedPosition(position.clone()),
            durable: DurablePosition(position.clone()),
            confirmed: ConfirmedLsn(Lsn::ZERO),
            idle: position.lsn,
            sealed: None,
            persisted_at: now,
        };
        progress.confirm(confirmed)?;
        Ok(progress)
    }

    /// Sets the publication state for the next position record. A change makes that record due
    /// immediately, even without output.
    #[must_use]
    pub fn with_publications(mut self, publications: Arc<Vec<PublicationMark>>) -> Self {
        self.publications = publications;
        self
    }

    /// Like [`Self::with_publications`], while the stream runs.
    pub fn set_publications(&mut self, publications: Arc<Vec<PublicationMark>>) {
        if self.publications != publications {
            self.publications = publications;
        }
    }

    /// Adds or replaces the pin of a topic in the next position record. No record may be sealed.
    pub fn set_pin(&mut self, pin: TopicPin) {
        match self.topics.binary_search_by(|other| other.name.cmp(&pin.name)) {
            Ok(index) => self.topics[index] = pin,
            Err(index) => self.topics.insert(index, pin),
        }
    }

    /// Sets the state of the tables for the next position record. A new state makes that record due
    /// immediately.
    #[must_use]
    pub fn with_tables(mut self, tables: Arc<TablePositions>) -> Self {
        self.tables = Some(tables);
        self
    }

    /// Notes a `restart_lsn` that the server has saved to disk. It is included in the next position
    /// record but does not trigger one.
    pub fn advance_slot_restart(&mut self, restart: Lsn) {
        self.slot_restart = self.slot_restart.max(restart);
    }

    /// Updates [`PgPosition::rejected_tables`] for the next output. First removes the tables in
    /// `warned`, whose warning that output carries, and then adds the tables in `rejected`, for
    /// which it has dead letters.
    pub fn note_rejections(&mut self, warned: &[TableOid], rejected: &BTreeMap<TableOid, String>) {
        /// The number of tables whose reason is stored. It is limited because each reason is part
        /// of every position record.
        const MAX_REASONS: usize = 32;

        self.rejected_tables.retain(|table, _| !warned.contains(table));
        for (table, reason) in rejected {
            let has_room = self.rejected_tables.len() < MAX_REASONS;
            self.rejected_tables.entry(*table).or_insert_with(|| has_room.then(|| reason.clone()));
        }
    }

    /// Returns the position accepted by the producer.
    #[must_use]
    pub fn accepted(&self) -> &AcceptedPosition {
        &self.accepted
    }

    /// Returns the position committed in Kafka.
    #[must_use]
    pub fn durable(&self) -> &DurablePosition {
        &self.durable
    }

    /// Serial of the newest durable record.
    #[must_use]
    pub fn serial(&self) -> u64 {
        self.serial
    }

    /// Whether the accepted position is ahead of the sealed or durable position.
    #[must_use]
    pub fn has_unsealed(&self) -> bool {
        let covered = self.sealed.as_ref().map_or(&self.durable.0, |entry| &entry.position);
        self.accepted.0 != *covered
    }

    /// Records that the producer accepted `records` records, up to `reached`. Calls must follow
    /// stream order.
    ///
    /// # Errors
    /// [`FaultKind::Internal`] if the position does not advance, which indicates reordering.
    pub fn accept(&mut self, reached: StreamPosition, records: u64) -> Result<(), Fault> {
        let at = &self.accepted.0;
        // An unfinished transaction must continue or end before another one begins.
        let forward = match (reached, at.inside) {
            (StreamPosition::End(lsn), None) => lsn > at.lsn,
            (StreamPosition::End(lsn), Some(inside)) => lsn > inside.final_lsn,
            (StreamPosition::Inside(next), None) => next.final_lsn >= at.lsn,
            (StreamPosition::Inside(next), Some(inside)) => {
                next.final_lsn == inside.final_lsn
                    && next.xid == inside.xid
                    && next.sequence > inside.sequence
            }
        };
        if !forward {
            return Err(internal(format!("position moved backward from {at:?} to {reached:?}")));
        }

        self.accept_source_state();
        let position = &mut self.accepted.0;
        position.next_ordinal = position.next_ordinal.saturating_add(records);
        match reached {
            StreamPosition::Inside(inside) => position.inside = Some(inside),
            StreamPosition::End(lsn) => {
                // `delivered` does not advance over a transaction that had no output.
                if records > 0 || position.inside.is_some() {
                    position.delivered = lsn;
                }
                position.inside = None;
                position.lsn = lsn;
                self.idle = self.idle.max(lsn);
            }
        }
        Ok(())
    }

    /// Records a new state of the tables, and `records` snapshot records, at the accepted position.
    pub fn accept_tables(&mut self, tables: Arc<TablePositions>, records: u64) {
        self.tables = Some(tables);
        self.accept_source_state();
        let position = &mut self.accepted.0;
        position.next_ordinal = position.next_ordinal.saturating_add(records);
        if records > 0 {
            position.delivered = position.lsn;
        }
    }

    /// Records the highest version among the accepted records.
    pub fn accept_version(&mut self, version: u64) {
        self.accepted.0.last_version = self.accepted.0.last_version.max(version);
    }

    /// Records `records` records that do not advance the stream, such as heartbeats.
    pub fn accept_records(&mut self, records: u64) {
        self.accepted.0.next_ordinal = self.accepted.0.next_ordinal.saturating_add(records);
    }

    /// Copies the latest state of the publications, the tables and the slot into the accepted
    /// position.
    fn accept_source_state(&mut self) {
        let position = &mut self.accepted.0;
        position.publications = Arc::clone(&self.publications);
        position.tables.clone_from(&self.tables);
        position.slot_restart = self.slot_restart;
        position.rejected_tables.clone_from(&self.rejected_tables);
    }

    /// Returns the position record that ends the open Kafka transaction, or `None` if nothing has
    /// changed. Output accepted afterwards belongs to the next transaction.
    ///
    /// # Errors
    /// [`FaultKind::Internal`] if the previous record is not committed yet.
    pub fn seal(&mut self) -> Result<Option<&PositionEntry<PgPosition>>, Fault> {
        if self.sealed.is_some() {
            return Err(internal("sealed a position before the previous one was committed"));
        }
        if !self.has_unsealed() {
            return Ok(None);
        }
        let serial =
            self.serial.checked_add(1).ok_or_else(|| internal("position serial overflowed"))?;
        self.sealed = Some(PositionEntry {
            serial,
            epoch: self.epoch,
            claim: false,
            position: self.accepted.0.clone(),
            topics: std::mem::take(&mut self.topics),
        });
        Ok(self.sealed())
    }

    /// Returns the position record that is sealed, and not committed yet.
    #[must_use]
    pub fn sealed(&self) -> Option<&PositionEntry<PgPosition>> {
        self.sealed.as_ref()
    }

    /// Marks the sealed position as durable. If the commit succeeded but was not clean, the caller
    /// must drop the producer and read the position again before writing more.
    ///
    /// # Errors
    /// [`FaultKind::Internal`] if nothing was sealed.
    pub fn committed(&mut self, now: Duration) -> Result<&DurablePosition, Fault> {
        let entry =
            self.sealed.take().ok_or_else(|| internal("committed without a sealed position"))?;
        self.serial = entry.serial;
        self.topics = entry.topics;
        self.durable = DurablePosition(entry.position);
        self.persisted_at = now;
        Ok(&self.durable)
    }

    /// Handles a keepalive, which states that everything before `lsn` was sent. Returns whether to
    /// persist the position now. If so, the caller must [`CdcProgress::seal`], commit and confirm
    /// before accepting anything else.
    ///
    /// Returns `false` inside a source transaction and while output is uncommitted. The keepalive
    /// reply then repeats the confirmed LSN.
    pub fn keepalive(&mut self, lsn: Lsn, reply_requested: bool, now: Duration) -> bool {
        if self.accepted.0.inside.is_some() || self.has_unsealed() || self.sealed.is_some() {
            return false;
        }
        self.idle = self.idle.max(lsn);
        let ahead = self.idle.0.saturating_sub(self.durable.0.lsn.0);
        let is_overdue = now.saturating_sub(self.persisted_at) >= IDLE_INTERVAL;
        let accepted = &self.accepted.0;
        // A new state of the publications or tables is persisted at once, even at the same LSN.
        let is_current = accepted.publications == self.publications
            && accepted.tables == self.tables
            && accepted.rejected_tables == self.rejected_tables;
        let due =
            !is_current || (ahead > 0 && (reply_requested || is_overdue || ahead >= IDLE_BYTES));
        if due {
            self.accept_source_state();
            self.accepted.0.lsn = self.idle;
        }
        due
    }

    /// Returns the LSN that may be reported as flushed. It is durable and never inside a
    /// transaction.
    #[must_use]
    pub fn confirmable(&self) -> Lsn {
        self.durable.0.lsn
    }

    /// Records that `lsn` was confirmed to PostgreSQL.
    ///
    /// # Errors
    /// [`FaultKind::Internal`] if `lsn` is not durable, because the server could discard
    /// undelivered changes.
    pub fn confirm(&mut self, lsn: Lsn) -> Result<ConfirmedLsn, Fault> {
        if lsn > self.durable.0.lsn {
            let durable = self.durable.0.lsn;
            return Err(internal(format!("confirmed {lsn}, but only {durable} is durable")));
        }
        self.confirmed = self.confirmed.max(ConfirmedLsn(lsn));
        Ok(self.confirmed)
    }
}

fn internal(message: impl std::fmt::Display) -> Fault {
    Fault::new(FaultKind::Internal, "progress", message)
}

#[cfg(test)]
mod tests;
