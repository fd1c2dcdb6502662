//! Draws random PostgreSQL tasks and histories, and checks invariants with an independent reader
//! (docs/development/explore.md).

mod audit;
mod changelog;
mod check;
mod comparisons;
mod documents;
mod files;
mod history;
mod names;
mod restrictions;
mod run;
mod sabotage;
mod script;
mod selection;
mod servers;
mod settings;
mod shrink;
mod source;
mod task;
mod topic;

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Result;

pub use self::documents::unexplored_keys;
use self::files::Installation;
use self::run::Run;
use self::sabotage::Saboteur;
pub use self::script::Script;
use self::script::Verb;
use self::servers::SharedServers;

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
    /// `tidewire run` delivers no value that its files hid when it last read them.
    #[strum(to_string = "8: no value appears that the files hide")]
    HiddenByFiles,
    /// Once the servers are up, the tasks deliver what the files say, and each change once.
    #[strum(to_string = "9: the tasks come to equal the files")]
    EqualToFiles,
    /// In a changelog, each record continues the previous one of its key, unless the table has a
    /// warning.
    #[strum(to_string = "10: a changelog is valid, or its table has a warning")]
    ValidChangelog,
    /// Under `format.lsn: rising`, the highest version of a key is its last record.
    #[strum(to_string = "11: the highest version of a key is its last record")]
    RisingVersion,
    /// Tables whose names collide have distinct topics, which never change.
    #[strum(to_string = "12: a table keeps a topic of its own")]
    OwnTopic,
    /// Outside a first snapshot or a reported gap, each committed change has exactly one record or
    /// dead letter.
    #[strum(to_string = "13: each committed change has one record")]
    OneRecord,
    /// Applying the shortest document of a task changes nothing.
    #[strum(to_string = "14: the shortest document defines the same task")]
    SameTask,
    /// A comparison finds no difference without a known cause in a topic that nobody has altered.
    #[strum(to_string = "15: no difference is unexplained")]
    Explained,
    /// A task that is failed or degraded lists a problem.
    #[strum(to_string = "16: an unhealthy task has a problem")]
    HasProblem,
    /// No record has a row or value that the document hid when the table got its name or type.
    #[strum(to_string = "17: DDL reveals no hidden row or value")]
    StaysHidden,
    /// A table that is built under an excluded name and then replaces a delivered one is delivered
    /// without an alarm.
    #[strum(to_string = "18: a table that replaces a delivered one is delivered")]
    Replaced,
    /// No topic that a task has created is compacted only because that is the brokers' default.
    #[strum(to_string = "19: no topic inherits compaction")]
    OwnCleanupPolicy,
    /// Each act of a saboteur is a problem within the time that the manual states.
    #[strum(to_string = "20: sabotage is a problem in time")]
    Noticed,
    /// The commands of that problem end it.
    #[strum(to_string = "21: the remedy of sabotage works")]
    Remedied,
    /// `task topics` and `task groups` of a copy agree with the reader.
    #[strum(to_string = "22: the lists of topics and groups are true")]
    TrueViews,
    /// No statement of the application fails because of the task's filters.
    #[strum(to_string = "23: no filter fails a statement")]
    Unnoticed,
    /// An edit that masks a column which no table has is refused.
    #[strum(to_string = "24: a misspelt mask is refused")]
    MisspeltMask,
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
    servers: SharedServers,
    matched_tables: AtomicUsize,
}

impl Explorer {
    /// Prepares for runs of `binary`.
    #[must_use]
    pub fn start(binary: PathBuf) -> Self {
        tidewire_testbed::admission::Fixture::Heavy.declare();
        Self { binary, servers: SharedServers::default(), matched_tables: AtomicUsize::new(0) }
    }

    /// The number of tables that a scheduled comparison has found to match at the end of their
    /// runs.
    #[must_use]
    pub fn matched_tables(&self) -> usize {
        self.matched_tables.load(Ordering::Relaxed)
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
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let name = format!("explore{:05}", NEXT.fetch_add(1, Ordering::Relaxed));
        let servers = self.servers.for_script(script);
        let mut steps = script.steps.iter().inspect(|&step| done.steps.push(step.clone()));
        let result = if script.has(Verb::Install) {
            let mut installation = Installation::create(&self.binary, servers.kafka, &name)?;
            steps.try_for_each(|step| installation.step(step))
        } else if script.has(Verb::Sabotage) {
            let mut saboteur = Saboteur::start(&self.binary, servers, &name, script)?;
            steps.try_for_each(|step| saboteur.step(step))
        } else {
            let mut run = Run::start(&self.binary, servers, name.clone(), script)?;
            steps.try_for_each(|step| run.step(step)).and_then(|()| {
                self.matched_tables.fetch_add(run.wait_for_comparisons()?, Ordering::Relaxed);
                Ok(())
            })
        };
        let removed = servers.remove(&name);
        result.and(removed)
    }
}
