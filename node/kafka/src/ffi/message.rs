//! A message from librdkafka's consumer: a record, an error or an end-of-partition event.

use std::cell::Cell;
use std::ffi::{c_char, c_void};
use std::ptr;
use std::sync::Arc;

use rdkafka::types::RDKafkaErrorCode as Code;
use rdkafka_sys::{rd_kafka_resp_err_t as Resp, rd_kafka_timestamp_type_t as Kind};
use tidewire_delivery::record_batch::{RecordHeader, RecordHeaders};

use super::client::NativeClient;
use super::error::code_error;
use super::pointer::{BorrowedPointer, OwnedPointer};
use super::record::Timestamp;
use super::sys;
use crate::fault::KafkaError;

/// An owned librdkafka message, freed on drop.
#[derive(Debug)]
pub(crate) struct NativeMessage {
    // Declared first so that the message is dropped before its client.
    native: OwnedPointer<sys::rd_kafka_message_t>,
    _client: Arc<NativeClient>,
    /// Index of the message's partition, assigned by the owner of the queue.
    pub(crate) slot: u32,
    /// Whether references into the header list have been handed out.
    headers_borrowed: Cell<bool>,
}

// SAFETY: a dequeued message has a single owner, and its shared buffers and topics are atomically
// reference-counted. It is not `Sync` because headers are parsed lazily.
unsafe impl Send for NativeMessage {}

impl NativeMessage {
    /// Takes ownership of a message. Returns `None` for null.
    ///
    /// # Safety
    ///
    /// `native` must be null, or come from a queue of `client` and have no other owner.
    pub(super) unsafe fn own(
        native: *mut sys::rd_kafka_message_t,
        client: &Arc<NativeClient>,
    ) -> Option<Self> {
        // SAFETY: guaranteed by the caller; the message keeps its client alive.
        let native = unsafe { OwnedPointer::new(native, sys::rd_kafka_message_destroy) }?;
        Some(Self {
            native,
            _client: Arc::clone(client),
            slot: 0,
            headers_borrowed: Cell::new(false),
        })
    }

    fn raw(&self) -> &sys::RawMessage {
        // SAFETY: `self` owns the message, and `RawMessage` has its layout.
        unsafe { &*self.native.ptr().cast() }
    }

    /// Returns the event or error code, or `None` for a record.
    pub(crate) fn event_code(&self) -> Option<Code> {
        match self.raw().err {
            sys::RawCode::NO_ERROR => None,
            code => Some(Code::from(code)),
        }
    }

    /// Converts an error event to an error with librdkafka's message text.
    pub(crate) fn error(&self, code: Code) -> KafkaError {
        let text = self.value().map(String::from_utf8_lossy).unwrap_or_default();
        let text = text.trim_end_matches('\0');
        let text = if text.is_empty() { code_error(self.raw().err).text } else { text.to_owned() };
        KafkaError { code, text }
    }

    pub(crate) fn offset(&self) -> i64 {
        self.raw().offset
    }

    pub(crate) fn partition(&self) -> i32 {
        self.raw().partition
    }

    /// Returns the index assigned to the message's topic, if any.
    pub(crate) fn topic_index(&self) -> Option<usize> {
        let topic = self.raw().rkt;
        if topic.is_null() {
            return None;
        }
        // SAFETY: the topic lives as long as the message.
        let opaque = unsafe { sys::rd_kafka_topic_opaque(topic) };
        opaque.addr().checked_sub(1)
    }

    pub(crate) fn key(&self) -> Option<&[u8]> {
        // SAFETY: the key lives as long as the message.
        unsafe { bytes(self.raw().key, self.raw().key_len) }
    }

    pub(crate) fn value(&self) -> Option<&[u8]> {
        // SAFETY: the value lives as long as the message.
        unsafe { bytes(self.raw().payload, self.raw().len) }
    }

    /// Returns the size of the key and value, or 0 for an event.
    pub(crate) fn size(&self) -> usize {
        match self.event_code() {
            Some(_) => 0,
            None => self.key().map_or(0, <[u8]>::len) + self.value().map_or(0, <[u8]>::len),
        }
    }

    fn has_headers(&self) -> bool {
        !self.headers_ptr().is_null()
    }

    /// Returns the header list, which from now on stays attached to the message.
    fn borrow_headers(&self) -> Option<HeadersRef<'_>> {
        self.headers_borrowed.set(true);
        // SAFETY: the message owns the list, and the flag keeps `HeaderList::own` from taking it.
        unsafe { BorrowedPointer::new(self.headers_ptr()) }
    }

    /// Parses the headers, unless that has happened. Returns null if there are none.
    fn headers_ptr(&self) -> *const sys::rd_kafka_headers_t {
        let mut list = ptr::null_mut();
        // SAFETY: the message is live and keeps ownership of the list.
        let code = unsafe { sys::rd_kafka_message_headers(self.native.ptr(), &raw mut list) };
        if code == Resp::RD_KAFKA_RESP_ERR_NO_ERROR { list } else { ptr::null() }
    }

    pub(crate) fn leader_epoch(&self) -> Option<i32> {
        // SAFETY: a live message of a consumer.
        let epoch = unsafe { sys::rd_kafka_message_leader_epoch(self.native.ptr()) };
        (epoch >= 0).then_some(epoch)
    }

    pub(crate) fn timestamp(&self) -> Timestamp {
        let mut kind = Kind::RD_KAFKA_TIMESTAMP_NOT_AVAILABLE;
        // SAFETY: a live message of a consumer.
        let millis = unsafe { sys::rd_kafka_message_timestamp(self.native.ptr(), &raw mut kind) };
        match kind {
            Kind::RD_KAFKA_TIMESTAMP_NOT_AVAILABLE => Timestamp::None,
            Kind::RD_KAFKA_TIMESTAMP_CREATE_TIME if millis == -1 => Timestamp::None,
            Kind::RD_KAFKA_TIMESTAMP_CREATE_TIME => Timestamp::Create(millis),
            Kind::RD_KAFKA_TIMESTAMP_LOG_APPEND_TIME => Timestamp::LogAppend(millis),
        }
    }
}

