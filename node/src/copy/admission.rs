//! Decides whether a target topic accepts a record. If it would not, relaxes the topic's settings
//! where the task may synchronize them, and otherwise names the record in an error.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidewire_copy::batch_read::BatchPart;
use tidewire_copy::pass_through::{PassRules, PassedBatch};
use tidewire_copy::{CopiedTopic, LimitViolation, RecordShape, TargetLimits, may_relax};
use tidewire_delivery::record_batch::{BatchError, Codec};
use tidewire_kafka::SourceRecord;
use tidewire_kafka::topics::{ConfigChanges, KafkaAdmin};
use tidewire_shared::documents::spec::{Compression, KafkaTask, Limits, SyncConfigs};
use tidewire_shared::{ByteSize, Fault, FaultKind, Remedy, RetryClass, WallTime};

use super::nullable_len;
use super::slot::PartitionSlot;
use super::state::CopyState;
use crate::clock::differing_leader_time;
use crate::runtime::exit::RestartReason;
use crate::runtime::kill::KillSwitch;
use crate::runtime::telemetry::ShardTelemetry;

/// The timeout of one admin request. It is short, because a transaction may be open.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The largest record that fits the producer's usual queue twice.
const DEFAULT_CAPACITY: u64 = 16 << 20;
/// The part of the producer's capacity that is left for headers.
const HEADER_BYTES: u64 = 1 << 20;

/// Returns the record size for which a shard's producer is created.
pub(super) fn producer_capacity(task: &KafkaTask, state: &CopyState) -> ByteSize {
    let largest = task.record_limit().unwrap_or(state.lock().largest_record);
    ByteSize((largest + HEADER_BYTES).next_power_of_two().max(DEFAULT_CAPACITY))
}

/// What to do with a record.
pub(super) enum RecordDecision {
    Send,
    /// The record fits only if it compresses well, so its delivery must be awaited.
    Probe,
    Reject(Fault),
    /// The record blocks its partition. It may be valid, so `onBadRecord` does not apply.
    Block(Fault),
}

/// A target topic of the shard.
pub(super) struct TargetTopic {
    pub(super) copied: CopiedTopic,
    pub(super) limits: TargetLimits,
    pub(super) is_replicated: bool,
    /// Settings that could not be relaxed in this pipeline.
    pub(super) fixed: BTreeSet<&'static str>,
    /// The arrival time of the batch for which `limits` were last read again.
    pub(super) read_at: WallTime,
}

impl TargetTopic {
    /// Fails if a record violates a limit only by this node's time `now`. The task must then
    /// neither skip the record nor relax the limit.
    fn check_clock(&self, shape: RecordShape, now: WallTime) -> Result<(), Fault> {
        match differing_leader_time(now) {
            Some(leader_time) if self.limits.check(shape, leader_time).is_none() => {
                Err(Fault::wrong_clock(&format!("topic {}", self.copied.target)))
            }
            _ => Ok(()),
        }
    }
}

/// Checks the records of one pipeline.
pub(super) struct RecordAdmission {
    /// The target topics, in the order in which they have joined.
    pub(super) topics: Vec<TargetTopic>,
    pub(super) source: Arc<KafkaAdmin>,
    pub(super) target: Arc<KafkaAdmin>,
    pub(super) sync: SyncConfigs,
    pub(super) record_limit: Option<u64>,
    pub(super) capacity: u64,
    /// Whether the target brokers support headers. If they do not, librdkafka drops headers
    /// silently.
    pub(super) supports_headers: bool,
    /// Set after an unexplained rejection. No batch is then passed through, and headers count
    /// towards the size of a record, although parsing them is slow.
    pub(super) is_strict: bool,
    /// Whether the producer replaces the timestamp 0, as librdkafka does.
    pub(super) restamps_zero: bool,
    /// The codec that the task demands.
    pub(super) codec: Option<Codec>,
    pub(super) limits_byte_rate: bool,
    pub(super) state: CopyState,
    pub(super) telemetry: ShardTelemetry,
    pub(super) kill: KillSwitch,
}

