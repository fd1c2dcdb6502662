//! A generic actor for the parts that no other part sends anything to: those that read a source,
//! and those that work in rounds. It tells itself to take the next step.

use actix::prelude::*;

use super::exit::PartResult;
use super::kill::KillSwitch;
use super::pipeline::Pipeline;

/// A part that repeats one step until the pipeline ends.
pub(crate) trait RepeatingPart: Unpin + Send + Sized + 'static {
    /// Takes one step, such as reading a batch and waiting until the next stage has accepted it. An
    /// error ends the pipeline, and the end of the pipeline cancels the step.
    fn step(&mut self) -> impl Future<Output = PartResult>;

    /// Runs once the pipeline has ended. [`Pipeline::join`] waits for it.
    fn close(self) -> impl Future<Output = ()> {
        async {}
    }
}

impl Pipeline {
    /// Starts a repeating part as an actor on an arbiter.
    pub(crate) fn spawn_repeating(
        &self,
        name: &'static str,
        arbiter: &ArbiterHandle,
        part: impl RepeatingPart,
    ) {
        let actor = RepeatingActor { part: Some(Box::new(part)), kill: self.kill.clone() };
        self.spawn_actor(name, arbiter, actor);
    }
}

struct RepeatingActor<P> {
    /// `None` during a step.
    part: Option<Box<P>>,
    kill: KillSwitch,
}

#[derive(Message)]
#[rtype(result = "()")]
struct NextStep;

impl<P: RepeatingPart> Actor for RepeatingActor<P> {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        context.notify(NextStep);
    }
}

impl<P: RepeatingPart> Handler<NextStep> for RepeatingActor<P> {
    type Result = ();

    fn handle(&mut self, _: NextStep, context: &mut Self::Context) {
        let Some(mut part) = self.part.take() else { return };
        let kill = self.kill.clone();
        let step = async move {
            // A step that never has to wait must not keep the arbiter's other actors from running.
            tokio::task::consume_budget().await;
            if kill.run_step(part.step()).await {
                return Some(part);
            }
            part.close().await;
            None
        };
        context.spawn(step.into_actor(self).map(|part, actor, context| match part {
            Some(part) => {
                actor.part = Some(part);
                context.notify(NextStep);
            }
            None => context.stop(),
        }));
    }
}
