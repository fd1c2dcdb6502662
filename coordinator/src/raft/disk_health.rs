//! Detects slow, failed and hung writes to a database file.
//!
//! A failure is permanent. After a failed fsync the page cache no longer shows what is on the disk,
//! so the coordinator stops, and its next start verifies the files.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tidewire_metrics::Latency;
use tidewire_shared::{Fault, FaultKind, Remedy};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::disk::DiskError;

/// Seconds after which a pending write is reported.
const STALLED_SECONDS: u32 = 5;
/// Seconds after which a pending write counts as failed.
const HUNG_SECONDS: u32 = 30;

/// A disk whose commits take this long is slow.
const SLOW_THRESHOLD: Duration = Duration::from_millis(250);
/// How often a slow disk is logged.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
struct RecentCommits {
    /// The durations of the last two commits, oldest first.
    durations: [Duration; 2],
    warned_at: Option<Instant>,
}

#[derive(Debug)]
enum Condition {
    Working,
    Stalled,
    Failed(String),
}

/// The condition of one file. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct DiskHealth {
    path: Arc<Path>,
    condition: watch::Sender<Condition>,
    /// Durations of durable commits.
    pub(super) fsyncs: Latency,
    recent: Arc<Mutex<RecentCommits>>,
    /// Cancelled once the file is closed and nothing writes to it any more.
    pub(super) closed: CancellationToken,
}

impl DiskHealth {
    pub(super) fn new(path: &Path) -> Self {
        let condition = watch::Sender::new(Condition::Working);
        Self {
            path: path.into(),
            condition,
            fsyncs: Latency::default(),
            recent: Arc::default(),
            closed: CancellationToken::new(),
        }
    }

    /// Records the duration of a durable commit, and warns of a slow disk.
    pub(super) fn record_commit(&self, duration: Duration) {
        self.fsyncs.observe(duration);
        let [_, previous] = self.recent().durations;
        self.recent().durations = [previous, duration];

        let is_due = self.recent().warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due && self.slow_commit_time().is_some() {
            self.recent().warned_at = Some(Instant::now());
            tracing::warn!(
                file = %self.path.display(),
                commit_ms = duration.as_millis(),
                "the disk is slow, which delays elections and failovers; move the data directory to a faster one"
            );
        }
    }

    /// Returns how long a commit takes if the disk is slow. One slow commit does not count.
    pub(super) fn slow_commit_time(&self) -> Option<Duration> {
        self.recent().durations.into_iter().min().filter(|duration| *duration >= SLOW_THRESHOLD)
    }

    fn recent(&self) -> MutexGuard<'_, RecentCommits> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a write and records how it ends.
    pub(super) async fn observe<T>(
        &self,
        write: impl Future<Output = Result<T, DiskError>>,
    ) -> Result<T, DiskError> {
        let result = tokio::select! {
            biased;
            result = write => result,
            error = self.watchdog() => Err(error),
        };
        self.set(match &result {
            Ok(_) => Condition::Working,
            Err(error) => Condition::Failed(error.to_string()),
        });
        result
    }

    /// Marks a pending write as stalled, and returns an error once the write counts as hung. It
    /// counts one-second sleeps instead of reading a clock, so that a suspended process does not
    /// blame its disk.
    async fn watchdog(&self) -> DiskError {
        for seconds in 1..=HUNG_SECONDS {
            tokio::time::sleep(Duration::from_secs(1)).await;
            if seconds == STALLED_SECONDS {
                tracing::warn!(file = %self.path.display(), seconds, "a disk write is stalled");
                self.set(Condition::Stalled);
            }
        }
        format!("the disk did not respond for {HUNG_SECONDS} s").into()
    }

    fn set(&self, next: Condition) {
        self.condition.send_modify(|condition| {
            if !matches!(condition, Condition::Failed(_)) {
                *condition = next;
            }
        });
    }

    /// Describes the failed or stalled write, if there is one.
    pub(super) fn fault(&self) -> Option<Fault> {
        let message = match &*self.condition.borrow() {
            Condition::Working => return None,
            Condition::Stalled => format!("a write has been pending for over {STALLED_SECONDS} s"),
            Condition::Failed(cause) => format!("cannot write: {cause}"),
        };
        let object = format!("file {}", self.path.display());
        Some(
            Fault::new(FaultKind::Internal, object, message).remedy(
                Remedy::from("free space on the disk or repair it")
                    .then("restart the coordinator with the same data directory"),
            ),
        )
    }

    /// Waits until a write has failed.
    pub(super) async fn failed(&self) {
        let mut conditions = self.condition.subscribe();
        // The wait cannot fail, because `self` holds a sender.
        drop(conditions.wait_for(|condition| matches!(condition, Condition::Failed(_))).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_write_is_reported_until_it_completes() {
        let health = DiskHealth::new(Path::new("log.redb"));
        let write = async {
            tokio::time::sleep(Duration::from_secs(10)).await;
            Ok(health.fault())
        };
        let during = health.observe(write).await.expect("written").expect("reported");
        assert!(during.message.contains("pending"), "{during}");
        assert_eq!(health.fault(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn hung_write_fails_permanently() {
        let health = DiskHealth::new(Path::new("log.redb"));
        health.observe::<()>(std::future::pending()).await.expect_err("hung");
        health.observe(async { Ok(()) }).await.expect("written");
        health.failed().await;
        assert!(health.fault().expect("failed").message.contains("did not respond for 30 s"));
    }
}
