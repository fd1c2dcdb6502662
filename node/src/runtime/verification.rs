//! The queue in which the comparisons of a node wait for a thread, and the state that a running one
//! shares with whoever has asked for it.
//!
//! A paced comparison alternates between a short period of work, called a slice, and a sleep.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tidewire_proto::node::v1::Verify;
use tidewire_proto::verify::v1::{ComparedTopic, Comparison, VerifyTaskResponse};
use tidewire_shared::{Fault, FaultKind};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A verification that has not been polled for this long has lost its leader or its client.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);

/// The least time that a paced verification works before it sleeps.
const MIN_SLICE: Duration = Duration::from_millis(2);
/// A paced verification sleeps this many times as long as it has worked.
const SLEEP_FACTOR: u32 = 7;
/// The longest sleep of a paced verification. It is capped because a long slice was mostly a wait
/// for a server.
const MAX_SLEEP: Duration = Duration::from_millis(250);

/// The kinds of comparison. Each has threads of its own, so none waits for another kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ComparisonClass {
    /// `task verify`.
    Requested,
    /// A scheduled comparison of a copy, which the leader orders.
    ScheduledCopy,
    /// A scheduled comparison of tables.
    ScheduledTables,
    /// The comparison of a repair or a check.
    Repair,
}

/// A shared handle to the comparisons of a node. It limits the memory, threads and files that they
/// take from replication.
#[derive(Clone, Debug)]
pub(crate) struct ComparisonQueue {
    /// The threads of each [`ComparisonClass`].
    threads: [Arc<Semaphore>; 4],
    /// The comparisons that the leader polls, by their IDs.
    polled: Arc<Mutex<BTreeMap<u64, VerificationState>>>,
}

/// The state that a comparison's thread shares with whoever has asked for it.
#[derive(Clone, Debug)]
pub(crate) struct VerificationState(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    update: VerifyTaskResponse,
    fault: Option<Fault>,
    /// When the leader last polled, if it has asked for the comparison.
    polled_at: Option<Instant>,
    is_cancelled: bool,
    /// When the thread last called [`VerificationState::check`].
    checked_at: Instant,
    /// When the thread last woke, if it paces itself.
    slice_start: Option<Instant>,
    is_paused: bool,
}

impl State {
    fn has_lost_its_leader(&self) -> bool {
        self.polled_at.is_some_and(|at| at.elapsed() >= POLL_TIMEOUT)
    }
}

impl Default for ComparisonQueue {
    fn default() -> Self {
        let threads = [2, 1, 1, 1].map(|count| Arc::new(Semaphore::new(count)));
        Self { threads, polled: Arc::default() }
    }
}

impl ComparisonQueue {
    /// Whether a comparison could start without waiting.
    pub(crate) fn is_free(&self, class: ComparisonClass) -> bool {
        self.threads[class as usize].available_permits() > 0
    }

    /// Waits for a thread, in the order of arrival.
    pub(crate) async fn wait(&self, class: ComparisonClass) -> Result<OwnedSemaphorePermit, Fault> {
        Arc::clone(&self.threads[class as usize]).acquire_owned().await.map_err(internal)
    }

    /// Takes a thread for a comparison that the leader polls under `id`. Fails if none is free.
    pub(crate) fn admit(
        &self,
        class: ComparisonClass,
        id: u64,
    ) -> Result<(OwnedSemaphorePermit, VerificationState), Fault> {
        let threads = Arc::clone(&self.threads[class as usize]);
        let permit = threads.try_acquire_owned().map_err(|_| busy(class))?;
        let verification = VerificationState::new();
        lock(&verification.0).polled_at = Some(Instant::now());

        let mut polled = lock(&self.polled);
        polled.retain(|_, other| !lock(&other.0).has_lost_its_leader());
        polled.insert(id, verification.clone());
        Ok((permit, verification))
    }

