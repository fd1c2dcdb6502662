//! The scenarios in which a changelog has to stay valid through a snapshot, a repair or a truncate.

use anyhow::Result;
use tidewire_testbed::reader::Reader;
use tidewire_testbed::wait;

use super::Fixture;
use crate::cdc::changelog::{self, CHANGELOG};
use crate::servers::wait_for_markers;
use crate::sweep::run::Run;

fn start<'a>(run: &'a Run<'a>, lines: &str) -> Result<Fixture<'a>> {
    let mut fixture = Fixture::new(run)?;
    fixture.client.batch_execute(
        "ALTER TABLE t REPLICA IDENTITY FULL; INSERT INTO t SELECT generate_series(2, 60, 2)",
    )?;
    run.repeat(|| run.start(fixture.document(CHANGELOG)?.with(lines)))?;
    Ok(fixture)
}

/// Sweeps the delivery of `statements`.
fn deliver(fixture: &mut Fixture<'_>, mut statements: &str) -> Result<()> {
    let run = fixture.run;
    run.step(|| {
        fixture.client.batch_execute(std::mem::take(&mut statements))?;
        check(fixture)
    })
}

/// The changelog must be valid, unless the table has a warning.
fn check(fixture: &mut Fixture<'_>) -> Result<()> {
    let run = fixture.run;
    run.catch_up()?;
    if run.command(&format!("task get {} -o json", run.name))?.contains("changelog_broken") {
        return Ok(());
    }
    wait_for_markers(fixture.target, &fixture.topic)?;
    changelog::check(&Reader::all(fixture.target, &[&fixture.topic])?, &mut fixture.client)
}

/// Every row moves to the other end of the table while that is read.
pub(super) fn snapshot(run: &Run<'_>) -> Result<()> {
    let mut fixture = start(run, "snapshot.rowsPerSecond: 8")?;
    wait::until("the scan has begun", || {
        anyhow::Ok(fixture.target.end_offsets(&fixture.topic)?.written[&0] > 0)
    })?;
    deliver(&mut fixture, "UPDATE t SET id = 63 - id")
}

pub(super) fn repair(run: &Run<'_>) -> Result<()> {
    let mut fixture = start(run, "")?;
    run.repeat(|| run.catch_up())?;
    fixture.client.batch_execute("ALTER TABLE t ALTER id TYPE int USING id + 30")?;
    run.step(|| {
        run.command(&format!("task verify {} --repair --yes", run.name))?;
        check(&mut fixture)
    })
}

pub(super) fn truncate(run: &Run<'_>) -> Result<()> {
    let mut fixture = start(run, "")?;
    run.repeat(|| run.catch_up())?;
    deliver(&mut fixture, "TRUNCATE t; INSERT INTO t SELECT generate_series(1, 9), 'again'")
}
