//! The interface through which the startup sequence runs the steps of a route.

use tidewire_delivery::startup::{Fact, PinPolicy, Start};
use tidewire_shared::Fault;

use super::positions::StoredPosition;
use super::target::TargetSide;
use super::telemetry::ShardTelemetry;
use crate::lease::Lease;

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
    ) -> Result<Fact<Self::Position>, Fault>;
    async fn prepare_source(&mut self) -> Result<Fact<Self::Position>, Fault>;
    async fn find_start(
        &mut self,
        telemetry: &ShardTelemetry,
    ) -> Result<Fact<Self::Position>, Fault>;
    async fn take_source(&mut self) -> Result<Fact<Self::Position>, Fault>;
    async fn verify_source(
        &mut self,
        position: &Self::Position,
    ) -> Result<Fact<Self::Position>, Fault>;

    /// Returns task log lines for the changes made to the source or target since the last call.
    fn take_log_lines(&mut self) -> Vec<String>;

    /// Opens the source stream and builds the pipeline components.
    async fn into_parts(
        self,
        start: Start<Self::Position>,
        telemetry: &ShardTelemetry,
        lease: Lease,
    ) -> Result<Self::Parts, Fault>;
}
