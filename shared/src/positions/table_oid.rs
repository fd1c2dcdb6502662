//! The identity of a PostgreSQL table.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The `pg_class.oid` of a table or a partition. It survives a rename, but not a dump and restore.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct TableOid(pub u32);

impl TableOid {
    /// "No table", as PostgreSQL's `InvalidOid`.
    pub const INVALID: Self = Self(0);
}

impl fmt::Display for TableOid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
