//! Draws random PostgreSQL tasks and histories, and checks invariants with an independent reader
//! (docs/development/explore.md).

mod check;
mod documents;
mod history;
mod run;
mod script;
mod selection;
mod settings;
mod shrink;
mod source;
mod topic;

use std::fmt;
use std::path::PathBuf;

use anyhow::Result;

pub use self::documents::unexplored_keys;
use self::run::Run;
pub use self::script::Script;
use crate::servers::Broker;

/// What must hold in every run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display)]
pub enum Invariant {
    /// Each topic, folded by partition and key, equals its tables unless they have a warning.
    #[strum(to_string = "1: a topic equals its tables, or they have a warning")]
    Equal,
    /// No masked or excluded value occurs in a topic, a log or a reply.
    #[strum(to_string = "2: hidden values stay hidden")]
    Hidden,
    /// A repair deletes no key that is alive in a table of the topic.
    #[strum(to_string = "3: a repair deletes no live key")]
    NoLiveKeyDeleted,
    /// `match` and `repaired` are said only if the reader agrees.
    #[strum(to_string = "4: verdicts are true")]
    TrueVerdict,
    /// Each outbox row becomes one event.
    #[strum(to_string = "5: each outbox row becomes one event")]
    OneEvent,
    /// The task keeps delivering a table that the history leaves alone.
    #[strum(to_string = "6: no table stops another")]
    Independent,
    /// No topic has a row that has only been in unselected tables.
    #[strum(to_string = "7: no row of an unselected table is delivered")]
    Unselected,
}

/// A broken invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant.
    pub invariant: Invariant,
    /// What the reader saw.
    pub evidence: String,
}

impl Invariant {
    fn broken(self, evidence: impl fmt::Display) -> anyhow::Error {
        Violation { invariant: self, evidence: evidence.to_string() }.into()
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "invariant {}: {}", self.invariant, self.evidence)
    }
}

impl std::error::Error for Violation {}

/// How a script ended.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// Every check passed.
    Clean,
    /// An invariant was broken by the last step of this beginning of the script.
    Broken(Violation, Script),
    /// The script could not be run to its end, and proves nothing.
    Aborted(String),
}

/// The servers that all runs share. Each run has its own cluster, databases and topics.
#[derive(Debug)]
pub struct Explorer {
    binary: PathBuf,
    kafka: Broker,
}

impl Explorer {
    /// Starts the servers for runs of `binary`.
    #[must_use]
    pub fn start(binary: PathBuf) -> Self {
        tidewire_testbed::admission::Fixture::Heavy.declare();
        Self { binary, kafka: Broker::lease() }
    }

    /// Runs a script, and then removes what it created.
    #[must_use]
    pub fn run(&self, script: &Script) -> Outcome {
        let mut done = Script::default();
        match self.try_run(script, &mut done).map_err(anyhow::Error::downcast) {
            Ok(()) => Outcome::Clean,
            Err(Ok(violation)) => Outcome::Broken(violation, done),
            Err(Err(error)) => Outcome::Aborted(format!("{error:#}")),
        }
    }

    fn try_run(&self, script: &Script, done: &mut Script) -> Result<()> {
        let mut run = Run::start(self, script)?;
        let result = script.steps.iter().try_for_each(|step| {
            done.steps.push(step.clone());
            run.step(step)
        });
        let removed = run.remove();
        result.and(removed)
    }
}
