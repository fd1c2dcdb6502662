//! Observed state of a CDC task's source. The I/O crates collect it and this crate
//! evaluates it.

mod hosts;
mod pg_class;
mod table;
mod wal_status;

use std::time::Duration;

pub use hosts::{HostFacts, Topology};
pub use pg_class::{RelationKind, ReplicaIdentity};
pub use table::*;
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Lsn, TableOid};
pub use wal_status::WalStatus;

/// The state of a PostgreSQL server, as reported on one connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerFacts {
    /// `system_identifier`.
    pub system_id: u64,
    /// Current timeline.
    pub timeline: u32,
    /// Flush position of the WAL (`IDENTIFY_SYSTEM`).
    pub flush_lsn: Lsn,
    /// `server_version_num`, like 150018.
    pub version_num: u32,
    /// `pg_is_in_recovery()`: a standby.
    pub in_recovery: bool,
    /// `wal_level`.
    pub wal_level: String,
}

impl ServerFacts {
    /// Whether the server includes a fix that first shipped in these `(major, minor)` releases. An
    /// unlisted major version includes it only if it is newer than all listed ones.
    #[must_use]
    pub fn includes_fix(&self, releases: &[(u32, u32)]) -> bool {
        let major = self.version_num / 10_000;
        let minor = self.version_num % 10_000;
        match releases.iter().find(|(of, _)| *of == major) {
            Some((_, first)) => minor >= *first,
            None => releases.iter().all(|(of, _)| major > *of),
        }
    }
}

/// One line of a timeline history file: `timeline` ended at `switch_lsn`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimelineEnd {
    /// The timeline that ended.
    pub timeline: u32,
    /// The LSN at which the next timeline begins.
    pub switch_lsn: Lsn,
}

/// A replication slot, from `pg_replication_slots`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotFacts {
    /// Name.
    pub name: String,
    /// Output plugin; empty for a physical slot.
    pub plugin: String,
    /// Database; empty for a physical slot.
    pub database: String,
    /// Whether the slot is dropped when its session ends.
    pub temporary: bool,
    /// Decodes prepared transactions at PREPARE.
    pub two_phase: bool,
    /// The oldest WAL position needed to resume decoding at `confirmed_flush`.
    pub restart_lsn: Option<Lsn>,
    /// The LSN up to which the consumer has confirmed changes.
    pub confirmed_flush: Option<Lsn>,
    /// Whether the server keeps the WAL that the slot needs.
    pub wal_status: WalStatus,
    /// Why the slot was invalidated. Version 16 reports only conflicts; 17+ reports the reason.
    pub invalidation: Option<String>,
    /// PID of the backend that is streaming from the slot.
    pub active_pid: Option<i32>,
    /// `application_name` of that backend.
    pub active_application: Option<String>,
    /// Whether the slot is synchronized to standbys (17+).
    pub failover: bool,
    /// Whether the slot was synchronized from a primary (17+).
    pub synced: bool,
}

/// A publication, from `pg_publication` and its tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicationFacts {
    /// The OID, which changes if the publication is dropped and recreated.
    pub oid: u32,
    /// Name.
    pub name: String,
    /// FOR ALL TABLES, with or without `EXCEPT`.
    pub all_tables: bool,
    /// Whether INSERT is published.
    pub insert: bool,
    /// Whether UPDATE is published.
    pub update: bool,
    /// Whether DELETE is published.
    pub delete: bool,
    /// Whether TRUNCATE is published.
    pub truncate: bool,
    /// `publish_via_partition_root` (13+).
    pub via_root: bool,
    /// 18+: whether `publish_generated_columns` is `stored`.
    pub generated_columns: bool,
    /// The published tables, in name order.
    pub tables: Vec<PublishedTable>,
    /// 19+: the tables that `FOR ALL TABLES EXCEPT` leaves out.
    pub excepted: Vec<ExceptedTable>,
}

/// A table that the `EXCEPT` list of a publication leaves out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExceptedTable {
    /// Qualified table name.
    pub name: TableName,
    /// Object id of the table.
    pub oid: TableOid,
    /// The name in the list: that of the table, or of its root if it is a partition.
    pub entry: TableName,
}

/// One table of a publication.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublishedTable {
    /// Qualified table name.
    pub name: TableName,
    /// Object id of the table.
    pub oid: TableOid,
    /// 15+: a row filter, in the internal form of `pg_publication_rel`.
    pub row_filter: Option<String>,
    /// The column list (15+), or `None` if all columns are published.
    pub columns: Option<Vec<String>>,
    /// 18+: generated columns that are published.
    pub generated: Vec<String>,
}

/// Facts that a precheck collected about a PostgreSQL source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourcePrecheck {
    /// The server.
    pub server: ServerFacts,
    /// `server_version`, as text.
    pub version: String,
    /// Whether the role may open a replication connection; `None` if that could not be tested.
    pub may_replicate: Option<bool>,
    /// Whether the server is Amazon RDS or Aurora, which are configured with other commands.
    pub rds: bool,
    /// `has_database_privilege(…, 'CREATE')`, required to create a publication.
    pub may_create: bool,
    /// The server's replication slots.
    pub slots: Capacity,
    /// The server's WAL senders.
    pub wal_senders: Capacity,
    /// The task's slot, if it exists.
    pub slot: Option<SlotFacts>,
    /// The task's publication, if it exists.
    pub publication: Option<PublicationFacts>,
    /// Whether both slot and publication exist and the slot may have to decode WAL that predates
    /// the publication's current definition.
    pub slot_predates_publication: bool,
    /// The tables of the task that exist.
    pub tables: Vec<TableFacts>,
    /// All tables of the database. Collected only if one of the task's tables does not exist.
    pub all_tables: Vec<TableName>,
    /// Partitions whose attribute numbers differ from their root's. Collected only on releases that
    /// may decode them incorrectly.
    pub shifted_partitions: Vec<TableName>,
    /// `server_encoding` of the database.
    pub encoding: String,
    /// Other server state that can affect the task.
    pub environment: SourceEnvironment,
}

