//! Damages the topics of a task that compares them weekly, and checks that each act soon becomes a
//! problem whose commands work.

mod victim;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use rand::prelude::*;
use serde_json::Value;
use strum::VariantArray as _;
use tidewire_testbed::cluster::ClusterOptions;
use tidewire_testbed::fault_points::FaultPoints;
use tidewire_testbed::wait::{self, TIMEOUT};

use self::victim::{OBJECTS, Victim};
use super::Invariant;
use super::script::{Script, Step, Verb};
use super::servers::RunServers;
use crate::cluster::TestCluster;
use crate::{commands, items};

/// The time within which the manual promises a problem after damage in the target.
const TARGET_DEADLINE: Duration = Duration::from_secs(120);
/// The same for changes that the task has not delivered.
const SOURCE_DEADLINE: Duration = Duration::from_secs(240);
const SHORT_TIMERS: &str =
    "short_intervals,target_log_poll=3s,statistics_poll=3s,comparison_retry=2s";
/// How long a new owner takes to read the source's statistics once.
const FIRST_POLL_TIME: Duration = Duration::from_secs(10);
/// The time after an act at which its signal is likely to be on its way.
const SIGNAL_TIME: Duration = Duration::from_secs(5);

/// What happens to the task around an act on its target.
#[derive(Clone, Copy, Default, strum::Display, strum::EnumString, strum::VariantArray)]
#[strum(serialize_all = "kebab-case")]
enum Occasion {
    #[default]
    WhileRunning,
    /// All nodes and the coordinator are stopped, as `run` is.
    DuringStop,
    DuringKill,
    DuringPause,
    BeforeMove,
    BeforeKill,
}

pub(super) fn draw(random: &mut StdRng) -> Script {
    let mut script = Script::default();
    let mut acts = vec![Verb::Purge, Verb::Overwrite, Verb::Add];
    let (route, choices): (_, &[&[&str]]) = if random.random() {
        acts.push(Verb::DropChanges);
        (
            "postgres",
            &[
                &[
                    "format.type: debezium_json",
                    "format.type: dts_avro",
                    "format.type: canal_json",
                    "format.type: shareplex_json",
                ],
                &["target.createTopics.partitions: 1", "target.createTopics.partitions: 3"],
                &["dataPath: batch", "dataPath: librdkafka"],
            ],
        )
    } else {
        ("kafka", &[&["shards: 1", "shards: 3"], &["dataPath: batch", "dataPath: librdkafka"]])
    };
    for lines in choices {
        script.push(Verb::Set, None, lines.choose(random).unwrap());
    }
    if random.random() {
        script.push(Verb::Sample, None, "");
    }

    script.push(Verb::Sabotage, None, route);
    acts.shuffle(random);
    for (act, object) in acts.into_iter().zip(OBJECTS) {
        let other = [Verb::Insert, Verb::Insert, Verb::Kill].choose(random).unwrap();
        script.push(*other, None, "");
        let occasion = Occasion::VARIANTS.choose(random).filter(|_| act != Verb::DropChanges);
        script.push(act, None, &format!("{object} {}", occasion.copied().unwrap_or_default()));
    }
    script.push(Verb::Insert, None, "");
    script.push(Verb::Check, None, "");
    script
}

pub(super) struct Saboteur<'e> {
    cluster: TestCluster,
    task: String,
    victim: Victim<'e>,
    /// The tables or source topics whose targets have been damaged.
    damaged: BTreeSet<String>,
}

