//! PostgreSQL source settings: connection, slot, publication, heartbeat and WAL budget.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{TableName, TokenSource};
use crate::documents::schema::{
    Database, Hosts, Pem, RolePassword, Slot, between, inline_only, needs, only_with,
};
use crate::documents::secret::SecretRef;
use crate::documents::unit::{ByteSize, Period};
use crate::errors::fault::{Fault, FaultKind};
use crate::id::ConnectionName;

/// Source settings of a CDC task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PostgresSource {
    /// A registered connection that supplies hosts, user, password, TLS and flavor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connection: Option<ConnectionName>,
    /// `host:port` of the primary and of its standbys, in any order.
    #[serde(default)]
    #[schemars(!default, with = "Hosts", transform = inline_only())]
    pub hosts: Vec<String>,
    /// Database to replicate. Required unless the connection has one.
    #[serde(default)]
    #[schemars(with = "Database")]
    pub database: String,
    /// Role with LOGIN and REPLICATION.
    #[serde(default)]
    #[schemars(!default, transform = inline_only())]
    pub user: String,
    /// The role's password, or the source of tokens that replace it.
    #[schemars(with = "Option<RolePassword>", transform = inline_only())]
    pub password: Option<SecretRef>,
    /// The source of tokens that replace the password. Documents write it as `password`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub password_token: Option<Box<TokenSource>>,
    /// Encryption of the connection.
    #[serde(default)]
    #[schemars(transform = inline_only())]
    pub tls: Tls,
    /// Server product.
    #[serde(default)]
    #[schemars(transform = inline_only())]
    pub flavor: Flavor,
    /// Managed or existing replication slot.
    #[serde(default)]
    #[schemars(with = "Slot")]
    pub slot: Managed,
    /// Whether a managed slot is a failover slot (PostgreSQL 17 and later).
    #[serde(default)]
    #[schemars(skip)]
    pub slot_failover: SlotFailover,
    /// Managed or existing publication.
    #[serde(default)]
    pub publication: Managed,
    /// Heartbeat writes, which keep the slot of an idle database from retaining WAL.
    #[serde(default)]
    pub heartbeat: Heartbeat,
    /// How much WAL the slot may hold.
    #[serde(default)]
    pub wal_budget: WalBudget,
    /// What happens when the database has lost the task's slot.
    #[serde(default, skip_serializing_if = "OnSlotLoss::is_default")]
    #[schemars(!skip_serializing_if)]
    pub on_slot_loss: OnSlotLoss,
    /// What a record has in place of a TOASTed value that its update did not change.
    #[serde(default, skip_serializing_if = "UnchangedValues::is_default")]
    #[schemars(!skip_serializing_if)]
    pub unchanged_values: UnchangedValues,
    /// How a large backlog is read.
    #[serde(default, skip_serializing_if = "CatchUpMode::is_default")]
    #[schemars(!skip_serializing_if)]
    pub catch_up: CatchUpMode,
    /// Whether the rows of a TimescaleDB hypertable are delivered under its name. Otherwise, its
    /// chunks are tables of their own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!skip_serializing_if)]
    pub hypertables: bool,
    /// The server that has the slot and decodes the WAL.
    #[serde(default, skip_serializing_if = "ReadFrom::is_default")]
    #[schemars(!skip_serializing_if)]
    pub read_from: ReadFrom,
    /// Where `where` and `columns.include` are applied.
    #[serde(default, skip_serializing_if = "FilterOn::is_default")]
    #[schemars(!skip_serializing_if)]
    pub filter_on: FilterOn,
}

/// Where a task's row filters and `include` lists are applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FilterOn {
    /// On the node. The server sends every row and column.
    #[default]
    Node,
    /// Also in the managed publication, from PostgreSQL 15. This saves traffic, but the server then
    /// refuses to drop or retype the columns that the publication names.
    Server,
}

impl FilterOn {
    /// Whether this is the default value.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The server that has the slot and decodes the WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReadFrom {
    /// The primary.
    #[default]
    Primary,
    /// The first standby in `hosts`, or the host that already has the slot. Requires PostgreSQL 16.
    Standby,
}

impl ReadFrom {
    /// Whether this is the default value.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// How a large backlog is read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CatchUpMode {
    /// By SQL from a temporary copy of the slot, where that is faster and safe.
    #[default]
    Auto,
    /// Always from the replication stream.
    Stream,
}

