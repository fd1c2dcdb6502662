//! Named points at which a fault-injection test can pause this process.
//!
//! Requires the `fault-points` feature, which released binaries do not enable. A test arms a point
//! by creating `POINT.arm` in `TIDEWIRE_FAULT_DIR`. The first process to reach the point renames
//! the file to `POINT.hit.PID` and waits until `POINT.go` exists, so the test can send a signal at
//! a known point in the code. `TIDEWIRE_FAULT_WISHES` is a comma-separated list of flags that force
//! rare events to occur often.

use std::time::Duration;

use tidewire_shared::Period;

/// The flag under which little data takes the paths for a lot: tables are read in small chunks and in page
/// order, and the stream is read ahead into files.
pub(crate) const SMALL_INPUTS: &str = "small_inputs";

/// Blocks until released if a test has armed the point.
#[cfg(feature = "fault-points")]
pub(crate) fn reach(point: &str) {
    let Some(dir) = std::env::var_os("TIDEWIRE_FAULT_DIR").map(std::path::PathBuf::from) else {
        return;
    };
    let hit = dir.join(format!("{point}.hit.{}", std::process::id()));
    if std::fs::rename(dir.join(format!("{point}.arm")), &hit).is_err() {
        return;
    }
    tracing::warn!(point, "paused at a fault point");
    let go = dir.join(format!("{point}.go"));
    while !go.exists() {
        std::thread::sleep(Duration::from_millis(5));
    }
    tracing::warn!(point, "released from a fault point");
}

/// Does nothing without the `fault-points` feature.
#[cfg(not(feature = "fault-points"))]
pub(crate) fn reach(_point: &str) {}

/// Returns whether a test has set the flag.
pub(crate) fn is_enabled(flag: &str) -> bool {
    flags().split(',').any(|it| it == flag)
}

/// Returns the duration in a test's flag `NAME=DURATION`.
pub(crate) fn timer(name: &str) -> Option<Duration> {
    let flags = flags();
    let value = flags.split(',').find_map(|flag| flag.strip_prefix(name)?.strip_prefix('='))?;
    Some(value.parse::<Period>().expect("a test sets a valid duration").duration())
}

fn flags() -> String {
    if cfg!(feature = "fault-points") {
        std::env::var("TIDEWIRE_FAULT_WISHES").unwrap_or_default()
    } else {
        String::new()
    }
}
