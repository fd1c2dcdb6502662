//! The comparisons of `snapshot.verifyInterval`.

use tidewire_cluster_tests::commands;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::postgres_proxy::Simulation;
use tidewire_testbed::proxy::KafkaProxy;
use tidewire_testbed::request_faults::Failure;
use tidewire_testbed::servers::KafkaOptions;
use tidewire_testbed::wait;

use super::{
    assert_matches, assert_topic_equals, first_difference, table_status, wait_for_drift,
    wait_for_table,
};
use crate::cdc::support::DEBEZIUM;

const KEYS: &str = "objects.0: {tables: ['public.*']}
    target.createTopics: {enabled: true, partitions: 1}
    snapshot.mode: initial
    snapshot.onDrift: repair
    snapshot.verifyInterval: 1h";

fn last_match(task: &CdcTask, table: &str) -> Value {
    next_match(task, table, &Value::Null)
}

/// Waits until a table has matched at another time than `earlier`, and returns that time.
fn next_match(task: &CdcTask, table: &str, earlier: &Value) -> Value {
    let is_new = |at: &Value| at.is_string() && at != earlier;
    wait_for_table(task, table, |it| is_new(&it["comparison"]["matchedAt"]))["comparison"]["matchedAt"].take()
}

/// Starts a task that compares a table of three rows every second, and waits for the first match.
fn start_matched(name: &str) -> CdcTask {
    let schema = format!("{TABLE}; INSERT INTO t SELECT g, g FROM generate_series(1, 3) g");
    let builder = CdcTask::named(name).schema(&schema).with(DEBEZIUM).with(KEYS);
    let task = builder.with("snapshot.verifyInterval: 1s").start();
    last_match(&task, "t");
    task
}

/// Changes row 1 and removes row 2, in the topic only.
fn alter_topic(task: &CdcTask, topic: &str) {
    let source = json!({"db": task.name, "schema": "public", "table": "t"});
    let records = [("u", "after", 1), ("d", "before", 2)].map(|(op, image, id)| {
        let value = json!({"op": op, image: {"id": id, "note": "altered"}, "source": source});
        let key = Some(json!({"id": id}).to_string().into_bytes());
        ProducerRecord { key, ..ProducerRecord::value(value.to_string()) }
    });
    task.kafka.send(topic, &records);
}

#[test]
fn topic_is_sampled_above_a_limit_of_records_and_not_of_offsets() {
    // The flag lowers the limit to 10 records.
    let cluster = TestCluster::with_flag("few_compared_records");
    let builder = CdcTask::named("compared-large").cluster(cluster);
    let mut task = builder.with(DEBEZIUM).with(KEYS).with("snapshot.verifyInterval: 1s").start();

    // Each commit adds a transaction marker, so the topic then has 16 offsets.
    for id in 1..=8 {
        task.insert(id..=id);
        task.catch_up();
    }
    let running_match = next_match(&task, "t", &last_match(&task, "t"));
    next_match(&task, "t", &running_match);

    task.insert(9..=11);
    let table = wait_for_table(&task, "t", |table| table["verdict"]["result"] == "sampled");
    assert_mentions(&table["verdict"]["reason"].to_string(), &["11 keys"]);
    assert_eq!(items(&table["drift"]).count(), 0, "{table}");
}

#[test(guarantee = "A scheduled comparison reports altered and removed rows, and repairs nothing")]
fn scheduled_comparison_reports_altered_rows_and_only_a_request_repairs_them() {
    let schema = format!("{TABLE}; INSERT INTO t SELECT g, 'x' FROM generate_series(1, 3) g");
    let mut task =
        CdcTask::named("compared-hourly").schema(&schema).with(DEBEZIUM).with(KEYS).start();
    let first_match = last_match(&task, "t");

    // If `t` were due after the restart, it would have its turn before the second new table.
    task.pause();
    task.resume();
    for table in ["u", "v"] {
        task.sql(&format!("CREATE TABLE {table} (LIKE t INCLUDING ALL)"));
        last_match(&task, table);
    }
    assert_eq!(last_match(&task, "t"), first_match);

    let topic = topic_of(&task);
    alter_topic(&task, &topic);
    assert!(first_difference(&mut task, "t").is_some());
    task.update("snapshot.verifyInterval: 1s");
    let table = wait_for_drift(&task, "t", "unexplained");
    assert_mentions(&table["drift"].to_string(), &["1 missing row and 1 different row"]);

    // A repair would go before further comparisons.
    for table in ["u", "v", "u"] {
        next_match(&task, table, &last_match(&task, table));
    }
    assert_eq!(task.kafka.records(&topic).len(), 5);

    task.follow_remedy(&task.wait_for_cause("unexplained"), &["--repair"]);
    assert_topic_equals(&mut task, "t");
    next_match(&task, "t", &first_match);
    task.wait_for(|status| status["problems"][0].is_null());
}

