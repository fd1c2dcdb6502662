//! Wraps librdkafka's produce and transaction calls.

use std::ffi::c_void;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rdkafka::types::RDKafkaErrorCode as Code;
use rdkafka_sys::rd_kafka_resp_err_t as Resp;
use rdkafka_sys::rd_kafka_vtype_t as Vtype;

use super::callbacks::callback_state;
use super::client::NativeClient;
use super::error::{CallError, code_error, take_error};
use super::message::OwnedHeaders;
use super::pointer::{ErrorBuffer, OwnedPointer, text_of};
use super::record::{ProducerHeaders, ProducerRecord};
use super::topic::NativeTopic;
use super::{lock, millis, sys};
use crate::fault::KafkaError;

/// Opaque value that marks records whose offset is recorded on delivery. Never dereferenced.
const MARK: *mut c_void = std::ptr::without_provenance_mut(1);
/// The opaque value of a record with the tag 0.
const FIRST_TAG: usize = 2;

/// Approximate memory that librdkafka uses for a queued record besides its key and value.
const RECORD_OVERHEAD_BYTES: u64 = 160;

/// Returns what a record of `size` bytes adds to [`NativeClient::queued_bytes`].
pub(crate) const fn queued_size(size: usize) -> u64 {
    size as u64 + RECORD_OVERHEAD_BYTES
}

/// librdkafka's offset of a record for which no broker has reported one.
const NO_OFFSET: i64 = -1001;

/// The first record whose delivery failed.
#[derive(Clone, Debug)]
pub(crate) struct FailedDelivery {
    pub(crate) topic: String,
    pub(crate) partition: u32,
    /// Bytes of key and value.
    pub(crate) size: usize,
    pub(crate) error: KafkaError,
}

impl FailedDelivery {
    /// Returns whether the record was only purged because the transaction failed.
    pub(crate) fn is_purged(&self) -> bool {
        matches!(self.error.code, Code::PurgeQueue | Code::PurgeInflight)
    }

    /// Returns the size of the largest record, if the brokers rejected its batch as too large.
    pub(crate) fn oversized(&self) -> Option<usize> {
        (self.error.code == Code::MessageSizeTooLarge).then_some(self.size)
    }

    /// Returns whether a later failure is more informative: a root cause supersedes a purge, and
    /// the largest record represents an oversized batch.
    fn is_superseded_by(&self, error: &KafkaError, size: usize) -> bool {
        let both_too_large =
            self.error.code == Code::MessageSizeTooLarge && error.code == Code::MessageSizeTooLarge;
        self.is_purged() || (both_too_large && self.size < size)
    }
}

impl NativeClient {
    pub(crate) fn init_transactions(&self, timeout: Duration) -> Result<(), CallError> {
        // SAFETY: the handle is live.
        let error = unsafe { sys::rd_kafka_init_transactions(self.ptr(), millis(timeout)) };
        // SAFETY: the caller of that function owns its error.
        unsafe { take_error(error) }
    }

    pub(crate) fn begin_transaction(&self) -> Result<(), CallError> {
        // SAFETY: the handle is live.
        let error = unsafe { sys::rd_kafka_begin_transaction(self.ptr()) };
        // SAFETY: the caller of that function owns its error.
        unsafe { take_error(error) }
    }

    pub(crate) fn commit_transaction(&self, timeout: Duration) -> Result<(), CallError> {
        // SAFETY: the handle is live.
        let error = unsafe { sys::rd_kafka_commit_transaction(self.ptr(), millis(timeout)) };
        // SAFETY: the caller of that function owns its error.
        unsafe { take_error(error) }
    }

    pub(crate) fn abort_transaction(&self, timeout: Duration) -> Result<(), CallError> {
        // SAFETY: the handle is live.
        let error = unsafe { sys::rd_kafka_abort_transaction(self.ptr(), millis(timeout)) };
        // SAFETY: the caller of that function owns its error.
        unsafe { take_error(error) }
    }

    /// Returns the error that failed the open transaction, if any. This probes with
    /// `begin_transaction`: during a transaction or a pending commit, librdkafka rejects that call
    /// without side effects and returns the underlying error if there is one.
    pub(crate) fn failed_transaction(&self) -> Option<CallError> {
        self.begin_transaction()
            .err()
            .filter(|rejection| !matches!(rejection.error.code, Code::State | Code::Conflict))
    }

