//! Output for a retrying shard: its retry window, next attempt and last error.

use serde::Serialize;
use tidewire_proto::convert::{ConvertError, optional};
use tidewire_proto::task::v1 as wire;
use tidewire_shared::Fault;

use super::time;

/// The `retry` object of a shard in a task's JSON.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RetryView {
    since: Option<String>,
    /// When the task fails unless the shard recovers first.
    until: Option<String>,
    next_attempt: Option<String>,
    /// The most recent error.
    error: Option<Fault>,
}

impl RetryView {
    /// Returns `None` if the shard is not retrying.
    pub(super) fn of(report: &wire::ShardReport) -> Result<Option<Self>, ConvertError> {
        if report.phase() != wire::ShardPhase::Retrying || report.retrying_since_ms == 0 {
            return Ok(None);
        }
        Ok(Some(Self {
            since: time(report.retrying_since_ms),
            until: time(report.retry_until_ms),
            next_attempt: time(report.next_attempt_ms),
            error: optional("shard.fault", report.fault.clone())?,
        }))
    }

    /// Renders the retry window. The error is among the task's problems.
    pub(super) fn line(&self, shard: &str) -> String {
        let since = self.since.as_deref().unwrap_or("-");
        let until = self.until.as_deref().unwrap_or("-");
        let next = self.next_attempt.as_deref().unwrap_or("-");
        format!("retrying: shard {shard} since {since}, next attempt {next}, fails at {until}")
    }
}
