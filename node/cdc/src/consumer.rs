//! Writes the definitions with which other systems read a table's topic (docs/guides/consuming.md).
//!
//! `rows` checks that the records determine the table's rows. Each SQL engine then has a template
//! and a type table. A comment in a definition never contains a name, because comments cannot
//! quote.

mod clickhouse;
mod client;
mod connect;
mod flink;
mod rows;
mod spark;
#[cfg(test)]
mod tests;

use tidewire_shared::documents::spec::{Encoding, FormatKind, KeyChange, PostgresTask};
use tidewire_shared::{Fault, FaultKind};

use self::rows::ConsumerRows;
use crate::tables::relation::{Relation, RelationPurpose};

/// A system that reads topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsumingSystem {
    /// Flink SQL.
    Flink,
    /// Spark SQL.
    Spark,
    /// ClickHouse with its Kafka table engine.
    ClickHouse,
    /// A sink connector of Kafka Connect.
    Connect,
}

/// A table, and what its topic contains.
#[derive(Clone, Copy, Debug)]
pub struct TableTopic<'a> {
    /// The task that writes the topic.
    pub task: &'a PostgresTask,
    /// The table.
    pub relation: &'a Relation,
    /// The topic's name.
    pub topic: &'a str,
    /// Whether truncates are delivered.
    pub has_truncates: bool,
    /// Whether the topic can have other records than this table's.
    pub is_shared: bool,
    /// Whether the old row of each record is the new row of its key's previous record.
    pub is_changelog: bool,
}

impl ConsumingSystem {
    /// Checks the settings that apply to all tables of a task.
    ///
    /// # Errors
    /// `Configuration` if no definition can read the task's records.
    pub fn check(self, task: &PostgresTask) -> Result<(), Fault> {
        if task.format.kind != FormatKind::DebeziumJson {
            let message = "definitions exist only for debezium_json";
            return Err(unreadable_records(
                "format.type",
                message,
                "`format: {type: debezium_json, decimal: string}`",
            ));
        }
        if self == Self::Connect {
            return Ok(());
        }

        let options = &task.format.debezium;
        let [_, values] = options.encodings();
        if !matches!(values, Encoding::Json | Encoding::JsonWithSchema) {
            let message = "the SQL definitions read only JSON values";
            return Err(unreadable_records(
                "format.valueEncoding",
                message,
                "`format.valueEncoding: json`",
            ));
        }
        if options.flatten.is_some() {
            let message = "the SQL definitions need the envelope of each change";
            return Err(unreadable_records("format.flatten", message, "no `format.flatten`"));
        }
        if task.key_change == KeyChange::Keep {
            let message = "with `keep`, a consumer would retain the old row after a key change";
            return Err(unreadable_records("keyChange", message, "`keyChange: split`"));
        }
        Ok(())
    }

    /// Returns the statements or properties with which this consumer reads a table.
    ///
    /// # Errors
    /// `Configuration` if the consumer could not read the records, or would compute wrong rows.
    pub fn definition(self, table: &TableTopic<'_>) -> Result<String, Fault> {
        self.check(table.task)?;
        if table.relation.purpose != RelationPurpose::Table {
            return Err(table.refusal(
                "is an outbox, whose events have the application's own structure",
                "read the events with isolation.level=read_committed",
            ));
        }
        match self {
            Self::Flink => flink::definition(&ConsumerRows::new(table)?),
            Self::Spark => spark::definition(&ConsumerRows::new(table)?),
            Self::ClickHouse => Ok(clickhouse::definition(&ConsumerRows::new(table)?)),
            Self::Connect => Ok(connect::definition(table)),
        }
    }
}

/// The fault for a `key` whose value no definition can read. `setting` is what works instead.
fn unreadable_records(key: &str, message: &str, setting: &str) -> Fault {
    Fault::new(FaultKind::Configuration, key, message)
        .remedy(format!("deliver the tables with a task that has {setting}"))
}

impl TableTopic<'_> {
    fn refusal(&self, message: &str, remedy: &str) -> Fault {
        Fault::new(FaultKind::Configuration, format!("table {}", self.relation.name), message)
            .remedy(remedy)
    }
}