/// Borrows a key or value. Returns `None` for null, which differs from an empty one.
///
/// # Safety
///
/// `start` must be null, or point to `length` bytes that stay valid and unchanged for `'a`.
unsafe fn bytes<'a>(start: *const c_void, length: usize) -> Option<&'a [u8]> {
    // SAFETY: guaranteed by the caller.
    (!start.is_null()).then(|| unsafe { std::slice::from_raw_parts(start.cast::<u8>(), length) })
}

type HeadersRef<'a> = BorrowedPointer<'a, sys::rd_kafka_headers_t>;
/// Headers that no message owns.
pub(super) type OwnedHeaders = OwnedPointer<sys::rd_kafka_headers_t>;

/// The unmodified headers of a consumed record, in order. They are parsed on first access.
#[derive(Clone, Copy, Debug)]
pub struct HeaderList<'a> {
    /// The librdkafka message that holds the headers, or `None` if they are in `encoded`.
    message: Option<&'a NativeMessage>,
    encoded: RecordHeaders<'a>,
}

impl<'a> From<RecordHeaders<'a>> for HeaderList<'a> {
    fn from(encoded: RecordHeaders<'a>) -> Self {
        Self { message: None, encoded }
    }
}

impl<'a> HeaderList<'a> {
    pub(crate) fn of(message: &'a NativeMessage) -> Self {
        Self { message: Some(message), encoded: RecordHeaders::default() }
    }

    /// Returns whether the record has no headers.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.message.is_some_and(NativeMessage::has_headers)
            && self.encoded.iter().next().is_none()
    }

    /// Iterates over header names and values. Names may repeat and values may be null. librdkafka
    /// truncates a name at its first NUL byte here, but [`crate::ProducerHeaders::Of`] forwards it
    /// in full.
    pub fn iter(&self) -> impl Iterator<Item = RecordHeader<'a>> + Clone + use<'a> {
        let list = self.message.and_then(NativeMessage::borrow_headers);
        (0..).map_while(move |index| header(list?, index)).chain(self.encoded.iter())
    }

    /// Returns a header list owned by the caller, or `None` if there are no headers. This can be
    /// called repeatedly because the message keeps the raw header bytes.
    pub(super) fn own(&self) -> Result<Option<OwnedHeaders>, Code> {
        let message = self.message.ok_or(Code::NotImplemented)?;
        if message.headers_borrowed.get() {
            // References into the message's own list may still exist.
            return Ok(message.borrow_headers().map(copy_headers));
        }
        let mut list = ptr::null_mut();
        // SAFETY: the message is live and not shared between threads, and no references into its
        // list exist.
        let code =
            unsafe { sys::rd_kafka_message_detach_headers(message.native.ptr(), &raw mut list) };
        match code {
            Resp::RD_KAFKA_RESP_ERR_NO_ERROR => {
                // SAFETY: a detached list has no other owner.
                Ok(unsafe { OwnedPointer::new(list, sys::rd_kafka_headers_destroy) })
            }
            Resp::RD_KAFKA_RESP_ERR__NOENT => Ok(None),
            code => Err(Code::from(code)),
        }
    }
}

fn copy_headers(list: HeadersRef<'_>) -> OwnedHeaders {
    // SAFETY: the list is valid.
    let copy = unsafe { sys::rd_kafka_headers_copy(list.ptr()) };
    // SAFETY: the copy is new.
    unsafe { OwnedPointer::allocated(copy, sys::rd_kafka_headers_destroy) }
}

fn header(list: HeadersRef<'_>, index: usize) -> Option<RecordHeader<'_>> {
    let mut name: *const c_char = ptr::null();
    let mut value: *const c_void = ptr::null();
    let mut size = 0;
    // SAFETY: the list is live, and the three out-pointers refer to locals.
    let code = unsafe {
        sys::rd_kafka_header_get_all(
            list.ptr(),
            index,
            &raw mut name,
            &raw mut value,
            &raw mut size,
        )
    };
    if code != Resp::RD_KAFKA_RESP_ERR_NO_ERROR {
        return None;
    }
    // SAFETY: the name is NUL-terminated and lives as long as the list.
    let name = unsafe { std::ffi::CStr::from_ptr(name) }.to_bytes();
    // SAFETY: the value lives as long as the list.
    Some((name, unsafe { bytes(value, size) }))
}
