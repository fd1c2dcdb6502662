//! Reads the tables whose snapshots are pending. Many small ones share an attempt, and the others
//! are scanned one at a time.

use std::time::Duration;

use tidewire_shared::{Fault, RetryClass, RowKey, TableOid, TablePositions};

use super::session::BackfillSession;
use super::{BackfillSteps, StatusUpdate};
use crate::snapshot::PageOrder;
use crate::stream::tracker::{TrackerMessage, TrackerView};
use crate::tables::table_state::TableEvent;

/// The number of tables whose definitions are read at once.
const MAX_CANDIDATES: usize = 500;

#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// The number of attempts in a row that delivered nothing.
    futile_attempts: u32,
}

impl Snapshots {
    /// Runs one attempt for `table`, which is the next in the schedule.
    pub(super) async fn read<S: BackfillSteps>(
        &mut self,
        session: &mut BackfillSession<'_, S>,
        table: TableOid,
    ) -> Result<(), Fault> {
        session.connect().await?;
        // Start over if the row estimates of a new connection have put another table first.
        if session.ready_snapshots().first() != Some(&table) {
            return Ok(());
        }

        session.steps.set_parallelism(session.settings.task.snapshot.readers());
        let mut candidates =
            session.schedule.untried_snapshots(&session.tables(), session.steps.now());
        candidates.truncate(MAX_CANDIDATES);
        if !candidates.is_empty() {
            return read_small(session, &candidates).await;
        }

        session.begin_attempt(&[table]).await;
        let before = session.tables();
        let resume = before.scans.get(&table);
        let page_order = page_order(session, table);
        session.steps.start_scan(table, resume, page_order)?;
        session.wait_for_writers(table, Duration::ZERO).await?;
        scan(session, table, resume.is_some_and(|scan| scan.scanned)).await?;

        let after = session.tables();
        let rows = |state: &TablePositions| state.scans.get(&table).map_or(0, |scan| scan.rows);
        let is_futile = after.pending.contains(&table) && rows(&after) <= rows(&before);
        self.futile_attempts = if is_futile { self.futile_attempts + 1 } else { 0 };
        session.check_progress(table, self.futile_attempts)
    }
}

fn page_order<S: BackfillSteps>(
    session: &BackfillSession<'_, S>,
    table: TableOid,
) -> Option<PageOrder> {
    let has_changelog = session.tables().changelog(table).is_some();
    let conditions =
        PageOrder::of(session.settings.task, session.set().rule(table)?, has_changelog)?;
    Some(PageOrder { is_forced: session.settings.has_small_inputs, ..conditions })
}

/// Sends chunks until the attempt ends. `is_scanned` is whether the scan has already read its last
/// row, so that only rereads remain. A *reread* reads a row whose key has moved behind the cursor.
async fn scan<S: BackfillSteps>(
    session: &mut BackfillSession<'_, S>,
    table: TableOid,
    mut is_scanned: bool,
) -> Result<(), Fault> {
    let mut sent_before_last_read = 0;
    let mut sent_with_last_reread = 0;
    while let TrackerView { chunks, tables, .. } = session.steps.view()
        && let Some(emitted) = chunks.emitted
    {
        // Give way to the repair of a table with withheld changes, but only after two chunks. The
        // first chunk of a new scan has only its bounds, and no rows.
        if emitted > 1 && session.has_urgent_repair() {
            break;
        }

        // Reads of the keys in `scan.reread` alternate with reads of the scan's next rows. A reread
        // waits until the previous reread has been emitted, because that changes `scan.reread`.
        let may_reread = emitted >= sent_with_last_reread
            && (session.sent() > sent_with_last_reread || is_scanned);
        let keys: Vec<RowKey> = match tables.scans.get(&table) {
            Some(scan) if may_reread => scan.reread.iter().cloned().collect(),
            _ => Vec::new(),
        };
        // A read starts only once all chunks but those of the previous read have been emitted.
        let is_too_far_ahead = emitted < sent_before_last_read;
        let has_nothing_to_read = keys.is_empty() && is_scanned;
        if is_too_far_ahead || has_nothing_to_read {
            session.wait_for_stream().await;
            continue;
        }

        let limits = session.next_limits().await;
        let read = session.steps.scan(&keys, limits).await?;
        let Some(first) = read.chunks.first() else {
            session.steps.report(StatusUpdate::Dropped(table));
            session.apply(table, TableEvent::Dropped).await;
            return Ok(());
        };
        read.chunks.iter().try_for_each(|chunk| session.accept(chunk))?;

        if session.sent() == 0 && read.uses_page_order {
            let line = format!("table {} is read in page order", first.shape.facts.name);
            session.steps.report(StatusUpdate::Info(line));
        }
        session.steps.report(StatusUpdate::Reading(table));

        is_scanned = read.is_scanned;
        sent_before_last_read = session.sent();
        session.send_chunks(read.chunks).await;
        if !keys.is_empty() {
            sent_with_last_reread = session.sent();
        }
    }
    Ok(())
}

/// Reads the small tables among `candidates` together, in one attempt. Each table that the attempt
/// does not finish is later read by itself.
async fn read_small<S: BackfillSteps>(
    session: &mut BackfillSession<'_, S>,
    candidates: &[TableOid],
) -> Result<(), Fault> {
    let result = send_small(session, candidates).await;
    session.end_attempt().await;

    match result {
        Err(fault) if fault.retry_class() == RetryClass::Connection => return Err(fault),
        Err(fault) => {
            session.steps.report(StatusUpdate::Warning(fault, "could not read tables together"))
        }
        Ok(()) => {}
    }
    session.schedule.read_alone(candidates);
    Ok(())
}

/// Sends the chunks of the small tables among `candidates`. It does not wait for open writers, and
/// instead discards a chunk that does not see an open writer of the chunk's table.
async fn send_small<S: BackfillSteps>(
    session: &mut BackfillSession<'_, S>,
    candidates: &[TableOid],
) -> Result<(), Fault> {
    let limits = session.chunk_limits();
    let tables = session.steps.find_small(candidates, limits).await?;
    if tables.is_empty() {
        return Ok(());
    }

    session.begin_attempt(&tables).await;
    let (writers, visibility) = session.steps.open_writers(&tables).await?;
    session.steps.send(TrackerMessage::Visible(visibility)).await;

    loop {
        let limits = session.next_limits().await;
        let Some(chunks) = session.steps.read_small(limits).await? else { break };
        let mut accepted = Vec::new();
        for chunk in chunks {
            if writers.iter().any(|writer| writer.is_missed_by(&chunk)) {
                continue;
            }
            // A table whose chunk is refused is later read alone, which reports the error.
            if session.accept(&chunk).is_ok() {
                accepted.push(chunk);
            }
        }

        let sent_before = session.sent();
        session.send_chunks(accepted).await;
        session.wait_for_emission(sent_before).await;
    }
    session.wait_for_emission(session.sent()).await;
    Ok(())
}
