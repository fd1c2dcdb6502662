//! Building blocks of an admin request: options, result queue and result event.

use std::ptr::NonNull;
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;

use super::client::NativeClient;
use super::{array, code_error, millis, sys, text_from, text_of};
use crate::config::IsolationLevel;
use crate::fault::KafkaError;

/// How often an unanswered request refreshes the metadata, once the client has seen a broker error.
///
/// librdkafka sends admin requests to the controller named in the last metadata response, which
/// under KRaft is a random broker. If that broker stops, they wait for it until the next refresh.
const CONTROLLER_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Options of one request.
pub(super) struct RequestOptions(*mut sys::rd_kafka_AdminOptions_t);

impl RequestOptions {
    pub(super) fn new(
        client: &NativeClient,
        operation: sys::rd_kafka_admin_op_t,
        timeout: Duration,
    ) -> Self {
        // SAFETY: the handle is live; the result is null only for an unknown operation.
        let options = Self(unsafe { sys::rd_kafka_AdminOptions_new(client.ptr(), operation) });
        // SAFETY: the options are live; no error text is written to a null buffer. An out-of-range
        // timeout keeps the default, and `ResponseQueue::wait` has its own deadline.
        unsafe {
            sys::rd_kafka_AdminOptions_set_request_timeout(
                options.0,
                millis(timeout),
                std::ptr::null_mut(),
                0,
            )
        };
        // SAFETY: as above. Requests that do not support this option are unaffected.
        unsafe {
            sys::rd_kafka_AdminOptions_set_operation_timeout(
                options.0,
                millis(timeout),
                std::ptr::null_mut(),
                0,
            )
        };
        options
    }

    pub(super) fn ptr(&self) -> *const sys::rd_kafka_AdminOptions_t {
        self.0
    }

    pub(super) fn include_operations(&self) {
        // SAFETY: the options are live.
        discard_error(unsafe {
            sys::rd_kafka_AdminOptions_set_include_authorized_operations(self.0, 1)
        });
    }

    /// Asks the brokers to validate the request without applying it.
    pub(super) fn set_validate_only(&self) {
        // SAFETY: the options are live; no error text is written to a null buffer. Only requests
        // that support this option set it.
        unsafe {
            sys::rd_kafka_AdminOptions_set_validate_only(self.0, 1, std::ptr::null_mut(), 0);
        }
    }

    pub(super) fn set_isolation(&self, isolation: IsolationLevel) {
        let level = match isolation {
            IsolationLevel::Committed => {
                sys::rd_kafka_IsolationLevel_t::RD_KAFKA_ISOLATION_LEVEL_READ_COMMITTED
            }
            IsolationLevel::Uncommitted => {
                sys::rd_kafka_IsolationLevel_t::RD_KAFKA_ISOLATION_LEVEL_READ_UNCOMMITTED
            }
        };
        // SAFETY: the options are live.
        discard_error(unsafe { sys::rd_kafka_AdminOptions_set_isolation_level(self.0, level) });
    }
}

/// Frees the error returned for an option that does not apply.
fn discard_error(error: *mut sys::rd_kafka_error_t) {
    if !error.is_null() {
        // SAFETY: this function owns the error, which is not used again.
        unsafe { sys::rd_kafka_error_destroy(error) };
    }
}

impl Drop for RequestOptions {
    fn drop(&mut self) {
        // SAFETY: the pointer is owned here and is not used again.
        unsafe { sys::rd_kafka_AdminOptions_destroy(self.0) };
    }
}

/// An owned librdkafka object, destroyed on drop.
pub(super) struct OwnedPointer<T> {
    native: *mut T,
    destroy: unsafe extern "C" fn(*mut T),
}

impl<T> OwnedPointer<T> {
    /// Takes ownership of `native`, or fails with `error_text` if it is null.
    ///
    /// # Safety
    ///
    /// `native` must be null or have no other owner, and `destroy` must be its destructor.
    pub(super) unsafe fn new(
        native: *mut T,
        destroy: unsafe extern "C" fn(*mut T),
        error_text: &str,
    ) -> Result<Self, KafkaError> {
        if native.is_null() {
            return Err(KafkaError { code: Code::InvalidArgument, text: error_text.to_owned() });
        }
        Ok(Self { native, destroy })
    }

    pub(super) fn ptr(&self) -> *mut T {
        self.native
    }
}

impl<T> Drop for OwnedPointer<T> {
    fn drop(&mut self) {
        // SAFETY: `self` owns the object, `destroy` is its destructor, and it is not used again.
        unsafe { (self.destroy)(self.native) };
    }
}

/// An admin function of librdkafka that takes a list.
type Function<T> = unsafe extern "C" fn(
    *mut sys::rd_kafka_t,
    *mut *mut T,
    usize,
    *const sys::rd_kafka_AdminOptions_t,
    *mut sys::rd_kafka_queue_t,
);

/// Sends an admin request for `list` and waits for the response.
///
/// # Safety
///
/// `function` must be librdkafka's admin function for `operation` and must copy its arguments.
pub(super) unsafe fn admin_request<T>(
    client: &NativeClient,
    operation: sys::rd_kafka_admin_op_t,
    function: Function<T>,
    list: &[OwnedPointer<T>],
    timeout: Duration,
) -> Result<Event, KafkaError> {
    let options = RequestOptions::new(client, operation, timeout);
    // SAFETY: guaranteed by the caller.
    unsafe { admin_request_with_options(client, &options, function, list, timeout) }
}

