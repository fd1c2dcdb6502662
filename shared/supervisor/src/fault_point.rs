//! Named points at which a fault-injection test can pause this process.
//!
//! Requires the `fault-points` feature, which released binaries do not enable. A test arms a point
//! by creating `POINT.arm` in `TIDEWIRE_FAULT_DIR`. The first process to reach the point renames
//! the file to `POINT.hit.PID` and waits until `POINT.go` exists, so the test can send a signal at
//! a known point in the code. `TIDEWIRE_FAULT_WISHES` is a comma-separated list of flags that force
//! rare events to occur often.

use std::path::PathBuf;
use std::time::Duration;

use tidewire_shared::Period;

/// The test flag under which small inputs take the code paths for large ones: tables are read in
/// small chunks and in page order, the stream is read ahead into files, positions are split, and
/// busy partitions are fetched separately.
pub const SMALL_INPUTS: &str = "small_inputs";

/// Blocks until released if a test has armed the point.
pub fn reach(point: &str) {
    let Some(directory) = directory() else { return };
    if !take(point) {
        return;
    }

    tracing::warn!(point, "paused at a fault point");
    let go = directory.join(format!("{point}.go"));
    while !go.exists() {
        std::thread::sleep(Duration::from_millis(5));
    }
    tracing::warn!(point, "released from a fault point");
}

/// Blocks for the duration in the file `POINT.delay`, if a test has written one.
pub fn delay(point: &str) {
    if let Some(directory) = directory()
        && let Ok(text) = std::fs::read_to_string(directory.join(format!("{point}.delay")))
        && let Ok(period) = text.parse::<Period>()
    {
        std::thread::sleep(period.duration());
    }
}

/// Returns whether a test has created the file `POINT.ACTION`, and not removed it yet.
#[must_use]
pub fn is_set(point: &str, action: &str) -> bool {
    directory().is_some_and(|directory| directory.join(format!("{point}.{action}")).exists())
}

/// Lets a test cause a panic.
///
/// # Panics
/// If a test has armed the point.
pub fn panic_if_armed(point: &str) {
    assert!(!take(point), "a test has armed this fault point");
}

/// Returns whether a test has armed the point, and disarms it.
fn take(point: &str) -> bool {
    directory().is_some_and(|directory| {
        let hit = directory.join(format!("{point}.hit.{}", std::process::id()));
        std::fs::rename(directory.join(format!("{point}.arm")), hit).is_ok()
    })
}

fn directory() -> Option<PathBuf> {
    if cfg!(feature = "fault-points") {
        std::env::var_os("TIDEWIRE_FAULT_DIR").map(PathBuf::from)
    } else {
        None
    }
}

/// Returns whether a test has set the flag.
#[must_use]
pub fn is_enabled(flag: &str) -> bool {
    flags().split(',').any(|enabled| enabled == flag)
}

/// Returns the duration in a test's flag `NAME=DURATION`.
#[must_use]
pub fn timer(name: &str) -> Option<Duration> {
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
