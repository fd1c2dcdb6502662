//! What a shard knows about the logs of its target topics, and the signals that follow from it.
//!
//! A signal is a cheap sign that a topic may be wrong. It starts a comparison, and is no problem by
//! itself. The position stores the offsets together with the signals that have not been passed on,
//! so a new owner notices what has happened in between as a running one does
//! (docs/adr/0077-store-what-a-verdict-rests-on.md).

mod partition;
mod retention;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use tidewire_shared::positions::table_catalog::PartitionOffsets;
use tidewire_shared::{MonotonicTime, TopicId, WallTime};

use self::partition::PartitionLog;
use self::retention::RetentionWatch;
pub use self::retention::{
    RETENTION_SETTINGS, RetainedLog, RetainedOffsets, RetentionLookup, SizeLimit, TopicRetention,
};
use super::startup::TopicPin;

/// A reason to compare a topic before its turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogSignal {
    /// A log has lost its end, as after an unclean leader election.
    Truncated,
    /// A log has deleted records that its retention should have kept.
    DeletedRecords,
    /// A log has committed records that the shard has not written, or a start that its retention is
    /// not known to explain.
    UnexplainedOffsets,
}

/// Signals that have not been passed on, each with a number that rises when it recurs.
pub type PendingSignals = BTreeMap<(String, LogSignal), u64>;

/// The logs of a shard's target topics.
#[derive(Debug, Default)]
pub struct TargetLogs {
    topics: BTreeMap<String, TopicLog>,
    /// The number of transactions that have ended.
    transactions: u64,
    pending: PendingSignals,
    /// The number of signals that have been raised.
    raised: u64,
    /// The topics whose [`StoredLog`] may have changed, since they were last taken.
    changed: BTreeSet<String>,
}

#[derive(Debug, Default)]
struct TopicLog {
    id: TopicId,
    /// Boxed, because a map with one entry has room for eleven.
    partitions: BTreeMap<u32, Box<PartitionLog>>,
    retention: RetentionWatch,
    /// The last stable offsets below the ends of their logs, and when each was first seen.
    held_back: BTreeMap<u32, (i64, MonotonicTime)>,
    signaled_at: WallTime,
}

/// What a position record keeps about a topic, for the shard's next owner.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredLog {
    /// An offset that each log has reached. A record of another producer below it has raised a
    /// signal. Empty for a copy, which has offset maps instead.
    pub ends: PartitionOffsets,
    /// The records that the logs must keep.
    pub retained: RetainedLog,
    /// The signals that have not been passed on.
    pub signals: BTreeSet<LogSignal>,
    /// When a copy last passed on a signal, or the default if it has not.
    pub signaled_at: WallTime,
}

/// Offsets of one partition that the shard has not written. They are *gaps* between its records,
/// and may hold nothing but aborted records and transaction markers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogGaps {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The offsets, in ascending order. There is at least one range.
    pub offsets: Vec<Range<i64>>,
}

impl TargetLogs {
    /// Returns what is known about the topic with this name and ID, if the open transaction
    /// commits. A gap that has not been read counts as a signal.
    #[must_use]
    pub fn stored(&self, name: &str, id: TopicId) -> StoredLog {
        let Some(topic) = self.topics.get(name).filter(|topic| topic.id == id) else {
            return StoredLog::default();
        };
        let ends = topic
            .partitions
            .iter()
            .filter_map(|(partition, log)| Some((*partition, log.stored_end(self.transactions)?)));
        let first = (name.to_owned(), LogSignal::Truncated);
        let pending = self.pending.range(first..).take_while(|((other, _), _)| other == name);
        let has_gaps = topic.partitions.values().any(|log| log.has_gaps());
        let signals = pending.map(|((_, signal), _)| *signal);
        StoredLog {
            ends: ends.collect(),
            retained: topic.retention.known().clone(),
            signals: signals.chain(has_gaps.then_some(LogSignal::UnexplainedOffsets)).collect(),
            signaled_at: topic.signaled_at,
        }
    }

