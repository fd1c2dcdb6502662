//! Reads the rows whose last record lacks a TOAST value.

use std::collections::BTreeSet;
use std::time::Duration;

use tidewire_shared::{Fault, PartialRows, RetryClass, TableOid};

use super::session::BackfillSession;
use super::{BackfillSteps, POLL_INTERVAL, StatusUpdate};
use crate::snapshot::ChunkKind;
use crate::stream::tracker::TrackerMessage;
use crate::tables::table_state::TableEvent;

/// Makes one attempt per table to read and deliver the rows whose last record lacks a TOAST value.
/// Returns `false` if no table is due.
pub(super) async fn complete_rows<S: BackfillSteps>(session: &mut BackfillSession<'_, S>) -> bool {
    let tables = session.schedule.partial_rows(&session.tables(), session.steps.now());
    if tables.is_empty() {
        return false;
    }

    for table in tables {
        match Box::pin(send_rows(session, table)).await {
            Ok(()) => session.steps.report(StatusUpdate::Waiting(table, None)),
            Err(fault) if fault.retry_class() == RetryClass::Permanent => {
                session.steps.report(StatusUpdate::Warning(fault, "could not read complete rows"));
                session.steps.send(TrackerMessage::PartialRowsUnreadable(table)).await;
            }
            Err(fault) => session.postpone(table, fault),
        }
        session.end_attempt().await;
    }

    // Under a steady load, this pause makes the lookups fewer and larger.
    session.steps.sleep(POLL_INTERVAL).await;
    true
}

/// Reads the table's rows whose last record lacks a TOAST value, and sends them to the merger.
/// Stops early if the attempt ends.
async fn send_rows<S: BackfillSteps>(
    session: &mut BackfillSession<'_, S>,
    table: TableOid,
) -> Result<(), Fault> {
    session.connect().await?;
    session.begin_attempt(&[table]).await;
    session.wait_for_writers(table, Duration::ZERO).await?;

    let listed = session.tables().partial_rows.get(&table).cloned();
    let PartialRows { columns, keys } = listed.unwrap_or_default();
    let mut keys: Vec<_> = keys.into_iter().collect();
    while !keys.is_empty() && session.is_in_attempt() {
        let limits = session.next_limits().await;
        let first = &keys[..keys.len().min(limits.rows.max(1))];
        let Some(chunk) =
            session.steps.look_up_values(table, &columns, first, limits.bytes).await?
        else {
            session.apply(table, TableEvent::Dropped).await;
            return Ok(());
        };

        session.accept(&chunk)?;
        if let ChunkKind::Lookup(answered) = &chunk.kind {
            let answered: BTreeSet<_> = answered.iter().collect();
            keys.retain(|key| !answered.contains(key));
        }
        session.emit(chunk).await;
    }
    Ok(())
}
