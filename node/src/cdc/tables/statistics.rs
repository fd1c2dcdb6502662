//! Compares the changes that the source's statistics count with those that the task has delivered.

use std::collections::BTreeMap;

use tidewire_cdc::compare::schedule::ChangeCounts;
use tidewire_postgres::Sql;
use tidewire_postgres::snapshot::count_changes;
use tidewire_shared::{Fault, TableActivity, TableOid};
use tokio::time::Instant;

use crate::cdc::monitor::SourceMonitor;
use crate::timing::TIMING;

/// Returns the tables whose changes are not delivered, if a poll is due.
pub(super) async fn poll(monitor: &SourceMonitor, sql: &Sql) -> Result<Vec<TableOid>, Fault> {
    let polled_at = monitor.context.state.lock().statistics_polled_at;
    let is_due = polled_at.is_none_or(|at| at.elapsed() >= TIMING.statistics_poll);
    if !is_due || monitor.task.snapshot.verify_interval.is_none() || monitor.context.is_busy() {
        return Ok(Vec::new());
    }
    let activities: Vec<_> = monitor.context.telemetry.status.read_tables(|tables| {
        let published = tables.iter().filter(|table| table.published);
        published.map(|table| (TableOid(table.oid), table.activity)).collect()
    });

    let catalog = &monitor.tables.durable().catalog;
    // The server counts the changes of a partitioned table in its partitions.
    let relations_of = |table: TableOid| {
        let definition = catalog.get(&table).and_then(|entry| entry.definition.as_ref());
        definition.into_iter().flat_map(|definition| definition.files.keys().copied())
    };
    let relations: Vec<_> = catalog.keys().copied().flat_map(relations_of).collect();
    let counts = count_changes(sql, &relations).await?;

    let state = &mut *monitor.context.state.lock();
    state.statistics_polled_at = Some(Instant::now());
    let mut earlier = std::mem::take(&mut state.change_counts);
    let mut suspected = Vec::new();
    for (oid, activity) in activities {
        let TableActivity { inserts, updates, deletes, .. } = activity.unwrap_or_default();
        let delivered = inserts + updates + deletes;
        let Some(counted) = total(&counts, relations_of(oid)) else { continue };

        let mut changes =
            earlier.remove(&oid).unwrap_or_else(|| ChangeCounts::new(counted, delivered));
        if changes.observe(counted, delivered) {
            tracing::info!(table = %oid, "the source counts changes that were not delivered");
            suspected.push(oid);
        }
        state.change_counts.insert(oid, changes);
    }
    Ok(suspected)
}

/// Returns the changes of all `relations`, or `None` if there are no relations.
fn total(
    counts: &BTreeMap<TableOid, u64>,
    relations: impl Iterator<Item = TableOid>,
) -> Option<u64> {
    relations.filter_map(|relation| counts.get(&relation).copied()).reduce(u64::saturating_add)
}
