//! Runs the produce actor between a scripted source and a producer without brokers.

use std::future::{pending, ready};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex};

use tidewire_delivery::pacing::SourceLag;
use tidewire_delivery::startup::PositionEntry;
use tidewire_delivery::throttle::ShardThrottle;
use tidewire_kafka::producer::ProducerLifecycle;
use tidewire_kafka::{
    EndReport, KafkaSettings, ProducerRecord, QueueStatus, SendOutcome, TopicHandle,
    TransactionalClient, WholeBatch,
};
use tidewire_shared::documents::spec::{Compression, DataPath, KafkaTarget, Limits};
use tidewire_shared::status::report::{PositionHint, ShardReport};
use tidewire_shared::{Epoch, FaultKind, KafkaPosition, ShardId, TopicId};

use super::*;
use crate::lease::Lease;
use crate::runtime::delivery::{BatchOutcome, TransactionWriter};
use crate::runtime::exit::{PartResult, PipelineExit, RestartReason};
use crate::runtime::repeating::RepeatingPart;
use crate::runtime::stage::{self, Stage, forward};
use crate::runtime::telemetry::ShardTelemetry;
use crate::target::positions::{PositionWriter, SealedPosition};
use crate::target::sink::{FencedSink, OutgoingRecord, Sink};
use crate::target::spare_producer::{ProducerOrigin, SpareProducer};
use crate::task_log::TaskLog;

/// One step of writing a batch.
enum Step {
    Send(&'static str),
    /// Another part ends the pipeline.
    End(PipelineExit),
    /// The queue is full for this many attempts to send a record.
    FillQueue(u32),
    Fail,
}

/// What the brokers would have.
#[derive(Debug, Default)]
struct Topic {
    uncommitted: Vec<String>,
    committed: Vec<String>,
    refusals: u32,
    is_unreachable: bool,
    is_awaited: bool,
}

#[derive(Debug)]
struct FakeProducer(Arc<Mutex<Topic>>);

const CLEAN_END: EndReport = EndReport { clean: true, outcome: Ok(()), end_requests: 1 };

impl TransactionalClient for FakeProducer {
    fn init_while(&mut self, _: Duration, _: &dyn Fn() -> bool) -> Result<(), Fault> {
        Ok(())
    }

    fn register_topic(&mut self, _: &str, _: Option<Compression>) -> TopicHandle {
        ProducerLifecycle::new("fake").handle(0)
    }

    fn expect_partitions(&mut self, _: &[(&str, u32)], _: Duration) -> Result<(), Fault> {
        Ok(())
    }

    fn begin(&mut self) -> Result<(), Fault> {
        Ok(())
    }

    fn marked_offset(&self) -> Option<i64> {
        Some(0)
    }

    fn enqueue(
        &mut self,
        _: &TopicHandle,
        record: &ProducerRecord<'_>,
        is_position: bool,
    ) -> Result<SendOutcome, Fault> {
        let mut topic = self.0.lock().unwrap();
        if topic.refusals > 0 {
            topic.refusals -= 1;
            return Ok(SendOutcome::Full);
        }
        if !is_position {
            topic.uncommitted.push(String::from_utf8_lossy(record.value.unwrap()).into_owned());
        }
        Ok(SendOutcome::Queued)
    }

    fn send_batch(&mut self, _: &TopicHandle, _: WholeBatch) -> Result<(), Fault> {
        unreachable!("the script sends single records")
    }

    fn wait_for_capacity(&mut self, _: Duration) -> Result<bool, Fault> {
        std::thread::yield_now();
        Ok(true)
    }

    fn flush(&mut self, _: Duration) -> Result<(), Fault> {
        Ok(())
    }

    fn wait_for_delivery(
        &mut self,
        _: Duration,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<(), Fault> {
        self.0.lock().unwrap().is_awaited = true;
        while self.0.lock().unwrap().is_unreachable {
            if !is_wanted() {
                return Err(fault(FaultKind::TargetBusy));
            }
            std::thread::yield_now();
        }
        Ok(())
    }

    fn queue(&self) -> &dyn QueueStatus {
        self
    }

    fn commit(&mut self, _: Duration) -> EndReport {
        let Topic { uncommitted, committed, .. } = &mut *self.0.lock().unwrap();
        committed.append(uncommitted);
        CLEAN_END
    }

    fn abort(&mut self, _: Duration) -> EndReport {
        self.0.lock().unwrap().uncommitted.clear();
        CLEAN_END
    }

    fn is_unusable(&self) -> bool {
        false
    }
}

impl QueueStatus for FakeProducer {
    fn take_acknowledged(&self) -> Vec<(usize, Range<i64>)> {
        Vec::new()
    }

    fn outstanding(&self) -> u32 {
        0
    }

    fn bytes(&self) -> u64 {
        0
    }

