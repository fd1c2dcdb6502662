//! The actor that runs all comparisons of a shard's tables, and passes their results to whichever
//! pipeline runs by then (docs/adr/0077-store-what-a-verdict-rests-on.md).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tidewire_cdc::compare::TableHistory;
use tidewire_cdc::compare::schedule::ComparisonPlan;
use tidewire_cdc::snapshot::backfill::{ComparisonMode, ComparisonRequest, IDLE_INTERVAL};
use tidewire_cdc::stream::tracker::TrackerMessage;
use tidewire_cdc::tables::objects::may_write_to;
use tidewire_cdc::tables::table_state::{Comparer, TableEvent, TableFinding, VerdictDoubt};
use tidewire_postgres::snapshot::estimate_rows;
use tidewire_shared::status::job::JobName;
use tidewire_shared::status::verdict::ComparisonIntervals;
use tidewire_shared::{Fault, FaultKind, TableOid};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};
use tokio::time::sleep;

use super::requests::{
    ComparisonCall, PipelineAccess, RepairResult, ShardComparisons, VerifyOptions, VerifyOrder,
};
use super::run::{ComparisonInput, TableResult, TableVerification};
use crate::clock::wall_now;
use crate::runtime::jobs::PeriodicJob;
use crate::runtime::telemetry::ShardTelemetry;
use crate::runtime::verification::{
    ComparisonClass, ComparisonQueue, VerificationState, abandoned, ended, spawn_runtime,
};
use crate::timing::TIMING;

/// The requests that can wait for the actor, and the groups of results that can wait to be stored.
const QUEUE_CAPACITY: usize = 64;
/// How often a running comparison learns whether to pause, and its activity is reported.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long an automatic comparison may wait for its task: while that is busy, and
/// while it has no pipeline. The comparisons of the node's other tasks wait meanwhile.
const MAX_PAUSE: Duration = Duration::from_mins(10);
const MAX_OUTAGE: Duration = Duration::from_secs(30);

static JOB: PeriodicJob =
    PeriodicJob::new(JobName::Comparisons, "a wrong topic would go unnoticed");

/// The actor of a shard, before its first pipeline.
pub(crate) struct ComparisonActor {
    calls: mpsc::Receiver<ComparisonCall>,
    pipelines: watch::Receiver<Option<Arc<PipelineAccess>>>,
    queue: ComparisonQueue,
    telemetry: ShardTelemetry,
}

impl ComparisonActor {
    pub(crate) fn new(
        queue: &ComparisonQueue,
        telemetry: &ShardTelemetry,
    ) -> (Self, ShardComparisons) {
        let (sender, calls) = mpsc::channel(QUEUE_CAPACITY);
        let (pipeline, pipelines) = watch::channel(None);
        let actor = Self { calls, pipelines, queue: queue.clone(), telemetry: telemetry.clone() };
        (actor, ShardComparisons { calls: sender, pipeline, queue: queue.clone() })
    }

    /// Serves requests and the schedule until it is dropped, which stops all comparisons.
    pub(crate) async fn run(self) {
        let Self { mut calls, mut pipelines, queue, telemetry } = self;
        let first = loop {
            if let Some(pipeline) = pipelines.borrow_and_update().clone() {
                break pipeline;
            }
            // A request that precedes the first pipeline is dropped.
            tokio::select! {
                biased;
                Ok(()) = pipelines.changed() => {}
                Some(call) = calls.recv() => drop(call),
                else => return,
            }
        };

        let pipeline = watch::Sender::new(first);
        let driver = ComparisonDriver { pipeline, queue, running: RefCell::default() };
        let serve = async {
            let mut served = FuturesUnordered::new();
            loop {
                tokio::select! {
                    biased;
                    Ok(()) = pipelines.changed() => {
                        if let Some(pipeline) = pipelines.borrow_and_update().clone() {
                            driver.pipeline.send_replace(pipeline);
                        }
                    }
                    Some(call) = calls.recv() => served.push(driver.serve(call)),
                    Some(()) = served.next() => {}
                    else => return,
                }
            }
        };
        tokio::join!(serve, driver.follow_schedule(), driver.report_rounds(&telemetry));
    }
}

