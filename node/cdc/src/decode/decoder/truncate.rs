//! Turns a truncate that is not delivered into deletes, at its place in the stream.
//!
//! Only the topic knows the rows, so the stream waits while that is read. The position stays before
//! the truncate until all deletes are written. After a crash, the topic is read again, and no
//! longer has the deleted rows.

use std::sync::Arc;

use tidewire_shared::documents::spec::Operations;
use tidewire_shared::positions::table_catalog::PartitionOffsets;
use tidewire_shared::positions::table_position::TruncateDeletes;
use tidewire_shared::{DriftCause, Lsn, TableOid, TablePositions};

use super::super::relations::{IncludedTable, RelationEntry};
use super::super::rows::ImageLocations;
use super::super::{DecodeError, DecoderOptions};
use super::ChangeDecoder;
use super::catalog::{ChangeLocation, note_definition};
use super::changelog::set_old_row;
use super::changes::append;
use super::replacement::TableReplacement;
use crate::stream::batch::ChangeBatch;
use crate::tables::changelog::DeliveredRow;
use crate::tables::relation::{Relation, RelationPurpose};
use crate::tables::table_state::TableEvent;
use crate::values::change::ChangeOperation;
use crate::values::pgoutput::{self, PgoutputMessage, TupleCursor};

/// A table whose rows have to be deleted from its topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TruncatedTable {
    /// The table at the time of the truncate.
    pub relation: Arc<Relation>,
    /// The end offsets of the table's topic at the table's previous truncate.
    pub since: PartitionOffsets,
}

/// What has become of a [`TruncatedTable`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TruncateOutcome {
    /// The end offsets of the table's topic after the deletes, if known.
    pub end: Option<PartitionOffsets>,
    /// Why some of its rows may not have been deleted.
    pub problem: Option<String>,
    /// Whether the only such rows are those whose records have expired.
    pub is_only_expiry: bool,
}

/// Whether a truncate of `table` should become deletes. No deletes are needed while the table's
/// changes are left to a snapshot or a repair, which delivers the resulting rows instead.
pub(super) fn needs_deletes(
    table: &IncludedTable,
    options: &DecoderOptions,
    tables: &TablePositions,
) -> bool {
    let Operations { insert, delete, truncate, .. } = table.operations;
    let oid = table.relation.oid;
    options.repairs_truncates
        && (insert && delete && !truncate)
        && table.relation.purpose == RelationPurpose::Table
        && tables.has_records(oid)
        && !tables.is_folding(oid)
        && !tables.is_withheld(oid)
}

impl ChangeDecoder {
    /// Returns the tables whose deletes must precede the truncate message at `lsn`.
    #[cold]
    pub(super) fn tables_to_clear(&mut self, lsn: Lsn, payload: &[u8]) -> Vec<TruncatedTable> {
        // Ignore a malformed message here, because the caller decodes it next and reports the
        // error.
        let (Ok(PgoutputMessage::Truncate(truncate)), Some(open)) =
            (pgoutput::parse(payload), &mut self.open)
        else {
            return Vec::new();
        };
        let is_durable = self.resume.is_some_and(|resume| open.sequence < resume.sequence);
        let can_delete = self.options.truncate_deletes_after.is_some_and(|after| lsn > after);
        if is_durable || !can_delete || !self.cleared_tables.is_empty() {
            return Vec::new();
        }

        open.lsn = lsn;
        open.is_replaying = false;
        let state = self.tracker.tables();
        let mut tables = Vec::new();
        for oid in truncate.relations().filter(|oid| self.chunks.table_of(*oid) == *oid) {
            let Some(RelationEntry::IncludedTable(table)) = self.relations.get(oid) else {
                continue;
            };
            let table = table.variant_for_row(
                open.transaction.xid,
                ChangeOperation::Truncate,
                TupleCursor::new(&[]),
            );
            // Skip a table whose records have Debezium's key instead of the table's own key,
            // because Debezium's key need not identify a row.
            let has_own_key = matches!(
                table.relation.rekeyed(&self.options.set.rules.format().debezium),
                Ok(None)
            );
            // Also skip a table whose source database was replaced, because the user has yet to
            // confirm that the rows of the earlier database may be deleted.
            if has_own_key
                && needs_deletes(table, &self.options, state)
                && !state.has_drift(oid, DriftCause::SourceReplaced)
            {
                let since = state.catalog[&oid].truncate_offsets.clone();
                tables.push(TruncatedTable { relation: Arc::clone(&table.relation), since });
            }
        }

        // This must be durable before the first delete, because a failover can still lose the
        // truncate.
        for TruncatedTable { relation, .. } in &tables {
            self.tracker.apply(relation.oid, TableEvent::TruncateBegun);
        }
        tables
    }

