//! Reads a bounded part of several partitions with a short-lived consumer.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tidewire_shared::Fault;

use super::{Consumer, Item, SourceLimits, SourcePartition};
use crate::config::Settings;

const ASSIGN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for records before checking for cancellation.
const POLL_TIMEOUT: Duration = Duration::from_millis(200);

/// Reads partitions concurrently. Passes each one's index, committed records and end-of-partition
/// events to `wants_more` until it returns `false`. Returns the indexes of the partitions that
/// finished before the timeout or a cancellation.
///
/// # Errors
///
/// See [`Consumer::assign`] and [`Consumer::next`].
pub fn scan(
    settings: &Settings,
    from: &[SourcePartition],
    timeout: Duration,
    is_cancelled: &dyn Fn() -> bool,
    mut wants_more: impl FnMut(usize, Item<'_>) -> bool,
) -> Result<BTreeSet<usize>, Fault> {
    let mut done = BTreeSet::new();
    if from.is_empty() {
        return Ok(done);
    }
    let mut consumer = Consumer::open(settings, limits())?;
    consumer.assign(from, ASSIGN_TIMEOUT)?;
    let started = Instant::now();
    while done.len() < from.len() && started.elapsed() < timeout && !is_cancelled() {
        let Some(fetched) = consumer.next(POLL_TIMEOUT)? else { continue };
        for item in &fetched {
            let slot = match &item {
                Item::Record(record) => record.slot,
                Item::EndOfPartition { slot, .. } => *slot,
            };
            if !done.contains(&slot) && !wants_more(slot, item) {
                done.insert(slot);
                consumer.remove(&[slot]);
            }
        }
    }
    Ok(done)
}

/// Returns small prefetch limits, because a scan usually needs only a few records.
fn limits() -> SourceLimits {
    SourceLimits {
        queue_bytes: 4 << 20,
        queue_records: 10_000,
        fetch_bytes: 1 << 20,
        partition_bytes: 256 << 10,
        fetch_wait: Duration::from_millis(50),
        ..SourceLimits::default()
    }
}
