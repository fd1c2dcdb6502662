//! When automatic repairs run.

use tidewire_cluster_tests::prelude::*;

use super::{first_difference, wait_for_table};
use crate::cdc::support::{DEBEZIUM, open_transaction};

#[test(guarantee = "A waiting repair does not hold up others")]
fn repair_that_waits_for_a_transaction_names_it_and_lets_others_go_on() {
    let schema = format!("{TABLE}; CREATE TABLE u (LIKE t INCLUDING ALL)");
    let keys = "objects.0: {tables: ['public.*']}
        target.createTopics: {enabled: true, partitions: 1}
        snapshot: {mode: initial, onDrift: repair}";
    let mut task = CdcTask::named("idle-writer").schema(&schema).with(DEBEZIUM).with(keys).start();
    task.sql("INSERT INTO t VALUES (1); INSERT INTO u VALUES (1)");
    task.catch_up();

    task.pause();
    task.sql("TRUNCATE t");
    let mut idle =
        open_transaction(&task, "SET application_name = forgotten; INSERT INTO t VALUES (2)");
    task.resume();
    wait_for_table(&task, "t", |table| table["error"].to_string().contains("(forgotten)"));

    task.sql("TRUNCATE u");
    until("the other table is repaired", || first_difference(&mut task, "u").is_none());
    idle.batch_execute("COMMIT").unwrap();
    until("the waiting table is repaired", || first_difference(&mut task, "t").is_none());
}

#[test]
fn new_drift_gets_a_new_attempt_after_a_row_was_too_large() {
    let keys = "snapshot: {mode: initial, onDrift: repair}
        target.createTopics: {enabled: true, partitions: 1}
        onBadRecord: {deadLetterTopic: once-large-dead}
        limits.recordBytes: 8KiB";
    let mut task = CdcTask::named("once-large").with(DEBEZIUM).with(keys).start();
    task.sql("INSERT INTO t VALUES (1, ''), (2, repeat('x', 9000))");
    task.catch_up();
    task.sql("VACUUM FULL t");
    wait_for_table(&task, "t", |table| {
        let text = table.to_string();
        ["rewritten", "changes_rejected", "has 1 row that cannot be delivered", "limit of 8192"]
            .iter()
            .all(|it| text.contains(it))
    });

    task.sql("TRUNCATE t");
    until("the table is repaired", || first_difference(&mut task, "t").is_none());
}
