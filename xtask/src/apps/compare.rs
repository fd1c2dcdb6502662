//! Compares a database with its topics, without asking the task what it selects or how it encodes.

use std::collections::BTreeMap;
use std::{fmt, fs};

use anyhow::{Context as _, Result, bail, ensure};
use postgres::Client;
use serde_json::{Value, json};
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::servers::Kafka;
use tidewire_testbed::servers::postgres::PostgresAddress;

use super::restrictions::Restrictions;
use crate::cargo;

/// What a comparison has found equal.
#[derive(Default)]
pub(super) struct Totals {
    tables: usize,
    tables_with_rows: usize,
    rows: usize,
}

impl fmt::Display for Totals {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { tables, tables_with_rows, rows } = self;
        write!(formatter, "{tables} tables equal their topics; {tables_with_rows} hold {rows} rows")
    }
}

pub(super) struct Comparer<'a> {
    /// A session with the temporary objects of `compare.sql`.
    client: Client,
    kafka: &'a Kafka,
    topic_prefix: String,
}

impl<'a> Comparer<'a> {
    pub(super) fn new(
        database: &PostgresAddress,
        kafka: &'a Kafka,
        restrictions: Option<&Restrictions>,
    ) -> Result<Self> {
        let sql = fs::read_to_string(cargo::repo_root().join("xtask/apps/support/compare.sql"))?;
        let mut client = database.connect()?;
        client.batch_execute(&sql)?;
        if let Some(restrictions) = restrictions {
            let Restrictions { tables, masked_column, condition, excluded_tables, copied_column } =
                restrictions;
            client.execute(
                "INSERT INTO pg_temp.restrictions VALUES ($1, $2, $3, $4, $5)",
                &[tables, masked_column, condition, excluded_tables, copied_column],
            )?;
        }
        Ok(Self { client, kafka, topic_prefix: format!("{}.", database.database) })
    }

    /// Fails with a line for each table whose topic is wrong.
    pub(super) fn compare(&mut self) -> Result<Totals> {
        let topics = self.read_topics()?;
        let mut totals = Totals::default();
        let mut problems = Vec::new();
        for table in self.client.query("SELECT oid, name, is_expected FROM pg_temp.tables", &[])? {
            let name: &str = table.try_get("name")?;
            let records = topics.get(&format!("{}{name}", self.topic_prefix));
            if !table.try_get::<_, bool>("is_expected")? {
                if records.is_some_and(|it| !it.is_empty()) {
                    problems.push(format!("{name}: has records, but should be left out"));
                }
                continue;
            }

            let oid = table.try_get("oid")?;
            match records.context("no topic").and_then(|it| self.compare_table(oid, it)) {
                Ok(rows) => {
                    totals.tables += 1;
                    totals.tables_with_rows += usize::from(rows > 0);
                    totals.rows += rows;
                }
                Err(error) => problems.push(format!("{name}: {error:#}")),
            }
        }
        ensure!(problems.is_empty(), problems.join("\n"));
        ensure!(totals.rows > 0, "the application has no rows");
        Ok(totals)
    }

    fn read_topics(&self) -> Result<BTreeMap<String, Vec<Record>>> {
        let mut names = self.kafka.topics()?;
        names.retain(|name| name.starts_with(&self.topic_prefix));
        ensure!(!names.is_empty(), "no topic starts with {}", self.topic_prefix);

        let records =
            Reader::all(self.kafka, &names.iter().map(String::as_str).collect::<Vec<_>>())?;
        let mut topics: BTreeMap<_, _> = names.into_iter().map(|name| (name, Vec::new())).collect();
        for record in records {
            topics.entry(record.topic.clone()).or_default().push(record);
        }
        Ok(topics)
    }

    /// Returns the number of rows if the table and the records agree.
    fn compare_table(&mut self, oid: u32, records: &[Record]) -> Result<usize> {
        let rows = fold(records)?;
        let query = "SELECT pg_temp.differences($1::oid, $2::text::jsonb)";
        let differences = self.client.query(query, &[&oid, &serde_json::to_string(&rows)?])?;
        if let Some(first) = differences.first() {
            bail!("{} differences, such as {}", differences.len(), first.try_get::<_, &str>(0)?);
        }
        Ok(rows.len())
    }
}

/// Returns the `key` and `fields` of each row that compaction would keep.
fn fold(records: &[Record]) -> Result<Vec<Value>> {
    let mut latest = BTreeMap::new();
    for record in records {
        let key = record.key.as_deref().context("a record has no key")?;
        latest.insert((record.partition, key), record.value.as_deref());
    }

    let mut rows = Vec::new();
    for ((_, key), value) in latest {
        let Some(value) = value else { continue };
        let key: Value = serde_json::from_slice(key)?;
        let value: Value = serde_json::from_slice(value)?;
        ensure!(value["after"].is_object(), "{key} ends with neither a row nor a tombstone");
        rows.push(json!({"key": key, "fields": value["after"]}));
    }
    Ok(rows)
}
