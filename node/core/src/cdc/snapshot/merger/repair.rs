//! Orders the records of a repair among the changes of the stream.
//!
//! A comparison only nominates keys. What is written for each is decided here, from the row as it
//! is at this point of the stream, so a repair never overtakes a newer change. It has no cursor:
//! after a restart, the next comparison finds what is left.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidewire_shared::{DriftCause, Repair, RepairFailure};

use super::{Attempt, Merger};
use crate::cdc::change::Operation;
use crate::cdc::snapshot::{ChunkKind, RepairKey};

impl Merger {
    pub(super) fn is_repairing(&self, table: u32) -> bool {
        self.tables
            .catalog
            .get(&table)
            .and_then(|it| it.repair.as_ref())
            .is_some_and(|it| it.running)
    }

    pub(super) fn begin_repair(&mut self, table: u32) {
        if self.tables.catalog.contains_key(&table) {
            self.edit(table, |entry| {
                let running = entry.repair.take().filter(|repair| repair.running);
                entry.repair =
                    Some(Repair { outdated: false, ..running.unwrap_or_else(Repair::queued) });
            });
        }
    }

    pub(super) fn end_repair(&mut self, table: u32, result: Result<(), RepairFailure>) {
        self.attempt.take_if(|attempt| attempt.table == table);
        if !self.is_repairing(table) {
            return;
        }
        if result.is_ok() {
            Arc::make_mut(&mut self.tables).incomplete.remove(&table);
        }
        self.edit(table, |entry| {
            let repair = entry.repair.take().unwrap_or_default();
            if result.is_ok() && !repair.outdated {
                if let Some(drift) =
                    entry.drift.iter().position(|it| it.cause == DriftCause::KeyChanged)
                {
                    let mut earlier = entry.drift.remove(drift);
                    earlier.cause = DriftCause::EarlierKeys;
                    earlier.message +=
                        "; the records with the other key remain, and are the only ones of \
                                        unchanged rows until `tidewire task snapshot` delivers those again";
                    entry.drift.retain(|it| it.cause != earlier.cause);
                    entry.drift.push(earlier);
                }
                entry.drift.retain(|it| !it.cause.is_repairable());
            }
            entry.repair =
                Some(Repair { running: false, outdated: false, failure: result.err(), ..repair });
        });
    }

    /// Passes the records of the [due](Self::due) repair chunk to `write`, which returns whether the
    /// task's filters accept the row.
    pub(crate) fn emit_repairs<E>(
        &mut self,
        mut write: impl FnMut(Operation, &[u8]) -> Result<bool, E>,
    ) -> Result<(), E> {
        self.start_emission();
        let Some(Attempt { table, tail, chunks, emission: Some((_, patches)), .. }) =
            &mut self.attempt
        else {
            return Ok(());
        };
        let Some((chunk, ChunkKind::Repair(keys))) = chunks.front().map(|it| (it, &it.kind)) else {
            return Ok(());
        };
        let row =
            |index| Some((chunk.rows.cursor(index, patches.key())?, chunk.rows.tuple(index)?));
        let rows: BTreeMap<_, _> = (0..chunk.len()).filter_map(row).collect();
        let changed = tail.keys(patches.key());
        let (table, mut written, mut deleted) = (*table, 0, 0);
        for RepairKey { key, delete } in keys {
            let is_absent = match rows.get(key).map(|row| patches.apply(row, tail)) {
                Some(Some(row)) => {
                    let is_written = write(Operation::Insert, &row)?;
                    written += u64::from(is_written);
                    !is_written
                }
                // The stream has delivered the delete, or the insert of a row that is newer.
                Some(None) => false,
                None => !changed.contains(key),
            };
            if let Some(delete) = delete.as_ref().filter(|_| is_absent) {
                deleted += u64::from(write(Operation::Delete, delete)?);
            }
        }
        self.edit(table, |entry| {
            if let Some(repair) = &mut entry.repair {
                repair.written += written;
                repair.deleted += deleted;
            }
        });
        self.repair_chunks += 1;
        self.next_chunk();
        Ok(())
    }
}
