//! A row whose text exceeds 1 GiB, so that PostgreSQL cannot send it.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::fault_points::FaultPoints;

use super::assert_topic_equals;
use crate::cdc::support::{DEBEZIUM, V17, json_values};

/// `log` has no key, so no repair would restore a change of it that a rewind skipped.
const SCHEMA: &str = "
    CREATE TABLE files (id int PRIMARY KEY, body bytea);
    CREATE TABLE t (id int PRIMARY KEY);
    CREATE TABLE log (id int); ALTER TABLE log REPLICA IDENTITY FULL";

#[test]
fn printed_commands_get_past_the_row_and_repair_the_rest() -> Result<()> {
    let server = dedicated_postgres(V17, &[]);
    let env = vec![FaultPoints::flags("short_intervals,small_backlogs")];
    let cluster = TestCluster::with(ClusterOptions { env, ..ClusterOptions::of(1, 1) })?;
    let keys = "objects.0: {tables: ['public.*']}
                snapshot: {mode: initial}
                source.unchangedValues: fetch
                onBadRecord: {deadLetterTopic: unsendable}
                target.createTopics: {enabled: true, partitions: 1}";
    let task = CdcTask::named("unsendable").server(&server).cluster(cluster).schema(SCHEMA);
    let mut task = task.with(DEBEZIUM).with(keys).start();
    task.catch_up();

    // The task meets the row in a backlog, first by SQL and then in the stream.
    task.pause();
    task.sql("INSERT INTO log VALUES (1)");
    task.sql(
        "INSERT INTO t VALUES (1);
         INSERT INTO files VALUES (1, 'a'),
             (2, convert_to(repeat(repeat('x', 1000), 540000), 'SQL_ASCII')), (3, 'b');
         INSERT INTO t VALUES (2)",
    );
    task.sql("INSERT INTO log VALUES (2); INSERT INTO t VALUES (3)");
    task.output("resume");
    let status = task.wait_for_error("Failed", &["cannot send a row", "1 GiB"]);
    task.wait_for_log(&["could not read the backlog by SQL"]);

    let printed = commands(&status["error"]);
    assert_eq!(printed.len(), 3, "{printed:?}");
    for command in &printed[..2] {
        task.cluster.run(command.trim_start_matches("tidewire"));
    }
    task.catch_up();
    let repair = task.cluster.output(printed[2].trim_start_matches("tidewire"));
    assert_mentions(&repair.stdout, &["public.files: has 1 row that cannot be delivered"]);
    assert_topic_equals(&mut task, "t");
    assert_topic_equals(&mut task, "log");
    let ids = |task: &CdcTask| {
        let events = json_values(task, "unsendable.public.files");
        Value::from_iter(events.iter().map(|event| event["after"]["id"].clone()))
    };
    assert_eq!(ids(&task), json!([1, 3]));
    assert_mentions(&task.output("verify --table public.files --show-keys").stdout, &["id=2"]);

    // A fetched value and a snapshot meet the row too.
    task.sql("UPDATE files SET id = 2 WHERE id = 2");
    task.catch_up();
    task.run("snapshot --table public.files --wait");
    assert_eq!(ids(&task), json!([1, 3, 1, 3]));
    let letters = json_values(&task, "unsendable");
    assert!(letters.len() >= 2, "{letters:?}");
    for letter in letters {
        assert_eq!(
            letter["row"],
            r#"{"new":{"id":"2","body":"__tidewire_omitted_1080000002_bytes"}}"#
        );
    }
    Ok(())
}
