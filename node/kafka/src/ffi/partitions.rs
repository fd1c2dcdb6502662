//! Wraps the topic-partition list used in librdkafka requests and responses.

use super::accessors::PartitionListRef;
use super::error::code_error;
use super::pointer::{BorrowedPointer, OwnedPointer, array, text_of};
use super::{c_string, sys};
use crate::fault::KafkaError;

/// The timestamps that stand for the start and the end of a partition in a ListOffsets request.
pub(crate) const EARLIEST: i64 = -2;
pub(crate) const LATEST: i64 = -1;

/// An owned topic-partition list.
#[derive(Debug)]
pub(crate) struct PartitionList(OwnedPointer<sys::rd_kafka_topic_partition_list_t>);

impl PartitionList {
    pub(crate) fn with_capacity(count: usize) -> Self {
        let count = i32::try_from(count).unwrap_or(i32::MAX);
        // SAFETY: the call takes no pointers and aborts if allocation fails.
        let native = unsafe { sys::rd_kafka_topic_partition_list_new(count) };
        // SAFETY: the list is new.
        Self(unsafe { OwnedPointer::allocated(native, sys::rd_kafka_topic_partition_list_destroy) })
    }

    pub(super) fn ptr(&self) -> *mut sys::rd_kafka_topic_partition_list_t {
        self.0.ptr()
    }

    /// Adds a partition with an offset, and the leader epoch of the record before it.
    pub(crate) fn push(
        &mut self,
        topic: &str,
        partition: i32,
        offset: i64,
        leader_epoch: Option<i32>,
    ) -> Result<(), KafkaError> {
        let element = self.add(topic, partition, offset)?;
        if let Some(epoch) = leader_epoch {
            // SAFETY: the element is live.
            unsafe { sys::rd_kafka_topic_partition_set_leader_epoch(element, epoch) };
        }
        Ok(())
    }

    /// Adds a partition with an offset and its commit metadata.
    pub(crate) fn push_with_metadata(
        &mut self,
        topic: &str,
        partition: i32,
        offset: i64,
        metadata: &str,
    ) -> Result<(), KafkaError> {
        let element = self.add(topic, partition, offset)?;
        // SAFETY: librdkafka frees an element's metadata, so the metadata must come from
        // librdkafka's allocator. That allocator aborts if allocation fails.
        let copy = unsafe { sys::rd_kafka_mem_malloc(std::ptr::null_mut(), metadata.len().max(1)) };
        // SAFETY: the destination is newly allocated and large enough.
        unsafe {
            std::ptr::copy_nonoverlapping(metadata.as_ptr(), copy.cast::<u8>(), metadata.len())
        };
        element.metadata = copy;
        element.metadata_size = metadata.len();
        Ok(())
    }

    fn add(
        &mut self,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> Result<&mut sys::rd_kafka_topic_partition_t, KafkaError> {
        let topic = c_string(topic)?;
        // SAFETY: list and name are live; the name is copied; the result is never null.
        let element = unsafe {
            sys::rd_kafka_topic_partition_list_add(self.ptr(), topic.as_ptr(), partition)
        };
        // SAFETY: the element is valid until the next insertion, which the mutable borrow prevents.
        let element = unsafe { &mut *element };
        element.offset = offset;
        Ok(element)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = PartitionListEntry<'_>> {
        entries(self.0.borrow())
    }
}

pub(super) fn entries(list: PartitionListRef<'_>) -> impl Iterator<Item = PartitionListEntry<'_>> {
    // SAFETY: the list is valid.
    let list = unsafe { &*list.ptr() };
    // SAFETY: the elements live as long as the list, and `RawTopicPartition` has their layout.
    unsafe { array(list.elems.cast::<sys::RawTopicPartition>(), list.cnt) }
        .iter()
        .map(PartitionListEntry)
}

/// One partition of a list.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartitionListEntry<'a>(&'a sys::RawTopicPartition);

impl<'a> PartitionListEntry<'a> {
    pub(super) fn of(element: BorrowedPointer<'a, sys::RawTopicPartition>) -> Self {
        // SAFETY: the element is valid for `'a`.
        Self(unsafe { &*element.ptr() })
    }

    pub(crate) fn topic(&self) -> String {
        // SAFETY: the name lives as long as its element.
        unsafe { text_of(self.0.topic) }
    }

    pub(crate) fn partition(&self) -> i32 {
        self.0.partition
    }

    pub(crate) fn offset(&self) -> i64 {
        self.0.offset
    }

    /// Returns the metadata committed with the offset.
    pub(crate) fn metadata(&self) -> String {
        // SAFETY: the metadata lives as long as its element.
        let metadata = unsafe { array(self.0.metadata.cast::<u8>(), self.0.metadata_size) };
        String::from_utf8_lossy(metadata).into_owned()
    }

    pub(crate) fn error(&self) -> Option<KafkaError> {
        (self.0.err != sys::RawCode::NO_ERROR).then(|| code_error(self.0.err))
    }
}
