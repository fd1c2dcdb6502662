//! Watches the background tasks that a coordinator or a node cannot work without.
//!
//! If one of them panics or returns, the member exits with the cause, so that its service manager
//! restarts it. If one of them blocks its thread, `/healthz` fails. The tasks of a pipeline are not
//! watched here, because their failure restarts only that pipeline.

pub mod fault_point;

use std::any::Any;
use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use tidewire_shared::{Fault, FaultKind};
use tokio::sync::SetOnce;

/// How often each task is woken to show that its thread still runs it.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A task that has not run for this long is blocked.
const BLOCKED_THRESHOLD: Duration = Duration::from_secs(60);

/// The supervisor of one member. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct MemberSupervisor {
    tasks: Arc<Mutex<Vec<Weak<SupervisedTask>>>>,
    first_failure: Arc<SetOnce<Fault>>,
}

#[derive(Debug)]
struct SupervisedTask {
    name: &'static str,
    polled_at: Mutex<Instant>,
}

impl MemberSupervisor {
    /// Runs `work`, which must neither return nor panic. Dropping the future is no failure.
    pub fn watch(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        self.watch_boxed(name, work.boxed())
    }

    /// Implements `watch`. It takes a boxed future, so that it is compiled once instead of for each
    /// task.
    fn watch_boxed(
        &self,
        name: &'static str,
        work: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, ()> {
        let supervisor = self.clone();
        Box::pin(async move {
            if supervisor.run(name, work).await.is_some() {
                supervisor.fail(name, "stopped unexpectedly");
            }
        })
    }

    /// Like [`Self::watch`], for work that may return because nothing is left to do.
    pub fn watch_until_done(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        self.watch(name, work.then(|()| std::future::pending()))
    }

    /// Runs work that ends with the member, and returns its result. Returns `None` after a panic.
    pub async fn run<T>(&self, name: &'static str, work: impl Future<Output = T>) -> Option<T> {
        let task = Arc::new(SupervisedTask { name, polled_at: Mutex::new(Instant::now()) });
        lock(&self.tasks).push(Arc::downgrade(&task));

        let watched = async {
            tokio::select! {
                result = work => result,
                never = task.record_polls() => match never {},
            }
        };
        match AssertUnwindSafe(watched).catch_unwind().await {
            Ok(result) => Some(result),
            Err(panic) => {
                self.fail(name, &format!("panicked: {}", message_of(panic.as_ref())));
                None
            }
        }
    }

    /// Waits until a task has failed, and returns the cause.
    pub async fn failed(&self) -> Fault {
        self.first_failure.wait().await.clone()
    }

    /// Returns the cause if a task has failed.
    #[must_use]
    pub fn failure(&self) -> Option<Fault> {
        self.first_failure.get().cloned()
    }

    /// Returns a line for each task that has failed or is blocked.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let threshold = fault_point::timer("blocked_task").unwrap_or(BLOCKED_THRESHOLD);
        let mut problems =
            Vec::from_iter(self.failure().map(|fault| format!("{}: failed", fault.object)));
        for task in lock(&self.tasks).iter().filter_map(Weak::upgrade) {
            let idle = lock(&task.polled_at).elapsed();
            if idle >= threshold {
                let seconds = idle.as_secs();
                problems.push(format!("background task {}: blocked for {seconds} s", task.name));
            }
        }
        problems
    }

    fn fail(&self, name: &str, message: &str) {
        let fault = Fault::new(FaultKind::Internal, format!("background task {name}"), message)
            .remedy("restart the process, and report this as a bug with its log");
        // Later failures are consequences of the first.
        drop(self.first_failure.set(fault));
    }
}

impl SupervisedTask {
    async fn record_polls(&self) -> Infallible {
        let panic_point = format!("panic-{}", self.name);
        let block_point = format!("block-{}", self.name);
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            fault_point::panic_if_armed(&panic_point);
            fault_point::reach(&block_point);
            *lock(&self.polled_at) = Instant::now();
        }
    }
}

fn message_of(panic: &(dyn Any + Send)) -> &str {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    formatted.or_else(|| panic.downcast_ref().copied()).unwrap_or("no message")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn first_task_that_ends_is_the_cause() {
        let supervisor = MemberSupervisor::default();
        supervisor.watch("a", async {}).await;
        supervisor.watch("b", async { panic!("on purpose") }).await;
        assert_eq!(
            supervisor.failed().await.to_string(),
            "background task a: stopped unexpectedly"
        );
    }

    #[tokio::test]
    async fn task_may_be_done_or_cancelled_but_must_not_panic() {
        let supervisor = MemberSupervisor::default();
        assert_eq!(supervisor.watch_until_done("a", async {}).now_or_never(), None);
        assert!(supervisor.problems().is_empty());

        supervisor.watch_until_done("b", async { panic!("on purpose") }).await;
        assert_eq!(supervisor.failed().await.message, "panicked: on purpose");
        assert_eq!(supervisor.problems(), ["background task b: failed"]);
    }
}
