//! Expands one change into its records: the two halves of a split update, a tombstone, a truncate
//! for each partition, or dead letters.

use std::ops::Range;
use std::sync::Arc;

use tidewire_shared::documents::spec::{KeyChange, PartitionPolicy};

use super::columns::JsonColumns;
use super::dead_letter::DeadLetterWriter;
use super::format::{RecordFormat, RowDisposition};
use super::marker::{EventCounts, MarkerRecord};
use super::partitioner::{Partitioner, key_hash};
use super::rejection::RowRejection;
use super::row::OutputRow;
use super::{
    EncodeError, EncodeInterruption, EncodedBatch, EncodedRecord, RegistrySubject, TopicLimits,
};
use crate::stream::transform::TopicRouter;
use crate::tables::relation::{Relation, RelationPurpose};
use crate::values::change::{
    ChangeOperation, RecordAddress, RowDefect, SourceChange, TransactionKind,
};
use crate::values::hash;

/// The overhead per record that brokers count toward their size limit, including small headers and
/// the framing of a single-record batch.
const FRAMING_BYTES: usize = 192;

/// The precomputed encoding and partitioning of one table.
#[derive(Debug)]
pub(super) struct TablePlan<F: RecordFormat> {
    /// The table as the decoder describes it.
    pub(super) decoded: Arc<Relation>,
    /// The table of `decoded`, with the key that its records get.
    pub(super) relation: Arc<Relation>,
    pub(super) table_hash: i32,
    pub(super) key: JsonColumns,
    pub(super) format: F::Plan,
}

/// Appends records to a batch and advances its ordinal.
#[derive(Debug)]
pub(super) struct RecordWriter<F> {
    pub(super) format: F,
    pub(super) partitioner: Partitioner,
    /// Partition counts, by topic index.
    pub(super) partitions: Vec<i32>,
    pub(super) router: TopicRouter,
    pub(super) key_change: KeyChange,
    pub(super) record_bytes: usize,
    pub(super) topic_limits: Vec<TopicLimits>,
    pub(super) writes_values: bool,
    /// Whether records carry their [`OutputRow::version`].
    pub(super) keeps_versions: bool,
    pub(super) dead_letters: Option<DeadLetterWriter>,
    /// The records of the open transaction, if the task writes transaction boundaries.
    pub(super) counts: Option<EventCounts>,
    /// Whether `counts` includes logical decoding messages, as Debezium does from release 3 on.
    pub(super) counts_messages: bool,
    /// Whether a truncate is one record and heartbeats are in partition 0, as Debezium writes them.
    pub(super) reproduces_debezium: bool,
}

/// The partition of a record, and the byte range of its key, which is already in the batch's
/// buffer.
#[derive(Clone)]
struct Keyed {
    partition: i32,
    key: Option<Range<usize>>,
}

impl<F: RecordFormat> RecordWriter<F> {
    /// Writes the records of one change.
    #[inline]
    pub(super) fn write(
        &mut self,
        plan: &TablePlan<F>,
        row: &OutputRow<'_>,
        out: &mut EncodedBatch,
    ) -> Result<(), EncodeInterruption> {
        match row.operation {
            ChangeOperation::Insert => out.counters.insert += 1,
            ChangeOperation::Update => out.counters.update += 1,
            ChangeOperation::Delete => out.counters.delete += 1,
            ChangeOperation::Truncate => out.counters.truncate += 1,
        }
        let written = match (row.change.defect, row.operation) {
            (Some(RowDefect::InvalidUtf8(column)), _) => {
                Err(RowRejection::InvalidUtf8(column.into()))
            }
            (Some(RowDefect::Oversized(column)), _) => {
                Err(RowRejection::Oversized(Some(column.into())))
            }
            (Some(RowDefect::FilterOnOversized), _) => Err(RowRejection::Oversized(None)),
            (Some(RowDefect::NoOldRow), _) => Err(RowRejection::NoOldRow),
            (Some(RowDefect::FilterUndecidable(column)), _) => {
                Err(RowRejection::FilterUndecidable(column.map(usize::from)))
            }
            (None, ChangeOperation::Truncate) => self.write_truncate(plan, row, out),
            (None, ChangeOperation::Update) => self.write_update(plan, row, out),
            (None, ChangeOperation::Insert | ChangeOperation::Delete) => {
                self.write_record(plan, row, out)
            }
        };
        written.or_else(|rejection| self.reject(rejection, row, out))
    }

