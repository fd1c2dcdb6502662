//! Creates, repairs and changes tasks in a browser, from an empty cluster to records in Kafka.

use tidewire_browser::{Browser, Key};
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::postgres::PostgresAddress;

use super::{ODD_TEXT, inspect, open};

fn start() -> Result<(TestCluster, Browser)> {
    let (cluster, browser) = (TestCluster::start(1, 1), Browser::start()?);
    open(&browser, &cluster, "/")?;
    Ok((cluster, browser))
}

fn create_kafka_connection(browser: &Browser, side: &str, name: &str) -> Result<()> {
    browser.click(&format!("New {side} connection"))?;
    browser.fill("Name", name)?;
    browser.fill("Brokers", &kafka().bootstrap())?;
    assert!(!browser.offers("Password")?);
    browser.select("Security protocol", "sasl_ssl")?;
    assert!(browser.offers("Password")?);
    inspect(browser, "connection-kafka")?;
    browser.select("SASL mechanism", "OAUTHBEARER")?;
    assert!(browser.offers("Token endpoint")? && !browser.offers("Password")?);
    inspect(browser, "connection-oauth")?;
    browser.select("Security protocol", "plaintext")?;
    browser.click("Save")
}

fn create_postgres_connection(browser: &Browser, address: &PostgresAddress) -> Result<()> {
    browser.click("New source connection")?;
    browser.click("Save")?;
    browser.wait_for("[id='error:hosts']", "Is empty")?;
    // The first invalid field has the focus, and the keyboard alone reaches the others.
    let (tab, PostgresAddress { port, user, .. }) = (Key::Tab, address);
    browser.press(&format!("shop-db{tab}{tab}127.0.0.1:{port}{tab}{tab}{user}{tab}{tab}wrong"))?;
    browser.click("Test")?;
    browser.wait_for("#outcome", "cannot connect")?;
    inspect(browser, "connection-failed")?;
    browser.fill("Password: value", &address.password)?;
    browser.click("Test")?;
    browser.wait_for("#outcome", "shop-db: connected")?;
    browser.click("Save")
}

fn choose_cdc_settings(browser: &Browser, odd_table: &str) -> Result<()> {
    browser.click("Next")?;
    browser.wait_for("[data-problem]", "Select at least one table")?;
    browser.click(&format!("Add {odd_table}"))?;
    browser.fill("Search tables", "ORD")?;
    browser.wait_for("#selected h2", "0 of 1")?;
    assert!(!browser.offers("Add public.lines")?);
    browser.click("Add public.orders")?;
    browser.fill("Search tables", "")?;
    browser.wait_for("#selected ul", odd_table)?;
    inspect(browser, "wizard-tables")?;
    browser.click("Next")?;

    browser.click(&format!("Customize {odd_table}"))?;
    browser.fill("Target topic", "console-cdc")?;
    browser.click("Done")?;
    browser.fill("Target topic", "not a topic")?;
    browser.click("Next")?;
    browser.wait_for("[id='error:objects[1].topic']", "not a valid topic name")?;
    browser.fill("Target topic", "console-cdc")?;
    browser.click("Create missing topics")?;
    browser.click("Customize public.orders")?;
    browser.fill("Table name", "purchases")?;
    browser.fill("Name of note in records", "remark")?;
    browser.click("card")?;
    browser.fill("Masked columns", "note")?;
    browser.fill("Or keep characters", "2")?;
    inspect(browser, "wizard-columns")?;
    browser.click("Done")?;
    inspect(browser, "wizard-mapping")?;
    browser.click("Next")?;

    browser.click("Debezium JSON")?;
    browser.click("By table")?;
    browser.fill("For failed connections", "5s")?;
    browser.click("Next")?;
    browser.wait_for("[id='error:retry.connection']", "from 10m to 24h")?;
    inspect(browser, "wizard-options")?;
    // Neither the wizard's Back button nor the browser's loses anything.
    browser.click("Back")?;
    browser.click("Next")?;
    assert_eq!(browser.value("For failed connections")?, "5s");
    browser.fill("For failed connections", "720 min")?;
    browser.wait_for("#yaml", "720 min")?;
    browser.back()?;
    browser.wait_for("#yaml", "720 min")?;
    browser.click("Next")?;
    browser.click("Next")
}