/// How many replication slots or WAL senders a server has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capacity {
    /// `max_replication_slots` or `max_wal_senders`.
    pub limit: u32,
    /// The number in use.
    pub used: u32,
    /// The number of free slots or WAL senders that the role may not use, because PolarDB keeps
    /// them for superusers.
    pub reserved: u32,
}

impl Capacity {
    /// Whether no slot or WAL sender is left for the role.
    #[must_use]
    pub fn is_exhausted(self) -> bool {
        self.used.saturating_add(self.reserved) >= self.limit
    }
}

/// Server settings and objects that do not belong to a task but can affect it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceEnvironment {
    /// The oldest transactions that hold a transaction id, oldest first, those of unknown age last.
    pub open_transactions: Vec<OpenTransactionFacts>,
    /// Descendants of the task's tables whose changes the task does not receive.
    pub uncaptured_children: Vec<ChildTable>,
    /// The setting `synchronous_standby_names`.
    pub synchronous_standby_names: String,
    /// Whether the database contains large objects.
    pub large_objects: bool,
    /// Whether the role has no `temp_file_limit`, and may not set one.
    pub lacks_temp_file_limit: bool,
    /// The other logical slots in the same database, sorted by name.
    pub other_slots: Vec<String>,
    /// The slots in `other_slots` from which a client streams.
    pub active_slots: Vec<String>,
    /// The primary and the other hosts.
    pub topology: Topology,
    /// `max_slot_wal_keep_size` (13+) in bytes; `None` if unlimited.
    pub wal_keep_bytes: Option<u64>,
    /// `idle_replication_slot_timeout` (18+); zero if disabled.
    pub idle_slot_timeout: Duration,
    /// Signatures of the `pg_logical_emit_message` overloads that the role cannot execute.
    pub denied_emit_functions: Vec<String>,
    /// The role's privileges on the heartbeat table and its schema.
    pub heartbeat: HeartbeatPrivileges,
    /// How far the server's clock is ahead of the node's, in milliseconds.
    pub clock_ahead_ms: i64,
    /// The uncertainty of `clock_ahead_ms`.
    pub clock_error: Duration,
}

/// An inheritance child or a partition, at any depth below a table of the task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChildTable {
    /// The child.
    pub name: TableName,
    /// The task's table from which the child descends.
    pub parent: TableName,
    /// Whether its changes are in the WAL; false for unlogged and foreign tables.
    pub logged: bool,
}

impl ChildTable {
    /// Whether it is a chunk of a hypertable that `source.hypertables` would deliver.
    #[must_use]
    pub fn is_chunk(&self) -> bool {
        self.logged && self.name.schema == CHUNK_SCHEMA
    }
}

/// A running or prepared transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenTransactionFacts {
    /// Identifies the session or the prepared transaction.
    pub description: String,
    /// Whether the transaction is prepared, in which case it can stay open indefinitely without a
    /// session.
    pub prepared: bool,
    /// Its age; `None` if not visible to the role.
    pub age: Option<Duration>,
    /// The SQL statement that ends the transaction.
    pub end_statement: String,
}

/// The role's privileges on the heartbeat table and its schema.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatPrivileges {
    /// Whether the role has CREATE on the schema; `None` if the schema does not exist.
    pub schema: Option<bool>,
    /// Whether the role has USAGE on the schema.
    pub usage: bool,
    /// Whether the role can read and write the table; `None` if the table does not exist.
    pub table: Option<bool>,
    /// Whether the role owns the table. Only the owner can add it to a publication.
    pub owned: bool,
}

/// A slot that another task of the cluster holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotOwner {
    /// Name of the slot.
    pub slot: String,
    /// Name of the task.
    pub task: String,
    /// Whether the task was deleted and its slot is waiting to be dropped.
    pub deleted: bool,
}

/// The setting with which PolarDB keeps replication slots for superusers.
pub const POLARDB_RESERVED_SLOTS: &str = "polar_repl_slots_reserved_for_superuser";
/// The setting with which PolarDB keeps WAL senders for superusers.
pub const POLARDB_RESERVED_SENDERS: &str = "polar_wal_snd_reserved_for_superuser";

/// The hidden, uniquely indexed column that Oracle-compatible PolarDB adds to tables. Consumers
/// cannot see it in the source, so it is part of a record key only as a column of the primary key.
pub const POLARDB_ROWID: &str = "polar_sys_rowid_attr";

/// Returns the record key: the primary key, else the replica identity index, else the first UNIQUE
/// NOT NULL index by name.
#[must_use]
pub fn record_key(keys: &[UniqueKey]) -> Option<&UniqueKey> {
    let usable = keys.iter().filter(|key| key.primary || key.replica_identity || key.not_null);
    usable.min_by_key(|key| (!key.primary, !key.replica_identity, &key.name))
}
