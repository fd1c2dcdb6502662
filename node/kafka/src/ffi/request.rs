//! An admin request of librdkafka, and its response.

use std::marker::PhantomData;
use std::ptr;
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;

use super::accessors;
use super::client::NativeClient;
use super::error::{code_error, take_error};
use super::pointer::{BorrowedPointer, ListAccessor, OwnedPointer};
use super::{millis, sys};
use crate::config::IsolationLevel;
use crate::fault::KafkaError;

/// How often an unanswered request refreshes the metadata, once the client has seen a broker error.
///
/// librdkafka sends admin requests to the controller named in the last metadata response, which
/// under KRaft is a random broker. If that broker stops, they wait for it until the next refresh.
const CONTROLLER_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// How often an unanswered request checks for authentication errors.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// An admin function of librdkafka that takes a list.
pub(super) type ListFunction<T> = unsafe extern "C" fn(
    *mut sys::rd_kafka_t,
    *mut *mut T,
    usize,
    *const sys::rd_kafka_AdminOptions_t,
    *mut sys::rd_kafka_queue_t,
);

/// A librdkafka function that returns an event's result, or null for another type of event.
pub(super) type ResultAccessor<R> = unsafe extern "C" fn(*mut sys::rd_kafka_event_t) -> *const R;

/// The options of one admin request, and the queue that receives its response.
pub(super) struct NativeRequest<'c> {
    client: &'c NativeClient,
    options: OwnedPointer<sys::rd_kafka_AdminOptions_t>,
    queue: OwnedPointer<sys::rd_kafka_queue_t>,
}

impl<'c> NativeRequest<'c> {
    pub(super) fn new(
        client: &'c NativeClient,
        operation: sys::rd_kafka_admin_op_t,
        timeout: Duration,
    ) -> Self {
        // SAFETY: the handle is live.
        let options = unsafe { sys::rd_kafka_AdminOptions_new(client.ptr(), operation) };
        // SAFETY: the options are new, and the request borrows their client.
        let options =
            unsafe { OwnedPointer::allocated(options, sys::rd_kafka_AdminOptions_destroy) };
        for set_timeout in [
            sys::rd_kafka_AdminOptions_set_request_timeout,
            sys::rd_kafka_AdminOptions_set_operation_timeout,
        ] {
            // SAFETY: the options are live; no error text is written to a null buffer. A timeout
            // that is out of range or does not apply is ignored, and `wait` has its own deadline.
            unsafe { set_timeout(options.ptr(), millis(timeout), ptr::null_mut(), 0) };
        }
        // SAFETY: the request borrows the client.
        let queue = unsafe { client.new_queue() };
        Self { client, options, queue }
    }

    pub(super) fn options_ptr(&self) -> *const sys::rd_kafka_AdminOptions_t {
        self.options.ptr()
    }

    pub(super) fn queue_ptr(&self) -> *mut sys::rd_kafka_queue_t {
        self.queue.ptr()
    }

    /// Asks for the operations that the user is authorized for.
    pub(super) fn include_operations(&mut self) -> Result<(), KafkaError> {
        // SAFETY: the options are live.
        let error = unsafe {
            sys::rd_kafka_AdminOptions_set_include_authorized_operations(self.options.ptr(), 1)
        };
        // SAFETY: the caller of that function owns its error.
        unsafe { take_error(error) }.map_err(|failure| failure.error)
    }

    /// Asks the brokers to validate the request without applying it.
    pub(super) fn set_validate_only(&mut self) {
        // SAFETY: the options are live; no error text is written to a null buffer. Only requests
        // that support this option set it.
        unsafe {
            sys::rd_kafka_AdminOptions_set_validate_only(self.options.ptr(), 1, ptr::null_mut(), 0);
        }
    }

    /// Sends the request to this broker instead of the controller or a coordinator.
    pub(super) fn set_broker(&mut self, broker: i32) {
        // SAFETY: the options are live; no error text is written to a null buffer.
        unsafe {
            sys::rd_kafka_AdminOptions_set_broker(self.options.ptr(), broker, ptr::null_mut(), 0);
        }
    }

