//! Performs the steps of a script on its own cluster.

use std::collections::BTreeMap;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;
use tidewire_testbed::cluster::{CliOutput, ClusterOptions};
use tidewire_testbed::document::Document;
use tidewire_testbed::fault_points::FaultPoints;
use tidewire_testbed::reader::Reader;
use tidewire_testbed::wait;

use super::check::Past;
use super::history::MISSPELT_COLUMN;
use super::script::{SIDES, Script, Side, Step, Verb};
use super::servers::RunServers;
use super::settings::Settings;
use super::task::{SLOTS, Task};
use super::{Invariant, Violation, comparisons, source};
use crate::cluster::TestCluster;
use crate::items;
use crate::servers::{Broker, PostgresPair};

/// A pause in which a task may notice DDL. A task of a test cluster looks for it every 2.5 s.
const NOTICE_TIME: Duration = Duration::from_millis(1_500);
/// After this long, a task that has since caught up has seen a table under its name.
const SEEN_TIME: Duration = Duration::from_secs(8);
/// How long a task may take to deliver a row, or to finish a command.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a topic may differ before its table has a warning.
const WARNING_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a task with `onSlotLoss: repair` is left to itself.
const RECOVERY_TIME: Duration = Duration::from_secs(15);

pub(super) struct Run<'e> {
    name: String,
    pub(super) cluster: TestCluster,
    pub(super) kafka: &'e Broker,
    pub(super) compacts_by_default: bool,
    pub(super) settings: Settings,
    pub(super) tasks: BTreeMap<Side, Task>,
    pub(super) past: Past,
    /// Everything that commands have printed.
    pub(super) replies: String,
    /// The servers of a run that reads from a standby.
    _pair: Option<PostgresPair>,
}

impl<'e> Run<'e> {
    pub(super) fn start(
        binary: &Path,
        servers: RunServers<'e>,
        name: String,
        script: &Script,
    ) -> Result<Self> {
        let settings = Settings::of(script, &name)?;
        let pair = settings
            .reads_from_standby()
            .then(|| PostgresPair::start(servers.pair_version))
            .transpose()?;

        let mut tasks = BTreeMap::new();
        for side in SIDES {
            if script.steps.iter().any(|step| step.side == Some(side)) {
                tasks.insert(
                    side,
                    Task::create(
                        format!("{name}{side}"),
                        side,
                        &settings,
                        servers.postgres,
                        pair.as_ref(),
                    )?,
                );
            }
        }

        let nodes = 1 + usize::from(script.has(Verb::Kill));
        let binary = Some(binary.to_owned());
        let env = vec![FaultPoints::flags("short_intervals,small_backlogs,small_inputs")];
        Ok(Self {
            cluster: TestCluster::with(ClusterOptions {
                binary,
                env,
                ..ClusterOptions::of(1, nodes)
            })?,
            kafka: servers.kafka,
            compacts_by_default: servers.compacts_by_default,
            settings,
            _pair: pair,
            name,
            tasks,
            past: Past::default(),
            replies: String::new(),
        })
    }

    pub(super) fn step(&mut self, step: &Step) -> Result<()> {
        match (step.verb, step.side) {
            (Verb::Set | Verb::Assume | Verb::NewestPostgres | Verb::CompactingBrokers, _) => {}
            (Verb::Wait, _) => thread::sleep(NOTICE_TIME),
            (Verb::Check, _) => self.check()?,
            (verb, side) => {
                let side = side.with_context(|| format!("{verb} needs `a:` or `b:`"))?;
                self.step_of(side, verb, &step.argument)?;
            }
        }
        self.read_tables().map(drop)
    }

