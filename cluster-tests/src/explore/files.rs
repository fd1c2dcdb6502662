//! Edits the files of `tidewire run`, and reloads and restarts it while servers are down.
//!
//! The broker stamps each record, which shows which files were in force when it was written.

mod declared;

use std::collections::BTreeMap;
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use postgres::Client;
use rand::prelude::*;
use serde_json::{Value, json};
use tidewire_testbed::document::Document;
use tidewire_testbed::process::{self, Process, Signal};
use tidewire_testbed::proxy::KafkaProxy;
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::wait::{self, TIMEOUT};

use self::declared::{Declared, TABLES};
use super::Invariant;
use super::script::{SIDES, Script, Side, Step, Verb};
use crate::machine::{DATA_DIRECTORY, IN_FORCE, Machine};
use crate::servers::{Broker, allow_connections, postgres};

const ROUNDS: usize = 5;
/// After this long, reloaded files count as in force, even if the process does not say so.
const LOAD_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a `wait` leaves the tasks to deliver.
const DELIVERY_TIME: Duration = Duration::from_secs(3);

pub(super) fn draw(random: &mut StdRng) -> Script {
    let mut script = Script::default();
    script.push(Verb::Install, None, "");
    for _ in 0..ROUNDS {
        let ending = [Verb::Insert, Verb::Insert, Verb::Stop, Verb::Kill, Verb::LoseDirectory];
        script.push(*ending.choose(random).unwrap(), None, "");
        let server = *[None, Some(Side::A), Some(Side::B)].choose(random).unwrap();
        if random.random() {
            script.push(Verb::Down, server, "");
        }
        for _ in 0..random.random_range(1..=4) {
            script.push(Verb::Edit, SIDES.choose(random).copied(), &declared::draw_edit(random));
        }
        for verb in [Verb::Insert, Verb::Load, Verb::Insert, Verb::Wait] {
            script.push(verb, None, "");
        }
        script.push(Verb::Up, server, "");
        script.push(*[Verb::Insert, Verb::Wait, Verb::Check].choose(random).unwrap(), None, "");
    }
    script.push(Verb::Check, None, "");
    script
}

type Files = BTreeMap<Side, Declared>;

/// The files of a start or a reload. During a reload, two periods overlap.
struct Period {
    files: Files,
    from_ms: i64,
    until_ms: i64,
}

struct Source {
    /// Also the name of its task and its topic.
    name: String,
    client: Client,
    document: Document,
}

pub(super) struct Installation<'e> {
    process: Option<Process>,
    machine: Machine,
    kafka: &'e Broker,
    proxy: KafkaProxy,
    sources: BTreeMap<Side, Source>,
    files: Files,
    periods: Vec<Period>,
    /// Each table has the rows from 1 to this one.
    last_id: i32,
}

impl<'e> Installation<'e> {
    pub(super) fn create(binary: &Path, kafka: &'e Broker, run: &str) -> Result<Self> {
        let proxy = KafkaProxy::in_front_of(kafka)?;
        let mut sources = BTreeMap::new();
        for side in SIDES {
            let name = format!("{run}{side}");
            let address = postgres().create_database(&name)?;
            let mut client = address.connect()?;
            client.batch_execute(&declared::schema())?;
            kafka.create_topic(&name, 1, &[("message.timestamp.type", "LogAppendTime")])?;
            let document = Document::cdc(&name, &address, &proxy.bootstrap()?);
            sources
                .insert(side, Source { name, client, document: document.format("debezium_json") });
        }
        Ok(Self {
            process: None,
            machine: Machine::with_binary(binary.to_owned()),
            kafka,
            proxy,
            sources,
            files: SIDES.map(|side| (side, Declared::default())).into(),
            periods: Vec::new(),
            last_id: 0,
        })
    }

    pub(super) fn step(&mut self, Step { verb, side, argument }: &Step) -> Result<()> {
        match verb {
            Verb::Install => {
                self.load()?;
                wait::until("the tasks run", || self.check_healthy().map(Some))?;
            }
            Verb::Edit => {
                let document = side.and_then(|side| self.files.get_mut(&side));
                document.context("edit needs `a:` or `b:`")?.edit(argument)?;
            }
            Verb::Insert => self.insert()?,
            Verb::Stop => self.stop(Signal::TERM),
            Verb::Kill => self.stop(Signal::KILL),
            Verb::LoseDirectory => {
                self.stop(Signal::KILL);
                if self.machine.path(DATA_DIRECTORY).exists() {
                    self.machine.lose_data_directory();
                }
            }
            Verb::Load => self.load()?,
            Verb::Down | Verb::Up => self.set_available(*side, *verb == Verb::Up)?,
            Verb::Wait => thread::sleep(DELIVERY_TIME),
            Verb::Check => {
                let converged = self.converge();
                self.check_hidden()?;
                converged?;
            }
            _ => bail!("{verb} is no step of `tidewire run`"),
        }
        Ok(())
    }