    /// Returns the client's fatal error, if any. Fencing is reported this way.
    pub(crate) fn fatal(&self) -> Option<KafkaError> {
        let mut message = ErrorBuffer::new();
        // SAFETY: the handle is live, and the length matches the buffer.
        let code =
            unsafe { sys::rd_kafka_fatal_error(self.ptr(), message.ptr(), ErrorBuffer::BYTES) };
        if code == sys::RawCode::NO_ERROR {
            return None;
        }
        Some(KafkaError { code: Code::from(code), text: message.to_text() })
    }

    /// Offset of the last marked record that was delivered.
    pub(crate) fn marked_offset(&self) -> Option<i64> {
        Some(self.state.marked_offset.load(Ordering::Acquire)).filter(|offset| *offset >= 0)
    }

    /// Returns and forgets the offsets of the tagged records that were delivered.
    pub(crate) fn take_acknowledged(&self) -> Vec<(usize, Range<i64>)> {
        std::mem::take(&mut lock(&self.state.acknowledged))
    }

    /// Returns the memory of the records whose delivery has not been reported.
    pub(crate) fn queued_bytes(&self) -> u64 {
        self.state.queued_bytes.load(Ordering::Relaxed)
    }

    /// Returns the client's first failed delivery, which is never cleared.
    pub(crate) fn failed_delivery(&self) -> Option<FailedDelivery> {
        lock(&self.state.failed).clone()
    }
}

impl NativeTopic {
    /// Copies a record into the producer queue. If `marked`, its offset is recorded on delivery.
    pub(crate) fn produce(
        &self,
        record: &ProducerRecord<'_>,
        marked: bool,
    ) -> Result<(), CallError> {
        let partition = i32::try_from(record.partition)
            .map_err(|_| invalid("partition number is out of range"))?;
        let headers = native_headers(record.headers)?;

        let mut arguments = ProduceArguments::new();
        arguments.push(Vtype::RD_KAFKA_VTYPE_RKT, |slot| slot.rkt = self.ptr());
        arguments.push(Vtype::RD_KAFKA_VTYPE_PARTITION, |slot| slot.i32_ = partition);
        arguments.push(Vtype::RD_KAFKA_VTYPE_MSGFLAGS, |slot| slot.i = sys::RD_KAFKA_MSG_F_COPY);
        if let Some(value) = record.value {
            arguments.push(Vtype::RD_KAFKA_VTYPE_VALUE, |slot| slot.mem = memory(value));
        }
        if let Some(key) = record.key {
            arguments.push(Vtype::RD_KAFKA_VTYPE_KEY, |slot| slot.mem = memory(key));
        }
        if let Some(headers) = &headers {
            arguments.push(Vtype::RD_KAFKA_VTYPE_HEADERS, |slot| slot.headers = headers.ptr());
        }
        if let Some(timestamp) = record.timestamp {
            arguments.push(Vtype::RD_KAFKA_VTYPE_TIMESTAMP, |slot| slot.i64_ = timestamp);
        }
        if marked {
            arguments.push(Vtype::RD_KAFKA_VTYPE_OPAQUE, |slot| slot.ptr = MARK);
        } else if let Some(tag) = record.tag {
            arguments.push(Vtype::RD_KAFKA_VTYPE_OPAQUE, |slot| {
                slot.ptr = std::ptr::without_provenance_mut(FIRST_TAG + tag)
            });
        }

        // SAFETY: the first `count` arguments are set and their pointers are valid for the call.
        // With MSG_F_COPY, librdkafka retains only the headers.
        let error = unsafe {
            sys::rd_kafka_produceva(self.client.ptr(), arguments.items.as_ptr(), arguments.count)
        };
        // SAFETY: the caller of that function owns its error.
        let outcome = unsafe { take_error(error) };
        if outcome.is_ok() {
            // The queued message owns its headers.
            std::mem::forget(headers);
            let bytes = queued_size(record.size());
            self.client.state.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        outcome
    }
}

/// The arguments of one `rd_kafka_produceva`.
struct ProduceArguments {
    items: [sys::rd_kafka_vu_t; 8],
    count: usize,
}

impl ProduceArguments {
    fn new() -> Self {
        let empty = sys::rd_kafka_vu_t {
            vtype: Vtype::RD_KAFKA_VTYPE_END,
            u: sys::rd_kafka_vu_s__bindgen_ty_1 { i64_: 0 },
        };
        Self { items: [empty; 8], count: 0 }
    }