    fn step_of(&mut self, side: Side, verb: Verb, argument: &str) -> Result<()> {
        let task = self.tasks.get_mut(&side).context("no such task")?;
        let name = task.name.clone();
        if matches!(
            verb,
            Verb::Rewind | Verb::DropSlot | Verb::Release | Verb::DeleteTopic | Verb::Apply
        ) {
            self.past.audit.interrupt();
        }

        match verb {
            Verb::Polardb => source::imitate_polardb(&mut task.client)?,
            Verb::Sql => {
                // A savepoint needs a transaction block, and VACUUM must have none.
                let begin = if argument.contains("SAVEPOINT") { "BEGIN;" } else { "" };
                let result = task.client.batch_execute(&format!("{begin}{argument}"));
                task.client.batch_execute("COMMIT")?;
                source::check_statement(&self.settings, result)?;
            }
            Verb::Begin => {
                let result = task.second_session.batch_execute(&format!("BEGIN; {argument}"));
                source::check_statement(&self.settings, result)?;
            }
            Verb::Commit => task.second_session.batch_execute("COMMIT")?,
            Verb::Start => self.launch(side)?,
            _ if !task.is_started => {}
            Verb::Pause => drop(self.command(&name, "pause --wait")?),
            Verb::Resume => drop(self.command(&name, "resume --wait")?),
            Verb::Rewind => {
                task.is_rewound = true;
                self.commit()?;
                self.command(&name, "pause --wait")?;
                self.command(&name, "rewind --to now --yes")?;
            }
            Verb::DropSlot => task.drop_slot()?,
            Verb::Release => self.release(&name)?,
            Verb::Repair => self.judge(&name, "verify --repair --yes -o json")?,
            Verb::Verify => self.judge(&name, "verify --show-keys -o json")?,
            Verb::Snapshot => {
                self.command(&name, &format!("snapshot --table public.{argument}"))?;
            }
            Verb::GrowTopic | Verb::DeleteTopic | Verb::Expire => {
                self.change_topic(&name, verb, argument)?
            }
            Verb::Compact => self.compact(side, argument)?,
            Verb::Apply => self.apply(side, argument)?,
            Verb::Shorten => self.apply_shortest(&name)?,
            Verb::Kill => {
                let node =
                    self.cluster.owner(&name).unwrap_or_else(|_| self.cluster.nodes()[0].clone());
                self.cluster.kill(&node.name)?;
                self.cluster.restart(&node.name)?;
            }
            _ => bail!("{verb} needs a script that begins with `install`"),
        }
        Ok(())
    }

    fn launch(&mut self, side: Side) -> Result<()> {
        self.commit()?;
        let task = self.tasks.get_mut(&side).context("no such task")?;
        let used = "SELECT FROM pg_sequences WHERE last_value IS NOT NULL";
        let has_rows = !task.client.query(used, &[])?.is_empty();
        ensure!(!has_rows || self.settings.has_initial_snapshot(), "rows predate the task");
        if self.settings.has_stored_salt() {
            self.cluster.cli_ok(&[
                "secret",
                "set",
                "salt",
                "--file",
                &self.cluster.file("pepper"),
            ])?;
        }
        let document = Document::cdc(&task.name, &task.address, &self.kafka.bootstrap());
        let file = self.cluster.document(document.with(self.settings.lines()))?;
        let flags = "--start --wait --override topic_collision --timeout 2m";
        let arguments = ["task", "apply", "-f", &file].into_iter().chain(flags.split(' '));
        self.replies += &self.cluster.cli_ok(&arguments.collect::<Vec<_>>())?;
        task.is_started = true;
        // A task can only follow a column that it has seen.
        thread::sleep(NOTICE_TIME);
        self.read_tables()?;
        let status = self.cluster.task(&self.tasks[&side].name)?;
        let statuses = [status];
        self.confirm_restrictions(&statuses, Duration::ZERO);
        self.begin_audits(&statuses, true)
    }

