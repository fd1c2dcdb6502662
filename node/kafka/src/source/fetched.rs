//! The result of one poll of the source consumer.

use std::slice;
use std::sync::Arc;

use crate::ffi::{Client, HeaderList, Message, Timestamp};

/// Records and end-of-partition events in arrival order, which preserves the order within each
/// partition.
///
/// It owns librdkafka's messages without copying them and frees them on drop. It can outlive its
/// consumer and be sent to another thread.
#[derive(Debug)]
pub struct Fetched {
    // Declared first so that the messages are dropped before their client.
    messages: Vec<Message>,
    bytes: usize,
    _client: Arc<Client>,
}

/// A record or an end-of-partition event.
#[derive(Clone, Copy, Debug)]
pub enum Item<'a> {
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

impl<'a> Item<'a> {
    fn of(message: &'a Message) -> Self {
        let slot = message.slot as usize;
        match message.event_code() {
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

/// A consumed record, borrowed from its [`Fetched`].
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

const RECORD_OVERHEAD_BYTES: u64 = 300;

impl Fetched {
    pub(super) fn new(messages: Vec<Message>, client: Arc<Client>) -> Self {
        let bytes = messages.iter().map(Message::size).sum();
        Self { messages, bytes, _client: client }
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
    pub fn items(&self) -> Items<'_> {
        Items(self.messages.iter())
    }

    /// Iterates over the records, skipping end-of-partition events.
    pub fn records(&self) -> impl Iterator<Item = SourceRecord<'_>> {
        self.items().filter_map(|item| match item {
            Item::Record(record) => Some(record),
            Item::EndOfPartition { .. } => None,
        })
    }

    /// Visits the items in order, and frees those that `keep` declines.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(Item<'_>) -> bool) {
        self.messages.retain(|message| keep(Item::of(message)));
        self.bytes = self.messages.iter().map(Message::size).sum();
    }
}

impl<'a> IntoIterator for &'a Fetched {
    type Item = Item<'a>;
    type IntoIter = Items<'a>;

    fn into_iter(self) -> Self::IntoIter {
        self.items()
    }
}

/// The items of a [`Fetched`].
#[derive(Clone, Debug)]
pub struct Items<'a>(slice::Iter<'a, Message>);

impl<'a> Iterator for Items<'a> {
    type Item = Item<'a>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(Item::of)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}