/// Waits until the task has no problem and `t` has matched.
fn wait_until_matched(task: &CdcTask) {
    task.wait_for(|status| {
        status["problemCount"] == 0 && table_status(status, "t")["verdict"]["result"] == "matched"
    });
}

fn topic_of(task: &CdcTask) -> String {
    table_status(&task.status(), "t")["topic"].as_str().unwrap().to_owned()
}

#[test(
    guarantee = "Rows that were deleted between two tasks are a problem, whose commands delete \
                 them"
)]
fn rows_that_a_deleted_task_has_left_are_reported_and_removed() {
    let mut task = start_matched("compared-recreated");
    task.run("delete --yes");
    task.sql("DELETE FROM t WHERE id < 3");
    let (_, report) = task.cluster.precheck(&task.document);
    let collision = report.iter().find(|item| item["name"] == "topic_collision").unwrap();
    assert_eq!(collision["result"], "warn", "{collision}");
    assert_mentions(&collision.to_string(), &["stay in these topics", "deleteForeignRows"]);

    task.launch("--ignore topic_collision");
    let problem = task.wait_for_cause("unexplained");
    assert_mentions(&problem.to_string(), &["2 extra rows", "snapshot.deleteForeignRows: true"]);
    task.update("snapshot.deleteForeignRows: true");
    task.catch_up();
    task.follow_remedy(&problem, &["--repair"]);
    assert_topic_equals(&mut task, "t");
    wait_until_matched(&task);
}

#[test]
fn compacted_topic_that_a_short_retention_has_emptied_is_reported_and_repaired() -> Result<()> {
    let schema = format!("{TABLE}; INSERT INTO t SELECT g, 'x' FROM generate_series(1, 100) g");
    let settings = vec![
        ("log.retention.check.interval.ms".into(), "200".into()),
        ("log.initial.task.delay.ms".into(), "0".into()),
    ];
    let kafka = Broker::start(KafkaOptions { settings, ..KafkaOptions::default() });
    let builder =
        CdcTask::named("compared-emptied").kafka(&kafka).schema(&schema).with(DEBEZIUM).with(KEYS);
    let builder = builder.cluster(TestCluster::with_flag("target_log_poll=1s"));
    let mut task = builder.with("target.createTopics: {enabled: true, partitions: 1, configs: {cleanup.policy: compact}}").start();
    wait_until_matched(&task);

    let topic = topic_of(&task);
    kafka.alter_topic_config(
        &topic,
        &[("cleanup.policy", Some("delete")), ("retention.ms", Some("1"))],
    )?;
    until("the topic is empty", || kafka.records(&topic).is_empty());
    kafka.alter_topic_config(
        &topic,
        &[("cleanup.policy", Some("compact")), ("retention.ms", None)],
    )?;

    let problem = task.wait_for_cause("unexplained");
    assert_mentions(&problem.to_string(), &["100 missing rows"]);
    task.follow_remedy(&problem, &["--repair"]);
    assert_topic_equals(&mut task, "t");
    wait_for_table(&task, "t", |table| table["verdict"]["result"] == "matched");
    Ok(())
}

#[test]
fn warning_of_a_reloaded_table_of_over_a_million_rows_ends() {
    // A node runs one scheduled comparison at a time.
    let builder = CdcTask::named("compared-million").cluster(TestCluster::start(1, 1));
    let builder = builder.kafka(&Broker::lease()).with(KEYS);
    let mut task = builder
        .with("objects.0: {tables: ['public.*'], operations: [insert, update, delete, truncate]}")
        .with("snapshot.onDrift: warn")
        .start();
    task.insert(0..=0);
    task.catch_up();
    task.sql(
        "BEGIN; SAVEPOINT s; TRUNCATE t; INSERT INTO t SELECT generate_series(1, 1001000); COMMIT",
    );
    wait_for_drift(&task, "t", "rewritten");
    // A scheduled comparison sleeps seven times as long as it works, and a busy machine slows both.
    wait::within(Duration::from_secs(1100), "the table matches", || {
        let status = task.status();
        let table = table_status(&status, "t");
        ensure!(table["verdict"]["reason"] == "1001000 rows", "{table}");
        ensure!(status["problemCount"] == 0, "{}", status["problems"]);
        Ok(true)
    })
    .unwrap();
}

