//! Decides which host of a source has a task's slot, which copies of it are stale, and whether the
//! task would survive a failover (docs/guides/high-availability.md).

mod copies;
mod failover;
pub(crate) mod remedies;

use std::iter;

pub use copies::CopyTracker;
pub use failover::FailoverCheck;
use tidewire_shared::documents::spec::ReadFrom;
use tidewire_shared::{Fault, FaultKind, Lsn, Remedy};

use super::reconnect::is_lost;
use crate::values::facts::{HostFacts, SlotFacts, Topology};

impl Topology {
    /// Combines the primary with what the other hosts have answered. Omits further addresses of one
    /// server, and the servers of other database clusters.
    #[must_use]
    pub fn new(primary: HostFacts, answers: Vec<Result<HostFacts, Fault>>) -> Self {
        let mut topology = Self { primary, ..Self::default() };
        for answer in answers {
            match answer {
                Ok(host) if host.system_id != topology.primary.system_id => {}
                Ok(host) if topology.hosts().any(|other| other.started_at == host.started_at) => {}
                Ok(host) => topology.others.push(host),
                Err(fault) => topology.unreachable.push(fault),
            }
        }
        topology
    }

    /// Returns the primary, followed by the others.
    pub fn hosts(&self) -> impl Iterator<Item = &HostFacts> {
        iter::once(&self.primary).chain(&self.others)
    }

    /// Returns the hosts that are in recovery.
    pub fn standbys(&self) -> impl Iterator<Item = &HostFacts> {
        self.others.iter().filter(|host| host.in_recovery)
    }

    /// Whether a standby streams from one of the hosts. Returns `false` for a standby without a
    /// physical slot, because the connection is recognized by its slot.
    #[must_use]
    pub fn is_attached(&self, standby: &HostFacts) -> bool {
        let mut slots = self.hosts().flat_map(|host| &host.connected_standbys).flatten();
        slots.any(|slot| *slot == standby.upstream_slot)
    }

    /// Whether Patroni manages the servers.
    #[must_use]
    pub fn has_patroni(&self) -> bool {
        self.hosts().any(|host| host.has_patroni)
    }

    /// Returns the host with the task's slot. Among several slots of that name, it is the one that
    /// has confirmed the most. A standby's slot counts only under `readFrom: standby`, and not if
    /// the standby has diverged or the slot is a failover slot, which belongs to a primary.
    #[must_use]
    pub fn slot_host(&self, read_from: ReadFrom) -> Option<&HostFacts> {
        let primary = Some(&self.primary).filter(|host| host.slot.is_some());
        let decoding_standbys = self.standbys().filter(|host| {
            read_from == ReadFrom::Standby
                && !host.has_diverged
                && host.slot.as_ref().is_some_and(|slot| !slot.failover)
        });
        let candidates = decoding_standbys.chain(primary);
        candidates.max_by_key(|host| host.slot.as_ref().and_then(|slot| slot.confirmed_flush))
    }

    /// Returns the host that decodes under `readFrom: standby`: the one with the slot, or else the
    /// one that would get it.
    ///
    /// # Errors
    /// See [`Self::standby_for_new_slot`].
    pub fn decoding_host(&self) -> Result<&HostFacts, Fault> {
        self.slot_host(ReadFrom::Standby).map_or_else(|| self.standby_for_new_slot(), Ok)
    }

    /// Returns the task's slot, unless it is lost.
    fn usable_slot(&self, read_from: ReadFrom) -> Option<&SlotFacts> {
        self.slot_host(read_from)?.slot.as_ref().filter(|slot| !is_lost(Some(slot)))
    }

    /// Returns the first standby that is set up for logical decoding, preferably one that streams.
    ///
    /// # Errors
    /// A retryable error that names what is missing.
    pub fn standby_for_new_slot(&self) -> Result<&HostFacts, Fault> {
        let suitable = self.standbys().filter(|host| decoding_obstacle(host).is_none());
        if let Some(standby) = suitable.min_by_key(|host| !self.is_attached(host)) {
            return Ok(standby);
        }
        Err(self.standbys().find_map(decoding_obstacle).unwrap_or_else(|| {
            let message = match self.unreachable.first() {
                Some(fault) => format!("lists no standby that answers ({fault})"),
                None => "lists no standby".to_owned(),
            };
            let remedy =
                Remedy::from("add a standby to source.hosts").or("set source.readFrom: primary");
            Fault::new(FaultKind::SourceBusy, "source.hosts", message).remedy(remedy)
        }))
    }

