//! Record, header and timestamp types shared by the producers and the consumer.

use tidewire_shared::documents::spec::Compression;

use super::HeaderList;

/// A record to produce. The producer copies all of its data.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProducerRecord<'a> {
    /// The target partition.
    pub partition: u32,
    /// The key. A null key differs from an empty one.
    pub key: Option<&'a [u8]>,
    /// The value, or `None` for a tombstone.
    pub value: Option<&'a [u8]>,
    /// The headers, in order.
    pub headers: ProducerHeaders<'a>,
    /// Milliseconds since the Unix epoch, possibly negative. `None` is written as the current
    /// time, and librdkafka treats 0 likewise. -1, Kafka's "no timestamp", is preserved.
    pub timestamp: Option<i64>,
    /// A number under which [`crate::QueueStatus::take_acknowledged`] reports the record's offset.
    pub tag: Option<usize>,
    /// A codec to use instead of the topic's. librdkafka keeps the codec of a topic's first record.
    /// The batch path gives each batch the codec of its last compressed record.
    pub compression: Option<Compression>,
}

impl ProducerRecord<'_> {
    /// Returns the combined size of the key and value in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.key.map_or(0, <[u8]>::len).saturating_add(self.value.map_or(0, <[u8]>::len))
    }
}

/// The headers of a record.
#[derive(Clone, Copy, Debug, Default)]
pub enum ProducerHeaders<'a> {
    /// No headers.
    #[default]
    None,
    /// Names and values, which may be null.
    Pairs(&'a [(&'a str, Option<&'a [u8]>)]),
    /// The unmodified headers of a consumed record, including repeated names and null values.
    Of(HeaderList<'a>),
}

impl ProducerHeaders<'_> {
    /// Estimates the memory that librdkafka allocates for `Pairs`. The headers of a consumed record
    /// count as zero, because parsing them is slow.
    pub(crate) fn memory(&self) -> u64 {
        const LIST_BYTES: usize = 112;
        const HEADER_BYTES: usize = 56;
        let Self::Pairs(pairs @ [_, ..]) = self else { return 0 };
        let sizes = pairs
            .iter()
            .map(|(name, value)| HEADER_BYTES + name.len() + value.map_or(0, <[u8]>::len));
        (LIST_BYTES + sizes.sum::<usize>()) as u64
    }
}

/// The timestamp of a consumed record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timestamp {
    /// The timestamp is -1, or the message format predates timestamps.
    None,
    /// `CreateTime`, in milliseconds since the Unix epoch.
    Create(i64),
    /// `LogAppendTime`, in milliseconds since the Unix epoch.
    LogAppend(i64),
}

impl Timestamp {
    /// Returns the timestamp in milliseconds, or -1 if there is none.
    #[must_use]
    pub fn millis(self) -> i64 {
        match self {
            Self::None => -1,
            Self::Create(millis) | Self::LogAppend(millis) => millis,
        }
    }
}
