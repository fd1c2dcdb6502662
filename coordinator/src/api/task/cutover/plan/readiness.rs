//! Decides whether each consumer group can move now. A group is blocked only by what would also
//! prevent the cutover.

use std::collections::BTreeMap;

use tidewire_proto::copy::v1::{CopyGroup, GroupReadiness};
use tidewire_proto::cutover::v1::{Group, GroupState};
use tidewire_proto::node::v1::GroupActivity;
use tidewire_shared::{Fault, FaultKind, Remedy, TaskName, TopicHold};

use super::findings::{parsed, resume_topic};
use super::{CutoverSituation, lag};

/// The most topics whose obstacles are listed for one group.
const TOPIC_OBSTACLES_MAX: usize = 3;
/// The finding of a source that does not list its groups.
const UNLISTED: &str = "unlisted:groups";
const CHECK_ON_TARGET: &str = "check its offsets on the target before you start it there";

/// What would prevent the cutover, by the name of the group or the topic.
#[derive(Default)]
struct ObstaclesBySubject<'a> {
    of_groups: BTreeMap<&'a str, Vec<Fault>>,
    of_topics: BTreeMap<&'a str, Fault>,
}

impl ObstaclesBySubject<'_> {
    /// Lists the obstacles of the group's topics first, because they can cause the group's own.
    fn of(&self, group: &GroupActivity) -> Vec<Fault> {
        let own = self.of_groups.get(group.name.as_str()).into_iter().flatten();
        let of_topics = group.topics.iter().filter_map(|topic| self.of_topics.get(topic.as_str()));
        of_topics.take(TOPIC_OBSTACLES_MAX).chain(own).cloned().collect()
    }
}

