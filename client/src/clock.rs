//! The wall clock of the machine that runs the CLI or the console.

use tidewire_shared::WallTime;

/// Reads the wall clock, which may differ from the cluster's.
#[must_use]
pub fn wall_now() -> WallTime {
    WallTime::from_millis(jiff::Timestamp::now().as_millisecond())
}
