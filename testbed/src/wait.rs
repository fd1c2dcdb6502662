//! Waiting for a condition. Tests wait this way instead of sleeping, so that they pass on a busy
//! machine and take no longer than necessary on an idle one.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

/// The limit of [`until`]. Only a failing test waits this long.
pub const TIMEOUT: Duration = Duration::from_secs(120);
const FIRST_INTERVAL: Duration = Duration::from_millis(20);
const MAX_INTERVAL: Duration = Duration::from_millis(500);
/// Many conditions start the debug CLI. So that they leave the cores to the servers, a pause is
/// this many times as long as its poll, up to [`MAX_PAUSE`].
const PAUSE_FACTOR: u32 = 5;
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The result of one poll. `false`, `None` and errors mean that the wait continues.
pub trait Condition {
    /// What the wait returns.
    type Value;

    /// Returns the value, or the reason to keep waiting.
    fn into_result(self) -> Result<Self::Value>;
}

impl Condition for bool {
    type Value = ();

    fn into_result(self) -> Result<()> {
        self.then_some(()).into_result()
    }
}

impl<T> Condition for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T> {
        self.context("the condition does not hold")
    }
}

impl<C: Condition> Condition for Result<C> {
    type Value = C::Value;

    fn into_result(self) -> Result<C::Value> {
        self?.into_result()
    }
}

/// Polls until the condition holds. Fails after [`TIMEOUT`] with the last poll's error.
pub fn until<C: Condition>(what: &str, poll: impl FnMut() -> C) -> Result<C::Value> {
    within(TIMEOUT, what, poll)
}

/// Like [`until`], with another limit.
pub fn within<C: Condition>(
    limit: Duration,
    what: &str,
    mut poll: impl FnMut() -> C,
) -> Result<C::Value> {
    let (deadline, mut interval) = (Instant::now() + limit, FIRST_INTERVAL);
    loop {
        let polled_at = Instant::now();
        match poll().into_result() {
            Err(_) if Instant::now() < deadline => {
                thread::sleep((polled_at.elapsed() * PAUSE_FACTOR).clamp(interval, MAX_PAUSE));
            }
            result => return result.with_context(|| format!("waited {limit:?} until {what}")),
        }
        interval = (interval * 3 / 2).min(MAX_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[test]
    fn errors_and_false_results_continue_the_wait() {
        let mut polls = [Err(anyhow!("refused")), Ok(false), Ok(true)].into_iter();
        until("the third poll", || polls.next().unwrap()).unwrap();
        assert_eq!(polls.len(), 0);
    }

    #[test]
    fn timeout_names_the_condition_and_the_last_error() {
        let error = within(Duration::ZERO, "it starts", || Err::<bool, _>(anyhow!("refused")));
        assert_eq!(format!("{:#}", error.unwrap_err()), "waited 0ns until it starts: refused");
    }
}
