//! `tidewire drill`: every fault, sabotaged runs and refusals.

use std::process::{Child, Stdio};
use std::thread;

use jiff::Timestamp;
use prost::Message;
use tidewire_cluster_tests::prelude::*;
use tidewire_proto::position::v1::PositionRecord;
use tidewire_testbed::copy_load::CopyLoad;

use super::support::{LoadedCopy, disruptable, local_copy};

const POSITIONS: &str = "__tidewire_positions";
/// Holds the next owner before it reads its position.
const TAKEOVER: &str = "before_init_producer";

/// A running `tidewire drill run`, which ends with its drill.
struct Drill(Child);

/// Starts a drill as soon as the cluster has recovered from the previous one.
fn start_with_limit(task: &impl Task, fault: &str, limit: &str) -> Drill {
    let line = format!("drill run --task {} --fault {fault}", task.name());
    until("a drill is possible", || task.cluster().output(&line).stderr.contains("add --yes"));
    let mut command = task.cluster().command();
    command.args(line.split(' ')).args(["--yes", "-o", "json", "--max-interruption", limit]);
    Drill(command.stdout(Stdio::piped()).spawn().unwrap())
}

fn start(task: &impl Task, fault: &str) -> Drill {
    start_with_limit(task, fault, "1m")
}

/// Starts a drill and calls `tamper` while the shard has no active owner.
fn sabotage(task: &impl Task, fault: &str, tamper: impl FnOnce() -> Result<()>) -> Result<Drill> {
    let points = &task.cluster().points;
    task.wait_settled(None)?;
    points.arm(TAKEOVER)?;
    let run = start(task, fault);
    points.wait_hit(TAKEOVER)?;
    tamper()?;
    points.release(TAKEOVER)?;
    Ok(run)
}

/// Returns the report, after asserting that exactly the `failed` checks failed.
#[track_caller]
fn finish(Drill(client): Drill, failed: &[&str]) -> Value {
    let output = client.wait_with_output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let failures = items(&report["checks"]).filter(|check| check["passed"] != true);
    assert_eq!(Vec::from_iter(failures.map(|it| it["name"].as_str().unwrap())), failed, "{report}");
    let (code, result) = if failed.is_empty() { (0, "passed") } else { (1, "failed") };
    assert_eq!((output.status.code(), report["result"].as_str()), (Some(code), Some(result)));
    report
}

/// Returns the report of a drill that must pass and verify records.
#[track_caller]
fn pass(run: Drill) -> Value {
    let report = finish(run, &[]);
    assert!(report["records"].as_u64() > Some(0), "{report}");
    report
}

/// Runs a drill under load, checks its victim and the bounds of its interruption, and returns the
/// report.
///
/// No record can be committed while the takeover is held. The observer may still be reading earlier
/// records when that begins, so its pause has to cover only half of the time.
fn measure(task: &mut impl FaultTarget, fault: &str) -> Result<Value> {
    const HOLD: Duration = Duration::from_secs(3);
    task.wait_for_more_records()?;
    let (victim, run, at_least) = if fault == "kill-leader" {
        (task.cluster().leader()?, start(task, fault), Duration::ZERO)
    } else {
        let hold = || {
            thread::sleep(HOLD);
            Ok(())
        };
        (task.settled_owner()?, sabotage(task, fault, hold)?, HOLD / 2)
    };
    let report = pass(run);
    assert_eq!(report["victim"], victim.name, "{report}");
    let time = |key: &str| report[key].as_str().unwrap().parse::<Timestamp>().unwrap();
    let at_most = time("finishedAt").duration_since(time("startedAt")).unsigned_abs();
    assert!((at_least..at_most).contains(&interruption(&report)), "{report}");
    let id = report["id"].as_str().unwrap();
    assert_eq!(task.cluster().query(&format!("drill get {id}")), report);
    until("only a killed victim is a new process", || {
        task.cluster_mut().refresh()?;
        let is_new = task.cluster().member(&victim.name)?.pid != victim.pid;
        anyhow::Ok(is_new == fault.starts_with("kill"))
    });
    Ok(report)
}

fn interruption(report: &Value) -> Duration {
    Duration::from_millis(report["interruptionMs"].as_u64().unwrap())
}

/// Opens a transaction in every partition of a topic.
fn open_transaction(writer: &mut Writer, kafka: &Broker, topic: &str) -> Result<()> {
    let key = Some(b"other".to_vec());
    let record =
        |partition| ProducerRecord { partition, key: key.clone(), ..ProducerRecord::value("") };
    writer.begin()?;
    writer
        .send(topic, &Vec::from_iter(kafka.end_offsets(topic)?.written.into_keys().map(record)))?;
    Ok(())
}

