//! PostgreSQL's transaction IDs.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A 32-bit transaction ID, as the replication stream and the `xmin` of a row have it.
///
/// IDs wrap around, so `Ord` only serves sorted collections. [`Self::precedes`] compares their age.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Xid(pub u32);

impl Xid {
    /// "No transaction", as PostgreSQL's `InvalidTransactionId`.
    pub const INVALID: Self = Self(0);

    /// Whether this ID was assigned before `other`, allowing for wraparound.
    #[inline]
    #[must_use]
    pub fn precedes(self, other: Self) -> bool {
        self.0.wrapping_sub(other.0).cast_signed() < 0
    }
}

impl fmt::Display for Xid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
