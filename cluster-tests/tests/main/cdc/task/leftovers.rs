//! Cleanup of a deleted task is retried until its source and target are reachable again.

use std::thread;

use tidewire_cluster_tests::prelude::*;

use crate::cdc::support::{V17, deliver, has_row};

/// Returns a task's leftovers as JSON, or an empty string if there are none.
fn leftovers(task: &CdcTask) -> String {
    let all = cluster().query("task list --leftovers");
    items(&all).filter(|it| it["name"] == task.name).map(ToString::to_string).collect()
}

#[test(
    guarantee = "Deleting a task removes its slot and publication, even if the source is down at \
                 the time"
)]
fn deleted_task_is_cleaned_up_when_the_source_returns() {
    let mut server = dedicated_postgres(V17, &[]);
    let heartbeat = "source.heartbeat: {mode: table, interval: 1s}";
    let mut task = CdcTask::named("left-source").server(&server).with(heartbeat).start();
    deliver(&mut task, 1..=3);
    server.kill();
    task.run("delete --yes");
    task.exits("get", 3, &[]);
    let drop_slot = format!("SELECT pg_drop_replication_slot('{}');", task.slot);
    let drop_publication = format!(r#"DROP PUBLICATION \"{}\";"#, task.slot);
    assert_mentions(&leftovers(&task), &[&drop_slot, &drop_publication]);
    // Leave time for another cleanup attempt to fail.
    thread::sleep(Duration::from_secs(6));
    assert_mentions(&leftovers(&task), &[&drop_slot]);
    server.resume().unwrap();
    until("the leftovers are removed", || leftovers(&task).is_empty());
    task.reconnect(server.address());
    for table in ["pg_replication_slots", "pg_publication", "tidewire.dts_postgres_heartbeat"] {
        assert!(!has_row(&mut task.client, &format!("SELECT FROM {table}")), "{table}");
    }
}

#[test]
fn deleted_task_is_cleaned_up_when_the_target_returns() {
    let broker = Broker::lease();
    let mut task = CdcTask::named("left-target").kafka(&broker).start();
    deliver(&mut task, 1..=3);
    task.pause();
    let show = format!("positions show --brokers {} -o json", broker.bootstrap());
    let has_position = || cluster().run(&show).contains(task.slot.trim_start_matches("tidewire_"));
    assert!(has_position());
    broker.kill_broker(0);
    task.run("delete --yes");
    let remaining = leftovers(&task);
    assert_mentions(&remaining, &["these records are harmless and need not be removed"]);
    assert!(
        !remaining.contains("pg_drop_replication_slot"),
        "the source is reachable: {remaining}"
    );
    broker.restart_broker(0).unwrap();
    until("the leftovers are removed", || leftovers(&task).is_empty());
    assert!(!has_position());
}