impl RecordAdmission {
    /// Returns a batch that can be sent whole, or `None` if each record needs [`Self::check`].
    pub(super) fn pass(
        &self,
        slot: &mut PartitionSlot,
        part: &BatchPart,
        now: WallTime,
    ) -> Result<Option<PassedBatch>, BatchError> {
        let rules = PassRules {
            limits: &self.topics[slot.target].limits,
            codec: self.codec,
            record_limit: self.record_limit,
            needs_exact_size: self.limits_byte_rate,
            is_replicated: self.topics[slot.target].is_replicated,
            has_sent: slot.recorder.has_records(),
            now,
        };
        if self.is_strict { Ok(None) } else { rules.pass(part, &mut slot.sizes) }
    }

    /// Whether the producer replaces the record's timestamp with the current time.
    pub(super) fn restamps(&self, record: &SourceRecord<'_>) -> bool {
        self.restamps_zero && record.timestamp.millis() == 0
    }

    /// Decides whether a record is sent, is rejected or blocks its partition. Fails if the pipeline
    /// has to be restarted first.
    pub(super) fn check(
        &mut self,
        slot: &PartitionSlot,
        record: &SourceRecord<'_>,
        codec: Option<Compression>,
        now: WallTime,
    ) -> Result<RecordDecision, Fault> {
        let mut bytes = nullable_len(record.key) + nullable_len(record.value);
        let reject = |reason: &str, fix: &str| {
            let fix = Remedy::from(fix).or("set onBadRecord to skip or to {deadLetterTopic: NAME}");
            Ok(RecordDecision::Reject(bad_record(slot, record.offset, reason).remedy(fix)))
        };

        if !self.supports_headers && !record.headers.is_empty() {
            // Block the partition instead of rejecting the record, because the broker version is a
            // guess: a newer broker may just have reported no settings.
            let reason = "has headers, which target brokers before 0.11 do not support";
            return Ok(RecordDecision::Block(bad_record(slot, record.offset, reason).remedy(
                "upgrade the target brokers, or, if they already support headers, grant the \
                 task's user DescribeConfigs on the target topics",
            )));
        }

        let limit = self.record_limit.unwrap_or(Limits::MAX_RECORD_BYTES.0);
        if bytes > limit {
            return reject(
                &format!("has {bytes} bytes, but limits.recordBytes is {limit}"),
                "raise limits.recordBytes",
            );
        }
        if bytes + HEADER_BYTES > self.capacity {
            self.state.lock().largest_record = bytes;
            self.kill.restart(RestartReason::LargeRecord);
            return Err(bad_record(slot, record.offset, "needs a larger producer queue"));
        }

        if self.is_strict {
            // Each of a header's two lengths takes up to five bytes.
            bytes += record
                .headers
                .iter()
                .map(|(name, value)| name.len() as u64 + nullable_len(value) + 10)
                .sum::<u64>();
        }
        let shape = RecordShape {
            bytes,
            has_key: record.key.is_some(),
            timestamp: if self.restamps(record) {
                now.as_millis()
            } else {
                record.timestamp.millis()
            },
        };

        while let Some(violation) = self.topics[slot.target].limits.check(shape, now) {
            if self.refresh_limits(slot.target, now)? {
                continue;
            }
            self.topics[slot.target].check_clock(shape, now)?;
            if self.relax(slot.target, violation)? {
                continue;
            }

            let TargetTopic { copied, limits, .. } = &self.topics[slot.target];
            let id = (slot.topic.clone(), slot.partition, record.offset);
            // A record that is too large may fit once it is compressed, unless the brokers have
            // already rejected it under the same limit.
            if matches!(violation, LimitViolation::TooLarge(_))
                && codec != Some(Compression::None)
                && self.state.lock().oversized.get(&id) != Some(&limits.max_bytes())
            {
                return Ok(match codec {
                    Some(_) => RecordDecision::Probe,
                    None => RecordDecision::Block(unknown_codec(slot, record.offset)),
                });
            }

            let settings: Vec<_> = limits
                .relaxed(violation)
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect();
            let fix = format!("set {} on target topic {}", settings.join(","), copied.target);
            return reject(&limits.explain(violation, &copied.target), &fix);
        }
        Ok(RecordDecision::Send)
    }

    /// Records that the pipeline stops at a record, so that the error blocks only its partition.
    pub(super) fn stop_at(&self, slot: &PartitionSlot, fault: &Fault) {
        self.state.lock().blocks.stop_at_record(&slot.topic, slot.partition, fault);
    }

