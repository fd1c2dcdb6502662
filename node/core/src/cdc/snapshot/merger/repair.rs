//! Orders the records of a repair among the changes of the stream.
//!
//! A comparison only nominates keys. What is written for each is decided here, from the row as it
//! is at this point of the stream, so a repair never overtakes a newer change. It has no cursor:
//! after a restart, the next comparison finds what is left.

use super::{Attempt, Emission, Merger};
use crate::cdc::change::Address;
use crate::cdc::snapshot::{ChunkKind, RepairKey};
use crate::cdc::table_state::TableEvent;

impl Merger {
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
        self.apply(table, TableEvent::RepairAdvanced { written, deleted });
        self.repair_chunks += 1;
        self.next_chunk();
        Ok(())
    }
}
