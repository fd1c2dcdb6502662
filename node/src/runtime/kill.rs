//! The kill switch, which stops all stages of a pipeline and keeps the first error.

use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use futures::FutureExt;
use tidewire_shared::{Fault, FaultKind};
use tokio_util::sync::CancellationToken;

/// A stop signal shared by all stages of one pipeline.
#[derive(Clone, Debug)]
pub(crate) struct KillSwitch {
    token: CancellationToken,
    first: Arc<Mutex<Option<Fault>>>,
    rebuild: Arc<AtomicBool>,
}

impl KillSwitch {
    pub(crate) fn new() -> Self {
        Self { token: CancellationToken::new(), first: Arc::default(), rebuild: Arc::default() }
    }

    /// Stops the pipeline with an error. Only the first error is kept, because later ones are its
    /// consequences.
    pub(crate) fn trip(&self, fault: Fault) {
        if !self.token.is_cancelled() {
            self.first.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(fault);
        }
        self.token.cancel();
    }

    /// Stops the pipeline without an error.
    pub(crate) fn stop(&self) {
        self.token.cancel();
    }

    /// Stops the pipeline and requests an immediate rebuild, for example because the task's tables
    /// changed.
    pub(crate) fn rebuild(&self) {
        if !self.token.is_cancelled() {
            self.rebuild.store(true, Ordering::Release);
        }
        self.token.cancel();
    }

    /// Returns whether the pipeline was stopped for a rebuild.
    pub(crate) fn rebuild_requested(&self) -> bool {
        self.rebuild.load(Ordering::Acquire) && self.fault().is_none()
    }

    /// Resolves once the pipeline has to stop.
    pub(crate) async fn tripped(&self) {
        self.token.cancelled().await;
    }

    /// Whether the pipeline has to stop.
    pub(crate) fn is_tripped(&self) -> bool {
        self.token.is_cancelled()
    }

    /// The failure that stopped the pipeline, if one did.
    pub(crate) fn fault(&self) -> Option<Fault> {
        self.first.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Runs a task that may end before the pipeline does, and stops the pipeline if it panics.
    pub(crate) async fn trip_on_panic(self, stage: &'static str, task: impl Future<Output = ()>) {
        if AssertUnwindSafe(task).catch_unwind().await.is_err() {
            self.trip(unexpected_exit(stage));
        }
    }

    /// Returns a guard that trips the switch if a stage exits without reporting an error, as in a
    /// panic.
    pub(crate) fn guard(&self, stage: &'static str) -> PanicGuard {
        PanicGuard { switch: self.clone(), stage }
    }
}

/// Trips the kill switch when dropped. Has no effect if the pipeline is already stopping.
#[derive(Debug)]
pub(crate) struct PanicGuard {
    switch: KillSwitch,
    stage: &'static str,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        self.switch.trip(unexpected_exit(self.stage));
    }
}

/// Returns the error for a stage that exited without reporting one.
pub(super) fn unexpected_exit(stage: &str) -> Fault {
    let object = format!("{stage} stage of the pipeline");
    Fault::new(FaultKind::Internal, object, "stopped without reporting an error")
        .remedy("check the node's log for a panic and report it as a bug")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_error_is_kept() {
        let switch = KillSwitch::new();
        switch.trip(Fault::new(FaultKind::Decode, "a", "first"));
        switch.trip(Fault::new(FaultKind::Encode, "b", "second"));
        assert_eq!(switch.fault().map(|f| f.object), Some("a".to_owned()));
    }

    #[tokio::test]
    async fn auxiliary_task_stops_pipeline_only_if_it_panics() {
        let switch = KillSwitch::new();
        switch.clone().trip_on_panic("heartbeat", async {}).await;
        assert!(!switch.is_tripped());

        switch.clone().trip_on_panic("heartbeat", async { panic!("on purpose") }).await;
        assert_eq!(switch.fault().map(|f| f.kind), Some(FaultKind::Internal));
    }

    #[test]
    fn stage_panic_stops_pipeline() {
        let switch = KillSwitch::new();
        let guard = switch.guard("decode");
        let outcome = std::thread::spawn(move || {
            let _held = guard;
            panic!("on purpose");
        })
        .join();
        assert!(outcome.is_err());
        assert!(switch.is_tripped());
        assert_eq!(switch.fault().map(|f| f.kind), Some(FaultKind::Internal));
    }
}
