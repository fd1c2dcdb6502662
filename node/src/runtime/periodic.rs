//! Runs the parts of a pipeline that work in rounds, and reports the outcome of each round to the
//! shard.

use std::time::Duration;

use actix::prelude::*;
use tidewire_shared::Fault;

use super::exit::PipelineExit;
use super::jobs::{JobReporter, PeriodicJob};
use super::kill::KillSwitch;
use super::meter::Meter;
use super::pipeline::Pipeline;
use super::stage::stop_with_pipeline;

/// The result of a round. `Ok(Some(_))` ends the pipeline. An error does not, but is a problem of
/// the task once it lasts.
pub(crate) type RoundResult = Result<Option<PipelineExit>, Fault>;

/// A part whose rounds never block their thread. Its first round begins at once.
pub(crate) trait PeriodicPart: Unpin + Send + 'static {
    /// The job under which the rounds are reported.
    const JOB: &'static PeriodicJob;

    /// Returns the time between two rounds.
    fn pause(&self) -> Duration;

    /// Runs one round. It is cancelled when the pipeline ends.
    fn round(&mut self) -> impl Future<Output = RoundResult>;
}

/// A part whose rounds block, as Kafka's admin calls do. Its first round begins after a pause.
pub(crate) trait BlockingPart: Send + 'static {
    /// The job under which the rounds are reported.
    const JOB: &'static PeriodicJob;

    /// Returns the time before the next round.
    fn pause(&self) -> Duration;

    /// Runs one round.
    fn round(&mut self) -> RoundResult;

    /// Runs after the last round, once the pipeline can no longer write.
    fn close(&mut self) {}
}

impl Pipeline {
    /// Starts a periodic part as an actor on an arbiter.
    pub(crate) fn spawn_periodic<P: PeriodicPart>(
        &self,
        arbiter: &ArbiterHandle,
        meter: &Meter,
        part: P,
    ) {
        let reporter = meter.jobs.register(P::JOB);
        let actor = PeriodicActor { idle: Some((part, reporter)), kill: self.kill.clone() };
        self.spawn_actor(P::JOB.cause, arbiter, actor);
    }

    /// Starts a periodic part on a thread of its own.
    pub(crate) fn spawn_blocking<P: BlockingPart>(&self, meter: &Meter, mut part: P) {
        let reporter = meter.jobs.register(P::JOB);
        let kill = self.kill.clone();
        let closed = self.closed();
        self.spawn_thread(P::JOB.cause, move || {
            while !kill.trips_within(part.pause()) {
                if let Some(Some(exit)) = reporter.run_blocking(|| part.round()) {
                    kill.end(exit);
                }
            }
            futures::executor::block_on(closed.cancelled());
            part.close();
            Ok(())
        });
    }
}

struct PeriodicActor<P> {
    /// `None` during a round.
    idle: Option<(P, JobReporter)>,
    kill: KillSwitch,
}

/// Tells a periodic actor that its pause has ended.
#[derive(Message)]
#[rtype(result = "()")]
struct BeginRound;

impl<P: PeriodicPart> Actor for PeriodicActor<P> {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        stop_with_pipeline(self, self.kill.clone(), context);
        context.notify(BeginRound);
    }
}

impl<P: PeriodicPart> Handler<BeginRound> for PeriodicActor<P> {
    type Result = ();

    fn handle(&mut self, _: BeginRound, context: &mut Self::Context) {
        let Some((mut part, reporter)) = self.idle.take() else { return };
        let round = async move {
            let exit = reporter.run(part.round()).await.flatten();
            (part, reporter, exit)
        };
        context.spawn(round.into_actor(self).map(|(part, reporter, exit), actor, context| {
            if let Some(exit) = exit {
                return actor.kill.end(exit);
            }
            context.notify_later(BeginRound, part.pause());
            actor.idle = Some((part, reporter));
        }));
    }
}

#[cfg(test)]
mod tests {
    use tidewire_shared::status::report::ShardReport;
    use tidewire_shared::{Epoch, FaultKind, ShardId};

    use super::*;
    use crate::runtime::exit::RestartReason;
    use crate::task_log::TaskLog;

    static JOB: PeriodicJob = PeriodicJob::new("topic_check", "topics are not checked");
    const RESTART: PipelineExit = PipelineExit::Restart(RestartReason::TargetTopics);

    /// A part whose rounds have these results, from the last to the first. It then hangs.
    struct Scripted(Vec<RoundResult>);

    impl Scripted {
        fn failing_before_a_restart() -> Self {
            let busy = Fault::new(FaultKind::TargetBusy, "broker", "timed out");
            Self(vec![Ok(Some(RESTART)), Ok(None), Err(busy)])
        }
    }

    impl PeriodicPart for Scripted {
        const JOB: &'static PeriodicJob = &JOB;

        fn pause(&self) -> Duration {
            Duration::ZERO
        }

        async fn round(&mut self) -> RoundResult {
            match self.0.pop() {
                Some(result) => result,
                None => std::future::pending().await,
            }
        }
    }

    impl BlockingPart for Scripted {
        const JOB: &'static PeriodicJob = &JOB;

        fn pause(&self) -> Duration {
            Duration::ZERO
        }

        fn round(&mut self) -> RoundResult {
            self.0.pop().expect("no round follows the exit")
        }
    }

    fn exit_of(start: impl AsyncFnOnce(&Pipeline, &Meter)) -> PipelineExit {
        let shard = ShardId { task: "k3v9".parse().expect("a task's id"), index: 0 };
        let log = TaskLog::new().for_shard(&shard, Epoch(1));
        let report = ShardReport::initial(shard, Epoch(1));
        let meter = Meter::new("orders".parse().expect("a name"), report, log);
        System::new().block_on(async {
            let pipeline = Pipeline::new(KillSwitch::new());
            start(&pipeline, &meter).await;
            pipeline.join().await
        })
    }

    #[test]
    fn rounds_continue_after_an_error_until_one_ends_the_pipeline() {
        let of_actor = exit_of(async |pipeline, meter| {
            pipeline.spawn_periodic(
                &Arbiter::current(),
                meter,
                Scripted::failing_before_a_restart(),
            );
            pipeline.kill.tripped().await;
        });
        let of_thread = exit_of(async |pipeline, meter| {
            pipeline.spawn_blocking(meter, Scripted::failing_before_a_restart());
            pipeline.kill.tripped().await;
        });
        assert_eq!([of_actor, of_thread], [RESTART, RESTART]);
    }

    #[test]
    fn round_that_hangs_is_overdue_and_does_not_delay_a_stop() {
        let exit = exit_of(async |pipeline, meter| {
            pipeline.spawn_periodic(&Arbiter::current(), meter, Scripted(Vec::new()));
            while meter.jobs.problems(std::time::Instant::now() + JOB.round_limit).is_empty() {
                tokio::task::yield_now().await;
            }
        });
        assert_eq!(exit, PipelineExit::Stopped);
    }
}
