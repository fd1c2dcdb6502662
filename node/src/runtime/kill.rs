//! The kill switch, which stops all parts of a pipeline and keeps the reason.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidewire_shared::Fault;
use tokio_util::sync::CancellationToken;

use super::exit::{PipelineExit, RestartReason};

/// A stop signal shared by all parts of one pipeline.
#[derive(Clone, Debug, Default)]
pub(crate) struct KillSwitch(Arc<Signal>);

#[derive(Debug, Default)]
struct Signal {
    exit: Mutex<Option<PipelineExit>>,
    /// Wakes the parts that are tasks.
    token: CancellationToken,
    /// Wakes the parts that are threads.
    condition: Condvar,
}

impl KillSwitch {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    fn lock(&self) -> MutexGuard<'_, Option<PipelineExit>> {
        self.0.exit.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends the pipeline. Only the first exit is kept, because later ones are its consequences.
    pub(crate) fn end(&self, exit: PipelineExit) {
        self.lock().get_or_insert(exit);
        self.0.token.cancel();
        self.0.condition.notify_all();
    }

    /// Ends the pipeline with an error.
    pub(crate) fn trip(&self, fault: Fault) {
        self.end(PipelineExit::Failed(fault));
    }

    /// Ends the pipeline, so that the shard starts a new one.
    pub(crate) fn restart(&self, reason: RestartReason) {
        self.end(PipelineExit::Restart(reason));
    }

    /// Returns how the pipeline has ended, or `None` while it runs.
    pub(crate) fn exit(&self) -> Option<PipelineExit> {
        self.lock().clone()
    }

    /// Resolves once the pipeline has to stop.
    pub(crate) async fn tripped(&self) {
        self.0.token.cancelled().await;
    }

    /// Whether the pipeline has to stop.
    pub(crate) fn is_tripped(&self) -> bool {
        self.0.token.is_cancelled()
    }

    /// Blocks the thread for `pause`, or until the pipeline has to stop. Returns whether it has to.
    pub(crate) fn trips_within(&self, pause: Duration) -> bool {
        let waited = self.0.condition.wait_timeout_while(self.lock(), pause, |exit| exit.is_none());
        let (exit, _) = waited.unwrap_or_else(PoisonError::into_inner);
        exit.is_some()
    }
}

#[cfg(test)]
mod tests {
    use tidewire_shared::FaultKind;

    use super::*;

    #[test]
    fn first_exit_is_kept() {
        let kill = KillSwitch::new();
        kill.restart(RestartReason::TargetTopics);
        kill.trip(Fault::new(FaultKind::Encode, "table", "a consequence"));
        assert_eq!(kill.exit(), Some(PipelineExit::Restart(RestartReason::TargetTopics)));
    }

    #[test]
    fn waiting_thread_is_woken() {
        let kill = KillSwitch::new();
        assert!(!kill.trips_within(Duration::ZERO));
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| kill.trips_within(Duration::from_secs(86_400)));
            kill.end(PipelineExit::Stopped);
            assert!(waiting.join().expect("no panic"));
        });
    }
}
