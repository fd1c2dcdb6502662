//! Expands one change into its records: the two halves of a split update, a tombstone, a truncate
//! for each partition, or dead letters.

use std::sync::Arc;

use tidewire_shared::spec::{KeyChange, RecordKey};

use super::columns::Columns;
use super::dead_letter::DeadLetterWriter;
use super::format::RecordFormat;
use super::partitioner::{Partitioner, key_hash};
use super::rejection::Rejection;
use super::row::Row;
use super::{EncodeError, EncodedBatch, KeyHeader, Record};
use crate::cdc::change::{Operation, RowDefect};
use crate::cdc::schema::Relation;

/// The overhead per record that brokers count toward their size limit, including small headers and
/// the framing of a single-record batch.
const FRAMING_BYTES: usize = 192;

/// The precomputed encoding and partitioning of one table.
#[derive(Debug)]
pub(super) struct TablePlan<F: RecordFormat> {
    pub(super) relation: Arc<Relation>,
    pub(super) table_hash: i32,
    /// The topic's partition count, or 0 if the topic is unknown.
    pub(super) partitions: i32,
    pub(super) key: Columns,
    pub(super) format: F::Plan,
}

/// Appends records to a batch and advances its ordinal.
#[derive(Debug)]
pub(super) struct RecordWriter<F> {
    pub(super) format: F,
    pub(super) partitioner: Partitioner,
    pub(super) key_change: KeyChange,
    pub(super) record_bytes: usize,
    pub(super) dead_letters: Option<DeadLetterWriter>,
}

impl<F: RecordFormat> RecordWriter<F> {
    /// Writes the records of one change.
    #[inline]
    pub(super) fn write(
        &mut self,
        plan: &TablePlan<F>,
        row: &Row<'_>,
        out: &mut EncodedBatch,
    ) -> Result<(), EncodeError> {
        match row.operation {
            Operation::Insert => out.counters.insert += 1,
            Operation::Update => out.counters.update += 1,
            Operation::Delete => out.counters.delete += 1,
            Operation::Truncate => out.counters.truncate += 1,
        }

        let written = match (row.change.defect, row.operation) {
            (Some(RowDefect::InvalidUtf8(column)), _) => Err(Rejection::InvalidUtf8(column.into())),
            (Some(RowDefect::NoOldRow), _) => Err(Rejection::NoOldRow),
            (Some(RowDefect::FilterUndecidable(column)), _) => {
                Err(Rejection::FilterUndecidable(column.map(usize::from)))
            }
            (None, Operation::Truncate) => self.truncate(plan, row, out),

            (None, Operation::Update) => self.update(plan, row, out),
            (None, Operation::Insert | Operation::Delete) => self.record(plan, row, 0, out),
        };
        written.or_else(|rejection| self.reject(&rejection, row, out))
    }

    /// Writes an update, or a delete with the old key and an insert with the new key if it must be
    /// split.
    #[inline]
    fn update(
        &mut self,
        plan: &TablePlan<F>,
        row: &Row<'_>,
        out: &mut EncodedBatch,
    ) -> Result<(), Rejection> {
        let split = self.key_change == KeyChange::Split
            && self.partitioner.splits_update(
                row.relation,
                row.change.old_row,
                row.old,
                row.new,
            )?;
        if !split {
            return self.record(plan, row, 0, out);
        }
        for operation in [Operation::Delete, Operation::Insert] {
            let row = Row { operation, ordinal: out.next_ordinal, ..*row };
            let (start, first) = (out.buf.len(), out.records.len());
            let header = match self.partitioner.record_key {
                RecordKey::Json => {
                    self.format.write_key_header(&mut out.buf, &plan.format, &row)?
                }
                RecordKey::None => None,
            };
            let value = start..out.buf.len();
            self.record(plan, &row, value.len(), out)?;
            if let Some(name) = header {
                let index = u32::try_from(out.key_headers.len()).ok();
                out.key_headers.push(KeyHeader { name, value });
                out.records.iter_mut().skip(first).for_each(|record| record.key_header = index);
            }
        }
        Ok(())
    }

