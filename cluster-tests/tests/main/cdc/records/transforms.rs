//! Masks, flattened rows, outbox tables and the records that are not rows.

use tidewire_cluster_tests::prelude::*;

#[test(main_path, guarantee = "A masked value appears nowhere")]
fn masked_values_appear_nowhere() -> Result<()> {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, card text, email text, note text); ALTER TABLE t REPLICA IDENTITY FULL;
        INSERT INTO t VALUES (1, 'hidden-1', 'abc', 'n')";
    let settings = "objects.0.masks: [{columns: [card], replace: '***'}, {matching: ['.*mail'], hash: {algorithm: md5, salt: {value: ''}}}]
        snapshot.mode: initial
        limits.recordBytes: 20KiB
        onBadRecord.deadLetterTopic: masks-dead";
    kafka().create_topic("masks-dead", 1, &[])?;
    let mut task =
        CdcTask::named("masks").schema(schema).format(Format::CanalJson).with(settings).start();
    task.catch_up();
    task.sql("INSERT INTO t VALUES (2, 'hidden-2', 'hidden-3', 'n'); UPDATE t SET card = 'hidden-4' WHERE id = 2");
    task.catch_up();
    assert_eq!(task.query("verify")["result"], "match");
    task.sql("INSERT INTO t VALUES (3, 'hidden-5', 'hidden-6', repeat('n', 30000)); DELETE FROM t WHERE id = 2");
    task.catch_up();

    let first = &kafka().records("masks")[0].json()["data"][0];
    // The digest of "abc" in RFC 1321.
    assert!(
        first["card"] == "***" && first["email"] == "900150983cd24fb0d6963f7d28e17f72",
        "{first}"
    );
    let dead_letters = kafka().values("masks-dead").concat();
    assert_mentions(&dead_letters, &["***"]);
    for text in [
        kafka().values("masks").concat(),
        dead_letters,
        task.run("tail"),
        task.run("logs"),
        task.output("verify").stdout,
    ] {
        assert!(!text.contains("hidden"), "{text}");
    }
    Ok(())
}

