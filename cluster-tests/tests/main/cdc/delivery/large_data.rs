//! Large rows and transactions, wide tables and thousands of tables. Every change must arrive once
//! with the correct values.

use postgres::Client;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::oracle::prove;
use tidewire_testbed::servers::KafkaOptions;

use crate::cdc::support::V17;

/// The number of tables called `mN`.
const TABLES: usize = 2_000;
/// PostgreSQL's maximum number of columns per table.
const COLUMNS: usize = 1_600;
const BIG_VALUE_BYTES: usize = 100 << 20;
const SAVEPOINTS: usize = 100_000;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);

/// Counts Kafka transactions by their commit markers, which take one offset each.
#[test(guarantee = "With `atomic: true`, a source transaction is one Kafka transaction")]
fn atomic_option_uses_one_kafka_transaction() {
    let transactions = |name, lines| {
        let mut task = CdcTask::named(name).with(lines).start();
        // A task's first Kafka transaction is limited to 1 MiB.
        task.sql("INSERT INTO t SELECT g, repeat('x', 2000) FROM generate_series(1, 1500) g");
        assert_eq!(task.verify_inserts(), 1_500);
        task.stable_records().unwrap() - 1_500
    };
    assert_eq!(transactions("whole", "atomic: true"), 1);
    assert!(transactions("in-parts", "") > 1);
}

fn numbered_tables() -> Vec<String> {
    (0..TABLES).map(|table| format!("public.m{table}")).collect()
}

/// Returns a block that runs `statement` for each numbered table, with its number for `%s`.
fn for_each_table(statement: &str) -> String {
    let last = TABLES - 1;
    format!(
        "DO $$ BEGIN FOR t IN 0..{last} LOOP EXECUTE format('{statement}', t); END LOOP; END $$"
    )
}

fn insert_into_all(id: usize) -> String {
    for_each_table(&format!("INSERT INTO m%s VALUES ({id}, ''in all'')"))
}

fn create_numbered(client: &mut Client) -> Result<()> {
    Ok(client.batch_execute(&for_each_table("CREATE TABLE m%s (id int PRIMARY KEY, note text)"))?)
}

#[test]
fn large_rows_tables_and_transactions_arrive_once() {
    let server = dedicated_postgres(V17, &[]);
    let columns: String = (1..COLUMNS).map(|column| format!(", c{column} int")).collect();
    let values: String = (1..COLUMNS).map(|column| format!(", {column}")).collect();
    let schema = format!(
        "CREATE TABLE wide (id int PRIMARY KEY{columns});
         CREATE TABLE big (id int PRIMARY KEY, n int, doc text)"
    );
    let numbered = numbered_tables();
    let mut tables = vec!["public.wide", "public.big"];
    tables.extend(numbered.iter().map(String::as_str));
    let task = CdcTask::named("sizes").tables(&tables, create_numbered).schema(&schema);
    let task = task.server(&server).kafka(&Broker::lease()).cluster(TestCluster::start(1, 1));
    let mut task = task.with("limits.recordBytes: 200MiB").create();
    task.kafka.alter_topic_config("sizes", &[("max.message.bytes", Some("209715200"))]).unwrap();
    task.launch("");

    task.sql(&format!("INSERT INTO wide VALUES (1{values})"));
    task.sql("UPDATE wide SET c1599 = NULL; UPDATE wide SET id = 2");
    let repeats = BIG_VALUE_BYTES / 16;
    task.sql(&format!("INSERT INTO big VALUES (1, 1, repeat('0123456789abcdef', {repeats}))"));
    task.sql("UPDATE big SET n = 2; DELETE FROM big");
    task.sql(&insert_into_all(0));
    // Every tenth subtransaction is rolled back.
    task.sql(&format!(
        "DO $$ BEGIN FOR s IN 1..{SAVEPOINTS} LOOP BEGIN
           INSERT INTO m0 VALUES (s, 's');
           IF s % 10 = 0 THEN RAISE EXCEPTION 'back'; END IF;
         EXCEPTION WHEN OTHERS THEN NULL; END; END LOOP; END $$"
    ));
    task.catch_up_timeout = CATCH_UP_TIMEOUT;
    assert_eq!(task.prove().unwrap().rows, (3 + 3 + TABLES + SAVEPOINTS / 10 * 9) as u64);
}

#[test]
fn topic_per_table_scales_to_thousands_of_tables() {
    const ROWS: usize = 20;
    let (server, kafka) = (dedicated_postgres(V17, &[]), Broker::start(KafkaOptions::default()));
    let numbered = numbered_tables();
    let tables: Vec<_> = numbered.iter().map(String::as_str).collect();
    let task = CdcTask::named("topic-each").tables(&tables, create_numbered).with(
        "objects: [{tables: ['public.*'], topic: '{schema}.{table}'}]
         target.createTopics: {enabled: true, partitions: 1, replicationFactor: 1}",
    );
    let mut task = task.server(&server).kafka(&kafka).cluster(TestCluster::start(1, 2)).start();
    for id in 0..ROWS {
        task.sql(&insert_into_all(id));
        if id == ROWS / 2 {
            task.cluster.kill(&task.settled_owner().unwrap().name).unwrap();
        }
    }
    task.catch_up_timeout = CATCH_UP_TIMEOUT;
    let (changes, keys) = task.expected_changes().unwrap();
    assert_eq!(changes.len(), TABLES * ROWS);
    let records = Reader::until_end(&kafka, &tables).unwrap();
    let proof = prove(&changes, &keys, Format::DtsAvro, 1, records).unwrap();
    assert!(proof.holds(), "{proof}");
}
