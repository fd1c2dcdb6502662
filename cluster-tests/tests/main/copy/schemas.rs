//! Records that name their schemas in a registry, which the target cluster does not share.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::Registry;
use tidewire_testbed::servers::mock_registry::MockRegistry;
use tidewire_testbed::servers::registry::{decode_with, register};

use super::{blocking_findings, fill};

/// Returns a record of integers with these names.
fn schema(fields: &[&str]) -> Value {
    let fields = fields.iter().map(|name| json!({"name": name, "type": "int", "default": 0}));
    json!({"type": "record", "name": "Order", "fields": Vec::from_iter(fields)})
}

/// Registers a schema, and writes a record in which each field is its own position.
fn produce(kafka: &Broker, url: &str, topic: &str, fields: &[&str]) -> Result<()> {
    let id = register(url, &format!("{topic}-value"), &schema(fields))?;
    let integers = (0..).step_by(2).take(fields.len());
    let value = Vec::from_iter([0].into_iter().chain(id.to_be_bytes()).chain(integers));
    kafka.send(topic, &[ProducerRecord::value(value)]);
    Ok(())
}

/// Returns 180 records, of which only the 60 in the middle name a schema.
fn dead_letters(id: u32) -> Vec<ProducerRecord> {
    let framed = [&[0], &id.to_be_bytes()[..], &[0]].concat();
    let values = [b"text".to_vec(), framed, b"text".to_vec()];
    values.into_iter().flat_map(|value| vec![ProducerRecord::value(value); 60]).collect()
}

fn with_schemas(topic: &str, source: &str, target: &str, sync: bool) -> String {
    format!(
        "shards: 1
         topics: [{{match: [{topic}]}}]
         schemas: {{source: {{url: '{source}'}}, target: {{url: '{target}'}}, sync: {sync}}}"
    )
}

fn schema_verdict(task: &CopyTask, exit_code: i32) -> Result<Value> {
    let report: Value = serde_json::from_str(&task.exits("verify -o json", exit_code, &[]).stdout)?;
    assert_eq!(report["partitions"][0]["result"], "match");
    Ok(["result", "schemas", "missing", "different"]
        .map(|key| report["schemas"][0][key].clone())
        .into())
}

#[test(guarantee = "A consumer decodes every record with the target's registry, or the cutover \
                 refuses")]
fn avro_consumer_moves_to_another_registry_unless_an_id_conflicts() -> Result<()> {
    let (apicurio, mock, task) = (Registry::start()?, MockRegistry::start()?, CopyTask::new(1));
    let (CopyTask { source, target, .. }, old, new) = (&task, &apicurio.url(), &mock.url);
    source.create_topic("orders", 1, &[])?;
    source.create_topic("letters", 1, &[])?;
    source.send("letters", &dead_letters(register(old, "unrelated-value", &json!("string"))?));
    produce(source, old, "orders", &["a"])?;
    task.start("shards: 1\ntopics: [{match: [orders]}]");
    task.catch_up();
    for command in ["verify", "cutover --dry-run"] {
        assert_mentions(
            &task.query(command)["warnings"].to_string(),
            &["orders seem to name their schemas"],
        );
    }
    task.update(&with_schemas("orders", old, old.trim_end_matches("/v6"), false));
    assert_mentions(&task.exits("verify", 4, &[]).stdout, &["check schemas.target.url"]);
    task.update(&with_schemas("orders", old, new, false));
    assert_eq!(schema_verdict(&task, 1)?, json!(["differs", 1, 1, 0]));
    task.update(&with_schemas("orders, letters", old, new, false));
    let expected = json!({"schemas:letters": null, "schemas:orders": null});
    assert_eq!(blocking_findings(&task, "").0, expected);
    assert_eq!(mock.state().writes, 0);

    task.update(&with_schemas("orders", old, new, true));
    until("the schema is copied", || mock.state().schemas.len() == 1);
    assert_eq!(schema_verdict(&task, 0)?, json!(["match", 1, 0, 0]));
    produce(source, old, "orders", &["a"])?;
    task.catch_up();
    // A dry run copies nothing.
    task.pause();
    register(old, "orders-value", &schema(&["a", "b"]))?;
    assert_mentions(
        &task.query("cutover --dry-run")["warnings"].to_string(),
        &["lacks 1 of the schemas"],
    );
    assert_eq!(mock.state().schemas.len(), 1);
    task.resume();
    produce(source, old, "orders", &["a", "b"])?;
    mock.state().modes.insert("orders-value".to_owned(), "IMPORT".to_owned());
    assert_eq!(task.query("cutover")["warnings"], json!([]));
    produce(target, new, "orders", &["a", "b", "c"])?;
    let records = target.records("orders").into_iter();
    let decoded = records.map(|record| decode_with(new, &record.value.unwrap()).unwrap());
    let expected = json!([{"a": 0}, {"a": 0}, {"a": 0, "b": 1}, {"a": 0, "b": 1, "c": 2}]);
    assert_eq!(Value::from_iter(decoded), expected);

    // Apicurio as the target has another schema under the ID 1, and cannot import.
    let other = MockRegistry::start()?;
    source.create_topic("refunds", 1, &[])?;
    produce(source, &other.url, "refunds", &["x"])?;
    other.put("refunds-value", 2, 77, json!({"schema": schema(&["x", "y"]).to_string()}));
    task.update(&with_schemas("refunds", &other.url, old, true));
    task.resume();
    task.catch_up();
    assert_eq!(schema_verdict(&task, 1)?, json!(["differs", 2, 1, 1]));
    task.exits(
        "cutover",
        4,
        &["schema ID 1,", "decode its records wrongly", "--accept schemas:refunds"],
    );
    other.put("refunds-value", 1, 1, json!({"schema": json!("string").to_string()}));
    task.exits("cutover --dry-run", 4, &["schema ID 77", "has no import mode"]);
    Ok(())
}

