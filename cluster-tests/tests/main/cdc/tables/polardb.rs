//! The task of `tidewire init` on an imitation of PolarDB, or on the server in `TIDEWIRE_POSTGRES`.

use std::sync::atomic::{AtomicU32, Ordering};

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tidewire_cluster_tests::prelude::*;
use tidewire_cluster_tests::seed;
use tidewire_testbed::oracle::fold::Fold;
use tidewire_testbed::servers::postgres::{PostgresAddress, imitation, installed};

use super::{init, table_rows, table_status};
use crate::cdc::support::while_writing;

/// `whole` has PolarDB's default replica identity. The updates of `partial` omit `doc`.
const SCHEMA: &str = "
    CREATE TABLE whole (id int PRIMARY KEY, n int, doc text, polar_sys_rowid_attr serial UNIQUE);
    ALTER TABLE whole ALTER doc SET STORAGE EXTERNAL, REPLICA IDENTITY FULL;
    CREATE TABLE partial (LIKE whole INCLUDING ALL);
    ALTER TABLE partial REPLICA IDENTITY DEFAULT;
    INSERT INTO whole SELECT g, 0, repeat(g || ' ', CASE WHEN g % 10 = 0 THEN 1500 ELSE 1 END)
    FROM generate_series(1, 200) g;
    INSERT INTO partial TABLE whole";

/// Runs `check` while four sessions write. Each keeps its transaction open from one round to the
/// next, and has its own rows.
fn under_four_writers(database: &PostgresAddress, check: impl FnOnce()) {
    let commits = AtomicU32::new(0);
    let [a, b, c, d] = [0, 1, 2, 3].map(|number| {
        let mut client = database.connect().unwrap();
        let mut random = StdRng::seed_from_u64(seed() + number);
        let commits = &commits;
        move |_| {
            let id = random.random_range(0..50) * 4 + number;
            let statement = match random.random_range(0..10) {
                0 => format!("DELETE FROM $t WHERE id = {id} AND id % 10 <> 0"),
                1 => format!("INSERT INTO $t VALUES ({id}, 0, 'new') ON CONFLICT DO NOTHING"),
                _ => format!("UPDATE $t SET n = n + 1 WHERE id = {id}"),
            };
            let statements = ["whole", "partial"].map(|table| statement.replace("$t", table));
            client.batch_execute(&format!("COMMIT; BEGIN; {}", statements.join("; "))).unwrap();
            commits.fetch_add(1, Ordering::Relaxed);
        }
    });
    while_writing(a, || while_writing(b, || while_writing(c, || while_writing(d, check))));
    assert!(commits.into_inner() > 8, "the writers did not run");
}

fn topics_equal_their_tables(format: Format) -> Result<()> {
    let server = dedicated_postgres(&installed::version_or_default()?, &[]);
    let kafka = Broker::lease();
    let mut client = server.connect()?;
    client.batch_execute(&format!("{}; {SCHEMA}", imitation::POLARDB_SNAPSHOTS))?;
    let snapshot: String = client.query_one("SELECT txid_current_snapshot()::text", &[])?.get(0);
    assert_mentions(&snapshot, &[":0,"]);

    let (machine, _) = init(server.address(), &kafka, format, "");
    // This fails if a snapshot record contradicts the changes before it.
    let fold = |table: &str| Fold::of(format, &kafka.records(&format!("shop.public.{table}")));
    under_four_writers(server.address(), || {
        let mut run = machine.run("");
        machine.catch_up("shop");
        for _ in 0..10 {
            machine.exits("task snapshot shop --wait", 0);
        }

        // Only a repair delivers the new column's default for the rows that no session writes.
        for table in ["whole", "partial"] {
            client.batch_execute(&format!("ALTER TABLE {table} ADD added int DEFAULT 7")).unwrap();
        }
        for table in ["whole", "partial"] {
            until("the table is repaired", || {
                anyhow::Ok(fold(table)?.rows["200"].contains_key("added"))
            });
        }
        run.stop(Signal::KILL, Duration::ZERO);
    });

    // The load begins before its table is published, and ends after a later transaction.
    client.batch_execute("CREATE TABLE late (LIKE whole INCLUDING ALL)")?;
    let mut load = server.connect()?;
    load.batch_execute("BEGIN; INSERT INTO late SELECT g, 0, 'x' FROM generate_series(1, 101) g")?;
    client.batch_execute("UPDATE partial SET id = id + 1000 WHERE id % 20 = 0")?;
    let _run = machine.run("");
    machine.wait_for("shop", |status| {
        let table = table_status(status, "late");
        assert_ne!(table["state"], "streaming", "the open load was taken for ended");
        table.to_string().contains("waits for transaction")
    });
    load.batch_execute("COMMIT")?;
    machine.catch_up("shop");
    machine.wait_for("shop", |status| status["health"] == "healthy");

    for table in ["whole", "partial", "late"] {
        let rows = table_rows(&mut client, &format!("SELECT id, n, doc, added FROM {table}"));
        assert!(fold(table)?.rows == rows, "{table} differs");
    }
    assert!(fold("partial")?.snapshot_records["10"] > 10);
    machine.exits("task verify shop", 0);

    let mut moved = kafka.records("shop.public.partial");
    moved.retain(|record| record.key.as_deref() == Some(br#"{"id":"1020"}"#));
    assert!(moved[0].value.as_ref().unwrap().len() > 4_500, "the TOASTed value was not fetched");
    Ok(())
}

#[test(
    guarantee = "Snapshots, repairs and fetched values are exact with PolarDB's commit sequence \
                 numbers"
)]
fn topics_equal_their_tables_although_snapshots_list_no_transactions() -> Result<()> {
    topics_equal_their_tables(Format::DtsAvro)
}

#[test]
fn shareplex_topics_equal_their_tables() -> Result<()> {
    topics_equal_their_tables(Format::ShareplexJson)
}

#[test(guarantee = "With the document of `init`, Oracle types arrive as values")]
fn document_of_init_delivers_oracle_types_as_values() -> Result<()> {
    let database = postgres().create_database("oracle")?;
    let mut client = database.connect()?;
    client.batch_execute(imitation::ORACLE_TYPES)?;
    client.batch_execute(
        "CREATE TABLE emp (id int PRIMARY KEY, name oracle.varchar2(10), pay oracle.number(8, 2),
           hired oracle.oradate, terms tsquery);
         INSERT INTO emp VALUES (1, 'King', '2400.50', '2020-03-04 15:16:17')",
    )?;
    let kafka = Broker::lease();
    let (machine, notes) = init(&database, &kafka, Format::DebeziumJson, "");
    assert_mentions(&notes, &["types without an encoding: tsquery (as in"]);

    let _run = machine.run("");
    machine.catch_up("oracle");
    client.batch_execute("UPDATE emp SET name = name")?;
    machine.catch_up("oracle");

    let row = json!({"id": 1, "name": "King", "pay": "2400.50", "hired": 1_583_334_977_000_000_i64, "terms": null});
    let records = kafka.records("oracle.public.emp");
    let rows: Vec<_> = records.iter().map(|record| record.json()["after"].take()).collect();
    assert_eq!(rows, [row.clone(), row]);
    machine.exits("task verify oracle", 0);
    Ok(())
}
