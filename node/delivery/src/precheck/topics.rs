//! Checks target topics for other writers, conflicting settings and unavailable partitions.

use std::collections::BTreeSet;

use tidewire_shared::documents::spec::NamePattern;
use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::{Remedy, counted};

use super::{PrecheckFinding, combined, lines, listed};
use crate::facts::{OtherTask, PartitionHealth};

/// The remedy if another task writes to the same topics. It does not suggest deleting the other
/// task, which would lose the changes that it has not delivered.
pub const RENAME_REMEDY: &str = "if this is that task under a new name, keep its position with \
    `tidewire task rename OLD_NAME <task>`";

/// Returns an overridable failure if there are any collisions.
pub fn collision_finding(problems: &[String], remedy: impl Into<Remedy>) -> PrecheckFinding {
    if problems.is_empty() {
        return PrecheckFinding::pass("no other task writes to these topics");
    }
    PrecheckFinding::fail(
        lines(problems),
        "consumers would see records from different sources in one topic",
        remedy,
    )
    .overridable()
}

/// Describes each other task that writes to `topics` in the cluster identified by `names`.
pub fn writers<'a>(
    other_tasks: &[OtherTask],
    names: impl Iterator<Item = &'a String>,
    topics: impl Iterator<Item = &'a str>,
) -> Vec<String> {
    // Clusters match if they share an ID or a configured or advertised broker address.
    let names: BTreeSet<String> = names.map(|name| name.to_ascii_lowercase()).collect();
    let topics: BTreeSet<&str> = topics.collect();
    let same_cluster = other_tasks.iter().filter(|other| {
        let mut aliases = other.brokers.iter().chain(&other.clusters.target);
        aliases.any(|name| names.contains(&name.to_ascii_lowercase()))
    });
    let shared = same_cluster.map(|other| (other, shared_topics(&topics, other)));
    shared
        .filter(|(_, shared)| !shared.is_empty())
        .map(|(other, shared)| {
            format!("task {} writes to {} too", other.task, listed(&shared, ", "))
        })
        .collect()
}

/// Returns the task's topics that the other task also writes to.
fn shared_topics(ours: &BTreeSet<&str>, other_task: &OtherTask) -> Vec<String> {
    let (globs, exact): (Vec<&String>, Vec<&String>) =
        other_task.topics.iter().partition(|topic| NamePattern::is_topic_pattern(topic));
    let exact: BTreeSet<&str> = exact.into_iter().map(String::as_str).collect();
    let globs: Vec<_> = globs.into_iter().map(|glob| NamePattern::parse_topic(glob)).collect();
    // A pattern that fails to evaluate counts as no match. That error stops the other task, and
    // must not stop the task that is being checked.
    let shared = ours.iter().filter(|topic| {
        exact.contains(*topic) || globs.iter().any(|pattern| pattern.matches(topic) == Ok(true))
    });
    shared.map(|topic| (*topic).to_owned()).collect()
}

/// Explains why writes to a topic would block, given its `min.insync.replicas` and replication
/// factor.
pub fn blocked_reason(health: &PartitionHealth, needed: u32, replicas: u32) -> Option<String> {
    let PartitionHealth { topic, leaderless, least_in_sync } = health;
    if !leaderless.is_empty() {
        let which: Vec<_> = leaderless.iter().map(ToString::to_string).collect();
        let plural = if which.len() == 1 { "" } else { "s" };
        return Some(format!("{topic}: no leader for partition{plural} {}", listed(&which, ", ")));
    }
    let least = least_in_sync.filter(|least| *least < needed && needed <= replicas)?;
    Some(format!(
        "{topic}: {} in sync, but min.insync.replicas is {needed}",
        counted(least, "replica")
    ))
}

/// Returns the failure for topics whose writes would block.
pub fn unwritable(problems: &[String], brokers: &[String]) -> PrecheckFinding {
    let options = ["--unavailable-partitions", "--under-min-isr-partitions"];
    PrecheckFinding::fail(
        lines(problems),
        "writes would block until enough brokers are available",
        start_brokers(brokers, &options),
    )
    .overridable()
}

/// Tells how to find and start the brokers of the partitions that each of `options` selects.
pub fn start_brokers(brokers: &[String], options: &[&str]) -> Remedy {
    let commands =
        options.iter().map(|option| topics_command(brokers, &format!("--describe {option}")));
    Remedy::from("list the affected partitions")
        .commands(commands)
        .then("start the brokers that hold their replicas")
}

/// A configuration problem and its remedy.
#[derive(Debug)]
pub struct SettingProblem {
    /// Whether the problem is a failure, and not a warning.
    pub fails: bool,
    /// Whether the user may override the problem.
    pub overridable: bool,
    /// What was observed.
    pub what: String,
    /// How to resolve the problem.
    pub remedy: Remedy,
}

impl SettingProblem {
    /// Returns a warning.
    pub fn warn(what: String, remedy: impl Into<Remedy>) -> Self {
        Self { fails: false, overridable: true, what, remedy: remedy.into() }
    }

    /// Returns a failure that cannot be overridden.
    pub fn fail(what: String, remedy: impl Into<Remedy>) -> Self {
        Self { fails: true, overridable: false, what, remedy: remedy.into() }
    }

    /// Returns a failure that the user may override.
    pub fn overridable(what: String, remedy: impl Into<Remedy>) -> Self {
        Self { fails: true, overridable: true, what, remedy: remedy.into() }
    }

    /// Combines problems into one finding with the severity of the worst.
    pub fn finding(problems: Vec<Self>, failure: &str, warning: &str) -> PrecheckFinding {
        let fails = problems.iter().any(|problem| problem.fails);
        let overridable = problems.iter().all(|problem| problem.overridable);
        let (found, remedies): (Vec<_>, Vec<_>) =
            problems.into_iter().map(|problem| (problem.what, problem.remedy)).unzip();
        let found = lines(&found);
        let remedy = combined(&remedies);
        if fails {
            PrecheckFinding { overridable, ..PrecheckFinding::fail(found, failure, remedy) }
        } else {
            PrecheckFinding::warn(found, warning, remedy)
        }
    }
}

/// Returns a `kafka-topics.sh` command.
pub fn topics_command(brokers: &[String], arguments: &str) -> String {
    format!("kafka-topics.sh --bootstrap-server {} {arguments}", brokers.join(","))
}

/// Returns the step that changes a setting of a topic. `setting` has the form `name=value`.
pub fn alter_config(brokers: &[String], topic: &str, setting: &str) -> Remedy {
    let command = alter_config_command(brokers, topic, &shell_word(setting));
    Remedy::run("change the topic's setting", command)
}

/// Returns the command that changes settings of a topic. `setting` must be a shell word.
pub fn alter_config_command(brokers: &[String], topic: &str, setting: &str) -> String {
    format!(
        "kafka-configs.sh --bootstrap-server {} --alter --entity-type topics --entity-name {topic} \
         --add-config {setting}",
        brokers.join(",")
    )
}