    fn partitions(&self) -> usize {
        1
    }

    fn round_trip(&self) -> Duration {
        Duration::ZERO
    }

    fn oversized(&self) -> Option<usize> {
        None
    }
}

struct ScriptedWriter {
    topic: Arc<Mutex<Topic>>,
    kill: KillSwitch,
    telemetry: ShardTelemetry,
}

impl RouteWriter for ScriptedWriter {
    type Batch = Vec<Step>;
    type Position = KafkaPosition;

    fn write_batch(
        &mut self,
        batch: Vec<Step>,
        writer: &mut TransactionWriter,
    ) -> Result<BatchOutcome, Fault> {
        for step in batch {
            match step {
                Step::Send(value) => {
                    let record = ProducerRecord {
                        value: Some(value.as_bytes()),
                        ..ProducerRecord::default()
                    };
                    writer.send(&OutgoingRecord { topic: 0, record })?;
                }
                Step::End(exit) => self.kill.end(exit),
                Step::FillQueue(refusals) => self.topic.lock().unwrap().refusals = refusals,
                Step::Fail => return Err(fault(FaultKind::Encode)),
            }
        }
        Ok(BatchOutcome::default())
    }

    fn telemetry(&self) -> &ShardTelemetry {
        &self.telemetry
    }

    fn backlog(&self) -> SourceLag {
        SourceLag::Near
    }

    fn seal(&mut self) -> Result<(), Fault> {
        Ok(())
    }

    fn sealed(&self) -> Option<SealedPosition<'_, KafkaPosition>> {
        static ENTRY: LazyLock<PositionEntry<KafkaPosition>> = LazyLock::new(|| PositionEntry {
            serial: 1,
            epoch: Epoch(1),
            claim: false,
            position: KafkaPosition::default(),
            topics: vec![],
        });
        Some((&*ENTRY).into())
    }

    fn committed(&mut self, _: Option<PositionHint>, _: &TransactionWriter) -> Result<(), Fault> {
        Ok(())
    }

    fn idle(&mut self, _: &TransactionWriter) -> Result<bool, Fault> {
        Ok(false)
    }
}

fn fault(kind: FaultKind) -> Fault {
    Fault::new(kind, "script", "has failed")
}

/// A pipeline with only a produce actor, on a node that has no leader.
struct Shard {
    pipeline: Pipeline,
    batches: mpsc::Sender<Vec<Step>>,
    topic: Arc<Mutex<Topic>>,
    spare: SpareProducer,
}

/// How a [`Shard`] has ended.
#[derive(Debug, PartialEq)]
struct Ending {
    exit: PipelineExit,
    committed: Vec<String>,
    keeps_producer: bool,
}

impl Shard {
    fn start() -> Self {
        let id = ShardId { task: "k3v9".parse().unwrap(), index: 0 };
        let log = TaskLog::new().for_shard(&id, Epoch(1));
        let telemetry =
            ShardTelemetry::new("orders".parse().unwrap(), ShardReport::initial(id, Epoch(1)), log);
        let (topic, spare) = (Arc::default(), SpareProducer::default());
        let kill = KillSwitch::new();
        let sink = sink(FakeProducer(Arc::clone(&topic)), &telemetry, &spare, &kill);

        let pipeline = Pipeline::new(kill.clone());
        let route_writer = ScriptedWriter { topic: Arc::clone(&topic), kill, telemetry };
        let throttle = ShardThrottle::new(&Limits::default(), 1);
        let (batches, input) = mpsc::channel(1);
        pipeline.spawn_produce(
            DeliveryParts {
                route_writer,
                sink,
                throttle,
                updates: Default::default(),
                size_limit: Default::default(),
            },
            input,
        );
        Self { pipeline, batches, topic, spare }
    }

    async fn until(&self, holds: impl Fn(&Topic) -> bool) {
        while !holds(&self.topic.lock().unwrap()) {
            tokio::task::yield_now().await;
        }
    }

