//! Detects the compression codec of source topics, for `compression: keep`.
//!
//! If a topic's `compression.type` names a codec, brokers store every batch with it. With the
//! default, `producer`, only the batches reveal the codec, so a short-lived consumer samples the
//! latest ones. librdkafka has no API for a batch's codec, so it is parsed from a debug log line
//! (verified with librdkafka 2.12).

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_shared::documents::spec::Compression;
use tidewire_shared::{Fault, RetryClass};

use crate::config::KafkaSettings;
use crate::fault::metadata_not_propagated;
use crate::ffi::{
    ClientKind, ConsumerQueue, MetadataScope, NativeTopic, TopicMetadata, TopicOptions,
};
use crate::side::ClusterSide;
use crate::text::codecs::codec;
use crate::topics::KafkaAdmin;

/// Number of offsets sampled at the end of a partition; enough to reach past a few transaction
/// markers.
const SAMPLE_OFFSETS: i64 = 64;

/// librdkafka encodes "`n` offsets before the end" as this value minus `n`.
const OFFSET_TAIL_BASE: i64 = -2000;

/// Maximum number of partitions sampled per topic.
const MAX_PARTITIONS: usize = 64;

/// Maximum number of messages consumed per poll.
const POLL_MESSAGES: usize = 1_000;

/// The codec of each topic, or the reason why it could not be sampled.
pub type SampledCodecs = BTreeMap<String, Result<Compression, Fault>>;

/// Returns the codec of each topic. Omits topics that have neither records nor a configured codec.
///
/// # Errors
///
/// `SourceUnreachable`, `SourceLogin` or `Configuration` if the cluster cannot be queried.
pub fn codec_of(
    settings: &KafkaSettings,
    topics: &[&str],
    timeout: Duration,
) -> Result<SampledCodecs, Fault> {
    let deadline = Instant::now() + timeout;
    let mut codecs = configured_codecs(settings, topics, timeout)?;
    let unconfigured: BTreeSet<&str> =
        topics.iter().copied().filter(|topic| !codecs.contains_key(*topic)).collect();
    if !unconfigured.is_empty() {
        codecs.extend(sample_codecs(settings, &unconfigured, deadline)?);
    }
    Ok(codecs)
}

/// Returns the codecs set by `compression.type`. Skips topics whose configuration cannot be read.
fn configured_codecs(
    settings: &KafkaSettings,
    topics: &[&str],
    timeout: Duration,
) -> Result<SampledCodecs, Fault> {
    let responses =
        KafkaAdmin::new(settings)?.selected_configs(topics, &["compression.type"], timeout)?;
    let named = responses.into_iter().filter_map(|(name, response)| {
        let config = response.ok()??;
        Some((name, Ok(codec(config.get("compression.type")?)?)))
    });
    Ok(named.collect())
}

/// Returns the codec of each topic's latest batches.
fn sample_codecs(
    settings: &KafkaSettings,
    topics: &BTreeSet<&str>,
    deadline: Instant,
) -> Result<SampledCodecs, Fault> {
    let side = settings.side();
    let client = settings.client(ClientKind::Consumer, &settings.codec_reader())?;
    let mut queue = ConsumerQueue::new(&client);
    let handles = topics
        .iter()
        .zip(0..)
        .map(|(name, index)| {
            let options = TopicOptions { index: Some(index), ..TopicOptions::default() };
            NativeTopic::with(&client, name, options)
                .map_err(|error| error.fault_at(side, format!("topic {name}")))
        })
        .collect::<Result<Vec<_>, _>>()?;

    let remaining = deadline.saturating_duration_since(Instant::now());
    let reported = client
        .topic_metadata(MetadataScope::Known, remaining)
        .map_err(|error| error.fault_at(side, format!("brokers {}", settings.brokers())))?;
    let mut samplers: Vec<_> = topics
        .iter()
        .zip(&handles)
        .map(|(name, handle)| TopicSampler::of(name, handle, side, &reported))
        .collect();

    for sampler in &mut samplers {
        for partition in sampler.pending.clone() {
            if let Err(error) =
                queue.start(sampler.handle, partition, OFFSET_TAIL_BASE - SAMPLE_OFFSETS)
            {
                sampler.fault = Some(error.partition_fault(side, sampler.name, partition));
                sampler.pending.remove(&partition);
            }
        }
    }

    while samplers.iter().any(|sampler| !sampler.pending.is_empty()) && Instant::now() < deadline {
        queue.consume(POLL_MESSAGES, usize::MAX, Duration::from_millis(50), |message| {
            let sampler = message.topic_index().and_then(|index| samplers.get_mut(index));
            let Some((code, sampler)) = message.event_code().zip(sampler) else { return };
            let partition = message.partition();
            if code != Code::PartitionEOF {
                let fault = message.error(code).partition_fault(side, sampler.name, partition);
                let is_transient = fault.retry_class() != RetryClass::Permanent;
                sampler.fault = Some(fault);
                // librdkafka fetches again after a transient error.
                if is_transient {
                    return;
                }
            }
            sampler.pending.remove(&partition);
            sampler.finished.insert(partition);
        });

        // One batch reveals the codec, so the topic's other partitions need not be read.
        let codecs = client.codecs();
        for sampler in samplers.iter_mut().filter(|sampler| codecs.contains_key(sampler.name)) {
            sampler.finished.append(&mut sampler.pending);
        }
        for sampler in &mut samplers {
            sampler.stop_finished(&queue);
        }
    }

    let mut sampled = client.codecs();
    let codecs = samplers.into_iter().filter_map(|mut sampler| {
        let name = sampler.name;
        let timeout = (!sampler.pending.is_empty())
            .then(|| Fault::new(side.busy(), format!("topic {name}"), "returned no batch in time"));
        sampler.finished.append(&mut sampler.pending);
        sampler.stop_finished(&queue);
        // An error is reported only if no codec was found. A topic with neither has no records, and
        // is omitted.
        let failure = sampler.fault.or(timeout).map(Err);
        Some((name.to_owned(), sampled.remove(name).map(Ok).or(failure)?))
    });
    Ok(codecs.collect())
}

/// Sampling state of one topic.
struct TopicSampler<'a> {
    name: &'a str,
    handle: &'a NativeTopic,
    /// Partitions that may still return a record.
    pending: BTreeSet<i32>,
    /// Partitions whose fetch can be stopped.
    finished: BTreeSet<i32>,
    /// The latest error.
    fault: Option<Fault>,
}

impl<'a> TopicSampler<'a> {
    fn of(
        name: &'a str,
        handle: &'a NativeTopic,
        side: ClusterSide,
        reported: &[TopicMetadata],
    ) -> Self {
        let reported = reported.iter().find(|topic| topic.name == name && topic.error.is_none());
        let count = reported.map_or(0, |topic| topic.partitions.min(MAX_PARTITIONS));
        let pending = (0..i32::try_from(count).unwrap_or(0)).collect();
        let fault =
            reported.is_none().then(|| metadata_not_propagated(side, format!("topic {name}")));
        Self { name, handle, pending, finished: BTreeSet::new(), fault }
    }

    fn stop_finished(&mut self, queue: &ConsumerQueue) {
        while let Some(partition) = self.finished.pop_first() {
            queue.stop(self.handle, partition);
        }
    }
}
