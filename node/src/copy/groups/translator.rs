//! One round of translating the offsets of all selected groups, and the state between rounds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tidewire_kafka::topics::GroupOffset;
use tidewire_node_core::copy::Layout;
use tidewire_shared::Fault;
use tidewire_shared::spec::SyncGroups;

use super::commit::{GroupOffsets, inexact_commit, key_of, parse_translated, translated_commit};
use super::search::{
    Durable, OffsetSearch, PartitionBounds, SearchOutcome, SearchProgress, SearchRequest,
};
use super::{PartitionPair, REQUEST_TIMEOUT};

/// How often unchanged offsets are committed again. Brokers expire the offsets of an empty group
/// after `offsets.retention.minutes`, usually a week.
const RECOMMIT_INTERVAL: Duration = Duration::from_secs(3600);

/// The source offset recorded for a group that has consumed nothing.
const BEGINNING: i64 = -1;

/// The result for each group, by name.
pub(crate) type GroupResults = BTreeMap<String, Result<GroupOutcome, Fault>>;

/// What one round could not do for a group.
#[derive(Default)]
pub(crate) struct GroupOutcome {
    /// The first problem.
    pub(crate) warning: Option<String>,
    /// The source topics and partitions in which another round would not help either.
    pub(crate) untranslatable: BTreeSet<(String, u32)>,
}

/// Translates consumer group offsets for the partitions of a layout.
pub(crate) struct Translator {
    sync: SyncGroups,
    search: OffsetSearch,
    layout: Layout,
    groups: BTreeMap<String, GroupState>,
}

/// Per-group state kept between rounds.
#[derive(Default)]
struct GroupState {
    /// Unfinished searches, by source topic and partition.
    searched: BTreeMap<(String, u32), SearchProgress>,
    /// When all of the group's offsets were last committed again.
    renewed: Option<Instant>,
}

/// A group's committed offsets in both clusters.
struct Group<'l> {
    name: String,
    on_source: BTreeMap<PartitionPair<'l>, i64>,
    on_target: GroupOffsets,
}

/// What one round does for one group.
#[derive(Default)]
struct Plan<'l> {
    commits: Vec<GroupOffset>,
    searches: Vec<SearchRequest<'l>>,
    outcome: GroupOutcome,
}

impl Translator {
    pub(crate) fn new(sync: SyncGroups, search: OffsetSearch, layout: Layout) -> Self {
        Self { sync, search, layout, groups: BTreeMap::new() }
    }

    /// Returns a number that changes whenever an unfinished search advances or ends.
    pub(crate) fn search_progress(&self) -> i64 {
        let searches = self.groups.values().flat_map(|state| state.searched.values());
        searches.fold(0, |sum, search| sum.wrapping_add(search.until))
    }

    /// Translates the offsets of every selected group and commits them on the target.
    pub(crate) fn translate_all(
        &mut self,
        durable: &dyn Fn() -> Durable,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<GroupResults, Fault> {
        let mut names = self.search.source.topics.groups(REQUEST_TIMEOUT)?;
        names.retain(|group| self.sync.selects(group));
        self.groups.retain(|group, _| names.contains(group));
        let (mut groups, mut results) = (Vec::new(), GroupResults::new());
        for name in names.into_iter().take_while(|_| !is_stopped()) {
            match Group::fetch(&self.search, &self.layout, &name) {
                Ok(group) => groups.push(group),
                Err(fault) => drop(results.insert(name, Err(fault))),
            }
        }
        let partitions = groups.iter().flat_map(|group| group.on_source.keys().copied());
        let bounds = self.search.fetch_bounds(&partitions.collect(), &durable())?;
        for group in groups.into_iter().take_while(|_| !is_stopped()) {
            let state = self.groups.entry(group.name.clone()).or_default();
            let outcome = group.translate(&self.search, &bounds, state, is_stopped);
            results.insert(group.name, outcome);
        }
        Ok(results)
    }
}

impl<'l> Group<'l> {
    fn fetch(search: &OffsetSearch, layout: &'l Layout, name: &str) -> Result<Self, Fault> {
        // The target comes first. A later translation by another process would look like a rewind.
        let on_target = search.target.group_offsets(name)?;
        let on_source = search.source.group_offsets(name)?.into_values().filter_map(|position| {
            let copied = layout.find(&position.topic)?;
            let (topic, partition) = (copied.source.name.as_str(), position.partition);
            let at = PartitionPair { topic, partition, target_topic: &copied.target };
            layout.copies(topic, partition).then_some((at, position.offset))
        });
        Ok(Self { name: name.to_owned(), on_source: on_source.collect(), on_target })
    }

