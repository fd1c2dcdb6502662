//! The result of one poll of the source consumer.

use std::slice;

use crate::ffi::{HeaderList, NativeMessage, Timestamp};

/// Records and end-of-partition events in arrival order, which preserves the order within each
/// partition.
///
/// It owns librdkafka's messages without copying them and frees them on drop. It can outlive its
/// consumer and be sent to another thread.
#[derive(Debug)]
pub struct FetchedRecords {
    messages: Vec<NativeMessage>,
    bytes: usize,
}

/// A record or an end-of-partition event.
#[derive(Clone, Copy, Debug)]
pub enum FetchedItem<'a> {
    /// A record.
    Record(SourceRecord<'a>),
    /// The consumer reached the end of a partition.
    EndOfPartition {
        /// Index of the partition in the consumer's assignment.
        slot: usize,
        /// The next offset to read, past any transaction markers and aborted records.
        offset: i64,
    },
}

impl<'a> FetchedItem<'a> {
    fn of(message: &'a NativeMessage) -> Self {
        let slot = message.slot as usize;
        match message.event_code() {
            // The consumer has removed all other events.
            Some(_) => Self::EndOfPartition { slot, offset: message.offset() },
            None => Self::Record(SourceRecord {
                slot,
                offset: message.offset(),
                leader_epoch: message.leader_epoch(),
                timestamp: message.timestamp(),
                key: message.key(),
                value: message.value(),
                headers: HeaderList::of(message),
            }),
        }
    }

    pub(super) fn slot(&self) -> usize {
        match *self {
            Self::Record(SourceRecord { slot, .. }) | Self::EndOfPartition { slot, .. } => slot,
        }
    }
}

/// A consumed record, borrowed from its [`FetchedRecords`].
#[derive(Clone, Copy, Debug)]
pub struct SourceRecord<'a> {
    /// Index of the partition in the consumer's assignment.
    pub slot: usize,
    /// The record's offset.
    pub offset: i64,
    /// Epoch of the leader that appended the record. `None` before Kafka 0.11 and for legacy
    /// message formats.
    pub leader_epoch: Option<i32>,
    /// The record's timestamp.
    pub timestamp: Timestamp,
    /// The key. A null key differs from an empty one.
    pub key: Option<&'a [u8]>,
    /// The value, or `None` for a tombstone.
    pub value: Option<&'a [u8]>,
    /// The record's headers.
    pub headers: HeaderList<'a>,
}

/// The approximate memory that librdkafka needs for a record, besides its key and value.
const RECORD_OVERHEAD_BYTES: u64 = 300;

impl FetchedRecords {
    pub(super) fn new(messages: Vec<NativeMessage>) -> Self {
        let bytes = messages.iter().map(NativeMessage::size).sum();
        Self { messages, bytes }
    }

    /// Returns the number of items.
    #[must_use]
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    /// Returns whether there are no items.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Returns the total size of the keys and values in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Estimates the memory that the items use, including librdkafka's overhead.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.bytes as u64 + self.len() as u64 * RECORD_OVERHEAD_BYTES
    }

    /// Iterates over the items without consuming them.
    #[must_use]
    pub fn items(&self) -> FetchedItems<'_> {
        FetchedItems(self.messages.iter())
    }

    /// Iterates over the records, skipping end-of-partition events.
    pub fn records(&self) -> impl Iterator<Item = SourceRecord<'_>> {
        self.items().filter_map(|item| match item {
            FetchedItem::Record(record) => Some(record),
            FetchedItem::EndOfPartition { .. } => None,
        })
    }

    /// Visits the items in order, and frees those that `keep` declines.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(FetchedItem<'_>) -> bool) {
        self.messages.retain(|message| keep(FetchedItem::of(message)));
        self.bytes = self.messages.iter().map(NativeMessage::size).sum();
    }
}

impl<'a> IntoIterator for &'a FetchedRecords {
    type Item = FetchedItem<'a>;
    type IntoIter = FetchedItems<'a>;

    fn into_iter(self) -> Self::IntoIter {
        self.items()
    }
}

/// The items of a [`FetchedRecords`].
#[derive(Clone, Debug)]
pub struct FetchedItems<'a>(slice::Iter<'a, NativeMessage>);

impl<'a> Iterator for FetchedItems<'a> {
    type Item = FetchedItem<'a>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(FetchedItem::of)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}
