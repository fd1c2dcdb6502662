//! Detects tables that another client has removed from a publication while the stream runs. A
//! pattern does not match such a table any more, so it would otherwise leave the task unnoticed.

use std::collections::HashMap;

use tidewire_cdc::values::facts::PublicationFacts;
use tidewire_postgres::{Sql, catalog, publication};
use tidewire_shared::Fault;

use super::set::{Publication, Publications, by_oid};

impl Publications {
    /// Fails if a publication has less than at the last alignment, for another reason than that a
    /// table was dropped, renamed, attached or made unlogged.
    pub(super) async fn check_removed_tables(&self, sql: &Sql) -> Result<(), Fault> {
        for Publication { observed, aligned, .. } in &self.list {
            let Some((plan, before)) = aligned else { continue };
            if observed.as_ref() == Some(before) {
                continue;
            }

            // Compare only the task's tables; removing any other loses no changes.
            let planned = plan.by_name();
            let mut expected = before.clone();
            expected.tables.retain(|table| planned.contains_key(&table.name));
            if let Some(current) = observed {
                retain_unaltered(sql, &mut expected, current).await?;
            }
            publication::compare(&expected, observed.as_ref())?;
        }
        Ok(())
    }
}

/// Removes the tables from `expected` whose difference from `current` is explained by DDL.
async fn retain_unaltered(
    sql: &Sql,
    expected: &mut PublicationFacts,
    current: &PublicationFacts,
) -> Result<(), Fault> {
    let published = current.by_oid();
    let has_all = expected.tables.iter().all(|table| published.contains_key(&table.oid));
    let existing = if has_all { HashMap::new() } else { by_oid(catalog::list(sql).await?) };

    expected.tables.retain(|table| {
        if let Some(now) = published.get(&table.oid) {
            return now.name == table.name;
        }
        // Unless its EXCEPT list applies, only DDL takes a table out of FOR ALL TABLES.
        let is_covered = current.all_tables && current.exception(&table.name).is_none();
        // PostgreSQL 15 and later do not list a partition of a published table.
        let is_unaltered = existing.get(&table.oid).is_some_and(|now| {
            now.name == table.name && !now.ancestors.iter().any(|oid| published.contains_key(oid))
        });
        is_unaltered && !is_covered
    });
    Ok(())
}
