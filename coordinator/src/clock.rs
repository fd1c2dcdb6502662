//! Reads the clocks for the coordinator's core.

use tidewire_coordinator_core::Now;
pub(crate) use tidewire_metrics::clock::{mono_ms, wall_ms};

/// Reads both clocks.
pub(crate) fn now() -> Now {
    Now { mono_ms: mono_ms(), wall_ms: wall_ms() }
}