    fn insert(&mut self) -> Result<()> {
        self.last_id += 1;
        let inserts = TABLES.map(|table| format!("INSERT INTO {table} VALUES ({});", self.last_id));
        for source in self.sources.values_mut() {
            source.client.batch_execute(&inserts.concat())?;
        }
        Ok(())
    }

    fn set_available(&self, server: Option<Side>, is_up: bool) -> Result<()> {
        match server {
            Some(side) => allow_connections(&self.sources[&side].name, is_up)?,
            None => self.proxy.refuse(!is_up),
        }
        Ok(())
    }

    fn stop(&mut self, signal: Signal) {
        if let Some(mut process) = self.process.take() {
            process.stop(signal, TIMEOUT);
        }
    }

    fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(Process::is_running)
    }

    fn load(&mut self) -> Result<()> {
        let documents =
            self.sources.iter().map(|(side, it)| self.files[side].apply(&it.document, &it.name));
        self.machine.declare(documents);
        let from_ms = now_ms();
        let before = self.machine.count(IN_FORCE);
        let is_reload = self.is_running();
        match &self.process {
            Some(running) if is_reload => process::signal(running.pid(), Signal::HUP)?,
            _ => self.process = Some(self.machine.spawn(&self.machine.run_line(""))),
        }
        // With an empty directory, the process waits for its servers.
        drop(wait::within(LOAD_TIMEOUT, "the files are in force", || {
            !self.is_running() || self.machine.count(IN_FORCE) > before
        }));

        if let Some(previous) = self.periods.last_mut() {
            previous.until_ms = if is_reload { now_ms() } else { from_ms };
        }
        self.periods.push(Period { files: self.files.clone(), from_ms, until_ms: i64::MAX });
        Ok(())
    }

    /// Ends the outages, and restarts a process that exits, as a supervisor does. Only changed
    /// files are reloaded, so the process has to repeat its failed attempts by itself.
    fn converge(&mut self) -> Result<()> {
        for server in [None, Some(Side::A), Some(Side::B)] {
            self.set_available(server, true)?;
        }
        self.files.values_mut().try_for_each(|document| document.edit("correct"))?;
        if self.periods.last().is_none_or(|period| period.files != self.files) {
            self.load()?;
        }
        let healthy = wait::until("the tasks are healthy", || {
            if !self.is_running() {
                self.load()?;
            }
            self.check_healthy().map(Some)
        });
        self.insert()?;
        let equal =
            healthy.and_then(|()| wait::until("the rows arrive", || self.check_rows().map(Some)));
        equal.map_err(|error| {
            let log = process::tail(&self.machine.path("run.log"), 2_000);
            Invariant::EqualToFiles.broken(format!("{error:#}\n{log}"))
        })
    }

    fn check_healthy(&self) -> Result<()> {
        for Source { name, .. } in self.sources.values() {
            let status =
                self.machine.query(&format!("task wait {name} --for caught-up --timeout 10s"))?;
            ensure!(status["health"] == "healthy" && status["file"]["differs"] != true, "{status}");
        }
        Ok(())
    }

    /// The last rows must be as the files say. The first table is always selected, and has each row
    /// once.
    fn check_rows(&self) -> Result<()> {
        for (side, source) in &self.sources {
            let records = Reader::all(self.kafka, &[&source.name])?;
            let rows: Vec<_> = records.iter().map(table_and_row).collect();
            let last: BTreeMap<_, _> =
                rows.iter().filter(|(_, row)| row["id"] == self.last_id).cloned().collect();
            ensure!(last == self.files[side].rows(self.last_id), "{side} has {}", json!(last));

            let first_table = rows.iter().filter(|(table, _)| table == TABLES[0]);
            let ids: Value = first_table.map(|(_, row)| row["id"].clone()).collect();
            let expected: Value = (1..=self.last_id).collect();
            ensure!(ids == expected, "{side} has the rows {ids}");
        }
        Ok(())
    }

    fn check_hidden(&self) -> Result<()> {
        for (side, source) in &self.sources {
            for record in Reader::all(self.kafka, &[&source.name])? {
                let (table, row) = table_and_row(&record);
                let allows = |period: &Period| {
                    (period.from_ms..=period.until_ms).contains(&record.timestamp)
                        && period.files[side].allows(&table, &row)
                };
                if !self.periods.iter().any(allows) {
                    return Err(
                        Invariant::HiddenByFiles.broken(format!("{side} has {row} of {table}"))
                    );
                }
            }
        }
        Ok(())
    }
}

fn table_and_row(record: &Record) -> (String, Value) {
    let mut event = record.json();
    (event["source"]["table"].as_str().unwrap_or_default().to_owned(), event["after"].take())
}

fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}
