//! Registered connections: testing, discovery, use by name, and updates while a task is running.

use std::fmt::Display;

use tidewire_cluster_tests::prelude::*;

const NAME: &str = "rotation";

/// Applies a connection, and returns its revision.
fn apply(document: impl Display) -> Value {
    cluster().query(&format!("connection apply -f {}", cluster().file(document)))["revision"].take()
}

#[test(guarantee = "A rotated password reaches a running task")]
fn rotated_password_reaches_running_task() {
    let connections = "source: {connection: rotation-db}\ntarget: {connection: rotation-bus}";
    let mut task = CdcTask::named(NAME).with(connections).create();
    task.sql(
        "CREATE ROLE rotating LOGIN REPLICATION PASSWORD 'first'; ALTER TABLE t OWNER TO rotating;
         GRANT CREATE ON DATABASE rotation TO rotating",
    );
    let database = Document::new("postgres_connection", "rotation-db").with(&format!(
        "hosts: [{}]\ndatabase: {NAME}\nuser: rotating\ntls: {{mode: disable}}",
        task.address.hosts()
    ));
    assert_eq!(apply(database.clone().with("password: {value: first}")), 1);
    let brokers = format!("brokers: ['{}']", kafka().bootstrap());
    apply(Document::new("kafka_connection", "rotation-bus").with(&brokers));
    check_connection_commands();

    task.launch("");
    task.insert(1..=10);
    task.catch_up();
    task.sql("ALTER ROLE rotating PASSWORD 'second'");
    task.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'rotating'");
    task.insert(11..=20);
    let retrying = task.wait_for_error("Retrying", &["SourceLogin"]);
    cluster().exits("connection delete rotation-db", 4, &["in use by tasks rotation"]);

    assert_eq!(apply(database.with("password: {value: second}")), 2);
    assert_eq!(task.verify_inserts(), 20);
    let (status, epoch) = (task.status(), |status: &Value| status["shards"][0]["epoch"].as_u64());
    assert!(epoch(&status) > epoch(&retrying), "{status}");
    assert_eq!(status["revision"], 1, "the task revision must not change");
    task.run("delete");
    cluster().run("connection delete rotation-db");
}

/// Runs `connection test`, `discover` and `get`. The exported YAML must hide secrets, and applying
/// it must change nothing.
fn check_connection_commands() {
    let test = cluster().query("connection test rotation-db");
    assert_eq!([&test["result"], &test["hosts"][0]["verdict"]], ["passed", "usable"], "{test}");
    assert!(test["rights"].as_array().unwrap().iter().all(|it| it["granted"] == true), "{test}");
    assert_eq!(cluster().query("connection test rotation-bus")["result"], "passed");

    let table = &cluster().query("connection discover rotation-db")["tables"][0];
    let facts = json!([table["schema"], table["name"], table["key"], table["maySelect"]]);
    assert_eq!(facts, json!(["public", "t", ["id"], true]));
    let discovered = cluster().query("connection discover rotation-bus");
    let topic = items(&discovered["topics"]).find(|topic| topic["name"] == NAME).unwrap();
    assert_eq!([&topic["partitions"], &topic["replicas"]], [1, 1], "{topic}");

    let yaml = cluster().run("connection get rotation-db -o yaml");
    assert!(yaml.contains("***") && !yaml.contains("first"), "{yaml}");
    assert_eq!(apply(&yaml), 1, "{yaml}");
}