#[test(main_path, guarantee = "A drill injects each fault and reports the interruption")]
fn each_fault_passes_and_reports_its_interruption() -> Result<()> {
    // A drill freezes its victim for longer than this, and a busy machine does not.
    let timing = vec!["goneAfterSilence: 10s", "leaderGrace: 10s"];
    let options = ClusterOptions { timing, ..ClusterOptions::of(3, 2) };
    let mut task = CdcTask::for_faults("drills", TestCluster::with_production_detection(options)?);
    let faults = ["drain-node", "kill-node", "freeze-node", "kill-leader"];
    task.prove_under_load(|task| {
        let reports = faults.iter().map(|it| measure(task, it)).collect::<Result<Vec<_>>>()?;
        // A drill measures the takeover instead if its observer was late for the records.
        ensure!(reports.iter().any(|it| it["measuredFrom"] == "records"), "{reports:?}");
        Ok(())
    })?;
    let count = |line| items(&task.cluster.query(line)).count();
    assert_eq!([count("drill list"), count("audit drill")], [faults.len(), 3 * faults.len()]);
    Ok(())
}

#[test(guarantee = "A node that cannot reach the source or the target is replaced")]
fn isolated_owner_is_replaced_and_the_log_says_why() -> Result<()> {
    CdcTask::for_faults("drill-isolate", TestCluster::start(1, 2)).prove_under_load(|task| {
        let victim = task.settled_owner()?.name;
        assert_eq!(pass(start(task, "isolate-node"))["victim"], victim);
        assert_ne!(task.settled_owner()?.name, victim);
        let log = task.run("logs");
        assert_eq!(log.matches(&format!("because {victim} cannot connect")).count(), 1, "{log}");
        Ok(())
    })?;
    Ok(())
}

#[test]
fn isolated_owners_of_an_at_least_once_task_and_a_copy_are_replaced() -> Result<()> {
    let task = CdcTask::for_faults("drill-isolate-more", TestCluster::start(1, 2));
    let _load = task.start_load()?;
    task.start_sibling("leased", Format::DtsAvro, "delivery: at_least_once")?;
    let copy = LoadedCopy::start(&task, "isolated", "shards: 1")?;
    for name in ["leased", copy.name] {
        pass(start(&(&task.cluster, name), "isolate-node"));
    }
    Ok(())
}

#[test(guarantee = "An unsafe drill is refused")]
fn idle_task_is_drilled_without_a_client_and_unsafe_drills_are_refused() -> Result<()> {
    let mut task = disruptable("drill-idle", 1, 2).start();
    let assert_refused = |task: &CdcTask, fault: &str, reason: &str| {
        let line = format!("drill run --yes --task drill-idle --fault {fault}");
        super::support::wait_for_failure(&task.cluster, &line, 4, &[reason]);
    };
    let owner = task.settled_owner()?;
    assert_refused(&task, "kill-leader", "would lose its quorum");
    task.cluster.exits("drill run --fault kill-node", 2, &["add --yes"]);
    task.cluster.exits("drill run --fault kill-node --task absent", 3, &[]);
    let spare = task.cluster.nodes().iter().find(|node| **node != owner).unwrap();
    task.cluster.run(&format!("nodes drain {}", spare.name));
    assert_refused(&task, "drain-node", "no other live node");
    task.cluster.add_node("guarded", &[])?;

    task.cluster.points.arm(TAKEOVER)?;
    let Drill(mut client) = start(&task, "drain-node");
    task.cluster.points.wait_hit(TAKEOVER)?;
    client.kill()?;
    client.wait()?;
    assert_refused(&task, "drain-node", "only one drill");
    task.cluster.points.release(TAKEOVER)?;
    let report = task.cluster.query("drill get --wait");
    assert!(report["measuredFrom"] == "takeover" && report["records"] == 0, "{report}");

    for fault in ["kill-node", "freeze-node", "isolate-node"] {
        assert_refused(&task, fault, "--allow-drills (allowDrills: true)");
    }
    finish(start_with_limit(&task, "drain-node", "1ms"), &["interruption"]);
    task.pause();
    assert_refused(&task, "drain-node", "is not streaming");
    Ok(())
}

