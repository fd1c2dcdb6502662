//! The scenarios in which another task has written to the topic. A failed search must not pass for
//! one that finds no other writer.

use anyhow::{Result, ensure};

use super::{Fixture, documents};
use crate::sweep::run::{NoAnswer, Run};

pub(super) fn precheck(run: &Run<'_>) -> Result<()> {
    let fixture = Fixture::new(run)?;
    let owner = documents::machine(run, &fixture.document("")?);
    run.repeat(|| documents::start(run, &owner))?;
    // With the owner's own table, the task would be its successor.
    run.lane.database.connect()?.batch_execute("CREATE TABLE u (LIKE t INCLUDING ALL)")?;
    let file = run
        .lane
        .cluster
        .document(fixture.document("name: second\nobjects.0.tables: [public.u]")?)?;
    run.rounds(|| {
        run.step(|| {
            let output = run.output(&format!("task precheck -f {file}"));
            ensure!(output.code != 0, "the precheck passes: {}", output.stdout);
            ensure!(output.stdout.contains(&format!("task {}", run.name)), NoAnswer(output.stdout));
            Ok(())
        })
    })
}

pub(super) fn repair(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::running(run)?;
    run.delete_task()?;
    fixture.client.batch_execute("DELETE FROM t")?;
    run.repeat(|| run.start(fixture.document("")?))?;
    run.rounds(|| {
        run.step(|| {
            let output = run.output(&format!("task verify --repair --yes {}", run.name));
            fixture.check()?;
            ensure!(output.stdout.contains("deleteForeignRows"), NoAnswer(output.stderr));
            Ok(())
        })
    })
}
