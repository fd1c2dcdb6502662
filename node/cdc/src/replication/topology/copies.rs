//! Distinguishes the copies of a slot that PostgreSQL or a failover tool keeps advancing from
//! abandoned copies, which only retain WAL.
//!
//! PostgreSQL marks its own copies as `synced`. A copy that Patroni or `pg_failover_slots`
//! maintains has no such mark. It differs from the abandoned slot of a former primary only in that
//! the maintained copy advances.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_shared::Lsn;
use tidewire_shared::documents::spec::ReadFrom;

use crate::values::facts::{HostFacts, SlotFacts, Topology};

/// What is known about the progress of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CopyMotion {
    /// The copy has not been seen to advance, but has not yet lagged for longer than the timeout.
    Unknown,
    /// The copy advances with the task's slot.
    Following,
    /// The copy advanced earlier, but has since stayed behind for longer than the timeout.
    Stopped,
    /// The copy has never been seen to advance, and has lagged for longer than the timeout.
    Abandoned,
}

#[derive(Clone, Copy, Debug)]
struct Observation {
    confirmed: Option<Lsn>,
    /// How long the copy has stayed at `confirmed` although it could have advanced.
    behind_for: Duration,
    motion: CopyMotion,
}

/// Follows the copies of a slot from one inspection to the next.
#[derive(Clone, Debug, Default)]
pub struct CopyTracker {
    by_host: BTreeMap<String, Observation>,
}

impl CopyTracker {
    /// Records an inspection that came `interval` after the last. A copy may lag for `timeout`.
    pub fn observe(&mut self, topology: &Topology, interval: Duration, timeout: Duration) {
        let original = topology.primary.slot.as_ref().and_then(|slot| slot.confirmed_flush);
        for host in topology.standbys() {
            let before = self.by_host.remove(&host.address);
            let Some(copy) = &host.slot else { continue };
            let confirmed = copy.confirmed_flush;
            let first =
                Observation { confirmed, behind_for: Duration::ZERO, motion: CopyMotion::Unknown };

            let mut now = before.unwrap_or(first);
            if confirmed > now.confirmed {
                now = Observation { motion: CopyMotion::Following, ..first };
            } else if confirmed < original.min(Some(host.replayed)) {
                // A copy cannot advance beyond the primary's slot, or what its host has replayed.
                now.behind_for += interval;
            }
            if now.behind_for > timeout {
                now.motion = match now.motion {
                    CopyMotion::Unknown | CopyMotion::Abandoned => CopyMotion::Abandoned,
                    CopyMotion::Following | CopyMotion::Stopped => CopyMotion::Stopped,
                };
            }
            self.by_host.insert(host.address.clone(), now);
        }
    }

    pub(super) fn motion(&self, host: &HostFacts) -> CopyMotion {
        self.by_host.get(&host.address).map_or(CopyMotion::Unknown, |copy| copy.motion)
    }

    /// Returns the hosts whose slot is superseded by the task's, and is maintained by nothing.
    #[must_use]
    pub fn stale<'a>(&self, topology: &'a Topology, read_from: ReadFrom) -> Vec<&'a HostFacts> {
        let (Some(home), Some(own)) =
            (topology.slot_host(read_from), topology.usable_slot(read_from))
        else {
            return Vec::new();
        };
        let others = topology
            .standbys()
            .chain([&topology.primary])
            .filter(|other| other.address != home.address);
        others.filter(|host| self.has_stale_copy(host, home, own)).collect()
    }

    /// Whether `host` has a stale copy of `own`, which is the task's slot on `home`. A copy is
    /// never stale while a session uses it, or PostgreSQL synchronizes it to a standby.
    fn has_stale_copy(&self, host: &HostFacts, home: &HostFacts, own: &SlotFacts) -> bool {
        let Some(copy) = &host.slot else { return false };
        let is_older = copy.confirmed_flush < own.confirmed_flush;
        if copy.active_pid.is_some() || (copy.synced && host.in_recovery) {
            false
        } else if home.in_recovery {
            is_older
        } else if copy.failover {
            // An up-to-date slot is stale only if its host streams from the primary. A primary
            // that restarts in recovery also has an unsynchronized failover slot, but follows
            // no other server.
            is_older || home.connected_standbys.contains(&Some(host.upstream_slot.clone()))
        } else {
            let blocks_synchronization = own.failover && host.syncs_slots;
            is_older && (blocks_synchronization || self.motion(host) == CopyMotion::Abandoned)
        }
    }
}