    /// Appends the delete of a row of a [truncated](super::DecoderNeed::TruncatedRows) table. It
    /// takes the next sequence number. Returns whether the batch is full.
    ///
    /// # Errors
    /// Fails if no truncate of the table is next, or the row does not fit into a batch.
    pub fn delete_truncated(
        &mut self,
        oid: TableOid,
        row: &DeliveredRow,
        batch: &mut ChangeBatch,
    ) -> Result<bool, DecodeError> {
        let lsn = self.current_lsn();
        let (table, open) =
            if let Some(TableReplacement { table, open }) = self.replacement.as_deref_mut() {
                (table, open)
            } else if let Some(RelationEntry::IncludedTable(table)) = self.relations.get(oid)
                && let Some(open) = &mut self.open
            {
                (table, open)
            } else {
                return Err(DecodeError::malformed(lsn, "delete without a truncate of its table"));
            };

        let index = batch.changes.len();
        open.truncate_deletes += 1;
        append(ChangeOperation::Delete, ImageLocations::NONE, table.index_in(batch), open, batch);
        let mut change = batch.changes[index];

        let may_predate_masks =
            self.tracker.catalog().get(&oid).is_some_and(|entry| entry.has_unmasked_records);
        let is_whole = set_old_row(&mut change, row, &table.relation, may_predate_masks, batch)
            .map_err(|reason| DecodeError::configuration(lsn, &table.relation.name, reason))?;
        batch.changes[index] = change;
        batch.addresses.insert(change.old, row.address.clone());

        note_definition(
            ChangeLocation { xid: open.transaction.xid, lsn },
            table,
            &self.options,
            &mut self.tracker,
            batch,
        );
        if !is_whole && table.relation.key.is_empty() {
            let message =
                "a truncate has left masked columns out of its deletes, which then match no row";
            self.tracker.raise(oid, DriftCause::DeletesUnknown, message);
        } else if !is_whole && !self.tracker.tables().has_drift(oid, DriftCause::ChangelogBroken) {
            let reason = "a truncate has left masked columns out of its old rows";
            self.tracker.apply(oid, TableEvent::ChangelogBroken(reason));
        }
        Ok(self.is_full(batch))
    }

    /// Sets the position of a batch that [`Self::delete_truncated`] has filled. Call this before
    /// the batch is encoded.
    pub fn end_batch(&mut self, batch: &mut ChangeBatch) {
        if let Some(open) = &self.open {
            self.tracker.count_truncate_deletes(TruncateDeletes {
                final_lsn: open.transaction.final_lsn,
                count: open.truncate_deletes,
            });
        }
        self.write_end(batch);
    }

    /// Records the outcome of a table's deletes, so that decoding can continue past the truncate
    /// message. If rows may remain in the topic, an ordinary repair follows.
    pub fn finish_truncate(&mut self, table: TableOid, outcome: TruncateOutcome) {
        if self.replacement.take().is_some() {
            return self.finish_replacement(table, outcome);
        }
        self.cleared_tables.push(table);
        if let Some(end) = outcome.end {
            self.tracker
                .apply(table, TableEvent::Truncated { end, is_empty: outcome.problem.is_none() });
        }
        if let Some(problem) = outcome.problem {
            let message = format!("may lack the deletes of a truncate, because {problem}");
            self.tracker.raise(table, DriftCause::ChangesMissed, &message);
            self.tracker
                .apply(table, TableEvent::ChangelogBroken("a truncate could not become deletes"));
        }
    }
}
