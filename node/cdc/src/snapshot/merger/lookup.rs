//! Orders the rows that were looked up for their TOASTed values among the changes of the stream.

use super::{ChunkEmission, ChunkMerger, ChunkReply, ReadAttempt};
use crate::snapshot::ChunkKind;
use crate::tables::table_state::TableStates;

impl ChunkMerger {
    /// Passes those rows of the [due](Self::due) lookup to `write` that are still partial.
    pub(crate) fn emit_partial_rows<E>(
        &mut self,
        states: &mut TableStates,
        mut write: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.start_emission(states);
        let emission = self.attempt.as_mut().and_then(ReadAttempt::emission);
        let Some(ChunkEmission { table, chunk, tail, patches }) = emission else { return Ok(()) };
        let ChunkKind::Lookup(keys) = &chunk.kind else { return Ok(()) };

        let rows = chunk.rows.by_key(patches.key());
        let by_table = states.partial_rows_mut();
        if let Some(listed) = by_table.get_mut(&table)
            && listed.columns == chunk.range.key
        {
            let changed = tail.keys(chunk, patches);
            for key in keys {
                if !listed.keys.contains(key) || patches.reread.contains(key) {
                    continue;
                }
                match rows.get(key).and_then(|row| patches.apply(row, tail)) {
                    Some(row) => write(&row)?,
                    // A change that the chunk does not see has given the key to another partial
                    // row.
                    None if changed.contains(key) => continue,
                    None => {}
                }
                listed.keys.remove(key);
            }
        }

        by_table.retain(|_, rows| !rows.keys.is_empty());
        self.next_chunk(ChunkReply::Emitted { has_deferred_keys: false });
        Ok(())
    }
}
