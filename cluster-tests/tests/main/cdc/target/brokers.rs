//! Broker outages, rolling restarts, and too few in-sync replicas.

use std::net::TcpListener;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::KafkaOptions;
use tidewire_testbed::servers::kafka::V4_4;

use crate::cdc::support::{V17, deliver, restarts, switch_wal, while_writing};

fn three_brokers() -> Broker {
    Broker::start(KafkaOptions { brokers: 3, ..KafkaOptions::default() })
}

#[test(main_path, guarantee = "A broker that is down loses and duplicates nothing")]
fn broker_outage_preserves_exactly_once() {
    let mut task = CdcTask::named("broker-killed").workload().kafka(&Broker::lease()).start();
    task.prove_under_load(|task| faults::broker_outage(task, &task.kafka, Duration::ZERO)).unwrap();
}

#[test]
fn rolling_broker_restart_preserves_exactly_once() {
    let kafka = three_brokers();
    let mut task = CdcTask::named("brokers").workload().kafka(&kafka).start();
    task.prove_under_load(|task| {
        (0..3).try_for_each(|broker| {
            faults::restart_broker(&kafka, broker)?;
            task.wait_for_more_records()
        })
    })
    .unwrap();
}

/// Also verifies `replicationFactor: 2`. With `min.insync.replicas=2`, one replica would never be
/// writable, and three would stay writable when a broker stops.
#[test]
fn task_retries_while_created_topic_is_under_min_isr() {
    const TOPIC: &str = "replicated-made";
    const REASON: &str = "has 1 replica in sync, but min.insync.replicas is 2";
    let kafka = three_brokers();
    let task =
        CdcTask::named("replicated").kafka(&kafka).with(&format!("objects.0.topic: {TOPIC}"));
    let create_topics = "target.createTopics: {enabled: true, partitions: 1, replicationFactor: 2}";
    let mut task = task.with(create_topics).start();
    kafka.alter_topic_config(TOPIC, &[("min.insync.replicas", Some("2"))]).unwrap();
    kafka.create_topic("strict", 1, &[("min.insync.replicas", "3")]).unwrap();
    let strict = task.document.clone().with("name: replicated-strict\nobjects.0.topic: strict");
    assert_eq!(cluster().precheck(&strict).0, 0);

    let mut client = task.address.connect().unwrap();
    let insert = |id| client.batch_execute(&format!("INSERT INTO t VALUES ({id})")).unwrap();
    while_writing(insert, || {
        until("records are delivered", || kafka.stable_offsets(TOPIC).map(|count| count > 0));
        let stopped = kafka.leader_of(TOPIC, 0).unwrap();
        kafka.stop_broker(stopped);
        let before = restarts(&task.wait_degraded(REASON));
        let shortage = ["2 replicas in sync, but min.insync.replicas is 3", "--under-min-isr"];
        cluster().assert_precheck(&strict, "topic_partitions", "fail", &shortage);
        // The positions topic stays writable, so each retry starts streaming at once. The phase
        // `Retrying` is too brief for polling to see it.
        task.wait_for(|status| restarts(status) > before);
        task.wait_for_log(&[&format!("meanwhile: topic {TOPIC}: {REASON}")]);
        kafka.restart_broker(stopped).unwrap();
    });
    task.catch_up();
    let rows = task.texts("SELECT count(*)::text FROM t").concat().parse().unwrap();
    assert!(task.ids_in(TOPIC).into_iter().eq(1..=rows), "each row must arrive once and in order");
}

/// Retained WAL grows while the target is down, so it must be monitored even when the task is not
/// streaming.
#[test]
fn wal_alert_fires_while_target_is_down() {
    let (server, webhook) =
        (dedicated_postgres(V17, &[]), TcpListener::bind("127.0.0.1:0").unwrap());
    let url = format!("url: {{value: 'http://{}/'}}", webhook.local_addr().unwrap());
    let channel = cluster().file(Document::new("webhook_channel", "unanswered").with(&url));
    cluster().run(&format!("alert apply -f {channel}"));
    let task = CdcTask::named("waiting").server(&server).kafka(&Broker::lease()).with(
        "alerts: [{name: heavy, when: {walAbove: 40MiB}, to: [unanswered]}]
         source.walBudget: {warn: 40MiB, limit: 50GiB}",
    );
    let mut task = task.start();
    deliver(&mut task, 1..=1);
    task.kafka.kill_broker(0);
    task.insert(2..=2);
    task.wait("Retrying");
    switch_wal(&mut task, 4);
    let status = task.wait_for(|status| status["alerts"][0]["state"] == "firing");
    assert!(status["phase"] == "Retrying" && status["wal"]["state"] == "warn", "{status}");
    assert!(status["walRetainedBytes"].as_u64() > Some(40 << 20), "{status}");
    task.kafka.restart_broker(0).unwrap();
    assert_eq!(task.verify_inserts(), 2);
}

/// The transaction is aborted while its partition of the positions topic has no leader, nor has one
/// of the three partitions of its target topic.
#[test]
fn printed_commands_end_a_transaction_that_hangs_in_the_positions_topic() -> Result<()> {
    const POSITIONS: &str = "__tidewire_positions";
    let settings = ["default.replication.factor", "min.insync.replicas"];
    let settings = settings.map(|key| (key.to_owned(), "1".to_owned())).into();
    let kafka = Broker::start(KafkaOptions { brokers: 3, settings, ..KafkaOptions::of(V4_4) });
    kafka.create_topic(POSITIONS, 1, &[("cleanup.policy", "compact")])?;
    let task = CdcTask::named("hanging").kafka(&kafka).cluster(TestCluster::start(1, 1));
    let mut task = task.partitions(3).start();
    deliver(&mut task, 1..=1);
    let transactional_id = task.transactional_id();

    task.cluster.points.arm("before_end_txn")?;
    task.sql("INSERT INTO t SELECT generate_series(2, 30)");
    faults::wait_blocked_at(&task, "before_end_txn")?;
    let leader = kafka.leader_of(POSITIONS, 0)?;
    kafka.stop_broker(leader);
    drop(Writer::start(&kafka, "none", Some(&transactional_id))?);
    kafka.restart_broker(leader)?;
    task.cluster.points.release("before_end_txn")?;

    let status = task.wait_for_error("Retrying", &["a transaction is still open"]);
    let [find, abort] = commands(&status["error"])[..] else { panic!("{status}") };
    let run =
        |line: &str| kafka.transactions_tool(line.trim_start_matches("kafka-transactions.sh"));
    until("the transaction is listed", || run(find).map(|listed| listed.contains(POSITIONS)));
    let in_target = run(&find.replace(&format!("{POSITIONS} --partition 0"), "hanging"))?;
    let row = in_target.lines().find(|line| line.starts_with("hanging")).unwrap();
    let [_, partition, _, _, _, offset, ..] = row.split_whitespace().collect::<Vec<_>>()[..] else {
        panic!("{in_target}")
    };
    let brokers = kafka.bootstrap();
    run(&format!(
        "--bootstrap-server {brokers} abort --topic hanging --partition {partition} --start-offset {offset}"
    ))?;
    run(abort)?;

    let mut ids = task.ids();
    ids.sort_unstable();
    assert_eq!(ids, Vec::from_iter(1..=30));
    Ok(())
}