#[test(guarantee = "A table that cannot be compared is a problem until that is dismissed")]
fn unknown_verdict_is_a_problem_that_is_dismissed_for_good() {
    let schema = "CREATE TABLE t (id int); ALTER TABLE t REPLICA IDENTITY FULL;
        INSERT INTO t SELECT generate_series(1, 20)";
    let builder = CdcTask::named("compared-unknown").schema(schema).with(DEBEZIUM).with(KEYS);
    let builder = builder.cluster(TestCluster::with_flag("few_compared_records"));
    let task = builder.with("snapshot.verifyInterval: 1s").start();

    let problem = task.wait_for_cause("unknown");
    assert_mentions(&problem.to_string(), &["has no key for a sample"]);
    task.follow_remedy(&problem, &["dismiss"]);
    let dismissed_at = table_status(&task.status(), "t")["verdict"]["at"].clone();
    let status = task.wait_for(|status| table_status(status, "t")["verdict"]["at"] != dismissed_at);
    assert_eq!(status["problemCount"], 0, "{status}");
}

#[test]
fn large_table_whose_records_have_all_expired_is_no_problem() -> Result<()> {
    let schema = format!("{TABLE}; INSERT INTO t SELECT g, 'x' FROM generate_series(1, 20) g");
    let builder = CdcTask::named("compared-expired").schema(&schema).with(DEBEZIUM).with(KEYS);
    let builder = builder.cluster(TestCluster::with_flag("few_compared_records"));
    let builder = builder.with(
        "target.createTopics: {enabled: true, partitions: 1, configs: {retention.ms: '600000'}}",
    );
    let mut task = builder.with("snapshot.verifyInterval: none").start();
    task.catch_up();
    let topic = topic_of(&task);
    for (partition, end) in task.kafka.end_offsets(&topic)?.written {
        task.kafka.delete_records(&topic, partition, end)?;
    }
    task.sql("UPDATE pg_class SET reltuples = 3e6 WHERE oid = 't'::regclass");

    task.update("snapshot.verifyInterval: 1s");
    let table = wait_for_table(&task, "t", |table| table["verdict"]["at"].is_string());
    assert_mentions(&table["verdict"]["reason"].to_string(), &["retention has removed"]);
    assert_eq!(task.status()["problemCount"], 0);
    Ok(())
}

#[test]
fn deleted_records_do_not_count_as_expired_while_the_retention_cannot_be_read() -> Result<()> {
    let kafka = Broker::lease();
    let proxy = KafkaProxy::in_front_of(&kafka)?;
    let schema = format!("{TABLE}; INSERT INTO t SELECT g, 'x' FROM generate_series(1, 20) g");
    let builder = CdcTask::named("compared-unread").kafka(&kafka).schema(&schema);
    let task = builder
        .cluster(TestCluster::with_flag("target_log_poll=1s,failing_job=1s"))
        .with(DEBEZIUM)
        .with(KEYS)
        .with("target.createTopics: {enabled: true, partitions: 1, configs: {retention.ms: '-1'}}")
        .with(&format!("target.brokers: ['{}']", proxy.bootstrap()?))
        .with("snapshot.verifyInterval: none")
        .start();
    task.catch_up();

    proxy.injector().failing(&["DescribeConfigs"], Failure::Error, || {
        kafka.delete_records(&topic_of(&task), 0, 12).unwrap();
        task.exits("verify", 4, &["configuration of topic"]);
        task.wait_for_cause("target_logs");
    });
    task.exits("verify", 1, &[]);
    assert_mentions(&task.wait_for_cause("unexplained").to_string(), &["12 missing rows"]);
    Ok(())
}

#[test]
fn sampled_table_whose_rows_cannot_be_counted_has_an_unknown_verdict() -> Result<()> {
    let builder = CdcTask::named("compared-uncounted").with(DEBEZIUM).with(KEYS);
    let mut task = builder.with("snapshot.verifyInterval: none").create();
    let replacements = &[("LIMIT 9223372036854775807)", "LIMIT 1 / 0)")];
    let proxy = Simulation { replacements, ..Simulation::default() }.in_front_of(&task.address)?;
    task.set(&format!("source.hosts: [{}]", proxy.hosts()));
    task.launch("");
    task.insert(1..=3);
    task.catch_up();
    task.sql("UPDATE pg_class SET reltuples = 3e6 WHERE oid = 't'::regclass");

    task.update("snapshot.verifyInterval: 1s");
    let table = wait_for_table(&task, "t", |table| table["verdict"]["at"].is_string());
    assert_eq!(table["verdict"]["result"], "unknown", "{table}");
    assert_mentions(&task.wait_for_cause("unknown").to_string(), &["could not be counted"]);
    Ok(())
}

