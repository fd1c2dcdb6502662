//! Reads the clocks for the coordinator's core.

use tidewire_coordinator_core::LeaderTime;
pub(crate) use tidewire_metrics::clock::{mono_ms, wall_ms};

/// Reads both clocks.
pub(crate) fn now() -> LeaderTime {
    LeaderTime { mono_ms: mono_ms(), wall_ms: wall_ms() }
}
