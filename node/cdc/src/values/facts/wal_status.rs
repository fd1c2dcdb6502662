//! The `wal_status` column of `pg_replication_slots`.

use std::fmt;

/// Whether the server keeps the WAL that a slot needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum WalStatus {
    /// The column is null, or the server is older than version 13.
    #[default]
    Unreported,
    /// The WAL is within `max_wal_size`.
    Reserved,
    /// The WAL exceeds `max_wal_size`, but is kept.
    Extended,
    /// The slot exceeds its retention limit, and loses WAL at the next checkpoint.
    Unreserved,
    /// The slot is no longer usable.
    Lost,
    /// A value of a later PostgreSQL version.
    Other(String),
}

impl From<&str> for WalStatus {
    fn from(text: &str) -> Self {
        match text {
            "" => Self::Unreported,
            "reserved" => Self::Reserved,
            "extended" => Self::Extended,
            "unreserved" => Self::Unreserved,
            "lost" => Self::Lost,
            other => Self::Other(other.to_owned()),
        }
    }
}

impl fmt::Display for WalStatus {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Unreported => "",
            Self::Reserved => "reserved",
            Self::Extended => "extended",
            Self::Unreserved => "unreserved",
            Self::Lost => "lost",
            Self::Other(text) => text,
        })
    }
}
