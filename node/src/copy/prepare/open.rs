//! The last step, which collects what the reader and the produce actor need for new partitions.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_copy::offset_map::is_current;
use tidewire_copy::{CopiedTopic, CopyLayout, TargetLimits};
use tidewire_delivery::startup::SourcePartition;
use tidewire_kafka::codec::{SampledCodecs, codec_of};
use tidewire_kafka::topics::{KafkaAdmin, TopicConfig};
use tidewire_shared::documents::spec::Compression;
use tidewire_shared::{Fault, KafkaPosition, WallTime};

use super::{Preparation, ShardContext};
use crate::copy::admission::TargetTopic;
use crate::copy::clients::unless_refused;
use crate::copy::maps::{MappedPartition, ResumedPartition, open_maps};
use crate::runtime::telemetry::ShardTelemetry;
use crate::target::data_path::PathChoice;
use crate::target::startup::{REQUEST_TIMEOUT, step_out_of_order};

/// Partitions that are ready to be copied.
pub(in crate::copy) struct OpenedPartitions {
    /// The layout in which they are the only partitions to copy.
    pub(in crate::copy) layout: CopyLayout,
    /// The position, which is current for the partitions that the pipeline does not read yet.
    pub(in crate::copy) position: KafkaPosition,
    /// Whether an offset map has to be committed for the first time.
    pub(in crate::copy) has_new_maps: bool,
    pub(in crate::copy) starts: Vec<SourcePartition>,
    /// The partitions in the order of `starts`.
    pub(in crate::copy) partitions: Vec<OpenedPartition>,
    pub(in crate::copy) topics: Vec<TargetTopic>,
    /// The effective configuration of the source topics.
    pub(in crate::copy) source_configs: BTreeMap<String, TopicConfig>,
    pub(in crate::copy) codecs: SampledCodecs,
}

pub(in crate::copy) struct OpenedPartition {
    pub(in crate::copy) mapped: MappedPartition,
    /// The high watermark of the source partition.
    pub(in crate::copy) end: i64,
}

impl Preparation<'_> {
    /// Opens the partitions that [`Self::verify`] has returned.
    pub(in crate::copy) fn open(
        &self,
        mut position: KafkaPosition,
        starts: Vec<SourcePartition>,
        path: &PathChoice,
        telemetry: &ShardTelemetry,
    ) -> Result<OpenedPartitions, Fault> {
        let ShardContext { clients, state, .. } = self.shard;
        let layout = &self.found.layout;

        let copied: Vec<_> = layout.topics_of_shard().cloned().collect();
        let source_configs = configs(&clients.source, &copied, |topic| &topic.source.name)?;
        let target_configs = configs(&clients.target, &copied, |topic| &topic.target)?;
        let codecs = self.sample_codecs(&copied, path)?;
        let topics = copied.into_iter().map(|copied| TargetTopic {
            limits: TargetLimits::new(
                target_configs.get(&copied.target).unwrap_or(&TopicConfig::new()),
            ),
            is_replicated: self.found.replicated.contains(&copied.target),
            fixed: BTreeSet::new(),
            read_at: WallTime::default(),
            copied,
        });

        state.lock().record_truncations(&mut position, layout);
        position.clearing.retain(|clearing| layout.defers(clearing));
        let resumed = layout.partitions().zip(&starts).map(|(at, start)| ResumedPartition {
            at: (start.topic.clone(), start.partition),
            target_topic: at.copied.target.clone(),
            next: start.offset,
            stored: (position.topics.get(&start.topic))
                .and_then(|stored| stored.maps.get(&start.partition).cloned()),
        });
        let resumed: Vec<_> = resumed.collect();
        let has_new_maps =
            resumed.iter().any(|resumed| !is_current(resumed.stored.as_ref(), resumed.next));
        // The maps are sorted by topic and partition, as the layout is.
        let maps = open_maps(&clients.target, resumed)?.into_values();
        if maps.len() != self.found.facts.len() {
            return Err(step_out_of_order());
        }
        let partitions = maps
            .zip(&self.found.facts)
            .map(|(mapped, facts)| OpenedPartition { mapped, end: facts.high });

        self.explain_denials(telemetry);
        Ok(OpenedPartitions {
            layout: layout.clone(),
            position,
            has_new_maps,
            starts,
            partitions: partitions.collect(),
            topics: topics.collect(),
            source_configs,
            codecs,
        })
    }

    /// Samples the codecs that librdkafka has to keep. The batch path reads them from each batch.
    fn sample_codecs(
        &self,
        topics: &[CopiedTopic],
        path: &PathChoice,
    ) -> Result<SampledCodecs, Fault> {
        let keeps_codecs = self.shard.task.target.compression == Compression::Keep;
        if topics.is_empty() || !keeps_codecs || !matches!(path, PathChoice::Librdkafka) {
            return Ok(SampledCodecs::new());
        }
        let names: Vec<_> = topics.iter().map(|topic| topic.source.name.as_str()).collect();
        codec_of(&self.shard.source, &names, REQUEST_TIMEOUT)
    }
}

/// Returns the effective configuration of those topics that report one.
fn configs(
    cluster: &KafkaAdmin,
    topics: &[CopiedTopic],
    name: fn(&CopiedTopic) -> &str,
) -> Result<BTreeMap<String, TopicConfig>, Fault> {
    let reported =
        cluster.all_configs(&topics.iter().map(name).collect::<Vec<_>>(), REQUEST_TIMEOUT)?;
    let mut configs = BTreeMap::new();
    for (name, config) in reported {
        configs.extend(unless_refused(config)?.flatten().map(|config| (name, config)));
    }
    Ok(configs)
}
