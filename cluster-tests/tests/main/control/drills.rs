//! `tidewire drill`: every fault against an independent consumer, sabotaged runs and refusals.

use std::process::{Child, Stdio};
use std::time::Duration;

use prost::Message;
use serde_json::Value;
use tidewire_cluster_tests::{Fixture, TASK, kafka};
use tidewire_proto::position::v1::PositionRecord;
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::fault_points::FaultPoints;
use tidewire_testbed::oracle::Format;
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::{Kafka, KafkaOptions};
use tidewire_testbed::task::CopyDocument;
use tidewire_testbed::workload::{self, TABLES, Workload, WorkloadOptions};
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::cluster_identity::wait_for;

const TIMEOUT: Duration = Duration::from_secs(60);
const POSITIONS: &str = "__tidewire_positions";
/// Holds the next owner before it reads its position, while a test tampers with the target.
const TAKEOVER: &str = "before_init_producer";

/// Returns the exit code and the error of a drill without `--yes`, which starts nothing.
fn rehearse(cluster: &Cluster, flags: &str) -> (i32, String) {
    let arguments: Vec<_> = ["drill", "run"].into_iter().chain(flags.split(' ')).collect();
    let output = cluster.cli(&arguments).unwrap();
    (output.code, output.stderr)
}

/// Starts a drill as soon as the cluster has recovered from the previous one.
fn start(cluster: &Cluster, flags: &str, limit: &str) -> Child {
    wait_for("a drill is possible", || rehearse(cluster, flags).1.contains("add --yes"));
    let mut command = cluster.command();
    command.args(["drill", "run", "--yes", "-o", "json", "--max-interruption", limit]);
    command.args(flags.split(' ')).stdout(Stdio::piped()).spawn().unwrap()
}

/// Returns the report, after asserting that exactly the `failed` checks failed.
fn finish(run: Child, failed: &[&str]) -> Value {
    let output = run.wait_with_output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    eprintln!("{report}");
    let checks = report["checks"].as_array().unwrap().iter().filter(|it| it["passed"] != true);
    assert_eq!(checks.map(|it| it["name"].as_str().unwrap()).collect::<Vec<_>>(), failed);
    let (code, result) = if failed.is_empty() { (0, "passed") } else { (1, "failed") };
    assert_eq!((output.status.code(), report["result"].as_str()), (Some(code), Some(result)));
    report
}

/// Runs a drill that passes, and compares its interruption with the one that `consumer` sees. A busy
/// machine can stall either consumer, so only a third disagreement fails the test.
fn measure(cluster: &mut Cluster, fault: &str, consumer: &mut Reader) {
    assert!((0..3).any(|_| consumer_agrees(cluster, fault, consumer)));
}

fn consumer_agrees(cluster: &mut Cluster, fault: &str, consumer: &mut Reader) -> bool {
    consumer.take_within(100, TIMEOUT).unwrap();
    let victim = if fault == "kill-leader" { cluster.leader() } else { cluster.owner(TASK) };
    let victim = victim.unwrap();
    let mut run = start(cluster, &format!("--fault {fault}"), "1m");
    let mut arrivals = Vec::new();
    while run.try_wait().unwrap().is_none() {
        let record = consumer.next_within(Duration::from_millis(100)).unwrap();
        arrivals.extend(record.map(|record| record.received_at_micros / 1_000));
    }
    let report = finish(run, &[]);
    let injected: jiff::Timestamp = report["injectedAt"].as_str().unwrap().parse().unwrap();
    let pauses = arrivals.windows(2).filter(|pair| pair[1] >= injected.as_millisecond());
    let seen = pauses.map(|pair| pair[1] - pair[0]).max().unwrap();
    let reported = report["interruptionMs"].as_i64().unwrap();
    eprintln!("{fault}: reported {reported} ms, the consumer saw {seen} ms");
    assert!(report["victim"] == victim.name && report["records"].as_u64() > Some(0));
    assert_eq!(cluster.json(&["drill", "get", report["id"].as_str().unwrap()]).unwrap(), report);
    wait_for("only a killed victim is a new process", || {
        cluster.refresh().unwrap();
        (cluster.member(&victim.name).unwrap().pid != victim.pid) == fault.starts_with("kill")
    });
    report["measuredFrom"] == "records" && reported.abs_diff(seen) <= 500
}