    fn push(&mut self, vtype: Vtype, set: impl FnOnce(&mut sys::rd_kafka_vu_s__bindgen_ty_1)) {
        if let Some(item) = self.items.get_mut(self.count) {
            item.vtype = vtype;
            set(&mut item.u);
            self.count += 1;
        }
    }
}

fn memory(bytes: &[u8]) -> sys::rd_kafka_vu_s__bindgen_ty_1__bindgen_ty_1 {
    sys::rd_kafka_vu_s__bindgen_ty_1__bindgen_ty_1 {
        ptr: bytes.as_ptr().cast_mut().cast::<c_void>(),
        size: bytes.len(),
    }
}

fn native_headers(headers: ProducerHeaders<'_>) -> Result<Option<OwnedHeaders>, CallError> {
    match headers {
        ProducerHeaders::None | ProducerHeaders::Pairs([]) => Ok(None),
        ProducerHeaders::Pairs(pairs) => headers_of_pairs(pairs).map(Some),
        ProducerHeaders::Of(list) => {
            list.own().map_err(|_| invalid("cannot decode the record's headers"))
        }
    }
}

fn headers_of_pairs(headers: &[(&str, Option<&[u8]>)]) -> Result<OwnedHeaders, CallError> {
    // SAFETY: the call takes no pointers.
    let list = unsafe { sys::rd_kafka_headers_new(headers.len()) };
    // SAFETY: the list is new.
    let list = unsafe { OwnedPointer::allocated(list, sys::rd_kafka_headers_destroy) };
    for (name, value) in headers {
        // SAFETY: the list is live; the name and value are copied using their actual lengths. No
        // slice is longer than `isize::MAX`.
        let code = unsafe {
            sys::rd_kafka_header_add(
                list.ptr(),
                name.as_ptr().cast(),
                name.len().cast_signed(),
                value.map_or(std::ptr::null(), <[u8]>::as_ptr).cast(),
                value.map_or(0, <[u8]>::len).cast_signed(),
            )
        };
        if code != Resp::RD_KAFKA_RESP_ERR_NO_ERROR {
            return Err(invalid("invalid record header"));
        }
    }
    Ok(list)
}

fn invalid(text: &str) -> CallError {
    CallError {
        error: KafkaError { code: Code::InvalidArgument, text: text.to_owned() },
        retriable: false,
        requires_abort: false,
    }
}

/// Records the first failed delivery and the offsets of marked and tagged records. Called during
/// polls and flushes.
///
/// A record that is reported as delivered without an offset counts as failed. If a broker rejects a
/// batch and accepts the next, librdkafka reports both as delivered, the first without offsets. A
/// broker can accept the second batch if it has no sequence number of the producer for the
/// partition. librdkafka sends the next batch early if a batch has fewer than five records.
pub(super) unsafe extern "C" fn on_delivery(
    _rk: *mut sys::rd_kafka_t,
    message: *const sys::rd_kafka_message_t,
    opaque: *mut c_void,
) {
    // SAFETY: librdkafka's message is live for the callback.
    let message = unsafe { &*message.cast::<sys::RawMessage>() };
    // SAFETY: `opaque` is the address given at installation.
    let state = unsafe { callback_state(opaque) };
    let size = message.len.saturating_add(message.key_len);
    state.queued_bytes.fetch_sub(queued_size(size), Ordering::Relaxed);

    let error = match message.err {
        sys::RawCode::NO_ERROR if message.offset == NO_OFFSET => KafkaError {
            code: Code::OutOfOrderSequenceNumber,
            text: "the broker acknowledged a batch without acknowledging an earlier one".to_owned(),
        },
        sys::RawCode::NO_ERROR => {
            if message._private == MARK {
                state.marked_offset.store(message.offset, Ordering::Release);
            } else if let Some(tag) = message._private.addr().checked_sub(FIRST_TAG) {
                let acknowledged = &mut *lock(&state.acknowledged);
                match acknowledged.last_mut() {
                    Some((last, offsets)) if (*last, offsets.end) == (tag, message.offset) => {
                        offsets.end += 1
                    }
                    _ => acknowledged.push((tag, message.offset..message.offset + 1)),
                }
            }
            return;
        }
        code => code_error(code),
    };

    let mut failed = lock(&state.failed);
    if failed.as_ref().is_none_or(|first| first.is_superseded_by(&error, size)) {
        // SAFETY: a delivery report always carries its topic.
        let name = unsafe { sys::rd_kafka_topic_name(message.rkt) };
        // SAFETY: the name lives as long as the topic.
        let topic = unsafe { text_of(name) };
        let partition = u32::try_from(message.partition).unwrap_or(u32::MAX);
        *failed = Some(FailedDelivery { topic, partition, size, error });
    }
}
