//! The scenario of `task topics` and `task groups`. A request that fails must not hide a group,
//! falsify its lag or make it ready.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::with_group;
use crate::copy::ViewedTopic;
use crate::sweep::run::{NoAnswer, Run};

pub(super) fn topics_and_groups(run: &Run<'_>) -> Result<()> {
    let fixture = with_group(run)?;
    fixture.consume(6)?;
    let name = run.name;
    let viewed = ViewedTopic { source: fixture.source, name, target: fixture.target, copy: name };
    let query = |line: String| -> Result<Value> {
        Ok(serde_json::from_str(&run.command(&format!("task {line} -o json"))?)?)
    };
    let check = || -> Result<()> {
        let topics = query(format!("topics {name} --topic {name}"))?;
        ensure!(viewed.check_topic(&topics)?, NoAnswer(format!("not copied yet: {topics}")));
        let group = viewed.check_group(&query(format!("groups {name}"))?, &run.lane.name)?;
        let is_known = group["state"] == "ready" && !group["targetLag"].is_null();
        ensure!(is_known, NoAnswer(format!("the group is not ready: {group}")));
        Ok(())
    };
    run.repeat(check)?;
    run.rounds(|| run.step(check))
}
