//! Notices target partitions whose logs have become shorter, or longer than the shard has made
//! them, for shards that keep no offset maps.
//!
//! An offset is *foreign* if it holds neither a record nor a transaction marker of this shard.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use tidewire_shared::TopicId;

use super::startup::TopicPin;

/// The known end offsets of a shard's target partitions.
#[derive(Debug, Default)]
pub struct LogEnds {
    topics: BTreeMap<String, Topic>,
    /// The number of transactions that have ended.
    transactions: u64,
    /// The topics with offsets that are not the shard's, since they were last taken.
    foreign: BTreeSet<String>,
    /// The topics whose [`StoredEnds`] may have changed, since they were last taken.
    changed: BTreeSet<String>,
}

#[derive(Debug, Default)]
struct Topic {
    id: TopicId,
    /// Boxed, because a map with one entry has room for eleven.
    partitions: BTreeMap<u32, Box<End>>,
    /// The number of truncations that were noticed, and of those that have been reported.
    truncations: u64,
    reported: u64,
}

#[derive(Debug, Default)]
struct End {
    /// The offset after the last acknowledged record.
    acknowledged: i64,
    /// The highest polled end. It may include records whose acknowledgement has yet to arrive.
    polled: i64,
    /// The end that the previous poll fell short of.
    missed: Option<i64>,
    /// The offset below which no further foreign record is reported. `None` until this owner has
    /// seen the log.
    explained: Option<i64>,
    /// The transaction of the last acknowledged record, whose marker takes one more offset.
    transaction: Option<u64>,
    /// The end that the previous poll exceeded.
    exceeded: Option<i64>,
}

impl End {
    /// Returns the offset at which the log ends if it has no new foreign offsets, or `None` until
    /// this owner has seen the log. `transaction` is the number of the open transaction. If the
    /// last record belongs to an earlier one, a marker follows that record.
    fn explained_end(&self, transaction: u64) -> Option<i64> {
        let marker = i64::from(self.transaction.is_some_and(|last| last != transaction));
        Some(self.explained?.max(self.acknowledged + marker))
    }
}

/// What a position record keeps about a topic, for the shard's next owner.
#[derive(Debug, Default)]
pub struct StoredEnds {
    /// By partition, an offset that the log has reached.
    pub offsets: BTreeMap<u32, i64>,
    /// Whether a truncation has yet to be reported.
    pub is_truncated: bool,
}

impl LogEnds {
    /// Returns what is known about the topic with this name and ID.
    #[must_use]
    pub fn stored(&self, name: &str, id: TopicId) -> StoredEnds {
        let Some(topic) = self.topics.get(name).filter(|topic| topic.id == id) else {
            return StoredEnds::default();
        };
        let ends = topic.partitions.iter();
        let offsets = ends.map(|(partition, end)| (*partition, end.acknowledged.max(end.polled)));
        StoredEnds { offsets: offsets.collect(), is_truncated: topic.truncations > topic.reported }
    }

    /// Adopts a result of [`Self::stored`], unless this owner already watches the topic.
    pub fn restore(&mut self, name: &str, id: TopicId, stored: StoredEnds) {
        let ends = stored.offsets.into_iter().map(|(partition, acknowledged)| {
            (partition, Box::new(End { acknowledged, ..End::default() }))
        });
        self.topics.entry(name.to_owned()).or_insert_with(|| Topic {
            id,
            partitions: ends.collect(),
            truncations: stored.is_truncated.into(),
            reported: 0,
        });
    }

    /// Watches these topics from now on. A recreated topic starts without known ends.
    pub fn watch(&mut self, pins: &[TopicPin]) {
        let names: BTreeSet<_> = pins.iter().map(|pin| &pin.name).collect();
        self.topics.retain(|name, _| names.contains(name));
        pins.iter().for_each(|pin| self.add(pin));
    }

    /// Watches another topic too. If it has been recreated, it starts without known ends.
    pub fn add(&mut self, pin: &TopicPin) {
        let known = self.topics.remove(&pin.name).filter(|topic| topic.id == pin.id);
        self.topics.insert(pin.name.clone(), Topic { id: pin.id, ..known.unwrap_or_default() });
    }

    /// Notes the offsets of written records. They are negative if the broker did not report them.
    pub fn acknowledge(&mut self, name: &str, partition: u32, offsets: Range<i64>) {
        if offsets.start < 0 {
            return;
        }
        let Some(topic) = self.topics.get_mut(name) else { return };
        let end = topic.partitions.entry(partition).or_default();
        if end
            .explained_end(self.transactions)
            .is_some_and(|explained_end| offsets.start > explained_end)
        {
            self.foreign.insert(name.to_owned());
        }
        // A broker reuses an acknowledged offset only after the log was truncated.
        if offsets.start < end.acknowledged {
            topic.truncations += 1;
            **end = End::default();
        }
        end.acknowledged = offsets.end;
        end.explained = Some(offsets.end);
        end.transaction = Some(self.transactions);
        self.changed.insert(name.to_owned());
    }