struct ComparisonDriver {
    /// The newest pipeline, which may have ended.
    pipeline: watch::Sender<Arc<PipelineAccess>>,
    queue: ComparisonQueue,
    /// The comparisons that have a thread. Each is cancelled when it ends.
    running: RefCell<Vec<VerificationState>>,
}

/// A comparison that has got a thread. Dropping it stops the thread.
struct AdmittedComparison {
    permit: Option<OwnedSemaphorePermit>,
    verification: VerificationState,
}

impl AdmittedComparison {
    fn new(permit: OwnedSemaphorePermit, verification: VerificationState) -> Self {
        Self { permit: Some(permit), verification }
    }
}

impl Drop for AdmittedComparison {
    fn drop(&mut self) {
        self.verification.cancel();
    }
}

impl ComparisonDriver {
    fn pipeline(&self) -> Arc<PipelineAccess> {
        Arc::clone(&self.pipeline.borrow())
    }

    async fn serve(&self, call: ComparisonCall) {
        match call {
            ComparisonCall::Verify(order) => self.verify(order).await,
            ComparisonCall::Repair(request, mut reply) => tokio::select! {
                result = self.repair(request) => drop(reply.send(result)),
                () = reply.closed() => {}
            },
        }
    }

    async fn verify(&self, order: VerifyOrder) {
        let VerifyOrder { id, options, reply } = order;
        let mut comparison = match self.queue.admit(ComparisonClass::Requested, id) {
            Ok((permit, verification)) => AdmittedComparison::new(permit, verification),
            Err(fault) => return drop(reply.send(Err(fault))),
        };
        drop(reply.send(Ok(())));

        let view = self.pipeline().link.view();
        let names: BTreeSet<_> = options.tables.iter().collect();
        let tables = view.in_force.set.tables.iter();
        let tables = tables
            .filter(|table| names.is_empty() || names.contains(&table.name.to_string()))
            .map(|table| (table.oid, TableHistory::of(&view.tables, table.oid)));
        let request = ComparisonRequest::whole(ComparisonMode::Verify, tables);
        let comparer = Some(Comparer::Request(id));
        let result = self.compare(&mut comparison, request, Some(options), comparer).await;
        comparison.verification.finish(result.map(drop));
    }

    async fn repair(&self, request: ComparisonRequest) -> RepairResult {
        let permit = self.queue.wait(ComparisonClass::Repair).await?;
        let mut comparison = AdmittedComparison::new(permit, VerificationState::new());
        let wanted = request.tables.clone();
        let results = self.compare(&mut comparison, request, None, None).await?;

        let task = self.pipeline().context.task()?;
        let outcomes = results.into_iter().filter_map(|TableResult { table, listed, .. }| {
            let only_values = wanted.get(&table.oid)?.only_values;
            Some((table.oid, listed.finish(&task, table, only_values)))
        });
        Ok(outcomes.collect())
    }

    async fn follow_schedule(&self) {
        let task = self.pipeline().context.task();
        let Some(interval) = task.ok().and_then(|task| task.snapshot.verify_interval) else {
            return;
        };
        let regular = interval.duration();
        let intervals = ComparisonIntervals { regular, first_retry: TIMING.automatic_repair };
        loop {
            let pause = self.compare_due(intervals).await;
            sleep(pause.unwrap_or(IDLE_INTERVAL)).await;
        }
    }

    /// Compares the tables that are due, and returns the pause before the next comparison. Returns
    /// `None` if none has begun, and no request was sent to any server.
    async fn compare_due(&self, intervals: ComparisonIntervals) -> Option<Duration> {
        self.due_tables(intervals)?;
        // Waiting for the comparisons of other tasks can take minutes, so the conditions are
        // checked again afterwards.
        let permit = self.queue.wait(ComparisonClass::ScheduledTables).await.ok()?;
        let mut due = self.due_tables(intervals)?;
        let rows = self.estimate_rows(&mut due).await;

        let view = self.pipeline().link.view();
        let plan = ComparisonPlan { tables: &view.in_force.set.tables, intervals };
        let request = plan.request(&view.tables, &due, &rows);
        let tables: Vec<_> = request.tables.keys().copied().collect();
        let pause = plan.pause();
        drop(view);

        let mut comparison = AdmittedComparison::new(permit, VerificationState::new());
        let result = self.compare(&mut comparison, request, None, Some(Comparer::Schedule)).await;
        // An interruption is no failure: the tables simply remain due.
        if let Err(fault) = result
            && fault.kind != FaultKind::Coordination
        {
            let finding = TableFinding::Failed(VerdictDoubt::new(fault.to_string(), fault.remedy));
            let findings = tables.into_iter().map(|table| (table, finding.clone()));
            self.record(Comparer::Schedule, findings.collect()).await;
        }
        self.pipeline().status.set_compared(BTreeSet::new());
        Some(pause)
    }