/// Like [`admin_request`], with explicit options.
///
/// # Safety
///
/// See [`admin_request`]. `options` must have been created for the same operation.
pub(super) unsafe fn admin_request_with_options<T>(
    client: &NativeClient,
    options: &RequestOptions,
    function: Function<T>,
    list: &[OwnedPointer<T>],
    timeout: Duration,
) -> Result<Event, KafkaError> {
    let queue = ResponseQueue::new(client);
    let mut natives: Vec<*mut T> = list.iter().map(OwnedPointer::ptr).collect();
    // SAFETY: all pointers are live, the count matches the array, and the caller guarantees that
    // `function` is valid.
    unsafe {
        function(client.ptr(), natives.as_mut_ptr(), natives.len(), options.ptr(), queue.ptr());
    };
    queue.wait(client, timeout)
}

/// The queue that receives an admin response.
#[derive(Debug)]
pub(super) struct ResponseQueue(NonNull<sys::rd_kafka_queue_t>);

impl ResponseQueue {
    pub(super) fn new(client: &NativeClient) -> Self {
        // SAFETY: the handle is live; `rd_kafka_queue_new` aborts if allocation fails.
        let native = unsafe { sys::rd_kafka_queue_new(client.ptr()) };
        Self(NonNull::new(native).unwrap_or_else(|| std::process::abort()))
    }

    pub(super) fn ptr(&self) -> *mut sys::rd_kafka_queue_t {
        self.0.as_ptr()
    }

    /// Returns the next event, or `None` if `timeout` expires.
    pub(super) fn poll(&self, timeout: Duration) -> Option<Event> {
        // SAFETY: the queue is live.
        let event = unsafe { sys::rd_kafka_queue_poll(self.0.as_ptr(), millis(timeout)) };
        (!event.is_null()).then(|| Event(event))
    }

    /// Waits for the response. Fails early on authentication errors, which librdkafka would retry
    /// until the timeout.
    pub(super) fn wait(
        &self,
        client: &NativeClient,
        timeout: Duration,
    ) -> Result<Event, KafkaError> {
        let poll_interval = Duration::from_millis(50);
        let deadline = Instant::now() + timeout + poll_interval;
        let mut next_refresh = Instant::now() + CONTROLLER_REFRESH_INTERVAL;
        loop {
            let event = self.poll(poll_interval);
            client.poll(Duration::ZERO);
            if let Some(event) = event {
                return event.checked();
            }
            client.check_authentication()?;
            let now = Instant::now();
            if now >= next_refresh && now < deadline && client.last_error().is_some() {
                // If this fails too, the request's own timeout reports the cause.
                drop(client.cluster(CONTROLLER_REFRESH_INTERVAL.min(deadline - now)));
                next_refresh = Instant::now() + CONTROLLER_REFRESH_INTERVAL;
                continue;
            }
            if Instant::now() >= deadline {
                return Err(code_error(sys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR__TIMED_OUT));
            }
        }
    }
}

impl Drop for ResponseQueue {
    fn drop(&mut self) {
        // SAFETY: the pointer is owned here and is not used again.
        unsafe { sys::rd_kafka_queue_destroy(self.0.as_ptr()) };
    }
}

/// An owned admin response event.
pub(super) struct Event(*mut sys::rd_kafka_event_t);

impl Event {
    /// Returns the typed result, which lives as long as the event.
    ///
    /// # Safety
    ///
    /// `accessor` must be a librdkafka result accessor, which returns null for other event types.
    pub(super) unsafe fn result<T>(
        &self,
        accessor: unsafe extern "C" fn(*mut sys::rd_kafka_event_t) -> *const T,
    ) -> Result<*const T, KafkaError> {
        // SAFETY: the event is live, and the caller guarantees that `accessor` is valid.
        let result = unsafe { accessor(self.0) };
        if result.is_null() { Err(unexpected()) } else { Ok(result) }
    }

    /// Returns the list in the event's result.
    ///
    /// # Safety
    ///
    /// `result` must be valid for [`Event::result`], and `list` must be an accessor of that result.
    pub(super) unsafe fn items<R, T>(
        &self,
        result: unsafe extern "C" fn(*mut sys::rd_kafka_event_t) -> *const R,
        list: unsafe extern "C" fn(*const R, *mut usize) -> *mut T,
    ) -> Result<&[T], KafkaError> {
        // SAFETY: guaranteed by the caller.
        let result = unsafe { self.result(result) }?;
        let mut count = 0;
        // SAFETY: the result and its list live as long as the event.
        let items = unsafe { list(result, &raw mut count) };
        Ok(array(items, count))
    }

    fn checked(self) -> Result<Self, KafkaError> {
        // SAFETY: the event is live.
        let code = Code::from(unsafe { sys::rd_kafka_event_error(self.0) });
        if code == Code::NoError {
            return Ok(self);
        }
        // SAFETY: as above.
        let text = unsafe { sys::rd_kafka_event_error_string(self.0) };
        // SAFETY: the string lives as long as the event.
        Err(KafkaError { code, text: unsafe { text_of(text) } })
    }
}

impl Drop for Event {
    fn drop(&mut self) {
        // SAFETY: the pointer is owned here and is not used again.
        unsafe { sys::rd_kafka_event_destroy(self.0) };
    }
}

pub(super) fn error_of(error: *const sys::rd_kafka_error_t) -> Option<KafkaError> {
    if error.is_null() {
        return None;
    }
    // SAFETY: not null, and it lives as long as its owner.
    let code = Code::from(unsafe { sys::rd_kafka_error_code(error) });
    if code == Code::NoError {
        return None;
    }
    // SAFETY: as above.
    let text = unsafe { text_from(sys::rd_kafka_error_string, error) };
    Some(KafkaError { code, text })
}

pub(super) fn unexpected() -> KafkaError {
    KafkaError { code: Code::Fail, text: "response does not match the request".to_owned() }
}
