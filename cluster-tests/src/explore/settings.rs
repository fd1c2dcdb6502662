//! What a script's document promises, according to the manual.

use std::collections::BTreeSet;

use anyhow::Result;
use serde_json::Value;
use tidewire_testbed::document::Document;
use tidewire_testbed::oracle::Format;

use super::documents::COMMON;
use super::script::{Script, Verb};
use crate::items;

/// The columns of the `include` lists.
const INCLUDED: [&str; 9] = ["id", "code", "uid", "label", "at", "grp", "n", "doc", "card"];
/// The tables whose `card` and `secret` have recognizable values.
const MARKED_TABLES: [&str; 6] = ["t_1", "u_1", "p_1", "t_2", "u_2", "p_2"];

/// What the document says about the name of a table.
#[derive(Debug)]
pub(super) enum TableChoice {
    Unselected,
    Excluded,
    Entry {
        filter: Option<String>,
        /// Those of `card` and `secret` that are masked or left out.
        hidden_columns: BTreeSet<String>,
    },
}

#[derive(Debug)]
pub(super) struct Settings {
    lines: String,
    document: Value,
}

impl Settings {
    pub(super) fn of(script: &Script, run: &str) -> Result<Self> {
        let arguments = |verb| {
            let steps = script.steps.iter().filter(|step| step.verb == verb);
            steps.map(|step| step.argument.as_str()).collect::<Vec<_>>().join("\n")
        };
        let lines = format!("{COMMON}\n{}", arguments(Verb::Set)).replace("$run", run);
        let document = Document::default().with(&lines).with(&arguments(Verb::Assume));
        Ok(Self { document: serde_saphyr::from_str(&document.to_string())?, lines })
    }

    /// Returns the settings after an edit of the document.
    pub(super) fn with(&self, line: &str) -> Result<Self> {
        let lines = format!("{}\n{line}", self.lines);
        let document = serde_saphyr::from_str(&Document::default().with(&lines).to_string())?;
        Ok(Self { lines, document })
    }

    pub(super) fn masks(&self, column: &str) -> bool {
        self.rule()["masks"].to_string().contains(column)
    }

    pub(super) fn lines(&self) -> &str {
        &self.lines
    }

    pub(super) fn json(&self) -> &Value {
        &self.document
    }

    fn rule(&self) -> &Value {
        &self.document["objects"][0]
    }

    pub(super) fn format(&self) -> Format {
        let name = self.document["format"]["type"].as_str();
        name.and_then(|name| name.parse().ok()).unwrap_or(Format::DtsAvro)
    }

    pub(super) fn is_debezium(&self) -> bool {
        self.format() == Format::DebeziumJson
    }

    /// Whether one record truncates a table in all partitions.
    pub(super) fn truncates_once(&self) -> bool {
        !self.document["format"]["debeziumVersion"].is_null()
    }

    pub(super) fn writes_null_as_default(&self) -> bool {
        let format = &self.document["format"];
        format["nullAsDefault"].as_bool().unwrap_or_else(|| format["debeziumVersion"].is_string())
    }

    pub(super) fn is_flattened(&self) -> bool {
        self.document["format"]["flatten"].is_object()
    }

    pub(super) fn is_exactly_once(&self) -> bool {
        self.document["delivery"] != "at_least_once"
    }

    /// Whether the last record of each row must have all its values. SharePlex's updates never do.
    pub(super) fn has_complete_rows(&self) -> bool {
        self.document["source"]["unchangedValues"] == "fetch"
            && self.format() != Format::ShareplexJson
            && self.delivers("insert")
    }

    /// Whether a table with a key and `REPLICA IDENTITY FULL` has a changelog.
    pub(super) fn has_changelogs(&self) -> bool {
        self.document["snapshot"]["method"] == "auto"
            && self.is_exactly_once()
            && self.splits_updates()
            && self.delivers("update")
            && self.delivers("delete")
            && !self.is_flattened()
            && self.document["format"]["keyColumns"].is_null()
    }

    pub(super) fn has_versions(&self) -> bool {
        self.document["format"]["lsn"] == "rising" && self.is_exactly_once() && !self.is_flattened()
    }

