//! Checks that only the selected tables, rows and values are delivered, also after DDL.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use serde_json::Value;

use super::check::{Records, topic_with};
use super::history::REPLACED_TABLES;
use super::run::Run;
use super::source::Table;
use super::{Invariant, topic};
use crate::items;

/// Which rows the tasks must never deliver. Tables are identified by OID.
#[derive(Debug, Default)]
pub(super) struct Selection {
    /// The tables in which each ID has been.
    tables: BTreeMap<String, BTreeSet<u32>>,
    /// The tables that have not always been excluded.
    allowed: BTreeSet<u32>,
}

impl Selection {
    /// Adds the present tables of all databases.
    pub(super) fn observe(&mut self, tables: &[&Table]) {
        for table in tables {
            for id in table.rows.iter().flat_map(BTreeMap::keys) {
                self.tables.entry(id.clone()).or_default().insert(table.oid);
            }
            if !table.is_excluded {
                self.allowed.insert(table.oid);
            }
        }
    }

    fn forbids(&self, id: &str) -> bool {
        self.tables.get(id).is_some_and(|tables| tables.is_disjoint(&self.allowed))
    }
}

impl Run<'_> {
    pub(super) fn check_selection(&self, records: &Records) -> Result<()> {
        for (name, records) in records.iter().filter(|(name, _)| self.past.topics.contains(*name)) {
            for row in topic::new_rows(records, &self.settings)? {
                if let Some(id) = row.id().filter(|id| self.past.selection.forbids(id)) {
                    return Err(Invariant::Unselected.broken(format!("row {id} is in {name}")));
                }
            }
        }
        Ok(())
    }

    /// Fails if a record has a row or value that has been hidden wherever it was.
    pub(super) fn check_restrictions(&self, records: &Records) -> Result<()> {
        let visibility = &self.past.visibility;
        for (name, records) in records {
            if !self.past.topics.contains(name) && !name.contains("-vault.") {
                continue;
            }
            for row in topic::new_rows(records, &self.settings)? {
                if let Some(id) = row.id().filter(|id| visibility.hides_row(id)) {
                    return Err(Invariant::StaysHidden.broken(format!("row {id} is in {name}")));
                }
            }
        }
        for value in visibility.hidden_values() {
            if let Some(topic) = topic_with(records, value) {
                return Err(Invariant::StaysHidden.broken(format!("{value} is in {topic}")));
            }
        }
        Ok(())
    }

    /// Fails if a table that has replaced a delivered one has an error or an alarm, or lacks rows
    /// without a warning.
    pub(super) fn check_replacements(&self, records: &Records, statuses: &[Value]) -> Result<()> {
        for (task, name) in
            self.tasks.values().flat_map(|task| REPLACED_TABLES.map(|name| (task, name)))
        {
            let Some(ids) = task.restrictions.rows_of_replacement(name) else { continue };
            let status = statuses.iter().find(|status| status["name"] == task.name);
            let mut tables = status.into_iter().flat_map(|status| items(&status["tables"]));
            let Some(table) = tables.find(|table| table["name"] == name) else {
                return Err(Invariant::Replaced.broken(format!("{} lacks {name}", task.name)));
            };
            let has_alarm = items(&table["drift"]).any(|drift| drift["cause"] == "column_exposed");
            if has_alarm || !table["error"].is_null() {
                return Err(Invariant::Replaced.broken(table));
            }

            let records = table["topic"].as_str().and_then(|topic| records.get(topic));
            let rows = topic::new_rows(records.map_or(&[][..], Vec::as_slice), &self.settings)?;
            let missing =
                ids.iter().find(|id| rows.iter().all(|row| row.id() != Some(id.as_str())));
            if let Some(id) = missing
                && table["warning"].is_null()
            {
                return Err(Invariant::Replaced.broken(format!("row {id} is missing: {table}")));
            }
        }
        Ok(())
    }

    /// Lets tables keep their restrictions, if the tasks of `statuses` have had `time` to see them.
    pub(super) fn confirm_restrictions(&mut self, statuses: &[Value], time: Duration) {
        for task in self.tasks.values_mut() {
            if let Some(status) = statuses.iter().find(|status| status["name"] == task.name) {
                task.restrictions.confirm(status, time);
            }
        }
    }

    /// Whether a table of the schema `public` is not among the `reported` ones, and may have been
    /// seen while excluded.
    pub(super) fn stays_out(&self, table: &str, reported: &[&Value]) -> bool {
        let name = format!("public.{table}");
        reported.iter().all(|table| table["name"] != name)
            && self.tasks.values().any(|task| task.restrictions.may_be_excluded(&name))
    }
}
