//! Orders the batches of a transaction on their way to the brokers, with any number in flight.
//!
//! A broker remembers only a producer's last five batches, so a deep window cannot rely on it to
//! discard repeats. These rules take its place (docs/adr/0038-write-whole-batches.md):
//!
//! 1. A request has one batch per partition. Of two, a broker drops the first and reports success.
//! 2. After a refusal, the partition waits for its other responses, then resends unchanged and in
//!    order.
//! 3. A batch that is accepted after a refused one fails the transaction.
//! 4. The transaction may commit only when every batch is acknowledged with a rising offset.
//!
//! The caller fails the transaction if a request gets no response.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The size limit of a request with several batches. A request with a single batch may be larger.
/// Azure Event Hubs closes the connection above 1,046,528 bytes.
const REQUEST_BYTES: usize = 1_000_000;
/// What a batch adds to a request besides its own size, at most: its topic's name and some lengths.
const ENTRY_BYTES: usize = 270;

/// A partition of one of a producer's topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProducerPartition {
    /// Index of the topic in the producer.
    pub topic: usize,
    /// The partition number.
    pub partition: i32,
}

/// A batch with its sequence number.
pub trait SealedBatch: Clone {
    /// Returns the size in bytes.
    fn size(&self) -> usize;
    /// Returns the number of records.
    fn count(&self) -> u32;
}

/// A response after which the partition may not hold the transaction's records once and in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OrderError {
    /// A batch was accepted after an earlier one was refused. A partition that has no state for the
    /// producer accepts any sequence number.
    #[error("the broker accepted a batch after it had refused an earlier one")]
    Overtaken,
    /// A batch got an offset that an earlier batch already had, so the log was truncated or
    /// replaced.
    #[error("the broker stored a batch at an offset that an earlier batch had")]
    OffsetReused,
    /// No batch of the partition was in flight.
    #[error("the broker responded for a batch that was not sent")]
    NotSent,
}

/// The next sequence number of each partition, within one producer epoch.
#[derive(Debug, Default)]
pub struct SequenceNumbers(BTreeMap<ProducerPartition, i32>);

impl SequenceNumbers {
    /// Returns the sequence number for a batch of `count` records. The numbers wrap around to 0.
    pub fn assign(&mut self, to: ProducerPartition, count: u32) -> i32 {
        let next = self.0.entry(to).or_default();
        std::mem::replace(next, next.wrapping_add_unsigned(count) & i32::MAX)
    }
}

/// The unacknowledged batches of one partition.
#[derive(Clone, Debug, Hash)]
struct Window<B> {
    batches: VecDeque<B>,
    /// How many of the first batches were sent to `leader`, and how many of those it refused.
    sent: usize,
    refused: usize,
    leader: Option<i32>,
    /// Whether the partition is in its leader's list of ready partitions.
    is_listed: bool,
}

impl<B> Window<B> {
    fn empty() -> Self {
        Self { batches: VecDeque::new(), sent: 0, refused: 0, leader: None, is_listed: false }
    }
}

/// The unacknowledged batches of a transactional producer.
#[derive(Clone, Debug, Hash)]
pub struct SendQueue<B> {
    /// The partitions of the open transaction.
    windows: BTreeMap<ProducerPartition, Window<B>>,
    /// Partitions that have batches and need a leader.
    unrouted: BTreeSet<ProducerPartition>,
    /// For each broker, the partitions that can send a batch. They take turns.
    ready: BTreeMap<i32, VecDeque<ProducerPartition>>,
    /// The offset after each partition's last acknowledged batch, across transactions.
    ends: BTreeMap<ProducerPartition, i64>,
    records: u32,
}

impl<B> Default for SendQueue<B> {
    fn default() -> Self {
        let (windows, unrouted, ready, ends) = Default::default();
        Self { windows, unrouted, ready, ends, records: 0 }
    }
}

impl<B: SealedBatch> SendQueue<B> {
    /// Appends a batch to its partition.
    pub fn push(&mut self, to: ProducerPartition, batch: B) {
        self.records += batch.count();
        self.windows.entry(to).or_insert_with(Window::empty).batches.push_back(batch);
        self.update(to);
    }

    /// Returns the number of unacknowledged records. The transaction may commit when it is 0.
    #[must_use]
    pub fn records(&self) -> u32 {
        self.records
    }

    /// Returns the partitions that wait for [`Self::route`]: those that are new to the transaction,
    /// and those that must resend.
    #[must_use]
    pub fn unrouted(&self) -> &BTreeSet<ProducerPartition> {
        &self.unrouted
    }

    /// Records `leader` as the broker to which an unrouted partition's batches are sent.
    pub fn route(&mut self, to: ProducerPartition, leader: i32) {
        if let Some(window) = self.windows.get_mut(&to)
            && self.unrouted.remove(&to)
        {
            window.leader = Some(leader);
            self.update(to);
        }
    }

    /// Marks the ready partitions of `broker` as needing a leader again. The broker must be
    /// unreachable and have no request in flight.
    pub fn unroute(&mut self, broker: i32) {
        for to in self.ready.get(&broker).cloned().unwrap_or_default() {
            self.rewind(to);
        }
    }

    /// Returns whether [`Self::next_request`] has a batch for the broker.
    #[must_use]
    pub fn has_request(&self, broker: i32) -> bool {
        self.ready.get(&broker).is_some_and(|ready| !ready.is_empty())
    }