#[test(main_path, guarantee = "A drill fails if a record is repeated")]
fn repeated_record_fails_the_drill() -> Result<()> {
    let task = CdcTask::for_faults("drill-repeat", TestCluster::start(1, 2));
    let _load = task.start_load()?;
    let first = until("a record arrives", || task.kafka.records(&task.name).into_iter().next());
    let run = sabotage(&task, "drain-node", || {
        task.kafka.send(&task.name, &[ProducerRecord::value(first.value.unwrap())]);
        Ok(())
    })?;
    assert_mentions(&finish(run, &["records"]).to_string(), &[" 0 missing, 1 repeated"]);
    Ok(())
}

#[test]
fn counted_and_at_least_once_tasks_pass() -> Result<()> {
    let task = CdcTask::for_faults("drill-formats", TestCluster::start(1, 2));
    let _load = task.start_load()?;
    for (name, format, delivery) in [
        ("counted", Format::DebeziumJson, "exactly_once"),
        ("leased", Format::CanalJson, "at_least_once"),
    ] {
        task.start_sibling(name, format, &format!("delivery: {delivery}"))?;
        let report = pass(start(&(&task.cluster, name), "kill-node")).to_string();
        assert_eq!(report.contains("by count"), format == Format::DebeziumJson, "{report}");
        assert_eq!(report.contains("positions"), delivery == "exactly_once", "{report}");
    }
    Ok(())
}

#[test]
fn stall_that_outlasts_the_recovery_counts_as_interruption() -> Result<()> {
    const STALL: Duration = Duration::from_secs(8);
    let task = CdcTask::for_faults("drill-stall", TestCluster::start(1, 2));
    let _load = task.start_load()?;
    let mut writer = Writer::start(&task.kafka, "none", Some("drill-stall"))?;
    let run =
        sabotage(&task, "drain-node", || open_transaction(&mut writer, &task.kafka, &task.name))?;
    task.cluster.poll("drill get 1", |drill| drill["stage"] == "verifying")?;
    thread::sleep(STALL);
    writer.abort()?;
    let report = finish(run, &[]);
    assert!(interruption(&report) >= STALL, "{report}");
    Ok(())
}

/// A killed owner of another task leaves such a transaction until the broker aborts it.
#[test]
fn drill_waits_for_an_open_transaction_in_the_positions_topic() -> Result<()> {
    let task = disruptable("drill-open", 1, 2).start();
    let mut writer = Writer::start(&task.kafka, "none", Some("drill-open"))?;
    open_transaction(&mut writer, &task.kafka, POSITIONS)?;
    let run = start(&task, "drain-node");
    task.cluster.poll("drill get 1", |_| true)?;
    thread::sleep(Duration::from_secs(15));
    let waiting = task.cluster.query("drill get 1");
    assert!(waiting["injectedAt"].is_null() && waiting["stage"] != "finished", "{waiting}");
    writer.abort()?;
    finish(run, &[]);
    Ok(())
}

#[test]
fn copy_passes_until_a_forged_position_skips_records() -> Result<()> {
    let (kafka, topic) = (Broker::lease(), "drilled");
    let mut task = CopyTask::between(kafka.clone(), kafka.clone(), TestCluster::start(1, 2));
    kafka.create_topic(topic, 2, &[])?;
    task.start("shards: 1\ntopics: [{match: [drilled], rename: drill-target}]");
    assert_eq!(finish(start(&task, "drain-node"), &[])["records"], 0);
    let _load = CopyLoad::start(&kafka, topic, 2, 100)?;
    measure(&mut task, "kill-node")?;

    let run = sabotage(&task, "drain-node", || {
        let records = kafka.records(POSITIONS).into_iter().rev();
        let (record, mut position) = records
            .filter_map(|it| Some((it.clone(), PositionRecord::decode(it.value?.as_slice()).ok()?)))
            .find(|(_, position)| position.topics.iter().any(|pin| pin.name == "drill-target"))
            .unwrap();
        kafka.write(topic, "a record to skip", 0..3);
        position.serial += 1;
        position.kafka.as_mut().unwrap().topics[0].partitions[0].next += 3;
        let value = ProducerRecord::value(position.encode_to_vec());
        let forged = ProducerRecord { partition: record.partition, key: record.key, ..value };
        kafka.send(POSITIONS, &[forged]);
        Ok(())
    })?;
    assert_mentions(&finish(run, &["records"]).to_string(), &[" 3 missing, 0 repeated"]);

    task.cluster.apply_and_start(local_copy(
        &kafka,
        topic,
        "shards: 2\ndelivery: at_least_once",
    ))?;
    pass(start(&(&task.cluster, topic), "drain-node"));
    Ok(())
}
