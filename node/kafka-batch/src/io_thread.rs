//! The thread that serves the connections of one client while its caller blocks or computes.

use tidewire_shared::{Fault, FaultKind};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// A single-threaded runtime. Dropping it cancels its tasks, so the client sends no further
/// request.
#[derive(Debug)]
pub(crate) struct IoThread {
    pub(crate) handle: Handle,
    _stop: oneshot::Sender<()>,
}

impl IoThread {
    pub(crate) fn start(name: &str) -> Result<Self, Fault> {
        let failed = |error| Fault::new(FaultKind::Internal, format!("thread {name}"), error);
        let runtime = Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel();
        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || runtime.block_on(stopped))
            .map_err(failed)?;
        Ok(Self { handle, _stop: stop })
    }
}