    /// Sends a last batch, and waits until it has ended the pipeline.
    async fn end_with(self, batch: Vec<Step>) -> Ending {
        assert!(self.batches.send(batch).await.is_ok());
        self.pipeline.kill.tripped().await;
        let exit = self.pipeline.join(pending()).await;

        let topic = self.topic.lock().unwrap();
        assert!(topic.uncommitted.is_empty(), "a transaction is still open: {topic:?}");
        let keeps_producer = self.spare.take().is_some();
        Ending { exit, committed: topic.committed.clone(), keeps_producer }
    }
}

fn sink(
    mut producer: FakeProducer,
    telemetry: &ShardTelemetry,
    spare: &SpareProducer,
    kill: &KillSwitch,
) -> Sink {
    let positions = PositionWriter {
        topic: producer.topic("positions"),
        topic_id: TopicId::UNKNOWN,
        partition: 0,
        key: "cluster/k3v9/0".to_owned(),
        task: telemetry.status.task().clone(),
        node: "node-1".parse().unwrap(),
        lineage: None,
        details: Default::default(),
        splitter: Default::default(),
        logs: Default::default(),
        provenance: Default::default(),
        changed_pins: Default::default(),
    };
    let target = KafkaTarget { brokers: vec!["kafka:9092".to_owned()], ..KafkaTarget::default() };
    let settings = KafkaSettings::new(&target, Limits::default().record_bytes).unwrap();
    Sink::Fenced(Box::new(FencedSink {
        topics: vec![producer.topic("orders")],
        producer: Box::new(producer),
        positions,
        telemetry: telemetry.clone(),
        lease: Lease::default(),
        kill: kill.clone(),
        origin: ProducerOrigin { settings, path: DataPath::Batch },
        spare: spare.clone(),
    }))
}

fn ending(exit: PipelineExit, committed: &[&str], keeps_producer: bool) -> Ending {
    Ending { exit, committed: committed.iter().map(ToString::to_string).collect(), keeps_producer }
}

#[tokio::test]
async fn batch_is_committed_without_a_further_one_and_a_failing_batch_is_aborted() {
    let shard = Shard::start();
    assert!(shard.batches.send(vec![Step::Send("a")]).await.is_ok());
    shard.until(|topic| topic.committed == ["a"]).await;

    let failed = PipelineExit::Failed(fault(FaultKind::Encode));
    assert_eq!(
        shard.end_with(vec![Step::Send("b"), Step::Fail]).await,
        ending(failed, &["a"], false)
    );
}

#[tokio::test]
async fn restart_without_a_leader_commits_and_keeps_the_producer() {
    let restart = PipelineExit::Restart(RestartReason::TruncatedTarget);
    let batch = vec![Step::Send("a"), Step::End(restart.clone())];
    assert_eq!(Shard::start().end_with(batch).await, ending(restart, &["a"], true));
}

#[tokio::test]
async fn stop_does_not_wait_for_a_full_queue() {
    let stop = Step::End(PipelineExit::Stopped);
    let batch = vec![Step::Send("a"), Step::FillQueue(u32::MAX), stop, Step::Send("b")];
    assert_eq!(Shard::start().end_with(batch).await, ending(PipelineExit::Stopped, &[], false));
}

#[tokio::test]
async fn stop_aborts_a_commit_that_waits_for_the_brokers() {
    let shard = Shard::start();
    shard.topic.lock().unwrap().is_unreachable = true;
    assert!(shard.batches.send(vec![Step::Send("a")]).await.is_ok());
    shard.until(|topic| topic.is_awaited).await;

    assert_eq!(shard.pipeline.join(pending()).await, PipelineExit::Stopped);
    let topic = shard.topic.lock().unwrap();
    assert!(topic.committed.is_empty() && topic.uncommitted.is_empty(), "{topic:?}");
}

#[tokio::test]
async fn stop_aborts_the_last_commit_of_a_pipeline_that_has_failed() {
    let shard = Shard::start();
    shard.topic.lock().unwrap().is_unreachable = true;
    let lost = PipelineExit::Failed(fault(FaultKind::SourceUnreachable));
    assert!(shard.batches.send(vec![Step::Send("a"), Step::End(lost.clone())]).await.is_ok());
    shard.until(|topic| topic.is_awaited).await;

    assert_eq!(shard.pipeline.join(ready(())).await, lost);
    let topic = shard.topic.lock().unwrap();
    assert!(topic.committed.is_empty() && topic.uncommitted.is_empty(), "{topic:?}");
    assert!(shard.spare.take().is_none());
}

#[tokio::test]
async fn producer_is_kept_if_the_source_disconnects_while_the_queue_is_full() {
    let lost = PipelineExit::Failed(fault(FaultKind::SourceUnreachable));
    let batch = vec![Step::Send("a"), Step::FillQueue(3), Step::End(lost.clone()), Step::Send("b")];
    assert_eq!(Shard::start().end_with(batch).await, ending(lost, &["a", "b"], true));
}

#[tokio::test]
async fn full_queue_holds_back_the_previous_stage() {
    let shard = Shard::start();
    assert!(shard.batches.send(vec![Step::FillQueue(u32::MAX), Step::Send("a")]).await.is_ok());
    assert!(shard.batches.send(vec![Step::Send("b")]).await.is_ok());
    shard.until(|topic| topic.refusals > 0).await;
    assert_eq!(shard.batches.capacity(), 0);

    shard.topic.lock().unwrap().refusals = 0;
    shard.until(|topic| topic.committed == ["a", "b"]).await;
    shard.pipeline.join(pending()).await;
}

/// Where a scripted part sends its batches.
enum Next {
    Stage(Recipient<stage::BatchMessage<Vec<Step>>>),
    Produce(mpsc::Sender<Vec<Step>>),
}

impl Next {
    async fn send(&self, batch: Vec<Step>) -> PartResult {
        match self {
            Self::Stage(stage) => forward(stage, batch).await,
            Self::Produce(batches) => produce(batches, batch).await,
        }
        Ok(None)
    }
}

/// A stage that passes its batches on unchanged.
impl Stage for Next {
    type Batch = Vec<Step>;

