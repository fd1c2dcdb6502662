//! Completes the join of newly published tables.
//!
//! The stream omits whatever a transaction wrote to a table before it was published. A table has
//! therefore joined only when the transactions that were writing to it have ended.

use std::collections::BTreeMap;

use tidewire_cdc::checks::backfill::{
    OpenSourceTransaction, POLL_INTERVAL, RETRY_INTERVAL, WRITER_REPORT_TIMEOUT,
};
use tidewire_cdc::stream::tracker::TrackerMessage;
use tidewire_cdc::tables::table_state::TableEvent;
use tidewire_postgres::Sql;
use tidewire_postgres::snapshot::{fence, has_rows, open_writers, visibility};
use tidewire_shared::{Fault, Lsn, TableOid};
use tokio::time::{Instant, sleep};

use super::{Backfills, TrackerLink};

/// A table's state at the first check after it was published.
struct FirstCheck {
    writers: Vec<OpenSourceTransaction>,
    has_rows: bool,
}

/// Returns when all tables have joined.
pub(super) async fn run(backfills: &Backfills, link: &TrackerLink) {
    let state = link.view().tables;
    // The LSN of a joining table is zero while transactions from before its publication may be
    // open.
    let waiting = state.joining.iter().filter(|(_, reconnect_lsn)| **reconnect_lsn == Lsn::ZERO);
    let mut tables = waiting.map(|(table, _)| (*table, None)).collect::<BTreeMap<_, _>>();
    let mut sql = None;
    let started = Instant::now();
    while !tables.is_empty() {
        let poll = async {
            let sql = backfills.source.reconnect(&mut sql).await?;
            poll(backfills, link, sql, &mut tables, started).await
        };
        match poll.await {
            Ok(()) => sleep(POLL_INTERVAL).await,
            Err(fault) => {
                tables.keys().for_each(|oid| backfills.status.set_fault(*oid, Some(fault.clone())));
                sql = None;
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// Reports and removes the tables whose writers have ended.
async fn poll(
    backfills: &Backfills,
    link: &TrackerLink,
    sql: &Sql,
    tables: &mut BTreeMap<TableOid, Option<FirstCheck>>,
    started: Instant,
) -> Result<(), Fault> {
    let status = &backfills.status;
    let pending_snapshots = &link.view().tables.pending;
    let unchecked: Vec<_> =
        tables.iter().filter(|(_, check)| check.is_none()).map(|(oid, _)| *oid).collect();
    let open =
        if unchecked.is_empty() { Vec::new() } else { open_writers(sql, &unchecked).await? };
    for table in &unchecked {
        let writers: Vec<_> =
            open.iter().filter(|writer| writer.table == *table).cloned().collect();
        let has_rows = match status.table(*table).filter(|task_table| task_table.inserts) {
            // A table that cannot be read may have rows.
            Some(task_table) if writers.is_empty() && !pending_snapshots.contains(table) => {
                has_rows(sql, task_table.oid, &task_table.name).await.unwrap_or(true)
            }
            // So may a table with an open writer or a queued snapshot.
            Some(_) => true,
            // The task delivers no inserts of this table, so its rows do not matter.
            None => false,
        };
        tables.insert(*table, Some(FirstCheck { writers, has_rows }));
    }

    let now = visibility(sql).await?;
    let mut joined = Vec::new();
    for (table, check) in tables.iter().filter_map(|(oid, check)| Some((*oid, check.as_ref()?))) {
        match check.writers.iter().find(|writer| !now.sees(writer.xid)) {
            None => joined.push((table, check.has_rows)),
            Some(writer) if started.elapsed() >= WRITER_REPORT_TIMEOUT => {
                let fault = status.table(table).map(|status| writer.fault(&status.name));
                status.set_fault(table, fault);
            }
            Some(_) => {}
        }
    }

    let reconnect_lsn =
        if backfills.must_reconnect && !joined.is_empty() { Some(fence(sql).await?) } else { None };
    let mut events = Vec::new();
    for (table, has_rows) in joined {
        status.set_fault(table, None);
        events.push((table, TableEvent::Joined { has_rows, reconnect_lsn }));
        tables.remove(&table);
    }
    if !events.is_empty() {
        link.send(TrackerMessage::Tables(events)).await;
    }
    if let Some(lsn) = reconnect_lsn {
        backfills.flush_wal(lsn);
    }
    Ok(())
}
