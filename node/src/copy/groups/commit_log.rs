//! The history of the offsets that tasks have committed for consumer groups on a target cluster.
//!
//! The keys name no task, so that one task recognizes the commits of an earlier one.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_copy::{CommitHistory, PartitionHistories, PartitionKey, TranslatedOffset};
use tidewire_kafka::positions::PositionsSection;
use tidewire_proto::position::v1 as pb;
use tidewire_shared::{Fault, WallTime};

use crate::clock::wall_now;
use crate::copy::maps::MapStore;

const PREFIX: &str = "group/";

/// A group, a target partition, and its new history. The default history removes the entry.
pub(in crate::copy) type Change<'a> = (&'a str, &'a PartitionKey, CommitHistory);

/// The histories of some target partitions.
pub(in crate::copy) struct CommitLog {
    /// Where the histories are stored in the positions topic. If `None`, they are only in memory.
    section: Option<PositionsSection>,
    task: String,
    /// The partitions, sorted. The histories refer to them by index.
    partitions: Vec<PartitionKey>,
    histories: BTreeMap<String, PartitionHistories>,
    /// When a translation was last recorded for each group. Empty unless the histories are stored.
    translated_at: BTreeMap<String, WallTime>,
}

impl CommitLog {
    pub(super) fn new(store: &MapStore, partitions: BTreeSet<PartitionKey>) -> Self {
        Self {
            section: store.positions.as_ref().map(tidewire_kafka::PositionsTopic::commits),
            task: store.task.clone(),
            partitions: partitions.into_iter().collect(),
            histories: BTreeMap::new(),
            translated_at: BTreeMap::new(),
        }
    }

    /// Reads the histories of all partitions.
    pub(in crate::copy) fn read_all(store: &MapStore) -> Result<Self, Fault> {
        let mut partitions = BTreeSet::new();
        if let Some(positions) = &store.positions {
            positions.commits().read(
                |key| key.starts_with(PREFIX),
                |key, _| {
                    let at = parse_key(key).map(|(_, (topic, number))| (topic.to_owned(), number));
                    partitions.extend(at);
                },
            )?;
        }
        let mut log = Self::new(store, partitions);
        if !log.partitions.is_empty() {
            log.refresh()?;
        }
        Ok(log)
    }

    /// Takes over the histories of a log with fewer partitions, unless they can be read again.
    pub(super) fn inherit(&mut self, earlier: &Self) {
        if self.is_durable() {
            return;
        }
        for (at, index) in self.partitions.iter().zip(0..) {
            for group in earlier.histories.keys() {
                set(&mut self.histories, group, index, earlier.get(group, at));
            }
        }
    }

    /// Whether the histories are stored in the positions topic, and so survive a restart.
    pub(super) fn is_durable(&self) -> bool {
        self.section.is_some()
    }

    /// Reads the histories that have been stored since the last call. Returns the groups whose
    /// history has changed.
    pub(in crate::copy) fn refresh(&mut self) -> Result<BTreeSet<String>, Fault> {
        let Self { section, task, partitions, histories, translated_at } = self;
        let Some(section) = section else { return Ok(BTreeSet::new()) };
        let index = |key: &str| {
            let (_, at) = parse_key(key)?;
            index_of(partitions, at)
        };
        let mut changed = BTreeSet::new();
        section.read(
            |key| index(key).is_some(),
            |key, record| {
                let Some(((group, _), index)) = parse_key(key).zip(index(key)) else { return };
                let stored = record.and_then(|record| record.commits);
                if let Some(commits) = &stored
                    && commits.task == *task
                    && commits.translated_at_ms > 0
                {
                    let latest = translated_at.entry(group.to_owned()).or_default();
                    *latest = WallTime::from_millis(commits.translated_at_ms).max(*latest);
                }
                let history = stored.map(|commits| from_wire(&commits, task)).unwrap_or_default();
                let is_new = set(histories, group, index, history);
                if is_new && !changed.contains(group) {
                    changed.insert(group.to_owned());
                }
            },
        )?;
        translated_at.retain(|group, _| histories.contains_key(group));
        Ok(changed)
    }

    pub(super) fn get(&self, group: &str, at: &PartitionKey) -> CommitHistory {
        let (topic, number) = at;
        let found = self.histories.get(group).zip(index_of(&self.partitions, (topic, *number)));
        found.map(|(histories, index)| histories.get(index)).unwrap_or_default()
    }

