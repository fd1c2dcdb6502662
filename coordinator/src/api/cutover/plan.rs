//! Decides the next step of a cutover.
//!
//! ```text
//!   copying ─► producers stopped? ─► drained, consumers idle? ─► cutting over ─► groups translated?
//!      ▲                                                             │                  │
//!      └──────────────────── the source has grown ◄──────────────────┘              cut over
//! ```
//!
//! Topics are stopped before the last translation, so that their shards cannot overwrite its result.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use tidewire_coordinator_core::TopicHolds;
use tidewire_proto::cutover::v1::{CutOverTaskRequest, Group, GroupState, Partition, Stage};
use tidewire_proto::node::v1::CutoverFacts;
use tidewire_shared::{Fault, FaultKind, TopicHold, TopicProblem};

/// Everything that a step depends on.
pub(super) struct Situation<'a> {
    pub(super) request: &'a CutOverTaskRequest,
    pub(super) facts: &'a CutoverFacts,
    pub(super) holds: &'a TopicHolds,
    /// The topics that had stopped before `facts` were collected, and whose groups were translated.
    pub(super) translated: &'a [String],
    pub(super) problems: &'a [TopicProblem],
    pub(super) is_running: bool,
}

#[derive(Debug, Default)]
pub(super) struct Step {
    pub(super) stage: Stage,
    pub(super) activity: String,
    pub(super) obstacles: Vec<Fault>,
    /// Topics and their new hold.
    pub(super) change: Option<(BTreeSet<String>, Option<TopicHold>)>,
}

