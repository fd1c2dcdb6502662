//! Describes a scanned table for a verification, which needs its columns even if it has no rows.

use std::sync::Arc;

use super::ChangeDecoder;
use crate::tables::relation::Relation;

impl ChangeDecoder {
    /// Returns the table of the last [`ChangeDecoder::decode_chunk`], or `None` if the task
    /// excludes it.
    #[must_use]
    pub fn chunk_relation(&self) -> Option<&Arc<Relation>> {
        let table = self.snapshot_table.as_ref()?.included.as_ref()?;
        Some(&table.relation)
    }
}
