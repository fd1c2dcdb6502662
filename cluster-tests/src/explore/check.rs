//! Compares what the reader sees with the invariants.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use serde_json::Value;
use tidewire_testbed::reader::{Reader, Record};

use super::Invariant;
use super::audit::Audit;
use super::names::ChosenTopics;
use super::restrictions::Visibility;
use super::run::Run;
use super::selection::Selection;
use super::source::{self, Expected, Table};
use super::topic::{self, Fields, Folded, Row};
use crate::items;

/// How long before its record a repair may have decided on a delete.
const DECISION_MS: i64 = 3_000;
/// The warnings that excuse no difference. The fold keeps the earlier value of an omitted column.
const HARMLESS_CAUSES: [&str; 4] =
    ["value_omitted", "topic_expires", "column_exposed", "changelog_broken"];

/// Where each ID has been.
#[derive(Debug, Default)]
pub(super) struct Past {
    /// The IDs that each table or partition has ever had.
    ids: BTreeMap<String, BTreeSet<String>>,
    /// Since when each ID has been in a table of each topic, in Unix milliseconds.
    alive_since: BTreeMap<(String, String), i64>,
    /// The topics that tables have had, or would have had if they were selected.
    pub(super) topics: BTreeSet<String>,
    pub(super) selection: Selection,
    pub(super) visibility: Visibility,
    pub(super) audit: Audit,
    pub(super) names: ChosenTopics,
    /// For each name, whether its tables have always had a key and `REPLICA IDENTITY FULL`.
    pub(super) has_changelog: BTreeMap<String, bool>,
    /// The records that a consumer had read before retention or compaction removed them.
    pub(super) expired: Records,
}

/// A row in which a topic differs from its tables.
#[derive(Debug)]
pub(super) struct Difference {
    /// The tables that it may belong to.
    tables: Vec<String>,
    description: String,
}

/// The records of a run's topics at one moment, by topic.
pub(super) type Records = BTreeMap<String, Vec<Record>>;