impl CatchUpMode {
    /// Whether this is the default value.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// What happens when the source database has lost the task's slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnSlotLoss {
    /// The task fails, and waits for `tidewire task recover`.
    #[default]
    Stop,
    /// The task recovers by itself, at most three times in 24 hours. Requires a managed slot and
    /// `exactly_once`.
    Repair,
}

impl OnSlotLoss {
    /// Whether this is the default value.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// How the TOASTed values that PostgreSQL omits from an update are delivered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UnchangedValues {
    /// The record has the format's marker for a missing value.
    #[default]
    Placeholder,
    /// The task reads the value from the table. Requires `exactly_once`.
    Fetch,
}

impl UnchangedValues {
    /// Whether this is the default value.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Ownership of a replication slot or publication.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Managed {
    /// Created, monitored and dropped by Tidewire.
    #[default]
    Managed,
    /// Created externally under this name. Tidewire only uses it.
    Existing(String),
}

impl Managed {
    /// Returns the existing object's name, or `managed_name` for a managed one.
    #[must_use]
    pub fn name(&self, managed_name: &str) -> String {
        match self {
            Self::Managed => managed_name.to_owned(),
            Self::Existing(name) => name.clone(),
        }
    }
}

/// The source's server product.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Flavor {
    /// Detected from the server.
    #[default]
    Auto,
    /// PostgreSQL.
    Postgresql,
    /// PolarDB for PostgreSQL, with or without Oracle syntax.
    Polardb,
}

/// Whether a managed slot is synchronized to standbys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum SlotFailover {
    /// Enabled if the server supports it.
    #[default]
    Auto,
    /// Required: the precheck fails if the server does not support it.
    On,
    /// Disabled.
    Off,
}

/// Periodic writes that advance the slot while the source is idle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Heartbeat {
    /// How heartbeats are written.
    pub mode: HeartbeatMode,
    /// Time between heartbeats.
    #[schemars(transform = between(Period::from_secs(1)..=Period::from_mins(60)))]
    pub interval: Period,
    /// The heartbeat table; `tidewire.dts_postgres_heartbeat` when absent.
    #[schemars(transform = only_with("mode", [HeartbeatMode::Table]))]
    pub table: Option<TableName>,
}

impl Default for Heartbeat {
    fn default() -> Self {
        Self { mode: HeartbeatMode::default(), interval: Period::from_secs(10), table: None }
    }
}

impl Heartbeat {
    /// Returns the heartbeat table, or `None` unless the mode is `Table`. The default uses Alibaba
    /// Cloud DTS's table name in the `tidewire` schema.
    #[must_use]
    pub fn target_table(&self) -> Option<TableName> {
        if self.mode != HeartbeatMode::Table {
            return None;
        }
        Some(self.table.clone().unwrap_or_else(|| TableName {
            schema: "tidewire".to_owned(),
            table: "dts_postgres_heartbeat".to_owned(),
        }))
    }
}

/// How heartbeats are written to the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum HeartbeatMode {
    /// Like `message`, but commits an empty transaction while another tool may read the database.
    #[default]
    Auto,
    /// `pg_logical_emit_message`.
    Message,
    /// Writes a row in a heartbeat table compatible with Alibaba Cloud DTS.
    Table,
    /// No heartbeats.
    Off,
}

/// Thresholds for the WAL that a slot retains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct WalBudget {
    /// Warning threshold. If omitted, it is at most a fifth of `limit`.
    pub warn: ByteSize,
    /// `atLimit` applies from this size on. Zero means no limit.
    pub limit: ByteSize,
    /// What happens at the limit.
    pub at_limit: AtLimit,
}

impl Default for WalBudget {
    fn default() -> Self {
        Self { warn: ByteSize(10 << 30), limit: ByteSize(50 << 30), at_limit: AtLimit::default() }
    }
}

impl PostgresSource {
    /// Returns the budget to enforce. `drop_slot` applies only to a managed slot with a non-zero
    /// limit; release 0.1.0 also stored it for a user's slot.
    #[must_use]
    pub fn effective_wal_budget(&self) -> WalBudget {
        if self.slot == Managed::Managed && self.wal_budget.limit.0 > 0 {
            self.wal_budget
        } else {
            WalBudget { at_limit: AtLimit::Alert, ..self.wal_budget }
        }
    }
}

impl WalBudget {
    /// Returns the default warning threshold, which a lower `limit` scales down in proportion.
    #[must_use]
    pub fn default_warn(limit: ByteSize) -> ByteSize {
        let warn = Self::default().warn;
        if limit.0 == 0 { warn } else { warn.min(ByteSize(limit.0 / 5)) }
    }

