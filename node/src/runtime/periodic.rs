//! Runs the parts of a pipeline that work in rounds, and reports the outcome of each round to the
//! shard.

use std::time::Duration;

use actix::prelude::ArbiterHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::blocking::BlockingValue;
use super::exit::PartResult;
use super::jobs::{JobOutcomes, JobReporter, PeriodicJob};
use super::pipeline::Pipeline;
use super::repeating::RepeatingPart;

/// A part that works in rounds. The error of a round does not end the pipeline, but is a problem of
/// the task once it lasts.
pub(crate) trait PeriodicPart: Unpin + Send + Sized + 'static {
    /// The job under which the rounds are reported.
    const JOB: &'static PeriodicJob;
    /// Whether the first round begins without a pause.
    const STARTS_AT_ONCE: bool = true;

    /// Waits until the next round is due.
    fn pause(&mut self) -> impl Future<Output = ()>;

    /// Runs one round. It is cancelled when the pipeline ends.
    fn round(&mut self) -> impl Future<Output = PartResult>;

    /// Runs once the pipeline has ended.
    fn close(self) -> impl Future<Output = ()> {
        async {}
    }
}

/// A periodic part whose rounds block, as Kafka's admin calls do. Its first round begins after a
/// pause.
pub(crate) trait BlockingPart: Send + 'static {
    /// The job under which the rounds are reported.
    const JOB: &'static PeriodicJob;

    /// Returns the time before the next round.
    fn pause(&self) -> Duration;

    /// Runs one round.
    fn round(&mut self) -> PartResult;

    /// Runs after the last round, once the pipeline can no longer write.
    fn close(&mut self) {}
}

impl Pipeline {
    /// Starts a periodic part as an actor on an arbiter.
    pub(crate) fn spawn_periodic<P: PeriodicPart>(
        &self,
        arbiter: &ArbiterHandle,
        jobs: &JobOutcomes,
        part: P,
    ) {
        let rounds =
            Rounds { part, reporter: jobs.register(P::JOB), skips_pause: P::STARTS_AT_ONCE };
        self.spawn_repeating(P::JOB.cause, arbiter, rounds);
    }

    /// Like [`Self::spawn_periodic`], for a part whose rounds run on the arbiter's blocking pool.
    pub(crate) fn spawn_blocking<P: BlockingPart>(
        &self,
        arbiter: &ArbiterHandle,
        jobs: &JobOutcomes,
        part: P,
    ) {
        let part = OnBlockingPool {
            pause: part.pause(),
            part: BlockingValue::new(part),
            closed: self.closed(),
        };
        self.spawn_periodic(arbiter, jobs, part);
    }
}

struct Rounds<P> {
    part: P,
    reporter: JobReporter,
    /// Whether the next round begins at once, which only the first one can.
    skips_pause: bool,
}

impl<P: PeriodicPart> RepeatingPart for Rounds<P> {
    async fn step(&mut self) -> PartResult {
        if self.skips_pause {
            self.skips_pause = false;
        } else {
            self.part.pause().await;
        }
        Ok(self.reporter.run(self.part.round()).await.flatten())
    }

    async fn close(self) {
        self.part.close().await;
    }
}

struct OnBlockingPool<P: BlockingPart> {
    part: BlockingValue<P>,
    pause: Duration,
    closed: CancellationToken,
}

impl<P: BlockingPart> PeriodicPart for OnBlockingPool<P> {
    const JOB: &'static PeriodicJob = P::JOB;
    const STARTS_AT_ONCE: bool = false;

    async fn pause(&mut self) {
        sleep(self.pause).await;
    }

    async fn round(&mut self) -> PartResult {
        let (result, pause) = self.part.call(|part| (part.round(), part.pause())).await;
        self.pause = pause;
        result
    }

    async fn close(self) {
        self.closed.cancelled().await;
        self.part.close_with(P::close);
    }
}

#[cfg(test)]
mod tests {
    use actix::prelude::{Arbiter, System};
    use tidewire_shared::status::job::JobName;
    use tidewire_shared::{Epoch, Fault, FaultKind, ShardId};

    use super::*;
    use crate::runtime::exit::{PipelineExit, RestartReason};
    use crate::runtime::kill::KillSwitch;
    use crate::task_log::TaskLog;

    static JOB: PeriodicJob = PeriodicJob::new(JobName::TargetTopics, "topics are not checked");
    const RESTART: PipelineExit = PipelineExit::Restart(RestartReason::DeletedTopic);

    /// A part whose rounds have these results, from the last to the first. It then hangs.
    struct Scripted(Vec<PartResult>);

    impl Scripted {
        fn failing_before_a_restart() -> Self {
            let busy = Fault::new(FaultKind::TargetBusy, "broker", "timed out");
            Self(vec![Ok(Some(RESTART)), Ok(None), Err(busy)])
        }
    }

    impl PeriodicPart for Scripted {
        const JOB: &'static PeriodicJob = &JOB;

        async fn pause(&mut self) {}

        async fn round(&mut self) -> PartResult {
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

        fn round(&mut self) -> PartResult {
            self.0.pop().expect("no round follows the exit")
        }
    }

    fn exit_of(start: impl AsyncFnOnce(&Pipeline, &JobOutcomes)) -> PipelineExit {
        let shard = ShardId { task: "k3v9".parse().expect("a task's id"), index: 0 };
        let log = TaskLog::new().for_shard(&shard, Epoch(1));
        let jobs = JobOutcomes::new(log);
        System::new().block_on(async {
            let pipeline = Pipeline::new(KillSwitch::new());
            start(&pipeline, &jobs).await;
            pipeline.join(std::future::pending()).await
        })
    }

    #[test]
    fn rounds_continue_after_an_error_until_one_ends_the_pipeline() {
        let of_actor = exit_of(async |pipeline, jobs| {
            pipeline.spawn_periodic(
                &Arbiter::current(),
                jobs,
                Scripted::failing_before_a_restart(),
            );
            pipeline.kill.tripped().await;
        });
        let of_thread = exit_of(async |pipeline, jobs| {
            pipeline.spawn_blocking(
                &Arbiter::current(),
                jobs,
                Scripted::failing_before_a_restart(),
            );
            pipeline.kill.tripped().await;
        });
        assert_eq!([of_actor, of_thread], [RESTART, RESTART]);
    }

    #[test]
    fn round_that_hangs_is_overdue_and_does_not_delay_a_stop() {
        let exit = exit_of(async |pipeline, jobs| {
            pipeline.spawn_periodic(&Arbiter::current(), jobs, Scripted(Vec::new()));
            while jobs.problems(std::time::Instant::now() + JOB.round_limit).is_empty() {
                tokio::task::yield_now().await;
            }
        });
        assert_eq!(exit, PipelineExit::Stopped);
    }
}