#[test]
fn records_that_others_write_during_a_pause_are_noticed() {
    let schema = format!("{TABLE}; INSERT INTO t SELECT g, 'x' FROM generate_series(1, 3) g");
    let task = CdcTask::named("compared-paused").schema(&schema).with(DEBEZIUM).with(KEYS).start();
    last_match(&task, "t");
    let topic = topic_of(&task);
    task.pause();
    alter_topic(&task, &topic);
    task.resume();
    task.wait_for_cause("unexplained");
}

/// Starts a task that compares a table of three rows hourly, and waits for the first match.
fn start_hourly(name: &str, schema: &str, lines: &str) -> CdcTask {
    let schema = format!("{schema}; INSERT INTO t SELECT g, 'x' FROM generate_series(1, 3) g");
    let builder = CdcTask::named(name).cluster(TestCluster::with_flag("target_log_poll=1s"));
    let task = builder.schema(&schema).with(DEBEZIUM).with(KEYS).with(lines).start();
    last_match(&task, "t");
    task
}

/// Kills the task's only node, does something meanwhile, and starts the node again.
fn while_killed(task: &mut CdcTask, meanwhile: impl FnOnce(&CdcTask)) {
    let node = task.cluster.owner(&task.name).unwrap().name;
    task.cluster.kill(&node).unwrap();
    meanwhile(task);
    task.cluster.restart(&node).unwrap();
}

fn tombstone(id: i32) -> ProducerRecord {
    let key = Some(json!({"id": id}).to_string().into_bytes());
    ProducerRecord { key, ..ProducerRecord::default() }
}

#[test]
fn tombstone_that_is_written_while_the_node_is_down_is_noticed() {
    let mut task = start_hourly("compared-down", TABLE, "");
    let topic = topic_of(&task);
    while_killed(&mut task, |task| drop(task.kafka.send(&topic, &[tombstone(2)])));
    assert_mentions(&task.wait_for_cause("unexplained").to_string(), &["1 missing row"]);
}

#[test]
fn young_records_that_are_deleted_while_the_node_is_down_do_not_count_as_expired() {
    let week = "target.createTopics: {enabled: true, partitions: 1, \
                configs: {cleanup.policy: delete, retention.ms: '604800000'}}";
    let mut task = start_hourly("compared-purged", TABLE, week);
    let topic = topic_of(&task);
    while_killed(&mut task, |task| task.kafka.delete_records(&topic, 0, 2).unwrap());
    let problem = task.wait_for_cause("unexplained").to_string();
    assert_mentions(&problem, &["2 missing rows", "before their retention had passed"]);
}

#[test]
fn aborted_records_are_no_signal_and_delay_none() -> Result<()> {
    let schema = format!("{TABLE}; CREATE TABLE u (LIKE t INCLUDING ALL)");
    let task = start_hourly("compared-aborted", &schema, "");
    let [first_match, match_of_u] = ["t", "u"].map(|table| last_match(&task, table));
    let topic = topic_of(&task);
    let mut monitor = Writer::start(&task.kafka, "none", Some("compared-aborted-monitor"))?;
    for _ in 0..3 {
        monitor.begin()?;
        monitor.send(&topic, &[tombstone(1)])?;
        monitor.abort()?;
    }

    // A later signal of another table shows that the polls have passed the aborted records.
    let other = table_status(&task.status(), "u")["topic"].as_str().unwrap().to_owned();
    task.kafka.send(&other, &[tombstone(1)]);
    next_match(&task, "u", &match_of_u);
    assert_eq!(last_match(&task, "t"), first_match);

    task.kafka.send(&topic, &[tombstone(2)]);
    task.wait_for_cause("unexplained");
    Ok(())
}

#[test]
fn difference_of_task_verify_is_the_verdict_at_once_and_outlasts_a_kill() {
    let schema = format!("{TABLE}; INSERT INTO t SELECT g, 'x' FROM generate_series(1, 3) g");
    let builder = CdcTask::named("compared-at-once").cluster(TestCluster::start(1, 1));
    let builder = builder.schema(&schema).with(DEBEZIUM).with(KEYS);
    let mut task = builder.with("snapshot.verifyInterval: none").start();
    task.catch_up();
    alter_topic(&task, &topic_of(&task));

    task.exits("verify", 1, &[]);
    task.sql("CREATE TABLE u (LIKE t INCLUDING ALL)");
    while_killed(&mut task, |_| {});
    let table = wait_for_drift(&task, "t", "unexplained");
    assert_eq!(table["verdict"]["result"], "differs", "{table}");
}

