//! Recognizes a server that `pg_upgrade` has made from the task's source, together with its slot.
//!
//! From PostgreSQL 17, `pg_upgrade` recreates the logical slots, and refuses to run while one has
//! unconfirmed changes. The new slot therefore continues exactly where the old one ended.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidewire_shared::{Lsn, PgPosition, PublicationMark, TableOid, TablePositions};

use crate::replication::reconnect::{DecodingFingerprint, is_lost};
use crate::values::facts::{ServerFacts, SlotFacts};

/// A server with another system identifier than the task's position.
#[derive(Clone, Debug)]
pub struct ServerUpgrade<'a> {
    /// The durable position.
    pub position: &'a PgPosition,
    /// The server.
    pub server: &'a ServerFacts,
    /// The task's slot, which existed when the server started and has not been used since. A slot
    /// that was created later would lack the changes from before its creation.
    pub untouched_slot: &'a SlotFacts,
    /// The OIDs of the published tables, which an upgrade preserves and a dump does not.
    pub published: BTreeSet<TableOid>,
    /// The publications.
    pub marks: Arc<Vec<PublicationMark>>,
}

impl ServerUpgrade<'_> {
    /// Returns the task's position on this server, if the server results from an upgrade.
    /// `fingerprint` computes the decoding fingerprint of the current publications for a given
    /// major version.
    pub fn position(self, fingerprint: impl Fn(u32) -> DecodingFingerprint) -> Option<PgPosition> {
        let before = self.position;
        let major = self.server.version_num / 10_000;
        let tables = before.tables.as_deref()?;
        let slot = Some(self.untouched_slot).filter(|slot| !is_lost(Some(slot)))?;
        let lsn = slot.confirmed_flush.filter(|confirmed| *confirmed > before.lsn)?;
        let stored = DecodingFingerprint::from(before.fingerprint);
        // The position does not store the old server's version, so try each one from which
        // `pg_upgrade` keeps slots.
        let is_upgrade = (17..=major).any(|old| stored.same_options(fingerprint(old)))
            && before.inside.is_none()
            && tables.known.keys().all(|table| self.published.contains(table));
        is_upgrade.then(|| PgPosition {
            system_id: self.server.system_id,
            timeline: self.server.timeline,
            lsn,
            fingerprint: fingerprint(major).into(),
            publications: self.marks,
            slot_restart: Lsn::ZERO,
            tables: Some(Arc::new(without_transaction_ids(tables))),
            ..before.clone()
        })
    }
}

/// Returns `before` without the transaction IDs of catalog rows. An upgrade keeps files and
/// attribute numbers, but recreates all catalog rows.
fn without_transaction_ids(before: &TablePositions) -> TablePositions {
    let mut tables = before.clone();
    for entry in Arc::make_mut(&mut tables.catalog).values_mut().map(Arc::make_mut) {
        entry.first_xid = None;
        entry.truncated_by = None;
        if let Some(definition) = &mut entry.definition {
            definition.attached_by.clear();
        }
    }
    tables
}