    /// Classifies retained WAL. A zero limit is never reached, and a budget with neither a limit
    /// nor a warning size never warns: protobuf encodes an omitted size as zero.
    #[must_use]
    pub fn state(&self, retained_bytes: u64) -> WalState {
        let has_limit = self.limit.0 > 0;
        let has_warning = has_limit || self.warn.0 > 0;
        match retained_bytes {
            bytes if has_limit && bytes >= self.limit.0 => WalState::Limit,
            bytes if has_warning && bytes >= self.warn.0 => WalState::Warn,
            _ => WalState::Ok,
        }
    }
}

/// Retained WAL relative to the budget.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum WalState {
    /// Below the warning.
    #[default]
    Ok,
    /// At the warning or above.
    Warn,
    /// At the limit or above.
    Limit,
}

impl WalState {
    /// The stable name that users see.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// What happens when a slot holds too much WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AtLimit {
    /// Reports the condition and keeps the slot.
    #[default]
    Alert,
    /// Drops the slot and fails the task, to protect the source.
    DropSlot,
}

impl SlotFailover {
    /// Whether to use a failover slot on a server of this version.
    ///
    /// # Errors
    /// If failover is `On` and the server is older than PostgreSQL 17.
    pub fn enabled_for(self, server_version_num: u32) -> Result<bool, Fault> {
        let supported = server_version_num >= 170_000;
        match self {
            Self::Off => Ok(false),
            Self::Auto => Ok(supported),
            Self::On if supported => Ok(true),
            Self::On => {
                let version = server_version_num / 10_000;
                let message = format!("is PostgreSQL {version}, which has no failover slots");
                Err(Fault::new(FaultKind::Configuration, "source server", message).remedy(
                    "set source.slot.failover to auto or off, or upgrade the server to 17 or later",
                ))
            }
        }
    }
}

/// TLS settings of a PostgreSQL connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Tls {
    /// Equivalent to libpq's `sslmode`.
    pub mode: TlsMode,
    /// Certificates to trust, as PEM or a Java trust store; the system's and the public CAs when
    /// absent.
    #[schemars(with = "Option<Pem>", transform = only_with("mode", TlsMode::VERIFYING))]
    pub ca: Option<SecretRef>,
    /// Client certificate, as PEM or a Java key store.
    #[schemars(with = "Option<Pem>", transform = needs("key"))]
    #[schemars(transform = only_with("mode", TlsMode::ENCRYPTING))]
    pub cert: Option<SecretRef>,
    /// Key of the client certificate, as PEM or the same key store.
    #[schemars(with = "Option<Pem>", transform = needs("cert"))]
    pub key: Option<SecretRef>,
    /// Password of the trust store in `ca`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = needs("ca"))]
    pub ca_password: Option<SecretRef>,
    /// Password of the key in the key store that `cert` and `key` name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = needs("key"))]
    pub key_password: Option<SecretRef>,
}

/// `sslmode`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum TlsMode {
    /// Never uses TLS.
    Disable,
    /// Uses TLS if the server offers it, without verifying the certificate.
    #[default]
    Prefer,
    /// Requires TLS. Verifies the certificate only if `ca` is set.
    Require,
    /// Requires TLS and a certificate from a trusted CA.
    VerifyCa,
    /// Like `verify-ca`, and also verifies the host name.
    VerifyFull,
}

impl TlsMode {
    /// The modes that can verify the server's certificate. As in libpq, `require` does so if a CA
    /// is given.
    const VERIFYING: [Self; 3] = [Self::VerifyFull, Self::VerifyCa, Self::Require];
    const ENCRYPTING: [Self; 4] = [Self::VerifyFull, Self::VerifyCa, Self::Require, Self::Prefer];
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failover_depends_on_mode_and_server_version() {
        let enabled = |failover: SlotFailover| {
            [160_010, 170_000].map(|version| failover.enabled_for(version).ok())
        };
        assert_eq!(enabled(SlotFailover::Auto), [Some(false), Some(true)]);
        assert_eq!(enabled(SlotFailover::On), [None, Some(true)]);
        assert_eq!(enabled(SlotFailover::Off), [Some(false), Some(false)]);
    }

    #[test]
    fn budget_thresholds_are_inclusive() {
        let budget =
            WalBudget { warn: ByteSize(10), limit: ByteSize(20), at_limit: AtLimit::Alert };
        let states = [9, 10, 19, 20].map(|bytes| budget.state(bytes).as_str());
        assert_eq!(states, ["ok", "warn", "warn", "limit"]);
    }
}
