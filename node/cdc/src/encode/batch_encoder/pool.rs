//! Divides the rows of a snapshot among threads.
//!
//! Records are numbered, so each helper assumes that every earlier row has one record. Its part is
//! encoded again if that was wrong, or if a row was rejected. The result therefore equals that of
//! one thread.

use std::{iter, thread};

use super::{BatchEncoder, orphaned_change};
use crate::encode::format::RecordFormat;
use crate::encode::{EncodeInterruption, EncodedBatch};
use crate::stream::batch::ChangeBatch;
use crate::values::change::{SourceChange, Transaction};

/// The minimum number of rows for a thread. A smaller part saves less than the thread costs.
const MIN_PART_ROWS: usize = 125;

#[derive(Debug)]
pub(super) struct EncoderHelper<F: RecordFormat> {
    pub(super) encoder: BatchEncoder<F>,
    out: EncodedBatch,
    /// The ordinal of the first record in `out`, or `None` unless the helper has encoded its whole
    /// part.
    first_ordinal: Option<u64>,
}

impl<F: RecordFormat> EncoderHelper<F> {
    fn encode(&mut self, batch: &ChangeBatch, part: &[SourceChange], ordinal: u64) {
        self.out.clear();
        self.out.next_ordinal = ordinal;
        let result = self.encoder.write_rows(batch, part, &mut self.out);
        if result.is_ok() && self.out.first_rejection.is_none() {
            self.first_ordinal = Some(ordinal);
        }
    }
}

impl<F: RecordFormat> BatchEncoder<F> {
    /// Adds a thread, whose encoder must have the same settings.
    pub(in crate::encode) fn add_helper(&mut self, encoder: Self) {
        self.helpers.push(EncoderHelper { encoder, out: EncodedBatch::new(), first_ordinal: None });
    }

    /// The format of each thread.
    pub(super) fn formats(&mut self) -> impl Iterator<Item = &mut F> {
        let helpers = self.helpers.iter_mut().map(|helper| &mut helper.encoder.writer.format);
        iter::once(&mut self.writer.format).chain(helpers)
    }

    pub(super) fn can_divide(&self, batch: &ChangeBatch) -> bool {
        !self.helpers.is_empty() && batch.transactions().iter().all(Transaction::is_snapshot)
    }

    /// Encodes the first part of a batch on this thread and the others on helper threads, and
    /// appends their records in order.
    pub(super) fn divide(
        &mut self,
        batch: &ChangeBatch,
        now_us: i64,
        out: &mut EncodedBatch,
    ) -> Result<(), EncodeInterruption> {
        let mut helpers = std::mem::take(&mut self.helpers);
        let size = batch.changes().len().div_ceil(helpers.len() + 1).max(MIN_PART_ROWS);
        let mut parts = batch.changes().chunks(size);
        let first_part = parts.next().unwrap_or_default();

        let result = thread::scope(|scope| {
            let mut ordinal = out.next_ordinal;
            for (helper, part) in helpers.iter_mut().zip(parts.clone()) {
                ordinal += size as u64;
                helper.first_ordinal = None;
                helper.encoder.batch_plans.clone_from(&self.batch_plans);
                helper.encoder.state.last_version = self.state.last_version;
                helper.encoder.writer.format.begin_batch(now_us);
                // If no thread can be started, the part is encoded below.
                let builder = thread::Builder::new();
                drop(builder.spawn_scoped(scope, move || helper.encode(batch, part, ordinal)));
            }
            self.write_rows(batch, first_part, out)
        });

        let result = result.and_then(|()| {
            for (helper, part) in helpers.iter().zip(parts) {
                if helper.first_ordinal == Some(out.next_ordinal) {
                    out.append(&helper.out);
                } else {
                    self.write_rows(batch, part, out)?;
                }
            }
            Ok(())
        });
        self.helpers = helpers;
        result
    }

    fn write_rows(
        &mut self,
        batch: &ChangeBatch,
        part: &[SourceChange],
        out: &mut EncodedBatch,
    ) -> Result<(), EncodeInterruption> {
        for chunk in part.chunk_by(|a, b| a.transaction == b.transaction) {
            let transaction =
                batch.transaction(&chunk[0]).ok_or_else(|| orphaned_change(batch, &chunk[0]))?;
            self.writer.format.begin_transaction(transaction);
            chunk
                .iter()
                .try_for_each(|change| self.write_change(batch, transaction, change, out))?;
        }
        Ok(())
    }
}