    /// Writes a repair's delete or update for the row at `address`, which may not be where the task
    /// would write that row now.
    #[cold]
    pub(super) fn write_at(
        &mut self,
        plan: &TablePlan<F>,
        row: &OutputRow<'_>,
        address: &RecordAddress,
        out: &mut EncodedBatch,
    ) -> Result<(), EncodeInterruption> {
        let written = match row.operation {
            ChangeOperation::Delete => {
                out.counters.delete += 1;
                self.delete_at(plan, row, address, out)
            }
            ChangeOperation::Update if row.change.defect.is_none() => {
                out.counters.update += 1;
                self.update_at(plan, row, address, out)
            }
            _ => return self.write(plan, row, out),
        };
        written.or_else(|rejection| self.reject(rejection, row, out))
    }

    fn delete_at(
        &mut self,
        plan: &TablePlan<F>,
        row: &OutputRow<'_>,
        address: &RecordAddress,
        out: &mut EncodedBatch,
    ) -> Result<(), RowRejection> {
        let key = address.key.as_ref().map(|key| {
            out.buf.extend_from_slice(key);
            out.buf.len() - key.len()..out.buf.len()
        });
        self.write_keyed_record(
            plan,
            row,
            Keyed { partition: address.partition.cast_signed(), key },
            out,
        )
    }

    /// Writes a repair's update of the row at `address`. Writes a delete and an insert instead if
    /// the row moves to another address, or if one record cannot hold both the old and the new row.
    fn update_at(
        &mut self,
        plan: &TablePlan<F>,
        row: &OutputRow<'_>,
        address: &RecordAddress,
        out: &mut EncodedBatch,
    ) -> Result<(), RowRejection> {
        let keyed = self.write_key(plan, row, out)?;
        let key = keyed.key.clone().map(|key| &out.buf[key]);
        if keyed.partition == address.partition.cast_signed() && key == address.key.as_deref() {
            match self.write_keyed_record(plan, row, keyed, out) {
                Err(RowRejection::TooLarge { .. }) => {}
                written => return written,
            }
        }
        out.discard_partial_record();

        let [delete, insert] = [ChangeOperation::Delete, ChangeOperation::Insert]
            .map(|operation| SourceChange { operation, ..*row.change });
        let first = out.records.len();
        self.delete_at(
            plan,
            &OutputRow { operation: delete.operation, change: &delete, ..*row },
            address,
            out,
        )?;
        let insert = SourceChange { sequence: out.next_ordinal, ..insert };
        let inserted = self.insert_after_delete(plan, &OutputRow { change: &insert, ..*row }, out);
        // If the insert is rejected, remove the delete too, so that a row that becomes a dead
        // letter keeps its earlier record.
        inserted.inspect_err(|_| out.remove_from(first, |_| true))
    }

    /// Writes the insert of a split update. It gets the next ordinal and a higher version, so that
    /// it sorts after the delete.
    fn insert_after_delete(
        &mut self,
        plan: &TablePlan<F>,
        row: &OutputRow<'_>,
        out: &mut EncodedBatch,
    ) -> Result<(), RowRejection> {
        let ordinal = out.next_ordinal;
        let version = row.version + 1;
        self.write_record(
            plan,
            &OutputRow { operation: ChangeOperation::Insert, ordinal, version, ..*row },
            out,
        )
    }

