//! What the decoder knows about the source transaction that it is receiving.

use tidewire_shared::Lsn;

use crate::stream::batch::ChangeBatch;
use crate::values::change::Transaction;

/// The maximum number of row messages in a transaction that `DecoderOptions::hold` keeps in one
/// batch.
const HOLD_CHANGES: u64 = 1_000;
/// The maximum size of a held transaction's row messages, which bounds memory for wide rows.
const HOLD_BYTES: u64 = 32 << 20;

/// The transaction that is being received.
#[derive(Debug)]
pub(super) struct IncomingTransaction {
    pub(super) transaction: Transaction,
    /// Row messages so far.
    pub(super) sequence: u64,
    /// The number of deletes generated for this transaction's truncates so far. These deletes have
    /// sequence numbers, but no row messages.
    pub(super) truncate_deletes: u64,
    /// The LSN of the latest message.
    pub(super) lsn: Lsn,
    /// Whether the latest row message is already durable.
    pub(super) is_replaying: bool,
    /// Heartbeat rows and messages so far.
    pub(super) heartbeats: u64,
    /// The total size of all row messages so far.
    pub(super) bytes: u64,
    /// The transaction's cached index in a batch; validated before use.
    pub(super) batch_index: Option<u32>,
    /// Whether all changes that were not already durable are in one batch.
    pub(super) in_one_batch: bool,
}

impl IncomingTransaction {
    pub(super) fn new(transaction: Transaction) -> Self {
        Self {
            lsn: transaction.final_lsn,
            is_replaying: false,
            transaction,
            sequence: 0,
            truncate_deletes: 0,
            heartbeats: 0,
            bytes: 0,
            batch_index: None,
            in_one_batch: true,
        }
    }

    /// Whether the transaction is small enough to keep in one batch.
    pub(super) fn holdable(&self) -> bool {
        self.sequence <= HOLD_CHANGES && self.bytes <= HOLD_BYTES
    }

    /// Returns the transaction's index in `batch`, adding it if necessary.
    #[inline]
    pub(super) fn index_in(&mut self, batch: &mut ChangeBatch) -> u32 {
        if let Some(batch_index) = self.batch_index {
            let cached = batch.transactions.get(batch_index as usize);
            if cached.is_some_and(|cached| cached.final_lsn == self.transaction.final_lsn) {
                return batch_index;
            }
            self.in_one_batch = false;
        }
        // A batch has no more transactions than changes, which are also indexed by u32.
        let batch_index = u32::try_from(batch.transactions.len()).unwrap_or(u32::MAX);
        batch.transactions.push(self.transaction.clone());
        self.batch_index = Some(batch_index);
        batch_index
    }
}