    /// Returns when the task last recorded a translation for a group, if that is known.
    pub(super) fn translated_at(&self, group: &str) -> Option<WallTime> {
        self.translated_at.get(group).copied()
    }

    /// Returns the partitions that the log covers.
    pub(in crate::copy) fn partitions(&self) -> &[PartitionKey] {
        &self.partitions
    }

    /// Returns the groups that have a history.
    pub(in crate::copy) fn groups(&self) -> impl Iterator<Item = &String> {
        self.histories.keys()
    }

    /// Returns the number of partitions in which a group has a history.
    pub(super) fn count(&self, group: &str) -> usize {
        self.histories.get(group).map_or(0, PartitionHistories::count)
    }

    pub(in crate::copy) fn of(
        &self,
        group: &str,
    ) -> impl Iterator<Item = (&PartitionKey, CommitHistory)> {
        let histories = self.histories.get(group).into_iter().flat_map(PartitionHistories::iter);
        histories.map(|(index, history)| (&self.partitions[index as usize], history))
    }

    pub(in crate::copy) fn record(&mut self, changes: &[Change<'_>]) -> Result<(), Fault> {
        let now = wall_now();
        for (group, at, history) in changes {
            if self.is_durable() && history.completes_translation(&self.get(group, at)) {
                self.translated_at.insert((*group).to_owned(), now);
            }
        }

        if let Some(section) = &mut self.section {
            section.write(changes.iter().map(|(group, (topic, partition), history)| {
                let translated_at = self.translated_at.get(*group).copied();
                let commits = (*history != CommitHistory::default())
                    .then(|| to_wire(history, &self.task, translated_at));
                let record = commits.map(|commits| pb::PositionRecord {
                    commits: Some(commits),
                    ..Default::default()
                });
                (format!("{PREFIX}{topic}/{partition}/{group}"), record)
            }))?;
        }
        for (group, (topic, number), history) in changes {
            if let Some(index) = index_of(&self.partitions, (topic, *number)) {
                set(&mut self.histories, group, index, *history);
            }
        }
        Ok(())
    }
}

/// Stores a history, and returns whether it is new.
fn set(
    all: &mut BTreeMap<String, PartitionHistories>,
    group: &str,
    index: u32,
    history: CommitHistory,
) -> bool {
    let histories = match all.get_mut(group) {
        Some(histories) => histories,
        None => all.entry(group.to_owned()).or_default(),
    };
    let is_new = histories.get(index) != history;
    histories.set(index, history);
    if histories.count() == 0 {
        all.remove(group);
    }
    is_new
}

fn index_of(partitions: &[PartitionKey], at: (&str, u32)) -> Option<u32> {
    let found = partitions.binary_search_by(|(topic, number)| (topic.as_str(), *number).cmp(&at));
    found.ok()?.try_into().ok()
}

/// Returns the group and the partition.
fn parse_key(key: &str) -> Option<(&str, (&str, u32))> {
    let (topic, rest) = key.strip_prefix(PREFIX)?.split_once('/')?;
    let (partition, group) = rest.split_once('/')?;
    Some((group, (topic, partition.parse().ok()?)))
}

fn from_wire(stored: &pb::CommitHistory, task: &str) -> CommitHistory {
    let [written, pending] = [stored.written, stored.pending].map(|offset| {
        let pb::TranslatedOffset { source_offset, target_offset, is_exact } = offset?;
        Some(TranslatedOffset { source_offset, target_offset, is_exact })
    });
    CommitHistory {
        written,
        pending,
        superseded: stored.superseded,
        is_of_other_task: stored.task != task,
    }
}

fn to_wire(
    history: &CommitHistory,
    task: &str,
    translated_at: Option<WallTime>,
) -> pb::CommitHistory {
    let [written, pending] = [history.written, history.pending].map(|offset| {
        let TranslatedOffset { source_offset, target_offset, is_exact } = offset?;
        Some(pb::TranslatedOffset { source_offset, target_offset, is_exact })
    });
    // The other task's name is not kept in memory. An empty name differs from that of every task.
    let task = if history.is_of_other_task { String::new() } else { task.to_owned() };
    let translated_at_ms = translated_at.map_or(0, WallTime::as_millis);
    pb::CommitHistory { task, written, pending, superseded: history.superseded, translated_at_ms }
}