    /// Takes the topics for which [`Self::stored`] may return something else than before.
    pub fn take_changed(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.changed)
    }

    /// Notes that the acknowledged records get a commit marker or an abort marker.
    pub fn end_transaction(&mut self) {
        self.transactions += 1;
    }

    /// Takes the topics in which offsets have appeared that the shard has not written.
    pub fn take_foreign(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.foreign)
    }

    /// Notes a polled high watermark. A value below or above the known end counts only if the next
    /// poll confirms it, because the shard may have been writing during the request.
    pub fn observe(&mut self, name: &str, partition: u32, polled: i64) {
        let Some(topic) = self.topics.get_mut(name) else { return };
        let end = topic.partitions.entry(partition).or_default();
        end.explained.get_or_insert(polled);
        let exceeded =
            end.explained_end(self.transactions).filter(|explained_end| polled > *explained_end);
        if exceeded.is_some() && exceeded == end.exceeded {
            self.foreign.insert(name.to_owned());
            end.explained = Some(polled);
        }
        end.exceeded = exceeded;

        let expected = end.acknowledged.max(end.polled);
        if polled != expected {
            self.changed.insert(name.to_owned());
        }
        if polled < expected && end.missed == Some(expected) {
            topic.truncations += 1;
            **end = End { polled, ..End::default() };
        } else {
            end.missed = (polled < expected).then_some(expected);
            end.polled = end.polled.max(polled);
        }
    }

    /// Returns the topics that have an unreported truncation, each with its total number of
    /// truncations.
    #[must_use]
    pub fn unreported(&self) -> BTreeMap<String, u64> {
        let truncated = self.topics.iter().filter(|(_, topic)| topic.truncations > topic.reported);
        truncated.map(|(name, topic)| (name.clone(), topic.truncations)).collect()
    }

    /// Marks a result of [`Self::unreported`] as reported.
    pub fn mark_reported(&mut self, truncations: BTreeMap<String, u64>) {
        for (name, count) in truncations {
            self.changed.insert(name.clone());
            self.topics.entry(name).and_modify(|topic| topic.reported = count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pins(id: i64) -> [TopicPin; 1] {
        [TopicPin { name: "orders".to_owned(), id: TopicId(0, id), partitions: 1 }]
    }

    fn written_up_to(end: i64) -> LogEnds {
        let mut ends = LogEnds::default();
        ends.watch(&pins(1));
        ends.acknowledge("orders", 0, 0..end);
        ends
    }

    #[test]
    fn reused_offset_is_a_truncation_unless_the_topic_is_new() {
        for (id, truncations) in [(1, 1), (2, 0)] {
            let mut ends = written_up_to(100);
            ends.watch(&pins(id));
            ends.acknowledge("orders", 0, 50..200);
            assert_eq!(ends.unreported().len(), truncations);
        }
    }

    #[test]
    fn next_owner_knows_the_ends_and_an_unreported_truncation() {
        let next_owner = |previous: &LogEnds| {
            let mut ends = LogEnds::default();
            ends.restore("orders", TopicId(0, 1), previous.stored("orders", TopicId(0, 1)));
            ends
        };
        let mut ends = next_owner(&written_up_to(100));
        assert!(ends.unreported().is_empty());
        ends.acknowledge("orders", 0, 50..200);
        assert_eq!(next_owner(&ends).unreported().len(), 1);
    }

    #[test]
    fn polls_that_overlap_writes_are_no_truncation() {
        let mut ends = written_up_to(100);
        ends.observe("orders", 0, 90);
        ends.acknowledge("orders", 0, 100..110);
        ends.observe("orders", 0, 100);
        ends.observe("orders", 0, 120);
        ends.acknowledge("orders", 0, 110..120);
        assert!(ends.unreported().is_empty());
    }

    #[test]
    fn shorter_idle_log_is_reported_once() {
        let mut ends = written_up_to(100);
        for truncations in [0, 1, 0, 0] {
            ends.observe("orders", 0, 50);
            assert_eq!(ends.unreported().len(), truncations);
            ends.mark_reported(ends.unreported());
        }
    }

    #[test]
    fn only_offsets_beyond_own_records_and_markers_are_foreign() {
        let mut ends = LogEnds::default();
        ends.restore("t", TopicId::UNKNOWN, StoredEnds::default());
        for offsets in [7..10, 11..12] {
            ends.acknowledge("t", 0, offsets);
            ends.end_transaction();
        }
        let mut is_foreign_at = |polled| {
            ends.observe("t", 0, polled);
            !ends.take_foreign().is_empty()
        };
        assert_eq!(
            [13, 13, 14, 14, 14, 14].map(&mut is_foreign_at),
            [false, false, false, true, false, false]
        );

        ends.acknowledge("t", 0, 14..15);
        assert!(ends.take_foreign().is_empty());
        ends.acknowledge("t", 0, 16..17);
        assert_eq!(ends.take_foreign().len(), 1);
    }
}