    /// Both tasks have the same settings, so a run with two has no edits.
    fn apply(&mut self, side: Side, line: &str) -> Result<()> {
        if self.tasks.len() > 1 {
            return Ok(());
        }

        let edited = self.settings.with(line)?;
        let task = &self.tasks[&side];
        let document = Document::cdc(&task.name, &task.address, &self.kafka.bootstrap());
        let file = self.cluster.document(document.with(edited.lines()))?;
        self.settle()?;
        let output = self.cluster.cli(&[
            "task",
            "apply",
            "-f",
            &file,
            "--override",
            "topic_collision",
            "--timeout",
            "2m",
        ])?;
        if output.code == 0 && line.contains(MISSPELT_COLUMN) {
            return Err(Invariant::MisspeltMask.broken(output.stdout));
        }
        if output.code == 0 {
            self.settings = edited;
        }
        Ok(())
    }

    fn apply_shortest(&mut self, task: &str) -> Result<()> {
        let document = self.command(task, "get --document --short")?.stdout;
        let output = self.cluster.cli(&["apply", "-f", &self.cluster.file(&document)])?;
        if !output.stdout.contains("unchanged") {
            return Err(Invariant::SameTask.broken(format!("{document}{}", output.stderr)));
        }
        Ok(())
    }

    /// A write closes the open segments, and the cleaner then takes them without its usual lag.
    fn compact(&mut self, side: Side, table: &str) -> Result<()> {
        let topic = self.past.names.topic(&self.settings, &self.tasks[&side].name, table);
        if !self.topics()?.contains(&topic) || !self.is_compacted(&topic)? {
            return Ok(());
        }

        self.settle()?;
        self.kafka.alter_topic_config(&topic, &[("segment.ms", Some("100"))])?;
        thread::sleep(NOTICE_TIME);
        self.step_of(
            side,
            Verb::Sql,
            &format!("INSERT INTO {table} (n) SELECT generate_series(1, 6)"),
        )?;
        self.settle()?;
        self.kafka.alter_topic_config(&topic, &[("segment.ms", None)])?;
        let consumed = self.consumed_records()?.remove(&topic).unwrap_or_default();
        self.past.expired.insert(topic.clone(), consumed);

        let lag = "min.compaction.lag.ms";
        let before = self.kafka.config_overrides(&topic)?.remove(lag);
        self.kafka.alter_topic_config(
            &topic,
            &[(lag, Some("0")), ("min.cleanable.dirty.ratio", Some("0"))],
        )?;
        thread::sleep(NOTICE_TIME);
        self.kafka.alter_topic_config(&topic, &[(lag, before.as_deref())])
    }

    fn is_compacted(&self, topic: &str) -> Result<bool> {
        let policy = self.kafka.config_overrides(topic)?.remove("cleanup.policy");
        Ok(policy.map_or(self.compacts_by_default, |policy| policy.contains("compact")))
    }

    /// Skips a degraded task, which would wait until the command's timeout.
    fn release(&mut self, task: &str) -> Result<()> {
        self.settle()?;
        if self.cluster.task(task)?["health"] == "healthy" {
            self.command(task, "pause --release-slot")?;
            self.command(task, "recover --yes")?;
        }
        Ok(())
    }

    /// Does nothing where the manual says that the whole task stops.
    fn change_topic(&mut self, task: &str, verb: Verb, table: &str) -> Result<()> {
        let topic = self.past.names.topic(&self.settings, task, table);
        if !self.topics()?.contains(&topic) {
            return Ok(());
        }
        if verb == Verb::GrowTopic && self.settings.accepts_growth() {
            let partitions = self.kafka.end_offsets(&topic)?.written.len();
            self.kafka.set_partitions(&topic, u32::try_from(partitions)? + 1)?;
        }
        let can_continue = self.settings.can_repair_tables()
            && self.read_tables()?.values().flatten().all(|table| table.has_key);
        if verb == Verb::DeleteTopic && (can_continue || self.settings.accepts_new_topics()) {
            self.kafka.delete_topic(&topic)?;
            self.past.expired.remove(&topic);
        }
        if verb == Verb::Expire && !self.is_compacted(&topic)? {
            // Without a limit that can explain it, the task rightly reports the deletion as damage.
            self.kafka.alter_topic_config(&topic, &[("retention.bytes", Some("1073741824"))])?;
            let records = Reader::all(self.kafka, &[&topic])?;
            let last: BTreeMap<_, _> = records.iter().map(|it| (it.partition, it.offset)).collect();
            for (partition, offset) in last {
                self.kafka.delete_records(&topic, partition, offset + 1)?;
            }
            self.past.expired.entry(topic).or_default().extend(records);
        }
        Ok(())
    }