/// Runs the statement that the precheck offers for copying, and applies the setting that it
/// proposes.
fn repair_cdc_precheck(browser: &Browser, client: &mut postgres::Client) -> Result<()> {
    browser.wait_for("main", "Precheck failed")?;
    browser.wait_for("[data-item=tables_keyed]", "订单")?;
    browser.wait_for("[data-item=topics_exist]", "console-cdc")?;
    assert!(!browser.offers("Start task")? && !browser.offers("Override tables_keyed")?);
    inspect(browser, "wizard-precheck-failed")?;
    client.batch_execute(&browser.text("[data-item=tables_keyed] [data-text]")?)?;
    browser.click("Set target.createTopics.enabled to true")?;
    browser.wait_for("main", "Precheck passed")?;
    browser.click("Ignore snapshot")?;
    browser.wait_for("[data-item=snapshot]", "Ignored")?;
    inspect(browser, "wizard-precheck-passed")
}

fn after_images(cluster: &TestCluster, topic: &str) -> Vec<(Value, Value)> {
    (cluster, "shop").catch_up();
    let records = kafka().records(topic);
    let changes = records.iter().filter(|record| record.value.is_some()).map(Record::json);
    let mut images: Vec<_> =
        changes.map(|it| (it["source"]["table"].clone(), it["after"].clone())).collect();
    images.sort_by_key(|(_, after)| after["id"].as_i64());
    images
}

/// Adds a table, while the task has a setting that no form shows.
fn modify_objects(cluster: &TestCluster, browser: &Browser) -> Result<()> {
    let download = "return (await fetch('/tasks/shop/download?complete=true')).text()";
    let yaml = || anyhow::Ok(browser.run(download, &[])?.as_str().unwrap().to_owned());
    let hidden = yaml()?.replace("marker: auto", "marker: insert");
    browser.click("Modify")?;
    cluster.apply(hidden, "");
    browser.click("Precheck")?;
    browser.click("Apply changes")?;
    browser.wait_for("#notice", "has changed since this draft was opened")?;

    kafka().create_topic("console_cdc.public.lines", 1, &[])?;
    open(browser, cluster, "/tasks/shop")?;
    browser.click("Modify")?;
    browser.click("Add public.lines")?;
    browser.click("Options")?;
    assert!(!browser.offers("Canal JSON")? && browser.value("Format")? == "debezium_json");
    browser.click("Precheck")?;
    browser.wait_for("#changes", "public.lines")?;
    inspect(browser, "wizard-changes")?;
    browser.click("Apply changes")?;
    browser.click("Tables")?;
    browser.wait_for("#tables", "public.lines")?;
    inspect(browser, "task-tables")?;
    assert!(yaml()?.contains("marker: insert") && yaml()?.contains("note: remark"));
    browser.click("History")?;
    browser.wait_for("[id='revision:3'] .diff", "lines")?;
    inspect(browser, "task-history")
}

#[test]
#[ignore = "needs a browser"]
fn postgres_task_is_created_repaired_modified_and_deleted() -> Result<()> {
    let address = postgres().create_database("console_cdc")?;
    let mut client = address.connect()?;
    let odd_table = format!("public.\"{}\"", ODD_TEXT.replace('"', "\"\""));
    client.batch_execute(&format!(
        "CREATE TABLE orders (id int PRIMARY KEY, note text, card text); INSERT INTO orders VALUES (1, 'old', 'secret');
         CREATE TABLE lines (id int PRIMARY KEY); INSERT INTO lines VALUES (4); CREATE TABLE {odd_table} (id int)"
    ))?;
    let (cluster, browser) = &start()?;
    inspect(browser, "tasks-empty")?;
    browser.click("PostgreSQL → Kafka")?;
    browser.fill("Task name", "shop")?;
    browser.fill("Display name", ODD_TEXT)?;
    create_postgres_connection(browser, &address)?;
    create_kafka_connection(browser, "target", "events")?;
    assert_eq!(browser.value("Display name")?, ODD_TEXT);
    assert_eq!(cluster.query("secret list")[0]["name"], "shop-db-password");
    browser.click("Test connections")?;
    browser.wait_for("#tests", "events: connected")?;
    browser.click("Next")?;
    browser.wait_for("[id='error:source.database']", "the connection has no database")?;
    browser.fill("Database", &address.database)?;
    inspect(browser, "wizard-connections")?;
    browser.click("Next")?;
    choose_cdc_settings(browser, &odd_table)?;
    repair_cdc_precheck(browser, &mut client)?;
    browser.click("Start task")?;
    browser.wait_for("#phase", "Synchronizing")?;
    assert_eq!(browser.text("h1")?, ODD_TEXT);

    (cluster, "shop").catch_up();
    client.batch_execute(&format!(
        "INSERT INTO orders VALUES (2, 'new', 'secret'); INSERT INTO {odd_table} VALUES (3)"
    ))?;
    browser.wait_for("#records", "3")?;
    let expected = [
        (json!("purchases"), json!({"id": 1, "remark": "ol"})),
        (json!("purchases"), json!({"id": 2, "remark": "ne"})),
        (json!(ODD_TEXT), json!({"id": 3})),
    ];
    assert_eq!(after_images(cluster, "console-cdc"), expected);

    open(browser, cluster, "/tasks/shop/records?table=purchases")?;
    browser.wait_for(".record", "remark=ne")?;
    assert!(!browser.text("#delivered")?.contains("订单"));

    modify_objects(cluster, browser)?;
    let lines = after_images(cluster, "console_cdc.public.lines");
    assert_eq!(lines, [(json!("lines"), json!({"id": 4}))]);

    open(browser, cluster, "/connections/shop-db")?;
    inspect(browser, "connection-edit")?;
    browser.fill("User", "nobody")?;
    browser.click("Save")?;
    browser.wait_for("#outcome", "These tasks use the connection: shop")?;
    assert!(browser.offers("Save anyway")?);

    open(browser, cluster, "/tasks/shop")?;
    browser.click("More")?;
    browser.click("Delete…")?;
    browser.wait_for("#confirmation", "slot is dropped")?;
    browser.press(&format!("shp{}", Key::Enter))?;
    browser.wait_for("#mismatch", "Nothing was changed")?;
    inspect(browser, "task-delete")?;
    assert_eq!(cluster.task("shop")?["desired"], "running");
    browser.fill("Type the task's name to confirm", "shop")?;
    browser.click("Delete task")?;
    browser.wait_for("main", "no tasks yet")
}

