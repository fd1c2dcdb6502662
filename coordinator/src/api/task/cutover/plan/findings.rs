//! What prevents a cutover, and what clients may lose or read twice after it.

use std::collections::BTreeSet;

use tidewire_coordinator_core::TopicResult;
use tidewire_coordinator_core::leader::cutover_remedies::MOVED_GROUPS;
use tidewire_proto::cutover::v1::{CutOverTaskRequest, Finding, Group, GroupState, Partition};
use tidewire_proto::node::v1::CutoverFacts;
use tidewire_proto::task::v1 as wire;
use tidewire_shared::documents::spec::glob_matches;
use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::status::topic_hold::late_records_remedy;
use tidewire_shared::{Fault, FaultKind, Remedy, TaskName, TopicHold, counted};

use super::{CutoverSituation, lag};

const STOP_ON_TARGET: &str = "stop its consumers on the target until the cutover is complete";

impl CutoverSituation<'_> {
    pub(super) fn obstacles(&self) -> Vec<Fault> {
        if let Some(fault) = parsed(self.facts.source_fault.as_ref()) {
            let remedy = "make the source reachable, or, if it is lost, add --force to stop at the \
                 last copied offsets";
            return vec![fault.remedy(remedy)];
        }
        let mut obstacles = self.topic_obstacles();
        obstacles.extend(self.group_obstacles());
        obstacles.extend(self.open_findings());
        obstacles
    }

    /// Returns an error for each finding that is not accepted.
    pub(super) fn open_findings(&self) -> impl Iterator<Item = Fault> {
        self.facts.findings.iter().filter(|finding| !finding.is_accepted).filter_map(|finding| {
            let fault = parsed(finding.fault.as_ref())?;
            let remedy = fault
                .remedy
                .clone()
                .or(format!("accept this with --accept {}", shell_word(&finding.name)));
            Some(fault.remedy(remedy))
        })
    }

    /// Returns the first obstacle of each topic.
    fn topic_obstacles(&self) -> Vec<Fault> {
        let mut named = BTreeSet::new();
        let mut obstacles = Vec::new();
        for partition in self.remaining() {
            if let Some(fault) = self.partition_obstacle(partition)
                && named.insert(&partition.topic)
            {
                obstacles.push(fault);
            }
        }
        obstacles
    }

    pub(super) fn partition_obstacle(&self, partition: &Partition) -> Option<Fault> {
        let blocked = self
            .problems
            .iter()
            .find(|problem| problem.blocked && problem.topic == partition.topic);
        if let Some(problem) = blocked {
            return Some(problem.fault.clone());
        }

        let (message, remedy) = if partition.has_producer {
            ("is still being written to, or has an open transaction", "stop its producers".into())
        } else if partition.end_offset.is_none() || partition.end_offset < partition.copied_offset {
            (
                "was deleted, recreated or truncated after it was copied",
                "exclude it from the task, or add --force".into(),
            )
        } else if lag(partition) == 0 {
            return None;
        } else if self.holds.get(&partition.topic) == Some(&TopicHold::Paused) {
            (
                "is paused and not completely copied",
                resume_topic("resume the topic", &partition.topic),
            )
        } else if !self.is_running {
            (
                "is not completely copied, and the task is not running",
                Remedy::run("resume the task", "tidewire task resume <task>"),
            )
        } else {
            return None;
        };
        Some(topic_fault(&partition.topic, message).remedy(remedy))
    }

    /// Returns the obstacles of a group that uses both clusters.
    pub(super) fn conflicts_of(&self, group: &Group) -> Vec<Fault> {
        let mut conflicts = Vec::new();
        if group.is_active_on_target && self.has_state(group, GroupState::Outdated) {
            let message = "has members on the target, so its offsets cannot be written";
            conflicts.push(group_fault(group, message, STOP_ON_TARGET.into()));
        }
        if group.is_consuming && self.has_state(group, GroupState::Moved) {
            let message = "consumes from the source, but has committed offsets on the target";
            conflicts.push(group_fault(group, message, self.delete_on_target(group)));
        }
        conflicts
    }

    fn group_obstacles(&self) -> Vec<Fault> {
        let obstacles: Vec<_> =
            self.facts.groups.iter().flat_map(|group| self.conflicts_of(group)).collect();
        if !obstacles.is_empty() {
            return obstacles;
        }

        match parsed(self.facts.group_fault.as_ref()) {
            Some(fault) if fault.kind == FaultKind::TargetState => {
                vec![fault.remedy(STOP_ON_TARGET)]
            }
            fault => Vec::from_iter(fault),
        }
    }

    /// Returns the step that deletes the offsets that a group has committed on the target.
    fn delete_on_target(&self, group: &Group) -> Remedy {
        let moved = self.facts.partitions.iter().filter(|partition| {
            group.offsets.iter().any(|offset| {
                offset.topic == partition.topic && offset.state() == GroupState::Moved
            })
        });
        let topics: BTreeSet<_> =
            moved.map(|partition| format!("--topic {}", partition.target_topic)).collect();
        let command = format!(
            "kafka-{}-groups.sh --bootstrap-server {} --delete-offsets --group {} {}",
            if group.is_share { "share" } else { "consumer" },
            self.target_brokers.join(","),
            shell_word(&group.name),
            topics.into_iter().collect::<Vec<_>>().join(" ")
        );
        Remedy::run("if the group has not moved to the target yet, delete those offsets", command)
    }

    /// Returns an error for each topic whose source has grown since it was cut over.
    pub(super) fn late_records(&self) -> Vec<Fault> {
        let behind = self.facts.partitions.iter().filter(|at| lag(at) > 0);
        let topics: BTreeSet<_> = behind.map(|partition| partition.topic.as_str()).collect();
        topics.into_iter().map(|topic| self.late_records_fault(topic)).collect()
    }

    pub(super) fn late_records_fault(&self, topic: &str) -> Fault {
        topic_fault(topic, "has records that its cutover did not copy")
            .remedy(self.remedies.complete(&late_records_remedy(topic)))
    }

    /// Returns what clients may lose or read twice.
    pub(in crate::api::task::cutover) fn warnings(&self) -> Vec<String> {
        let partitions = &self.facts.partitions;
        let is_forced = self.request.force;
        let ended = || partitions.iter().filter(|at| is_forced || self.is_cut_over(&at.topic));

        let mut warnings = Vec::new();
        if self.facts.source_fault.is_some() && ended().next().is_some() {
            warnings.push("the source is unreachable: records from the copied offsets on are not in the target".to_owned());
        }
        warnings.extend(ended().filter(|at| lag(at) > 0).map(|at| {
            format!(
                "{}/{} has {} that the task has not copied",
                at.topic,
                at.partition,
                counted(lag(at), "offset")
            )
        }));

        let problems = self.problems.iter().filter(|problem| {
            !problem.blocked && partitions.iter().any(|partition| partition.topic == problem.topic)
        });
        let problems = problems.map(|problem| problem.fault.to_string());
        warnings
            .extend(problems.chain(self.facts.warnings.iter().cloned()).collect::<BTreeSet<_>>());

        let accepted = self.facts.findings.iter().filter(|finding| finding.is_accepted);
        warnings.extend(
            accepted
                .filter_map(|finding| parsed(finding.fault.as_ref()))
                .map(|fault| fault.to_string()),
        );
        if is_forced && let Some(fault) = parsed(self.facts.group_fault.as_ref()) {
            warnings.push(fault.to_string());
        }
        warnings.extend(self.group_warnings());

        if self.remaining().next().is_none() {
            return warnings;
        }
        // The fix for late records accepts moved groups, whether or not there are any.
        let unused = self.request.accept.iter().filter(|name| {
            *name != MOVED_GROUPS
                && !self.facts.findings.iter().any(|finding| glob_matches(name, &finding.name))
        });
        warnings.extend(unused.map(|name| {
            format!(
                "--accept {} matches no finding; their names have the form KIND:GROUP",
                shell_word(name)
            )
        }));
        warnings
    }

    fn group_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let mut warn = |groups: &mut dyn Iterator<Item = &Group>, text: &str| {
            warnings.extend(groups.map(|group| format!("consumer group {} {text}", group.name)));
        };

        warn(
            &mut self.groups(GroupState::Moved),
            "keeps the offsets that it has committed on the target",
        );

        if self.request.force {
            warn(
                &mut self.groups(GroupState::Outdated),
                "may read again what it consumed since its last translation",
            );
        } else if self.request.dry_run {
            let consuming: BTreeSet<_> = self.consuming_groups().map(|group| &group.name).collect();
            let mut consuming =
                self.facts.groups.iter().filter(|group| consuming.contains(&group.name));
            warn(
                &mut consuming,
                "is still consuming from the source; the cutover waits until it finishes or stops",
            );
        }

        warnings
    }
}

