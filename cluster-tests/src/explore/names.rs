//! Checks the topics that tasks choose for tables whose names collide.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::Invariant;
use super::settings::Settings;
use crate::items;

/// The topic that each task has first reported for each such table.
#[derive(Debug, Default)]
pub(super) struct ChosenTopics(BTreeMap<String, BTreeMap<String, String>>);

impl ChosenTopics {
    pub(super) fn topic(&self, settings: &Settings, task: &str, table: &str) -> String {
        let chosen = self.0.get(task).and_then(|topics| topics.get(table));
        chosen.cloned().unwrap_or_else(|| settings.topic(task, table))
    }

    /// Adds the tables in a task's status. Fails if one has moved, or has the topic of another
    /// name.
    pub(super) fn observe(&mut self, settings: &Settings, status: &Value) -> Result<()> {
        let task = status["name"].as_str().context("the task has no name")?;
        let chosen = self.0.entry(task.to_owned()).or_default();
        for table in items(&status["tables"]) {
            let name = table["name"].as_str().context("a table has no name")?;
            let name = name.trim_start_matches("public.");
            let Some(topic) = table["topic"].as_str() else { continue };
            if topic.is_empty() || !settings.task_chooses_topic(name) {
                continue;
            }

            let conflict = chosen.iter().find(|(other, its)| (*other == name) != (*its == topic));
            if let Some((other, its)) = conflict {
                let evidence = format!("{name} has {topic}, after {other} had {its}");
                return Err(Invariant::OwnTopic.broken(evidence));
            }
            chosen.insert(name.to_owned(), topic.to_owned());
        }
        Ok(())
    }
}
