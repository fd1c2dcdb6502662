//! Translates the offsets of a cutover's consumer groups a last time, and reports where each group
//! would start on the target.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidewire_proto::cutover::v1::{Group, GroupOffset, GroupState, Partition};
use tidewire_shared::Fault;

use crate::copy::groups::commit::{GroupOffsets, parse_translated};
use crate::copy::groups::{ClusterClient, GroupResults, OffsetSearch, REQUEST_TIMEOUT, Translator};
use crate::copy::inspection::{CopiedTopics, InspectedTask};

/// How long one step keeps searching. It must end before the leader gives up on it.
const TRANSLATE_TIMEOUT: Duration = Duration::from_secs(480);

/// Observes the consumer groups from the beginning to the end of one step.
pub(super) struct GroupInspection<'a> {
    task: &'a InspectedTask,
    /// The source offsets at the beginning, or `None` if the source is unreachable.
    before: Option<BTreeMap<String, GroupOffsets>>,
    warnings: BTreeMap<String, String>,
    /// The first error that concerns a synchronized group.
    fault: Option<Fault>,
}

impl<'a> GroupInspection<'a> {
    pub(super) fn begin(task: &'a InspectedTask, has_source: bool) -> Self {
        let mut inspection = Self { task, before: None, warnings: BTreeMap::new(), fault: None };
        inspection.before = has_source.then(|| inspection.read_all(&task.source));
        inspection
    }

    /// Translates the offsets in these stopped topics, for as long as the searches advance.
    pub(super) fn translate(&mut self, topics: &[String], copied: &CopiedTopics) {
        if self.task.spec.sync_groups.is_off() {
            return;
        }
        let results = self.run_rounds(topics, copied);
        for (group, result) in self.check(results).unwrap_or_default() {
            if let Some(warning) = self.check(result).flatten() {
                self.warnings.insert(group, warning);
            }
        }
    }

    fn run_rounds(&self, topics: &[String], copied: &CopiedTopics) -> Result<GroupResults, Fault> {
        let InspectedTask { spec, source, target, .. } = self.task;
        let layout = self.task.layout(|topic| topics.iter().any(|it| it == topic))?;
        let search = OffsetSearch::new(source.clone(), target.clone());
        let mut translator = Translator::new(spec.sync_groups.clone(), search, layout);
        let durable = || {
            let topics = copied.iter();
            topics
                .flat_map(|(topic, it)| {
                    it.partitions.iter().map(|(number, at)| ((topic.clone(), *number), at.next))
                })
                .collect()
        };
        let deadline = Instant::now() + TRANSLATE_TIMEOUT;
        let is_late = || Instant::now() >= deadline;
        loop {
            let progress = translator.search_progress();
            let results = translator.translate_all(&durable, &is_late)?;
            if [0, progress].contains(&translator.search_progress()) || is_late() {
                return Ok(results);
            }
        }
    }

    /// Returns the groups that have offsets in these partitions.
    pub(super) fn finish(mut self, partitions: &[Partition]) -> (Vec<Group>, Option<Fault>) {
        let task = self.task;
        let groups = match self.before.take() {
            Some(before) => {
                let on_source = self.read_all(&task.source).into_iter();
                let describe = |(name, offsets): (String, GroupOffsets)| {
                    let offset = |of: &GroupOffsets, at: &Partition| {
                        Some(of.get(&(at.topic.clone(), at.partition))?.offset)
                    };
                    let earlier = before.get(&name);
                    let is_consuming = (partitions.iter())
                        .any(|at| offset(&offsets, at) != earlier.and_then(|it| offset(it, at)));
                    let read: Vec<_> = partitions
                        .iter()
                        .filter_map(|at| Some((at, Some(offset(&offsets, at)?))))
                        .collect();
                    let on_target = (!read.is_empty()).then(|| self.read(&task.target, &name))?;
                    Some(Group { is_consuming, ..self.describe(name, &read, &on_target) })
                };
                on_source.filter_map(describe).collect()
            }
            None => {
                let describe = |(name, on_target): (String, GroupOffsets)| {
                    let has_offset = |at: &&Partition| on_target.contains_key(&target_key(at));
                    let read: Vec<_> =
                        partitions.iter().filter(has_offset).map(|at| (at, None)).collect();
                    (!read.is_empty()).then_some((name, read, on_target))
                };
                let on_target = self.read_all(&task.target).into_iter().filter_map(describe);
                on_target
                    .map(|(name, read, on_target)| self.describe(name, &read, &on_target))
                    .collect()
            }
        };
        (groups, self.fault)
    }

    /// Compares a group's source offsets, where they are known, with its target offsets.
    fn describe(
        &self,
        name: String,
        read: &[(&Partition, Option<i64>)],
        on_target: &GroupOffsets,
    ) -> Group {
        let (mut state, mut offsets) = (GroupState::Moved, Vec::new());
        let warning = self.warnings.get(&name);
        for (at, source_offset) in read {
            let committed = on_target.get(&target_key(at));
            let translated = committed.and_then(parse_translated).map(|it| it.source_offset);
            state = state.max(match (committed, translated) {
                (Some(_), None) => GroupState::Moved,
                (_, Some(_)) if translated == *source_offset => GroupState::Translated,
                _ if !self.task.spec.sync_groups.selects(&name) => GroupState::NotSynchronized,
                _ if warning.is_some() => GroupState::Untranslatable,
                _ => GroupState::Outdated,
            });
            offsets.push(GroupOffset {
                topic: at.topic.clone(),
                partition: at.partition,
                source_offset: source_offset.or(translated),
                target_offset: committed.map(|it| it.offset),
            });
        }
        let detail = warning.filter(|_| state != GroupState::Moved).cloned().unwrap_or_default();
        Group { name, state: state.into(), detail, is_consuming: false, offsets }
    }

    /// Reads the offsets of all groups that the task's user may describe.
    fn read_all(&mut self, cluster: &ClusterClient) -> BTreeMap<String, GroupOffsets> {
        let names = cluster.topics.groups(REQUEST_TIMEOUT);
        let names =
            if self.task.spec.sync_groups.is_off() { names.ok() } else { self.check(names) };
        names.into_iter().flatten().map(|name| (name.clone(), self.read(cluster, &name))).collect()
    }

    fn read(&mut self, cluster: &ClusterClient, group: &str) -> GroupOffsets {
        let offsets = cluster.group_offsets(group);
        let is_synchronized = self.task.spec.sync_groups.selects(group);
        if is_synchronized { self.check(offsets) } else { offsets.ok() }.unwrap_or_default()
    }

    fn check<T>(&mut self, result: Result<T, Fault>) -> Option<T> {
        result.map_err(|fault| self.fault.get_or_insert(fault)).ok()
    }
}

fn target_key(at: &Partition) -> (String, u32) {
    (at.target_topic.clone(), at.partition)
}