impl Situation<'_> {
    pub(super) fn step(&self) -> Step {
        let (is_forced, topics) = (self.request.force, self.topics(|_| true));
        let change = |topics: BTreeSet<String>, hold| {
            (!topics.is_empty() && !self.request.dry_run).then_some((topics, hold))
        };
        let waiting = |activity, change| Step {
            stage: Stage::InProgress,
            activity,
            change,
            ..Step::default()
        };
        if topics.is_empty() {
            return Step { stage: Stage::Done, ..Step::default() };
        }
        let is_stopped =
            |at: &Partition| self.holds.get(&at.topic) == Some(&TopicHold::CuttingOver);
        let release =
            change(self.topics(|at| is_stopped(at) && (at.has_producer || lag(at) > 0)), None);
        let obstacles = if is_forced { Vec::new() } else { self.obstacles() };
        if !obstacles.is_empty() {
            return Step { stage: Stage::Blocked, obstacles, change: release, ..Step::default() };
        }
        if self.request.dry_run {
            return Step { stage: Stage::Ready, ..Step::default() };
        }
        let backlog: i64 = self.remaining().map(lag).sum();
        if !is_forced && backlog > 0 {
            return waiting(format!("copying the last {backlog} offsets"), release);
        }
        if let Some(group) = self.groups().find(|group| !is_forced && is_still_consuming(group)) {
            return waiting(
                format!(
                    "waiting for consumer group {} to finish or stop on the source",
                    group.name
                ),
                None,
            );
        }
        if !topics.iter().all(|topic| self.translated.contains(topic)) {
            let running = self.topics(|at| !is_stopped(at));
            return waiting(
                "stopping the topics".to_owned(),
                change(running, Some(TopicHold::CuttingOver)),
            );
        }
        if let Some(group) =
            self.groups().find(|group| !is_forced && group.state() == GroupState::Outdated)
        {
            return waiting(
                format!("translating the offsets of consumer group {}", group.name),
                None,
            );
        }
        Step {
            stage: Stage::Done,
            change: change(topics, Some(TopicHold::CutOver)),
            ..Step::default()
        }
    }

    /// Returns the partitions that are not cut over yet.
    fn remaining(&self) -> impl Iterator<Item = &Partition> {
        self.facts
            .partitions
            .iter()
            .filter(|at| self.holds.get(&at.topic) != Some(&TopicHold::CutOver))
    }

    fn topics(&self, has: impl Fn(&Partition) -> bool) -> BTreeSet<String> {
        self.remaining().filter(|at| has(at)).map(|at| at.topic.clone()).collect()
    }

    /// Returns the groups that have offsets in topics that are not cut over yet.
    fn groups(&self) -> impl Iterator<Item = &Group> {
        let is_remaining = |topic: &String| self.holds.get(topic) != Some(&TopicHold::CutOver);
        self.facts
            .groups
            .iter()
            .filter(move |group| group.offsets.iter().any(|it| is_remaining(&it.topic)))
    }

    fn obstacles(&self) -> Vec<Fault> {
        let fault = |wire: &Option<_>| {
            wire.clone().and_then(|it: tidewire_proto::task::v1::Fault| Fault::try_from(it).ok())
        };
        if let Some(fault) = fault(&self.facts.source_fault) {
            return vec![fault.remedy(
                "repair the source; if it is lost, add --force to stop at the last copied offsets",
            )];
        }
        let of_topics =
            |has: &dyn Fn(&Partition) -> bool, message: &str, remedy: &str| -> Vec<Fault> {
                let fault = |topic: String| {
                    Fault::new(FaultKind::SourceState, format!("source topic {topic}"), message)
                        .remedy(remedy.replace("<topic>", &topic))
                };
                self.topics(has).into_iter().map(fault).collect()
            };
        let topics = self.topics(|_| true);
        let blocked = self.problems.iter().filter(|it| it.blocked && topics.contains(&it.topic));
        let is_paused = |at: &Partition| self.holds.get(&at.topic) == Some(&TopicHold::Paused);
        let mut obstacles = [
            blocked.map(|problem| problem.fault.clone()).collect(),
            of_topics(
                &|at| at.has_producer,
                "is still being written to, or has an open transaction",
                "stop its producers",
            ),
            of_topics(
                &|at| at.end_offset.is_none() || (at.end_offset < at.copied_offset),
                "was deleted, recreated or truncated after it was copied",
                "exclude it from the task, or add --force",
            ),
            of_topics(
                &|at| lag(at) > 0 && is_paused(at),
                "is paused and not completely copied",
                "run `tidewire task resume <task> --topic <topic>`",
            ),
            of_topics(
                &|at| lag(at) > 0 && !self.is_running,
                "is not completely copied, and the task is not running",
                "run `tidewire task resume <task>`",
            ),
            fault(&self.facts.group_fault).map(with_group_remedy).into_iter().collect(),
        ]
        .concat();
        obstacles.dedup();
        obstacles
    }

    /// Returns what clients may lose or read twice.
    pub(super) fn warnings(&self) -> Vec<String> {
        let CutoverFacts { partitions, groups, source_fault, group_fault } = self.facts;
        let is_final = |at: &&Partition| {
            self.request.force || self.holds.get(&at.topic) == Some(&TopicHold::CutOver)
        };
        let mut warnings = Vec::new();
        if source_fault.is_some() && partitions.iter().any(|at| is_final(&at)) {
            warnings.push("the source is unreachable: records from the copied offsets on are not in the target".to_owned());
        }
        let behind = partitions.iter().filter(is_final).filter(|at| lag(at) > 0);
        warnings.extend(behind.map(|at| {
            format!("{}/{} has {} offsets that are not copied", at.topic, at.partition, lag(at))
        }));
        let is_selected = |topic: &String| partitions.iter().any(|at| at.topic == *topic);
        let problems = self.problems.iter().filter(|it| !it.blocked && is_selected(&it.topic));
        warnings.extend(problems.map(|problem| problem.fault.to_string()));
        warnings.extend(
            group_fault
                .iter()
                .filter(|_| self.request.force)
                .map(|it| format!("{}: {}", it.object, it.message)),
        );
        warnings.extend(groups.iter().filter_map(|group| {
            let name = &group.name;
            match group.state() {
                GroupState::NotSynchronized => Some(format!(
                    "consumer group {name} is not in syncGroups, so auto.offset.reset decides where it starts"
                )),
                GroupState::Outdated if self.request.force => {
                    Some(format!("consumer group {name} may read again what it consumed since its last translation"))
                }
                _ => Some(group.detail.clone()).filter(|detail| !detail.is_empty()),
            }
        }));
        warnings
    }

    /// Returns the last copied offsets of these topics for the audit log.
    pub(super) fn audit_notes(&self, topics: &BTreeSet<String>) -> Vec<String> {
        let partitions = self.facts.partitions.iter().filter(|at| topics.contains(&at.topic));
        let offsets = partitions.map(|at| {
            format!("{}/{} at {}", at.topic, at.partition, at.copied_offset.unwrap_or(0))
        });
        self.request.force.then(|| "forced".to_owned()).into_iter().chain(offsets).collect()
    }
}

/// Returns the number of source offsets that are known not to be copied.
fn lag(at: &Partition) -> i64 {
    at.end_offset.map_or(0, |end| (end - at.copied_offset.unwrap_or(0)).max(0))
}

/// Whether a group whose offsets are translated keeps committing on the source.
fn is_still_consuming(group: &Group) -> bool {
    group.is_consuming && group.state() != GroupState::NotSynchronized
}

/// Replaces the advice for a group with members on the target, which suits only background translation.
fn with_group_remedy(fault: Fault) -> Fault {
    match fault.kind {
        FaultKind::TargetState => {
            fault.remedy("stop its consumers on the target until the cutover is complete")
        }
        _ => fault,
    }
}