    /// Runs `task verify` while nothing writes, and compares its verdicts with the reader's.
    fn judge(&mut self, task: &str, line: &str) -> Result<()> {
        self.settle()?;
        // A repair would remove the warning.
        comparisons::check_explained(&self.cluster.task(task)?)?;
        let report: Value =
            serde_json::from_str(&self.command(task, line)?.stdout).unwrap_or_default();
        // If the command has timed out, its repair can be between a moved row's delete and insert.
        if report.is_null() {
            self.settle()?;
        }
        self.eventually(|run| run.check_verdicts(&report))
    }

    fn check(&mut self) -> Result<()> {
        thread::sleep(NOTICE_TIME);
        // Inherited compaction can also stop a task, which would hide the cause.
        self.check_cleanup_policies()?;
        self.settle()?;
        for task in self.started() {
            for line in ["logs", "tail --records 20"] {
                self.command(&task, line)?;
            }
        }
        self.eventually(|run| {
            // A warning may be cleared while the topics are read, after a repair.
            let mut statuses = run.statuses()?;
            let records = run.consumed_records()?;
            statuses.extend(run.statuses()?);
            run.check_restrictions(&records)?;
            run.check_hidden(&records)?;
            run.check_selection(&records)?;
            run.check_cleanup_policies()?;
            run.check_replacements(&records, &statuses)?;
            run.check_events(&records)?;
            run.check_versions(&records)?;
            run.check_changelogs(&records, &statuses)?;
            run.check_audits(&records)?;
            run.check_equal(&records, &statuses)
        })?;

        let statuses = self.statuses()?;
        self.confirm_restrictions(&statuses, SEEN_TIME);
        self.begin_audits(&statuses, false)
    }

    /// Repeats a check, because a task needs time to notice DDL, and a commit to reach each
    /// partition.
    fn eventually(&mut self, mut check: impl FnMut(&mut Self) -> Result<()>) -> Result<()> {
        let deadline = Instant::now() + WARNING_TIMEOUT;
        loop {
            for status in self.statuses()? {
                self.past.names.observe(&self.settings, &status)?;
            }

            let Err(error) = check(self) else { return Ok(()) };
            let is_final = error.downcast_ref::<Violation>().is_some_and(|violation| {
                matches!(
                    violation.invariant,
                    Invariant::Hidden
                        | Invariant::StaysHidden
                        | Invariant::OwnCleanupPolicy
                        | Invariant::RisingVersion
                        | Invariant::Unselected
                        | Invariant::NoLiveKeyDeleted
                )
            });
            if is_final || Instant::now() > deadline {
                return Err(error);
            }
            thread::sleep(NOTICE_TIME);
        }
    }

