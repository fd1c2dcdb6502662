//! Lets a task with many tables skip full polls while no DDL is committed. A full poll lists the
//! source's tables, and checks the publications and the definition of each table.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidewire_cdc::values::visibility::Visibility;
use tidewire_postgres::Sql;
use tidewire_postgres::catalog::{CatalogVersion, catalog_version};
use tidewire_postgres::snapshot::visibility;
use tidewire_shared::{Catalog, Fault, TablePositions};

use crate::timing::TIMING;

/// A task may skip one full poll in a row for each so many tables, so a task with fewer tables
/// skips none. The number of skipped polls is limited, because some findings depend on settings and
/// roles, not on DDL.
const TABLES_PER_SKIPPED_ROUND: usize = 500;

/// What a full poll of the tables depends on.
pub(super) struct PollInputs {
    /// The transactions that had committed before `version` was read. `version` therefore includes
    /// the DDL of all of them.
    pub(super) visibility: Visibility,
    /// A summary of PostgreSQL's system catalogs, which DDL changes.
    version: CatalogVersion,
    /// The state of the task's tables at its last commit to the target.
    durable_tables: Arc<TablePositions>,
    read_at: Instant,
    /// The time after which a full poll is repeated, even if its inputs have not changed.
    max_age: Duration,
}

impl PollInputs {
    /// Reads the inputs of a poll that begins now. Returns `None` if the task has so few tables
    /// that it skips no poll.
    pub(super) async fn read(
        sql: &Sql,
        durable_tables: Arc<TablePositions>,
    ) -> Result<Option<Self>, Fault> {
        let published_tables = durable_tables.known.len();
        let skipped_rounds = published_tables / TABLES_PER_SKIPPED_ROUND;
        if skipped_rounds == 0 {
            return Ok(None);
        }
        // The next full poll is in the round that follows the skipped ones.
        let rounds = u32::try_from(skipped_rounds + 1).unwrap_or(u32::MAX);
        let max_age = TIMING.objects_poll.saturating_mul(rounds);
        let visibility = visibility(sql).await?;
        let version = catalog_version(sql).await?;
        Ok(Some(Self { visibility, version, durable_tables, read_at: Instant::now(), max_age }))
    }

    /// Whether a full poll can be skipped, given the inputs of the `earlier` one. That is so if the
    /// earlier poll is recent, and neither side of its comparison has changed: the source has had
    /// no DDL, and the task has the same published tables, restricted tables and table definitions.
    pub(super) fn can_skip_poll_after(&self, earlier: &Self) -> bool {
        let tables = &self.durable_tables;
        let earlier_tables = &earlier.durable_tables;
        self.version == earlier.version
            && tables.known == earlier_tables.known
            && tables.restricted == earlier_tables.restricted
            && tables.restricted_schemas == earlier_tables.restricted_schemas
            && has_same_definitions(&tables.catalog, &earlier_tables.catalog)
            && earlier.read_at.elapsed() < self.max_age
    }
}

/// Whether two of the task's catalogs have the same tables with the same definitions. The rest of
/// an entry, such as its warnings, may differ.
fn has_same_definitions(catalog: &Catalog, earlier: &Catalog) -> bool {
    catalog.keys().eq(earlier.keys())
        && catalog.values().zip(earlier.values()).all(|(entry, earlier_entry)| {
            Arc::ptr_eq(entry, earlier_entry) || entry.definition == earlier_entry.definition
        })
}
