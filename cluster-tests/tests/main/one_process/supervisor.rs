//! `tidewire run` under systemd and in a rolling update.

use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixDatagram;

use tidewire_cluster_tests::machine::READY;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::process::Process;
use tidewire_testbed::wait::TIMEOUT;

use super::{install, stop};

const CONNECTION: &str =
    "{apiVersion: tidewire/v1, kind: kafka_connection, name: unused, brokers: '127.0.0.1:9092'}";

/// Returns the first line of the error.
fn reload_invalid_file(machine: &Machine, run: &Process) -> Result<String> {
    machine.declare(["kind: ["]);
    process::signal(run.pid(), Signal::HUP)?;
    Ok(until("the error is logged", || {
        machine.log().lines().find(|line| line.contains("(invalid)")).map(str::to_owned)
    }))
}

#[test]
fn systemd_gets_readiness_priorities_and_a_failed_reload() -> Result<()> {
    let mut machine = Machine::default();
    let socket = UnixDatagram::bind(machine.path("notify"))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    machine.write("run.log", "");
    let journal = machine.path("run.log").metadata()?;
    machine.variables = vec![
        ("NOTIFY_SOCKET", machine.path("notify").display().to_string()),
        ("JOURNAL_STREAM", format!("{}:{}", journal.dev(), journal.ino())),
    ];
    machine.declare([CONNECTION]);
    let run = machine.run("");
    let mut message = [0; 64];
    let length = socket.recv(&mut message)?;
    assert_eq!(&message[..length], b"READY=1\n");

    machine.exits("run -f tasks.yaml --check", 0);
    let error = reload_invalid_file(&machine, &run)?;
    machine.exits("run -f tasks.yaml --check", 2);
    let log = machine.log();
    assert!(error.starts_with("<3>") && log.lines().all(|line| line.starts_with('<')), "{log}");
    until("the list has the error", || {
        machine.exits("task list", 0).concat().contains("tasks.yaml:")
    });
    Ok(())
}

#[test]
fn every_line_of_a_json_log_is_json() -> Result<()> {
    let task = CdcTask::named("json-log").create();
    let refused = task.document.clone().with("name: refused\nobjects.0.tables: [public.missing]");
    let machine = Machine::default();
    machine.declare([&task.document, &refused]);
    let run = machine.run("--log-format json");
    reload_invalid_file(&machine, &run)?;
    stop(run);
    let log = machine.log() + &machine.exits(&machine.run_line("--log-format json"), 2).concat();
    assert_mentions(&log, &["tables_exist"]);
    for line in log.lines() {
        assert!(
            serde_json::from_str::<Value>(line).is_ok_and(|it| it["level"].is_string()),
            "{line}"
        );
    }
    Ok(())
}

#[test]
fn log_line_of_a_shard_has_its_task_and_shard() -> Result<()> {
    let mut task = CdcTask::named("json-spans").with("objects.0.tables: ['public.*']").create();
    let machine = Machine::default();
    machine.declare([&task.document]);
    let _run = machine.run("--log-format json");
    machine.catch_up("json-spans");

    task.sql("CREATE TABLE u (id int PRIMARY KEY)");
    until("the table is published", || machine.log().contains("adding tables to the publication"));
    let log = machine.log();
    let line = log.lines().find(|line| line.contains("adding tables to the publication")).unwrap();
    let shard = &serde_json::from_str::<Value>(line)?["spans"][0];
    assert!(shard["task"] == "json-spans" && shard["shard"].is_string(), "{line}");
    Ok(())
}

#[test]
fn variables_of_a_node_apply() -> Result<()> {
    let mut machine = Machine::default();
    machine.variables =
        vec![("TIDEWIRE_NODE_RACK", "zone-a".into()), ("TIDEWIRE_NODE_CAPACITY", "3".into())];
    machine.declare([CONNECTION]);
    let _run = machine.run("");
    let node = &machine.query("node list")?[0];
    assert_eq!(json!([node["rack"], node["capacity"]]), json!(["zone-a", 3]));
    Ok(())
}

#[test]
fn run_and_dev_name_each_other_if_their_port_is_taken() -> Result<()> {
    let machine = Machine::default();
    machine.declare([CONNECTION]);
    let taken = std::net::TcpListener::bind("127.0.0.1:0")?;
    let address = taken.local_addr()?;

    let run = machine.exits(&format!("run -f tasks.yaml --listen {address}"), 2);
    assert_mentions(&run.concat(), &["cannot listen", "`tidewire dev`"]);
    let dev = machine.exits(&format!("dev --dir dev --port {}", address.port()), 1);
    assert_mentions(&dev.concat(), &["`tidewire dev` or `tidewire run`"]);
    Ok(())
}

#[test]
fn second_process_waits_for_the_first_and_continues_its_task() -> Result<()> {
    let mut task = CdcTask::named("rolling").create();
    let (old, old_run) = install(&[&task]);
    let new = Machine::default();
    new.declare([&task.document]);
    let mut new_run = new.spawn(&new.run_line("--wait-for-stop"));
    new_run.wait_ready(TIMEOUT, || new.count("waiting for it to stop") > 0)?;
    task.insert(1..=2);
    old.catch_up("rolling");

    stop(old_run);
    task.insert(3..=4);
    new_run.wait_ready(TIMEOUT, || new.count(READY) > 0)?;
    new.catch_up("rolling");
    assert_eq!(task.ids_in("rolling"), [1, 2, 3, 4]);
    Ok(())
}
