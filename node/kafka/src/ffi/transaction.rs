//! Wraps librdkafka's produce and transaction calls.

use std::ffi::{c_char, c_void};
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rdkafka::types::RDKafkaErrorCode as Code;
use rdkafka_sys::rd_kafka_resp_err_t as Resp;
use rdkafka_sys::rd_kafka_vtype_t as Vtype;

use super::callbacks::callback_state;
use super::client::NativeClient;
use super::record::{self, ProducerRecord};
use super::topic::NativeTopic;
use super::{lock, millis, sys, text_from, text_of};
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

/// The error of a transactional call, with librdkafka's classification.
#[derive(Clone, Debug)]
pub(crate) struct CallError {
    pub(crate) error: KafkaError,
    /// The call can be retried.
    pub(crate) retriable: bool,
    /// The transaction can only be aborted.
    pub(crate) requires_abort: bool,
}

impl NativeClient {
    pub(crate) fn init_transactions(&self, timeout: Duration) -> Result<(), CallError> {
        // SAFETY: the handle is live; `check` takes ownership of any error.
        check(unsafe { sys::rd_kafka_init_transactions(self.ptr(), millis(timeout)) })
    }

    pub(crate) fn begin_transaction(&self) -> Result<(), CallError> {
        // SAFETY: as above.
        check(unsafe { sys::rd_kafka_begin_transaction(self.ptr()) })
    }

    pub(crate) fn commit_transaction(&self, timeout: Duration) -> Result<(), CallError> {
        // SAFETY: as above.
        check(unsafe { sys::rd_kafka_commit_transaction(self.ptr(), millis(timeout)) })
    }

    pub(crate) fn abort_transaction(&self, timeout: Duration) -> Result<(), CallError> {
        // SAFETY: as above.
        check(unsafe { sys::rd_kafka_abort_transaction(self.ptr(), millis(timeout)) })
    }

    /// Returns the error that failed the open transaction, if any. This probes with
    /// `begin_transaction`: during a transaction or a pending commit, librdkafka rejects that call
    /// without side effects and returns the underlying error if there is one.
    pub(crate) fn failed_transaction(&self) -> Option<CallError> {
        let is_expected = |code| matches!(code, Code::State | Code::Conflict);
        self.begin_transaction().err().filter(|rejection| !is_expected(rejection.error.code))
    }

