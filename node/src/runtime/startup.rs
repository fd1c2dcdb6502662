//! The interface through which the startup sequence runs the steps of a route.

use tidewire_delivery::startup::{PinPolicy, StartupFact, StreamStart};
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_shared::{Fault, FaultKind};
use tokio_util::sync::CancellationToken;

use super::status::StatusRecorder;
use super::telemetry::ShardTelemetry;
use crate::lease::Lease;
use crate::target::positions::StoredPosition;
use crate::target::startup::TargetSide;

/// The startup steps that are specific to one task kind.
pub(crate) trait RouteStartup: Sized {
    /// The source position type.
    type Position: StoredPosition;

    /// The pipeline components that startup creates.
    type Parts;

    /// Returns the target side, whose steps are the same for all task kinds.
    fn target(&mut self) -> &mut TargetSide;

    /// Returns which target topic changes the task tolerates.
    fn pin_policy(&self) -> PinPolicy;

    /// Starts connecting to the source concurrently with the target steps.
    fn connect_ahead(&mut self);

    /// Receives the shard's stored position, if it has one, before any source step runs.
    fn set_position(&mut self, position: &Self::Position);

    async fn verify_topics(
        &mut self,
        stored: Option<Self::Position>,
    ) -> Result<StartupFact<Self::Position>, Fault>;
    async fn prepare_source(&mut self) -> Result<StartupFact<Self::Position>, Fault>;
    async fn find_start(
        &mut self,
        telemetry: &ShardTelemetry,
    ) -> Result<StartupFact<Self::Position>, Fault>;
    async fn take_source(&mut self) -> Result<StartupFact<Self::Position>, Fault>;
    async fn verify_source(
        &mut self,
        position: &Self::Position,
    ) -> Result<StartupFact<Self::Position>, Fault>;

    /// Returns task log lines for the changes made to the source or target since the last call.
    fn take_log_lines(&mut self) -> Vec<String>;

    /// Opens the source stream and builds the pipeline components.
    async fn into_parts(
        self,
        start: StreamStart<Self::Position>,
        telemetry: &ShardTelemetry,
        lease: Lease,
    ) -> Result<Self::Parts, Fault>;
}

/// Shows in a shard's report what its startup is doing. The default shows nothing, as for a work
/// order.
#[derive(Clone, Debug, Default)]
pub(crate) struct StartupProgress {
    status: Option<StatusRecorder>,
    ended: CancellationToken,
}

impl StartupProgress {
    /// Returns the handle, and the guard that the startup holds until it ends or is abandoned.
    pub(crate) fn begin(status: &StatusRecorder) -> (Self, StartupGuard) {
        // Nothing reads the source until the new pipeline runs.
        status.update(|report| report.caught_up = false);
        let progress = Self { status: Some(status.clone()), ended: CancellationToken::new() };
        (progress.clone(), StartupGuard(progress))
    }

    pub(crate) fn show(&self, step: impl Into<String>) {
        if let Some(status) = &self.status {
            status.update(|report| report.startup_step = step.into());
        }
    }

    /// Shows how many topics have been created, and the quota if `target` waits for it. Fails once
    /// the startup has been abandoned, so that a blocking call creates no further topics.
    pub(crate) fn show_topic_changes(
        &self,
        target: &KafkaAdmin,
        done: usize,
        total: usize,
    ) -> Result<(), Fault> {
        if self.ended.is_cancelled() {
            return Err(Fault::new(FaultKind::TargetBusy, "startup", "was stopped"));
        }
        let step = format!("creating topics: {done} of {total}");
        self.show(match target.mutation_quota() {
            Some(_) => format!("{step}, waiting for the quota controller_mutation_rate"),
            None => step,
        });
        Ok(())
    }
}

/// Removes the step from the report when it is dropped.
pub(crate) struct StartupGuard(StartupProgress);

impl Drop for StartupGuard {
    fn drop(&mut self) {
        self.0.ended.cancel();
        self.0.show("");
    }
}
