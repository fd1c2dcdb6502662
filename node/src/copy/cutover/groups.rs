//! Translates the offsets of a cutover's consumer groups a last time, and reports where each group
//! would start on the target.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidewire_node_core::copy::Layout;
use tidewire_proto::cutover::v1::{Group, GroupOffset, GroupState, Partition};
use tidewire_shared::Fault;

use crate::copy::clients::ClusterClient;
use crate::copy::groups::REQUEST_TIMEOUT;
use crate::copy::groups::commit::{GroupOffsets, is_inexact, parse_translated};
use crate::copy::groups::search::OffsetSearch;
use crate::copy::groups::translator::{GroupOutcome, GroupResults, Translator};
use crate::copy::inspection::{InspectedTask, Selection, TopicPositions};

/// How long one step keeps searching. It must end before the leader gives up on it.
const TRANSLATE_TIMEOUT: Duration = Duration::from_secs(480);

/// Observes the consumer groups from the beginning to the end of one step.
pub(super) struct GroupInspection<'a> {
    task: &'a InspectedTask,
    /// The source offsets at the beginning, or `None` if the source is unreachable.
    before: Option<BTreeMap<String, GroupOffsets>>,
    outcomes: BTreeMap<String, GroupOutcome>,
    /// The first error that concerns a synchronized group.
    fault: Option<Fault>,
}

impl<'a> GroupInspection<'a> {
    pub(super) fn begin(task: &'a InspectedTask, has_source: bool) -> Self {
        let mut inspection = Self { task, before: None, outcomes: BTreeMap::new(), fault: None };
        inspection.before = has_source.then(|| {
            let names = inspection.list(&task.source).into_keys();
            names.map(|name| (name.clone(), inspection.read(&task.source, &name))).collect()
        });
        inspection
    }

    /// Translates the offsets in the stopped topics, for as long as the searches advance.
    pub(super) fn translate(
        &mut self,
        layout: &Layout,
        stopped: &Selection,
        copied: &TopicPositions,
    ) {
        if self.task.spec.sync_groups.is_off() {
            return;
        }
        let results = self.run_rounds(layout, stopped, copied);
        for (group, result) in self.check(results).unwrap_or_default() {
            if let Some(outcome) = self.check(result) {
                self.outcomes.insert(group, outcome);
            }
        }
    }

    fn run_rounds(
        &self,
        layout: &Layout,
        stopped: &Selection,
        copied: &TopicPositions,
    ) -> Result<GroupResults, Fault> {
        let InspectedTask { spec, source, target, .. } = self.task;
        let mut sources: Vec<_> = layout.topics().iter().map(|it| it.source.clone()).collect();
        sources.retain(|topic| stopped.includes(&topic.name));
        let layout = layout.refreshed(&sources)?;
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

    /// Returns the groups that have offsets in these partitions: on the source, or if that is
    /// unreachable, on the target.
    pub(super) fn finish(mut self, partitions: &[Partition]) -> (Vec<Group>, Option<Fault>) {
        let (task, before) = (self.task, self.before.take());
        let on_target = self.list(&task.target);
        let listed = if before.is_some() { self.list(&task.source) } else { on_target.clone() };
        let mut groups = Vec::new();
        for (name, has_members) in listed {
            let on_source = before.is_some().then(|| self.read(&task.source, &name));
            let read: Vec<_> = (partitions.iter())
                .map(|at| (at, on_source.as_ref().and_then(|it| source_offset(it, at))))
                .filter(|(_, offset)| offset.is_some() || on_source.is_none())
                .collect();
            if read.is_empty() {
                continue;
            }
            let is_consuming = before.as_ref().is_some_and(|before| {
                read.iter().any(|(at, offset)| {
                    // A consumer that has read everything may stay before the last transaction marker.
                    let has_unread = offset.map(|it| it + 1) < at.end_offset;
                    (has_members && has_unread)
                        || *offset != before.get(&name).and_then(|it| source_offset(it, at))
                })
            });
            let committed = self.read(&task.target, &name);
            let offsets: Vec<_> = read
                .iter()
                .filter_map(|(at, offset)| self.compare(&name, at, *offset, &committed))
                .collect();
            let Some(state) = offsets.iter().map(|it| it.state).max() else { continue };
            let is_untranslatable =
                offsets.iter().any(|it| it.state() == GroupState::Untranslatable);
            let detail =
                self.outcomes.remove(&name).and_then(|it| it.warning).filter(|_| is_untranslatable);
            let is_active_on_target = on_target.get(&name).is_some_and(|has_members| *has_members);
            groups.push(Group {
                name,
                state,
                detail: detail.unwrap_or_default(),
                is_consuming,
                offsets,
                is_active_on_target,
            });
        }
        (groups, self.fault)
    }

    /// Compares a group's source offset, if it is known, with its target offset. Returns `None` if it has
    /// neither.
    fn compare(
        &self,
        group: &str,
        at: &Partition,
        source_offset: Option<i64>,
        on_target: &GroupOffsets,
    ) -> Option<GroupOffset> {
        let committed = on_target.get(&(at.target_topic.clone(), at.partition));
        let translated = committed.and_then(parse_translated).map(|it| it.source_offset);
        let outcome = self.outcomes.get(group);
        let state = match committed {
            None if source_offset.is_none() => return None,
            Some(_) if translated.is_none() => GroupState::Moved,
            Some(it) if translated == source_offset && is_inexact(it) => GroupState::Untranslatable,
            Some(_) if translated == source_offset => GroupState::Translated,
            _ if !self.task.spec.sync_groups.selects(group) => GroupState::NotSynchronized,
            _ if outcome.is_some_and(|it| {
                it.untranslatable.contains(&(at.topic.clone(), at.partition))
            }) =>
            {
                GroupState::Untranslatable
            }
            _ => GroupState::Outdated,
        };
        Some(GroupOffset {
            topic: at.topic.clone(),
            partition: at.partition,
            source_offset: source_offset.or(translated),
            target_offset: committed.map(|it| it.offset),
            state: state.into(),
        })
    }

    /// Lists the groups that the task's user may describe, with whether each has members.
    fn list(&mut self, cluster: &ClusterClient) -> BTreeMap<String, bool> {
        let groups = cluster.topics.group_membership(REQUEST_TIMEOUT);
        if self.task.spec.sync_groups.is_off() { groups.ok() } else { self.check(groups) }
            .unwrap_or_default()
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

fn source_offset(offsets: &GroupOffsets, at: &Partition) -> Option<i64> {
    Some(offsets.get(&(at.topic.clone(), at.partition))?.offset)
}
