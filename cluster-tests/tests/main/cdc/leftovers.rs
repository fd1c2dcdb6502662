//! Cleanup of a deleted task is retried until its source and target are reachable again.

use std::time::Duration;

use tidewire_cluster_tests::postgres;
use tidewire_testbed::servers::{Kafka, KafkaOptions, Postgres, PostgresOptions};

use crate::source_options::until;
use crate::task_fixture::{TABLE, Task, cluster};

/// Returns a task's leftovers as JSON, or an empty string if there are none.
fn leftovers(name: &str) -> String {
    let all = cluster().json(&["task", "list", "--leftovers"]).unwrap();
    let ours = all.as_array().unwrap().iter().filter(|task| task["name"] == name);
    ours.map(ToString::to_string).collect()
}

#[test]
#[ignore = "long"]
fn deleted_task_is_cleaned_up_when_servers_return() {
    let mut server = Postgres::start(PostgresOptions::default()).unwrap();
    let heartbeat = "  heartbeat: {mode: table, interval: 1s}\ntarget:\n";
    let mut task =
        Task::with("left-source", &server, TABLE, |yaml| yaml.replace("target:\n", heartbeat));
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
    let slot = task.slot.clone();
    server.kill();
    let output = cluster().cli(&["task", "delete", "left-source", "--yes"]).unwrap();
    assert_eq!(output.code, 0, "{}", output.stderr);
    assert_eq!(cluster().cli(&["task", "get", "left-source"]).unwrap().code, 3);
    let drop_slot = format!("SELECT pg_drop_replication_slot('{slot}');");
    let drop_publication = format!("DROP PUBLICATION \\\"{slot}\\\";");
    for statement in [&drop_slot, &drop_publication] {
        assert!(
            leftovers("left-source").contains(statement),
            "{statement} is not in {}",
            leftovers("left-source")
        );
    }
    // Let at least one more cleanup attempt fail.
    std::thread::sleep(Duration::from_secs(6));
    assert!(leftovers("left-source").contains(&drop_slot), "{}", leftovers("left-source"));
    server.resume().unwrap();
    until("the source leftovers are removed", || leftovers("left-source").is_empty());
    task.reconnect(server.address());
    for query in [
        "SELECT 1 FROM pg_replication_slots",
        "SELECT 1 FROM pg_publication",
        "SELECT 1 FROM tidewire.dts_postgres_heartbeat",
    ] {
        assert!(task.client.query(query, &[]).unwrap().is_empty(), "{query}");
    }
    drop(server);

    let broker: &'static Kafka =
        Box::leak(Box::new(Kafka::start(KafkaOptions::default()).unwrap()));
    let mut task = Task::on_broker(broker, "left-target", postgres(), |yaml| yaml);
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
    task.pause();
    let brokers = broker.bootstrap();
    let positions = || {
        let show = ["positions", "show", "--brokers", &brokers, "-o", "json"];
        cluster().cli_ok(&show).unwrap()
    };
    let id = task.slot.strip_prefix("tidewire_").unwrap().to_owned();
    assert!(positions().contains(&id), "{}", positions());
    broker.kill_broker(0);
    let output = cluster().cli(&["task", "delete", "left-target", "--yes"]).unwrap();
    assert_eq!(output.code, 0, "{}", output.stderr);
    assert!(
        leftovers("left-target").contains("these records are harmless and need not be removed"),
        "{}",
        leftovers("left-target")
    );
    assert!(
        !leftovers("left-target").contains("pg_drop_replication_slot"),
        "the slot should have been dropped, because the source was reachable: {}",
        leftovers("left-target")
    );
    broker.restart_broker(0).unwrap();
    until("the target leftovers are removed", || leftovers("left-target").is_empty());
    assert!(!positions().contains(&id), "{}", positions());
    broker.kill_broker(0);
}
