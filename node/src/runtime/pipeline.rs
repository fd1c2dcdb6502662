//! Starts the parts of a pipeline, and waits for them to end.
//!
//! Every part runs in a tracing span below that of its shard. A part that returns an error or
//! panics ends the pipeline, and every part stops once the pipeline has ended.

use std::pin::Pin;

use actix::dev::channel::channel;
use actix::prelude::{Actor, Addr, ArbiterHandle, Context};
use tidewire_shared::{Fault, FaultKind};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tracing::{Instrument, Span};

use super::exit::PipelineExit;
use super::kill::KillSwitch;

/// The number of messages that can wait for an actor. One keeps the actor busy; more would only use
/// memory.
const MAILBOX_CAPACITY: usize = 1;

/// Work that begins when it is awaited.
pub(crate) type Step = Pin<Box<dyn Future<Output = ()>>>;

/// The running parts of one attempt of a shard.
pub(crate) struct Pipeline {
    pub(crate) kill: KillSwitch,
    /// What the route does before a requested stop, while the pipeline still runs.
    pub(crate) finish: Step,
    /// What the route does once the pipeline can no longer write.
    pub(crate) close: Step,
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

    /// Starts a part on an arbiter. The part must end soon after the kill switch has tripped.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        arbiter: &ArbiterHandle,
        part: impl AsyncFnOnce() -> Result<(), Fault> + Send + 'static,
    ) {
        let running = RunningPart::new(name, &self.kill);
        let token = self.tasks.token();
        let span = part_span(name);
        arbiter.spawn_fn(move || {
            let task = async move {
                running.end(part().await);
                drop(token);
            };
            actix_rt::spawn(task.instrument(span));
        });
    }

    /// Starts an actor on an arbiter, and returns its address.
    pub(crate) fn spawn_actor<A: Actor<Context = Context<A>> + Send>(
        &self,
        name: &'static str,
        arbiter: &ArbiterHandle,
        actor: A,
    ) -> Addr<A> {
        let (sender, mailbox) = channel(MAILBOX_CAPACITY);
        self.spawn(name, arbiter, async move || {
            Context::with_receiver(mailbox).into_future(actor).await;
            Ok(())
        });
        Addr::new(sender)
    }

    /// Starts a part that blocks, on a thread of its own. [`Self::join`] does not wait for it,
    /// because a request to an unreachable broker would then delay the shard's next owner.
    pub(crate) fn spawn_thread(
        &self,
        name: &'static str,
        part: impl FnOnce() -> Result<(), Fault> + Send + 'static,
    ) {
        let kill = self.kill.clone();
        let span = part_span(name);
        let run = move || span.in_scope(|| RunningPart::new(name, &kill).end(part()));
        if let Err(error) = std::thread::Builder::new().name(name.to_owned()).spawn(run) {
            self.kill.trip(Fault::new(FaultKind::Internal, format!("thread {name}"), error));
        }
    }

    /// Like [`Self::spawn_thread`], for the part that writes to the target. [`Self::join`] waits
    /// for it first.
    pub(super) fn spawn_writer(
        &self,
        name: &'static str,
        part: impl FnOnce() -> Result<(), Fault> + Send + 'static,
    ) {
        let token = self.writer.token();
        self.spawn_thread(name, move || {
            let _token = token;
            part()
        });
    }

    /// Stops the pipeline, unless it has ended already. Waits until it can no longer write and the
    /// parts on arbiters have ended, and returns how it has ended.
    pub(crate) async fn join(self) -> PipelineExit {
        let Self { kill, close, writer, tasks, close_on_drop, .. } = self;
        kill.end(PipelineExit::Stopped);

        writer.close();
        writer.wait().await;
        close.await;
        drop(close_on_drop);

        tasks.close();
        tasks.wait().await;
        kill.exit().unwrap_or(PipelineExit::Stopped)
    }
}

/// Returns the span of a part. It has the highest level, so that no filter hides it.
fn part_span(name: &'static str) -> Span {
    tracing::error_span!("part", part = name)
}

/// Ends the pipeline if it is dropped before its part has returned, as in a panic.
struct RunningPart {
    name: &'static str,
    kill: KillSwitch,
    has_returned: bool,
}

impl RunningPart {
    fn new(name: &'static str, kill: &KillSwitch) -> Self {
        Self { name, kill: kill.clone(), has_returned: false }
    }

    fn end(mut self, result: Result<(), Fault>) {
        self.has_returned = true;
        if let Err(fault) = result {
            self.kill.trip(fault);
        }
    }
}

impl Drop for RunningPart {
    fn drop(&mut self) {
        if !self.has_returned {
            self.kill.trip(unexpected_exit(self.name));
        }
    }
}

/// Returns the error for a part that has ended without reporting one.
pub(super) fn unexpected_exit(part: &str) -> Fault {
    let object = format!("{part} stage of the pipeline");
    Fault::new(FaultKind::Internal, object, "stopped without reporting an error")
        .remedy("check the node's log for a panic and report it as a bug")
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use actix::prelude::{Arbiter, System};

    use super::*;
    use crate::runtime::exit::RestartReason;

    /// Runs the parts that `start` spawns until one of them ends the pipeline.
    fn exit_of(start: impl FnOnce(&Pipeline)) -> PipelineExit {
        System::new().block_on(async {
            let pipeline = Pipeline::new(KillSwitch::new());
            start(&pipeline);
            pipeline.kill.tripped().await;
            pipeline.join().await
        })
    }

    fn fault() -> Fault {
        Fault::new(FaultKind::Decode, "table", "cannot be decoded")
    }

    #[test]
    fn error_of_a_part_ends_the_pipeline_but_its_success_does_not() {
        let exit = exit_of(|pipeline| {
            pipeline.spawn("heartbeat", &Arbiter::current(), async || Ok(()));
            pipeline.spawn("decode", &Arbiter::current(), async || Err(fault()));
        });
        assert_eq!(exit, PipelineExit::Failed(fault()));
    }

    #[test]
    fn panic_of_a_task_or_a_thread_ends_the_pipeline() {
        let of_task = exit_of(|pipeline| {
            pipeline.spawn("decode", &Arbiter::current(), async || panic!("on purpose"));
        });
        assert_eq!(of_task, PipelineExit::Failed(unexpected_exit("decode")));
        let of_thread = exit_of(|pipeline| pipeline.spawn_thread("read", || panic!("on purpose")));
        assert_eq!(of_thread, PipelineExit::Failed(unexpected_exit("read")));
    }

    #[test]
    fn writer_ends_before_the_close_step_and_that_before_the_source() {
        let (events, recorded) = mpsc::sync_channel(3);
        let exit = System::new().block_on(async {
            let mut pipeline = Pipeline::new(KillSwitch::new());
            let (kill, of_writer) = (pipeline.kill.clone(), events.clone());
            pipeline.spawn_writer("produce", move || {
                futures::executor::block_on(kill.tripped());
                of_writer.send("writer").expect("the test listens");
                Ok(())
            });
            let (closed, of_source) = (pipeline.closed(), events.clone());
            pipeline.spawn("source", &Arbiter::current(), async move || {
                closed.cancelled().await;
                of_source.send("source").expect("the test listens");
                Ok(())
            });
            pipeline.close = Box::pin(async move { events.send("close").expect("listens") });

            pipeline.kill.restart(RestartReason::TargetTopics);
            pipeline.join().await
        });
        assert_eq!(exit, PipelineExit::Restart(RestartReason::TargetTopics));
        assert_eq!(Vec::from_iter(recorded.try_iter()), ["writer", "close", "source"]);
    }
}
