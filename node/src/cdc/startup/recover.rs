//! Inspects the source before a rewind or recovery alters it, and chooses how the task continues.

use std::sync::Arc;

use tidewire_cdc::recovery::{RecoverySituation, SourceTable, carry_over, describe_repairs};
use tidewire_cdc::replication::reconnect::{ExpectedSlot, confirmed_lsn};
use tidewire_postgres::snapshot::{count_rows, estimate_rows};
use tidewire_postgres::{catalog, slot};
use tidewire_proto::task::v1 as wire;
use tidewire_shared::{Fault, Gap, PgPosition, RetryClass, TablePositions, WalRewindTarget};

use super::rewind::{RepositionGoal, SourceRewind};
use crate::cdc::publication::SourceObjects;

/// The number of rows beyond which a table's size is estimated.
const MAX_COUNTED_ROWS: u64 = 100_000;

/// How a stopped task continues.
pub(super) struct RecoveryCourse {
    pub(super) destination: WalRewindTarget,
    /// The state of the tables to carry over, if the task continues on another database.
    pub(super) carried: Option<TablePositions>,
    pub(super) gap: Gap,
    /// The description of a recovery, without its position.
    pub(super) recovery: Option<wire::Recovery>,
}

impl SourceRewind<'_> {
    pub(super) async fn choose_course(
        &mut self,
        goal: RepositionGoal,
        position: &PgPosition,
        objects: &SourceObjects,
    ) -> Result<RecoveryCourse, Fault> {
        let (server, history) = self.source.history().await?;
        let slot = slot::fetch(self.slot_server.sql(&self.sql), &self.slot).await?;
        let tables = self.tables(objects).await?;
        let situation = RecoverySituation {
            position,
            server: &server,
            history: &history,
            slot: slot.as_ref(),
            fingerprint: objects.publications.fingerprint(&server),
            has_publications: objects
                .publications
                .expected()
                .iter()
                .all(|publication| publication.actual.is_some()),
            tables: &tables,
        };

        let listed = catalog::list_with_unlogged(&self.sql).await?;
        let schemas = catalog::schemas(&self.sql).await?;
        let carry = || {
            position.tables.as_deref().map(|before| carry_over(before, &tables, &listed, &schemas))
        };
        match goal {
            RepositionGoal::Rewind(destination) => {
                let carried = (server.system_id != position.system_id).then(carry).flatten();
                return Ok(RecoveryCourse {
                    destination,
                    carried,
                    gap: Gap::Rewind,
                    recovery: None,
                });
            }
            RepositionGoal::Recover { is_automatic: true } => situation.check_automatic()?,
            RepositionGoal::Recover { is_automatic: false } => {}
        }

        let is_other_database = situation.is_other_database();
        Ok(RecoveryCourse {
            destination: situation.destination(),
            carried: is_other_database.then(carry).flatten(),
            gap: if is_other_database { Gap::OtherDatabase } else { Gap::Recovery },
            recovery: Some(self.describe(&situation, objects).await?),
        })
    }

    /// Returns those of the task's tables that exist.
    async fn tables(&mut self, objects: &SourceObjects) -> Result<Vec<SourceTable>, Fault> {
        let rules = objects.tables();
        let names: Vec<_> = rules.names().cloned().collect();
        let found = catalog::tables(&mut self.sql, &names).await?;
        let tables = found.into_iter().filter_map(|facts| {
            let rule = rules.rule(&facts.name)?;
            Some(SourceTable {
                topic: rules.topic_of(rule).unwrap_or_default().to_owned(),
                rule: Arc::new(rule.clone()),
                facts,
            })
        });
        Ok(tables.collect())
    }

    /// Describes a recovery. Fails if it would continue on an empty database.
    async fn describe(
        &mut self,
        situation: &RecoverySituation<'_>,
        objects: &SourceObjects,
    ) -> Result<wire::Recovery, Fault> {
        let is_other_database = situation.is_other_database();
        let mut tables = Vec::new();
        for table in situation.tables {
            let rows = if is_other_database { self.row_count(table).await? } else { None };
            tables.push(wire::RecoveredTable {
                name: table.facts.name.to_string(),
                obstacle: table.obstacle(self.spec.delivery).unwrap_or_default().to_owned(),
                is_estimate: rows > Some(MAX_COUNTED_ROWS),
                rows,
            });
        }

        if is_other_database {
            let row_counts: Vec<_> = tables.iter().map(|table| table.rows).collect();
            situation.check_not_empty(&row_counts)?;
            let database = &self.spec.source.database;
            let host = self.sql.host();
            self.log_lines.push(format!(
                "database {database} on {host} is not the one that the task last read"
            ));
        } else if let Err(fault) =
            confirmed_lsn(ExpectedSlot::new(&self.slot, &self.spec.source), situation.slot, None)
        {
            self.log_lines.push(format!("{} {}", fault.object, fault.message));
        }

        let missing = situation.missing_tables(objects.tables()).into_iter();
        tables.extend(missing.map(|name| wire::RecoveredTable {
            name,
            obstacle: "it does not exist, and its records stay in the topic".to_owned(),
            ..wire::RecoveredTable::default()
        }));
        Ok(wire::Recovery { effects: describe_repairs(self.spec), is_other_database, tables })
    }

    /// Counts a table's rows, or estimates them beyond [`MAX_COUNTED_ROWS`]. Returns `None` if the
    /// role may not count them.
    async fn row_count(&self, table: &SourceTable) -> Result<Option<u64>, Fault> {
        let oid = table.facts.oid;
        let name = &table.facts.name;
        match count_rows(&self.sql, oid, name, MAX_COUNTED_ROWS + 1).await {
            Ok(rows) if rows <= MAX_COUNTED_ROWS => Ok(Some(rows)),
            Ok(rows) => Ok(estimate_rows(&self.sql, &[oid]).await?.remove(&oid).max(Some(rows))),
            Err(fault) if fault.retry_class() == RetryClass::Permanent => Ok(None),
            Err(fault) => Err(fault),
        }
    }
}
