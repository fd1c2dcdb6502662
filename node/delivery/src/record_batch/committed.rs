//! Decides which fetched batches a `read_committed` consumer sees.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{BatchError, CONTROL, RecordBatch, TRANSACTIONAL, field};

/// The type in the key of a control record that aborts a transaction. It follows a 16-bit version.
const ABORT_TYPE: [u8; 2] = [0, 0];

/// An aborted transaction, as a fetch response lists it. It ends at its producer's next abort
/// marker.
#[derive(Clone, Copy, Debug)]
pub struct AbortedTransaction {
    /// The producer ID.
    pub producer: i64,
    /// The offset of the transaction's first record.
    pub first_offset: i64,
}

/// Filters the batches of one partition in one fetch response.
#[derive(Debug)]
pub struct CommittedFilter {
    /// The aborted transactions that begin after the batches seen so far, in descending order of
    /// their first offset.
    upcoming: Vec<AbortedTransaction>,
    /// The producers that have begun an aborted transaction whose abort marker has not been seen
    /// yet.
    aborting_producers: BTreeSet<i64>,
}

impl CommittedFilter {
    /// Creates a filter from the aborted transactions of a fetch response, in any order.
    #[must_use]
    pub fn new(mut aborted: Vec<AbortedTransaction>) -> Self {
        aborted.sort_by_key(|transaction| Reverse(transaction.first_offset));
        Self { upcoming: aborted, aborting_producers: BTreeSet::new() }
    }

    /// Returns whether the next batch has committed records.
    ///
    /// # Errors
    /// Fails if a transaction marker is malformed.
    pub fn is_visible(&mut self, batch: &RecordBatch) -> Result<bool, BatchError> {
        while let Some(begun) =
            self.upcoming.pop_if(|transaction| transaction.first_offset < batch.offsets().end)
        {
            self.aborting_producers.insert(begun.producer);
        }
        let producer = batch.i64_field(field::PRODUCER_ID);
        if batch.count() == 0 {
            return Ok(false);
        }
        if !batch.has_attribute(CONTROL) {
            let is_aborted =
                batch.has_attribute(TRANSACTIONAL) && self.aborting_producers.contains(&producer);
            return Ok(!is_aborted);
        }
        let records = batch.records()?;
        let marker = records.iter().next().transpose()?;
        let marker_type =
            marker.and_then(|record| record.key?.get(2..4)).ok_or(BatchError::Malformed)?;
        if marker_type == ABORT_TYPE {
            self.aborting_producers.remove(&producer);
        }
        Ok(false)
    }
}
