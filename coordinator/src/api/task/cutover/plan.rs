//! Decides the next step of a cutover.
//!
//! 1. The producers must have stopped, and nothing else may block the cutover.
//! 2. The task copies the last offsets, and the consumer groups finish or stop on the source.
//! 3. The topics are stopped, with the hold `CuttingOver`. A topic whose source grows again is
//!    resumed, and returns to the first step.
//! 4. The groups' offsets are translated, and the topics get the hold `CutOver`.
//!
//! Topics are stopped before the last translation, so that their shards cannot overwrite its
//! result.

mod findings;
mod left_behind;
mod readiness;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use tidewire_coordinator_core::TopicHolds;
use tidewire_coordinator_core::leader::cutover_remedies::CutoverRemedies;
use tidewire_proto::cutover::v1::{CutOverTaskRequest, Group, GroupState, Partition, Stage};
use tidewire_proto::node::v1::CutoverFacts;
use tidewire_shared::{Fault, TopicHold, TopicProblem, counted};

pub(super) use findings::{add_differences, explain, prepare_findings};

/// Everything that a step depends on.
pub(super) struct CutoverSituation<'a> {
    pub(super) request: &'a CutOverTaskRequest,
    pub(super) facts: &'a CutoverFacts,
    pub(super) holds: &'a TopicHolds,
    pub(super) remedies: CutoverRemedies<'a>,
    /// The topics that had stopped before `facts` were collected, and whose groups were translated.
    pub(super) translated: &'a [String],
    pub(super) problems: &'a [TopicProblem],
    pub(super) is_running: bool,
    pub(super) target_brokers: &'a [String],
}

#[derive(Debug, Default)]
pub(super) struct CutoverStep {
    pub(super) stage: Stage,
    pub(super) activity: String,
    pub(super) obstacles: Vec<Fault>,
    /// The topics whose hold this step changes, and their new hold. A hold of `None` resumes them.
    pub(super) change: Option<(BTreeSet<String>, Option<TopicHold>)>,
}

impl CutoverStep {
    fn in_progress(
        activity: String,
        change: Option<(BTreeSet<String>, Option<TopicHold>)>,
    ) -> Self {
        Self { stage: Stage::InProgress, activity, change, ..Self::default() }
    }
}

impl CutoverSituation<'_> {
    /// Returns the first step that is not complete. `--force` skips the obstacles, and every wait
    /// except the one for the topics to stop. A dry run changes no hold.
    pub(super) fn step(&self) -> CutoverStep {
        let is_forced = self.request.force;
        let topics = self.remaining_topics(|_| true);
        let change = |topics: BTreeSet<String>, hold| {
            (!topics.is_empty() && !self.request.dry_run).then_some((topics, hold))
        };

        if topics.is_empty() {
            return self.finished();
        }

        let is_stopped =
            |at: &Partition| self.holds.get(&at.topic) == Some(&TopicHold::CuttingOver);
        let resume_grown_topics = change(
            self.remaining_topics(|at| is_stopped(at) && (at.has_producer || lag(at) > 0)),
            None,
        );
        let obstacles = if is_forced { Vec::new() } else { self.obstacles() };
        if !obstacles.is_empty() {
            return CutoverStep {
                stage: Stage::Blocked,
                obstacles,
                change: resume_grown_topics,
                ..CutoverStep::default()
            };
        }
        if self.request.dry_run {
            return CutoverStep { stage: Stage::Ready, ..CutoverStep::default() };
        }

        let backlog: i64 = self.remaining().map(lag).sum();
        if !is_forced && backlog > 0 {
            return CutoverStep::in_progress(
                format!("copying the last {}", counted(backlog, "offset")),
                resume_grown_topics,
            );
        }
        if !is_forced && let Some(group) = self.consuming_groups().next() {
            return CutoverStep::in_progress(
                format!(
                    "waiting for consumer group {} to finish or stop on the source",
                    group.name
                ),
                None,
            );
        }

        if !topics.iter().all(|topic| self.translated.contains(topic)) {
            let running = self.remaining_topics(|at| !is_stopped(at));
            return CutoverStep::in_progress(
                "stopping the topics".to_owned(),
                change(running, Some(TopicHold::CuttingOver)),
            );
        }
        if !is_forced && let Some(group) = self.groups(GroupState::Outdated).next() {
            return CutoverStep::in_progress(
                format!("translating the offsets of consumer group {}", group.name),
                None,
            );
        }

        CutoverStep {
            stage: Stage::Done,
            change: change(topics, Some(TopicHold::CutOver)),
            ..CutoverStep::default()
        }
    }

    /// Returns the result of repeating a complete cutover.
    fn finished(&self) -> CutoverStep {
        let mut obstacles = if self.request.force { Vec::new() } else { self.late_records() };
        obstacles.extend(self.open_findings());
        CutoverStep {
            stage: if obstacles.is_empty() { Stage::Done } else { Stage::Blocked },
            obstacles,
            ..CutoverStep::default()
        }
    }

    /// Returns the partitions that are not cut over yet.
    fn remaining(&self) -> impl Iterator<Item = &Partition> {
        self.facts.partitions.iter().filter(|at| !self.is_cut_over(&at.topic))
    }

    /// Returns the topics that are not cut over yet and have a partition that satisfies `has`.
    fn remaining_topics(&self, has: impl Fn(&Partition) -> bool) -> BTreeSet<String> {
        self.remaining().filter(|at| has(at)).map(|at| at.topic.clone()).collect()
    }

    /// Returns the groups that have an offset in this state in a topic that is not cut over yet.
    fn groups(&self, state: GroupState) -> impl Iterator<Item = &Group> {
        self.facts.groups.iter().filter(move |group| self.has_state(group, state))
    }

    fn has_state(&self, group: &Group, state: GroupState) -> bool {
        group
            .offsets
            .iter()
            .any(|offset| offset.state() == state && !self.is_cut_over(&offset.topic))
    }

    /// Returns the groups whose offsets are translated, and may still change on the source.
    fn consuming_groups(&self) -> impl Iterator<Item = &Group> {
        let states = [GroupState::Translated, GroupState::Outdated, GroupState::Untranslatable];
        states.into_iter().flat_map(|state| self.groups(state)).filter(|group| group.is_consuming)
    }

    fn is_cut_over(&self, topic: &str) -> bool {
        self.holds.get(topic) == Some(&TopicHold::CutOver)
    }

    /// Returns the last copied offsets of these topics, and the accepted findings, for the audit
    /// log.
    pub(super) fn audit_notes(&self, topics: &BTreeSet<String>) -> Vec<String> {
        let partitions = self.facts.partitions.iter().filter(|at| topics.contains(&at.topic));
        let offsets = partitions.map(|at| {
            format!("{}/{} at {}", at.topic, at.partition, at.copied_offset.unwrap_or(0))
        });
        let accepted = self
            .facts
            .findings
            .iter()
            .map(|finding| format!("accepted {}", finding.name.escape_debug()));
        self.request
            .force
            .then(|| "forced".to_owned())
            .into_iter()
            .chain(offsets)
            .chain(accepted)
            .collect()
    }
}

/// Returns the number of source offsets that are known not to be copied.
fn lag(at: &Partition) -> i64 {
    at.end_offset.map_or(0, |end| (end - at.copied_offset.unwrap_or(0)).max(0))
}