    /// Waits until each task has delivered a new row of its undisturbed table, and reads no table.
    fn settle(&mut self) -> Result<()> {
        self.commit()?;
        for name in self.started() {
            self.command(&name, "resume")?;
            self.recover(&name)?;
            let task = self.tasks.values_mut().find(|task| task.name == name).context("no task")?;
            let insert = "INSERT INTO other.steady DEFAULT VALUES RETURNING id";
            let id: i32 = task.client.query_one(insert, &[])?.get(0);
            let topic = format!("{}-{name}.steady", self.name);
            let is_busy = |table: &Value| {
                table["error"].is_null()
                    && (table["state"] == "waiting"
                        || table["state"] == "snapshotting"
                        || table["repair"].is_object())
            };
            let settled = wait::within(DELIVERY_TIMEOUT, "the task has caught up", || {
                let status = self.cluster.task(&name)?;
                if status["phase"] == "Failed" {
                    return Ok(Some(Err(status["error"].to_string())));
                }
                let busy = items(&status["tables"]).find(|table| is_busy(table));
                ensure!(busy.is_none(), "{}", busy.unwrap_or(&status));
                let last = self.last_steady_row(&topic)?;
                ensure!(last == Some(id), "{} {}", status["phase"], status["error"]);
                Ok(Some(Ok(())))
            });
            let settled = settled.unwrap_or_else(|error| Err(format!("{error:#}")));
            settled.map_err(|evidence| Invariant::Independent.broken(evidence))?;
        }
        Ok(())
    }

    /// Recovers a task whose slot was dropped, unless it has a new one in time.
    fn recover(&mut self, name: &str) -> Result<()> {
        let task = self.tasks.values_mut().find(|task| task.name == name).context("no task")?;
        if !std::mem::take(&mut task.lacks_slot) {
            return Ok(());
        }
        let timeout = if self.settings.recovers_by_itself() { RECOVERY_TIME } else { NOTICE_TIME };
        let streams = wait::within(timeout, "the task has a slot", || {
            let slots = task.slot_server.query(&format!("SELECT FROM {SLOTS} AND active"), &[])?;
            anyhow::Ok(!slots.is_empty() && self.cluster.task(name)?["phase"] == "Synchronizing")
        });
        if streams.is_err() {
            self.command(name, "pause --wait")?;
            self.command(name, "recover --yes")?;
        }
        Ok(())
    }

    fn last_steady_row(&self, topic: &str) -> Result<Option<i32>> {
        let records = Reader::all(self.kafka, &[topic])?;
        let rows = super::topic::fold(records, &self.settings)?.rows;
        Ok(rows.iter().filter_map(|row| row.id()?.parse().ok()).max())
    }

    fn commit(&mut self) -> Result<()> {
        let mut sessions = self.tasks.values_mut().map(|task| &mut task.second_session);
        sessions.try_for_each(|session| session.batch_execute("COMMIT"))?;
        self.read_tables().map(drop)
    }

    pub(super) fn started(&self) -> Vec<String> {
        self.tasks.values().filter(|task| task.is_started).map(|task| task.name.clone()).collect()
    }

    fn statuses(&mut self) -> Result<Vec<Value>> {
        let mut statuses = Vec::new();
        for task in self.started() {
            statuses.push(serde_json::from_str(&self.command(&task, "get -o json")?.stdout)?);
        }

        for status in &statuses {
            comparisons::check_explained(status)?;
            let is_unhealthy = status["health"] == "failed" || status["health"] == "degraded";
            if is_unhealthy && status["problemCount"] == 0 {
                return Err(Invariant::HasProblem.broken(status.to_string()));
            }
        }
        Ok(statuses)
    }

    /// A command may be refused, as `resume` is for a running task.
    pub(super) fn command(&mut self, task: &str, line: &str) -> Result<CliOutput> {
        let (verb, flags) = line.split_once(' ').unwrap_or((line, ""));
        let line = format!("task {verb} {task} {flags} --timeout {}s", DELIVERY_TIMEOUT.as_secs());
        let output = self.cluster.cli(&line.split_whitespace().collect::<Vec<_>>())?;
        ensure!(!output.stderr.contains("Usage:"), "{line}: {}", output.stderr);
        self.replies.extend([output.stdout.as_str(), &output.stderr]);
        Ok(output)
    }

    pub(super) fn topics(&self) -> Result<Vec<String>> {
        let mut topics = self.kafka.topics()?;
        topics.retain(|topic| topic.starts_with(&self.name));
        Ok(topics)
    }
}
