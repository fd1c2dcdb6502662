//! Chooses the compression codec for records that librdkafka has fetched, because those records do
//! not reveal the codec of their source batch.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidewire_kafka::codec::{SampledCodecs, codec_of};
use tidewire_kafka::{FetchedRecords, KafkaSettings};
use tidewire_shared::documents::spec::Compression;
use tidewire_shared::{Fault, FaultKind};

use super::slot::PartitionSlot;
use crate::runtime::telemetry::ShardTelemetry;

/// The timeout for sampling codecs. It is short, because a transaction may be open.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The codecs of a shard's topics, in the order in which they have joined.
pub(super) struct TopicCodecs {
    source: KafkaSettings,
    setting: Compression,
    codecs: Vec<Option<Compression>>,
    /// The names of the topics that are sampled when their first records arrive.
    pending: BTreeMap<usize, String>,
    failed: Vec<FailedCodecSample>,
}

/// A topic whose codec could not be sampled.
struct FailedCodecSample {
    index: usize,
    name: String,
    /// When the topic becomes pending again.
    retry_at: Instant,
}

impl TopicCodecs {
    pub(super) fn new(source: KafkaSettings, setting: Compression) -> Self {
        Self { source, setting, codecs: Vec::new(), pending: BTreeMap::new(), failed: Vec::new() }
    }

    /// Chooses the codec of the next topic. `sampled` lacks the topics that were empty.
    pub(super) fn push(&mut self, name: &str, sampled: &SampledCodecs) {
        let codec = match (self.setting, sampled.get(name)) {
            (Compression::Keep, Some(Ok(codec))) => Some(*codec),
            (Compression::Keep, _) => None,
            (named, _) => Some(named),
        };
        if codec.is_none() {
            self.pending.insert(self.codecs.len(), name.to_owned());
        }
        self.codecs.push(codec);
    }

    /// Returns the codec of a topic, unless it is unknown.
    pub(super) fn get(&self, topic: usize) -> Option<Compression> {
        self.codecs[topic]
    }

    /// Samples the pending topics that have records in `fetched`. A failed sample does not hold
    /// back those records.
    pub(super) fn sample_pending(
        &mut self,
        fetched: &FetchedRecords,
        slots: &[PartitionSlot],
        telemetry: &ShardTelemetry,
    ) {
        for failed in self.failed.extract_if(.., |failed| failed.retry_at <= Instant::now()) {
            self.pending.insert(failed.index, failed.name);
        }
        if self.pending.is_empty() {
            return;
        }
        let mut due: Vec<(usize, String)> = Vec::new();
        for record in fetched.records() {
            if let Some(slot) = slots.get(record.slot) {
                due.extend(self.pending.remove_entry(&slot.target));
            }
        }
        if due.is_empty() {
            return;
        }

        let names: Vec<_> = due.iter().map(|(_, name)| name.as_str()).collect();
        let sampled = codec_of(&self.source, &names, SAMPLE_TIMEOUT);
        for (index, name) in due {
            let codec = match &sampled {
                Ok(codecs) => codecs.get(&name).cloned().unwrap_or_else(|| Err(no_batch(&name))),
                Err(fault) => Err(fault.clone()),
            };
            match codec {
                Ok(codec) => self.codecs[index] = Some(codec),
                Err(fault) => {
                    let effect =
                        format!("the codec of {name} is unknown, so its copy is not compressed");
                    telemetry.log.warn(&fault, &effect);
                    let retry_at = Instant::now() + RETRY_INTERVAL;
                    self.failed.push(FailedCodecSample { index, name, retry_at });
                }
            }
        }
    }
}

fn no_batch(topic: &str) -> Fault {
    Fault::new(
        FaultKind::SourceState,
        format!("topic {topic}"),
        "has no record at the sampled offsets",
    )
    .remedy("name a codec in target.compression")
}