    /// Adopts a result of [`Self::stored`], unless this owner already watches the topic. No
    /// transaction is open, so records that are still expected will never be acknowledged.
    pub fn restore(&mut self, name: &str, id: TopicId, stored: StoredLog) {
        if let Some(topic) = self.topics.get_mut(name) {
            topic.partitions.values_mut().for_each(|log| log.expect(0));
            self.changed.insert(name.to_owned());
            return;
        }
        let StoredLog { ends, retained, signals, signaled_at } = stored;
        let partitions = ends.into_iter();
        let partitions = partitions.map(|(number, end)| (number, Box::new(PartitionLog::at(end))));
        let topic = TopicLog {
            id,
            partitions: partitions.collect(),
            retention: RetentionWatch::new(retained),
            held_back: BTreeMap::new(),
            signaled_at,
        };
        self.topics.insert(name.to_owned(), topic);
        signals.into_iter().for_each(|signal| self.raise(name, signal));
    }

    /// Watches these topics from now on, and no others.
    pub fn watch(&mut self, pins: &[TopicPin]) {
        let names: BTreeSet<_> = pins.iter().map(|pin| &pin.name).collect();
        self.topics.retain(|name, _| names.contains(name));
        self.pending.retain(|(name, _), _| names.contains(name));
        pins.iter().for_each(|pin| self.add(pin));
    }

    /// Watches another topic too. If it has been recreated, nothing is known about it.
    pub fn add(&mut self, pin: &TopicPin) {
        if self.topics.get(&pin.name).is_none_or(|topic| topic.id != pin.id) {
            self.pending.retain(|(name, _), _| *name != pin.name);
            self.topics.insert(pin.name.clone(), TopicLog { id: pin.id, ..TopicLog::default() });
        }
    }

    /// Notes where a copy's offset map ends, and whether a commit marker follows, unless this owner
    /// already watches the partition.
    pub fn add_mapped(&mut self, name: &str, partition: u32, end: i64, has_marker: bool) {
        if let Some(topic) = self.topics.get_mut(name) {
            let log = || Box::new(PartitionLog::of_map(end, has_marker));
            topic.partitions.entry(partition).or_insert_with(log);
        }
    }

    /// Notes that the open transaction has sent this many records to a partition. Its position is
    /// written before they are acknowledged.
    pub fn expect(&mut self, name: &str, partition: u32, records: u32) {
        self.update(name, partition, |log, _| log.expect(records));
    }

    /// Notes the offsets of written records. They are negative if the broker did not report them.
    pub fn acknowledge(&mut self, name: &str, partition: u32, offsets: Range<i64>) {
        self.update(name, partition, |log, transactions| log.acknowledge(offsets, transactions));
    }

    /// Notes that the acknowledged records get a commit marker or an abort marker.
    pub fn end_transaction(&mut self) {
        self.transactions += 1;
    }

    /// Notes a polled high watermark.
    pub fn observe_end(&mut self, name: &str, partition: u32, end: i64) {
        self.update(name, partition, |log, transactions| log.observe_end(end, transactions));
    }

    /// Notes the last `stable` offset and the `end` of a log. Returns for how long one transaction
    /// has kept them apart.
    pub fn observe_stable(
        &mut self,
        (name, partition): (&str, u32),
        stable: i64,
        end: i64,
        now: MonotonicTime,
    ) -> Option<Duration> {
        let held_back = &mut self.topics.get_mut(name)?.held_back;
        let earlier = held_back.remove(&partition).filter(|(offset, _)| *offset == stable);
        (stable < end).then(|| {
            let first_seen_at = earlier.map_or(now, |(_, first_seen_at)| first_seen_at);
            held_back.insert(partition, (stable, first_seen_at));
            now.since(first_seen_at)
        })
    }

    /// Whether any partition has a gap that has not been read.
    #[must_use]
    pub fn has_gaps(&self) -> bool {
        self.topics.values().flat_map(|topic| topic.partitions.values()).any(|log| log.has_gaps())
    }

