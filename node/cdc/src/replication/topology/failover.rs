//! Whether a task would continue without a gap if a standby were promoted now.

use tidewire_shared::documents::spec::{
    Managed, OnSlotLoss, PostgresSource, ReadFrom, SlotFailover,
};
use tidewire_shared::{Fault, FaultKind, Remedy, SourceFailover, Survival};

use super::copies::{CopyMotion, CopyTracker};
use super::{feedback_obstacle, remedies};
use crate::replication::reconnect::is_lost;
use crate::values::facts::{HostFacts, SlotFacts, Topology};

/// A task, and the hosts of its source.
#[derive(Clone, Copy, Debug)]
pub struct FailoverCheck<'a> {
    /// The task's source.
    pub source: &'a PostgresSource,
    /// The name of its slot.
    pub slot: &'a str,
    /// The hosts.
    pub topology: &'a Topology,
    /// The history of the slot's copies. If it is `None`, as in a precheck, the check judges only
    /// the configuration, and ignores the progress of the standbys and their copies.
    pub copies: Option<&'a CopyTracker>,
}

impl FailoverCheck<'_> {
    /// Returns whether the task would survive a failover, with the reasons against it.
    #[must_use]
    pub fn verdict(&self) -> SourceFailover {
        let obstacles = self.obstacles();
        let doubts = self.doubts();
        let survives = if !obstacles.is_empty() {
            Survival::No
        } else if doubts.is_empty() && self.topology.standbys().next().is_some() {
            Survival::Yes
        } else {
            Survival::Unknown
        };
        SourceFailover { survives, problems: [obstacles, doubts].concat() }
    }

    /// Returns the standby on which the task decodes, or will.
    fn decoding_standby(&self) -> Option<&HostFacts> {
        match self.source.read_from {
            ReadFrom::Primary => None,
            ReadFrom::Standby => self.topology.decoding_host().ok().filter(|host| host.in_recovery),
        }
    }

    /// Whether the slot on the primary is a failover slot, or the next start makes it one.
    pub(crate) fn is_failover_slot(&self) -> bool {
        let primary = &self.topology.primary;
        if self.source.slot == Managed::Managed && self.source.read_from == ReadFrom::Primary {
            return self.source.slot_failover.enabled_for(primary.version_num) == Ok(true);
        }
        primary.slot.as_ref().is_some_and(|slot| slot.failover)
    }

    /// Returns the reasons why the task would not survive a failover. Standbys with the same reason
    /// share an entry.
    fn obstacles(&self) -> Vec<Fault> {
        if let Some(standby) = self.decoding_standby() {
            return Vec::from_iter(feedback_obstacle(standby));
        }
        let mut obstacles: Vec<Fault> = Vec::new();
        for obstacle in self.topology.standbys().filter_map(|host| self.obstacle(host)) {
            match obstacles.iter_mut().find(|known| known.message == obstacle.message) {
                Some(same) => same.object = format!("{} or {}", same.object, obstacle.object),
                None => obstacles.push(obstacle),
            }
        }
        obstacles
    }

    /// Returns why the promotion of `standby` would stop a task that reads from the primary.
    fn obstacle(&self, standby: &HostFacts) -> Option<Fault> {
        let is_failover_slot = self.is_failover_slot();
        if standby.slot.is_none() && !(is_failover_slot && standby.syncs_slots) {
            return Some(
                standby.problem("would not have the slot after a promotion", self.copy_remedy()),
            );
        }
        if is_failover_slot && standby.awaited_slots.contains(&standby.upstream_slot) {
            return Some(standby.problem(
                "has its own slot in synchronized_standby_slots, and would send nothing after a promotion",
                "on each server, list only the slots of the others in that setting",
            ));
        }
        feedback_obstacle(standby).or_else(|| self.progress_obstacle(standby))
    }

    /// Returns why the present state of a standby or of its copy of the slot would stop the task.
    /// Returns `None` without `copies`, because only the configuration is judged then.
    fn progress_obstacle(&self, standby: &HostFacts) -> Option<Fault> {
        self.copies?;
        if is_lost(standby.slot.as_ref()) {
            let remedy = Remedy::from("wait a minute for the standby to copy the slot").then(
                "if this persists, read the standby's log, and check that its \
                 primary_conninfo has a dbname",
            );
            return Some(standby.problem("has no usable copy of the slot", remedy));
        }
        let confirmed = self.topology.primary.slot.as_ref()?.confirmed_flush?;
        (standby.wal_end < confirmed).then(|| {
            standby.problem("lacks WAL that the task has read", "find out why its replication lags")
        })
    }

    /// Returns the remedy if nothing advances a standby's copy. Such a copy can serve a task until
    /// it is invalidated or dropped.
    fn stale_copy_remedy(&self, standby: &HostFacts, copy: &SlotFacts) -> Option<Remedy> {
        if copy.synced {
            return (!standby.syncs_slots)
                .then(|| remedies::enable(standby.has_patroni, &["sync_replication_slots"]));
        }
        let statement = format!("SELECT pg_drop_replication_slot('{}');", self.slot);
        let drop = Remedy::run("drop it on that standby", statement);
        if standby.has_patroni && self.is_failover_slot() && !copy.failover {
            let disable = match self.source.slot {
                Managed::Managed => Remedy::apply("set source.slot.failover: off"),
                Managed::Existing(_) => remedies::set_failover(self.source, self.slot, false),
            };
            return Some(
                Remedy::from("check that the slot is in Patroni's `slots`").then(disable).or(drop),
            );
        }
        let motion = self.copies.map(|copies| copies.motion(standby));
        let stands_still = matches!(motion, Some(CopyMotion::Stopped | CopyMotion::Abandoned));
        (copy.failover || self.is_failover_slot() || stands_still).then_some(drop)
    }

    /// Returns how the standbys get a copy of the slot.
    fn copy_remedy(&self) -> Remedy {
        let Self { source, slot, topology, .. } = *self;
        if source.read_from == ReadFrom::Standby {
            return Remedy::apply("set source.readFrom: primary").or(remedies::move_slot());
        }
        let has_failover_slots = topology.primary.version_num >= 170_000;
        let remedy = if self.is_failover_slot() {
            remedies::enable(
                topology.has_patroni(),
                &["sync_replication_slots", "hot_standby_feedback"],
            )
        } else if topology.has_patroni() {
            self.patroni_remedy()
        } else if !has_failover_slots {
            "upgrade to PostgreSQL 17, whose standbys can synchronize slots".into()
        } else if source.slot_failover == SlotFailover::Off {
            "set source.slot.failover: auto".into()
        } else {
            remedies::set_failover(source, slot, true)
        };
        match source.on_slot_loss {
            OnSlotLoss::Stop => remedy.or("plan to run `tidewire task recover` after a failover"),
            OnSlotLoss::Repair => remedy
                .or("rely on onSlotLoss: repair, which restores the current rows after a \
                     failover"),
        }
    }

    fn patroni_remedy(&self) -> Remedy {
        if self.topology.primary.slot.is_some() {
            return remedies::add_permanent_slot(self.slot, &self.source.database);
        }
        // The task must start first. Otherwise Patroni would create the slot before the publication
        // exists, and the slot's name may still change.
        Remedy::from(
            "start the task, so that `tidewire task get` shows the following command with the \
             name of the task's slot",
        )
        .then(remedies::add_permanent_slot("SLOT", &self.source.database))
    }

    /// Returns the reasons why it is unknown whether the task would survive a failover.
    fn doubts(&self) -> Vec<Fault> {
        let unreachable = self.topology.unreachable.iter().map(|fault| Fault {
            message: format!("could not be inspected: {}", fault.message),
            ..fault.clone()
        });
        let listed = self.topology.others.iter().filter_map(|host| self.doubt(host));
        unreachable.chain(listed).chain(self.unlisted_standbys()).collect()
    }

    /// Returns the first reason why the effect of promoting `host` is unknown. The reasons that
    /// depend on progress apply only with `copies`.
    fn doubt(&self, host: &HostFacts) -> Option<Fault> {
        if !host.in_recovery {
            let remedy = "make it a standby, or remove it from source.hosts";
            return Some(host.problem("also accepts writes", remedy));
        }
        if !host.upstream_slot.is_empty() && !self.topology.is_attached(host) {
            return Some(host.problem("does not stream from any listed host", "read its log"));
        }

        // Patroni creates the physical slots of its members after a promotion.
        if self.is_failover_slot()
            && !host.has_patroni
            && let Some(name) =
                host.awaited_slots.iter().find(|slot| !host.physical_slots.contains(slot))
        {
            let message = format!("has {name} in synchronized_standby_slots, but no such slot");
            return Some(host.problem(
                message,
                "create that physical slot when you promote it, or correct the setting",
            ));
        }

        if let Some(decoding) = self.decoding_standby() {
            self.copies?;
            let message = "may lack WAL that the task has read, or vacuum rows that its slot needs, once it is promoted";
            let remedy = format!("prefer {} for a promotion", decoding.address);
            return (decoding.address != host.address).then(|| host.problem(message, remedy));
        }

        let (original, copy) = self.topology.primary.slot.as_ref().zip(host.slot.as_ref())?;
        if let Some(remedy) = self.stale_copy_remedy(host, copy) {
            return Some(host.problem(
                "has a copy of the slot that nothing advances, and which retains WAL",
                remedy,
            ));
        }

        let is_current = copy.confirmed_flush == original.confirmed_flush;
        if copy.synced || is_current || self.copies?.motion(host) != CopyMotion::Unknown {
            return None;
        }
        Some(
            host.problem(
                "has a copy of the slot that has not been seen to advance",
                "wait a minute",
            ),
        )
    }

    /// Returns an error if more standbys stream from the hosts than `source.hosts` lists.
    fn unlisted_standbys(&self) -> Option<Fault> {
        let topology = self.topology;
        let connected: usize = topology.hosts().map(|host| host.connected_standbys.len()).sum();
        let listed = topology.standbys().count() + topology.unreachable.len();
        if connected <= listed {
            return None;
        }
        let message = format!("lists {listed} of the {connected} connected standbys");
        let mut remedy = Remedy::from("list every server in source.hosts");
        if listed == 0 && !self.is_failover_slot() && topology.primary.version_num < 170_000 {
            remedy = remedy.then(self.copy_remedy());
        }
        Some(Fault::new(FaultKind::Configuration, "source.hosts", message).remedy(remedy))
    }
}