fn copied(cluster: &TestCluster) -> Vec<String> {
    (cluster, "mirror").catch_up();
    kafka().values("console-copy-to")
}

#[test]
#[ignore = "needs a browser"]
fn copy_task_is_created_repaired_rewound_and_terminated() -> Result<()> {
    for (topic, values) in
        [("console-copy-from", &["a", "b", "c"][..]), ("console-copy-to", &["old"])]
    {
        kafka().create_topic(topic, 1, &[])?;
        kafka().send(topic, &Vec::from_iter(values.iter().copied().map(ProducerRecord::value)));
    }
    let (cluster, browser) = &start()?;
    browser.click("Kafka → Kafka")?;
    browser.fill("Task name", "mirror")?;
    create_kafka_connection(browser, "source", "east")?;
    create_kafka_connection(browser, "target", "west")?;
    browser.click("Next")?;
    browser.fill("Search topics", "console-copy")?;
    browser.click("Add console-copy-from")?;
    inspect(browser, "wizard-topics")?;
    browser.click("Next")?;
    browser.fill("Target topic", "console-copy-to")?;
    browser.click("Next")?;
    browser.select("Start position", "offsets")?;
    browser.fill("Start position: value", "console-copy-from/0=1")?;
    browser.click("Next")?;

    browser.wait_for("[data-item=topic_data]", "Failed")?;
    assert!(!browser.offers("Start task")?);
    browser.click("Back")?;
    browser.click("Append")?;
    inspect(browser, "wizard-options-copy")?;
    browser.click("Next")?;
    browser.click("Start task")?;
    browser.wait_for("#phase", "Synchronizing")?;
    assert_eq!(copied(cluster), ["old", "b", "c"]);
    browser.click("Topics")?;
    browser.wait_for("#topic-list", "console-copy-from")?;
    inspect(browser, "wizard-copy-topics")?;

    browser.click("Pause")?;
    browser.wait_for("#phase", "Paused")?;
    browser.click("More")?;
    inspect(browser, "task-menu")?;
    browser.click("Rewind…")?;
    browser.fill("New position", "console-copy-from/0=2")?;
    inspect(browser, "task-rewind")?;
    browser.click("Review")?;
    browser.wait_for("#confirmation", "a second time")?;
    browser.press(&format!("mirror{}", Key::Enter))?;
    browser.click("Resume")?;
    assert_eq!(copied(cluster), ["old", "b", "c", "c"]);

    browser.click("More")?;
    browser.click("Terminate…")?;
    browser.press(&format!("mirror{}", Key::Enter))?;
    browser.wait_for("#phase", "Terminated")?;
    assert!(!browser.offers("Resume")? && !browser.offers("Modify")?);

    // A second task of the same name would modify the first.
    open(browser, cluster, "/new")?;
    browser.click("Kafka → Kafka")?;
    browser.fill("Task name", "mirror")?;
    browser.click("Next")?;
    browser.wait_for("[id='error:name']", "exists")
}
