//! The encode stage, which turns changes into Kafka records.
//!
//! The encoder performs no I/O. This stage queries the schema registry on the encoder's behalf, and
//! asks the owner of the tables for a new topic that an outbox row names.

use std::sync::Arc;

use tidewire_cdc::encode::{EncodeError, EncodeOutcome, EncodedBatch, Encoder, SchemaRequest};
use tidewire_cdc::stream::batch::ChangeBatch;
use tidewire_cdc::stream::table_set::TableSet;
use tidewire_registry::RegistryClient;
use tidewire_shared::{Bottleneck, Fault};
use tokio::sync::mpsc;

use crate::cdc::state::ShardContext;
use crate::cdc::tables::{StreamNeed, TableSetLink};
use crate::clock::now_us;
use crate::runtime::blocking::blocking;
use crate::runtime::exit::PartResult;
use crate::runtime::pool::BatchPool;
use crate::runtime::produce::produce;
use crate::runtime::stage::Stage;

/// An encoder, with the schema registry and the topic names that are needed to answer its schema
/// requests.
pub(crate) struct TaskEncoder {
    pub(crate) encoder: Encoder,
    pub(crate) registry: Option<RegistryClient>,
    /// The set whose topics the encoder has. It can be newer than the decoder's.
    pub(crate) set: Arc<TableSet>,
}

impl TaskEncoder {
    /// Continues with the topics of `set`, unless the encoder has those of a newer one.
    fn use_topics_of(&mut self, set: &Arc<TableSet>) -> Result<(), Fault> {
        if set.version <= self.set.version {
            return Ok(());
        }
        let has_same_topics = Arc::ptr_eq(&set.topics, &self.set.topics)
            && set.rules.missing_topics() == self.set.rules.missing_topics();
        if !has_same_topics {
            self.encoder.set_topics(set)?;
        }
        self.set = Arc::clone(set);
        Ok(())
    }
}

pub(super) struct EncodeStage {
    pub(super) encoding: TaskEncoder,
    pub(super) sets: TableSetLink,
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
        let topics = Arc::clone(&self.encoding.set.topics);
        if let Some(set) = &changes.set {
            self.encoding.use_topics_of(set)?;
        }
        loop {
            match self.encoding.encoder.encode(&changes, now_us(), &mut encoded)? {
                EncodeOutcome::Complete => break,
                EncodeOutcome::NeedsSchema(request, error) => {
                    self.provide_schema(&request, &error).await?
                }
                EncodeOutcome::NeedsTopic(topic, error) => {
                    let need = StreamNeed::Topic(topic, Box::new(error.into()));
                    let set = self.sets.request(need, self.encoding.set.version).await;
                    self.encoding.use_topics_of(&set)?;
                }
            }
        }
        if !Arc::ptr_eq(&topics, &self.encoding.set.topics) {
            encoded.topics = Some(Arc::clone(&self.encoding.set.topics));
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
        let TaskEncoder { encoder, registry, set } = &mut self.encoding;
        let topic = set.rules.topics().get(usize::from(request.subject.topic));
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