    /// Writes a truncate only to partitions that can contain the table's rows. A copy in another
    /// partition would cause consumers to empty the table again.
    fn truncate(
        &mut self,
        plan: &TablePlan<F>,
        row: &Row<'_>,
        out: &mut EncodedBatch,
    ) -> Result<(), Rejection> {
        let fixed = self.partitioner.fixed_partition(plan.table_hash, plan.partitions);
        for partition in fixed.map_or(0..plan.partitions, |fixed| fixed..fixed + 1) {
            let row = Row { ordinal: out.next_ordinal, ..*row };
            self.value(plan, &row, partition, out.buf.len(), 0, out)?;
        }
        Ok(())
    }

    /// Writes a record with its key, and a tombstone if one is due.
    #[inline]
    fn record(
        &mut self,
        plan: &TablePlan<F>,
        row: &Row<'_>,
        header_bytes: usize,
        out: &mut EncodedBatch,
    ) -> Result<(), Rejection> {
        let (image, start) = (row.image(), out.buf.len());
        let keyed = self.partitioner.record_key == RecordKey::Json;
        if keyed {
            self.partitioner.check_key(row.relation, image)?;
            self.format.write_key(&mut out.buf, &plan.format, &plan.key, row)?;
        }
        let key = out.buf.get(start..).filter(|key| !key.is_empty());
        let partition = self.partitioner.partition(
            row.relation,
            plan.table_hash,
            image,
            key,
            plan.partitions,
        )?;
        self.value(plan, row, partition, start, header_bytes, out)?;
        if keyed
            && row.operation == Operation::Delete
            && self.format.has_tombstones()
            && let Some(delete) = out.records.last().cloned()
        {
            let end = delete.value.end;
            out.records.push(Record { value: end..end, tombstone: true, ..delete });
            out.next_ordinal += 1;
        }
        Ok(())
    }

    /// Writes the value of a record whose key is already in `out.buf[start..]`.
    #[inline]
    fn value(
        &mut self,
        plan: &TablePlan<F>,
        row: &Row<'_>,
        partition: i32,
        start: usize,
        header_bytes: usize,
        out: &mut EncodedBatch,
    ) -> Result<(), Rejection> {
        if plan.partitions == 0 {
            return Err(Rejection::UnknownTopic);
        }
        let value = out.buf.len();
        self.format.write_value(&mut out.buf, &plan.format, row)?;
        let size = out.buf.len() - start;
        if size + header_bytes + FRAMING_BYTES > self.record_bytes {
            return Err(Rejection::TooLarge(size));
        }
        out.max_record_bytes = out.max_record_bytes.max(size);
        out.next_ordinal += 1;
        out.records.push(Record {
            topic: row.relation.topic,
            partition,
            key: (value > start).then_some(start..value),
            value: value..out.buf.len(),
            identity: row.identity(),
            dead_letter: false,
            tombstone: false,
            key_header: None,
        });
        Ok(())
    }

    /// Writes a rejected change as dead letters, or fails if the task has no topic for them.
    #[cold]
    fn reject(
        &self,
        rejection: &Rejection,
        row: &Row<'_>,
        out: &mut EncodedBatch,
    ) -> Result<(), EncodeError> {
        let (message, remedy) = rejection.explain(row.relation, self.record_bytes);
        let error = EncodeError {
            table: row.relation.name.clone(),
            lsn: row.transaction.final_lsn,
            sequence: row.change.sequence,
            key_hash: key_hash(row.relation, row.image()),
            message,
            remedy,
        };
        let dead_letters = match (rejection, &self.dead_letters) {
            (Rejection::UnknownTopic, _) | (_, None) => return Err(error),
            (_, Some(dead_letters)) => dead_letters,
        };
        // Discard the partial output of the failed record.
        out.buf.truncate(out.records.last().map_or(0, |record| record.value.end));
        out.next_ordinal += dead_letters.write(out, row, &error.message);
        out.counters.dead_letters += 1;
        out.first_rejection.get_or_insert_with(|| Box::new(error));
        Ok(())
    }
}
