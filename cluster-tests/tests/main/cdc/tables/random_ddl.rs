//! Seeded random DDL with pauses and a node kill. With `onDrift: repair`, every topic ends up equal to
//! its table.

use std::thread;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use tidewire_cluster_tests::prelude::*;
use tidewire_cluster_tests::seed;

use super::first_difference;
use crate::cdc::support::DEBEZIUM;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const STEPS: u32 = 120;

/// `$t` and `$u` are tables, `$n` is the step, and `$id` is an ID that recurs.
const CREATE: &str = "CREATE TABLE $t (id int PRIMARY KEY, code int NOT NULL, n int)";
const WRITES: &[&str] = &[
    "INSERT INTO $t (id, code) SELECT g, g FROM generate_series($id, $id + 5) g ON CONFLICT DO NOTHING",
    "INSERT INTO $t (id, code, n) VALUES (1000 + $n, 1000 + $n, $n)",
    "UPDATE $t SET n = $n WHERE id BETWEEN $id AND $id + 5",
    "DELETE FROM $t WHERE id = $id",
];
const DDL: &[&str] = &[
    "$create",
    "$create; ALTER TABLE $t REPLICA IDENTITY FULL",
    "$create PARTITION BY RANGE (id); CREATE TABLE parts.p$n PARTITION OF $t DEFAULT",
    "DROP TABLE $t",
    "DROP TABLE $t; $create; INSERT INTO $t VALUES ($id, $id)",
    "ALTER TABLE $t RENAME TO $u",
    "ALTER TABLE $t RENAME TO swap; ALTER TABLE $u RENAME TO $t; ALTER TABLE swap RENAME TO $u",
    "ALTER TABLE $t ALTER n TYPE bigint USING n::int + 1",
    "ALTER TABLE $t ALTER n TYPE text",
    "ALTER TABLE $t ADD c$n int NOT NULL DEFAULT $n",
    "CALL parts.rekey('$t', 'code')",
    "CALL parts.rekey('$t', 'id')",
    "CREATE TABLE parts.p$n (LIKE $t INCLUDING ALL);
     INSERT INTO parts.p$n (id, code) VALUES (2000 + $n, 2000 + $n);
     ALTER TABLE $t ATTACH PARTITION parts.p$n FOR VALUES FROM (2000 + $n) TO (2001 + $n)",
    "TRUNCATE $t",
];
const SCHEMA: &str = "CREATE SCHEMA parts;
     CREATE PROCEDURE parts.rekey(t regclass, key text) LANGUAGE plpgsql AS $$ BEGIN
       EXECUTE format('ALTER TABLE %s DROP CONSTRAINT %I, ADD PRIMARY KEY (%I)', t,
         (SELECT conname FROM pg_constraint WHERE conrelid = t AND contype = 'p'), key);
     END $$;
     CREATE TABLE a (id int PRIMARY KEY, code int NOT NULL, n int);
     CREATE TABLE b (LIKE a INCLUDING ALL) PARTITION BY RANGE (id);
     CREATE TABLE parts.b PARTITION OF b DEFAULT";

/// Runs one of `templates`. Returns `false` if it does not apply, for example to a missing table.
fn try_one(task: &mut CdcTask, random: &mut StdRng, templates: &[&str], step: u32) -> bool {
    let statements = templates
        .choose(random)
        .unwrap()
        .replace("$create", CREATE)
        .replace("$t", NAMES.choose(random).unwrap())
        .replace("$u", NAMES.choose(random).unwrap())
        .replace("$id", &random.random_range(1..30).to_string())
        .replace("$n", &step.to_string());
    task.client.batch_execute(&statements).is_ok()
}

fn run(name: &str, publication: &str, lines: &str) {
    let task = CdcTask::named(name).schema(&format!("{SCHEMA}; {publication}")).with(DEBEZIUM);
    let task = task.cluster(TestCluster::start(1, 2)).kafka(&Broker::lease()).with(lines);
    let mut task = task
        .with("objects.0.tables: ['public.*']\nsnapshot: {mode: initial, onDrift: repair}")
        .start();
    let (mut random, mut applied) = (StdRng::seed_from_u64(seed()), 0);
    for step in 1..=STEPS {
        applied += u32::from(try_one(&mut task, &mut random, DDL, step));
        for _ in 0..4 {
            try_one(&mut task, &mut random, WRITES, step);
        }
        match step {
            30 | 90 => task.pause(),
            40 | 100 => task.resume(),
            65 => faults::kill_owner(&mut task).unwrap(),
            _ => thread::sleep(Duration::from_millis(random.random_range(0..300))),
        }
        if step % 5 == 4 {
            let status = task.status();
            assert_ne!(status["phase"], "Failed", "seed {}: {status}", seed());
        }
    }
    assert!(applied > STEPS / 4, "only {applied} statements applied");
    for table in task.texts("SELECT tablename::text FROM pg_tables WHERE schemaname = 'public'") {
        until(&format!("table {table} equals its topic (seed {})", seed()), || {
            let status = task.status();
            assert_ne!(status["phase"], "Failed", "seed {}: {status}", seed());
            first_difference(&mut task, &table)
                .map_or(Ok(true), |it| Err(anyhow::anyhow!("{it}\n{status}")))
        });
    }
}

#[test]
fn managed_publication_survives_random_ddl() {
    run("random-ddl", "", "");
}

#[test]
fn publication_for_all_tables_survives_random_ddl() {
    let publication = "CREATE PUBLICATION theirs FOR ALL TABLES WITH (publish_via_partition_root)";
    run("random-ddl-all", publication, "source.publication: {mode: existing, name: theirs}");
}