/// Runs a drill and calls `tamper` while the shard has no active owner.
fn sabotage(cluster: &Cluster, points: &FaultPoints, flags: &str, tamper: impl FnOnce()) -> Child {
    points.arm(TAKEOVER).unwrap();
    let run = start(cluster, flags, "1m");
    points.wait_hit(TAKEOVER, TIMEOUT).unwrap();
    tamper();
    points.release(TAKEOVER).unwrap();
    run
}

fn assert_refused(cluster: &Cluster, fault: &str, reason: &str) {
    let output = cluster.cli(&["drill", "run", "--yes", "--fault", fault, "--task", TASK]).unwrap();
    assert!(output.code == 4 && output.stderr.contains(reason), "{output:?}");
}

fn light_load(fixture: &Fixture<'_>) -> Workload {
    let options = WorkloadOptions { rows_per_second: 300, ..WorkloadOptions::default() };
    Workload::start(&fixture.address, &options).unwrap()
}

#[test]
fn isolated_owner_is_replaced_and_the_log_says_why() {
    let mut fixture = Fixture::start("drill_isolate", 2, kafka()).unwrap();
    let (cluster, load) = (&fixture.cluster, light_load(&fixture));
    let victim = cluster.owner(TASK).unwrap();
    let report = finish(start(cluster, "--fault isolate-node", "30s"), &[]);
    assert!(report["victim"] == victim.name && report["records"].as_u64() > Some(0));
    assert_ne!(cluster.owner(TASK).unwrap().name, victim.name);
    let log = cluster.cli_ok(&["task", "logs", TASK]).unwrap();
    assert_eq!(log.matches(&format!("because {} cannot connect", victim.name)).count(), 1, "{log}");
    load.stop().unwrap();
    fixture.prove().unwrap();
}

#[test]
#[ignore = "long"]
fn isolated_owners_of_an_at_least_once_task_and_a_copy_are_replaced() {
    let fixture = Fixture::start("drill_isolate_more", 2, kafka()).unwrap();
    let (cluster, _load) = (&fixture.cluster, light_load(&fixture));
    let document = |yaml: String| yaml.replace("exactly_once", "at_least_once");
    fixture.start_task("leased", "drill-isolate-leased", Format::DtsAvro, document).unwrap();
    kafka().create_topic("drill-isolate-source", 2, &[]).unwrap();
    let _load = CopyLoad::start(kafka(), "drill-isolate-source", 2, 200).unwrap();
    let lines = "topics: [{match: [drill-isolate-source], rename: drill-isolate-copy}]\nshards: 1";
    let brokers = &kafka().bootstrap();
    let copy = CopyDocument { name: "copy", source: brokers, target: brokers, lines };
    cluster.apply_and_start(&copy.yaml()).unwrap();
    for task in ["leased", "copy"] {
        let run = start(cluster, &format!("--fault isolate-node --task {task}"), "30s");
        assert!(finish(run, &[])["records"].as_u64() > Some(0));
    }
}

#[test]
#[ignore = "long"]
fn each_fault_reports_the_interruption_that_a_consumer_sees() {
    let options = ClusterOptions { coordinators: 3, nodes: 2, ..ClusterOptions::default() };
    let mut fixture =
        Fixture::with_cluster("drills", options, kafka(), &TABLES, workload::create_tables)
            .unwrap();
    let mut consumer = Reader::follow(kafka(), &[&fixture.topic]).unwrap();
    let load = light_load(&fixture);
    let cluster = &mut fixture.cluster;
    for fault in ["drain-node", "kill-node", "freeze-node", "kill-leader"] {
        measure(cluster, fault, &mut consumer);
    }
    let count = |arguments| cluster.json(arguments).unwrap().as_array().unwrap().len();
    let drills = count(&["drill", "list"]);
    assert!(drills >= 4 && count(&["audit", "drill"]) == 3 * drills);
    load.stop().unwrap();
    fixture.prove().unwrap();
}

