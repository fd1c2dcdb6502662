//! Writes the records for the differences of one table, in the order of [`RepairPass`].

use std::time::Duration;

use tidewire_shared::{DriftCause, Fault, RetryClass, TableOid, TablePositions};

use super::{KeyLookup, LookupKey, RepairKeyStore, RepairPass, TableDifferences};
use crate::snapshot::ChunkReply;
use crate::snapshot::backfill::session::BackfillSession;
use crate::snapshot::backfill::{BackfillSteps, POLL_INTERVAL, StatusUpdate, dropped};
use crate::stream::tracker::TrackerMessage;
use crate::tables::table_state::TableEvent;

/// The number of keys that are read ahead from their store.
const BUFFERED_KEYS: usize = 1_000;
/// The total size of the buffered keys' old rows at which reading ahead stops before
/// [`BUFFERED_KEYS`] is reached.
const BUFFERED_BYTES: usize = 2 << 20;
/// How long a pass waits for open transactions before another repair may go first. Giving way
/// wastes the comparison of the waiting repair.
const WRITER_PATIENCE: Duration = Duration::from_secs(20);

/// What is known about a topic after a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoundResult {
    /// Every difference is corrected.
    Corrected,
    /// Differences may remain. Only another comparison can show whether the topic matches.
    Uncertain,
}

pub(super) struct RepairPasses<'s, 'a, S: BackfillSteps> {
    session: &'s mut BackfillSession<'a, S>,
    table: TableOid,
    differences: TableDifferences<S::Keys>,
    written_keys: usize,
    /// Whether only another comparison can show that the written keys correct the topic.
    is_doubtful: bool,
    /// Whether a row was deleted at one address and written at another.
    has_moved_rows: bool,
    /// Whether the merger has left keys to another round, because the stream may have written them.
    has_deferred_keys: bool,
}

impl<'s, 'a, S: BackfillSteps> RepairPasses<'s, 'a, S> {
    pub(super) fn new(
        session: &'s mut BackfillSession<'a, S>,
        table: TableOid,
        differences: TableDifferences<S::Keys>,
    ) -> Self {
        Self {
            session,
            table,
            differences,
            written_keys: 0,
            is_doubtful: false,
            has_moved_rows: false,
            has_deferred_keys: false,
        }
    }

    /// Writes the records, and waits until they are durable.
    pub(super) async fn run(mut self) -> Result<RoundResult, Fault> {
        let table = self.table;
        if self.session.tables().has_drift(table, DriftCause::SourceReplaced) {
            let task_table = self.session.steps.table(table).ok_or_else(dropped)?;
            self.differences.check_plausible(&task_table.name)?;
        }

        let dead_letters = self.session.steps.dead_letters();
        let is_written = self.write_all().await?;
        self.session.end_attempt().await;
        self.wait_until_durable().await;

        if self.session.tables().changelog(table).is_some() {
            if is_written {
                self.end_changelog_round().await;
            }
            if !is_written || self.session.tables().is_withheld(table) {
                return Ok(RoundResult::Uncertain);
            }
        }

        let has_dead_letters =
            self.written_keys > 0 && self.session.steps.dead_letters() > dead_letters;
        match self.differences.leftover {
            Some(fault) => Err(fault),
            None if is_written && !self.is_doubtful && !has_dead_letters => {
                Ok(RoundResult::Corrected)
            }
            None => Ok(RoundResult::Uncertain),
        }
    }

    /// Runs the passes in order. Returns whether a record was written for every difference that can
    /// be repaired.
    async fn write_all(&mut self) -> Result<bool, Fault> {
        match self.write(RepairPass::Extra).await {
            // Remember a permanent error and continue with the other passes. The cause may be that
            // the columns no longer accept the values of an extra key.
            Err(fault) if fault.retry_class() == RetryClass::Permanent => {
                self.differences.leftover.get_or_insert(fault);
            }
            result => result?,
        }

        // Moved rows are also among the keys of `RepairPass::Different`. If that pass is skipped,
        // the next round finds the keys that still differ.
        if !self.has_moved_rows || self.differences.leftover.is_some() {
            self.write(RepairPass::Different).await?;
        }

        let is_written =
            self.differences.is_complete && !self.has_moved_rows && !self.has_deferred_keys;
        if is_written && self.session.steps.view().listed_keys.contains_key(&self.table) {
            self.write(RepairPass::Listed).await?;
        }
        Ok(is_written)
    }

