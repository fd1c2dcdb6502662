//! A task with so many tables that it stores its position in parts, and skips polls of the catalog.

use anyhow::Context;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::KafkaOptions;
use tidewire_testbed::wait;

use crate::cdc::support::V17;

const TABLES: usize = 520;
const POSITIONS: &str = "__tidewire_positions";

fn for_each_table(statement: &str) -> String {
    format!(
        "DO $$ BEGIN FOR t IN 1..{TABLES} LOOP EXECUTE format('{statement}', t); END LOOP; END $$"
    )
}

/// Waits until the broker has removed the first record of the positions topic.
fn compact_positions(task: &mut CdcTask) -> Result<()> {
    let settings = [("segment.ms", Some("100")), ("min.cleanable.dirty.ratio", Some("0"))];
    task.kafka.alter_topic_config(POSITIONS, &settings)?;
    let mut id = 100;
    wait::until("the positions are compacted", || {
        id += 1;
        task.sql(&format!("INSERT INTO t1 VALUES ({id})"));
        anyhow::Ok(task.kafka.records(POSITIONS).first().is_some_and(|first| first.offset > 0))
    })
}

#[test(guarantee = "The position that a commit writes does not grow with the number of tables")]
fn small_positions_survive_compaction_and_a_failover() -> Result<()> {
    let settings = vec![("log.cleaner.backoff.ms".to_owned(), "100".to_owned())];
    let kafka = Broker::start(KafkaOptions { settings, ..KafkaOptions::default() });
    let server = dedicated_postgres(V17, &[]);
    let builder = CdcTask::named("many-tables").server(&server).kafka(&kafka);
    let mut task = builder
        .cluster(TestCluster::start(1, 2))
        .schema(&for_each_table(
            "CREATE TABLE t%1$s (id int PRIMARY KEY); INSERT INTO t%1$s VALUES (1)",
        ))
        .with(
            "objects: [{tables: ['public.*'], topic: 'many-tables'}]
             snapshot.mode: initial",
        )
        .start();
    task.catch_up();

    task.sql("INSERT INTO t1 VALUES (2)");
    task.catch_up();
    let position = kafka.records(POSITIONS).pop().context("no position")?;
    let bytes = position.value.context("a tombstone")?.len();
    assert!(bytes < 500, "{bytes} bytes");

    compact_positions(&mut task)?;
    task.cluster.kill(&task.settled_owner()?.name)?;
    task.sql(&for_each_table("INSERT INTO t%s VALUES (3)"));
    task.catch_up();

    // Both are found although polls are skipped, and without a change in the stream.
    task.sql("ALTER TABLE t7 ALTER id TYPE bigint USING id + 10");
    task.wait_for_cause("rewritten");
    task.sql("CREATE TABLE later AS SELECT 1 AS id; ALTER TABLE later ADD PRIMARY KEY (id)");
    task.wait_for(|status| items(&status["tables"]).count() == TABLES + 1);
    task.catch_up();

    let in_first_table = task.texts("SELECT id::text FROM t1").len();
    assert_eq!(kafka.records("many-tables").len(), in_first_table + 2 * (TABLES - 1) + 1);
    Ok(())
}

/// With `small_inputs`, a transaction adds or drops two tables instead of thousands.
#[test]
fn tables_are_published_in_several_transactions() {
    let create = |first: u32, last: u32| {
        format!(
            "DO $$ BEGIN FOR t IN {first}..{last} LOOP EXECUTE format(\
             'CREATE TABLE t%1$s (id int PRIMARY KEY); INSERT INTO t%1$s VALUES (1)', t); \
             END LOOP; END $$"
        )
    };
    let mut task = CdcTask::named("batches")
        .cluster(TestCluster::with_flag("small_inputs"))
        .schema(&create(1, 5))
        .with(
            "objects: [{tables: ['public.*'], topic: 'batches'}]
             snapshot.mode: initial",
        )
        .start();
    let transactions = "SELECT DISTINCT xmin::text FROM pg_publication_rel";
    assert_eq!(task.texts(transactions).len(), 3);

    task.sql(&create(6, 10));
    task.wait_for(|status| items(&status["tables"]).count() == 10);
    task.catch_up();
    assert_eq!(task.texts(transactions).len(), 6);

    task.pause();
    task.resume();
    task.catch_up();
    assert_eq!(task.kafka.records("batches").len(), 10);

    // Four tables move to the insert-only publication, and five leave the task.
    let moved = "[public.t2, public.t3, public.t4, public.t5], operations: [insert]";
    task.update(&format!(
        "objects: [{{tables: [public.t1], topic: batches}}, {{tables: {moved}, topic: batches}}]"
    ));
    task.wait_for(|status| items(&status["tables"]).count() == 5);
    task.sql("INSERT INTO t5 VALUES (2); INSERT INTO t10 VALUES (2)");
    task.catch_up();
    let entries = "SELECT concat_ws(' ', count(*), count(DISTINCT xmin::text)) \
                   FROM pg_publication_rel GROUP BY prpubid ORDER BY 1";
    assert_eq!(task.texts(entries), ["1 1", "4 2"]);

    task.pause();
    task.resume();
    task.catch_up();
    assert_eq!(task.kafka.records("batches").len(), 11);
}