    /// Records that a probe has failed, and restarts the pipeline, whose producer is now unusable.
    pub(super) fn on_oversized(&self, slot: &PartitionSlot, offset: i64) {
        let limit = self.topics[slot.target].limits.max_bytes();
        self.state.lock().oversized.insert((slot.topic.clone(), slot.partition, offset), limit);
        self.kill.restart(RestartReason::LargeRecord);
    }

    /// Reads a topic's limits again, because an operator may have raised them. Does so at most once
    /// per batch, and returns whether it did.
    fn refresh_limits(&mut self, index: usize, batch_at: WallTime) -> Result<bool, Fault> {
        let topic = &mut self.topics[index];
        if topic.read_at == batch_at {
            return Ok(false);
        }
        topic.read_at = batch_at;
        for (_, config) in self.target.all_configs(&[&topic.copied.target], REQUEST_TIMEOUT)? {
            // Keep the previous limits if the broker does not know the topic yet.
            if let Some(config) = config? {
                topic.limits = TargetLimits::new(&config);
            }
        }
        Ok(true)
    }

    /// Changes the settings of a target topic so that the topic accepts records with `violation`.
    /// Returns `false` if the task is not allowed to make such a change.
    fn relax(&mut self, index: usize, violation: LimitViolation) -> Result<bool, Fault> {
        let topic = &self.topics[index];
        let settings = topic.limits.relaxed(violation);
        let Some(&(name, _)) = settings.first() else { return Ok(false) };
        if topic.fixed.contains(name) || !may_relax(name, &self.sync) {
            return Ok(false);
        }
        let changes = settings.into_iter().map(|(name, value)| (name.to_owned(), Some(value)));
        match self.alter(&topic.copied, violation, changes.collect()) {
            Ok(Some(limits)) => {
                let target = &topic.copied.target;
                let reason = topic.limits.explain(violation, target);
                let line = format!("changed {name} of topic {target}, because a record {reason}");
                self.telemetry.log.notice(line);
                self.topics[index].limits = limits;
                Ok(true)
            }
            Err(fault) if fault.retry_class() != RetryClass::Permanent => Err(fault),
            refused => {
                if let Err(fault) = refused {
                    self.telemetry.log.warn(&fault, &format!("could not change {name}"));
                }
                self.topics[index].fixed.insert(name);
                Ok(false)
            }
        }
    }

    /// Applies the changes, and returns the topic's limits once the brokers report them. Returns
    /// `None`, and changes nothing, if that would disable compaction permanently.
    fn alter(
        &self,
        copied: &CopiedTopic,
        violation: LimitViolation,
        changes: ConfigChanges,
    ) -> Result<Option<TargetLimits>, Fault> {
        let name = copied.target.as_str();
        if violation == LimitViolation::NoKey {
            // Disable compaction only if the source topic has it as an override, because only then
            // does synchronization restore it.
            let overrides =
                self.source.config_overrides(&[&copied.source.name], REQUEST_TIMEOUT)?;
            let overrides =
                overrides.into_iter().next().map_or(Ok(None), |(_, response)| response)?;
            let policy = overrides.and_then(|mut config| config.remove("cleanup.policy"));
            if !policy.is_some_and(|policy| policy.contains("compact")) {
                return Ok(None);
            }
        }

        for (_, outcome) in
            self.target.alter_configs(&[(name, changes.clone())], REQUEST_TIMEOUT)?
        {
            outcome?;
        }

        let deadline = Instant::now() + REQUEST_TIMEOUT;
        while Instant::now() < deadline {
            let configs = self.target.all_configs(&[name], REQUEST_TIMEOUT)?;
            let config =
                configs.into_iter().find_map(|(_, response)| response.ok()?).unwrap_or_default();
            if changes.iter().all(|(key, value)| config.get(key) == value.as_ref()) {
                return Ok(Some(TargetLimits::new(&config)));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Err(Fault::new(
            FaultKind::TargetBusy,
            format!("topic {name}"),
            "does not show its changed configuration yet",
        ))
    }
}

fn unknown_codec(slot: &PartitionSlot, offset: i64) -> Fault {
    bad_record(slot, offset, "is too large without compression, and its codec is unknown")
        .remedy("name a codec in target.compression")
}

fn bad_record(slot: &PartitionSlot, offset: i64, reason: &str) -> Fault {
    let object = format!("source topic {}, partition {}", slot.topic, slot.partition);
    Fault::new(FaultKind::Encode, object, format!("the record at offset {offset} {reason}"))
}