#[test]
fn flattened_rows_are_verified() {
    let format = "format: {type: debezium_json, flatten: {deletes: rewrite, fields: [{name: __op, from: op}]}}";
    let mut task = CdcTask::named("flattened").with(format).start();
    task.insert(1..=2);
    task.sql("DELETE FROM t WHERE id = 1");
    task.catch_up();
    let records = kafka().records("flattened");
    assert_eq!(records[1].json(), json!({"id": 2, "note": "x", "__deleted": "false", "__op": "c"}));
    assert!(records[2].json()["__deleted"] == "true" && records[3].value.is_none());
    assert_eq!(task.query("verify")["result"], "match");

    task.pause();
    kafka().send(
        "flattened",
        &[ProducerRecord {
            key: records[1].key.clone(),
            ..ProducerRecord::value(r#"{"id":2,"note":"y","__deleted":"false"}"#)
        }],
    );
    task.resume();
    assert_mentions(&task.exits("verify -o json", 1, &[]).stdout, &["note"]);
}

#[test(guarantee = "Outbox events arrive exactly once")]
fn outbox_events_reach_new_topics_once_across_a_node_kill() -> Result<()> {
    let schema = "CREATE TABLE t (id serial PRIMARY KEY, aggregatetype text, aggregateid text, payload jsonb)";
    let settings = "format: {type: debezium_json, keyEncoding: string, valueEncoding: string, heartbeats: {topic: outbox-beats, interval: 200ms}}
        objects.0.topic: 'by-route.{route}'
        objects.0.outbox: {}
        partition: by_record_key
        target.createTopics: {enabled: true, partitions: 1, replicationFactor: 1}";
    let mut task = CdcTask::named("outbox")
        .schema(schema)
        .cluster(TestCluster::start(1, 2))
        .with(settings)
        .start();
    let events = |route: &str| {
        format!(
            "INSERT INTO t (aggregatetype, aggregateid, payload) SELECT '{route}', g, to_jsonb(g) FROM generate_series(1, 3) g; DELETE FROM t"
        )
    };
    task.sql(&events("orders"));
    task.catch_up();
    let owner = task.settled_owner()?;
    task.sql(&format!("{}; {}", events("orders"), events("payments")));
    task.cluster.kill(&owner.name)?;
    task.wait_settled(Some(&owner.name))?;
    task.catch_up();

    assert_eq!(kafka().values("by-route.orders"), ["1", "2", "3", "1", "2", "3"]);
    let payments = kafka().records("by-route.payments");
    assert_eq!(Vec::from_iter(payments.iter().map(|it| it.header("id").unwrap())), ["7", "8", "9"]);
    assert_eq!(payments[0].key.as_deref(), Some(&b"1"[..]));
    until("a heartbeat is written", || !kafka().records("outbox-beats").is_empty());
    let verified = task.output("verify");
    assert!(verified.code != 0 && (verified.stdout + &verified.stderr).contains("outbox"));
    assert_mentions(&task.run("tail"), &["by-route.payments"]);
    Ok(())
}

#[test]
fn expanded_payload_without_a_schema_stays_json() {
    let schema = "CREATE TABLE t (id serial PRIMARY KEY, aggregatetype text, aggregateid text, payload text)";
    let settings = "format: {type: debezium_json}
        partition: by_record_key
        objects.0.outbox: {expandPayload: true}";
    let mut task = CdcTask::named("expanded").schema(schema).with(settings).start();
    let exact = r#"{"tags": [], "amount": 1.123456789012345678}"#;
    for payload in [exact, r#"{"prices": [10, 9.99]}"#, "{not JSON"] {
        task.sql(&format!("INSERT INTO t VALUES (DEFAULT, 'order', '1', '{payload}')"));
    }
    task.catch_up();
    assert_eq!(kafka().values("expanded"), [exact, r#"{"prices": [10, 9.99]}"#, r#""{not JSON""#]);
}

#[test]
fn values_fit_their_embedded_schema() {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, f float8[], b bytea[], n numeric(6,2));
        ALTER TABLE t ALTER f SET STORAGE EXTERNAL, ALTER b SET STORAGE EXTERNAL";
    let mut task = CdcTask::named("typed")
        .schema(schema)
        .with("format: {type: debezium_json, schemas: true}")
        .start();
    task.sql("INSERT INTO t VALUES (1, array_fill(0.5::float8, ARRAY[2000]), ARRAY[repeat('b', 9000)::bytea], 1)");
    task.sql("UPDATE t SET n = 'NaN'");
    task.catch_up();
    let marker = b"__debezium_unavailable_value";
    let expected =
        json!({"id": 1, "f": marker, "b": ["X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ=="], "n": null});
    assert_eq!(kafka().records("typed")[1].json()["payload"]["after"], expected);
    task.wait_for_log(&["public.t.n", "NaN"]);
}

#[test]
fn events_that_are_written_during_the_snapshot_are_delivered_once() {
    let schema = "CREATE TABLE t (id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
                    aggregateid text DEFAULT 'key', payload text);
                  INSERT INTO t (payload) SELECT generate_series(1, 300)";
    let task = CdcTask::named("outbox-snapshot").schema(schema).with(
        "format: {type: debezium_json}
         partition: by_record_key
         objects.0.outbox: {expandPayload: false}
         snapshot: {mode: initial, rowsPerSecond: 5}",
    );
    let mut task = task.start();
    task.wait_for(|status| status["tables"][0]["snapshot"]["rows"].as_u64() > Some(0));
    task.sql("INSERT INTO t (payload) SELECT generate_series(301, 400)");
    let is_streamed = |value: &String| value.contains("400");
    until("the events are streamed", || kafka().values("outbox-snapshot").iter().any(is_streamed));
    task.pause();
    assert!(kafka().values("outbox-snapshot").len() < 400, "the snapshot has ended");
    // Neither a restart nor a rewind may begin the snapshot again.
    task.update("snapshot: {mode: initial}");
    task.rewind("now");
    task.catch_up();
    assert_eq!(kafka().values("outbox-snapshot").len(), 400);
}
