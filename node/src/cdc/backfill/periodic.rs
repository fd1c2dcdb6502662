//! Runs the comparisons of `snapshot.verifyInterval` beside snapshots and repairs, which never wait
//! for a comparison.
//!
//! A signal ([`ComparisonSignal`]) is a sign that a topic may differ from its table. It makes the
//! table's comparison due before the interval has passed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidewire_cdc::checks::backfill::IDLE_INTERVAL;
use tidewire_cdc::checks::backfill::periodic::{ComparisonAttempt, ComparisonPlan, TableFindings};
use tidewire_cdc::checks::verify::Caveat;
use tidewire_cdc::stream::snapshot::TaskTable;
use tidewire_cdc::stream::tracker::TrackerMessage;
use tidewire_cdc::tables::objects::may_write_to;
use tidewire_cdc::tables::table_state::{Comparer, TableEvent, TableFinding, VerdictDoubt};
use tidewire_delivery::signals::{ComparisonSignal, SignalWaits};
use tidewire_postgres::snapshot::estimate_rows;
use tidewire_shared::{TableOid, VerdictKind};
use tokio::time::sleep;

use super::{Backfills, TrackerLink, delivered_lsn};
use crate::cdc::verify::PeriodicCheck;
use crate::clock::{monotonic_now, wall_now};
use crate::runtime::exit::PartResult;
use crate::runtime::repeating::RepeatingPart;
use crate::timing::TIMING;

/// How often a running comparison learns how far the task has delivered, and whether to pause.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct ScheduledComparisons {
    backfills: Arc<Backfills>,
    link: TrackerLink,
    interval: Duration,
}

impl RepeatingPart for ScheduledComparisons {
    async fn step(&mut self) -> PartResult {
        let set = self.link.view().in_force.set;
        let plan = ComparisonPlan {
            tables: &set.tables,
            interval: self.interval,
            first_retry: TIMING.automatic_repair,
        };
        if let Some(compared) = self.compared_tables() {
            self.backfills.status.set_compared(compared);
            self.finish().await;
            sleep(plan.pause()).await;
        } else {
            self.pass_signals().await;
            let has_begun = Box::pin(self.start(&plan)).await;
            if !has_begun {
                sleep(IDLE_INTERVAL).await;
            }
        }
        Ok(None)
    }
}

impl ScheduledComparisons {
    /// Returns `None` if the task has no schedule, and then discards any earlier comparison.
    pub(super) fn new(backfills: &Arc<Backfills>, link: &TrackerLink) -> Option<Self> {
        let Some(interval) = backfills.verify_interval else {
            discard(backfills);
            return None;
        };
        Some(Self { backfills: Arc::clone(backfills), link: link.clone(), interval })
    }

    fn compared_tables(&self) -> Option<BTreeSet<TableOid>> {
        let state = self.backfills.context.state.lock();
        state.periodic_attempt.as_ref().map(|attempt| attempt.tables().clone())
    }

    /// Makes the tables due whose signals have waited long enough. This happens only between two
    /// comparisons, because a running one may have missed the cause.
    async fn pass_signals(&self) {
        let context = &self.backfills.context;
        let waits = SignalWaits { first: TIMING.automatic_repair, longest: self.interval };
        let of_topics =
            context.telemetry.target_logs.lock().signals.take_due(waits, monotonic_now());
        let mut signals = context.state.lock().table_signals.take_due(waits, monotonic_now());
        let of_topics = BTreeMap::from_iter(of_topics);
        if !of_topics.is_empty() {
            let set = self.link.view().in_force.set;
            let tables = set.tables.iter();
            signals.extend(
                tables.filter_map(|table| Some((table.oid, *of_topics.get(&table.topic)?))),
            );
        }

        let events = signals.into_iter().map(|(table, signal)| {
            tracing::info!(%table, ?signal, "a signal makes a comparison due");
            (
                table,
                TableEvent::Suspected {
                    has_deleted_records: signal == ComparisonSignal::DeletedRecords,
                },
            )
        });
        let events: Vec<_> = events.collect();
        if !events.is_empty() {
            self.link.send(TrackerMessage::Tables(events)).await;
        }
    }