fn group_fault(group: &Group, message: &str, remedy: Remedy) -> Fault {
    Fault::new(FaultKind::TargetState, format!("consumer group {}", group.name), message)
        .remedy(remedy)
}

/// Adds the `differences` of the inspected topics to `facts`. Extra records are only a warning,
/// because they are usually those of a producer that has moved early.
pub(in crate::api::task::cutover) fn add_differences<'a>(
    facts: &mut CutoverFacts,
    differences: impl Iterator<Item = (&'a String, &'a TopicResult)>,
) {
    let topics: BTreeSet<_> = facts.partitions.iter().map(|partition| &partition.topic).collect();
    for (topic, result) in differences.filter(|(topic, _)| topics.contains(topic)) {
        let message = format!("differs, because {}", result.verdict.reason);
        let fault = topic_fault(topic, &message).remedy(result.verdict.remedy.clone());
        if result.has_losses {
            let name = format!("differs:{topic}");
            facts.findings.push(Finding { name, fault: Some(fault.into()), ..Finding::default() });
        } else {
            facts.warnings.push(fault.to_string());
        }
    }
}

/// Marks the findings that the request accepts, and puts the task's name into their commands.
pub(in crate::api::task::cutover) fn prepare_findings(
    findings: &mut [Finding],
    request: &CutOverTaskRequest,
    task: &TaskName,
) {
    for finding in findings {
        finding.is_accepted = request.force
            || request.accept.iter().any(|pattern| glob_matches(pattern, &finding.name));
        finding.fault = parsed(finding.fault.as_ref()).map(|fault| fault.of_task(task).into());
    }
}

/// Sets the detail of each group whose offsets cannot be translated to the message of its first
/// finding.
pub(in crate::api::task::cutover) fn explain(
    mut groups: Vec<Group>,
    findings: &[Finding],
) -> Vec<Group> {
    for group in groups.iter_mut().filter(|group| group.state() == GroupState::Untranslatable) {
        let finding = findings.iter().find(|finding| {
            finding.name.split_once(':').is_some_and(|(_, name)| name == group.name)
        });
        group.detail = finding
            .and_then(|finding| parsed(finding.fault.as_ref()))
            .map(|fault| fault.to_string())
            .unwrap_or_default();
    }
    groups
}

pub(super) fn parsed(fault: Option<&wire::Fault>) -> Option<Fault> {
    fault.map(|fault| {
        Fault::try_from(fault.clone())
            .unwrap_or_else(|error| Fault::new(FaultKind::Internal, "the node's error", error))
    })
}

pub(super) fn resume_topic(text: &str, topic: &str) -> Remedy {
    Remedy::run(text, format!("tidewire task resume <task> --topic {topic}"))
}

fn topic_fault(topic: &str, message: &str) -> Fault {
    Fault::new(FaultKind::SourceState, format!("source topic {topic}"), message)
}
