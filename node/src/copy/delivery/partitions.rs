//! Gives the produce actor its partitions, when the pipeline is built and when more join.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use tidewire_copy::offset_map::MapRecorder;
use tidewire_copy::{CopyLayout, nothing_to_copy};
use tidewire_kafka::codec::SampledCodecs;
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::{Fault, PartitionProgress, TopicHold, WallTime};

use super::CopyWriter;
use crate::clock::wall_now;
use crate::copy::admission::TargetTopic;
use crate::copy::join::{JoinStep, PartitionChange};
use crate::copy::prepare::{OpenedPartition, OpenedPartitions};
use crate::copy::slot::PartitionSlot;
use crate::target::sink::Sink;
use crate::target::startup::{SinkTopic, step_out_of_order};

impl CopyWriter {
    /// Applies a change. Returns whether the position must be committed at once.
    pub(super) fn apply(
        &mut self,
        change: PartitionChange,
        sink: &mut Sink,
    ) -> Result<bool, Fault> {
        match change.step {
            JoinStep::Record(position, pins) => {
                self.pending.changed_topics.extend(self.progress.adopt(&position));
                for pin in self.progress.set_pins(&pins) {
                    sink.note_pin(&pin.name, None);
                }
                self.progress.mark_dirty();
                self.awaited = Some((self.progress.entry().serial.saturating_add(1), change.done));
                Ok(true)
            }
            JoinStep::Open(opened) => {
                self.join(*opened, sink)?;
                // The joiner is gone only if the pipeline has ended.
                change.done.try_send(()).ok();
                Ok(false)
            }
        }
    }

    /// Tells the joiner once the position that it waits for would survive a crash.
    pub(super) fn answer_if_persisted(&mut self, sink: &Sink) {
        let committed = self.progress.entry().serial;
        let answered =
            self.awaited.take_if(|(serial, _)| sink.persisted_serial(committed) >= *serial);
        if let Some((_, done)) = answered {
            // The joiner is gone only if the pipeline has ended.
            done.try_send(()).ok();
        }
    }

    /// Gives the next slots to the partitions. Blocks only if a topic has gained partitions.
    pub(in crate::copy) fn join(
        &mut self,
        opened: OpenedPartitions,
        sink: &mut Sink,
    ) -> Result<(), Fault> {
        let layout = &opened.layout;
        let starts = &opened.starts;
        self.pending.changed_topics.extend(self.progress.adopt(&opened.position));
        self.progress.add_slots(layout, starts);
        if opened.has_new_maps {
            self.progress.mark_dirty();
        }
        let position = &self.progress.entry().position;
        self.checks.tombstones.add_slots(
            position,
            layout,
            starts,
            &opened.source_configs,
            wall_now(),
        );
        self.checks.source.expect_topics_of(layout);

        let indexes = self.add_topics(opened.topics, &opened.codecs, sink)?;
        for (start, OpenedPartition { mapped, end }) in starts.iter().zip(opened.partitions) {
            let target = *indexes.get(&mapped.target_topic).ok_or_else(step_out_of_order)?;
            let is_transactional = self.checks.delivery == Delivery::ExactlyOnce;
            self.telemetry.target_logs.lock().add_mapped(
                &mapped.target_topic,
                start.partition,
                mapped.target_end(),
                mapped.map.has_pending_marker,
            );
            let recorder = MapRecorder::new(mapped.map.clone(), is_transactional);
            self.slots.push(PartitionSlot::new(
                &start.topic,
                start.partition,
                target,
                end,
                recorder,
            ));
            self.checks.maps.push((start.topic.clone(), start.partition), mapped);
            self.behind += 1;
            self.behind_since.get_or_insert_with(Instant::now);
        }

        self.follow_layout(layout);
        self.report_partitions();
        self.watched_at = WallTime::default();
        self.watch_tombstones();
        self.report_tombstones();
        Ok(())
    }

    /// Adds the topics that are new, updates the others, and returns the indexes of all topics by
    /// their target names.
    fn add_topics(
        &mut self,
        topics: Vec<TargetTopic>,
        codecs: &SampledCodecs,
        sink: &mut Sink,
    ) -> Result<BTreeMap<String, usize>, Fault> {
        let known = &mut self.checks.admission.topics;
        let names = known.iter().map(|topic| topic.copied.target.clone());
        let mut indexes: BTreeMap<_, _> = names.zip(0..).collect();
        let pins = &self.progress.entry().topics;
        let mut expanded = Vec::new();

        for topic in topics {
            let name = &topic.copied.target;
            let pin = pins.binary_search_by(|pin| pin.name.cmp(name));
            let pin = &pins[pin.map_err(|_| step_out_of_order())?];
            self.checks.pins.set(pin.clone());
            self.telemetry.target_logs.lock().add(pin);
            if let Some(&index) = indexes.get(name) {
                expanded.push((pin.name.as_str(), pin.partitions));
                known[index] = topic;
            } else {
                sink.add_topic(&SinkTopic { name: name.clone(), compression: None });
                self.checks.codecs.push(&topic.copied.source.name, codecs);
                indexes.insert(name.clone(), known.len());
                known.push(topic);
            }
        }
        sink.expect_partitions(&expanded)?;
        Ok(indexes)
    }

    /// Reports what follows from the task's topics and blocks.
    fn follow_layout(&mut self, layout: &CopyLayout) {
        self.active_shards = layout.active_shards();
        self.unread = self.unread_partitions(layout);
        let admission = &mut self.checks.admission;
        admission.is_strict = admission.state.lock().blocks.is_rechecking();

        let status = &self.telemetry.status;
        status.update(|report| report.empty_shards = layout.other_empty_shards());
        let state = &self.checks.admission.state;
        let has_cut_over = state.lock().holds.values().any(|hold| *hold == TopicHold::CutOver);
        // Only one shard says that the task has no topics except those that are cut over.
        let is_all_cut_over =
            has_cut_over && layout.topics().is_empty() && !layout.is_shard_empty();
        status.set_idle_cause(is_all_cut_over.then(nothing_to_copy));
    }

    /// Returns the recorded offsets of blocked, paused and cut-over partitions, so that their lag
    /// is still reported, and has their end offsets polled.
    fn unread_partitions(&self, layout: &CopyLayout) -> Vec<PartitionProgress> {
        let position = &self.progress.entry().position;
        let mut state = self.checks.admission.state.lock();
        let mut unread = Vec::new();
        let mut has_blocked = false;
        for (topic, recorded) in &position.topics {
            let is_cut_over = state.holds.get(topic) == Some(&TopicHold::CutOver);
            for (&partition, at) in &recorded.partitions {
                if is_cut_over && layout.owns(topic, partition) {
                    state.cut_over_ids.insert(topic.clone(), recorded.id);
                } else if layout.is_blocked(topic, Some(partition)) {
                    has_blocked = true;
                } else {
                    continue;
                }
                let topic = topic.clone();
                unread.push(PartitionProgress {
                    topic,
                    partition,
                    source: at.next,
                    durable: at.next,
                });
            }
        }

        // The pipeline reads a topic whole if none of the shard's partitions of it is left out.
        let partial: BTreeSet<_> = unread.iter().map(|partition| &partition.topic).collect();
        let topics = self.checks.admission.topics.iter().map(|topic| &topic.copied.source.name);
        state.set_read_topics(topics.filter(|name| !partial.contains(name)).cloned().collect());
        let as_of = state.blocked_as_of(position);
        drop(state);
        self.telemetry.status.set_unread_partitions(has_blocked, as_of);
        unread
    }
}