    /// Writes the records for all keys of `pass`, one chunk at a time. Begins another attempt
    /// whenever the merger has ended the current one.
    async fn write(&mut self, pass: RepairPass) -> Result<(), Fault> {
        let table = self.table;
        let mut keys = Vec::new();
        let mut has_begun = false;
        let mut futile_attempts = 0;
        self.differences.keys.rewind()?;
        while self.fill(&mut keys, pass)? {
            let activity =
                format!("writing: {} of {} keys", self.written_keys, self.differences.count);
            self.session.steps.report(StatusUpdate::Repairing(table, Some(activity)));

            if !has_begun || !self.session.is_in_attempt() {
                self.session.connect().await?;
                self.session.begin_attempt(&[table]).await;
                self.session.steps.start_lookups(table)?;
                self.session.wait_for_writers(table, WRITER_PATIENCE).await?;
                has_begun = true;
            }

            let has_advanced = self.write_chunk(&mut keys, pass).await?;
            futile_attempts = if has_advanced { 0 } else { futile_attempts + 1 };
            self.session.check_progress(table, futile_attempts)?;
        }
        Ok(())
    }

    /// Fills the buffer `keys` with the next keys of `pass`. Returns `false` if the buffer is
    /// empty.
    fn fill(&mut self, keys: &mut Vec<LookupKey>, pass: RepairPass) -> Result<bool, Fault> {
        let mut bytes: usize = keys.iter().map(LookupKey::delivered_size).sum();
        while keys.len() < BUFFERED_KEYS
            && bytes < BUFFERED_BYTES
            && let Some(key) = self.differences.keys.next_key(pass)?
        {
            bytes += key.delivered_size();
            keys.push(key);
        }
        Ok(!keys.is_empty())
    }

    /// Writes the records for as many of the first `keys` as fit into one chunk, and removes these
    /// keys from the list. Returns whether any key was written.
    async fn write_chunk(
        &mut self,
        keys: &mut Vec<LookupKey>,
        pass: RepairPass,
    ) -> Result<bool, Fault> {
        let limits = self.session.next_limits().await;
        let lookup = KeyLookup { columns: &self.differences.columns, keys };
        let mut found = self.session.steps.look_up(lookup, limits).await?.ok_or_else(dropped)?;
        self.session.accept(&found.chunk)?;

        let mut has_moved_rows = false;
        if pass == RepairPass::Extra {
            let live_rows = self.session.steps.addresses(&found.chunk).await?;
            has_moved_rows = found.chunk.spare(live_rows);
        }
        self.has_moved_rows |= has_moved_rows;

        let ChunkReply::Emitted { has_deferred_keys } = self.session.emit(found.chunk).await else {
            return Ok(false);
        };
        self.has_deferred_keys |= has_deferred_keys;
        self.is_doubtful |= pass != RepairPass::Listed && found.doubtful > 0;

        let done: Vec<_> = keys.drain(..found.consumed).collect();
        self.written_keys += done.len();
        if has_moved_rows {
            // Kafka does not order partitions, so a moved row follows the commit of its delete.
            self.wait_until_durable().await;
            // Look the extra keys up again, this time only to write their rows.
            let extra = done.into_iter().filter(|key| key.is_extra);
            let moved_keys: Vec<_> = extra.map(|key| LookupKey::new(key.values)).collect();
            self.written_keys -= moved_keys.len();
            keys.splice(..0, moved_keys);
        }
        Ok(found.consumed > 0)
    }

    /// Waits until Kafka has committed every record that the table's repair has emitted. The
    /// committed state then counts as many written and deleted rows as the tracker's state.
    async fn wait_until_durable(&mut self) {
        let table = self.table;
        let counts = |tables: &TablePositions| {
            tables.repair(table).map(|repair| (repair.written, repair.deleted))
        };
        while counts(&self.session.steps.durable()) != counts(&self.session.tables()) {
            self.session.steps.sleep(POLL_INTERVAL / 5).await;
        }
    }

    /// Tells the tracker that the round of a table with a changelog is written. First gives the
    /// table a warning if its changes are withheld and some differences cannot be repaired.
    async fn end_changelog_round(&mut self) {
        if self.differences.leftover.is_some() && self.session.tables().is_withheld(self.table) {
            let message = "may lack changes that its repair has withheld and could not write";
            self.session
                .apply(self.table, TableEvent::Drifted(DriftCause::ChangesMissed, message))
                .await;
        }
        self.session.steps.send(TrackerMessage::RoundWritten(self.table)).await;
        self.session.end_attempt().await;
    }
}
