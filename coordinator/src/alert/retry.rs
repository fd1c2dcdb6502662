//! Retries a notification until the receiver accepts it or retrying is pointless.

use std::time::Duration;

use tokio::time::Instant;

use super::attempt::{DeliveryError, NotificationRetry};

/// Seconds to wait before each retry. When the list is used up, only rate-limited attempts are
/// retried, at its last interval.
const BACKOFF_SECONDS: [u64; 4] = [1, 5, 25, 60];
/// Age after which a notification is not retried after a transient error, so that a backlog drains.
const TRANSIENT_TIMEOUT: Duration = Duration::from_secs(600);
/// Age after which a rate-limited notification is not retried either. DingTalk blocks a robot for
/// ten minutes at a time.
const RATE_LIMIT_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Sends a notification that was created `age` ago. Returns the attempts made and the last result.
pub(super) async fn with_retries<F: Future<Output = Result<(), DeliveryError>>>(
    age: Duration,
    mut send: impl FnMut() -> F,
) -> (u32, Result<(), DeliveryError>) {
    let started = Instant::now();
    let [.., longest] = BACKOFF_SECONDS;
    let mut transient = BACKOFF_SECONDS.into_iter();
    let mut rate_limited = BACKOFF_SECONDS.into_iter().chain(std::iter::repeat(longest));
    let mut attempts = 0;
    loop {
        attempts += 1;
        let result = send().await;
        let age = age + started.elapsed();
        let pause = match result.as_ref().map_err(|error| error.class) {
            Err(NotificationRetry::Transient) if age < TRANSIENT_TIMEOUT => transient.next(),
            Err(NotificationRetry::RateLimited) if age < RATE_LIMIT_TIMEOUT => rate_limited.next(),
            Ok(()) | Err(_) => None,
        };
        let Some(seconds) = pause else { return (attempts, result) };
        tokio::time::sleep(Duration::from_secs(seconds)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tidewire_shared::documents::channel::Shape;

    use super::super::payload::check_response;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn notification_outlasts_a_ten_minute_dingtalk_block() {
        let unblocked = Instant::now() + Duration::from_secs(600);
        let robot = || {
            let code = if Instant::now() < unblocked { 130_101 } else { 0 };
            ready(check_response(Shape::DingTalk, 200, &format!(r#"{{"errcode":{code}}}"#)))
        };
        assert_eq!(with_retries(Duration::ZERO, robot).await, (14, Ok(())));
    }

    #[tokio::test(start_paused = true)]
    async fn retries_are_bounded() {
        for (error, age, attempts) in [
            (DeliveryError::permanent("404"), Duration::ZERO, 1),
            (DeliveryError::transient("503"), Duration::ZERO, 5),
            (DeliveryError::transient("503"), TRANSIENT_TIMEOUT, 1),
            (DeliveryError::rate_limited("429"), Duration::ZERO, 64),
            (DeliveryError::rate_limited("429"), RATE_LIMIT_TIMEOUT, 1),
        ] {
            let outcome = with_retries(age, || ready(Err(error.clone()))).await;
            assert_eq!(outcome, (attempts, Err(error)));
        }
    }
}