    pub(super) fn reads_from_standby(&self) -> bool {
        self.document["source"]["readFrom"] == "standby"
    }

    pub(super) fn recovers_by_itself(&self) -> bool {
        self.document["source"]["onSlotLoss"] == "repair"
    }

    /// Whether a repair can restore any table with a key, so that the other tables continue if it
    /// or its topic is lost.
    pub(super) fn can_repair_tables(&self) -> bool {
        self.is_exactly_once()
            && self.document["atomic"] != true
            && self.delivers("delete")
            && !self.is_flattened()
    }

    pub(super) fn has_listed_table(&self) -> bool {
        self.rule()["tables"][1].is_string()
    }

    pub(super) fn has_initial_snapshot(&self) -> bool {
        self.document["snapshot"]["mode"] == "initial"
    }

    pub(super) fn has_oracle_types(&self) -> bool {
        self.document["format"]["oracleTypes"] == true
    }

    pub(super) fn has_outbox(&self) -> bool {
        self.document["objects"][2]["outbox"].is_object()
    }

    /// Whether a row of any size is delivered or becomes a dead letter, in a reasonable time.
    pub(super) fn takes_large_rows(&self) -> bool {
        self.document["onBadRecord"].is_object() && self.document["limits"]["recordBytes"] != "8KiB"
    }

    pub(super) fn has_existing_publication(&self) -> bool {
        self.document["source"]["publication"].is_object()
    }

    pub(super) fn filters_on_server(&self) -> bool {
        self.document["source"]["filterOn"] == "server"
    }

    pub(super) fn has_stored_salt(&self) -> bool {
        self.rule()["masks"][0]["hash"]["salt"]["secret"].is_string()
    }

    pub(super) fn has_partition_by(&self) -> bool {
        self.rule()["partitionBy"].is_array()
    }

    pub(super) fn accepts_new_topics(&self) -> bool {
        self.document["target"]["onTopicChange"] == "accept"
    }

    pub(super) fn accepts_growth(&self) -> bool {
        self.accepts_new_topics() || self.document["target"]["onTopicChange"] == "accept_growth"
    }

    pub(super) fn selects_leaves(&self) -> bool {
        match self.document["partitionedTables"].as_str() {
            Some(mode) => mode == "leaves",
            None => self.document["format"]["debeziumVersion"].is_string(),
        }
    }

    /// `root` is the table whose partition it is.
    pub(super) fn excludes(&self, table: &str, root: Option<&str>) -> bool {
        let is_listed =
            |table| items(&self.rule()["exclude"]).any(|name| *name == format!("public.{table}"));
        is_listed(table) || (self.excludes_partitions_with_root() && root.is_some_and(is_listed))
    }

    pub(super) fn excludes_partitions_with_root(&self) -> bool {
        self.document["format"]["debeziumVersion"].is_null()
    }

    /// Finds the first entry that selects `table`, which may be a partition of `root`. Both have
    /// their schema.
    pub(super) fn choose(&self, table: &str, root: Option<&str>) -> TableChoice {
        let root = root.filter(|_| self.excludes_partitions_with_root());
        let mut choice = TableChoice::Unselected;
        for entry in items(&self.document["objects"]).filter(|entry| lists(&entry["tables"], table))
        {
            if [table].into_iter().chain(root).any(|name| lists(&entry["exclude"], name)) {
                choice = TableChoice::Excluded;
                continue;
            }
            let masks = entry["masks"].to_string();
            let masks_card =
                masks.contains("card") && (!masks.contains("p_1") || table == "public.p_1");
            let columns = [("card", masks_card), ("secret", entry["columns"].is_object())];
            let hidden = columns.into_iter().filter(|(_, is_hidden)| *is_hidden);
            return TableChoice::Entry {
                filter: entry["where"].as_str().map(str::to_owned),
                hidden_columns: hidden.map(|(name, _)| name.to_owned()).collect(),
            };
        }
        choice
    }

    pub(super) fn has_filter(&self, filter: &str) -> bool {
        items(&self.document["objects"]).any(|entry| entry["where"] == filter)
    }