impl CutoverSituation<'_> {
    /// Returns the groups of a survey. Those that need attention come first, beginning with those
    /// that are active on the target. `not_running` is the reason to give if the task is stopped,
    /// and `without_sync` is set if it synchronizes no group.
    pub(in crate::api::task::cutover) fn judge_groups(
        &self,
        task: &TaskName,
        not_running: &Fault,
        without_sync: Option<&Fault>,
    ) -> Vec<CopyGroup> {
        let obstacles = self.obstacles_by_subject();
        let checked: BTreeMap<_, _> =
            self.facts.groups.iter().map(|group| (&group.name, group)).collect();
        let of_all = parsed(self.facts.source_fault.as_ref()).or_else(|| without_sync.cloned());

        let mut groups = Vec::new();
        for activity in &self.facts.activity {
            let is_cut_over = !activity.topics.is_empty()
                && activity.topics.iter().all(|topic| self.is_cut_over(topic));
            let is_on_target = activity.is_active_on_target == Some(true);
            // A complete cutover pauses the task, and leaves nothing for it to do.
            let is_stopped = !self.is_running && !is_cut_over;
            let doubt = of_all.as_ref().or_else(|| is_stopped.then_some(not_running));

            let blocking = obstacles.of(activity);
            let (readiness, mut reasons) = match doubt {
                Some(_) if is_cut_over && is_on_target => (GroupReadiness::Moved, Vec::new()),
                Some(doubt) => (GroupReadiness::Unknown, vec![doubt.clone()]),
                None if !blocking.is_empty() => (GroupReadiness::Blocked, blocking),
                None => {
                    let (readiness, reason) =
                        self.unblocked(activity, checked.get(&activity.name).copied());
                    (readiness, Vec::from_iter(reason))
                }
            };
            let is_blocked = readiness == GroupReadiness::Blocked;
            let is_early = is_on_target && !is_cut_over;
            if is_early && !is_blocked {
                reasons.push(reason(
                    activity,
                    "is active on the target before its topics are cut over",
                    "no action is needed if its consumers have moved; otherwise stop them there",
                ));
            }

            groups.push(CopyGroup {
                name: activity.name.clone(),
                is_share: activity.is_share,
                readiness: readiness.into(),
                needs_attention: is_blocked || is_early || activity.fault.is_some(),
                reasons: reasons.into_iter().map(|fault| fault.of_task(task).into()).collect(),
                is_active_on_source: activity.is_active_on_source,
                is_active_on_target: activity.is_active_on_target,
                source_lag: activity.source_lag,
                target_lag: activity.target_lag,
                translated_at_ms: activity.translated_at_ms,
                topic_count: u32::try_from(activity.topics.len()).unwrap_or(u32::MAX),
            });
        }
        groups.sort_by_key(|group| {
            let is_on_target = group.is_active_on_target == Some(true);
            (!group.needs_attention, !(group.needs_attention && is_on_target), group.readiness)
        });
        groups
    }

    /// Returns why a survey may lack groups. The error of a listed group is among its reasons.
    pub(in crate::api::task::cutover) fn why_groups_are_missing(&self) -> Option<Fault> {
        let unlisted = self.facts.findings.iter().find(|finding| finding.name == UNLISTED);
        let mut fault = self.facts.source_fault.as_ref();
        fault = fault.or_else(|| unlisted?.fault.as_ref());
        if self.facts.activity.is_empty() {
            fault = fault.or(self.facts.group_fault.as_ref());
        }
        parsed(fault)
    }

    fn obstacles_by_subject(&self) -> ObstaclesBySubject<'_> {
        let mut obstacles = ObstaclesBySubject::default();
        for partition in &self.facts.partitions {
            let obstacle = if self.is_cut_over(&partition.topic) {
                (lag(partition) > 0).then(|| self.late_records_fault(&partition.topic))
            } else {
                self.partition_obstacle(partition)
            };
            if let Some(fault) = obstacle {
                obstacles.of_topics.entry(&partition.topic).or_insert(fault);
            }
        }
        for group in &self.facts.groups {
            obstacles.of_groups.insert(&group.name, self.conflicts_of(group));
        }
        for finding in &self.facts.findings {
            let Some(((kind, subject), fault)) =
                finding.name.split_once(':').zip(parsed(finding.fault.as_ref()))
            else {
                continue;
            };
            let acceptance = format!("accept {} in the cutover", finding.name.escape_debug());
            let remedy = fault.remedy.clone().or(acceptance);
            // All other findings of a survey are about groups.
            if !matches!(kind, "differs" | "replaced") {
                obstacles.of_groups.entry(subject).or_default().push(fault.remedy(remedy));
            } else if !self.is_cut_over(subject) {
                obstacles.of_topics.entry(subject).or_insert_with(|| fault.remedy(remedy));
            }
        }
        obstacles
    }

    /// Judges a group that nothing blocks. `checked` has the offsets that the node could translate.
    fn unblocked(
        &self,
        activity: &GroupActivity,
        checked: Option<&Group>,
    ) -> (GroupReadiness, Option<Fault>) {
        use GroupReadiness::{Moved, Ready, Unknown, Waiting};

        let offsets = checked.iter().flat_map(|group| &group.offsets);
        let checked_count = offsets.filter(|offset| offset.source_offset.is_some()).count() as u64;
        if activity.fault.is_some() || checked_count < activity.source_offset_count {
            let fault = parsed(activity.fault.as_ref().or(self.facts.group_fault.as_ref()));
            return (Unknown, fault.or_else(|| Some(self.uncopied_partitions_fault(activity))));
        }

        let (readiness, message, remedy) = match checked.map(Group::state) {
            _ if activity.is_active_on_source == Some(true) => {
                (Waiting, "has members on the source", "stop its consumers on the source")
            }
            _ if activity.is_active_on_target == Some(true) => return (Moved, None),
            Some(GroupState::Moved) => return (Moved, None),
            Some(GroupState::Translated) if activity.is_active_on_source.is_some() => {
                return (Ready, None);
            }
            Some(GroupState::Translated) => (
                Unknown,
                "is of a type whose members cannot be listed",
                "check yourself that its consumers have stopped on the source",
            ),
            Some(GroupState::Outdated) => (
                Waiting,
                "has offsets on the source that are not translated yet",
                "wait for the next synchronization, or cut over",
            ),
            Some(
                GroupState::Untranslatable | GroupState::NotSynchronized | GroupState::Unspecified,
            ) => (
                Unknown,
                "has no exact translation of its offsets, so it may miss or repeat records",
                CHECK_ON_TARGET,
            ),
            None => (Unknown, "has offsets on the target, but none on the source", CHECK_ON_TARGET),
        };
        (readiness, Some(reason(activity, message, remedy)))
    }

    /// Explains a group's offsets in partitions that have no position. Waiting helps only if the
    /// task still copies their topics.
    fn uncopied_partitions_fault(&self, group: &GroupActivity) -> Fault {
        let held = self
            .facts
            .partitions
            .iter()
            .filter(|at| at.copied_offset.is_none() && group.topics.contains(&at.topic))
            .find_map(|at| self.holds.get_key_value(&at.topic));
        let remedy: Remedy = match held {
            None => "wait until the task copies them".into(),
            Some((topic, TopicHold::Paused)) => resume_topic("resume the paused topic", topic),
            Some((_, TopicHold::CuttingOver | TopicHold::CutOver)) => CHECK_ON_TARGET.into(),
        };
        reason(group, "has offsets in partitions that the task has not begun to copy", remedy)
    }
}

fn reason(group: &GroupActivity, message: &str, remedy: impl Into<Remedy>) -> Fault {
    let kind = if group.is_share { "share" } else { "consumer" };
    let object = format!("{kind} group {}", group.name.escape_debug());
    Fault::new(FaultKind::TargetState, object, message).remedy(remedy)
}
