//! Translates the offsets of a cutover's consumer groups a last time, and reports where each group
//! would start on the target and what it would miss.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tidewire_copy::cutover::{CutoverFinding, GroupChecks, share_warning, unsupported_client};
use tidewire_copy::{ConsumerGroup, GroupMembership, OffsetState, PartitionKey};
use tidewire_proto::cutover::v1::{self as pb, GroupState};
use tidewire_proto::node::v1::CutoverFacts;
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::{Fault, RetryClass};

use super::clients::ClientChecks;
use crate::copy::clients::unless_refused;
use crate::copy::groups::lookup::{TranslationClusters, distribute, lookups_for};
use crate::copy::groups::offsets::{CommitMode, GroupOffsets, read_all};
use crate::copy::groups::requests::GroupListing;
use crate::copy::groups::{READ_TIMEOUT, REQUEST_TIMEOUT};
use crate::copy::inspection::InspectedTask;
use crate::copy::maps::PartitionMaps;

/// How long errors such as a loading group coordinator are retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The offsets of each group on the source.
pub(super) type SourceOffsets = BTreeMap<String, BTreeMap<PartitionKey, i64>>;

/// Reads the groups' source offsets before the cutover watches the source, so that a second read
/// can show which groups are idle. A group that cannot be read gets no offsets, and so does not
/// count as idle. If the error is permanent, the second read reports it.
pub(super) fn source_offsets(task: &InspectedTask) -> Result<SourceOffsets, Fault> {
    let started = Instant::now();
    let listed = loop {
        match unless_refused(task.source.list_groups()) {
            Err(_) if started.elapsed() < RETRY_TIMEOUT => std::thread::sleep(RETRY_INTERVAL),
            listed => break listed?.unwrap_or_default(),
        }
    };
    Ok(read_all(&task.source, &listed))
}

/// The inputs for inspecting the consumer groups in one step of a cutover.
pub(super) struct GroupInspection<'a> {
    pub(super) task: &'a InspectedTask,
    pub(super) maps: &'a PartitionMaps,
    pub(super) clients: &'a ClientChecks<'a>,
    pub(super) has_source: bool,
    /// Whether the result is for the list of groups, which adds their activity. It shows an error
    /// at once instead of retrying.
    pub(super) is_survey: bool,
    /// The offsets at the beginning of the step, if it watches the source.
    pub(super) earlier: SourceOffsets,
    /// The topics that the cutover has stopped. The step commits the groups' translated offsets for
    /// these topics on the target.
    pub(super) translate: BTreeSet<String>,
    pub(super) cut_over: BTreeSet<String>,
    /// The topics whose target topic is known to be deleted or recreated.
    pub(super) replaced: BTreeSet<String>,
}