impl<'e> Saboteur<'e> {
    pub(super) fn start(
        binary: &Path,
        servers: RunServers<'e>,
        run: &str,
        script: &Script,
    ) -> Result<Self> {
        let arguments = |verb: Verb| {
            let steps = script.steps.iter().filter(move |step| step.verb == verb);
            steps.map(|step| step.argument.as_str())
        };
        let flags = [
            (!script.has(Verb::ReleaseTimers)).then_some(SHORT_TIMERS),
            script.has(Verb::Sample).then_some("few_compared_records"),
        ];
        let cluster = TestCluster::with(ClusterOptions {
            binary: Some(binary.to_owned()),
            env: vec![FaultPoints::flags(
                &flags.into_iter().flatten().collect::<Vec<_>>().join(","),
            )],
            ..ClusterOptions::of(1, 2)
        })?;

        let task = format!("{run}a");
        let route = arguments(Verb::Sabotage).next().unwrap_or_default();
        let (victim, document) = Victim::create(route, servers, &task)?;
        cluster.apply_and_start(
            arguments(Verb::Set).fold(document, |document, line| document.with(line)),
        )?;
        Ok(Self { cluster, task, victim, damaged: BTreeSet::new() })
    }

    pub(super) fn step(&mut self, Step { verb, argument, .. }: &Step) -> Result<()> {
        match verb {
            Verb::Set | Verb::ReleaseTimers | Verb::Sample => {}
            Verb::Check => {
                let checked = self.victim.check_views(&self.cluster);
                checked
                    .map_err(|error| self.broken(Invariant::TrueViews, &format!("{error:#}")))?;
            }
            Verb::Sabotage => {
                // A snapshot that saw the rows would repeat them, and a purge could then lose none.
                self.cluster.wait(&self.task, "caught-up", TIMEOUT)?;
                self.write(&OBJECTS.collect::<Vec<_>>())?;
            }
            Verb::Insert => self.write(&OBJECTS.collect::<Vec<_>>())?,
            Verb::Kill => self.without_nodes(TestCluster::kill, |_| Ok(()))?,
            Verb::Purge | Verb::Overwrite | Verb::Add | Verb::DropChanges => {
                let (object, occasion) = argument.split_once(' ').unwrap_or((argument, ""));
                let object = object.parse().context("the number of a table or topic")?;
                let occasion =
                    if occasion.is_empty() { Occasion::default() } else { occasion.parse()? };
                self.damage(*verb, object, occasion)?;
                self.cluster.wait(&self.task, "caught-up", TIMEOUT)?;
            }
            _ => bail!("{verb} is no step of a saboteur"),
        }
        self.problems().map(drop)
    }

    fn write(&mut self, objects: &[u32]) -> Result<()> {
        objects.iter().try_for_each(|object| self.victim.write(*object))?;
        self.cluster.wait(&self.task, "caught-up", TIMEOUT)
    }

    /// Ends all nodes, does something meanwhile, and starts them again.
    fn without_nodes(
        &mut self,
        end: fn(&TestCluster, &str) -> Result<()>,
        meanwhile: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let nodes: Vec<_> = self.cluster.nodes().iter().map(|node| node.name.clone()).collect();
        nodes.iter().try_for_each(|node| end(&self.cluster, node))?;
        meanwhile(self)?;
        nodes.iter().try_for_each(|node| self.cluster.restart(node))?;
        self.cluster.wait(&self.task, "caught-up", TIMEOUT)
    }

