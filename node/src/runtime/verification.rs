//! Runs verifications on their own threads, for as long as the leader keeps polling them.
//!
//! A paced verification alternates between a short period of work, called a slice, and a sleep.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tidewire_proto::node::v1::Verify;
use tidewire_proto::verify::v1::{ComparedTopic, Comparison, VerifyTaskResponse};
use tidewire_shared::{Fault, FaultKind, Lsn};
use tokio::sync::{Semaphore, SemaphorePermit};

/// A verification that has not been polled for this long has lost its leader or its client.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);

/// The least time that a paced verification works before it sleeps.
const MIN_SLICE: Duration = Duration::from_millis(2);
/// A paced verification sleeps this many times as long as it has worked.
const SLEEP_FACTOR: u32 = 7;
/// The longest sleep of a paced verification. It is capped because a long slice was mostly a wait
/// for a server.
const MAX_SLEEP: Duration = Duration::from_millis(250);

/// Limits the memory, threads and files that verifications take from replication.
static THREADS: Semaphore = Semaphore::const_new(2);
/// The same for the comparisons that the leader schedules, which leave the others their threads.
static SCHEDULED_THREADS: Semaphore = Semaphore::const_new(1);
static RUNNING: Mutex<BTreeMap<u64, VerificationState>> = Mutex::new(BTreeMap::new());

/// The state that a verification's thread shares with the leader's polls.
#[derive(Clone)]
pub(crate) struct VerificationState(Arc<Mutex<State>>);

struct State {
    update: VerifyTaskResponse,
    fault: Option<Fault>,
    delivered: Lsn,
    abandoned_at: Instant,
    /// When the thread last woke, if it paces itself.
    slice_start: Option<Instant>,
    is_paused: bool,
}

/// Starts `compare` on a new thread, because it blocks and computes for a long time.
pub(crate) fn start(
    id: u64,
    compare: impl AsyncFnOnce(&VerificationState) -> Result<(), Fault> + Send + 'static,
) -> Result<VerifyTaskResponse, Fault> {
    let permit = THREADS.try_acquire().map_err(|_| {
        Fault::new(
            FaultKind::TargetBusy,
            "verification",
            "the node is already running two verifications, which is its limit",
        )
        .remedy("wait for another `tidewire task verify` command to finish")
    })?;
    Ok(register(id, spawn(permit, compare)?))
}

/// Like [`start`], for a comparison that nobody has requested.
pub(crate) fn start_scheduled(
    id: u64,
    compare: impl AsyncFnOnce(&VerificationState) -> Result<(), Fault> + Send + 'static,
) -> Result<VerifyTaskResponse, Fault> {
    let permit = SCHEDULED_THREADS.try_acquire().map_err(|_| {
        Fault::new(
            FaultKind::TargetBusy,
            "comparison",
            "waits for an earlier one that has not ended",
        )
        .remedy("see the node's log")
    })?;
    Ok(register(id, spawn(permit, compare)?))
}

/// Lets the leader poll a verification.
fn register(id: u64, verification: VerificationState) -> VerifyTaskResponse {
    let mut running = lock(&RUNNING);
    running.retain(|_, other| other.check().is_ok());
    running.insert(id, verification);
    VerifyTaskResponse::default()
}

/// Runs `compare` on a new thread that holds `permit`. The comparison stops unless the caller
/// regularly calls `keep_alive` on the returned handle.
pub(crate) fn spawn(
    permit: SemaphorePermit<'static>,
    compare: impl AsyncFnOnce(&VerificationState) -> Result<(), Fault> + Send + 'static,
) -> Result<VerificationState, Fault> {
    let verification = VerificationState(Arc::new(Mutex::new(State {
        update: VerifyTaskResponse::default(),
        fault: None,
        delivered: Lsn::ZERO,
        abandoned_at: Instant::now() + POLL_TIMEOUT,
        slice_start: None,
        is_paused: false,
    })));
    let shared = verification.clone();
    let ended = verification.clone();
    spawn_runtime(
        "verify",
        async move || compare(&shared).await,
        move |result| {
            drop(permit);
            let mut state = lock(&ended.0);
            state.update.done = true;
            state.fault = result.err();
        },
    )?;
    Ok(verification)
}

/// Runs `work` on a new thread with its own runtime, and passes its result to `finish`.
pub(crate) fn spawn_runtime(
    name: &str,
    work: impl AsyncFnOnce() -> Result<(), Fault> + Send + 'static,
    finish: impl FnOnce(Result<(), Fault>) + Send + 'static,
) -> Result<(), Fault> {
    let span = tracing::Span::current();
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        let _entered = span.enter();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        finish(runtime.map_err(internal).and_then(|runtime| runtime.block_on(work())));
    });
    thread.map(drop).map_err(internal)
}