impl Run<'_> {
    /// Returns the selected tables of the started tasks by topic, and adds all rows to the past.
    pub(super) fn read_tables(&mut self) -> Result<BTreeMap<String, Vec<Table>>> {
        let (mut by_topic, mut alive) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
        let now = jiff::Timestamp::now().as_millisecond();
        let mut tables = Vec::new();
        for task in self.tasks.values_mut().filter(|task| task.is_started) {
            task.restrictions.observe(
                &mut task.client,
                &self.settings,
                &mut self.past.visibility,
            )?;
            for (name, ids) in source::moved_ids(&mut task.client)? {
                self.past.ids.entry(name).or_default().extend(ids);
            }
            for mut table in source::tables(&mut task.client, &self.settings)? {
                table.is_selected &= !task.restrictions.is_excluded(table.oid);
                tables
                    .push((self.past.names.topic(&self.settings, &task.name, &table.name), table));
            }
        }
        let all: Vec<_> = tables.iter().map(|(_, table)| table).collect();
        self.past.selection.observe(&all);
        self.past.audit.observe(&all);

        for (topic, table) in tables {
            self.past.topics.insert(topic.clone());
            *self.past.has_changelog.entry(table.name.clone()).or_insert(true) &=
                table.has_key && table.has_full_identity;
            let ids = table.rows.iter().flat_map(BTreeMap::keys).cloned();
            self.past.ids.entry(table.name.clone()).or_default().extend(ids.clone());
            if table.is_selected {
                for key in ids.map(|id| (topic.clone(), id)) {
                    let since = self.past.alive_since.get(&key).copied();
                    alive.insert(key, since.unwrap_or(now));
                }
                by_topic.entry(topic).or_default().push(table);
            }
        }
        self.past.alive_since = alive;
        Ok(by_topic)
    }

    pub(super) fn read_topics(&self) -> Result<Records> {
        let (topics, mut records) = (self.topics()?, Records::new());
        let topics: Vec<_> = topics.iter().map(String::as_str).collect();
        if !topics.is_empty() {
            for record in Reader::all(self.kafka, &topics)? {
                records.entry(record.topic.clone()).or_default().push(record);
            }
        }
        Ok(records)
    }

    /// Returns the records of a consumer that has always kept up.
    pub(super) fn consumed_records(&self) -> Result<Records> {
        let mut consumed = self.past.expired.clone();
        for (topic, records) in self.read_topics()? {
            let earlier = consumed.entry(topic).or_default();
            let read: BTreeSet<_> = earlier.iter().map(|it| (it.partition, it.offset)).collect();
            earlier.extend(
                records.into_iter().filter(|it| !read.contains(&(it.partition, it.offset))),
            );
        }
        Ok(consumed)
    }

    /// Compares each topic with its tables. Fails if a repair has deleted a live key.
    pub(super) fn differences(&mut self, records: &Records) -> Result<Vec<Difference>> {
        let mut differences = Vec::new();
        for (topic, tables) in self.read_tables()? {
            let records = records.get(&topic).cloned().unwrap_or_default();
            let folded = topic::fold(records, &self.settings)?;
            self.check_deletes(&topic, &folded)?;
            if self.can_compare(&tables) {
                differences.extend(self.compare(&topic, &tables, folded.rows));
            }
        }
        Ok(differences)
    }

    /// Without updates a topic does not follow its tables, nor can a tombstone without a key be
    /// applied.
    fn can_compare(&self, tables: &[Table]) -> bool {
        let has_keys = self.settings.has_record_keys() && tables.iter().all(|table| table.has_key);
        self.settings.delivers("update")
            && tables.iter().all(|table| table.rows.is_some())
            && (!self.settings.is_flattened() || (has_keys && self.settings.splits_updates()))
    }

    fn check_deletes(&self, topic: &str, folded: &Folded) -> Result<()> {
        for (row, at) in &folded.deleted_by_repair {
            let Some(id) = row.id() else { continue };
            let since = self.past.alive_since.get(&(topic.to_owned(), id.to_owned()));
            if since.is_some_and(|since| since + DECISION_MS < *at)
                && !folded.rows.iter().any(|live| live.id() == Some(id))
            {
                let evidence = format!("row {id} was deleted from {topic}");
                return Err(Invariant::NoLiveKeyDeleted.broken(evidence));
            }
        }
        Ok(())
    }

    fn compare(&self, topic: &str, tables: &[Table], mut rows: Vec<Row>) -> Vec<Difference> {
        let mut differences = Vec::new();
        for table in tables {
            for (id, expected) in table.rows.iter().flatten() {
                let has_id = |row: &Row| row.id() == Some(id);
                let is_equal =
                    |row: &Row| has_id(row) && wrong_field(expected, &row.fields).is_none();
                // The topic may also have the row under the table's earlier name.
                let is_own = |row: &Row| has_id(row) && row.table.as_ref() == Some(&table.name);
                let find = |test: &dyn Fn(&Row) -> bool| rows.iter().position(test);
                let found = find(&|row| is_own(row) && is_equal(row))
                    .or_else(|| find(&is_equal))
                    .or_else(|| find(&has_id));

                let problem = match found.map(|at| rows.swap_remove(at)) {
                    None => Some("is missing".to_owned()),
                    Some(row) => wrong_field(expected, &row.fields)
                        .map(|field| format!("differs in {field} from {:?}", row.fields)),
                };
                differences.extend(problem.map(|problem| Difference {
                    tables: vec![table.name.clone()],
                    description: format!("row {id} of {} {problem} in {topic}", table.name),
                }));
            }
        }

        if !self.settings.delivers("delete") {
            return differences;
        }
        let names: Vec<_> = tables.iter().map(|table| table.name.clone()).collect();
        for row in &rows {
            let id = row.id().unwrap_or_default();
            // The rows of a table that no longer feeds the topic stay in it.
            let is_abandoned = |(name, ids): (&String, &BTreeSet<String>)| {
                !names.contains(name) && ids.contains(id)
            };
            let tables = match &row.table {
                Some(name) if names.contains(name) => vec![name.clone()],
                None if !self.past.ids.iter().any(is_abandoned) => names.clone(),
                _ => continue,
            };
            let description = format!("row {id} of {} is extra in {topic}", tables.join(" or "));
            differences.push(Difference { tables, description });
        }
        differences
    }

    /// Fails if a table differs from its topic without a warning in `statuses`.
    pub(super) fn check_equal(&mut self, records: &Records, statuses: &[Value]) -> Result<()> {
        let tables: Vec<_> = statuses.iter().flat_map(|status| items(&status["tables"])).collect();
        let is_warned = |name: &String| {
            let table = tables.iter().find(|table| table["name"] == format!("public.{name}"));
            table.is_some_and(|table| {
                let lacks_rows = table["warning"].to_string().contains("rows were not delivered");
                let may_differ = items(&table["drift"])
                    .any(|it| HARMLESS_CAUSES.iter().all(|cause| it["cause"] != *cause));
                lacks_rows || may_differ || !table["error"].is_null()
            })
        };
        let differences = self.differences(records)?;
        let is_excused = |name: &String| is_warned(name) || self.stays_out(name, &tables);
        match differences.iter().find(|difference| !difference.tables.iter().any(is_excused)) {
            Some(difference) => Err(Invariant::Equal.broken(&difference.description)),
            None => Ok(()),
        }
    }

    /// Fails if the report of a verification or a repair vouches for a table that differs.
    pub(super) fn check_verdicts(&mut self, report: &Value) -> Result<()> {
        let verdict = |name: &String| {
            let table = items(&report["tables"]).find(|it| it["table"] == format!("public.{name}"));
            table?["result"].as_str().filter(|result| matches!(*result, "match" | "repaired"))
        };
        for Difference { tables, description } in self.differences(&self.read_topics()?)? {
            if let Some(verdicts) = tables.iter().map(verdict).collect::<Option<Vec<_>>>() {
                let evidence = format!("{}, but {description}", verdicts.join(", "));
                return Err(Invariant::TrueVerdict.broken(evidence));
            }
        }
        Ok(())
    }

    pub(super) fn check_hidden(&self, records: &Records) -> Result<()> {
        for value in self.settings.hidden_values() {
            let place = match topic_with(records, &value) {
                Some(topic) => topic,
                None if self.replies.contains(&value) => "a reply",
                None if self.cluster.logged(&value)? > 0 => "a node's log",
                None => continue,
            };
            return Err(Invariant::Hidden.broken(format!("{value} is in {place}")));
        }
        Ok(())
    }

    /// Under inherited compaction, Kafka rejects records without a key, and deletes all but the
    /// last of each key.
    pub(super) fn check_cleanup_policies(&self) -> Result<()> {
        if !self.compacts_by_default {
            return Ok(());
        }
        for topic in self.topics()? {
            if !self.kafka.config_overrides(&topic)?.contains_key("cleanup.policy") {
                return Err(
                    Invariant::OwnCleanupPolicy.broken(format!("{topic} has no cleanup.policy"))
                );
            }
        }
        Ok(())
    }

    pub(super) fn check_events(&mut self, records: &Records) -> Result<()> {
        let events = records.iter().filter(|(topic, _)| topic.contains("-event."));
        let ids: Vec<_> = events
            .flat_map(|(_, records)| records)
            .filter_map(|record| record.header("id"))
            .collect();
        let has_outbox = self.settings.has_outbox();
        for task in self.tasks.values_mut().filter(|task| task.is_started && has_outbox) {
            for row in task.client.query("SELECT id::text FROM other.outbox", &[])? {
                let id: &str = row.get(0);
                let count = ids.iter().filter(|header| header.contains(id)).count();
                let is_lost = count == 0 && !task.is_rewound;
                if is_lost || (count > 1 && self.settings.is_exactly_once()) {
                    return Err(Invariant::OneEvent.broken(format!("row {id} has {count} events")));
                }
            }
        }
        Ok(())
    }
}

/// Returns a topic in which a key, a value or a header contains `text`.
pub(super) fn topic_with<'r>(records: &'r Records, text: &str) -> Option<&'r str> {
    let found = records.values().flatten().find(|record| {
        let headers = record.headers.iter().map(|(_, bytes)| bytes);
        let mut parts = [&record.key, &record.value].into_iter().chain(headers).flatten();
        parts.any(|bytes| String::from_utf8_lossy(bytes).contains(text))
    });
    found.map(|record| record.topic.as_str())
}

/// Returns the first field in which a row is not as expected.
fn wrong_field<'e>(expected: &'e BTreeMap<String, Expected>, row: &Fields) -> Option<&'e String> {
    let is_right = |name: &String, expected: &Expected| match (expected, row.get(name)) {
        (Expected::Null, None | Some(None)) | (Expected::Anything, Some(Some(_))) => true,
        (Expected::Text(text), Some(Some(value))) => text == value,
        _ => false,
    };
    expected.iter().find(|(name, expected)| !is_right(name, expected)).map(|(name, _)| name)
}
