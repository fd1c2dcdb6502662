//! Checks that scheduled comparisons happen, and that they report no difference.

use std::time::Duration;

use anyhow::{Result, ensure};
use jiff::Timestamp;
use serde_json::Value;
use tidewire_testbed::wait;

use super::Invariant;
use super::run::Run;
use crate::items;

/// How long the tasks of a run may take to compare each table once.
const ROUND_TIMEOUT: Duration = Duration::from_secs(180);

pub(super) fn check_explained(status: &Value) -> Result<()> {
    for table in items(&status["tables"]) {
        if let Some(drift) = items(&table["drift"]).find(|it| it["cause"] == "unexplained") {
            return Err(Invariant::Explained.broken(format!("{} has {drift}", table["name"])));
        }
    }
    Ok(())
}

impl Run<'_> {
    /// Waits until each table has matched again, or says why it cannot. Returns the number that
    /// have matched.
    pub(super) fn wait_for_comparisons(&self) -> Result<usize> {
        let since = Timestamp::now();
        let mut matched = 0;
        for task in self.started() {
            let count: usize = wait::within(ROUND_TIMEOUT, "each table is compared", || {
                count_matches(&self.cluster.task(&task)?, since).map(Some)
            })?;
            matched += count;
            check_explained(&self.cluster.task(&task)?)?;
        }
        Ok(matched)
    }
}

/// Fails while a table still waits for its turn.
fn count_matches(status: &Value, since: Timestamp) -> Result<usize> {
    let is_scheduled = |table: &&Value| {
        status["phase"] == "Synchronizing"
            && table["state"] == "streaming"
            && table["error"].is_null()
            && table["comparison"].is_object()
            // Records that describe some rows only in part never lead to a match.
            && table["verdict"]["result"] != "sampled"
    };

    let mut matched = 0;
    for table in items(&status["tables"]).filter(is_scheduled) {
        let comparison = &table["comparison"];
        let matched_at =
            comparison["matchedAt"].as_str().map(str::parse::<Timestamp>).transpose()?;
        if matched_at >= Some(since) {
            matched += 1;
        } else {
            ensure!(comparison["obstacle"].is_string(), "{table}");
        }
    }
    Ok(matched)
}