    /// Fails if the task's slot may be on a standby that did not answer.
    ///
    /// # Errors
    /// `SourceUnreachable`.
    pub fn check_slot_is_known(&self, read_from: ReadFrom) -> Result<(), Fault> {
        let Some(Fault { object, message, .. }) = self.unreachable.first() else { return Ok(()) };
        let is_on_lost_timeline =
            self.standbys().any(|host| host.has_diverged && host.slot.is_some());
        if read_from == ReadFrom::Primary
            || self.slot_host(read_from).is_some()
            || is_on_lost_timeline
        {
            return Ok(());
        }
        let message = format!("{message}; no other host has the task's slot");
        let replace = Remedy::from(
            "if the standby is gone for good, list another standby or set source.readFrom: \
             primary, and repair the tables",
        )
        .commands(["tidewire task pause <task> --wait", "tidewire task recover <task>"]);
        let remedy = Remedy::from("make the standby reachable").or(replace);
        Err(Fault::new(FaultKind::SourceUnreachable, object.clone(), message).remedy(remedy))
    }

    /// Whether a standby has a copy of the primary's slot that Patroni seems to maintain. Patroni
    /// would create such a slot again if it were dropped. A slot that is left over on a former
    /// primary does not count: it has confirmed nothing after `timeline_start`, which is zero if
    /// unknown, and is behind the `restart_lsn` of the primary's slot.
    #[must_use]
    pub fn has_permanent_slot(&self, timeline_start: Lsn) -> bool {
        let Some(own) = self.primary.slot.as_ref().filter(|slot| !slot.failover) else {
            return false;
        };
        self.has_patroni()
            && self.standbys().flat_map(|host| &host.slot).any(|copy| {
                !copy.failover
                    && (copy.confirmed_flush > Some(timeline_start)
                        || copy.confirmed_flush >= own.restart_lsn)
            })
    }
}

impl SlotFacts {
    /// Returns the bytes of WAL before `end` that the slot retains, or 0 if it is invalidated.
    #[must_use]
    pub fn retained_bytes(&self, end: Lsn) -> u64 {
        self.restart_lsn.map_or(0, |restart| end.0.saturating_sub(restart.0))
    }
}

impl HostFacts {
    /// Returns the bytes of WAL that its slot retains.
    #[must_use]
    pub fn retained_bytes(&self) -> u64 {
        self.slot.as_ref().map_or(0, |slot| slot.retained_bytes(self.wal_end))
    }

    fn problem(&self, message: impl std::fmt::Display, remedy: impl Into<Remedy>) -> Fault {
        let role = if self.in_recovery { "standby" } else { "host" };
        Fault::new(FaultKind::SourceBusy, format!("{role} {}", self.address), message)
            .remedy(remedy)
    }
}

/// Whether a primary with this `wal_level` can create a logical slot. From PostgreSQL 19, `replica`
/// is enough: the server raises `effective_wal_level` for as long as it has such a slot.
#[must_use]
pub fn allows_logical_slots(wal_level: &str, version_num: u32) -> bool {
    wal_level == "logical" || (wal_level == "replica" && version_num >= 190_000)
}

/// Returns why a standby cannot have a logical slot, or would soon lose it.
pub(crate) fn decoding_obstacle(standby: &HostFacts) -> Option<Fault> {
    if standby.version_num < 160_000 {
        let remedy = Remedy::from("set source.readFrom: primary").or("upgrade the servers");
        return Some(standby.problem("cannot decode WAL before PostgreSQL 16", remedy));
    }
    if standby.has_diverged {
        return Some(standby.problem(
            "has replayed WAL that the primary lacks",
            "rewind the standby with pg_rewind, or create it again",
        ));
    }
    if !standby.is_logical && standby.version_num >= 190_000 {
        let remedy = Remedy::from("set wal_level = logical on the primary, and restart it")
            .or("set source.readFrom: primary");
        return Some(standby.problem("has an effective_wal_level below logical", remedy));
    }
    feedback_obstacle(standby)
}

/// Returns why a logical slot on a standby would not stay usable.
fn feedback_obstacle(standby: &HostFacts) -> Option<Fault> {
    const EFFECT: &str = "so vacuum on the primary can remove rows that a slot needs";
    // From PostgreSQL 19, the task's slot on the primary raises the level of its standbys too.
    if !standby.is_logical && standby.version_num < 190_000 {
        let remedy = "set wal_level = logical on that standby, and restart it";
        return Some(standby.problem("has a wal_level below logical", remedy));
    }
    if !standby.sends_feedback {
        let remedy = remedies::enable(standby.has_patroni, &["hot_standby_feedback"]);
        return Some(standby.problem(format!("has hot_standby_feedback off, {EFFECT}"), remedy));
    }
    if standby.upstream_slot.is_empty() && standby.version_num >= 120_000 {
        let remedy = remedies::use_physical_slot(standby.has_patroni);
        return Some(standby.problem(format!("streams without a physical slot, {EFFECT}"), remedy));
    }
    None
}

#[cfg(test)]
mod tests;
