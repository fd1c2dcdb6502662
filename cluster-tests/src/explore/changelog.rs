//! Reads topics as consumers do that subtract old rows, or that keep the highest version of each
//! key.

use std::collections::BTreeMap;

use anyhow::Result;
use serde_json::Value;
use tidewire_testbed::oracle::Operation;

use super::Invariant;
use super::check::Records;
use super::run::Run;
use super::topic::{self, Change, Fields};
use crate::items;

impl Run<'_> {
    /// Fails if a table that has no warning in `statuses` has an invalid changelog.
    pub(super) fn check_changelogs(&mut self, records: &Records, statuses: &[Value]) -> Result<()> {
        if !self.settings.has_changelogs() {
            return Ok(());
        }
        let is_warned = |name: &str| {
            let mut tables = statuses.iter().flat_map(|status| items(&status["tables"]));
            tables.any(|table| {
                table["name"] == format!("public.{name}")
                    && !(table["warning"].is_null() && table["error"].is_null())
            })
        };
        for (topic, tables) in self.read_tables()? {
            let mut records = records.get(&topic).cloned().unwrap_or_default();
            // A truncate applies to all partitions.
            records.sort_by_cached_key(topic::position);
            let partitions = records.iter().map(|record| record.partition);
            let changes: Vec<_> =
                partitions.zip(topic::changes(&records, &self.settings)?).collect();

            for name in tables.iter().map(|table| &table.name) {
                let own = changes.iter().filter(|(_, change)| change.table.as_ref() == Some(name));
                let own: Vec<_> = own.collect();
                // A consumer that applies a truncate forgets all earlier records.
                let truncate =
                    own.iter().rposition(|(_, change)| change.operation == Operation::Truncate);
                if self.past.has_changelog[name]
                    && !is_warned(name)
                    && let Some(problem) = first_invalid(&own[truncate.unwrap_or(0)..])
                {
                    return Err(Invariant::ValidChangelog.broken(format!("{problem}, in {name}")));
                }
            }
        }
        Ok(())
    }

    /// Under `debeziumVersion`, a record may repeat the row of a higher version.
    pub(super) fn check_versions(&self, records: &Records) -> Result<()> {
        if !self.settings.has_versions() {
            return Ok(());
        }
        let may_repeat = self.settings.json()["format"]["debeziumVersion"].is_string();
        let mut highest = BTreeMap::new();
        for record in self.past.topics.iter().filter_map(|topic| records.get(topic)).flatten() {
            let Some((key, value)) = record.key.as_ref().zip(record.value.as_ref()) else {
                continue;
            };
            let event = topic::payload(value)?;
            let (version, row) =
                (event["source"]["lsn"].as_u64(), topic::json_fields(&event["after"]));

            let address = (&record.topic, record.partition, key);
            let (last, last_row) = highest.entry(address).or_insert((None, Fields::new()));
            let is_same =
                row.is_empty() == last_row.is_empty() && conflict(&row, last_row).is_none();
            if version.is_some() && (version > *last || (may_repeat && version == *last)) {
                *last = version;
                *last_row = row;
            } else if version.is_none() || !(may_repeat && is_same) {
                let key = String::from_utf8_lossy(key);
                let evidence =
                    format!("{version:?} follows {last:?} for {key} in {}", record.topic);
                return Err(Invariant::RisingVersion.broken(evidence));
            }
        }
        Ok(())
    }
}

/// Describes the first of a table's changes that does not continue the previous one of its row.
fn first_invalid(changes: &[&(u32, Change)]) -> Option<String> {
    let mut rows = BTreeMap::new();
    for (partition, Change { operation, before, after, .. }) in changes {
        // Some formats have the unchanged columns of an update in only one of its rows.
        let old: Fields = after.clone().into_iter().chain(before.clone()).collect();
        let new: Fields = before.clone().into_iter().chain(after.clone()).collect();
        let id = |row: &Fields| row.get("id").cloned().flatten().unwrap_or_default();

        if matches!(operation, Operation::Update | Operation::Delete) {
            let Some(previous) = rows.remove(&(partition, id(&old))) else {
                return Some(format!("{operation:?} of row {}, which is absent", id(&old)));
            };
            if let Some(field) = conflict(&old, &previous) {
                return Some(format!("{operation:?} of row {} has another old {field}", id(&old)));
            }
        }
        if matches!(operation, Operation::Insert | Operation::Update)
            && let Some(repeated) = rows.insert((partition, id(&new)), new)
        {
            return Some(format!("row {} is added twice", id(&repeated)));
        }
    }
    None
}

/// Returns a field that both rows have, with different values.
fn conflict<'r>(row: &'r Fields, other: &Fields) -> Option<&'r String> {
    row.keys().find(|name| other.get(*name).is_some_and(|value| *value != row[*name]))
}