    /// Does `act` on an `occasion`, after which the task runs again.
    fn on(
        &mut self,
        occasion: Occasion,
        act: impl FnOnce(&Victim<'_>) -> Result<()>,
    ) -> Result<()> {
        match occasion {
            Occasion::WhileRunning => act(&self.victim),
            Occasion::DuringStop => self.without_nodes(TestCluster::stop, |saboteur| {
                let coordinator = saboteur.cluster.coordinators()[0].name.clone();
                saboteur.cluster.stop(&coordinator)?;
                act(&saboteur.victim)?;
                saboteur.cluster.restart(&coordinator)
            }),
            Occasion::DuringKill => {
                self.without_nodes(TestCluster::kill, |saboteur| act(&saboteur.victim))
            }
            Occasion::DuringPause => {
                self.cluster.cli_ok(&["task", "pause", &self.task, "--wait"])?;
                act(&self.victim)?;
                self.cluster.cli_ok(&["task", "resume", &self.task, "--wait"]).map(drop)
            }
            Occasion::BeforeMove => {
                let owner = self.cluster.owner(&self.task)?.name;
                act(&self.victim)?;
                self.cluster.stop(&owner)?;
                self.cluster.restart(&owner)
            }
            Occasion::BeforeKill => {
                act(&self.victim)?;
                thread::sleep(SIGNAL_TIME);
                self.without_nodes(TestCluster::kill, |_| Ok(()))
            }
        }
    }

    fn damage(&mut self, act: Verb, object: u32, occasion: Occasion) -> Result<()> {
        let name = self.victim.name(object);
        self.damaged.insert(name.clone());
        let mut deadline = TARGET_DEADLINE;
        match act {
            Verb::Purge => self.on(occasion, |victim| victim.purge(object))?,
            Verb::Overwrite => self.on(occasion, |victim| victim.overwrite(object))?,
            Verb::Add => self.on(occasion, |victim| victim.add(object))?,
            _ => {
                deadline = SOURCE_DEADLINE;
                thread::sleep(FIRST_POLL_TIME);
                let points = Arc::clone(&self.cluster.points);
                let mut written = Ok(());
                points.while_set("decoded_changes", "drop", || written = self.write(&[object]))?;
                written?;
            }
        }

        let find = || -> Result<Option<Value>> {
            Ok(self
                .problems()?
                .into_iter()
                .find(|problem| names(problem).any(|other| other == name)))
        };
        let problem = wait::within(deadline, "the task has a problem", find).map_err(|error| {
            self.broken(Invariant::Noticed, &format!("{act} of {name}: {error:#}"))
        })?;
        self.remedy(&problem)
            .and_then(|()| {
                wait::until("the problem ends", || Ok::<_, anyhow::Error>(find()?.is_none()))
            })
            .map_err(|error| {
                self.broken(Invariant::Remedied, &format!("{act} of {name}: {error:#}"))
            })
    }

    /// Runs the commands that correct the topic. Nothing removes an extra record from a copy, so
    /// that difference is dismissed.
    fn remedy(&self, problem: &Value) -> Result<()> {
        let mut commands = commands(problem);
        let is_correction = |command: &&str| {
            [" --repair", " pause ", " rewind ", " resume "]
                .iter()
                .any(|word| command.contains(word))
        };
        if commands.iter().any(is_correction) {
            commands.retain(is_correction);
        } else {
            commands.retain(|command| command.contains(" dismiss "));
        }
        ensure!(!commands.is_empty(), "no command in {problem}");
        for command in commands {
            self.cluster.cli_ok(&command.split(' ').skip(1).collect::<Vec<_>>())?;
        }
        Ok(())
    }

    /// Returns the problems that follow from verdicts. Fails if one is about an undamaged topic.
    fn problems(&self) -> Result<Vec<Value>> {
        let status = self.cluster.task(&self.task)?;
        let is_verdict = |problem: &&Value| {
            ["differs", "unexplained", "unknown"].iter().any(|cause| problem["cause"] == *cause)
        };
        let problems: Vec<_> = items(&status["problems"]).filter(is_verdict).cloned().collect();
        match problems
            .iter()
            .find(|problem| names(problem).any(|name| !self.damaged.contains(name)))
        {
            Some(problem) => Err(Invariant::Explained.broken(problem)),
            None => Ok(problems),
        }
    }

    fn broken(&self, invariant: Invariant, evidence: &str) -> anyhow::Error {
        let status = self.cluster.task(&self.task).unwrap_or_default();
        let tables = items(&status["tables"]).map(|table| &table["verdict"]);
        let verdicts = Value::from_iter(tables.chain([&status["verdicts"]]).cloned());
        invariant.broken(format!("{evidence}\n{verdicts}\n{}", status["problems"]))
    }
}

fn names(problem: &Value) -> impl Iterator<Item = &str> {
    items(&problem["names"]).filter_map(Value::as_str)
}