    async fn run(&mut self, batch: Vec<Step>) -> PartResult {
        self.send(batch).await
    }
}

/// What a [`ScriptedSource`] reads: a batch, or the end of the pipeline.
type Read = Result<Vec<Step>, PipelineExit>;

struct ScriptedSource {
    reads: mpsc::Receiver<Read>,
    accepted: Arc<AtomicUsize>,
    next: Next,
}

impl RepeatingPart for ScriptedSource {
    async fn step(&mut self) -> PartResult {
        match self.reads.recv().await.expect("the test outlasts the pipeline") {
            Ok(batch) => self.next.send(batch).await?,
            Err(PipelineExit::Failed(fault)) => return Err(fault),
            Err(exit) => return Ok(Some(exit)),
        };
        self.accepted.fetch_add(1, Ordering::Relaxed);
        Ok(None)
    }
}

/// A [`Shard`] with a source and the stages of a route.
struct Route {
    shard: Shard,
    reads: mpsc::Sender<Read>,
    accepted: Arc<AtomicUsize>,
    stages: usize,
}

/// Runs `test` with the stages of a copy, and with those of a PostgreSQL task.
fn for_both_routes(test: impl AsyncFn(Route)) {
    for names in [&[][..], &["encode", "decode"]] {
        System::new().block_on(async {
            let shard = Shard::start();
            let mut next = Next::Produce(shard.batches.clone());
            for name in names {
                next = Next::Stage(shard.pipeline.spawn_stage(name, &Arbiter::current(), next));
            }
            let (reads, receiver) = mpsc::channel(100);
            let accepted = Arc::<AtomicUsize>::default();
            let source = ScriptedSource { reads: receiver, accepted: Arc::clone(&accepted), next };
            shard.pipeline.spawn_repeating("source", &Arbiter::current(), source);
            test(Route { shard, reads, accepted, stages: names.len() }).await;
        });
    }
}

#[test]
fn source_ends_a_route_with_its_reason_after_a_commit() {
    let restart = PipelineExit::Restart(RestartReason::TruncatedTarget);
    for exit in [restart, PipelineExit::Stopped, PipelineExit::Failed(fault(FaultKind::Decode))] {
        for_both_routes(async |Route { shard, reads, .. }| {
            assert!(reads.send(Ok(vec![Step::Send("a")])).await.is_ok());
            shard.until(|topic| topic.committed == ["a"]).await;
            assert!(reads.send(Err(exit.clone())).await.is_ok());
            shard.pipeline.kill.tripped().await;
            assert_eq!(shard.pipeline.join(pending()).await, exit);
        });
    }
}

#[test]
fn failing_producer_stops_a_route_whose_queues_are_full() {
    for_both_routes(async |Route { shard, reads, .. }| {
        assert!(
            reads.send(Ok(vec![Step::FillQueue(1_000), Step::Send("a"), Step::Fail])).await.is_ok()
        );
        while reads.try_send(Ok(vec![Step::Send("b")])).is_ok() {}
        shard.pipeline.kill.tripped().await;
        assert_eq!(
            shard.pipeline.join(pending()).await,
            PipelineExit::Failed(fault(FaultKind::Encode))
        );
        assert!(shard.topic.lock().unwrap().committed.is_empty());
    });
}

#[test]
fn full_queue_holds_back_the_source_of_a_route_and_loses_nothing() {
    for_both_routes(async |Route { shard, reads, accepted, stages }| {
        assert!(reads.send(Ok(vec![Step::FillQueue(u32::MAX), Step::Send("a")])).await.is_ok());
        for _ in 0..50 {
            assert!(reads.send(Ok(vec![Step::Send("b")])).await.is_ok());
        }
        // The produce actor has one batch and one more in its queue, and each stage holds one.
        let held = 2 + stages;
        shard.until(|_| accepted.load(Ordering::Relaxed) >= held).await;
        let refusals = shard.topic.lock().unwrap().refusals;
        shard.until(|topic| topic.refusals > 0 && topic.refusals.abs_diff(refusals) > 1_000).await;
        assert_eq!(accepted.load(Ordering::Relaxed), held);

        shard.topic.lock().unwrap().refusals = 0;
        shard.until(|topic| topic.committed.len() == 51).await;
        assert_eq!(shard.pipeline.join(pending()).await, PipelineExit::Stopped);
    });
}
