//! Avro through a real schema registry.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::{Registry, http};

#[test(main_path, guarantee = "A registry outage or a rejected schema loses nothing")]
fn avro_survives_a_registry_outage_and_stops_at_a_rejected_schema() -> Result<()> {
    let mut registry = Registry::start()?;
    let format = format!(
        "format: {{type: debezium_json, keyEncoding: avro, valueEncoding: avro, schemaRegistry: {{url: '{}'}}}}\nsnapshot.mode: initial",
        registry.url()
    );
    let mut task = CdcTask::named("avro")
        .schema(&format!("{TABLE}; INSERT INTO t VALUES (1, 'old')"))
        .with(&format)
        .start();
    // A row that is inserted during the snapshot could precede the older one, or appear in both.
    task.catch_up();
    task.insert(2..=2);
    task.catch_up();
    assert_mentions(&task.run("tail -o json"), &["old"]);
    assert_eq!(task.query("verify")["result"], "match");

    let frozen = Frozen::new(registry.pid())?;
    task.sql("ALTER TABLE t ADD city text; INSERT INTO t VALUES (3, 'x', 'Köln')");
    let status = task.wait_for(|status| status["error"].to_string().contains("schema registry"));
    assert_ne!(status["phase"], "Failed", "{status}");
    drop(frozen);
    task.catch_up();

    let level = format!("{}/config/avro-value", registry.url());
    http("PUT", &level, r#"{"compatibility": "BACKWARD"}"#)?;
    task.sql("ALTER TABLE t ADD amount int NOT NULL DEFAULT 0; ALTER TABLE t ALTER amount DROP DEFAULT; INSERT INTO t VALUES (4, 'x', 'Bonn', 5)");
    task.wait_for_error(
        "Failed",
        &["public.t", "adds amount without a default", "incompatible", "PUT /config/avro-value"],
    );
    http("PUT", &level, r#"{"compatibility": "NONE"}"#)?;
    task.resume();
    task.catch_up();

    let mut rows = Vec::new();
    for record in task.kafka.records("avro") {
        let (_, key) = registry.decode(&record.key.unwrap())?.unwrap();
        let (_, mut value) = registry.decode(&record.value.unwrap())?.unwrap();
        assert_eq!(key["id"], value["after"]["id"]);
        rows.push(value["after"].take());
    }
    let expected = json!([
        {"id": 1, "note": "old"}, {"id": 2, "note": "x"}, {"id": 3, "note": "x", "city": "Köln"},
        {"id": 4, "note": "x", "city": "Bonn", "amount": 5},
    ]);
    assert_eq!(json!(rows), expected);
    Ok(())
}