#[test]
fn version_that_only_the_source_has_soft_deleted_blocks_the_cutover() -> Result<()> {
    let (old, new, task) = (MockRegistry::start()?, MockRegistry::start()?, CopyTask::new(1));
    task.source.create_topic("orders", 1, &[])?;
    produce(&task.source, &old.url, "orders", &["a"])?;
    register(&old.url, "orders-value", &schema(&["a", "b"]))?;
    task.start(&with_schemas("orders", &old.url, &new.url, true));
    until("the schemas are copied", || new.state().schemas.len() == 2);
    task.catch_up();

    old.state().deleted.insert(("orders-value".to_owned(), 2));
    let (findings, report) = blocking_findings(&task, "--dry-run");
    assert_eq!(findings, json!({"undeleted:orders-value": null}));
    let [delete] = commands(&report["findings"][0])[..] else { panic!("{report}") };
    process::run(std::process::Command::new("sh").args(["-c", delete]))?;
    assert_eq!(new.state().deleted, old.state().deleted);
    task.run("cutover --dry-run");
    Ok(())
}

#[test]
fn rare_record_type_and_compatibility_levels_reach_the_target() -> Result<()> {
    let (old, new, task) = (MockRegistry::start()?, MockRegistry::start()?, CopyTask::new(1));
    let subjects = ["shop.Order", "shop.Refund", "shop.Unused", "other-value"];
    for (subject, id) in subjects.into_iter().zip(1..) {
        old.put(subject, 1, id, json!({"schema": schema(&[&format!("field{id}")]).to_string()}));
    }
    new.put("shop.Order", 1, 1, old.state().schemas[&1].clone());
    old.state().levels.insert("shop.Order".to_owned(), "NONE".to_owned());
    old.state().global_level = Some("FULL".to_owned());

    let ids = (0..560).map(|offset| if (300..305).contains(&offset) { 2 } else { 1 });
    // With one timestamp, only the offset map tells the records before the rare ones from those
    // after.
    let timestamp = Some(jiff::Timestamp::now().as_millisecond());
    let record = |id| ProducerRecord { timestamp, ..ProducerRecord::value([0, 0, 0, 0, id, 0]) };
    let records = Vec::from_iter(ids.map(record));
    task.source.create_topic("events", 1, &[])?;
    task.source.send("events", &records);
    task.start(&with_schemas("events", &old.url, &new.url, false));
    task.catch_up();

    assert_eq!(schema_verdict(&task, 1)?, json!(["differs", 2, 1, 0]));
    let (findings, report) = blocking_findings(&task, "");
    assert_eq!(findings, json!({"schemas:events": null, "shared:schemas": null}));
    assert_mentions(&report["warnings"].to_string(), &["shop.Order has BACKWARD instead of NONE"]);
    assert_eq!(new.state().writes, 0);

    // The copies need their schema even if the source has deleted the originals.
    task.source.delete_records("events", 0, 400)?;
    assert_eq!(schema_verdict(&task, 1)?, json!(["differs", 2, 1, 0]));

    task.update(&with_schemas("events", &old.url, &new.url, true));
    until("the running task copies the schema", || new.state().schemas.contains_key(&2));
    assert_eq!(task.query("cutover")["warnings"], json!([]));
    assert_eq!(schema_verdict(&task, 0)?, json!(["match", 2, 0, 0]));
    let rare = task.target.records("events").swap_remove(300);
    assert_eq!(decode_with(&new.url, &rare.value.unwrap())?, json!({"field2": 0}));
    let levels = json!({"shop.Order": "NONE", "shop.Refund": "FULL", "shop.Unused": "FULL"});
    assert_eq!(json!(new.state().levels), levels);
    Ok(())
}

#[test]
fn schemas_of_other_topics_are_found_in_the_records_or_required_in_the_registry() -> Result<()> {
    let (old, new, task) = (MockRegistry::start()?, MockRegistry::start()?, CopyTask::new(1));
    let content = |field| json!({"schema": schema(&[field]).to_string()});
    old.put("orders-value", 1, 1, content("order"));
    old.put("unused-value", 1, 2, content("unused"));
    task.source.create_topic("letters", 1, &[])?;
    task.source.send("letters", &dead_letters(1));
    // Together with its copy, this topic has more offsets than a cutover reads.
    fill(&task.source, "large", 1, 200_001);
    task.start(&with_schemas("letters, large", &old.url, &new.url, false));
    task.catch_up();

    task.source.delete_records("letters", 0, 150)?;
    let expected = json!({"foreign:schemas": null, "schemas:letters": null});
    assert_eq!(blocking_findings(&task, "").0, expected);

    task.update(&with_schemas("letters, large", &old.url, &new.url, true));
    task.run("cutover --topic letters");
    let letter = task.target.records("letters").swap_remove(90);
    assert_eq!(decode_with(&new.url, &letter.value.unwrap())?, json!({"order": 0}));

    new.put("unused-value", 1, 2, content("unused"));
    assert_eq!(task.query("cutover")["findings"], json!([]));
    Ok(())
}