    /// Returns the gaps of a partition below its last `stable` offset, if there are any.
    #[must_use]
    pub fn gaps(&self, name: &str, partition: u32, stable: i64) -> Option<LogGaps> {
        let offsets = self.topics.get(name)?.partitions.get(&partition)?.gaps_until(stable);
        (!offsets.is_empty()).then(|| LogGaps { topic: name.to_owned(), partition, offsets })
    }

    /// Forgets `gaps`, and raises a signal unless they are known to have no committed record.
    pub fn close_gaps(&mut self, gaps: &LogGaps, are_empty: bool) {
        let end = gaps.offsets.last().map_or(0, |last| last.end);
        self.update(&gaps.topic, gaps.partition, |log, _| log.close_gaps(end));
        if !are_empty {
            self.raise(&gaps.topic, LogSignal::UnexplainedOffsets);
        }
    }

    /// Whether a topic whose logs have these `starts` needs [`Self::renew_retention`].
    #[must_use]
    pub fn needs_lookup(&self, name: &str, starts: &PartitionOffsets, now: MonotonicTime) -> bool {
        self.topics.get(name).is_some_and(|topic| topic.retention.needs_lookup(starts, now))
    }

    /// Returns the partitions of a topic whose `starts` have passed a record that had to be kept.
    #[must_use]
    pub fn trimmed_partitions(&self, name: &str, starts: &PartitionOffsets) -> Vec<u32> {
        self.topics.get(name).map(|topic| topic.retention.trimmed(starts)).unwrap_or_default()
    }

    /// Replaces the records that a topic must keep. Raises a signal if it has deleted some of the
    /// earlier ones, and its settings do not explain that.
    pub fn renew_retention(&mut self, name: &str, lookup: RetentionLookup, now: MonotonicTime) {
        let Some(topic) = self.topics.get_mut(name) else { return };
        let before = topic.retention.known().clone();
        let signal = topic.retention.renew(lookup, now);
        if *topic.retention.known() != before {
            self.changed.insert(name.to_owned());
        }
        signal.into_iter().for_each(|signal| self.raise(name, signal));
    }

    /// Returns the signals that have not been passed on.
    #[must_use]
    pub fn pending_signals(&self) -> &PendingSignals {
        &self.pending
    }

    /// Forgets `signals`, whose consequences are durable, unless they have recurred.
    pub fn confirm_signals(&mut self, signals: PendingSignals) {
        for (key, number) in signals {
            if self.pending.get(&key) == Some(&number) {
                self.pending.remove(&key);
                let (name, _) = key;
                self.changed.insert(name);
            }
        }
    }

    /// Replaces the pending signals by the time at which a copy passes them on.
    pub fn date_signals(&mut self, now: WallTime) {
        for (name, _) in std::mem::take(&mut self.pending).into_keys() {
            if let Some(topic) = self.topics.get_mut(&name) {
                topic.signaled_at = now;
                self.changed.insert(name);
            }
        }
    }

    /// Returns when [`Self::date_signals`] last found a signal of a topic.
    #[must_use]
    pub fn signaled_at(&self, name: &str) -> Option<WallTime> {
        self.topics.get(name).map(|topic| topic.signaled_at).filter(|at| *at != WallTime::default())
    }

    /// Takes the topics for which [`Self::stored`] may return something else than before.
    pub fn take_changed(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.changed)
    }

    /// Applies `change` to a partition, given the number of transactions that have ended.
    fn update(&mut self, name: &str, partition: u32, change: impl FnOnce(&mut PartitionLog, u64)) {
        let Some(topic) = self.topics.get_mut(name) else { return };
        let log = topic.partitions.entry(partition).or_default();
        let stored = |log: &PartitionLog| (log.stored_end(self.transactions), log.has_gaps());
        let before = stored(log);
        change(log, self.transactions);

        if stored(log) != before && !self.changed.contains(name) {
            self.changed.insert(name.to_owned());
        }
        if log.take_truncation() {
            self.raise(name, LogSignal::Truncated);
        }
    }

    fn raise(&mut self, name: &str, signal: LogSignal) {
        self.raised += 1;
        self.pending.insert((name.to_owned(), signal), self.raised);
        self.changed.insert(name.to_owned());
    }
}
