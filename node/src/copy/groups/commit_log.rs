//! The history of the offsets that tasks have committed for consumer groups on a target cluster.
//!
//! The keys name no task, so that one task recognizes the commits of an earlier one.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_kafka::positions::Section;
use tidewire_node_core::copy::{CommitHistory, PartitionKey, TranslatedOffset};
use tidewire_proto::position::v1 as pb;
use tidewire_shared::Fault;

use crate::copy::maps::MapStore;

const PREFIX: &str = "group/";

/// A group, a target partition, and its new history. The default history removes the entry.
pub(super) type Change = (String, PartitionKey, CommitHistory);

/// The histories of some target partitions.
pub(super) struct CommitLog {
    /// Without it, the histories are only in memory.
    section: Option<Section>,
    task: String,
    partitions: BTreeSet<PartitionKey>,
    histories: BTreeMap<String, BTreeMap<PartitionKey, CommitHistory>>,
}

impl CommitLog {
    pub(super) fn new(store: &MapStore, partitions: BTreeSet<PartitionKey>) -> Self {
        let section = store.positions.as_ref().map(tidewire_kafka::Positions::commits);
        Self { section, task: store.task.clone(), partitions, histories: BTreeMap::new() }
    }

    pub(super) fn is_durable(&self) -> bool {
        self.section.is_some()
    }

    /// Reads what has been recorded since the last call. Returns the groups whose history it changes.
    pub(super) fn refresh(&mut self) -> Result<BTreeSet<String>, Fault> {
        let Some(section) = &mut self.section else { return Ok(BTreeSet::new()) };
        let (mut latest, mut changed) = (BTreeMap::new(), BTreeSet::new());
        let result = section.read(&[PREFIX], |key, record| {
            if let Some(key) = parse_key(key).filter(|(_, at)| self.partitions.contains(at)) {
                latest.insert(
                    key,
                    record
                        .and_then(|it| it.commits)
                        .map(|it| from_wire(&it, &self.task))
                        .unwrap_or_default(),
                );
            }
        });
        for ((group, at), history) in latest {
            if self.get(&group, &at) != history {
                changed.insert(group.clone());
                self.apply((group, at, history));
            }
        }
        result.map(|()| changed)
    }

    pub(super) fn get(&self, group: &str, at: &PartitionKey) -> CommitHistory {
        self.of(group).and_then(|it| it.get(at)).copied().unwrap_or_default()
    }

    /// Returns the groups that have a history.
    pub(super) fn groups(&self) -> impl Iterator<Item = &String> {
        self.histories.keys()
    }

    pub(super) fn of(&self, group: &str) -> Option<&BTreeMap<PartitionKey, CommitHistory>> {
        self.histories.get(group)
    }

    pub(super) fn record(&mut self, changes: Vec<Change>) -> Result<(), Fault> {
        if let Some(section) = &mut self.section {
            let records = changes.iter().map(|(group, (topic, partition), history)| {
                let commits =
                    (*history != CommitHistory::default()).then(|| to_wire(history, &self.task));
                let record = commits
                    .map(|it| pb::PositionRecord { commits: Some(it), ..Default::default() });
                (format!("{PREFIX}{topic}/{partition}/{group}"), record)
            });
            section.write(records.collect())?;
        }
        changes.into_iter().for_each(|change| self.apply(change));
        Ok(())
    }

    fn apply(&mut self, (group, at, history): Change) {
        if history != CommitHistory::default() {
            self.histories.entry(group).or_default().insert(at, history);
        } else if let Some(histories) = self.histories.get_mut(&group) {
            histories.remove(&at);
            if histories.is_empty() {
                self.histories.remove(&group);
            }
        }
    }
}

fn parse_key(key: &str) -> Option<(String, PartitionKey)> {
    let (topic, rest) = key.strip_prefix(PREFIX)?.split_once('/')?;
    let (partition, group) = rest.split_once('/')?;
    Some((group.to_owned(), (topic.to_owned(), partition.parse().ok()?)))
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

fn to_wire(history: &CommitHistory, task: &str) -> pb::CommitHistory {
    let [written, pending] = [history.written, history.pending].map(|offset| {
        let TranslatedOffset { source_offset, target_offset, is_exact } = offset?;
        Some(pb::TranslatedOffset { source_offset, target_offset, is_exact })
    });
    let task = if history.is_of_other_task { String::new() } else { task.to_owned() };
    pb::CommitHistory { task, written, pending, superseded: history.superseded }
}
