use std::sync::mpsc;

use actix::prelude::{Arbiter, System};

use super::*;
use crate::runtime::blocking::BlockingValue;
use crate::runtime::exit::{PartResult, RestartReason};
use crate::runtime::repeating::RepeatingPart;

/// A part whose step is a function that blocks.
struct Blocks(BlockingValue<fn() -> PartResult>);

impl RepeatingPart for Blocks {
    async fn step(&mut self) -> PartResult {
        self.0.call(|step| step()).await
    }
}

/// Runs a part with this step until it ends the pipeline.
fn exit_of(step: fn() -> PartResult) -> PipelineExit {
    System::new().block_on(async {
        let pipeline = Pipeline::new(KillSwitch::new());
        pipeline.spawn_repeating(
            "idle",
            &Arbiter::current(),
            Blocks(BlockingValue::new(|| Ok(None))),
        );
        pipeline.spawn_repeating("read", &Arbiter::current(), Blocks(BlockingValue::new(step)));
        pipeline.kill.tripped().await;
        pipeline.join(std::future::pending()).await
    })
}

fn fault() -> Fault {
    Fault::new(FaultKind::Decode, "table", "cannot be decoded")
}

#[test]
fn error_or_panic_of_one_part_stops_all() {
    assert_eq!(exit_of(|| Err(fault())), PipelineExit::Failed(fault()));
    assert_eq!(exit_of(|| panic!("on purpose")), PipelineExit::Failed(unexpected_exit("read")));
}

/// A source that stays open until the pipeline has closed.
struct Lingering {
    closed: CancellationToken,
    events: mpsc::SyncSender<&'static str>,
}

impl RepeatingPart for Lingering {
    async fn step(&mut self) -> PartResult {
        std::future::pending().await
    }

    async fn close(self) {
        self.closed.cancelled().await;
        self.events.send("source").expect("the test listens");
    }
}

#[test]
fn writer_ends_before_the_close_step_and_that_before_the_source() {
    let (events, recorded) = mpsc::sync_channel(3);
    let exit = System::new().block_on(async {
        let mut pipeline = Pipeline::new(KillSwitch::new());
        let (kill, of_writer) = (pipeline.kill.clone(), events.clone());
        pipeline.spawn_writer("produce", move || async move {
            kill.tripped().await;
            of_writer.send("writer").expect("the test listens");
        });
        let source = Lingering { closed: pipeline.closed(), events: events.clone() };
        pipeline.spawn_repeating("source", &Arbiter::current(), source);
        pipeline.close = Box::pin(async move { events.send("close").expect("listens") });

        pipeline.kill.restart(RestartReason::DeletedTopic);
        pipeline.join(std::future::pending()).await
    });
    assert_eq!(exit, PipelineExit::Restart(RestartReason::DeletedTopic));
    assert_eq!(Vec::from_iter(recorded.try_iter()), ["writer", "close", "source"]);
}