    /// Translates the group's offsets and commits them on the target.
    fn translate(
        &self,
        search: &OffsetSearch,
        bounds: &PartitionBounds<'_>,
        state: &mut GroupState,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<GroupOutcome, Fault> {
        let Plan { mut commits, searches, mut outcome } = self.plan(search, bounds, state);
        let found = search.run(&searches, is_stopped)?;
        state.searched.clear();
        for (SearchRequest { at, group, .. }, result) in found {
            let problem = match result {
                SearchOutcome::Found(offset) => {
                    commits.push(translated_commit(at, *group, offset));
                    continue;
                }
                SearchOutcome::Pending(progress) => {
                    state.searched.insert(at.key(), progress);
                    continue;
                }
                SearchOutcome::Earlier(offset) => {
                    commits.push(inexact_commit(at, *group, offset));
                    format!(
                        "the records around its source offset are not in both clusters, so it resumes \
                         at offset {offset} and may read records again"
                    )
                }
                SearchOutcome::Untranslatable(reason) => reason.to_owned(),
            };
            if self.on_source[at] == *group {
                let (name, topic) = (&self.name, at.target_topic);
                outcome.untranslatable.insert(at.key());
                outcome.warning.get_or_insert_with(|| {
                    format!("cannot translate the offset of consumer group {name} for topic {topic}: {problem}")
                });
            }
        }
        let renews = state.renewed.is_none_or(|renewed| renewed.elapsed() >= RECOMMIT_INTERVAL);
        commits
            .retain(|it| !is_stopped() && (renews || self.on_target.get(&key_of(it)) != Some(it)));
        let is_changed = commits.iter().any(|it| self.on_target.get(&key_of(it)) != Some(it));
        match search.target.commit_unless_changed(&self.name, commits, &self.on_target) {
            Err(fault) if is_changed => return Err(fault),
            // A renewal fails while consumers are active, and their group does not expire then.
            Err(fault) => tracing::debug!(%fault, "could not renew consumer group offsets"),
            Ok(()) if renews => state.renewed = Some(Instant::now()),
            Ok(()) => {}
        }
        Ok(outcome)
    }

    /// Separates the offsets that are known from those that need a search.
    fn plan(
        &self,
        search: &OffsetSearch,
        bounds: &PartitionBounds<'_>,
        state: &GroupState,
    ) -> Plan<'l> {
        let mut plan = Plan::default();
        for (at, offset) in &self.on_source {
            let Some(bounds) = bounds.get(at) else { continue };
            let on_target = self.on_target.get(&at.target_key());
            let translated = on_target.and_then(parse_translated);
            if on_target.is_some() && translated.is_none() {
                plan.outcome
                    .warning
                    .get_or_insert_with(|| self.in_use_warning(search, at.target_topic));
                continue;
            }
            // The offset is inside an open transaction, or beyond a log that has been truncated.
            if *offset > bounds.source_end {
                plan.outcome.untranslatable.insert(at.key());
                continue;
            }
            if let Some((offset, unmoved)) = bounds.translate(*offset, translated).zip(on_target) {
                plan.commits.push(GroupOffset { offset, ..unmoved.clone() });
                continue;
            }
            // The group was rewound past the offset last translated. Reset it; the next round finds
            // the new offset.
            if translated.is_some_and(|translated| translated.source_offset > *offset) {
                plan.commits.push(translated_commit(at, BEGINNING, bounds.low));
                continue;
            }
            // Finish the search for an earlier offset first. Its result is the lower bound of the
            // next search.
            let unfinished =
                state.searched.get(&at.key()).filter(|unfinished| unfinished.group <= *offset);
            let group = unfinished.map_or(*offset, |unfinished| unfinished.group);
            let floor = bounds.floor(group, translated);
            let searched = unfinished.map_or(floor, |unfinished| unfinished.until);
            plan.searches.push(SearchRequest { at: *at, group, bounds: *bounds, floor, searched });
        }
        plan
    }

    fn in_use_warning(&self, search: &OffsetSearch, copy: &str) -> String {
        let (group, brokers) = (&self.name, search.target.settings.brokers());
        format!(
            "consumer group {group} is in use on the target, so its offsets are not \
             synchronized; to synchronize them again, stop its consumers on the target and run: \
             kafka-consumer-groups.sh --bootstrap-server {brokers} --group {group} \
             --delete-offsets --topic {copy}"
        )
    }
}
