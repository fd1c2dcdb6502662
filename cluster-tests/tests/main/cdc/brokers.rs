//! Rolling broker restarts and too few in-sync replicas on the target.

use std::thread;
use std::time::Duration;

use tidewire_cluster_tests::faults::restart_broker;
use tidewire_cluster_tests::{FaultTarget as _, Fixture, postgres};
use tidewire_testbed::servers::{Kafka, KafkaOptions};
use tidewire_testbed::task::TaskDocument;

use crate::source_options::until;
use crate::task_fixture::{TIMEOUT, Task, cluster};

#[test]
#[ignore = "long"]
fn rolling_broker_restart_preserves_exactly_once() {
    let kafka = Kafka::start(KafkaOptions { brokers: 3, ..KafkaOptions::default() }).unwrap();
    let mut fixture = Fixture::start("brokers", 2, &kafka).unwrap();
    let proof = fixture.prove_under_load(|fixture| {
        for broker in 0..3 {
            let before = fixture.stable_records()?;
            restart_broker(fixture.kafka, broker)?;
            thread::sleep(Duration::from_secs(2));
            let after = fixture.stable_records()?;
            anyhow::ensure!(
                after > before,
                "no records were delivered while broker {broker} restarted"
            );
        }
        Ok(())
    });
    proof.unwrap();
    assert_precheck_reports_under_min_isr(&fixture, &kafka);
}

/// Checks that the precheck rejects a topic with `min.insync.replicas=3` while a broker is down.
fn assert_precheck_reports_under_min_isr(fixture: &Fixture<'_>, kafka: &Kafka) {
    kafka.create_topic("strict", 1, &[("min.insync.replicas", "3")]).unwrap();
    let document = TaskDocument {
        name: "strict",
        postgres: &fixture.address,
        bootstrap: &kafka.bootstrap(),
        objects: &[("public.orders", "strict")],
        format: "dts_avro",
        partition: "by_primary_key",
    };
    let file = fixture.cluster.document("strict", &document.yaml()).unwrap();
    let precheck = ["task", "precheck", "-f", file.to_str().unwrap()];
    let passed = fixture.cluster.cli(&precheck).unwrap();
    assert_eq!(passed.code, 0, "{}{}", passed.stdout, passed.stderr);
    kafka.stop_broker(2);
    let failed = fixture.cluster.cli(&precheck).unwrap();
    let output = format!("{}{}", failed.stdout, failed.stderr);
    assert_eq!(failed.code, 5, "{output}");
    for fragment in
        ["topic_partitions", "2 replicas in sync, min.insync.replicas is 3", "--under-min-isr"]
    {
        assert!(output.contains(fragment), "{fragment}: {output}");
    }
}

/// Also verifies `replicationFactor: 2`. With `min.insync.replicas=2`, one replica would never be
/// writable, and three would stay writable when a broker stops.
#[test]
#[ignore = "long"]
fn task_retries_while_created_topic_is_under_min_isr() {
    const CREATED_TOPIC: &str = "replicated-made";
    let three = KafkaOptions { brokers: 3, ..KafkaOptions::default() };
    let kafka: &'static Kafka = Box::leak(Box::new(Kafka::start(three).unwrap()));
    let mut task = Task::on_broker(kafka, "replicated", postgres(), |yaml| {
        let create_topics =
            "  createTopics: {enabled: true, partitions: 1, replicationFactor: 2}\n";
        let yaml = yaml.replace("target:\n", &format!("target:\n{create_topics}"));
        yaml.replace("topic: replicated\n", &format!("topic: {CREATED_TOPIC}\n"))
    });
    kafka.alter_topic_config(CREATED_TOPIC, &[("min.insync.replicas", Some("2"))]).unwrap();
    let mut client = task.address.connect().unwrap();
    let load = thread::spawn(move || {
        for id in 1..=5_000 {
            client.execute("INSERT INTO t VALUES ($1, 'x')", &[&id]).unwrap();
        }
    });
    until("records are delivered", || kafka.end_offsets(CREATED_TOPIC).unwrap().stable[&0] > 0);
    let stopped = kafka.leader_of(CREATED_TOPIC, 0).unwrap();
    kafka.stop_broker(stopped);
    load.join().unwrap();
    task.insert(5_001..=5_010);
    until("the task is retrying because too few replicas are in sync", || {
        let status = cluster().task(task.name).unwrap();
        let reason = "has 1 replicas in sync, min.insync.replicas is 2";
        status["phase"] == "Retrying" && status["error"].to_string().contains(reason)
    });
    kafka.restart_broker(stopped).unwrap();
    cluster().wait(task.name, "caught-up", TIMEOUT).unwrap();
    let delivered =
        task.read_from(CREATED_TOPIC).into_iter().map(|(_, id)| id.parse::<i32>().unwrap());
    assert!(delivered.eq(1..=5_010), "each row must arrive once and in order");
    drop(task);
    (0..3).for_each(|broker| kafka.kill_broker(broker));
}
