//! Results of connection tests and of database, table and topic discovery.

use serde::{Deserialize, Serialize};

use crate::errors::fault::Fault;

/// The result of testing each host of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConnectionTest {
    /// The node that ran the test.
    pub node: String,
    /// Completion time, in Unix milliseconds.
    pub at_ms: i64,
    /// One result per host or broker, in configured order.
    pub hosts: Vec<HostTest>,
    /// The account's privileges. Empty if no login succeeded or the server does not report them.
    pub rights: Vec<AccountPrivilege>,
}

impl ConnectionTest {
    /// Whether at least one host is usable by a task.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.hosts.iter().any(|host| host.verdict == Verdict::Usable)
    }
}

/// The result of testing one host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostTest {
    /// `host:port`.
    pub address: String,
    /// Whether the host is usable.
    pub verdict: Verdict,
    /// Server version, or empty if not reported.
    pub version: String,
    /// Whether the connection is encrypted.
    pub encrypted: bool,
    /// Milliseconds from the first packet to the first response after login, or 0 if there was
    /// none.
    pub took_ms: u64,
    /// The error, if the host is unusable.
    pub fault: Option<Fault>,
}

/// Whether tasks can use a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Login succeeded and the host accepts writes.
    Usable,
    /// Login succeeded, but the host is a standby. Tasks use it once it is promoted.
    Standby,
    /// The connection or login failed.
    Failed,
}

/// A privilege that tasks may need, and whether the account has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AccountPrivilege {
    /// Name, such as `REPLICATION`.
    pub name: String,
    /// Whether the account has the privilege.
    pub granted: bool,
    /// What requires the privilege, and how to grant it if it is missing.
    pub remark: String,
}

/// The databases and tables, or the topics, that are visible through a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Discovery {
    /// PostgreSQL databases, sorted by name.
    pub databases: Vec<DatabaseRow>,
    /// The database whose tables are listed; empty for Kafka.
    pub database: String,
    /// Tables of `database`, sorted by schema and name.
    pub tables: Vec<TableRow>,
    /// Kafka topics, sorted by name.
    pub topics: Vec<TopicRow>,
    /// Whether any list was truncated.
    pub truncated: bool,
}

/// A database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DatabaseRow {
    /// Database name.
    pub name: String,
    /// Size on disk, or `None` if the account may not query it.
    pub bytes: Option<u64>,
    /// Whether the account may connect to the database.
    pub may_connect: bool,
}

/// A column of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnRow {
    /// Column name.
    pub name: String,
    /// The data type, as in SQL.
    pub data_type: String,
    /// Whether the column is part of the primary key.
    pub key: bool,
}

/// A table, or the root of a partitioned one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TableRow {
    /// Schema name.
    pub schema: String,
    /// Table name.
    pub name: String,
    /// Primary key columns in key order. Empty if there is no primary key.
    pub key: Vec<String>,
    /// Replica identity: `default`, `nothing`, `full` or `index NAME`.
    pub identity: String,
    /// Whether UPDATE and DELETE can be published.
    pub keyed: bool,
    /// `table`, `partitioned`, `unlogged`.
    pub kind: String,
    /// Size on disk with its partitions, indexes and TOAST. Estimated if the database has more than
    /// 1,000 tables.
    pub bytes: u64,
    /// The planner's row estimate, or `None` if the table was never analyzed.
    pub rows: Option<u64>,
    /// Whether the account has the SELECT privilege.
    pub may_select: bool,
    /// Whether the account has the privileges of the owner, which a managed publication needs.
    pub is_owned: bool,
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicRow {
    /// Topic name.
    pub name: String,
    /// Number of partitions.
    pub partitions: u32,
    /// Replicas of its first partition.
    pub replicas: u32,
    /// Whether this is an internal topic, such as `__consumer_offsets`.
    pub internal: bool,
    /// The account's authorized operations, or `None` if the brokers do not report them.
    pub rights: Option<Vec<String>>,
}
