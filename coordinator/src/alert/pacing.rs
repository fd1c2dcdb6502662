//! Keeps posts within the rate limits of chat receivers, and merges the notifications that queue
//! up.
//!
//! Plain webhooks and mail are neither paced nor merged: each request carries one notification ID.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use sha2::{Digest, Sha256};
use tidewire_shared::Channel;
use tidewire_shared::documents::channel::{ChannelTransport, Shape};
use tokio::time::Instant;

use super::Notification;
use super::payload::TEXT_MAX;

const SEPARATOR: &str = "\n\n";

/// The minimum time between two posts to one webhook.
fn post_interval(shape: Shape) -> Option<Duration> {
    match shape {
        Shape::Plain => None,
        // DingTalk and WeCom accept 20 posts a minute. Sending 15 leaves room for `alert test` and
        // for a leader change.
        Shape::DingTalk | Shape::WeCom => Some(Duration::from_secs(4)),
        // Slack accepts one a second, Feishu 100 a minute.
        Shape::Slack | Shape::Feishu => Some(Duration::from_millis(1_100)),
    }
}

/// When each webhook may receive its next post. Clones share the schedule.
///
/// Keyed by URL because several channels can share a robot, and hashed because the URL is a secret.
#[derive(Clone, Debug, Default)]
pub(super) struct WebhookPacer(Arc<Mutex<BTreeMap<[u8; 32], Instant>>>);

impl WebhookPacer {
    /// Reserves the webhook's next free time and waits for it.
    pub(super) async fn wait(&self, shape: Shape, url: &str) {
        if let Some(interval) = post_interval(shape) {
            tokio::time::sleep_until(self.reserve(url, interval)).await;
        }
    }

    /// Returns the webhook's next free time, and moves that time on by `interval`.
    fn reserve(&self, url: &str, interval: Duration) -> Instant {
        let mut schedule = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        schedule.retain(|_, next| *next > now);
        let next = schedule.entry(Sha256::digest(url.trim()).into()).or_insert(now);
        let reserved = *next;
        *next = reserved + interval;
        reserved
    }
}

/// Whether one post to the channel may hold several notifications.
pub(super) fn merges(channel: &Channel) -> bool {
    matches!(&channel.way, ChannelTransport::Webhook(hook) if post_interval(hook.shape).is_some())
}

/// Appends the text of `next` to `post` if all of it fits. Returns whether it did.
pub(super) fn merge(post: &mut Notification, next: &Notification) -> bool {
    let fits = post.text.len() + SEPARATOR.len() + next.text.len() <= TEXT_MAX;
    if fits {
        post.text.extend([SEPARATOR, &next.text]);
    }
    fits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_posts_to_one_webhook_stay_within_its_limit() {
        for (shape, limit, seconds) in [
            (Shape::DingTalk, 20, 60),
            (Shape::WeCom, 20, 60),
            (Shape::Feishu, 100, 60),
            (Shape::Feishu, 5, 1),
            (Shape::Slack, 1, 1),
        ] {
            let pacer = WebhookPacer::default();
            let posts = (0..120).map(|_| async {
                pacer.wait(shape, "robot").await;
                Instant::now()
            });
            let mut times = futures::future::join_all(posts).await;
            times.sort();
            for window in times.windows(limit + 1) {
                assert!(window[limit] - window[0] > Duration::from_secs(seconds), "{shape:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn other_robots_and_plain_webhooks_do_not_wait() {
        let (pacer, start) = (WebhookPacer::default(), Instant::now());
        for robot in ["a", "b"] {
            pacer.wait(Shape::DingTalk, robot).await;
            pacer.wait(Shape::Plain, "hook").await;
        }
        assert_eq!(start.elapsed(), Duration::ZERO);
    }
}
