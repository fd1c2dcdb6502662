//! Lets an actor use Kafka's clients, whose calls block, without blocking its arbiter.

use std::sync::{Arc, Mutex, PoisonError};

use tidewire_shared::{Fault, FaultKind};
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, spawn_blocking};
use tracing::Span;

/// Runs a call on the blocking pool and converts a panic into an error.
pub(crate) async fn blocking<T: Send + 'static>(
    call: impl FnOnce() -> Result<T, Fault> + Send + 'static,
) -> Result<T, Fault> {
    let joined = spawn_in_span(call).await;
    joined.unwrap_or_else(|error| Err(Fault::new(FaultKind::Internal, "kafka call", error)))
}

fn spawn_in_span<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let span = Span::current();
    spawn_blocking(move || span.in_scope(call))
}

/// A value whose methods run on the blocking pool, one at a time. It is dropped there too.
pub(crate) struct BlockingValue<T: Send + 'static> {
    value: Arc<Mutex<Option<T>>>,
    close: fn(&mut T),
}

impl<T: Send + 'static> BlockingValue<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { value: Arc::new(Mutex::new(Some(value))), close: |_| () }
    }

    /// Calls a method of the value, and passes on its panic. The call continues if the future is
    /// dropped.
    pub(crate) async fn call<R: Send + 'static>(
        &self,
        method: impl FnOnce(&mut T) -> R + Send + 'static,
    ) -> R {
        let value = Arc::clone(&self.value);
        let call = spawn_in_span(move || {
            value.lock().unwrap_or_else(PoisonError::into_inner).as_mut().map(method)
        });
        match call.await {
            Ok(Some(result)) => result,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The node is shutting down.
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    /// Calls a last method of the value once any running call has returned, and drops the value.
    /// Nothing waits for that, because a request to an unreachable broker would then delay the
    /// shard's next owner.
    pub(crate) fn close_with(mut self, close: fn(&mut T)) {
        self.close = close;
    }
}

impl<T: Send + 'static> Drop for BlockingValue<T> {
    fn drop(&mut self) {
        // The arbiter's runtime is gone if the node is shutting down.
        if Handle::try_current().is_err() {
            return;
        }
        let value = Arc::clone(&self.value);
        let close = self.close;
        spawn_in_span(move || {
            if let Some(mut value) = value.lock().unwrap_or_else(PoisonError::into_inner).take() {
                close(&mut value);
            }
        });
    }
}
