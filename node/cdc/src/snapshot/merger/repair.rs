//! Orders the records of a repair among the changes of the stream.
//!
//! A comparison only nominates keys. What is written for each is decided here, from the row as it
//! is at this point of the stream, so a repair never overtakes a newer change. It has no cursor:
//! after a restart, the next comparison finds what is left.

use std::borrow::Cow;

use super::{ChunkEmission, ChunkMerger, ChunkReply, ReadAttempt};
use crate::snapshot::rounds::{KeyState, RepairRound, RepairRounds, TOO_MANY_KEYS};
use crate::snapshot::{ChunkKind, RepairKey, StaleRow};
use crate::tables::table_state::{TableEvent, TableStates};

/// A record of a repair.
#[derive(Clone, Copy)]
pub(crate) enum RepairRecord<'a> {
    /// The tuple of a row. For a changelog, also the topic's outdated row that the tuple replaces.
    Row(&'a [u8], Option<&'a StaleRow>),
    Delete(&'a StaleRow),
}

/// Counts the records of one chunk.
struct Output<W> {
    write: W,
    written: u64,
    deleted: u64,
    /// The number of records that are left to another round.
    deferred: u64,
}

impl<E, W: FnMut(RepairRecord<'_>) -> Result<bool, E>> Output<W> {
    /// Writes `row`, if there is one and it passes the task's filter. Returns whether it was
    /// written.
    fn write_row(&mut self, row: Option<&[u8]>, replaced: Option<&StaleRow>) -> Result<bool, E> {
        let Some(row) = row else { return Ok(false) };
        let is_written = (self.write)(RepairRecord::Row(row, replaced))?;
        self.written += u64::from(is_written);
        Ok(is_written)
    }

    /// Writes a delete for each of `rows`. Returns whether all deletes were written.
    fn write_deletes(&mut self, rows: &[StaleRow]) -> Result<bool, E> {
        let before = self.deferred;
        for row in rows {
            if (self.write)(RepairRecord::Delete(row))? {
                self.deleted += 1;
            } else {
                self.deferred += 1;
            }
        }
        Ok(self.deferred == before)
    }

    /// Writes the records for `keys` without old rows: the deletes of a key that has any, and
    /// otherwise its current row.
    fn write_upserts(&mut self, keys: &[RepairKey], emission: ChunkEmission<'_>) -> Result<(), E> {
        let ChunkEmission { chunk, tail, patches, .. } = emission;
        let rows = chunk.rows.by_key(patches.key());
        let changed = tail.keys(chunk, patches);
        for RepairKey { key, deletes, .. } in keys {
            if deletes.is_empty() {
                let row = rows.get(key).and_then(|row| patches.apply(row, tail));
                self.write_row(row.as_deref(), None)?;
            } else if changed.contains(key) {
                // The stream may have written a row to the address. Only another comparison can
                // tell.
                self.deferred += 1;
            } else {
                self.write_deletes(deletes)?;
            }
        }
        Ok(())
    }

    /// Writes the records for `keys` of a table that has a changelog. `lists_changed_keys` is
    /// whether the next round is going to write the keys that have changed.
    fn write_changelog(
        &mut self,
        keys: &[RepairKey],
        emission: ChunkEmission<'_>,
        round: &mut RepairRound,
        lists_changed_keys: bool,
    ) -> Result<(), E> {
        let ChunkEmission { chunk, tail, patches, .. } = emission;
        let rows = chunk.rows.by_key(patches.key());
        let mut new_rows = tail.new_rows(chunk, patches);

        for RepairKey { key, deletes, replaced } in keys {
            let row = rows.get(key).and_then(|row| patches.apply(row, tail));
            let row = row.or_else(|| new_rows.remove(key).map(Cow::Owned));
            match round.state(key) {
                KeyState::Unchanged if deletes.is_empty() => {
                    let is_written = self.write_row(row.as_deref(), replaced.as_ref())?;
                    self.deferred += u64::from(!is_written);
                }
                KeyState::Unchanged => {
                    self.write_deletes(deletes)?;
                }
                KeyState::Changed => self.deferred += u64::from(!lists_changed_keys),
                KeyState::Released => self.deferred += deletes.len() as u64,
                KeyState::Listed if patches.reread.contains(key) => self.deferred += 1,
                // This only deletes the topic's rows. The key is looked up again without them, and
                // then gets the table's row.
                KeyState::Listed if !deletes.is_empty() => {
                    self.write_deletes(deletes)?;
                    self.write_deletes(replaced.as_slice())?;
                }
                KeyState::Listed => {
                    let mut is_up_to_date = self.write_row(row.as_deref(), replaced.as_ref())?;
                    if !is_up_to_date {
                        // The table has no row to deliver, so the topic's row must be deleted.
                        is_up_to_date = self.write_deletes(replaced.as_slice())?;
                    }
                    if is_up_to_date {
                        round.release(key);
                    }
                }
            }
        }
        Ok(())
    }
}

impl ChunkMerger {
    /// Passes the records of the [due](Self::due) repair chunk to `write`, which returns whether it
    /// has written the record.
    pub(crate) fn emit_repairs<E>(
        &mut self,
        states: &mut TableStates,
        rounds: &mut RepairRounds,
        write: impl FnMut(RepairRecord<'_>) -> Result<bool, E>,
    ) -> Result<(), E> {
        self.start_emission(states);
        let Some(emission) = self.attempt.as_mut().and_then(ReadAttempt::emission) else {
            return Ok(());
        };
        let ChunkEmission { table, chunk, .. } = emission;
        let ChunkKind::Repair(keys) = &chunk.kind else { return Ok(()) };

        let mut output = Output { write, written: 0, deleted: 0, deferred: 0 };
        match rounds.get_mut(table).filter(|round| round.columns == chunk.range.key) {
            Some(round) if round.has_overflowed() => {
                states.apply(table, TableEvent::ChangelogBroken(TOO_MANY_KEYS));
                output.write_upserts(keys, emission)?;
            }
            Some(round) => {
                let lists_changed_keys = states.is_withheld(table) && round.listed_keys().is_none();
                output.write_changelog(keys, emission, round, lists_changed_keys)?;
            }
            // A truncate or a change of the table's key columns has outdated the comparison.
            None if states.changelog(table).is_some() => output.deferred += 1,
            None => output.write_upserts(keys, emission)?,
        }

        let Output { written, deleted, deferred, .. } = output;
        states.apply(table, TableEvent::RepairAdvanced { written, deleted });
        self.next_chunk(ChunkReply::Emitted { has_deferred_keys: deferred > 0 });
        Ok(())
    }
}
