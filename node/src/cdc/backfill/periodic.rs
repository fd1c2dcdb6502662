//! Runs the comparisons of `snapshot.verifyInterval` beside snapshots and repairs, which never wait
//! for a comparison.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidewire_cdc::checks::backfill::IDLE_INTERVAL;
use tidewire_cdc::checks::backfill::periodic::{Attempt, Findings, Plan, is_busy};
use tidewire_cdc::checks::verify::Caveat;
use tidewire_cdc::stream::snapshot::TaskTable;
use tidewire_cdc::stream::tracker::TrackerMessage;
use tidewire_cdc::tables::objects::may_write_to;
use tidewire_cdc::tables::table_state::{Finding, TableEvent};
use tidewire_shared::TableOid;
use tokio::time::sleep;

use super::{Backfills, TrackerLink, delivered_lsn};
use crate::cdc::verify::PeriodicCheck;
use crate::clock::{mono_ms, now_ms};
use crate::runtime::exit::PartResult;
use crate::runtime::repeating::RepeatingPart;
use crate::timing::TIMING;

/// How often a running comparison learns how far the task has delivered, and whether to pause.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct ScheduledComparisons {
    backfills: Arc<Backfills>,
    link: TrackerLink,
    tables: Vec<TaskTable>,
    interval: Duration,
}

impl RepeatingPart for ScheduledComparisons {
    async fn step(&mut self) -> PartResult {
        let plan = Plan {
            tables: &self.tables,
            interval: self.interval,
            first_retry: TIMING.automatic_repair,
        };
        if let Some(compared) = self.compared_tables() {
            self.backfills.status.set_compared(compared);
            self.finish().await;
            sleep(plan.pause()).await;
        } else if !Box::pin(self.start(&plan)).await {
            sleep(IDLE_INTERVAL).await;
        }
        Ok(None)
    }
}

impl ScheduledComparisons {
    /// Returns `None` if the task has no schedule, and then discards any earlier comparison.
    pub(super) fn new(backfills: &Arc<Backfills>, link: &TrackerLink) -> Option<Self> {
        let Some(interval) = backfills.task.snapshot.verify_interval else {
            discard(backfills);
            return None;
        };
        Some(Self {
            backfills: Arc::clone(backfills),
            link: link.clone(),
            tables: backfills.objects.task_tables(),
            interval: interval.duration(),
        })
    }

    fn compared_tables(&self) -> Option<BTreeSet<TableOid>> {
        let state = self.backfills.context.state.lock();
        state.periodic_attempt.as_ref().map(|attempt| attempt.tables().clone())
    }

    /// Whether a comparison may start now, if one is due.
    fn may_start(&self) -> bool {
        self.link.view().observations > 0
            && !is_busy(&self.backfills.context.telemetry.status.report())
    }

    /// Starts a comparison if one is due and may start. Returns whether one has begun; if not, no
    /// request was sent to any server.
    async fn start(&self, plan: &Plan<'_>) -> bool {
        if plan.due(&self.link.view().tables, now_ms()).is_none() || !self.may_start() {
            return false;
        }

        // Waiting for the comparisons of other tasks can take minutes, so the conditions are
        // checked again afterwards.
        let Some(permit) = PeriodicCheck::wait_for_turn().await else { return false };
        let tables = self.link.view().tables;
        let Some(request) = plan.due(&tables, now_ms()) else { return false };
        if !self.may_start() {
            return false;
        }

        let mut attempt = Attempt::new(&request, now());
        for table in attempt.tables() {
            self.link
                .send(TrackerMessage::Table(*table, TableEvent::ComparisonBegun(now_ms())))
                .await;
        }
        let input = self.backfills.comparison_input(&self.link, request).await;
        let check = input.and_then(|input| PeriodicCheck::start(permit, input, tables));

        let mut state = self.backfills.context.state.lock();
        match check {
            Ok(check) => state.periodic_check = Some(check),
            Err(fault) => attempt.finish(Err(fault), 0),
        }
        state.periodic_attempt = Some(attempt);
        true
    }

    /// Waits for the findings, and passes them to the tracker.
    async fn finish(&self) {
        let findings = loop {
            match self.poll() {
                Some(findings) => break findings,
                None => sleep(POLL_INTERVAL).await,
            }
        };
        discard(&self.backfills);

        for (table, mut finding) in findings {
            if finding.is_difference()
                && let Some(reason) = self.other_writer(table).await
            {
                finding = Finding::Failed(reason);
            }
            let event = TableEvent::ComparisonEnded(now_ms(), finding);
            self.link.send(TrackerMessage::Table(table, event)).await;
        }
    }

    fn poll(&self) -> Option<Findings> {
        let report = self.backfills.context.telemetry.status.report();
        let is_busy = is_busy(&report);
        let observations = self.link.view().observations;

        let state = &mut *self.backfills.context.state.lock();
        let Some(attempt) = &mut state.periodic_attempt else { return Some(Findings::new()) };
        let check = state.periodic_check.as_mut();
        if let Some(result) = check.and_then(|check| check.poll(delivered_lsn(&report), is_busy)) {
            state.periodic_check = None;
            attempt.finish(result, observations);
        }
        attempt.poll(now(), is_busy, observations)
    }

    /// Checks whether another task may have begun to write to a table's topic during the
    /// comparison. If so, or if the check fails, returns the reason to report.
    async fn other_writer(&self, table: TableOid) -> Option<String> {
        let topic = self.backfills.status.table(table)?.topic;
        match self.backfills.other_tasks.last_known_topics().await {
            Ok(others) => {
                may_write_to(&others, &topic).then(|| Caveat::SharedTopic.explain().0.to_owned())
            }
            Err(fault) => Some(fault.to_string()),
        }
    }
}

fn discard(backfills: &Backfills) {
    backfills.status.set_compared(BTreeSet::new());

    let mut state = backfills.context.state.lock();
    state.periodic_attempt = None;
    state.periodic_check = None;
}

fn now() -> Duration {
    Duration::from_millis(mono_ms())
}
