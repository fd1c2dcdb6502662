//! Sets up the async runtime, resource limits and the handlers for shutdown signals.

use std::time::Duration;

use rustix::process::{Resource, Rlimit, setrlimit};
use tidewire_client::CommandError;
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// How long a server's exit waits for blocking calls.
pub(crate) const SERVER_EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs `work` on a new runtime, and then waits at most `exit_timeout` for blocking calls. They
/// cannot be cancelled, and looking up the name of a dead coordinator can take many seconds.
pub(crate) fn block_on(
    mut builder: Builder,
    exit_timeout: Duration,
    work: impl Future<Output = Result<(), CommandError>>,
) -> Result<(), CommandError> {
    let runtime = builder.enable_all().build().map_err(|error| exhausted("runtime", &error))?;
    let result = runtime.block_on(work);
    runtime.shutdown_timeout(exit_timeout);
    result
}

/// Keeps keys, passwords and row values in a server's memory from being written to disk.
pub(crate) fn disable_core_dumps() {
    if let Err(error) = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) }) {
        tracing::warn!(%error, "cannot disable core dumps");
    }
}

/// Listeners for the shutdown signals SIGINT and SIGTERM.
pub(crate) struct ShutdownSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl ShutdownSignals {
    pub(crate) fn listen() -> Result<Self, CommandError> {
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
        })
    }

    pub(crate) async fn recv(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

pub(crate) fn listen(kind: SignalKind) -> Result<Signal, CommandError> {
    signal(kind).map_err(|error| exhausted("signal handler", &error))
}

fn exhausted(object: &str, error: &std::io::Error) -> CommandError {
    CommandError::failed(object, error).remedy("raise the limits on threads and open files")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_ends_while_an_abandoned_call_still_blocks() {
        let (unblock, blocked) = std::sync::mpsc::sync_channel(1);
        let (started, has_started) = tokio::sync::oneshot::channel();
        let work = async {
            tokio::task::spawn_blocking(move || {
                started.send(()).unwrap();
                blocked.recv_timeout(Duration::from_secs(120))
            });
            has_started.await.unwrap();
            Ok(())
        };
        block_on(Builder::new_current_thread(), Duration::ZERO, work).unwrap();
        assert!(unblock.send(()).is_ok(), "the call has ended first");
    }
}
