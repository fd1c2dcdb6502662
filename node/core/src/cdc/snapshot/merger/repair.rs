//! Orders the records of a repair among the changes of the stream.
//!
//! A comparison only nominates keys. What is written for each is decided here, from the row as it
//! is at this point of the stream, so a repair never overtakes a newer change. It has no cursor:
//! after a restart, the next comparison finds what is left.

use std::sync::Arc;

use tidewire_shared::{DriftCause, Repair, RepairFailure, TableOid};

use super::{Attempt, Emission, Merger};
use crate::cdc::change::Address;
use crate::cdc::snapshot::{ChunkKind, RepairKey};

impl Merger {
    pub(super) fn is_repairing(&self, table: TableOid) -> bool {
        self.tables
            .catalog
            .get(&table)
            .and_then(|it| it.repair.as_ref())
            .is_some_and(|it| it.running)
    }

    pub(super) fn begin_repair(&mut self, table: TableOid, only_values: bool) {
        if self.tables.catalog.contains_key(&table) {
            self.without_placeholders.insert(table);
            self.edit(table, |entry| {
                let running = entry.repair.take().filter(|repair| repair.running);
                let repair = running.unwrap_or_else(|| Repair { only_values, ..Repair::queued() });
                entry.repair = Some(Repair { outdated: false, ..repair });
            });
        }
    }

    pub(super) fn end_repair(&mut self, table: TableOid, result: Result<(), RepairFailure>) {
        self.attempt.take_if(|attempt| attempt.table == table);
        if !self.is_repairing(table) {
            return;
        }
        let repair = self.tables.catalog[&table].repair.clone().unwrap_or_default();
        if result.is_ok() && !repair.only_values {
            Arc::make_mut(&mut self.tables).incomplete.remove(&table);
        }
        let has_placeholders = !self.without_placeholders.remove(&table);
        let is_corrected = |cause: DriftCause| match cause {
            DriftCause::ValueOmitted => !has_placeholders,
            _ if repair.outdated => false,
            _ if repair.only_values => cause.concerns_only_values(),
            _ => cause.is_repairable(),
        };
        self.edit(table, |entry| {
            entry.drift.retain(|it| !(result.is_ok() && is_corrected(it.cause)));
            entry.repair = Some(Repair {
                running: false,
                outdated: false,
                failure: result.err(),
                ..repair.clone()
            });
        });
    }

    /// Removes a table's warnings if a comparison that began after them has found no difference.
    pub(super) fn end_check(&mut self, table: TableOid, is_equal: bool) {
        if !self.checks.remove(&table) || !self.tables.catalog.contains_key(&table) {
            return;
        }
        if is_equal {
            Arc::make_mut(&mut self.tables).incomplete.remove(&table);
        }
        self.edit(table, |entry| {
            entry.is_checked = true;
            entry.drift.retain(|it| !(is_equal && it.cause.is_cleared_by_check()));
        });
    }

    /// Passes the records of the [due](Self::due) repair chunk to `write`, which returns whether it
    /// has written the row. A delete comes with its address.
    pub(crate) fn emit_repairs<E>(
        &mut self,
        mut write: impl FnMut(&[u8], Option<&Address>) -> Result<bool, E>,
    ) -> Result<(), E> {
        self.start_emission();
        let emission = self.attempt.as_mut().and_then(Attempt::emission);
        let Some(Emission { table, chunk, tail, patches }) = emission else { return Ok(()) };
        let ChunkKind::Repair(keys) = &chunk.kind else { return Ok(()) };

        let rows = chunk.rows.by_key(patches.key());
        let changed = tail.keys(patches.key());
        let mut written = 0;
        let mut deleted = 0;
        for RepairKey { key, deletes } in keys {
            for (tuple, address) in deletes {
                // The stream may have written a row to the address. Only another comparison can tell.
                match !changed.contains(key) && write(tuple, Some(address))? {
                    true => deleted += 1,
                    false => self.withheld_deletes += 1,
                }
            }
            if deletes.is_empty()
                && let Some(row) = rows.get(key).and_then(|row| patches.apply(row, tail))
            {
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
