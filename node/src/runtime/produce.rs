//! The produce actor, which writes the batches of either route to Kafka and commits them.
//!
//! Kafka calls block, so the actor has a thread of its own. Its batches arrive through a bounded
//! channel, which lets the previous stage work ahead during a commit.

use std::time::Duration;

use actix::prelude::*;
use tidewire_shared::Fault;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::delivery::{DeliveryLoop, DeliveryParts, ProduceWait, RouteWriter};
use super::kill::KillSwitch;
use super::pipeline::{Pipeline, unexpected_exit};

impl Pipeline {
    /// Starts the produce actor, which takes its input from `batches`.
    pub(crate) fn spawn_produce<W: RouteWriter>(
        &self,
        parts: DeliveryParts<W>,
        batches: mpsc::Receiver<W::Batch>,
    ) {
        let kill = self.kill.clone();
        self.spawn_writer("produce", move || {
            let delivery = Some(Box::new(DeliveryLoop::new(parts, kill.clone())));
            let mut context = Context::new();
            context.add_stream(ReceiverStream::new(batches));
            context.into_future(ProduceActor { delivery, kill, idle: None })
        });
    }
}

struct ProduceActor<W> {
    /// `None` once the actor has committed or aborted its last transaction.
    delivery: Option<Box<DeliveryLoop<W>>>,
    kill: KillSwitch,
    /// The timer of the next [`Idle`] message.
    idle: Option<SpawnHandle>,
}

/// Tells the actor that a pause has passed without a batch.
#[derive(Message)]
#[rtype(result = "()")]
struct Idle;

impl<W: RouteWriter> ProduceActor<W> {
    /// Runs `work` and any commit that is then due, and begins the next pause.
    fn advance(
        &mut self,
        context: &mut Context<Self>,
        work: impl FnOnce(&mut DeliveryLoop<W>) -> Result<(), Fault>,
    ) {
        if let Some(timer) = self.idle.take() {
            context.cancel_future(timer);
        }
        if self.kill.is_tripped() {
            return self.close(context, Ok(()));
        }
        let Some(delivery) = &mut self.delivery else { return };

        match work(delivery).and_then(|()| delivery.commit_if_due()) {
            Ok(ProduceWait::ForBatch(limit)) => self.idle = Some(context.notify_later(Idle, limit)),
            Ok(ProduceWait::ForRateLimit(duration, busy)) => {
                let pause = sleep_unless_stopped(duration, self.kill.clone());
                context.wait(pause.into_actor(self).map(move |(), actor, context| {
                    drop(busy);
                    actor.advance(context, DeliveryLoop::idle);
                }));
            }
            Err(fault) => self.close(context, Err(fault)),
        }
    }

    /// Ends the open transaction, and stops the actor. An error ends the pipeline.
    fn close(&mut self, context: &mut Context<Self>, result: Result<(), Fault>) {
        if let Some(delivery) = self.delivery.take() {
            delivery.close(result.is_ok());
        }
        if let Err(fault) = result {
            self.kill.trip(fault);
        }
        context.stop();
    }
}

impl<W: RouteWriter> Actor for ProduceActor<W> {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        let kill = self.kill.clone();
        let tripped = async move { kill.tripped().await };
        context
            .spawn(tripped.into_actor(self).map(|(), actor, context| actor.close(context, Ok(()))));
        self.advance(context, |_| Ok(()));
    }
}

impl<W: RouteWriter> StreamHandler<W::Batch> for ProduceActor<W> {
    fn handle(&mut self, batch: W::Batch, context: &mut Self::Context) {
        self.advance(context, |delivery| delivery.write_batch(batch));
    }

    /// The previous stage closes the channel early only if it panics.
    fn finished(&mut self, context: &mut Self::Context) {
        self.advance(context, |_| Err(unexpected_exit("input")));
    }
}

impl<W: RouteWriter> Handler<Idle> for ProduceActor<W> {
    type Result = ();

    fn handle(&mut self, _: Idle, context: &mut Self::Context) {
        self.idle = None;
        self.advance(context, DeliveryLoop::idle);
    }
}

async fn sleep_unless_stopped(duration: Duration, kill: KillSwitch) {
    tokio::select! {
        () = kill.tripped() => {}
        () = tokio::time::sleep(duration) => {}
    }
}

/// Sends a batch to the produce actor, and waits until there is room for it. Like
/// [`forward`](super::stage::forward), it never returns if that actor has stopped.
pub(crate) async fn produce<T>(next: &mpsc::Sender<T>, batch: T) {
    if next.send(batch).await.is_err() {
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests;
