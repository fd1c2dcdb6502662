//! Parses and explains a task's `alerts: [{name, when, to, repeat}]`.

use std::collections::BTreeSet;

use serde::Serialize;
use tidewire_shared::alert::{AlertRule, When};
use tidewire_shared::{AlertName, ChannelName, Period, Phase};

use super::cursor::{Cursor, Keys, ParseResult};
use super::source::period;

/// Condition keys for all tasks. PostgreSQL tasks also accept `walAbove`.
pub(super) const COMMON_CONDITIONS: &[&str] = &["delayAbove", "for", "phase"];
pub(super) const POSTGRES_CONDITIONS: &[&str] = &["delayAbove", "for", "phase", "walAbove"];

/// Parses the optional `alerts` list, accepting only the given condition keys.
pub(super) fn alerts(
    keys: &Keys<'_>,
    conditions: &'static [&'static str],
) -> ParseResult<Vec<AlertRule>> {
    let Some(cursor) = keys.get("alerts") else { return Ok(Vec::new()) };
    let list = cursor.list()?;
    if list.len() > AlertRule::MAX_PER_TASK {
        return cursor.error(
            format_args!("contains {} alerts", list.len()),
            format!("use at most {}", AlertRule::MAX_PER_TASK),
        );
    }
    let mut names = BTreeSet::new();
    list.iter().map(|cursor| alert(cursor, conditions, &mut names)).collect()
}

fn alert(
    cursor: &Cursor<'_>,
    conditions: &'static [&'static str],
    names: &mut BTreeSet<AlertName>,
) -> ParseResult<AlertRule> {
    let keys = cursor.keys(&["name", "when", "to", "repeat"])?;
    let at = keys.require("name")?;
    let name: AlertName = at.parsed()?;
    if !names.insert(name.clone()) {
        return at.error("duplicate alert name", "give each alert a unique name");
    }
    let (min, max) = AlertRule::REPEAT_BOUNDS;
    Ok(AlertRule {
        name,
        when: when(&keys.require("when")?, conditions)?,
        to: channels(&keys.require("to")?)?,
        repeat: keys.get_or("repeat", AlertRule::DEFAULT_REPEAT, |at| match at.parsed()? {
            Period(0) => Ok(Period(0)),
            _ => period(at, min, max),
        })?,
    })
}

fn when(cursor: &Cursor<'_>, conditions: &'static [&'static str]) -> ParseResult<When> {
    let heading = cursor.unchecked_keys()?;
    if let Some(at) = heading.get("walAbove").filter(|_| !conditions.contains(&"walAbove")) {
        return at.error("applies only to PostgreSQL tasks", "remove it");
    }
    let keys = cursor.keys(conditions)?;
    let (min, max) = When::DELAY_BOUNDS;
    let when = When {
        delay_above: keys.get("delayAbove").map(|at| period(&at, min, max)).transpose()?,
        phases: keys.get_or("phase", Vec::new(), phases)?,
        wal_above: keys.get("walAbove").map(|at| at.parsed()).transpose()?,
        lasting: keys.get_or("for", Period(0), |at| period(at, Period(0), When::MAX_DURATION))?,
    };
    if when.is_empty() {
        let named = conditions.iter().filter(|it| **it != "for").map(|it| format!("`{it}`"));
        let remedy = format!("set one or more of {}", named.collect::<Vec<_>>().join(", "));
        return cursor.error("has no condition", remedy);
    }
    Ok(when)
}

/// Parses a phase or a list of phases.
fn phases(cursor: &Cursor<'_>) -> ParseResult<Vec<Phase>> {
    let choices = Phase::ALL.map(|phase| (phase.as_str(), phase));
    if !cursor.is_list() {
        return Ok(vec![cursor.keyword(&choices)?]);
    }
    let mut phases = Vec::new();
    for at in cursor.non_empty_list()? {
        let phase = at.keyword(&choices)?;
        if phases.contains(&phase) {
            return at.error("is listed twice", "list each phase once");
        }
        phases.push(phase);
    }
    Ok(phases)
}

fn channels(cursor: &Cursor<'_>) -> ParseResult<Vec<ChannelName>> {
    let list = cursor.non_empty_list()?;
    if list.len() > AlertRule::MAX_CHANNELS {
        return cursor.error(
            format_args!("lists {} channels", list.len()),
            format!("use at most {}", AlertRule::MAX_CHANNELS),
        );
    }
    let mut channels = Vec::new();
    for at in list {
        let channel = at.parsed()?;
        if channels.contains(&channel) {
            return at.error("is listed twice", "list each channel once");
        }
        channels.push(channel);
    }
    Ok(channels)
}

/// The document form of an alert.
#[derive(Debug, Serialize)]
pub(super) struct Alert<'a> {
    name: &'a str,
    when: Condition,
    to: &'a [ChannelName],
    repeat: String,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Condition {
    #[serde(skip_serializing_if = "Option::is_none")]
    delay_above: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    phase: Vec<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    wal_above: Option<String>,
    r#for: String,
}

impl<'a> Alert<'a> {
    pub(super) fn new(rule: &'a AlertRule) -> Self {
        Self {
            name: rule.name.as_str(),
            when: Condition {
                delay_above: rule.when.delay_above.map(|delay| delay.to_string()),
                phase: rule.when.phases.iter().map(|phase| phase.as_str()).collect(),
                wal_above: rule.when.wal_above.map(|size| size.to_string()),
                r#for: rule.when.lasting.to_string(),
            },
            to: &rule.to,
            repeat: rule.repeat.to_string(),
        }
    }
}
