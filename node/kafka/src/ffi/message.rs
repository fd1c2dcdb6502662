//! A message from librdkafka's consumer: a record, an error or an end-of-partition event.

use std::cell::Cell;
use std::ffi::{c_char, c_void};
use std::ptr::{self, NonNull};

use rdkafka::types::RDKafkaErrorCode as Code;
use rdkafka_sys::{rd_kafka_resp_err_t as Resp, rd_kafka_timestamp_type_t as Kind};
use tidewire_delivery::record_batch::{RecordHeader, RecordHeaders};

use super::record::Timestamp;
use super::sys;
use crate::fault::KafkaError;

/// An owned librdkafka message, freed on drop. The client must outlive it.
#[derive(Debug)]
pub(crate) struct NativeMessage {
    native: NonNull<sys::rd_kafka_message_t>,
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
    /// `native` must be null, or come from a consumer queue and have no other owner.
    pub(super) unsafe fn own(native: *mut sys::rd_kafka_message_t) -> Option<Self> {
        let native = NonNull::new(native)?;
        Some(Self { native, slot: 0, headers_borrowed: Cell::new(false) })
    }

    fn raw(&self) -> &sys::RawMessage {
        // SAFETY: `self` owns the message until it is dropped.
        unsafe { self.native.cast().as_ref() }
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
        let text =
            if text.is_empty() { super::code_error(self.raw().err).text } else { text.to_owned() };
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
        bytes(self.raw().key, self.raw().key_len)
    }

    pub(crate) fn value(&self) -> Option<&[u8]> {
        bytes(self.raw().payload, self.raw().len)
    }

    /// Returns the size of the key and value, or 0 for an event.
    pub(crate) fn size(&self) -> usize {
        match self.event_code() {
            Some(_) => 0,
            None => self.key().map_or(0, <[u8]>::len) + self.value().map_or(0, <[u8]>::len),
        }
    }

    pub(crate) fn leader_epoch(&self) -> Option<i32> {
        // SAFETY: a live message of a consumer.
        let epoch = unsafe { sys::rd_kafka_message_leader_epoch(self.native.as_ptr()) };
        (epoch >= 0).then_some(epoch)
    }

    pub(crate) fn timestamp(&self) -> Timestamp {
        let mut kind = Kind::RD_KAFKA_TIMESTAMP_NOT_AVAILABLE;
        // SAFETY: a live message of a consumer.
        let millis =
            unsafe { sys::rd_kafka_message_timestamp(self.native.as_ptr(), &raw mut kind) };
        match kind {
            Kind::RD_KAFKA_TIMESTAMP_NOT_AVAILABLE => Timestamp::None,
            Kind::RD_KAFKA_TIMESTAMP_CREATE_TIME if millis == -1 => Timestamp::None,
            Kind::RD_KAFKA_TIMESTAMP_CREATE_TIME => Timestamp::Create(millis),
            Kind::RD_KAFKA_TIMESTAMP_LOG_APPEND_TIME => Timestamp::LogAppend(millis),
        }
    }
}

impl Drop for NativeMessage {
    fn drop(&mut self) {
        // SAFETY: the pointer is owned here and is not used again.
        unsafe { sys::rd_kafka_message_destroy(self.native.as_ptr()) };
    }
}

fn bytes<'a>(start: *mut c_void, length: usize) -> Option<&'a [u8]> {
    if start.is_null() {
        return None;
    }
    // SAFETY: librdkafka provides the pointer and length, and the memory lives as long as the
    // message. Callers bound `'a` by their borrow of the message.
    Some(unsafe { std::slice::from_raw_parts(start.cast::<u8>(), length) })
}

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
        self.native().is_none() && self.encoded.iter().next().is_none()
    }

    /// Iterates over header names and values. Names may repeat and values may be null. librdkafka
    /// truncates a name at its first NUL byte here, but [`crate::ProducerHeaders::Of`] forwards it
    /// in full.
    pub fn iter(&self) -> impl Iterator<Item = RecordHeader<'a>> + Clone + use<'a> {
        self.message.inspect(|message| message.headers_borrowed.set(true));
        let list = self.native();
        (0..).map_while(move |index| header(list?, index)).chain(self.encoded.iter())
    }

    fn native(&self) -> Option<NonNull<sys::rd_kafka_headers_t>> {
        let mut list = ptr::null_mut();
        // SAFETY: the message is live and keeps ownership of the list.
        let code =
            unsafe { sys::rd_kafka_message_headers(self.message?.native.as_ptr(), &raw mut list) };
        if code == Resp::RD_KAFKA_RESP_ERR_NO_ERROR { NonNull::new(list) } else { None }
    }

    /// Returns a header list owned by the caller, or `None` if there are no headers. This can be
    /// called repeatedly because the message keeps the raw header bytes.
    pub(super) fn own(&self) -> Result<Option<NonNull<sys::rd_kafka_headers_t>>, Code> {
        let message = self.message.ok_or(Code::NotImplemented)?;
        if message.headers_borrowed.get() {
            // References into the message's own list may still exist, so copy it.
            // SAFETY: the list is live, and the caller owns the copy.
            let copy = |list: NonNull<_>| unsafe { sys::rd_kafka_headers_copy(list.as_ptr()) };
            return Ok(self.native().map(copy).and_then(NonNull::new));
        }
        let mut list = ptr::null_mut();
        // SAFETY: the message is live and not shared between threads, and no references into its
        // list exist. The caller takes ownership of the list.
        let code =
            unsafe { sys::rd_kafka_message_detach_headers(message.native.as_ptr(), &raw mut list) };
        match code {
            Resp::RD_KAFKA_RESP_ERR_NO_ERROR => Ok(NonNull::new(list)),
            Resp::RD_KAFKA_RESP_ERR__NOENT => Ok(None),
            code => Err(Code::from(code)),
        }
    }
}

/// Returns one header of a borrowed list, which must stay attached to its message for `'a`.
fn header<'a>(
    list: NonNull<sys::rd_kafka_headers_t>,
    index: usize,
) -> Option<(&'a [u8], Option<&'a [u8]>)> {
    let mut name: *const c_char = ptr::null();
    let mut value: *const c_void = ptr::null();
    let mut size = 0;
    // SAFETY: the list is live, and the three out-pointers refer to locals.
    let code = unsafe {
        sys::rd_kafka_header_get_all(
            list.as_ptr(),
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
    Some((name, bytes(value.cast_mut(), size)))
}
