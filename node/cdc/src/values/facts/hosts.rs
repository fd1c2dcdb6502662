//! The observed state of every host of a source.

use tidewire_shared::{Fault, Lsn};

use super::SlotFacts;

/// One server, as far as it concerns a task's slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostFacts {
    /// `host:port`.
    pub address: String,
    /// `system_identifier`.
    pub system_id: u64,
    /// `pg_postmaster_start_time()`, which shows that two addresses lead to one server.
    pub started_at: String,
    /// `server_version_num`.
    pub version_num: u32,
    /// Whether it is a standby.
    pub in_recovery: bool,
    /// The end of the WAL that it has flushed or received.
    pub wal_end: Lsn,
    /// The end of the WAL that it can decode. On a standby, that is what it has replayed.
    pub replayed: Lsn,
    /// Whether this host has replayed WAL that the primary lacks, and so can never follow the
    /// primary. Only determined under `readFrom: standby`.
    pub has_diverged: bool,
    /// The slot on this host that has the same name as the task's slot.
    pub slot: Option<SlotFacts>,
    /// Whether Patroni has a session on it.
    pub has_patroni: bool,
    /// Whether `wal_level` is `logical` or, from PostgreSQL 19, `effective_wal_level`, which a
    /// standby takes from its primary.
    pub is_logical: bool,
    /// `hot_standby_feedback`.
    pub sends_feedback: bool,
    /// `sync_replication_slots` (17+).
    pub syncs_slots: bool,
    /// `primary_slot_name` (12+), which may be empty.
    pub upstream_slot: String,
    /// `synchronized_standby_slots` (17+).
    pub awaited_slots: Vec<String>,
    /// Its physical slots, in name order.
    pub physical_slots: Vec<String>,
    /// For each standby that streams from this host, the name of the standby's physical slot, if
    /// the standby uses one.
    pub connected_standbys: Vec<Option<String>>,
}

/// The hosts in `source.hosts`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// The primary.
    pub primary: HostFacts,
    /// The other servers of the same database cluster, in the order of the document.
    pub others: Vec<HostFacts>,
    /// The error of each host that could not be inspected.
    pub unreachable: Vec<Fault>,
}
