//! Checks whether a broker's socket buffer limits a task. TCP sends at most one buffer per round
//! trip.

use tidewire_shared::ByteSize;

use super::PrecheckFinding;
use crate::facts::DistantLink;

/// The brokers' default for both socket buffers.
const DEFAULT_BUFFER_BYTES: i64 = 102_400;
/// A connection that can carry this many bytes per second rarely limits a task.
const SUFFICIENT_RATE: f64 = 20e6;

/// Checks whether the socket buffer limits the task on this link. `rate_limit` is the task's
/// `limits.bytesPerSecond`.
pub fn check(link: DistantLink, rate_limit: ByteSize) -> PrecheckFinding {
    let DistantLink { round_trip, setting, buffer_bytes } = link;
    let value = buffer_bytes.map_or_else(|| "unknown".to_owned(), |bytes| bytes.to_string());
    let found = format!("round trip {} ms, {setting} {value}", round_trip.as_millis());
    let rate = buffer_bytes.unwrap_or(DEFAULT_BUFFER_BYTES) as f64 / round_trip.as_secs_f64();
    // The rate is negative for the buffer size -1, which leaves the size to the operating system.
    let is_slow = (0.0..SUFFICIENT_RATE).contains(&rate);
    // The rate limit 0 means that the task is unlimited.
    let has_lower_rate_limit = (1.0..=rate).contains(&(rate_limit.0 as f64));
    if !is_slow || has_lower_rate_limit {
        return PrecheckFinding::pass(found);
    }
    let buffer = if buffer_bytes.is_some() { "this" } else { "the default" };
    PrecheckFinding::warn(
        found,
        format!(
            "with {buffer} socket buffer, a shard transfers at most {:.1} MB/s per broker",
            rate / 1e6
        ),
        format!("if the task needs more, set {setting}=-1 on the brokers and restart them"),
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn warns_only_if_the_buffer_is_the_limit() {
        let message = |buffer_bytes, limit| {
            let link =
                DistantLink { round_trip: Duration::from_millis(60), setting: "s", buffer_bytes };
            check(link, ByteSize(limit)).message
        };
        assert!(message(Some(102_400), 0).contains("1.7 MB/s"));
        assert!(message(None, 5 << 20).contains("the default"));
        assert_eq!(
            [message(Some(-1), 0), message(Some(4 << 20), 0), message(None, 1 << 20)],
            [""; 3]
        );
    }
}