    /// Returns the estimated rows of the `due` tables. If the source does not answer, shortens
    /// `due` to one topic, whose comparison then reports the error.
    async fn estimate_rows(&self, due: &mut Vec<Vec<TableOid>>) -> BTreeMap<TableOid, u64> {
        if due.len() > 1
            && let Ok(sql) = self.backfills.source.connect().await
            && let Ok(rows) = estimate_rows(&sql, &due.concat()).await
        {
            return rows;
        }
        due.truncate(1);
        BTreeMap::new()
    }

    /// Whether a comparison may start now, if one is due: the pipeline has compared its catalog
    /// with the source since its tables last changed, and has no backlog, snapshot or repair.
    fn may_start(&self) -> bool {
        let view = self.link.view();
        view.observations > 0
            && view.in_force.are_all_observed()
            && !self.backfills.context.is_busy()
    }

    /// Starts a comparison if one is due and may start. Returns whether one has begun; if not, no
    /// request was sent to any server.
    async fn start(&self, plan: &ComparisonPlan<'_>) -> bool {
        if plan.due(&self.link.view().tables, wall_now()).is_empty() || !self.may_start() {
            return false;
        }

        // Waiting for the comparisons of other tasks can take minutes, so the conditions are
        // checked again afterwards.
        let Some(permit) = PeriodicCheck::wait_for_turn().await else { return false };
        let tables = self.link.view().tables;
        let mut due = plan.due(&tables, wall_now());
        let has_same_tables = *self.link.view().in_force.set.tables == *plan.tables;
        if due.is_empty() || !has_same_tables || !self.may_start() {
            return false;
        }

        let rows = self.estimate_rows(&mut due).await;
        let request = plan.request(&tables, &due, &rows);
        let mut attempt = ComparisonAttempt::new(&request, monotonic_now());
        let begun = TableEvent::ComparisonBegun(Comparer::Schedule, wall_now());
        let events = attempt.tables().iter().map(|table| (*table, begun.clone()));
        self.link.send(TrackerMessage::Tables(events.collect())).await;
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

        let mut events = Vec::new();
        for (oid, mut finding) in findings {
            if finding.is_difference()
                && let Some(table) = self.backfills.table(&self.link, oid)
            {
                match self.other_writer(&table.topic).await {
                    Some(doubt) => finding = TableFinding::Failed(doubt),
                    None => self.reset_signals(&table),
                }
            }
            let ended = TableEvent::ComparisonEnded(Comparer::Schedule, wall_now(), finding);
            events.push((oid, ended));
        }
        self.link.send(TrackerMessage::Tables(events)).await;
    }

    /// Ends the backoff of a table's signals once it newly differs.
    fn reset_signals(&self, table: &TaskTable) {
        let context = &self.backfills.context;
        let state = self.link.view().tables;
        if state.verdict(table.oid).is_none_or(|verdict| verdict.kind != VerdictKind::Differs) {
            context.telemetry.target_logs.lock().signals.reset(&table.topic);
            context.state.lock().table_signals.reset(&table.oid);
        }
    }

    /// Passes the task's progress to the running comparison. Returns the findings once they are
    /// final.
    fn poll(&self) -> Option<TableFindings> {
        let report = self.backfills.context.telemetry.status.report();
        let is_busy = self.backfills.context.is_busy();
        let observations = self.link.view().observations;

        let state = &mut *self.backfills.context.state.lock();
        let Some(attempt) = &mut state.periodic_attempt else { return Some(TableFindings::new()) };
        let check = state.periodic_check.as_mut();
        if let Some(result) = check.and_then(|check| check.poll(delivered_lsn(&report), is_busy)) {
            state.periodic_check = None;
            attempt.finish(result, observations);
        }
        attempt.poll(monotonic_now(), is_busy, observations)
    }

    /// Checks whether another task may have begun to write to a topic during the comparison. If so,
    /// or if the check fails, returns the reason to report.
    async fn other_writer(&self, topic: &str) -> Option<VerdictDoubt> {
        match self.backfills.other_tasks.last_known_topics().await {
            Ok(others) => may_write_to(&others, topic).then(|| {
                let (reason, remedy) = Caveat::SharedTopic.explain();
                VerdictDoubt::new(reason, remedy)
            }),
            Err(fault) => Some(VerdictDoubt::new(fault.to_string(), fault.remedy)),
        }
    }
}

fn discard(backfills: &Backfills) {
    backfills.status.set_compared(BTreeSet::new());

    let mut state = backfills.context.state.lock();
    state.periodic_attempt = None;
    state.periodic_check = None;
}