impl GroupInspection<'_> {
    /// Adds the groups that have offsets in the partitions of `facts`, and returns their findings.
    pub(super) fn run(&self, facts: &mut CutoverFacts) -> Vec<CutoverFinding> {
        let started = Instant::now();
        loop {
            let listed = self.has_source.then(|| self.task.source.list_groups());
            let (findings, fault) = match listed.transpose() {
                Ok(listed) => self
                    .inspect(listed.as_ref(), facts)
                    .unwrap_or_else(|fault| (Vec::new(), Some(fault))),
                Err(fault) if fault.retry_class() == RetryClass::Permanent => {
                    (vec![CutoverFinding::unlisted_groups(&fault)], None)
                }
                Err(fault) => (Vec::new(), Some(fault)),
            };
            let is_worth_retrying =
                fault.as_ref().is_some_and(|fault| fault.retry_class() == RetryClass::Other);
            if self.is_survey || !is_worth_retrying || started.elapsed() > RETRY_TIMEOUT {
                facts.group_fault = fault.map(Into::into);
                return findings;
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    /// Translates the groups' offsets, commits them in the stopped topics, and returns the
    /// findings. Also returns the first error that concerns only a group or a partition.
    fn inspect(
        &self,
        listed: Option<&GroupListing>,
        facts: &mut CutoverFacts,
    ) -> Result<(Vec<CutoverFinding>, Option<Fault>), Fault> {
        let InspectedTask { spec, source, target, .. } = self.task;
        let mut offsets =
            GroupOffsets::new(&spec.sync_groups, target, self.task.store()?, self.maps);
        let mut groups = match listed {
            Some(listed) => offsets.read(source, listed)?,
            None => offsets.read_from_target(None)?,
        };
        let mut activity = Vec::new();
        if self.is_survey {
            activity = self.activity(&groups, &offsets, &facts.partitions)?;
        }
        let unread_fault = self.prove(&mut groups)?;
        if !self.translate.is_empty() {
            offsets
                .commit(&mut groups, CommitMode::Cutover, |topic| self.translate.contains(topic))?;
        }
        // Skip the permanent errors of groups that are not synchronized, because those errors are
        // reported as findings.
        let fault = groups.iter().find_map(|group| {
            group.fault.clone().filter(|fault| {
                group.is_synchronized || fault.retry_class() != RetryClass::Permanent
            })
        });

        let ends =
            facts.partitions.iter().map(|at| ((at.topic.clone(), at.partition), at.end_offset));
        let ends: BTreeMap<_, _> =
            ends.filter(|((topic, _), _)| !self.cut_over.contains(topic)).collect();
        let behind = groups.iter().filter(|group| is_behind(group, &ends));
        let has_unread: BTreeSet<_> = behind.map(|group| group.name.as_str()).collect();
        facts.groups = groups
            .iter()
            .filter_map(|group| self.report(group, has_unread.contains(group.name.as_str())))
            .collect();
        facts.warnings = groups.iter().filter_map(|group| share_warning(group, &ends)).collect();

        let topics = if self.has_source {
            source.topics.list_basic(REQUEST_TIMEOUT)?.with_all(|_| true)?
        } else {
            Vec::new()
        };
        let source_topics = &topics.into_iter().map(|topic| topic.name).collect::<Vec<_>>();
        let checks = GroupChecks {
            task: spec,
            cut_over: &self.cut_over,
            replaced: &self.replaced,
            source_topics,
            groups: &groups,
            has_unread: &has_unread,
        };
        let mut findings = checks.findings();
        match self.unsupported_clients(&groups) {
            Err(fault) if fault.retry_class() == RetryClass::Permanent => {
                facts.warnings.push(format!("whether a group uses kafka-go is unknown: {fault}"));
            }
            unsupported => findings.extend(unsupported?),
        }
        // Set this last, so that no group is listed without its findings.
        facts.activity = activity;
        Ok((findings, fault.or(unread_fault)))
    }

    /// Checks the client IDs of the moving groups' members in both clusters.
    fn unsupported_clients(&self, groups: &[ConsumerGroup]) -> Result<Vec<CutoverFinding>, Fault> {
        let InspectedTask { spec, source, target, .. } = self.task;
        let moving: BTreeMap<_, _> = groups
            .iter()
            .filter(|group| !group.is_share)
            .filter(|group| {
                group.partitions.keys().any(|(topic, _)| !self.cut_over.contains(topic))
            })
            .map(|group| (&*group.name, group))
            .collect();
        if spec.delivery != Delivery::ExactlyOnce || moving.is_empty() {
            return Ok(Vec::new());
        }

        let mut clusters = Vec::from_iter(self.has_source.then_some(source));
        if moving.values().any(|group| group.on_target == GroupMembership::Active) {
            clusters.push(target);
        }
        let mut findings = BTreeMap::new();
        for cluster in clusters {
            let members =
                cluster.topics.client_ids(|name| moving.contains_key(name), REQUEST_TIMEOUT)?;
            for (name, client_ids) in members {
                let finding = unsupported_client(moving[name.as_str()], &client_ids);
                findings.extend(finding.map(|finding| (name, finding)));
            }
        }
        Ok(findings.into_values().collect())
    }

    /// Translates the groups' offsets, and counts the records that each group would miss on the
    /// target. Returns the first error of a partition, if any.
    fn prove(&self, groups: &mut [ConsumerGroup]) -> Result<Option<Fault>, Fault> {
        let clusters = TranslationClusters {
            from: self.has_source.then_some(&self.task.source),
            to: &self.task.target,
        };
        let mut lookups = lookups_for(groups, self.maps);
        let started = Instant::now();
        clusters.fetch_bounds(&mut lookups)?;
        clusters.run(
            &mut lookups,
            &|| started.elapsed() > READ_TIMEOUT,
            |translator, (topic, _), offset| {
                if self.cut_over.contains(topic) {
                    Ok((translator.translate(offset)?, Default::default()))
                } else {
                    translator.prove(offset, !self.clients.uncompacted.contains(topic))
                }
            },
        );
        Ok(distribute(groups, &lookups, |offsets, (translation, losses)| {
            offsets.translation = Some(*translation);
            offsets.losses = *losses;
        }))
    }

    /// Describes a group for the leader, or returns `None` if it has no offset that concerns the
    /// task. The group is consuming if it has committed during the step, or has members and unread
    /// records.
    fn report(&self, group: &ConsumerGroup, has_unread: bool) -> Option<pb::Group> {
        let offsets = group.partitions.iter().filter_map(|((topic, partition), offsets)| {
            let state = match offsets.state(group.is_synchronized)? {
                OffsetState::Moved => GroupState::Moved,
                OffsetState::Translated if self.has_source => GroupState::Translated,
                OffsetState::Translated | OffsetState::Outdated => GroupState::Outdated,
                OffsetState::Untranslatable => GroupState::Untranslatable,
                OffsetState::NotSynchronized => GroupState::NotSynchronized,
            };
            let [source_offset, target_offset] =
                [&offsets.source, &offsets.target].map(|commit| Some(commit.as_ref()?.offset));
            Some(pb::GroupOffset {
                topic: topic.clone(),
                partition: *partition,
                source_offset,
                target_offset,
                state: state.into(),
            })
        });
        let offsets: Vec<_> = offsets.collect();

        let has_committed = self.earlier.get(&group.name).is_some_and(|earlier| {
            group.partitions.iter().any(|(at, offsets)| {
                offsets.source.as_ref().map(|commit| &commit.offset) != earlier.get(at)
            })
        });

        Some(pb::Group {
            name: group.name.clone(),
            state: offsets.iter().map(|offsets| offsets.state).max()?,
            detail: String::new(),
            is_consuming: has_committed
                || (has_unread && group.on_source == GroupMembership::Active),
            offsets,
            is_share: group.is_share,
            is_active_on_target: group.on_target == GroupMembership::Active,
        })
    }
}

/// Returns whether a group has unread records before the end offset of a source partition.
fn is_behind(group: &ConsumerGroup, ends: &BTreeMap<PartitionKey, Option<i64>>) -> bool {
    group.partitions.iter().any(|(at, offsets)| {
        let end = ends.get(at).copied().flatten();
        // Allow a lag of one offset, because a consumer that has read everything may stay before
        // the last transaction marker.
        offsets.source.as_ref().is_some_and(|commit| Some(commit.offset + 1) < end)
    })
}
