//! Orders the records of a repair among the changes of the stream.
//!
//! A comparison only nominates keys. What is written for each is decided here, from the row as it
//! is at this point of the stream, so a repair never overtakes a newer change. It has no cursor:
//! after a restart, the next comparison finds what is left.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidewire_shared::{Repair, RepairFailure};

use super::{Attempt, Merger};
use crate::cdc::change::Address;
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
                entry.drift.retain(|it| !it.cause.is_repairable());
            }
            entry.repair =
                Some(Repair { running: false, outdated: false, failure: result.err(), ..repair });
        });
    }

    /// Removes a table's warnings if a comparison that began after them has found no difference.
    pub(super) fn end_check(&mut self, table: u32, is_equal: bool) {
        if !self.checks.remove(&table) || !self.tables.catalog.contains_key(&table) {
            return;
        }
        if is_equal {
            Arc::make_mut(&mut self.tables).incomplete.remove(&table);
        }
        self.edit(table, |entry| {
            entry.is_checked = true;
            entry.drift.retain(|it| !(is_equal && it.cause.is_repairable()));
        });
    }

    /// Passes the records of the [due](Self::due) repair chunk to `write`, which returns whether it
    /// has written the row. A delete comes with its address.
    pub(crate) fn emit_repairs<E>(
        &mut self,
        mut write: impl FnMut(&[u8], Option<&Address>) -> Result<bool, E>,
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
        for RepairKey { key, deletes } in keys {
            for (tuple, address) in deletes {
                // The stream may have written a row to the address. Only another comparison can tell.
                match !changed.contains(key) && write(tuple, Some(address))? {
                    true => deleted += 1,
                    false => self.withheld_deletes += 1,
                }
            }
            let row = rows.get(key).filter(|_| deletes.is_empty());
            if let Some(row) = row.and_then(|row| patches.apply(row, tail)) {
                written += u64::from(write(&row, None)?);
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
