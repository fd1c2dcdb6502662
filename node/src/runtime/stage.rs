//! A generic actor that runs a pipeline stage.
//!
//! A stage is a plain struct. Its actor replies to the sender when it *accepts* a batch, not when
//! it has processed it, so the previous stage can work concurrently. One more batch can wait in the
//! mailbox, and order is preserved.

use std::future::Future;

use actix::prelude::*;

use super::exit::PartResult;
use super::kill::KillSwitch;
use super::pipeline::Pipeline;

/// One step of a pipeline, which processes a batch at a time.
pub(crate) trait Stage: Unpin + 'static {
    /// The input batch type.
    type Batch: Send + 'static;

    /// Processes a batch and waits until the next stage has accepted the result. An error ends the
    /// pipeline.
    fn run(&mut self, batch: Self::Batch) -> impl Future<Output = PartResult>;
}

/// The actor message that contains a batch.
#[derive(Debug)]
pub(crate) struct BatchMessage<T>(pub(crate) T);

impl<T: 'static> Message for BatchMessage<T> {
    type Result = ();
}

impl Pipeline {
    /// Starts a stage as an actor on an arbiter, and returns the recipient of its batches.
    pub(crate) fn spawn_stage<S: Stage + Send>(
        &self,
        name: &'static str,
        arbiter: &ArbiterHandle,
        stage: S,
    ) -> Recipient<BatchMessage<S::Batch>> {
        let actor = StageActor { stage: Some(stage), kill: self.kill.clone() };
        self.spawn_actor(name, arbiter, actor).recipient()
    }
}

struct StageActor<S: Stage> {
    /// `None` while a batch is being processed.
    stage: Option<S>,
    kill: KillSwitch,
}

impl<S: Stage> Actor for StageActor<S> {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let kill = self.kill.clone();
        let tripped = async move { kill.tripped().await };
        ctx.spawn(tripped.into_actor(self).map(|(), _, ctx: &mut Context<Self>| ctx.stop()));
    }
}

impl<S: Stage> Handler<BatchMessage<S::Batch>> for StageActor<S> {
    type Result = ();

    fn handle(&mut self, BatchMessage(batch): BatchMessage<S::Batch>, ctx: &mut Self::Context) {
        let Some(mut stage) = self.stage.take() else { return };
        let kill = self.kill.clone();
        let work = async move {
            let continues = kill.run_step(stage.run(batch)).await;
            continues.then_some(stage)
        };
        ctx.wait(work.into_actor(self).map(|stage, actor, ctx| match stage {
            Some(stage) => actor.stage = Some(stage),
            None => ctx.stop(),
        }));
    }
}

/// Sends a batch to the next stage and waits until it is accepted.
///
/// Never returns if that stage has stopped. The stopped stage trips the kill switch with the cause,
/// and the switch cancels the caller, so the caller has no error of its own to report.
pub(crate) async fn forward<T: Send + 'static>(next: &Recipient<BatchMessage<T>>, batch: T) {
    if next.send(BatchMessage(batch)).await.is_err() {
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use tidewire_shared::{Fault, FaultKind};

    use super::*;
    use crate::runtime::exit::PipelineExit;

    struct Failing;

    impl Stage for Failing {
        type Batch = ();

        async fn run(&mut self, (): ()) -> PartResult {
            Err(Fault::new(FaultKind::Encode, "table", "cannot be encoded"))
        }
    }

    #[test]
    fn sender_waits_for_cancellation_after_the_next_stage_fails() {
        System::new().block_on(async {
            let pipeline = Pipeline::new(KillSwitch::new());
            let next = pipeline.spawn_stage("failing", &Arbiter::current(), Failing);
            while next.send(BatchMessage(())).await.is_ok() {}
            tokio::select! {
                biased;
                () = forward(&next, ()) => panic!("a stopped stage accepted a batch"),
                () = pipeline.kill.tripped() => {}
            }
            let exit = pipeline.join(std::future::pending()).await;
            assert!(matches!(exit, PipelineExit::Failed(fault) if fault.kind == FaultKind::Encode));
        });
    }
}
