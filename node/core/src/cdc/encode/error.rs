//! Errors from encoding changes as Kafka records.

use tidewire_shared::spec::TableName;
use tidewire_shared::{Fault, FaultKind, Lsn};

/// A change that cannot be encoded. The error never contains row values, only a hash of the key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct EncodeError {
    /// The table.
    pub table: TableName,
    /// `final_lsn` of the transaction.
    pub lsn: Lsn,
    /// The change's position in the transaction.
    pub sequence: u64,
    /// Java's `String.hashCode` of the key values that are known, joined by U+001F.
    pub key_hash: i32,
    /// The error message, without the object.
    pub message: String,
    /// How to fix the error.
    pub remedy: &'static str,
}

impl From<EncodeError> for Fault {
    fn from(error: EncodeError) -> Self {
        let object = format!(
            "table {} at {} change {} key hash {:08x}",
            error.table, error.lsn, error.sequence, error.key_hash
        );
        Self::new(FaultKind::Encode, object, error.message).remedy(error.remedy)
    }
}