#[test]
#[ignore = "long"]
fn idle_task_is_drilled_without_a_client_and_unsafe_drills_are_refused() {
    let mut fixture = Fixture::start("drill_idle", 2, kafka()).unwrap();
    let cluster = &mut fixture.cluster;
    assert_refused(cluster, "kill-leader", "would lose its quorum");
    assert_eq!(rehearse(cluster, "--fault kill-node").0, 2);
    assert_eq!(rehearse(cluster, "--fault kill-node --task absent").0, 3);
    let owner = cluster.owner(TASK).unwrap().name;
    let spare = cluster.nodes().iter().find(|node| node.name != owner).unwrap().name.clone();
    cluster.cli_ok(&["nodes", "drain", &spare]).unwrap();
    assert_refused(cluster, "drain-node", "no other live node");
    cluster.add_node("guarded", &[]).unwrap();

    fixture.points.arm(TAKEOVER).unwrap();
    let mut client = start(cluster, "--fault drain-node", "1m");
    fixture.points.wait_hit(TAKEOVER, TIMEOUT).unwrap();
    client.kill().unwrap();
    client.wait().unwrap();
    assert_refused(cluster, "drain-node", "only one drill");
    fixture.points.release(TAKEOVER).unwrap();
    let report = cluster.json(&["drill", "get", "--wait"]).unwrap();
    assert!(report["measuredFrom"] == "takeover" && report["records"] == 0, "{report}");

    assert_refused(cluster, "kill-node", "--allow-drills");
    assert_refused(cluster, "freeze-node", "--allow-drills");
    assert_refused(cluster, "isolate-node", "--allow-drills");
    finish(start(cluster, "--fault drain-node", "1ms"), &["interruption"]);
    cluster.cli_ok(&["task", "pause", TASK]).unwrap();
    assert_refused(cluster, "drain-node", "is not streaming");
}

#[test]
#[ignore = "long"]
fn counted_and_at_least_once_tasks_pass_and_a_repeated_record_fails() {
    let fixture = Fixture::start("drill_repeat", 2, kafka()).unwrap();
    let (cluster, _load) = (&fixture.cluster, light_load(&fixture));
    let mut writer = Writer::start(kafka(), "none", None).unwrap();
    let mut reader = Reader::follow(kafka(), &[&fixture.topic]).unwrap();
    let first = reader.take_within(1, TIMEOUT).unwrap().remove(0);
    drop(reader);
    let run = sabotage(cluster, &fixture.points, "--fault drain-node", || {
        writer.send(&fixture.topic, &[ProducerRecord::value(first.value.unwrap())]).unwrap();
    });
    assert!(finish(run, &["records"]).to_string().contains(" 0 missing, 1 repeated"));

    for (task, format, delivery) in [
        ("drill-counted", Format::DebeziumJson, "exactly_once"),
        ("drill-leased", Format::CanalJson, "at_least_once"),
    ] {
        let document = |yaml: String| yaml.replace("exactly_once", delivery);
        fixture.start_task(task, task, format, document).unwrap();
        let report = finish(start(cluster, &format!("--fault kill-node --task {task}"), "1m"), &[]);
        assert!(report["records"].as_u64() > Some(0));
        assert_eq!(report.to_string().contains("by count"), format == Format::DebeziumJson);
        assert_eq!(report.to_string().contains("positions"), delivery == "exactly_once");
    }
}

#[test]
#[ignore = "long"]
fn stall_that_outlasts_the_recovery_counts_as_interruption() {
    const STALL: Duration = Duration::from_secs(8);
    let fixture = Fixture::start("drill_stall", 2, kafka()).unwrap();
    let (cluster, _load) = (&fixture.cluster, light_load(&fixture));
    let mut writer = Writer::start(kafka(), "none", Some("drill-stall")).unwrap();
    let partitions = kafka().end_offsets(&fixture.topic).unwrap().written.into_keys();
    let records: Vec<_> = partitions
        .map(|partition| ProducerRecord { partition, ..ProducerRecord::value("") })
        .collect();
    let run = sabotage(cluster, &fixture.points, "--fault drain-node", || {
        writer.begin().unwrap();
        writer.send(&fixture.topic, &records).unwrap();
    });
    wait_for("the drill verifies", || {
        cluster.json(&["drill", "get", "1"]).unwrap()["stage"] == "verifying"
    });
    std::thread::sleep(STALL);
    writer.abort().unwrap();
    let interruption_ms = finish(run, &[])["interruptionMs"].as_u64().unwrap();
    assert!(Duration::from_millis(interruption_ms) >= STALL, "{interruption_ms} ms");
}

