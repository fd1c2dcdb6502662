//! Follows the wizard's defaults from an empty cluster to the Records tab.

use tidewire_browser::Browser;
use tidewire_cluster_tests::prelude::*;

use super::{ODD_TEXT, inspect, open};

fn create_task(browser: &Browser) -> Result<()> {
    browser.click("PostgreSQL → Kafka")?;
    browser.fill("Task name", "first")?;
    browser.select("Source connection", "db")?;
    browser.select("Target connection", "bus")?;
    browser.click("Next")?;
    browser.click("Add public.orders")?;
    browser.click("Add public.lines")?;

    browser.click("Tidewire")?;
    inspect(browser, "tasks-draft")?;
    browser.click("New task first")?;
    (0..4).try_for_each(|_| browser.click("Next"))?;
    browser.wait_for("main", "Precheck passed")?;
    browser.click("Start task")?;
    browser.wait_for("#phase", "Synchronizing")
}

/// Waits until the latest record has `text`, and clicks its row.
fn expand_latest(browser: &Browser, text: &str) -> Result<()> {
    browser.wait_for(".record", text)?;
    browser.run("document.querySelector('.record td:last-child').click()", &[]).map(drop)
}

/// Of the two tasks, only `first` has a format that Flink reads.
fn show_definitions(browser: &Browser, cluster: &TestCluster) -> Result<()> {
    for (task, expected) in [("avro", "only for debezium_json"), ("first", "`after` ROW<")] {
        open(browser, cluster, &format!("/tasks/{task}/records"))?;
        browser.select("Get a definition for", "public.orders")?;
        browser.click("Flink")?;
        browser.wait_for("#definition", expected)?;
    }
    inspect(browser, "records-definition")
}

#[test(
    main_path,
    guarantee = "The wizard's defaults work on one broker without topics, and row values are \
                 shown as text"
)]
#[ignore = "needs a browser"]
fn default_task_on_one_broker_shows_its_rows_as_text() -> Result<()> {
    let (address, broker) = (postgres().create_database("console_first")?, Broker::lease());
    let mut client = address.connect()?;
    client.batch_execute(
        "CREATE TABLE orders (id int PRIMARY KEY, note text, paid date); ALTER TABLE orders REPLICA IDENTITY FULL;
         CREATE TABLE lines (id int PRIMARY KEY); INSERT INTO orders VALUES (1, 'existing'); INSERT INTO lines VALUES (7)",
    )?;
    let (cluster, browser) = (&TestCluster::start(1, 1), &Browser::start()?);
    let source = json!({"apiVersion": "tidewire/v1", "kind": "postgres_connection", "name": "db",
        "hosts": format!("127.0.0.1:{}", address.port), "database": address.database,
        "user": address.user, "password": {"value": address.password}});
    let target = json!({"apiVersion": "tidewire/v1", "kind": "kafka_connection", "name": "bus",
        "brokers": broker.bootstrap()});
    cluster.run(&format!("apply -f {}", cluster.file(format!("{source}\n---\n{target}"))));
    open(browser, cluster, "/")?;
    create_task(browser)?;

    browser.click("Records")?;
    browser.click("Follow")?;
    browser.wait_for("#delivered", "existing")?;
    browser.wait_for("#delivered", "id=7")?;
    client.execute("UPDATE orders SET note = $1", &[&ODD_TEXT])?;
    expand_latest(browser, ODD_TEXT)?;
    browser.wait_for(".changed td:nth-child(3)", ODD_TEXT)?;
    assert_eq!(browser.text(".changed td:nth-child(2)")?, "existing");
    let command = browser.text("#consumer pre")?;
    assert!(command.contains(&broker.bootstrap()) && command.contains("read_committed"));
    client.batch_execute("INSERT INTO orders VALUES (2, repeat('long ', 100))")?;
    expand_latest(browser, "note=long")?;
    browser.wait_for(".folded summary", "long …")?;
    inspect(browser, "records")?;
    browser.fill("Key", "7")?;
    browser.click("Show")?;
    browser.wait_for(".record:only-of-type .badge", "SNAPSHOT")?;

    (cluster, "first")
        .wait_for(|it| it["tables"][1]["inserts"] == 2 && it["tables"][1]["updates"] == 1);
    browser.click("Tables")?;
    inspect(browser, "tables-counted")?;
    browser.click("console_first.public.lines")?;
    browser.wait_for(".record", "id=7")?;
    assert!(!browser.text("#delivered")?.contains("orders"));

    let avro = Document::cdc("avro", &address, &broker.bootstrap()).tables(&["orders"], "avro");
    broker.create_topic("avro", 1, &[])?;
    cluster.apply(avro.format("dts_avro"), "--start --wait");
    show_definitions(browser, cluster)?;

    cluster.kill("node-1")?;
    browser.click("Tidewire")?;
    browser.wait_for("#dead-nodes", "node-1")?;
    assert_eq!(browser.text("#summary .tiles .bad dd")?, "2", "both tasks need attention");
    assert_eq!(browser.text("#tasks .health.good")?, "");
    assert!(!browser.offers("New task first")?);
    inspect(browser, "tasks-dead-node")
}