    /// Answers the leader's poll or cancellation.
    pub(crate) fn poll(&self, order: &Verify) -> Result<VerifyTaskResponse, Fault> {
        let mut polled = lock(&self.polled);
        let verification = polled.remove(&order.id).ok_or_else(abandoned)?;
        if order.cancel {
            verification.cancel();
            return Ok(VerifyTaskResponse::default());
        }

        let mut state = lock(&verification.0);
        state.polled_at = Some(Instant::now());
        if !state.update.done {
            if state.is_cancelled {
                return Err(abandoned());
            }
            // The thread holds the only other references until it ends.
            if Arc::strong_count(&verification.0) == 1 {
                return Err(ended());
            }
            polled.insert(order.id, verification.clone());
        }
        let comparisons = std::mem::take(&mut state.update.comparisons);
        let topics = std::mem::take(&mut state.update.topics);
        let update = VerifyTaskResponse { comparisons, topics, ..state.update.clone() };
        state.fault.take().map_or(Ok(update), Err)
    }
}

/// Runs `work` on a new thread with its own runtime, because it blocks and computes for a long
/// time. Passes its result to `finish`.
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

impl VerificationState {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(State {
            update: VerifyTaskResponse::default(),
            fault: None,
            polled_at: None,
            is_cancelled: false,
            checked_at: Instant::now(),
            slice_start: None,
            is_paused: false,
        })))
    }

    /// Makes the comparison stop at its next check.
    pub(crate) fn cancel(&self) {
        lock(&self.0).is_cancelled = true;
    }

    /// Whether the comparison was cancelled or is no longer polled.
    pub(crate) fn is_abandoned(&self) -> bool {
        let state = lock(&self.0);
        state.is_cancelled || state.has_lost_its_leader()
    }

    /// Notes that the thread does not hang, and fails if the comparison is abandoned.
    pub(crate) fn check(&self) -> Result<(), Fault> {
        lock(&self.0).checked_at = Instant::now();
        if self.is_abandoned() { Err(abandoned()) } else { Ok(()) }
    }

    /// Returns when the thread last called [`Self::check`].
    pub(crate) fn checked_at(&self) -> Instant {
        lock(&self.0).checked_at
    }

    /// Publishes what the verification is doing, and fails like [`Self::check`].
    pub(crate) fn progress(&self, activity: String) -> Result<(), Fault> {
        lock(&self.0).update.activity = activity;
        self.end_slice()?;
        self.check()
    }

    pub(crate) fn activity(&self) -> String {
        lock(&self.0).update.activity.clone()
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

    /// Publishes the end of the comparison.
    pub(crate) fn finish(&self, result: Result<(), Fault>) {
        let mut state = lock(&self.0);
        state.update.done = true;
        state.fault = result.err();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn busy(class: ComparisonClass) -> Fault {
    if class == ComparisonClass::Requested {
        let message = "the node is already running two verifications, which is its limit";
        return Fault::new(FaultKind::TargetBusy, "verification", message)
            .remedy("wait for another `tidewire task verify` command to finish");
    }
    Fault::new(FaultKind::TargetBusy, "comparison", "waits for an earlier one that has not ended")
        .remedy("see the node's log")
}

pub(crate) fn abandoned() -> Fault {
    Fault::new(FaultKind::Coordination, "verification", "is no longer running on the node")
        .remedy("verify again")
}

pub(crate) fn ended() -> Fault {
    internal("ended unexpectedly")
}

pub(crate) fn internal(error: impl std::fmt::Display) -> Fault {
    Fault::new(FaultKind::Internal, "verification", error).remedy("see the node's log")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_waits_for_the_leader_although_another_comparison_begins() {
        let queue = ComparisonQueue::default();
        let (_permit, first) = queue.admit(ComparisonClass::Requested, 1).unwrap();
        first.finish(Ok(()));
        first.cancel();
        let _second = queue.admit(ComparisonClass::Requested, 2).unwrap();
        assert!(queue.poll(&Verify { id: 1, ..Verify::default() }).unwrap().done);
    }
}