    /// Returns the batches of a broker's next request, sorted by partition.
    pub fn next_request(&mut self, broker: i32) -> Vec<(ProducerPartition, B)> {
        let mut request = Vec::new();
        let mut bytes = 0;
        while let Some(ready) = self.ready.get_mut(&broker)
            && let Some(&to) = ready.front()
            && let Some(window) = self.windows.get_mut(&to)
        {
            let batch = window.batches[window.sent].clone();
            bytes += batch.size() + ENTRY_BYTES;
            if bytes > REQUEST_BYTES && !request.is_empty() {
                break;
            }
            ready.pop_front();
            window.sent += 1;
            window.is_listed = false;
            request.push((to, batch));
        }
        request.iter().for_each(|(to, _)| self.update(*to));
        request.sort_unstable_by_key(|(to, _)| *to);
        request
    }

    /// Handles the acceptance of a partition's oldest unanswered batch.
    ///
    /// # Errors
    /// The transaction must not commit after an error.
    pub fn accept(&mut self, to: ProducerPartition, offset: i64) -> Result<(), OrderError> {
        let end = self.ends.get(&to).copied().unwrap_or(0);
        let window = self.unanswered(to)?;
        if window.refused > 0 {
            return Err(OrderError::Overtaken);
        }
        if offset < end {
            return Err(OrderError::OffsetReused);
        }
        let count = window.batches.pop_front().ok_or(OrderError::NotSent)?.count();
        window.sent -= 1;
        self.records -= count;
        self.ends.insert(to, offset.saturating_add(count.into()));
        self.update(to);
        Ok(())
    }

    /// Handles the refusal of a partition's oldest unanswered batch.
    ///
    /// # Errors
    /// The transaction must not commit after an error.
    pub fn refuse(&mut self, to: ProducerPartition) -> Result<(), OrderError> {
        let window = self.unanswered(to)?;
        window.refused += 1;
        if window.refused == window.sent {
            self.rewind(to)
        } else {
            self.unlist(to)
        }
        Ok(())
    }

    /// Whether an earlier batch of the partition was refused, which explains a gap in the sequence.
    #[must_use]
    pub fn follows_refusal(&self, to: ProducerPartition) -> bool {
        self.windows.get(&to).is_some_and(|window| window.refused > 0)
    }

    /// Forgets the partitions of a committed transaction.
    pub fn end_transaction(&mut self) {
        self.windows.retain(|_, window| !window.batches.is_empty());
    }

    /// Returns the window of a partition that has a batch awaiting a response.
    fn unanswered(&mut self, to: ProducerPartition) -> Result<&mut Window<B>, OrderError> {
        self.windows
            .get_mut(&to)
            .filter(|window| window.sent > window.refused)
            .ok_or(OrderError::NotSent)
    }

    /// Makes a partition resend from its first unacknowledged batch. None of its batches may be
    /// awaiting a response.
    fn rewind(&mut self, to: ProducerPartition) {
        self.unlist(to);
        if let Some(window) = self.windows.get_mut(&to) {
            window.sent = 0;
            window.refused = 0;
            window.leader = None;
        }
        self.update(to);
    }

    /// Removes a partition from its leader's list of ready partitions.
    fn unlist(&mut self, to: ProducerPartition) {
        if let Some(window) = self.windows.get_mut(&to)
            && std::mem::take(&mut window.is_listed)
            && let Some(ready) = window.leader.and_then(|leader| self.ready.get_mut(&leader))
            && let Some(index) = ready.iter().position(|listed| *listed == to)
        {
            ready.remove(index);
        }
    }

    /// Lists a partition as unrouted or as ready, if it is either.
    fn update(&mut self, to: ProducerPartition) {
        let Some(window) = self.windows.get_mut(&to) else { return };
        // The producer's first batch for a partition is sent alone, because the broker could not
        // tell if a later batch overtook it.
        let may_send = window.refused == 0 && (window.sent == 0 || self.ends.contains_key(&to));
        if window.is_listed || window.sent == window.batches.len() || !may_send {
            return;
        }
        match window.leader {
            Some(leader) => {
                window.is_listed = true;
                self.ready.entry(leader).or_default().push_back(to);
            }
            None => {
                self.unrouted.insert(to);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl SealedBatch for usize {
        fn size(&self) -> usize {
            *self
        }

        fn count(&self) -> u32 {
            1
        }
    }

    #[test]
    fn only_a_single_batch_makes_a_request_too_large_for_event_hubs() {
        let mut queue = SendQueue::default();
        for (partition, size) in (0..).zip([400_000, 400_000, 400_000, 1_000_000, 3_000_000, 10]) {
            let to = ProducerPartition { topic: 0, partition };
            queue.push(to, size);
            queue.route(to, 1);
        }
        let requests = [(); 6].map(|()| queue.next_request(1).len());
        assert_eq!(requests, [2, 1, 1, 1, 1, 0]);
    }

    #[test]
    fn sequence_numbers_wrap_around_to_zero() {
        let (mut sequences, to) =
            (SequenceNumbers::default(), ProducerPartition { topic: 0, partition: 0 });
        let assigned =
            [i32::MAX.cast_unsigned() - 1, 5, 1].map(|count| sequences.assign(to, count));
        assert_eq!(assigned, [0, i32::MAX - 1, 3]);
    }
}
