//! The task of `tidewire init` on PostgreSQL 19, with that release's default `wal_level` and its
//! new types.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::oracle::fold::Fold;
use tidewire_testbed::servers::postgres::PostgresAddress;
use tidewire_testbed::wait::TIMEOUT;

use super::table_rows;
use crate::cdc::support::{V19, has_row, while_writing};

const SCHEMA: &str = "
    CREATE TABLE t (id int PRIMARY KEY, n int, wide oid8, db regdatabase, dbs regdatabase[])
        PARTITION BY RANGE (id);
    CREATE TABLE t_low PARTITION OF t FOR VALUES FROM (0) TO (1000);
    INSERT INTO t SELECT g, 0, '18446744073709551615', 'shop', '{shop,postgres}'
        FROM generate_series(1, 500) g";

#[test]
fn topic_equals_its_table_although_wal_level_is_replica() -> Result<()> {
    let server = dedicated_postgres(V19, &[("wal_level", "replica")]);
    let kafka = Broker::lease();
    let mut client = server.connect()?;
    client.batch_execute(SCHEMA)?;
    let is_logical = "SELECT WHERE current_setting('effective_wal_level') = 'logical'";
    assert!(!has_row(&mut client, is_logical));

    let PostgresAddress { host, port, user, password, .. } = server.address();
    let mut machine = Machine::default();
    machine.variables.push(("PGPASSWORD", password.clone()));
    let source = format!("postgres://{user}@{host}:{port}/shop");
    let init =
        format!("init --source {source} --brokers {} --format canal_json", kafka.bootstrap());
    let [document, notes] = machine.exits(&init, 0);
    assert!(!notes.contains("wal_level"), "{notes}");
    let mut document: Value = serde_saphyr::from_str(&document)?;
    document["format"]["headers"] = "identity".into();
    machine.write("tasks.yaml", document);

    let mut writer = server.connect()?;
    let write = |round: i32| {
        let update = format!("UPDATE t SET n = n + 1 WHERE id = {}", round % 500);
        writer.batch_execute(&update).unwrap();
    };
    while_writing(write, || {
        let mut run = machine.run("");
        machine.catch_up("shop");
        assert!(has_row(&mut client, is_logical));
        run.stop(Signal::KILL, TIMEOUT);
        let partition = "CREATE TABLE t_high PARTITION OF t FOR VALUES FROM (1000) TO (2000);
                         INSERT INTO t VALUES (1000, 0, '1', 'postgres', '{}')";
        client.batch_execute(partition).unwrap();
        client.batch_execute("REPACK (CONCURRENTLY) t_low").unwrap();
    });

    let _run = machine.run("");
    machine.catch_up("shop");
    let fold = Fold::of(Format::CanalJson, &kafka.records("shop.public.t"))?;
    assert_eq!(fold.rows, table_rows(&mut client, "TABLE t"));
    machine.exits("task verify shop", 0);
    Ok(())
}