    /// Returns the tables that are due, by topic, if there are any and a comparison may start. It
    /// may once the pipeline has compared its catalog with the source since its tables last
    /// changed, and has no backlog, snapshot or repair.
    fn due_tables(&self, intervals: ComparisonIntervals) -> Option<Vec<Vec<TableOid>>> {
        let PipelineAccess { context, link, .. } = &*self.pipeline();
        let view = link.view();
        let plan = ComparisonPlan { tables: &view.in_force.set.tables, intervals };
        let due = plan.due(&view.tables, wall_now());
        let may_start = !due.is_empty()
            && view.observations > 0
            && view.in_force.are_all_observed()
            && !context.kill.is_tripped()
            && !context.is_busy();
        may_start.then_some(due)
    }

    /// Returns the estimated rows of the `due` tables. If the source does not answer, shortens
    /// `due` to one topic, whose comparison then reports the error.
    async fn estimate_rows(&self, due: &mut Vec<Vec<TableOid>>) -> BTreeMap<TableOid, u64> {
        if due.len() > 1
            && let Ok(sql) = self.pipeline().source.connect().await
            && let Ok(rows) = estimate_rows(&sql, &due.concat()).await
        {
            return rows;
        }
        due.truncate(1);
        BTreeMap::new()
    }

    /// Runs a comparison. With a `comparer`, its results become verdicts as they arrive. Otherwise
    /// they are returned.
    async fn compare(
        &self,
        comparison: &mut AdmittedComparison,
        mut request: ComparisonRequest,
        options: Option<VerifyOptions>,
        comparer: Option<Comparer>,
    ) -> Result<Vec<TableResult>, Fault> {
        let verification = comparison.verification.clone();
        let tables: Vec<_> = request.tables.keys().copied().collect();
        let watched = self.watch(&verification, request.mode, &tables);

        let compared = async {
            if let Some(comparer) = comparer {
                verification.progress("waiting for the task to commit".to_owned())?;
                let begun = TableEvent::ComparisonBegun(comparer, wall_now());
                self.commit(comparer, tables.iter().map(|table| (*table, begun.clone())).collect())
                    .await;
                // Whatever changes a history from now on also interrupts the comparison.
                let state = self.pipeline().link.view().tables;
                request
                    .tables
                    .iter_mut()
                    .for_each(|(oid, table)| table.history.renew(&state, *oid));
            }
            let pipeline = self.pipeline();
            let known_topics = pipeline.other_tasks.topics().await?;
            let input = ComparisonInput::new(pipeline, request, options, known_topics.clone())?;

            let (sender, mut groups) = mpsc::channel(QUEUE_CAPACITY);
            let thread = self.spawn(comparison, input, sender)?;
            let mut results = Vec::new();
            while let Some(mut group) = groups.recv().await {
                self.note_new_writers(&known_topics, &mut group).await?;
                if let Some(comparer) = comparer {
                    let findings = group.drain(..).map(|result| (result.table.oid, result.finding));
                    self.record(comparer, findings.collect()).await;
                }
                results.append(&mut group);
            }
            thread.await.map_err(|_| ended())?.map(|()| results)
        };
        tokio::select! {
            results = compared => results,
            () = watched => Err(abandoned()),
        }
    }

    /// Starts the thread of a comparison, and returns the receiver of its result.
    fn spawn(
        &self,
        comparison: &mut AdmittedComparison,
        input: ComparisonInput,
        groups: mpsc::Sender<Vec<TableResult>>,
    ) -> Result<oneshot::Receiver<Result<(), Fault>>, Fault> {
        let verification = comparison.verification.clone();
        self.running.borrow_mut().push(verification.clone());
        let permit = comparison.permit.take();
        let (sender, result) = oneshot::channel();
        spawn_runtime(
            "verify",
            async move || Box::pin(TableVerification::run(&verification, &input, &groups)).await,
            move |result| {
                drop(permit);
                drop(sender.send(result));
            },
        )?;
        Ok(result)
    }