/// A killed owner of another task leaves such a transaction until the broker aborts it.
#[test]
#[ignore = "long"]
fn drill_waits_for_an_open_transaction_in_the_positions_topic() {
    let kafka = Kafka::start(KafkaOptions::default()).unwrap();
    let fixture = Fixture::start("drill_open", 2, &kafka).unwrap();
    let partitions = kafka.end_offsets(POSITIONS).unwrap().written.into_keys();
    let key = Some(b"other".to_vec());
    let records: Vec<_> = partitions
        .map(|partition| ProducerRecord {
            partition,
            key: key.clone(),
            ..ProducerRecord::value("")
        })
        .collect();
    let mut writer = Writer::start(&kafka, "none", Some("drill-open")).unwrap();
    writer.begin().unwrap();
    writer.send(POSITIONS, &records).unwrap();
    let run = start(&fixture.cluster, "--fault drain-node", "1m");
    std::thread::sleep(Duration::from_secs(15));
    let waiting = fixture.cluster.json(&["drill", "get", "1"]).unwrap();
    assert!(waiting["injectedAt"].is_null() && waiting["stage"] != "finished", "{waiting}");
    writer.abort().unwrap();
    finish(run, &[]);
}

#[test]
#[ignore = "long"]
fn copy_passes_until_a_forged_position_skips_records() {
    const NAME: &str = "drill-source";
    let points = FaultPoints::new().unwrap();
    let env = vec![points.variable()];
    let options = ClusterOptions { coordinators: 1, nodes: 2, env, ..ClusterOptions::default() };
    let (mut cluster, brokers) = (Cluster::start(options).unwrap(), &kafka().bootstrap());
    kafka().create_topic(NAME, 2, &[]).unwrap();
    let lines = &format!("topics: [{{match: [{NAME}], rename: drill-copy}}]\nshards: 1");
    let document = CopyDocument { name: TASK, source: brokers, target: brokers, lines };
    cluster.apply_and_start(&document.yaml()).unwrap();
    assert_eq!(finish(start(&cluster, "--fault drain-node", "1m"), &[])["records"], 0);
    let _load = CopyLoad::start(kafka(), NAME, 2, 200).unwrap();
    let mut writer = Writer::start(kafka(), "none", None).unwrap();
    measure(&mut cluster, "kill-node", &mut Reader::follow(kafka(), &["drill-copy"]).unwrap());

    let run = sabotage(&cluster, &points, "--fault drain-node", || {
        let records = Reader::all(kafka(), &[POSITIONS]).unwrap().into_iter().rev();
        let (record, mut position) = records
            .filter_map(|it| Some((it.clone(), PositionRecord::decode(it.value?.as_slice()).ok()?)))
            .find(|(_, position)| position.topics.iter().any(|pin| pin.name == "drill-copy"))
            .unwrap();
        writer
            .send(NAME, &vec![ProducerRecord::value("ensures three records to skip"); 3])
            .unwrap();
        position.serial += 1;
        position.kafka.as_mut().unwrap().topics[0].partitions[0].next += 3;
        let value = ProducerRecord::value(position.encode_to_vec());
        let forged = ProducerRecord { partition: record.partition, key: record.key, ..value };
        writer.send(POSITIONS, &[forged]).unwrap();
    });
    assert!(finish(run, &["records"]).to_string().contains(" 3 missing, 0 repeated"));

    let lines = lines.replace("drill-copy", "drill-sharded");
    let lines = &lines.replace("shards: 1", "shards: 2\ndelivery: at_least_once");
    cluster.apply_and_start(&CopyDocument { name: "sharded", lines, ..document }.yaml()).unwrap();
    let report = finish(start(&cluster, "--fault drain-node --task sharded", "1m"), &[]);
    assert!(report["records"].as_u64() > Some(0));
}
