//! The steps of a run, and their text form.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context as _, Result};

pub(super) const SIDES: [Side; 2] = [Side::A, Side::B];

/// A document and a history, one step per line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Script {
    pub(super) steps: Vec<Step>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) verb: Verb,
    /// The task and its database, unless the verb applies to the whole run.
    pub(super) side: Option<Side>,
    pub(super) argument: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub(super) enum Side {
    A,
    B,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::EnumString)]
#[strum(serialize_all = "kebab-case")]
pub(super) enum Verb {
    /// Sets a key in the documents of both tasks.
    Set,
    /// Expects the effect of a key without setting it, to show that an invariant can break.
    Assume,
    /// Puts the run's databases on the newest PostgreSQL that the tests have.
    NewestPostgres,
    /// Puts the run's topics on a broker with `log.cleanup.policy=compact`.
    CompactingBrokers,
    /// Makes the database imitate PolarDB: its snapshots list no transactions, and new tables have
    /// a row ID.
    Polardb,
    /// Runs statements in one transaction. They may fail, for example if their table is gone.
    Sql,
    /// Runs statements in a second session, whose transaction stays open.
    Begin,
    Commit,
    Start,
    Pause,
    Resume,
    /// Skips the undelivered changes, and leaves the task paused.
    Rewind,
    /// Drops the slot. The task is recovered before the next check.
    DropSlot,
    /// Catches up, releases the slot and recovers the task. Nothing writes meanwhile, so nothing
    /// may be missed.
    Release,
    Repair,
    Verify,
    Snapshot,
    /// Adds a partition to a table's topic.
    GrowTopic,
    DeleteTopic,
    /// Removes the records of a table's topic, as retention does.
    Expire,
    /// Makes the broker compact a table's topic, if that has the policy.
    Compact,
    /// Sets a key of the only task's document, unless the precheck refuses that.
    Apply,
    /// Applies the task's shortest document of `tidewire/v2`.
    Shorten,
    /// Kills a node that owns a task, or `tidewire run`.
    Kill,
    /// Leaves the tasks time to notice DDL.
    Wait,
    /// Resumes the tasks and checks the invariants.
    Check,
    /// Starts `tidewire run` for the first time. Only such a script has the following steps.
    Install,
    /// Changes a document in the file: `mask`, `exclude`, `show`, `add`, `remove`, `mistype` or
    /// `correct`.
    Edit,
    /// Inserts a row into each table.
    Insert,
    Stop,
    /// Stops the process, and removes its data directory.
    LoseDirectory,
    /// Starts the process, or sends it SIGHUP if it runs.
    Load,
    /// Lets a database refuse connections, or Kafka if the step has no side.
    Down,
    Up,
    /// Starts a task of the route `postgres` or `kafka`, whose topics the script will damage. Only
    /// such a script has the following steps, each with the number of a table or topic. An act on
    /// the target can also have an occasion, such as `during-kill`.
    Sabotage,
    /// Leaves the node's polling intervals as they are in a release.
    ReleaseTimers,
    /// Makes the node compare only samples.
    Sample,
    /// Deletes the older half of the target topic's records.
    Purge,
    /// Appends an outdated record with the key of a current one.
    Overwrite,
    /// Appends a record that the source does not have.
    Add,
    /// Makes the node lose a table's changes without knowing it.
    DropChanges,
}

impl Script {
    pub(super) fn has(&self, verb: Verb) -> bool {
        self.steps.iter().any(|step| step.verb == verb)
    }

    pub(super) fn push(&mut self, verb: Verb, side: Option<Side>, argument: &str) {
        let argument = argument.split_whitespace().collect::<Vec<_>>().join(" ");
        self.steps.push(Step { verb, side, argument });
    }
}

impl fmt::Display for Script {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.steps.iter().try_for_each(|Step { verb, side, argument }| {
            let side = side.map(|side| format!("{side}: ")).unwrap_or_default();
            writeln!(out, "{}", format!("{side}{verb} {argument}").trim_end())
        })
    }
}

impl FromStr for Script {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let mut script = Self::default();
        for line in text.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#'))
        {
            let prefixed = line.split_once(": ");
            let prefixed = prefixed.and_then(|(side, rest)| Some((side.parse().ok()?, rest)));
            let (side, rest) = prefixed.map_or((None, line), |(side, rest)| (Some(side), rest));
            let (verb, argument) = rest.split_once(' ').unwrap_or((rest, ""));
            script.push(verb.parse().with_context(|| format!("no step: {line}"))?, side, argument);
        }
        Ok(script)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_script_can_be_replayed() {
        for script in (0..20).map(Script::draw) {
            assert_eq!(script.to_string().parse::<Script>().unwrap(), script);
        }
    }
}