    pub(super) fn set_isolation(&mut self, isolation: IsolationLevel) -> Result<(), KafkaError> {
        use sys::rd_kafka_IsolationLevel_t as Level;
        let level = match isolation {
            IsolationLevel::Committed => Level::RD_KAFKA_ISOLATION_LEVEL_READ_COMMITTED,
            IsolationLevel::Uncommitted => Level::RD_KAFKA_ISOLATION_LEVEL_READ_UNCOMMITTED,
        };
        // SAFETY: the options are live.
        let error =
            unsafe { sys::rd_kafka_AdminOptions_set_isolation_level(self.options.ptr(), level) };
        // SAFETY: the caller of that function owns its error.
        unsafe { take_error(error) }.map_err(|failure| failure.error)
    }

    /// Starts the request for `list`.
    ///
    /// # Safety
    ///
    /// `function` must be librdkafka's admin function for the request's operation.
    pub(super) unsafe fn start<T>(&self, function: ListFunction<T>, list: &[OwnedPointer<T>]) {
        let mut natives: Vec<*mut T> = list.iter().map(OwnedPointer::ptr).collect();
        // SAFETY: all pointers are live, the count matches the array, and librdkafka's admin
        // functions copy their arguments.
        unsafe {
            function(
                self.client.ptr(),
                natives.as_mut_ptr(),
                natives.len(),
                self.options.ptr(),
                self.queue.ptr(),
            );
        };
    }

    /// Returns the response, or `None` if `timeout` expires.
    pub(super) fn poll(&self, timeout: Duration) -> Option<NativeResponse<'c>> {
        // SAFETY: the queue is live.
        let event = unsafe { sys::rd_kafka_queue_poll(self.queue.ptr(), millis(timeout)) };
        // SAFETY: the event was just dequeued, and the response borrows its client.
        let event = unsafe { OwnedPointer::new(event, sys::rd_kafka_event_destroy) }?;
        Some(NativeResponse { event, client: PhantomData })
    }

    /// Waits for the response. Fails early on authentication errors, which librdkafka would retry
    /// until the timeout.
    pub(super) fn wait(self, timeout: Duration) -> Result<NativeResponse<'c>, KafkaError> {
        let client = self.client;
        let deadline = Instant::now() + timeout + POLL_INTERVAL;
        let mut next_refresh = Instant::now() + CONTROLLER_REFRESH_INTERVAL;
        loop {
            let response = self.poll(POLL_INTERVAL);
            client.poll(Duration::ZERO);
            if let Some(response) = response {
                return response.checked();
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

/// The response to an admin request. It owns everything that is read from it.
pub(super) struct NativeResponse<'c> {
    event: OwnedPointer<sys::rd_kafka_event_t>,
    client: PhantomData<&'c NativeClient>,
}

impl NativeResponse<'_> {
    /// Returns the typed result.
    ///
    /// # Safety
    ///
    /// `accessor` must be one of librdkafka's result accessors.
    pub(super) unsafe fn result<R>(
        &self,
        accessor: ResultAccessor<R>,
    ) -> Result<BorrowedPointer<'_, R>, KafkaError> {
        // SAFETY: the event is live, and the caller guarantees that `accessor` is valid.
        let result = unsafe { accessor(self.event.ptr()) };
        // SAFETY: the result is null or lives as long as the event.
        unsafe { BorrowedPointer::new(result) }.ok_or_else(unexpected_response)
    }

    /// Returns a list in the result.
    ///
    /// # Safety
    ///
    /// `result` must be valid for [`Self::result`], and `list` must be an accessor of that result.
    pub(super) unsafe fn items<R: 'static, T>(
        &self,
        result: ResultAccessor<R>,
        list: ListAccessor<R, T>,
    ) -> Result<Vec<BorrowedPointer<'_, T>>, KafkaError> {
        // SAFETY: guaranteed by the caller.
        let result = unsafe { self.result(result) }?;
        // SAFETY: guaranteed by the caller.
        Ok(unsafe { result.list(list) }.collect())
    }

    fn checked(self) -> Result<Self, KafkaError> {
        let code = Code::from(accessors::rd_kafka_event_error(self.event.borrow()));
        if code == Code::NoError {
            return Ok(self);
        }
        let text = accessors::rd_kafka_event_error_string(self.event.borrow()).to_text();
        Err(KafkaError { code, text })
    }
}

pub(super) fn unexpected_response() -> KafkaError {
    KafkaError { code: Code::Fail, text: "response does not match the request".to_owned() }
}