    /// Writes a heartbeat or a transaction boundary.
    pub(super) fn marker(
        &mut self,
        marker: &MarkerRecord<'_>,
        topic: u16,
        out: &mut EncodedBatch,
    ) -> Result<(), RowRejection> {
        let start = out.buf.len();
        self.format.write_marker(&mut out.buf, marker, RegistrySubject { topic, is_key: true })?;
        let value = out.buf.len();
        let partition = match self.partitioner.policy {
            PartitionPolicy::AllToPartition0 => 0,
            _ if self.reproduces_debezium && matches!(marker, MarkerRecord::Heartbeat) => 0,
            _ => hash::of_record_key(&out.buf[start..], self.partitions_of(topic)?),
        };
        self.format.write_marker(&mut out.buf, marker, RegistrySubject { topic, is_key: false })?;
        out.next_ordinal += 1;
        out.records.push(EncodedRecord {
            topic,
            partition,
            key: Some(start..value),
            value: value..out.buf.len(),
            identity: marker.identity(out.end.lsn),
            dead_letter: false,
            tombstone: false,
            headers: 0..0,
        });
        Ok(())
    }

    #[inline]
    fn partitions_of(&self, topic: u16) -> Result<i32, RowRejection> {
        self.partitions.get(usize::from(topic)).copied().ok_or(RowRejection::UnknownTopic)
    }

