//! Spares a task with many tables the polls that describe them all, while no DDL is committed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidewire_cdc::values::visibility::Visibility;
use tidewire_postgres::Sql;
use tidewire_postgres::catalog::{CatalogVersion, catalog_version};
use tidewire_postgres::snapshot::visibility;
use tidewire_shared::{Fault, TablePositions};

use crate::timing::TIMING;

/// A full poll is skipped for one round for each so many tables. A task with fewer tables skips
/// none. The limit exists because some findings depend on settings and roles, not on DDL.
const TABLES_PER_SKIPPED_ROUND: usize = 500;

/// What a full poll of the tables depends on.
pub(super) struct PollInputs {
    /// Sees no DDL that `version` does not reflect.
    pub(super) visibility: Visibility,
    version: CatalogVersion,
    durable: Arc<TablePositions>,
    read_at: Instant,
    max_age: Duration,
}

impl PollInputs {
    /// Reads the inputs of a poll that begins now. Returns `None` if the task has so few tables
    /// that it skips no poll.
    pub(super) async fn read(
        sql: &Sql,
        durable: Arc<TablePositions>,
    ) -> Result<Option<Self>, Fault> {
        let rounds @ 1.. = durable.known.len() / TABLES_PER_SKIPPED_ROUND else { return Ok(None) };
        let max_age =
            TIMING.objects_poll.saturating_mul((rounds + 1).try_into().unwrap_or(u32::MAX));
        let visibility = visibility(sql).await?;
        let version = catalog_version(sql).await?;
        Ok(Some(Self { visibility, version, durable, read_at: Instant::now(), max_age }))
    }

    /// Whether a full poll would only repeat the findings of the `earlier` one.
    pub(super) fn are_same_as(&self, earlier: &Self) -> bool {
        self.version == earlier.version
            && self.durable.known == earlier.durable.known
            && self.durable.restricted == earlier.durable.restricted
            && self.has_definitions_of(&earlier.durable)
            && earlier.read_at.elapsed() < self.max_age
    }

    fn has_definitions_of(&self, earlier: &TablePositions) -> bool {
        let catalog = &self.durable.catalog;
        catalog.len() == earlier.catalog.len()
            && catalog.iter().zip(earlier.catalog.iter()).all(
                |((table, entry), (other, before))| {
                    table == other
                        && (Arc::ptr_eq(entry, before) || entry.definition == before.definition)
                },
            )
    }
}