    pub(super) fn has_vault(&self) -> bool {
        !matches!(self.choose("vault.any", None), TableChoice::Unselected)
    }

    pub(super) fn filter(&self) -> &str {
        self.rule()["where"].as_str().unwrap_or("true")
    }

    pub(super) fn delivers(&self, operation: &str) -> bool {
        let (format, listed) = (&self.document["format"], &self.rule()["operations"]);
        let has_tombstones = format["tombstones"] != false && self.has_record_keys();
        let drops_deletes = format["flatten"]["deletes"] == "drop" && !has_tombstones;
        (listed.is_null() || items(listed).any(|it| it == operation))
            && !(operation == "delete" && drops_deletes)
    }

    pub(super) fn has_record_keys(&self) -> bool {
        self.document["format"]["key"] != "none"
    }

    /// Whether an update that changes the partitioning columns deletes the old row in its
    /// partition.
    pub(super) fn splits_updates(&self) -> bool {
        self.document["keyChange"] != "keep"
    }

    /// Whether every change of a key deletes the old one. Otherwise consumers must read the old
    /// row.
    pub(super) fn splits_key_changes(&self) -> bool {
        let policy = self.document["partition"].as_str().unwrap_or("by_primary_key");
        let key_selects_partition =
            policy == "by_record_key" || (policy == "by_primary_key" && !self.has_partition_by());
        self.has_record_keys()
            && self.splits_updates()
            && (self.is_debezium() || key_selects_partition)
    }

    /// Whether the topic of a table depends on the tables that joined before it.
    pub(super) fn task_chooses_topic(&self, table: &str) -> bool {
        !table.is_ascii()
            && self.rule()["escapeNames"] != true
            && self.rule()["topic"].as_str().is_none_or(|it| it.contains("{table}"))
    }

    /// Returns a table's topic. If the task chooses that, no topic has the returned name.
    pub(super) fn topic(&self, database: &str, table: &str) -> String {
        let template = self.rule()["topic"].as_str().unwrap_or("{database}.public.{table}");
        let escape = |character: char| {
            if character.is_ascii() {
                character.to_string()
            } else {
                format!("_u{:04x}", u32::from(character))
            }
        };
        let table: String = table.chars().map(escape).collect();
        let topic = template.replace("{database}", database).replace("{table}", &table);
        let has_rewrites = self.rule()["topicRewrites"].is_array();
        match topic.rsplit_once('_') {
            Some((stem, number)) if has_rewrites && number.parse::<u32>().is_ok() => {
                stem.to_owned()
            }
            _ => topic,
        }
    }

    /// Returns the name under which records have a column's own value, if they do.
    pub(super) fn field(&self, column: &str) -> Option<String> {
        let columns = &self.rule()["columns"];
        let has_list = columns["include"].is_array() || columns["includeMatching"].is_array();
        // The copy of a hidden column is held back.
        let original = column.strip_suffix("_new").unwrap_or(column);
        let is_hidden = (has_list && !INCLUDED.contains(&column))
            || column == "polar_sys_rowid_attr"
            || (original == "secret" && columns.is_object())
            || (original == "card" && self.masks("card"));
        let renamed = self.rule()["rename"]["columns"][column].as_str();
        (!is_hidden).then(|| renamed.unwrap_or(column).to_owned())
    }

    /// Returns the texts that only masked or excluded values contain.
    pub(super) fn hidden_values(&self) -> Vec<String> {
        let masks = &self.rule()["masks"];
        let is_masked = |table: &str| {
            if masks.to_string().contains("p_1") {
                table == "p_1" && !self.selects_leaves()
            } else {
                self.masks("card")
            }
        };
        let masked = MARKED_TABLES.into_iter().filter(|table| is_masked(table));
        let excluded = self.rule()["columns"].is_object().then(|| "secret-of-".to_owned());
        masked.map(|table| format!("card-of-{table}")).chain(excluded).collect()
    }
}

/// Whether `patterns` has a name, or a beginning of it that `*` follows.
fn lists(patterns: &Value, name: &str) -> bool {
    items(patterns).filter_map(Value::as_str).any(|pattern| match pattern.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => name == pattern,
    })
}
