//! A generic actor that runs a pipeline stage.
//!
//! A stage is a plain struct. Its actor replies to the sender when it *accepts* a batch, not when
//! it has processed it, so the previous stage can work concurrently. One more batch can wait in the
//! mailbox, and order is preserved.

use std::future::Future;

use actix::prelude::*;
use tidewire_shared::Fault;

use super::kill::{KillSwitch, PanicGuard};

/// One step of a pipeline, which processes a batch at a time.
pub(crate) trait Stage: Unpin + 'static {
    /// The input batch type.
    type Batch: Send + 'static;

    /// Processes a batch and waits until the next stage has accepted the result.
    fn run(&mut self, batch: Self::Batch) -> impl Future<Output = Result<(), Fault>>;
}

/// The actor message that contains a batch.
#[derive(Debug)]
pub(crate) struct Batch<T>(pub(crate) T);

impl<T: 'static> Message for Batch<T> {
    type Result = ();
}

/// The number of batches that can wait for a stage. One keeps the stage busy; more would only use
/// memory.
const MAILBOX_CAPACITY: usize = 1;

/// Runs a stage on an arbiter.
pub(crate) struct StageActor<S: Stage> {
    /// `None` while a batch is being processed.
    stage: Option<S>,
    kill: KillSwitch,
    _guard: PanicGuard,
}

impl<S: Stage + Send> StageActor<S> {
    /// Starts the stage on an arbiter.
    pub(crate) fn start(
        name: &'static str,
        arbiter: &ArbiterHandle,
        kill: &KillSwitch,
        stage: S,
    ) -> Recipient<Batch<S::Batch>> {
        let guard = kill.guard(name);
        let kill = kill.clone();
        Self::start_in_arbiter(arbiter, move |ctx| {
            ctx.set_mailbox_capacity(MAILBOX_CAPACITY);
            Self { stage: Some(stage), kill, _guard: guard }
        })
        .recipient()
    }
}

impl<S: Stage> Actor for StageActor<S> {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let kill = self.kill.clone();
        ctx.spawn(
            async move { kill.tripped().await }
                .into_actor(self)
                .map(|(), _, ctx: &mut Context<Self>| ctx.stop()),
        );
    }
}

impl<S: Stage> Handler<Batch<S::Batch>> for StageActor<S> {
    type Result = ();

    fn handle(&mut self, Batch(batch): Batch<S::Batch>, ctx: &mut Self::Context) {
        let Some(mut stage) = self.stage.take() else { return };
        let kill = self.kill.clone();
        let work = async move {
            let outcome = tokio::select! {
                outcome = stage.run(batch) => Some(outcome),
                () = kill.tripped() => None,
            };
            (stage, outcome)
        };
        ctx.wait(work.into_actor(self).map(|(stage, outcome), actor, ctx| match outcome {
            Some(Ok(())) => actor.stage = Some(stage),
            None => ctx.stop(),
            Some(Err(fault)) => {
                actor.kill.trip(fault);
                ctx.stop();
            }
        }));
    }
}

/// Sends a batch to the next stage and waits until it is accepted.
///
/// Never returns if that stage has stopped. The stopped stage trips the kill switch with the cause,
/// and the switch cancels the caller, so the caller has no error of its own to report.
pub(crate) async fn forward<T: Send + 'static>(next: &Recipient<Batch<T>>, batch: T) {
    if next.send(Batch(batch)).await.is_err() {
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use tidewire_shared::FaultKind;

    use super::*;

    struct Failing;

    impl Stage for Failing {
        type Batch = ();

        async fn run(&mut self, (): ()) -> Result<(), Fault> {
            Err(Fault::new(FaultKind::Encode, "table", "cannot be encoded"))
        }
    }

    #[test]
    fn sender_waits_for_cancellation_after_the_next_stage_fails() {
        System::new().block_on(async {
            let kill = KillSwitch::new();
            let next = StageActor::start("failing", &Arbiter::current(), &kill, Failing);
            while next.send(Batch(())).await.is_ok() {}
            tokio::select! {
                biased;
                () = forward(&next, ()) => panic!("a stopped stage accepted a batch"),
                () = kill.tripped() => {}
            }
            assert_eq!(kill.fault().map(|fault| fault.kind), Some(FaultKind::Encode));
        });
    }
}