/// Answers the leader's poll or cancellation.
pub(crate) fn poll(order: &Verify) -> Result<VerifyTaskResponse, Fault> {
    let mut running = lock(&RUNNING);
    let verification = running.remove(&order.id).ok_or_else(abandoned)?;
    if order.cancel {
        verification.cancel();
        return Ok(VerifyTaskResponse::default());
    }
    verification.keep_alive(Lsn(order.delivered_lsn));
    let mut state = lock(&verification.0);
    if !state.update.done {
        // The thread holds the only other references until it ends.
        if Arc::strong_count(&verification.0) == 1 {
            return Err(internal("ended unexpectedly"));
        }
        running.insert(order.id, verification.clone());
    }
    let comparisons = std::mem::take(&mut state.update.comparisons);
    let topics = std::mem::take(&mut state.update.topics);
    let update = VerifyTaskResponse { comparisons, topics, ..state.update.clone() };
    state.fault.take().map_or(Ok(update), Err)
}

impl VerificationState {
    /// Tells the comparison how far the task has delivered. Returns the comparison's current
    /// activity.
    pub(crate) fn keep_alive(&self, delivered: Lsn) -> String {
        let mut state = lock(&self.0);
        state.delivered = delivered;
        state.abandoned_at = Instant::now() + POLL_TIMEOUT;
        state.update.activity.clone()
    }

    /// Makes the comparison stop at its next check.
    pub(crate) fn cancel(&self) {
        lock(&self.0).abandoned_at = Instant::now();
    }

    /// Fails if the verification was cancelled or is no longer polled.
    pub(crate) fn check(&self) -> Result<(), Fault> {
        if Instant::now() < lock(&self.0).abandoned_at { Ok(()) } else { Err(abandoned()) }
    }

    /// Publishes what the verification is doing, and fails like [`Self::check`].
    pub(crate) fn progress(&self, activity: String) -> Result<(), Fault> {
        lock(&self.0).update.activity = activity;
        self.end_slice()?;
        self.check()
    }

    /// Makes [`Self::progress`] block the thread for most of the time.
    pub(crate) fn pace(&self) {
        lock(&self.0).slice_start = Some(Instant::now());
    }

    pub(crate) fn is_paced(&self) -> bool {
        lock(&self.0).slice_start.is_some()
    }

    /// Stops a paced verification at the end of its slice, or lets it continue.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        lock(&self.0).is_paused = is_paused;
    }

    /// Sleeps in proportion to the work of the current slice, and then for as long as the
    /// verification is paused. Does nothing if the verification is not paced, or the slice has only
    /// just begun.
    fn end_slice(&self) -> Result<(), Fault> {
        let worked = lock(&self.0).slice_start.map(|start| start.elapsed());
        let Some(worked) = worked.filter(|worked| *worked >= MIN_SLICE) else { return Ok(()) };

        std::thread::sleep((worked * SLEEP_FACTOR).min(MAX_SLEEP));
        while lock(&self.0).is_paused {
            self.check()?;
            std::thread::sleep(MAX_SLEEP);
        }
        self.pace();
        Ok(())
    }

    /// Publishes the number of comparisons.
    pub(crate) fn set_total(&self, total: usize) {
        lock(&self.0).update.total = u32::try_from(total).unwrap_or(u32::MAX);
    }

    /// Publishes a result.
    pub(crate) fn report(&self, comparison: Comparison) {
        lock(&self.0).update.comparisons.push(comparison);
    }

    /// Publishes the verdict on a copied topic.
    pub(crate) fn report_topic(&self, topic: ComparedTopic) {
        lock(&self.0).update.topics.push(topic);
    }

    /// Publishes warnings.
    pub(crate) fn warn(&self, warnings: impl IntoIterator<Item = String>) {
        lock(&self.0).update.warnings.extend(warnings);
    }

    /// Returns the LSN before which everything is durable at the target, as of the last poll.
    pub(crate) fn delivered(&self) -> Lsn {
        lock(&self.0).delivered
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn abandoned() -> Fault {
    Fault::new(FaultKind::Coordination, "verification", "is no longer running on the node")
        .remedy("verify again")
}

pub(crate) fn internal(error: impl std::fmt::Display) -> Fault {
    Fault::new(FaultKind::Internal, "verification", error).remedy("see the node's log")
}
