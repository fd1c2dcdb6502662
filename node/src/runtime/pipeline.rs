//! Starts the parts of a pipeline, and waits for them to end.
//!
//! Every part is an actor, which runs in a tracing span below that of its shard. A part that
//! fails or panics ends the pipeline, and every part stops once the pipeline has ended.

use std::pin::Pin;

use actix::dev::channel::channel;
use actix::prelude::{Actor, Addr, ArbiterHandle, Context};
use tidewire_shared::{Fault, FaultKind};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::{Instrument, Span};

use super::exit::PipelineExit;
use super::kill::KillSwitch;

/// The number of messages that can wait for an actor. One keeps the actor busy; more would only use
/// memory.
const MAILBOX_CAPACITY: usize = 1;

/// Work that begins when it is awaited.
pub(crate) type DeferredWork = Pin<Box<dyn Future<Output = ()>>>;

/// The running parts of one attempt of a shard.
pub(crate) struct Pipeline {
    pub(crate) kill: KillSwitch,
    /// What the route does before a requested stop, while the pipeline still runs.
    pub(crate) finish: DeferredWork,
    /// What the route does once the pipeline can no longer write.
    pub(crate) close: DeferredWork,
    /// The part that writes to the target.
    writer: TaskTracker,
    /// The parts on arbiters.
    tasks: TaskTracker,
    closed: CancellationToken,
    close_on_drop: DropGuard,
}

impl Pipeline {
    /// Creates a pipeline without parts.
    pub(crate) fn new(kill: KillSwitch) -> Self {
        let closed = CancellationToken::new();
        Self {
            kill,
            finish: Box::pin(async {}),
            close: Box::pin(async {}),
            writer: TaskTracker::new(),
            tasks: TaskTracker::new(),
            close_on_drop: closed.clone().drop_guard(),
            closed,
        }
    }

    /// Returns a token that is cancelled once the pipeline can no longer write, and its `close`
    /// step has run.
    pub(crate) fn closed(&self) -> CancellationToken {
        self.closed.clone()
    }

    /// Starts an actor on an arbiter, and returns its address. The actor must stop soon after the
    /// kill switch has tripped.
    pub(super) fn spawn_actor<A: Actor<Context = Context<A>> + Send>(
        &self,
        name: &'static str,
        arbiter: &ArbiterHandle,
        actor: A,
    ) -> Addr<A> {
        let (sender, mailbox) = channel(MAILBOX_CAPACITY);
        let running = self.begin_part(name, &self.tasks);
        arbiter.spawn_fn(move || {
            actix_rt::spawn(running.run(Context::with_receiver(mailbox).into_future(actor)));
        });
        Addr::new(sender)
    }

    /// Starts the actor that writes to the target. It blocks, so it gets a thread of its own.
    pub(super) fn spawn_writer<F: Future<Output = ()>>(
        &self,
        name: &'static str,
        actor: impl FnOnce() -> F + Send + 'static,
    ) {
        let running = self.begin_part(name, &self.writer);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let thread = runtime.and_then(|runtime| {
            std::thread::Builder::new()
                .name(name.to_owned())
                .spawn(move || runtime.block_on(running.run(async { actor().await })))
        });
        if let Err(error) = thread {
            tracing::error!(%error, "could not start the thread {name}");
        }
    }

    fn begin_part(&self, name: &'static str, tracker: &TaskTracker) -> RunningPart {
        RunningPart {
            name,
            // The span has the highest level, so that no filter hides it.
            span: tracing::error_span!("part", part = name),
            kill: self.kill.clone(),
            _joined: tracker.token(),
        }
    }

    /// Stops the pipeline, unless it has ended already. Waits until it can no longer write and all
    /// actors have stopped, and returns how it has ended.
    ///
    /// A pipeline that has ended by itself may still wait for the brokers, to commit its output. It
    /// gives that up once `stop` resolves.
    pub(crate) async fn join(self, stop: impl Future<Output = ()>) -> PipelineExit {
        let Self { kill, close, writer, tasks, close_on_drop, .. } = self;
        if !kill.is_tripped() {
            kill.stop();
        }

        writer.close();
        tokio::select! {
            () = writer.wait() => {}
            () = stop => kill.stop(),
        }
        writer.wait().await;
        close.await;
        drop(close_on_drop);

        tasks.close();
        tasks.wait().await;
        kill.exit().unwrap_or(PipelineExit::Stopped)
    }
}

/// A part that [`Pipeline::join`] waits for. No part stops before the pipeline has ended, so one
/// that is dropped earlier has panicked or could not start, and ends the pipeline.
struct RunningPart {
    name: &'static str,
    span: Span,
    kill: KillSwitch,
    _joined: TaskTrackerToken,
}

impl RunningPart {
    async fn run(self, actor: impl Future<Output = ()>) {
        actor.instrument(self.span.clone()).await;
    }
}

impl Drop for RunningPart {
    fn drop(&mut self) {
        self.kill.trip(unexpected_exit(self.name));
    }
}

/// Returns the error for a part that has ended without reporting one.
pub(super) fn unexpected_exit(part: &str) -> Fault {
    let object = format!("{part} stage of the pipeline");
    Fault::new(FaultKind::Internal, object, "stopped without reporting an error")
        .remedy("check the node's log for a panic and report it as a bug")
}

#[cfg(test)]
mod tests;
