//! Completes the join of newly published tables.
//!
//! The stream omits whatever a transaction wrote to a table before it was published. A table has
//! therefore joined only when the transactions that were writing to it have ended.

use std::collections::BTreeMap;

use tidewire_cdc::snapshot::backfill::{
    OpenSourceTransaction, POLL_INTERVAL, RETRY_INTERVAL, WRITER_REPORT_TIMEOUT,
};
use tidewire_cdc::stream::tracker::{TrackerMessage, TrackerView};
use tidewire_cdc::tables::table_state::TableEvent;
use tidewire_postgres::Sql;
use tidewire_postgres::snapshot::{fence, has_rows, open_writers, visibility};
use tidewire_shared::{Fault, Lsn, TableOid};
use tokio::time::{Instant, sleep};

use super::{Backfills, TrackerLink};

/// A table that waits for the transactions from before its publication.
struct JoiningTable {
    /// The version of the table set with which it has joined.
    version: u64,
    since: Instant,
    state: JoinState,
}

enum JoinState {
    Unchecked,
    Checked(FirstCheck),
    /// The tracker has been told that the table has joined.
    Reported,
}

/// A table's state at the first check after it was published.
struct FirstCheck {
    writers: Vec<OpenSourceTransaction>,
    has_rows: bool,
}

type JoiningTables = BTreeMap<TableOid, JoiningTable>;

/// Completes the join of each table that is published, and never returns. `interruptions`
/// identifies the backfill.
pub(super) async fn run(backfills: &Backfills, link: &TrackerLink, interruptions: u64) {
    let mut tables = JoiningTables::new();
    let mut sql = None;
    loop {
        if tables.is_empty() {
            sql = None;
            link.wait_until(|view| waiting_tables(view).next().is_some()).await;
        }
        follow(&mut tables, &link.view());
        if tables.values().all(|table| matches!(table.state, JoinState::Reported)) {
            sleep(POLL_INTERVAL).await;
            continue;
        }

        let poll = async {
            let sql = backfills.source.reconnect(&mut sql).await?;
            poll(backfills, link, sql, &mut tables, interruptions).await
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

/// The LSN of a joining table is zero while transactions from before its publication may be open.
fn waiting_tables(view: &TrackerView) -> impl Iterator<Item = TableOid> {
    let waiting = view.tables.joining.iter().filter(|(_, lsn)| **lsn == Lsn::ZERO);
    waiting.map(|(table, _)| *table)
}

/// Updates `tables` to those that wait in `view`. A table that has joined again starts over.
fn follow(tables: &mut JoiningTables, view: &TrackerView) {
    let mut earlier = std::mem::take(tables);
    for oid in waiting_tables(view) {
        let version = view.in_force.changed_in(oid);
        let known = earlier.remove(&oid).filter(|table| table.version == version);
        let new = || JoiningTable { version, since: Instant::now(), state: JoinState::Unchecked };
        tables.insert(oid, known.unwrap_or_else(new));
    }
}

/// Reports the tables whose writers have ended.
async fn poll(
    backfills: &Backfills,
    link: &TrackerLink,
    sql: &Sql,
    tables: &mut JoiningTables,
    interruptions: u64,
) -> Result<(), Fault> {
    let status = &backfills.status;
    let pending_snapshots = &link.view().tables.pending;
    let unchecked = tables.iter().filter(|(_, table)| matches!(table.state, JoinState::Unchecked));
    let unchecked: Vec<_> = unchecked.map(|(oid, _)| *oid).collect();
    let open =
        if unchecked.is_empty() { Vec::new() } else { open_writers(sql, &unchecked).await? };
    for (oid, table) in tables.iter_mut() {
        let JoinState::Unchecked = table.state else { continue };
        let writers: Vec<_> = open.iter().filter(|writer| writer.table == *oid).cloned().collect();
        let has_rows = match backfills.table(link, *oid).filter(|task_table| task_table.inserts) {
            // A table that cannot be read may have rows.
            Some(task_table) if writers.is_empty() && !pending_snapshots.contains(oid) => {
                has_rows(sql, task_table.oid, &task_table.name).await.unwrap_or(true)
            }
            // So may a table with an open writer or a queued snapshot.
            Some(_) => true,
            // The task delivers no inserts of this table, so its rows do not matter.
            None => false,
        };
        table.state = JoinState::Checked(FirstCheck { writers, has_rows });
    }

    let now = visibility(sql).await?;
    let mut joined = Vec::new();
    for (oid, table) in tables.iter() {
        let JoinState::Checked(check) = &table.state else { continue };
        match check.writers.iter().find(|writer| !now.sees(writer.xid)) {
            None => joined.push((*oid, check.has_rows)),
            Some(writer) if table.since.elapsed() >= WRITER_REPORT_TIMEOUT => {
                let fault = backfills.table(link, *oid).map(|table| writer.fault(&table.name));
                status.set_fault(*oid, fault);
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
        tables.entry(table).and_modify(|table| table.state = JoinState::Reported);
    }
    if !events.is_empty() {
        let message = Box::new(TrackerMessage::Tables(events));
        link.send(TrackerMessage::OfBackfill(interruptions, message)).await;
    }
    if let Some(lsn) = reconnect_lsn {
        backfills.flush_wal(lsn);
    }
    Ok(())
}