#[test]
fn repeated_record_of_a_table_without_a_key_is_a_difference() {
    let schema = "CREATE TABLE t (id int, note text); ALTER TABLE t REPLICA IDENTITY FULL";
    let task = start_hourly("compared-repeated", schema, "");
    let topic = topic_of(&task);
    let Record { key, value, .. } = task.kafka.records(&topic).remove(0);
    task.kafka.send(&topic, &[ProducerRecord { key, value, ..ProducerRecord::default() }]);
    assert_mentions(&task.wait_for_cause("unexplained").to_string(), &["1 extra row"]);
    task.exits("verify", 1, &[]);
}

#[test]
fn truncate_that_is_delivered_causes_no_warning_and_no_repair() {
    let mut task = start_hourly("compared-truncated", TABLE, "snapshot.method: auto");
    for rows in 4..=6 {
        task.sql(&format!("TRUNCATE t; INSERT INTO t SELECT generate_series(1, {rows})"));
        wait_for_table(&task, "t", |table| {
            assert_eq!(items(&table["drift"]).count(), 0, "{table}");
            table["verdict"]["reason"] == format!("{rows} rows")
        });
    }
    assert_topic_equals(&mut task, "t");

    // The rewrite has the transaction of the truncate.
    task.sql(
        "TRUNCATE t; INSERT INTO t VALUES (1, 'x'); ALTER TABLE t ALTER note TYPE text USING 'y'",
    );
    task.wait_for_log(&["is repaired: 1 written"]);
    assert_eq!(task.run("logs").matches("truncated").count(), 1, "{}", task.run("logs"));
}

#[test]
fn task_verify_writes_the_verdict_of_a_task_without_a_schedule() {
    let schema = format!("{TABLE}; INSERT INTO t SELECT g, 'x' FROM generate_series(1, 3) g");
    let builder = CdcTask::named("compared-on-request").schema(&schema).with(DEBEZIUM).with(KEYS);
    let task = builder.with("snapshot.verifyInterval: none").start();
    task.catch_up();
    let status = task.status();
    assert_eq!(table_status(&status, "t")["verdict"]["result"], "unknown");
    assert_eq!(status["problemCount"], 0, "{status}");

    assert_matches(&task, "");
    wait_until_matched(&task);
    alter_topic(&task, &topic_of(&task));
    task.exits("verify", 1, &[]);
    task.follow_remedy(&task.wait_for_cause("unexplained"), &["--repair"]);
    wait_until_matched(&task);
    assert_mentions(&task.run("describe"), &["VERDICT", "after a repair wrote 2"]);
}

#[test]
fn stray_record_is_reported_until_it_is_dismissed_and_the_rest_is_compared() {
    let mut task = start_matched("compared-stray");
    let topic = topic_of(&task);
    task.kafka.send(&topic, &[ProducerRecord::value("hello")]);

    let status = task.wait_for(|status| status["problems"][0]["cause"] == "stray_records");
    assert_mentions(&status["problems"][0].to_string(), &["1 record in another format"]);
    assert_eq!(assert_matches(&task, "")[0]["strayRecords"], 1);
    let [dismiss] = commands(&status["problems"][0])[..] else { panic!("{status}") };
    task.cluster.run(dismiss.trim_start_matches("tidewire "));
    let running_match = next_match(&task, "t", &last_match(&task, "t"));
    next_match(&task, "t", &running_match);
    assert_eq!(task.status()["problemCount"], 0);

    // The repair of a truncated table has to delete rows.
    task.sql("TRUNCATE t; INSERT INTO t VALUES (4, 'x')");
    task.exits("verify --repair --yes", 0, &[]);
    assert_eq!(assert_matches(&task, "")[0]["rows"], 1);
}

#[test]
fn new_key_that_no_record_has_yet_is_no_unexplained_difference() {
    let mut task = start_matched("compared-rekeyed");

    task.sql("ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (note)");
    wait_for_table(&task, "t", |table| {
        assert!(!table["drift"].to_string().contains("unexplained"), "{table}");
        table["comparison"]["obstacle"].to_string().contains("its key has changed")
    });
}
