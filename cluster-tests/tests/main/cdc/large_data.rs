//! Very large rows and transactions, wide tables and thousands of tables. Every change must arrive
//! once with the correct values.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use postgres::Client;
use tidewire_cluster_tests::{kafka, postgres};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::oracle::expected::keys;
use tidewire_testbed::oracle::{Format, OracleSlot, prove};
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::{Kafka, KafkaOptions};
use tidewire_testbed::task::TaskDocument;

const NAME: &str = "sizes";
const TIMEOUT: Duration = Duration::from_secs(180);
/// Number of tables in addition to `wide` and `big`.
const TABLES: usize = 2_000;
/// PostgreSQL's maximum number of columns per table.
const COLUMNS: usize = 1_600;
const BIG: usize = 100 << 20;
const SAVEPOINTS: usize = 100_000;

fn create(client: &mut Client) {
    let mut wide = "CREATE TABLE public.wide (id int PRIMARY KEY".to_owned();
    for column in 1..COLUMNS {
        write!(wide, ", c{column} int").unwrap();
    }
    client.batch_execute(&format!("{wide})")).unwrap();
    client.batch_execute("CREATE TABLE public.big (id int PRIMARY KEY, n int, doc text)").unwrap();
    create_many(client);
}

fn create_many(client: &mut Client) {
    let many = format!(
        "DO $$ BEGIN FOR t IN 0..{} LOOP
           EXECUTE format('CREATE TABLE public.m%s (id int PRIMARY KEY, note text)', t);
         END LOOP; END $$",
        TABLES - 1
    );
    client.batch_execute(&many).unwrap();
}

/// Returns a statement that inserts into all the numbered tables in one transaction.
fn touch_all(row: usize) -> String {
    format!(
        "DO $$ BEGIN FOR t IN 0..{} LOOP
           EXECUTE format('INSERT INTO public.m%s VALUES ({row}, ''in all'')', t);
         END LOOP; END $$",
        TABLES - 1
    )
}

/// Writes the test changes. Every tenth subtransaction is rolled back.
fn change(client: &mut Client) {
    let columns: Vec<_> = (1..COLUMNS).map(|column| column.to_string()).collect();
    let statements = [
        format!("INSERT INTO public.wide VALUES (1, {})", columns.join(", ")),
        "UPDATE public.wide SET c1599 = NULL; UPDATE public.wide SET id = 2".to_owned(),
        format!("INSERT INTO public.big VALUES (1, 1, repeat('0123456789abcdef', {}))", BIG / 16),
        "UPDATE public.big SET n = 2; DELETE FROM public.big".to_owned(),
        touch_all(0),
        format!(
            "DO $$ BEGIN FOR s IN 1..{SAVEPOINTS} LOOP BEGIN
               INSERT INTO public.m0 VALUES (s, 's');
               IF s % 10 = 0 THEN RAISE EXCEPTION 'back'; END IF;
             EXCEPTION WHEN OTHERS THEN NULL; END; END LOOP; END $$"
        ),
    ];
    for statement in statements {
        client.batch_execute(&statement).unwrap();
    }
}

#[test]
#[ignore = "long"]
fn large_rows_tables_and_transactions_arrive_once() {
    let address = postgres().create_database(NAME).unwrap();
    let mut client = address.connect().unwrap();
    create(&mut client);
    let tables: Vec<_> = ["wide".to_owned(), "big".to_owned()]
        .into_iter()
        .chain((0..TABLES).map(|table| format!("m{table}")))
        .map(|table| format!("public.{table}"))
        .collect();
    let tables: Vec<_> = tables.iter().map(String::as_str).collect();
    let mut oracle_slot = OracleSlot::create(&mut client, "truth_sizes", &tables).unwrap();
    kafka().create_topic(NAME, 4, &[("max.message.bytes", "209715200")]).unwrap();
    let options = ClusterOptions { coordinators: 1, nodes: 1, ..ClusterOptions::default() };
    let cluster = Cluster::start(options).unwrap();
    let objects: Vec<_> = tables.iter().map(|table| (*table, NAME)).collect();
    let document = TaskDocument {
        name: NAME,
        postgres: &address,
        bootstrap: &kafka().bootstrap(),
        objects: &objects,
        format: Format::DtsAvro.document(),
        partition: "by_primary_key",
    };
    let started = Instant::now();
    let yaml = format!("{}limits: {{recordBytes: 200MiB}}\n", document.yaml());
    cluster.apply_and_start(&yaml).unwrap();
    cluster.wait(NAME, "Synchronizing", TIMEOUT).unwrap();
    eprintln!(
        "{} tables: prechecked, published and started in {:?}",
        tables.len(),
        started.elapsed()
    );

    change(&mut client);
    cluster.wait(NAME, "caught-up", TIMEOUT).unwrap();
    let changes = oracle_slot.take(&mut client).unwrap();
    assert_eq!(changes.len(), 3 + 3 + TABLES + SAVEPOINTS / 10 * 9);
    let keys = keys(&mut client, &tables).unwrap();
    let records = Reader::until_end(kafka(), &[NAME]).unwrap();
    let proof = prove(&changes, &keys, Format::DtsAvro, 4, records).unwrap();
    assert!(proof.holds(), "{proof}");
    oracle_slot.drop(&mut client).unwrap();
}

#[test]
#[ignore = "long"]
fn topic_per_table_scales_to_thousands_of_tables() {
    const NAME: &str = "topic-each";
    const ROWS: usize = 20;
    let address = postgres().create_database("topic_each").unwrap();
    let mut client = address.connect().unwrap();
    create_many(&mut client);
    let names: Vec<_> = (0..TABLES).map(|table| format!("public.m{table}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let mut oracle_slot = OracleSlot::create(&mut client, "truth_topic_each", &names).unwrap();
    let kafka = Kafka::start(KafkaOptions::default()).unwrap();
    let options = ClusterOptions { coordinators: 1, nodes: 2, ..ClusterOptions::default() };
    let cluster = Cluster::start(options).unwrap();
    let document = TaskDocument {
        name: NAME,
        postgres: &address,
        bootstrap: &kafka.bootstrap(),
        objects: &[("public.*", "'{schema}.{table}'")],
        format: Format::DtsAvro.document(),
        partition: "by_primary_key",
    };
    let create_topics =
        "  createTopics: {enabled: true, partitions: 1, replicationFactor: 1}\nformat:";
    let yaml = document.yaml().replacen("format:", create_topics, 1).replacen("\"*\"", "*", 1);
    let started = Instant::now();
    cluster.apply_and_start(&yaml).unwrap();
    cluster.wait(NAME, "Synchronizing", TIMEOUT).unwrap();
    eprintln!("{TABLES} topics: prechecked, created and started in {:?}", started.elapsed());

    let started = Instant::now();
    for row in 0..ROWS {
        client.batch_execute(&touch_all(row)).unwrap();
        if row == ROWS / 2 {
            process::signal(cluster.owner(NAME).unwrap().pid, Signal::KILL).unwrap();
        }
    }
    cluster.wait(NAME, "caught-up", TIMEOUT).unwrap();
    eprintln!("{ROWS} rows in each, with a killed owner, in {:?}", started.elapsed());
    let changes = oracle_slot.take(&mut client).unwrap();
    assert_eq!(changes.len(), TABLES * ROWS);
    let keys = keys(&mut client, &names).unwrap();
    let records = Reader::until_end(&kafka, &names).unwrap();
    let proof = prove(&changes, &keys, Format::DtsAvro, 1, records).unwrap();
    assert!(proof.holds(), "{proof}");
    oracle_slot.drop(&mut client).unwrap();
}
