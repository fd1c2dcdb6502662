//! The scenarios in which files declare the tasks: `tidewire run` and `apply --prune`.

use std::fs;

use anyhow::{Result, bail, ensure};
use tidewire_testbed::document::Document;
use tidewire_testbed::process::{self, Process, Signal};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::wait;

use super::Fixture;
use crate::machine::{Machine, READY};
use crate::sweep::run::{NoAnswer, Run, expect};

impl Fixture<'_> {
    fn slots(&mut self) -> Result<Vec<String>> {
        let query = "SELECT slot_name::text FROM pg_replication_slots \
                     WHERE database = current_database() AND NOT temporary";
        Ok(self.client.query(query, &[])?.iter().map(|row| row.get(0)).collect())
    }
}

/// Returns a machine with this document.
pub(super) fn machine(run: &Run<'_>, document: &Document) -> Machine {
    let machine = Machine::with_binary(run.lane.cluster.command().get_program().into());
    machine.declare([document]);
    machine
}

/// Starts `tidewire run`, and waits until the task has caught up.
pub(super) fn start(run: &Run<'_>, machine: &Machine) -> Result<Process> {
    machine.write("run.log", "");
    let mut server = machine.spawn(&machine.run_line(""));
    // The search for a position gives up after two minutes.
    wait::within(wait::TIMEOUT * 2, "run exits or applies its documents", || {
        !server.is_running() || machine.count(READY) > 0
    })?;
    if !server.is_running() {
        let (code, reason) = (server.exit_code()?, process::tail(&machine.path("run.log"), 600));
        ensure!(matches!(code, Some(1..=8)), "run exits with {code:?}: {reason}");
        bail!(NoAnswer(reason));
    }
    catch_up(run, machine)?;
    Ok(server.with_stop_signal(Signal::TERM))
}

fn catch_up(run: &Run<'_>, machine: &Machine) -> Result<()> {
    run.task(&format!("wait --for caught-up --endpoint {}", machine.address))
}

/// After a failed precheck, the earlier revision must not continue, and the new one must follow by
/// itself.
pub(super) fn reload_with_a_mask(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::new(run)?;
    fixture.client.batch_execute("ALTER TABLE t ALTER note SET DEFAULT 'clear'")?;
    let machine = machine(run, &fixture.document("")?);
    let server = run.repeat(|| start(run, &machine))?;
    run.rounds(|| {
        let mask = format!("mask{}", fixture.last_id);
        let line = format!("objects.0.masks: [{{columns: [note], replace: {mask}}}]");
        machine.declare([fixture.document(&line)?]);
        let mut is_reloaded = false;
        run.step(|| {
            if !std::mem::replace(&mut is_reloaded, true) {
                machine.reload(&server);
                fixture.insert(Some('c'))?;
            }
            catch_up(run, &machine)
        })?;
        fixture.check()?;
        let records = Reader::all(fixture.target, &[&fixture.topic])?;
        let notes = records.iter().rev().take(2).map(|it| it.json()["after"]["note"].take());
        expect("the values", &notes.collect(), &serde_json::json!([mask, mask]))
    })
}

/// A failed lookup of the position must not start the task without one, which would skip changes.
pub(super) fn run_without_data_directory(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::new(run)?;
    let machine = machine(run, &fixture.document("")?);
    run.repeat(|| start(run, &machine))?;
    let slots = fixture.slots()?;
    run.rounds(|| {
        fixture.insert(Some('c'))?;
        wait::until("the process has left its slot", || {
            let active =
                "SELECT FROM pg_replication_slots WHERE database = current_database() AND active";
            anyhow::Ok(fixture.client.query(active, &[])?.is_empty())
        })?;
        machine.lose_data_directory();
        run.step(|| start(run, &machine).map(drop))?;
        expect("the list of slots", &fixture.slots()?, &slots)?;
        fixture.check()
    })
}

/// A slot retains WAL, so it must be dropped or reported.
pub(super) fn prune(run: &Run<'_>) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let connection = format!(
        "{{apiVersion: tidewire/v1, kind: kafka_connection, name: kept, brokers: '{}'}}",
        run.lane.servers.target.bootstrap()
    );
    fs::write(directory.path().join("kept.yaml"), connection)?;
    let command = format!("apply -f {} --prune --yes", directory.path().display());

    let mut fixture = Fixture::running(run)?;
    let mut reports = String::new();
    run.step(|| {
        let output = run.output(&command);
        reports.push_str(&output.stderr);
        ensure!(output.code == 0, NoAnswer(output.stderr));
        Ok(())
    })?;
    expect(
        "the list of tasks",
        &run.lane.cluster.json(&["task", "list"])?,
        &serde_json::json!([]),
    )?;
    for slot in fixture.slots()? {
        ensure!(reports.contains(&slot), "the slot {slot} remains unreported: {reports}");
    }
    fixture.check()
}
