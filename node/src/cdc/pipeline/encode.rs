//! The encode stage, which turns changes into Kafka records.
//!
//! The encoder performs no I/O. This stage queries the schema registry on the encoder's behalf, and
//! restarts the pipeline when an outbox row names a new topic.

use tidewire_cdc::stream::batch::ChangeBatch;
use tidewire_cdc::stream::encode::{
    EncodeError, EncodeOutcome, EncodedBatch, Encoder, SchemaRequest,
};
use tidewire_registry::RegistryClient;
use tidewire_shared::{Bottleneck, Fault};
use tokio::sync::mpsc;

use crate::cdc::state::ShardContext;
use crate::clock::now_us;
use crate::runtime::blocking::blocking;
use crate::runtime::exit::{PartResult, PipelineExit, RestartReason};
use crate::runtime::pool::BatchPool;
use crate::runtime::produce::produce;
use crate::runtime::stage::Stage;

/// An encoder, with the schema registry and the topic names that are needed to answer its schema
/// requests.
pub(crate) struct TaskEncoder {
    pub(crate) encoder: Encoder,
    pub(crate) registry: Option<RegistryClient>,
    /// The task's topics, by index.
    pub(crate) topics: Vec<String>,
}

pub(super) struct EncodeStage {
    pub(super) encoding: TaskEncoder,
    /// Returns cleared change batches to the decode stage.
    pub(super) input_pool: BatchPool<Box<ChangeBatch>>,
    pub(super) output_pool: BatchPool<Box<EncodedBatch>>,
    pub(super) next: mpsc::Sender<Box<EncodedBatch>>,
    pub(super) context: ShardContext,
}

impl Stage for EncodeStage {
    type Batch = Box<ChangeBatch>;

    async fn run(&mut self, mut changes: Box<ChangeBatch>) -> PartResult {
        let _busy = self.context.telemetry.timer.busy(Bottleneck::Processing);
        let mut encoded = self.output_pool.take();
        loop {
            match self.encoding.encoder.encode(&changes, now_us(), &mut encoded)? {
                EncodeOutcome::Complete => break,
                EncodeOutcome::NeedsSchema(request, error) => {
                    self.provide_schema(&request, &error).await?
                }
                EncodeOutcome::NeedsTopic(topic, error) => {
                    let reason =
                        RestartReason::OutboxTopic { topic, fault: Box::new(error.into()) };
                    return Ok(Some(PipelineExit::Restart(reason)));
                }
            }
        }
        for warning in self.encoding.encoder.take_warnings() {
            self.context.telemetry.log.notice(warning);
        }
        changes.clear();
        self.input_pool.put(changes);
        produce(&self.next, encoded).await;
        Ok(None)
    }
}

impl EncodeStage {
    /// Gets the ID of the requested schema from the registry, and passes it to the encoder.
    /// `change` identifies the first change that needs the schema, for use in errors.
    async fn provide_schema(
        &mut self,
        request: &SchemaRequest,
        change: &EncodeError,
    ) -> Result<(), Fault> {
        let _busy = self.context.telemetry.timer.busy(Bottleneck::SchemaRegistry);
        let TaskEncoder { encoder, registry, topics } = &mut self.encoding;
        let topic = topics.get(usize::from(request.subject.topic));
        let is_key = request.subject.is_key;
        let (registry, topic) = registry.clone().zip(topic).ok_or_else(|| change.clone())?;
        let subject = format!("{topic}-{}", if is_key { "key" } else { "value" });
        let schema = request.schema.to_string();
        let schema = blocking(move || registry.id(&subject, &schema))
            .await
            .map_err(|fault| change.explain(fault))?;
        if is_key && schema.is_new_version {
            self.context.telemetry.log.notice(format!(
                "the keys of topic {topic} have a new schema, whose ID is part of the key: rows \
                 can move to other partitions, and compaction keeps their earlier keys"
            ));
        }
        encoder.provide_schema(request, schema.id);
        Ok(())
    }
}
