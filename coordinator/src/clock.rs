//! Reads the clocks for the coordinator's core.

use tidewire_coordinator_core::LeaderTime;
pub(crate) use tidewire_metrics::clock::{monotonic_now, wall_now};

/// Reads both clocks.
pub(crate) fn now() -> LeaderTime {
    LeaderTime { monotonic: monotonic_now(), wall: wall_now() }
}