    /// Gives the row its topic and its number in the transaction.
    #[inline]
    fn place<'r>(&mut self, row: &OutputRow<'r>) -> Result<OutputRow<'r>, RowRejection> {
        let is_counted =
            self.counts_messages || !matches!(row.relation.purpose, RelationPurpose::Messages);
        let is_committed = row.transaction.kind == TransactionKind::Committed;
        let order = match &mut self.counts {
            Some(counts) if is_counted && is_committed => Some(counts.count(row.relation)),
            _ => None,
        };
        Ok(OutputRow { topic: self.router.topic(row.relation, row.new)?, order, ..*row })
    }

    /// Writes an update, or a delete with the old key and an insert with the new key if it must be
    /// split.
    #[inline]
    fn write_update(
        &mut self,
        plan: &TablePlan<F>,
        row: &OutputRow<'_>,
        out: &mut EncodedBatch,
    ) -> Result<(), RowRejection> {
        let split = self.key_change == KeyChange::Split
            && self.partitioner.splits_update(
                row.relation,
                row.change.old_row,
                row.old,
                row.new,
            )?;
        if !split {
            return self.write_record(plan, row, out);
        }
        self.write_record(plan, &OutputRow { operation: ChangeOperation::Delete, ..*row }, out)?;
        self.insert_after_delete(plan, row, out)
    }

    /// Writes a truncate only to partitions that can contain the table's rows. A copy in another
    /// partition would cause consumers to empty the table again.
    fn write_truncate(
        &mut self,
        plan: &TablePlan<F>,
        row: &OutputRow<'_>,
        out: &mut EncodedBatch,
    ) -> Result<(), RowRejection> {
        let row = self.place(row)?;
        let partitions = self.partitions_of(row.topic)?;
        if self.format.disposition(&plan.format, &row) == RowDisposition::Omit {
            return Ok(());
        }
        let fixed = self.partitioner.fixed_partition(plan.table_hash, partitions).or_else(|| {
            self.reproduces_debezium.then(|| hash::of_java_hash(plan.table_hash, partitions))
        });
        for partition in fixed.map_or(0..partitions, |fixed| fixed..fixed + 1) {
            let row = OutputRow { ordinal: out.next_ordinal, ..row };
            self.push(
                plan,
                &row,
                Keyed { partition, key: None },
                Some(RowDisposition::Value),
                out,
            )?;
        }
        Ok(())
    }

    /// Writes a record with its key.
    #[inline]
    fn write_record(
        &mut self,
        plan: &TablePlan<F>,
        row: &OutputRow<'_>,
        out: &mut EncodedBatch,
    ) -> Result<(), RowRejection> {
        let row = &self.place(row)?;
        let keyed = self.write_key(plan, row, out)?;
        self.write_keyed_record(plan, row, keyed, out)
    }

    /// Appends the record key, if the row has one, and chooses the partition.
    #[inline]
    fn write_key(
        &mut self,
        plan: &TablePlan<F>,
        row: &OutputRow<'_>,
        out: &mut EncodedBatch,
    ) -> Result<Keyed, RowRejection> {
        let image = row.image();
        let start = out.buf.len();
        let mut key = None;
        if row.is_keyed {
            self.partitioner.check_key(row.relation, image)?;
            let has_key = self.format.write_key(&mut out.buf, &plan.format, &plan.key, row)?;
            key = has_key.then_some(start..out.buf.len());
        }
        let bytes = key.clone().map(|key| &out.buf[key]);
        let partitions = self.partitions_of(row.topic)?;
        let partition =
            self.partitioner.partition(row.relation, plan.table_hash, image, bytes, partitions)?;
        Ok(Keyed { partition, key })
    }

    /// Writes a record whose key is in the batch, and a tombstone if one is due.
    #[inline]
    fn write_keyed_record(
        &mut self,
        plan: &TablePlan<F>,
        row: &OutputRow<'_>,
        keyed: Keyed,
        out: &mut EncodedBatch,
    ) -> Result<(), RowRejection> {
        let disposition = self.format.disposition(&plan.format, row);
        if disposition != RowDisposition::Omit {
            self.push(plan, row, keyed.clone(), Some(disposition), out)?;
        }
        if row.is_keyed && row.operation == ChangeOperation::Delete && self.format.has_tombstones()
        {
            self.push(plan, row, keyed, None, out)?;
        }
        Ok(())
    }

    /// Adds the row's own record or, without a `disposition`, the tombstone after it.
    #[inline]
    fn push(
        &mut self,
        plan: &TablePlan<F>,
        row: &OutputRow<'_>,
        keyed: Keyed,
        disposition: Option<RowDisposition>,
        out: &mut EncodedBatch,
    ) -> Result<(), RowRejection> {
        let Keyed { partition, key } = keyed;
        let limits = self.topic_limits.get(usize::from(row.topic)).copied().unwrap_or_default();
        if limits.needs_key && key.is_none() && row.operation != ChangeOperation::Truncate {
            return Err(RowRejection::NoKey);
        }

        let value = out.buf.len();
        let headers = out.headers.len();
        let header_bytes = out.headers.bytes();
        let has_value = disposition == Some(RowDisposition::Value);
        if has_value && self.writes_values {
            self.format.write_value(&mut out.buf, &plan.format, row)?;
        }
        self.format.write_headers(&mut out.headers, &plan.format, row, disposition.is_none())?;
        let size = key.as_ref().map_or(0, Range::len) + out.buf.len() - value;
        let framed_size = size + (out.headers.bytes() - header_bytes) + FRAMING_BYTES;
        let limit = limits.record_bytes.unwrap_or(self.record_bytes);
        if framed_size > limit {
            return Err(RowRejection::TooLarge { size: framed_size, limit });
        }
        out.max_record_bytes = out.max_record_bytes.max(size);
        if self.keeps_versions {
            out.last_version = out.last_version.max(row.version);
        }
        out.next_ordinal += 1;
        out.records.push(EncodedRecord {
            topic: row.topic,
            partition,
            key,
            value: value..out.buf.len(),
            identity: row.identity(),
            dead_letter: false,
            tombstone: !has_value,
            headers: headers..out.headers.len(),
        });
        Ok(())
    }

    /// Writes a rejected change as dead letters, or fails if the task has no topic for them.
    #[cold]
    fn reject(
        &self,
        rejection: RowRejection,
        row: &OutputRow<'_>,
        out: &mut EncodedBatch,
    ) -> Result<(), EncodeInterruption> {
        let (message, remedy) = rejection.explain(row.relation);
        let error = EncodeError {
            table: Some(row.relation.name.clone()),
            lsn: row.transaction.final_lsn,
            sequence: row.change.sequence,
            key_hash: key_hash(row.relation, row.image()),
            message,
            remedy,
        };
        let dead_letters = match (rejection, &self.dead_letters) {
            (RowRejection::Needs(need), _) => {
                return Err(EncodeInterruption::Needs(need, Box::new(error)));
            }
            (RowRejection::UnknownTopic, _) | (_, None) => return Err(error.into()),
            (_, Some(dead_letters)) => dead_letters,
        };
        out.discard_partial_record();
        out.next_ordinal += dead_letters.write(out, row, &error.message);
        out.counters.dead_letters += 1;
        out.rejected_tables.entry(row.relation.oid).or_insert_with(|| error.message.clone());
        out.first_rejection.get_or_insert_with(|| Box::new(error));
        Ok(())
    }
}
