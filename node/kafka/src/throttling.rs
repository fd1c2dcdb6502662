//! Remembers until when a broker's quota has throttled any of several clients.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A shared handle to the end of the latest throttle time.
#[derive(Clone, Debug, Default)]
pub struct Throttling(Arc<Mutex<Option<Instant>>>);

impl Throttling {
    /// Records the throttle time in a response.
    pub fn record(&self, throttle_time: Duration) {
        if !throttle_time.is_zero() {
            let mut until = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            *until = Some(Instant::now() + throttle_time).max(*until);
        }
    }

    /// Returns for how much longer a client is throttled.
    pub(crate) fn remaining(&self) -> Duration {
        let until = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }

    /// Whether a client is throttled now, or was within the last `period`.
    #[must_use]
    pub fn occurred_within(&self, period: Duration) -> bool {
        let until = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        until.is_some_and(|until| Instant::now() < until + period)
    }
}

/// All handles are equal, so that [`Settings`](crate::KafkaSettings) compare only by what they
/// configure.
impl PartialEq for Throttling {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Throttling {}
