//! Empties the topic of a table without a key that has replaced another, as a truncate does.
//!
//! This happens when the first chunk of its snapshot is due, because the stream has then passed the
//! earlier table's last change. The chunk is read again afterwards, since it may lack rows that the
//! stream has delivered meanwhile.

use std::sync::Arc;

use tidewire_shared::{DriftCause, Lsn, TableOid};

use super::super::DecodeError;
use super::super::relations::IncludedTable;
use super::super::rows::ImageLocations;
use super::changes::push;
use super::{ChangeDecoder, DecoderNeed, IncomingTransaction, TruncateOutcome, TruncatedTable};
use crate::snapshot::Chunk;
use crate::stream::batch::ChangeBatch;
use crate::tables::relation::RelationPurpose;
use crate::tables::table_state::TableEvent;
use crate::values::change::ChangeOperation;

/// A table whose predecessor's rows are being deleted, and the transaction of those deletes.
#[derive(Debug)]
pub(super) struct TableReplacement {
    pub(super) table: IncludedTable,
    pub(super) open: IncomingTransaction,
}

impl ChangeDecoder {
    /// Whether `chunk` begins the snapshot of a table that has replaced another.
    #[inline]
    pub(super) fn follows_replacement(&self, chunk: &Chunk) -> bool {
        let table = chunk.table();
        let state = self.tracker.tables();
        state.has_drift(table, DriftCause::Replaced)
            && state.pending.contains(&table)
            && !state.scans.contains_key(&table)
            && !self.examined_replacements.contains(&table)
    }

    /// Removes the earlier rows from the topic of the due chunk, if necessary. Returns what the
    /// decoder needs for that. `batch` is empty.
    #[cold]
    pub(super) fn remove_predecessor(
        &mut self,
        batch: &mut ChangeBatch,
    ) -> Result<Option<DecoderNeed>, DecodeError> {
        let Some(chunk) = self.due_chunk() else { return Ok(None) };
        let oid = chunk.table();
        let mut open = self.snapshot_transaction(chunk, self.lsn);
        // The records must sort before the snapshot's rows.
        open.lsn = Lsn(open.lsn.0.saturating_sub(1));
        open.transaction.final_lsn = open.lsn;
        let table =
            self.take_snapshot_table(Arc::clone(&chunk.shape), chunk.visibility.xmax())?.included;
        self.examined_replacements.insert(oid);

        let Some(mut table) = table.filter(|table| self.may_remove_predecessor(table)) else {
            return Ok(None);
        };
        self.tracker.merger.leave_attempt(oid);
        if table.operations.truncate {
            push(ChangeOperation::Truncate, ImageLocations::NONE, &mut table, &mut open, batch);
            self.tracker.apply(oid, TableEvent::PredecessorRemoved);
            return Ok(Some(DecoderNeed::NextBatch));
        }

        let since = self.tracker.offsets_of_predecessor(oid);
        let truncated = TruncatedTable { relation: Arc::clone(&table.relation), since };
        self.replacement = Some(Box::new(TableReplacement { table, open }));
        Ok(Some(DecoderNeed::TruncatedRows(vec![truncated])))
    }

    /// Whether the task may empty the topic of `table` by a truncate or by deletes. It may not if
    /// another table has records under the same name there, or if the user has yet to confirm a
    /// move to another database.
    fn may_remove_predecessor(&self, table: &IncludedTable) -> bool {
        let IncludedTable { relation, operations, .. } = table;
        let can_delete = self.options.repairs_truncates
            && self.options.truncate_deletes_after.is_some()
            && operations.delete
            && matches!(relation.rekeyed(&self.options.set.rules.format().debezium), Ok(None));
        self.options.repairs_drift
            && relation.key.is_empty()
            && relation.purpose == RelationPurpose::Table
            && (operations.truncate || can_delete)
            && !self.options.set.rules.has_namesake(relation)
            && !self.tracker.tables().has_drift(relation.oid, DriftCause::SourceReplaced)
    }

    /// Records the outcome of the deletes. The table keeps its warning if rows may remain in the
    /// topic. Expired rows remain only with consumers, which no later attempt can change.
    pub(super) fn finish_replacement(&mut self, table: TableOid, outcome: TruncateOutcome) {
        if outcome.is_only_expiry {
            self.tracker.apply(table, TableEvent::RecordsExpired);
        } else if let Some(problem) = outcome.problem {
            self.warnings.push(format!("rows of a replaced table may remain, because {problem}"));
            return;
        }
        if let Some(end) = outcome.end {
            self.tracker.apply(table, TableEvent::Truncated { end, is_empty: true });
        }
        self.tracker.apply(table, TableEvent::PredecessorRemoved);
    }
}
