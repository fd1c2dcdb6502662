//! Reads Debezium's change events as a consumer that adds new rows and subtracts old ones.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use postgres::Client;
use serde_json::Value;
use tidewire_testbed::reader::Record;

/// The keys with which a table that has `REPLICA IDENTITY FULL` gets a changelog and versions.
pub const CHANGELOG: &str = "format: {type: debezium_json, lsn: rising}
    snapshot.mode: initial
    snapshot.method: auto
    snapshot.onDrift: repair";

/// Returns the rows that `events` leave, by `id`. Fails unless each continues the previous one of
/// its row, and has a higher `source.lsn`.
pub fn consume(events: impl IntoIterator<Item = Value>) -> Result<BTreeMap<String, Value>> {
    let (mut rows, mut versions) = (BTreeMap::new(), BTreeMap::new());
    for event in events {
        let id = event[if event["op"] == "d" { "before" } else { "after" }]["id"].to_string();
        let previous = rows.remove(&id).unwrap_or(Value::Null);
        ensure!(event["before"] == previous, "{event} follows the row {previous}");

        let version = event["source"]["lsn"].as_u64();
        let last = versions.insert(id.clone(), version).flatten();
        ensure!(last < version, "{event} follows the version {last:?}");
        rows.extend((event["op"] != "d").then(|| (id, event["after"].clone())));
    }
    Ok(rows)
}

/// Fails unless `records` are a valid changelog that leaves the rows of the table `t`.
pub fn check(records: &[Record], client: &mut Client) -> Result<()> {
    let mut rows = consume(records.iter().filter(|it| it.value.is_some()).map(Record::json))?;
    for row in client.query("SELECT to_json(t)::text FROM t", &[])? {
        let row: Value = serde_json::from_str(row.get(0))?;
        let delivered = rows.remove(&row["id"].to_string());
        ensure!(delivered.as_ref() == Some(&row), "the table has {row}, the topic {delivered:?}");
    }
    ensure!(rows.is_empty(), "only the topic has {:?}", rows.keys());
    Ok(())
}