    /// Returns the client's fatal error, if any. Fencing is reported this way.
    pub(crate) fn fatal(&self) -> Option<KafkaError> {
        let mut message = [0 as c_char; 512];
        // SAFETY: the handle is live, and the length matches the buffer.
        let code =
            unsafe { sys::rd_kafka_fatal_error(self.ptr(), message.as_mut_ptr(), message.len()) };
        if code == sys::RawCode::NO_ERROR {
            return None;
        }
        // SAFETY: librdkafka NUL-terminates the text within the buffer.
        let text = unsafe { text_of(message.as_ptr()) };
        Some(KafkaError { code: Code::from(code), text })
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
        let headers = Headers::new(record.headers)?;

        let mut arguments = Arguments::new();
        arguments.push(Vtype::RD_KAFKA_VTYPE_RKT, |u| u.rkt = self.ptr());
        arguments.push(Vtype::RD_KAFKA_VTYPE_PARTITION, |u| u.i32_ = partition);
        arguments.push(Vtype::RD_KAFKA_VTYPE_MSGFLAGS, |u| u.i = sys::RD_KAFKA_MSG_F_COPY);
        if let Some(value) = record.value {
            arguments.push(Vtype::RD_KAFKA_VTYPE_VALUE, |u| u.mem = memory(value));
        }
        if let Some(key) = record.key {
            arguments.push(Vtype::RD_KAFKA_VTYPE_KEY, |u| u.mem = memory(key));
        }
        if let Some(headers) = &headers {
            arguments.push(Vtype::RD_KAFKA_VTYPE_HEADERS, |u| u.headers = headers.0.as_ptr());
        }
        if let Some(timestamp) = record.timestamp {
            arguments.push(Vtype::RD_KAFKA_VTYPE_TIMESTAMP, |u| u.i64_ = timestamp);
        }
        if marked {
            arguments.push(Vtype::RD_KAFKA_VTYPE_OPAQUE, |u| u.ptr = MARK);
        } else if let Some(tag) = record.tag {
            arguments.push(Vtype::RD_KAFKA_VTYPE_OPAQUE, |u| {
                u.ptr = std::ptr::without_provenance_mut(FIRST_TAG + tag)
            });
        }

        // SAFETY: the first `count` arguments are set and their pointers are valid for the call.
        // With MSG_F_COPY, librdkafka retains only the headers.
        let outcome = check(unsafe {
            sys::rd_kafka_produceva(self.client.ptr(), arguments.items.as_ptr(), arguments.count)
        });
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
struct Arguments {
    items: [sys::rd_kafka_vu_t; 8],
    count: usize,
}

impl Arguments {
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

/// Headers that no message owns yet.
struct Headers(NonNull<sys::rd_kafka_headers_t>);

impl Headers {
    fn new(headers: record::ProducerHeaders<'_>) -> Result<Option<Self>, CallError> {
        match headers {
            record::ProducerHeaders::None | record::ProducerHeaders::Pairs([]) => Ok(None),
            record::ProducerHeaders::Pairs(pairs) => Self::of_pairs(pairs).map(Some),
            record::ProducerHeaders::Of(list) => {
                let own = list.own().map_err(|_| invalid("cannot decode the record's headers"))?;
                Ok(own.map(Self))
            }
        }
    }

    fn of_pairs(headers: &[(&str, Option<&[u8]>)]) -> Result<Self, CallError> {
        // SAFETY: the call takes no pointers.
        let native = unsafe { sys::rd_kafka_headers_new(headers.len()) };
        let list =
            Self(NonNull::new(native).ok_or_else(|| invalid("cannot allocate record headers"))?);
        for (name, value) in headers {
            let too_large = |_| invalid("record header is too large");
            let name_size = isize::try_from(name.len()).map_err(too_large)?;
            let value_size = isize::try_from(value.map_or(0, <[u8]>::len)).map_err(too_large)?;
            // SAFETY: the list is live; the name and value are copied using their actual lengths.
            let code = unsafe {
                sys::rd_kafka_header_add(
                    list.0.as_ptr(),
                    name.as_ptr().cast(),
                    name_size,
                    value.map_or(std::ptr::null(), <[u8]>::as_ptr).cast(),
                    value_size,
                )
            };
            if code != Resp::RD_KAFKA_RESP_ERR_NO_ERROR {
                return Err(invalid("invalid record header"));
            }
        }
        Ok(list)
    }
}

impl Drop for Headers {
    fn drop(&mut self) {
        // SAFETY: no message owns the list; `produce` forgets it when one does.
        unsafe { sys::rd_kafka_headers_destroy(self.0.as_ptr()) };
    }
}

fn invalid(text: &str) -> CallError {
    CallError {
        error: KafkaError { code: Code::InvalidArgument, text: text.to_owned() },
        retriable: false,
        requires_abort: false,
    }
}

/// Converts and frees an error object. Null means success.
pub(super) fn check(error: *mut sys::rd_kafka_error_t) -> Result<(), CallError> {
    if error.is_null() {
        return Ok(());
    }
    // SAFETY: the error is live and owned by this function.
    let code = Code::from(unsafe { sys::rd_kafka_error_code(error) });
    // SAFETY: as above.
    let text = unsafe { text_from(sys::rd_kafka_error_string, error) };
    // SAFETY: as above.
    let retriable = unsafe { sys::rd_kafka_error_is_retriable(error) } != 0;
    // SAFETY: as above.
    let requires_abort = unsafe { sys::rd_kafka_error_txn_requires_abort(error) } != 0;
    // SAFETY: the pointer is owned here and is not used again.
    unsafe { sys::rd_kafka_error_destroy(error) };
    Err(CallError { error: KafkaError { code, text }, retriable, requires_abort })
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
        code => super::code_error(code),
    };

    let mut failed = lock(&state.failed);
    if failed.as_ref().is_none_or(|first| first.is_superseded_by(&error, size)) {
        // SAFETY: a delivery report always carries its topic.
        let topic = unsafe { text_from(sys::rd_kafka_topic_name, message.rkt) };
        let partition = u32::try_from(message.partition).unwrap_or(u32::MAX);
        *failed = Some(FailedDelivery { topic, partition, size, error });
    }
}
