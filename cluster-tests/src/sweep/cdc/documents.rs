//! The scenarios in which files declare the tasks: `tidewire run` and `apply --prune`.

use std::fs;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use tidewire_testbed::process::{self, Process};
use tidewire_testbed::servers::free_port;
use tidewire_testbed::wait;

use super::Fixture;
use crate::sweep::run::{NoAnswer, Run, expect};

impl Fixture<'_> {
    fn slots(&mut self) -> Result<Vec<String>> {
        let query = "SELECT slot_name::text FROM pg_replication_slots \
                     WHERE database = current_database() AND NOT temporary";
        Ok(self.client.query(query, &[])?.iter().map(|row| row.get(0)).collect())
    }
}

/// Starts `tidewire run`, and kills it once the task has caught up.
fn run_until_caught_up(run: &Run<'_>, file: &str, data: &Path) -> Result<()> {
    let (address, log) = (format!("127.0.0.1:{}", free_port()?), data.with_extension("log"));
    fs::write(&log, "")?;
    let mut command = run.lane.cluster.command();
    command.args(["run", "--exit-with-parent", "-f", file, "--listen", &address]);
    command.args(["--console-listen", "127.0.0.1:0", "--data-dir"]).arg(data);
    let mut server = Process::spawn("run", &mut command, &log)?;
    let is_applied = || process::tail(&log, 100_000).contains("the console is at");
    // The search for a position gives up after two minutes.
    wait::within(wait::TIMEOUT * 2, "run exits or applies its documents", || {
        anyhow::Ok(!server.is_running() || is_applied())
    })?;
    if !server.is_running() {
        let (code, reason) = (server.exit_code()?, process::tail(&log, 600));
        ensure!(matches!(code, Some(1..=8)), "run exits with {code:?}: {reason}");
        bail!(NoAnswer(reason));
    }
    run.task(&format!("wait --for caught-up --endpoint {address}"))
}

/// A failed lookup of the position must not start the task without one, which would skip changes.
pub(super) fn run_without_data_directory(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::new(run)?;
    let file = run.lane.cluster.document(fixture.document("")?)?;
    let new_directory = || tempfile::tempdir_in(run.lane.cluster.folder());
    let first = new_directory()?;
    run.repeat(|| run_until_caught_up(run, &file, &first.path().join("data")))?;
    let slots = fixture.slots()?;
    run.rounds(|| {
        fixture.insert(Some('c'))?;
        wait::until("the killed process has left its slot", || {
            let active =
                "SELECT FROM pg_replication_slots WHERE database = current_database() AND active";
            anyhow::Ok(fixture.client.query(active, &[])?.is_empty())
        })?;
        let directory = new_directory()?;
        run.step(|| run_until_caught_up(run, &file, &directory.path().join("data")))?;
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
