//! Tells the database of a task from a restored copy of it, which has the same system identifier.

use tidewire_shared::PgPosition;

use super::{ServerLineage, regressed_restart_lsn};
use crate::values::facts::{ServerFacts, SlotFacts, TimelineEnd};

/// A server on which a task without coordinator data is about to continue.
#[derive(Clone, Copy, Debug)]
pub struct CandidateServer<'a> {
    /// The server.
    pub server: &'a ServerFacts,
    /// Its timeline history.
    pub history: &'a [TimelineEnd],
    /// The task's slot in the document's database.
    pub slot: Option<&'a SlotFacts>,
    /// Whether the task has read from the same address, if that is known.
    pub has_same_host: Option<bool>,
    /// Whether the task recovers by itself from the loss of its slot.
    pub expects_slot_loss: bool,
}

impl CandidateServer<'_> {
    /// Returns why the server may be a restored copy of the server from which the task read up to
    /// `position`.
    #[must_use]
    pub fn sign_of_copy(&self, position: &PgPosition) -> Option<&'static str> {
        let lineage = ServerLineage::of(position, self.server, self.history);
        if !matches!(lineage, ServerLineage::Continuous { .. })
            || regressed_restart_lsn(position, self.server, self.slot).is_some()
        {
            return Some("lacks WAL that the task has read");
        }
        match (self.slot, self.has_same_host) {
            (None, Some(true)) if self.expects_slot_loss => None,
            // A missing slot counts even at the same address, because a name such as localhost can
            // stand for two servers.
            (None, _) => Some("lacks the task's slot"),
            (Some(slot), Some(false)) if slot.confirmed_flush < Some(position.delivered) => {
                Some("has another address, and an older state of the task's slot")
            }
            (Some(_), _) => None,
        }
    }
}
