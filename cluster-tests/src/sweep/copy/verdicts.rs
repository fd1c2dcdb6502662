//! The scenarios of a copy's scheduled comparisons. A request that fails must not pass for a
//! difference, and must not end the schedule.

use anyhow::{Result, ensure};
use serde_json::Value;
use tidewire_testbed::wait;

use super::{FIRST, Fixture, write};
use crate::sweep::run::{COMMAND_TIMEOUT, NoAnswer, Run};

const SCHEDULE: &str = "verifyInterval: 1s";

pub(super) fn scheduled_comparison(run: &Run<'_>) -> Result<()> {
    compare(Fixture::running(run, SCHEDULE)?, "matched")
}

pub(super) fn sample(run: &Run<'_>) -> Result<()> {
    let mut fixture = Fixture::running(run, SCHEDULE)?;
    fixture.end = 1_000;
    write(fixture.source, run.name, FIRST.end..fixture.end);
    fixture.expected.extend(FIRST.end..fixture.end);
    run.repeat(|| run.catch_up())?;
    compare(fixture, "sampled")
}

/// A request that fails must not explain the deletion of records, so the next owner reports it.
pub(super) fn deletion_during_a_pause(run: &Run<'_>) -> Result<()> {
    let fixture = Fixture::running(run, "verifyInterval: 1h")?;
    let result = || -> Result<Value> {
        Ok(run.lane.cluster.task(run.name)?["verdicts"][run.name]["result"].clone())
    };
    wait::until("the topic matches", || result().map(|result| result == "matched"))?;
    run.task("pause --wait")?;
    fixture.target.delete_records(run.name, 0, 6)?;
    run.task("resume")?;
    run.step(|| {
        let differs = || result().map(|result| result == "differs");
        wait::within(COMMAND_TIMEOUT * 2, "the topic differs", differs)
            .map_err(|error| NoAnswer(error.to_string()).into())
    })
}

fn compare(mut fixture: Fixture<'_>, result: &str) -> Result<()> {
    let run = fixture.run;
    run.rounds(|| {
        run.step(|| wait_for_next(run, result))?;
        fixture.finish()
    })
}

fn wait_for_next(run: &Run<'_>, result: &str) -> Result<()> {
    let verdict =
        || -> Result<Value> { Ok(run.lane.cluster.task(run.name)?["verdicts"][run.name].clone()) };
    let earlier = verdict()?;
    let next = wait::until("the topic is compared", || {
        let next = verdict()?;
        let is_new = next["result"] == result && next["at"] != earlier["at"];
        anyhow::Ok((is_new || next["result"] == "differs").then_some(next))
    });
    let next = next.map_err(|error| NoAnswer(error.to_string()))?;
    ensure!(next["result"] == result, "a false difference: {next}");
    Ok(())
}