    /// Shows a comparison in the status of its `tables`, and pauses a scheduled one while the task
    /// is busy. Returns once the comparison is abandoned, or has waited too long for its task.
    async fn watch(
        &self,
        verification: &VerificationState,
        mode: ComparisonMode,
        tables: &[TableOid],
    ) {
        let mut worked_at = Instant::now();
        let mut streamed_at = worked_at;
        while !verification.is_abandoned()
            && worked_at.elapsed() < MAX_PAUSE
            && streamed_at.elapsed() < MAX_OUTAGE
        {
            let PipelineAccess { context, status, .. } = &*self.pipeline();
            let is_paused = mode == ComparisonMode::Scheduled && context.is_busy();
            verification.set_paused(is_paused);
            if !is_paused {
                worked_at = Instant::now();
            }
            if mode == ComparisonMode::Verify || !context.kill.is_tripped() {
                streamed_at = Instant::now();
            }

            match mode {
                ComparisonMode::Scheduled => status.set_compared(tables.iter().copied().collect()),
                ComparisonMode::Repair => {
                    status.set_repair_activity(tables, Some(verification.activity()))
                }
                ComparisonMode::Check | ComparisonMode::Verify => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Withdraws the results of the topics that another task has begun to write to, since the other
    /// tasks had the `known` ones. Such a comparison is repeated.
    async fn note_new_writers(
        &self,
        known: &[String],
        results: &mut [TableResult],
    ) -> Result<(), Fault> {
        if results.iter().all(|result| result.listed.is_empty() && !result.finding.is_difference())
        {
            return Ok(());
        }
        let mut topics = self.pipeline().other_tasks.topics().await?;
        topics.retain(|topic| !known.contains(topic));
        for result in results.iter_mut().filter(|result| may_write_to(&topics, &result.table.topic))
        {
            let fault =
                Fault::new(FaultKind::TargetBusy, "comparison", "another task has new topics");
            result.finding = fault.clone().into();
            result.table.obstacle = Some(fault);
        }
        Ok(())
    }

    /// Makes `findings` the verdicts of their tables, and waits until that is durable.
    async fn record(&self, comparer: Comparer, findings: Vec<(TableOid, TableFinding)>) {
        let events = findings.into_iter().map(|(table, finding)| {
            (table, TableEvent::ComparisonEnded(comparer, wall_now(), finding))
        });
        self.commit(comparer, events.collect()).await;
    }

    /// Sends the `events` of a `comparer` to the pipeline, and to each of its successors, until
    /// their effect is durable.
    async fn commit(&self, comparer: Comparer, events: Vec<(TableOid, TableEvent<'static>)>) {
        let is_durable = |pipeline: &PipelineAccess| {
            let [current, durable] = [pipeline.link.view().tables, pipeline.status.durable()];
            events.iter().all(|(table, _)| {
                comparer.is_stored(&current, *table) == comparer.is_stored(&durable, *table)
            })
        };
        let mut pipelines = self.pipeline.subscribe();
        loop {
            let pipeline = Arc::clone(&pipelines.borrow_and_update());
            let committed = async {
                pipeline.link.apply(TrackerMessage::Tables(events.clone())).await;
                while !is_durable(&pipeline) {
                    sleep(COMMIT_POLL_INTERVAL).await;
                }
            };
            tokio::select! {
                () = committed => return,
                Ok(()) = pipelines.changed() => {}
            }
        }
    }

    /// Reports a round of the job whenever each running comparison has taken a step. The errors of
    /// a comparison are those of its tables.
    async fn report_rounds(&self, telemetry: &ShardTelemetry) {
        let reporter = telemetry.jobs.register(&JOB);
        let is_behind = |begun: Instant| {
            let mut running = self.running.borrow_mut();
            running.retain(|verification| !verification.is_abandoned());
            running.iter().any(|verification| verification.checked_at() < begun)
        };
        loop {
            let begun = Instant::now();
            sleep(IDLE_INTERVAL).await;
            let round = async {
                while is_behind(begun) {
                    sleep(POLL_INTERVAL).await;
                }
                Ok(())
            };
            reporter.run(round).await;
        }
    }
}
