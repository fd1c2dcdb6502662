//! The kill switch, which stops all parts of a pipeline and keeps the reason.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use tidewire_shared::Fault;
use tokio_util::sync::CancellationToken;

use super::exit::{PartResult, PipelineExit, RestartReason};

/// A stop signal shared by all parts of one pipeline.
#[derive(Clone, Debug, Default)]
pub(crate) struct KillSwitch(Arc<Signal>);

#[derive(Debug, Default)]
struct Signal {
    exit: OnceLock<PipelineExit>,
    token: CancellationToken,
    is_stopped: AtomicBool,
}

impl KillSwitch {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Ends the pipeline. Only the first exit is kept, because later ones are its consequences.
    pub(crate) fn end(&self, exit: PipelineExit) {
        self.0.exit.get_or_init(|| exit);
        self.0.token.cancel();
    }

    /// Ends the pipeline, and marks its uncommitted output as unwanted. The mark is also set if the
    /// pipeline has already ended for another reason.
    pub(crate) fn stop(&self) {
        self.0.is_stopped.store(true, Ordering::Release);
        self.end(PipelineExit::Stopped);
    }

    /// Whether [`Self::stop`] was called.
    pub(crate) fn is_stopped(&self) -> bool {
        self.0.is_stopped.load(Ordering::Acquire)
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
        self.0.exit.get().cloned()
    }

    /// Resolves once the pipeline has to stop.
    pub(crate) async fn tripped(&self) {
        self.0.token.cancelled().await;
    }

    /// Whether the pipeline has to stop.
    pub(crate) fn is_tripped(&self) -> bool {
        self.0.token.is_cancelled()
    }

    /// Runs one step of a part, unless the pipeline ends first. Returns whether the pipeline
    /// continues.
    pub(super) async fn run_step(&self, step: impl Future<Output = PartResult>) -> bool {
        match self.0.token.run_until_cancelled(step).await {
            Some(Ok(None)) => return true,
            Some(Ok(Some(exit))) => self.end(exit),
            Some(Err(fault)) => self.trip(fault),
            None => {}
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use tidewire_shared::FaultKind;

    use super::*;

    #[test]
    fn first_exit_is_kept() {
        let kill = KillSwitch::new();
        kill.restart(RestartReason::DeletedTopic);
        kill.trip(Fault::new(FaultKind::Encode, "table", "a consequence"));
        assert_eq!(kill.exit(), Some(PipelineExit::Restart(RestartReason::DeletedTopic)));
    }
}
