//! `tidewire run` does what its files say.

use tidewire_cluster_tests::machine::READY;
use tidewire_cluster_tests::prelude::*;
use tidewire_cluster_tests::servers::allow_connections;
use tidewire_testbed::servers::{free_port, http};

use super::{install, stop};

const MASK: &str = "objects.0.masks: [{columns: [card], replace: '*'}]";
const ADD_CARD: &str = "ALTER TABLE t ADD card text; INSERT INTO t VALUES (1, 'x', '4111')";

fn task(name: &str) -> CdcTask {
    CdcTask::named(name).format(Format::DebeziumJson).create()
}

#[track_caller]
fn assert_card_is_masked(task: &CdcTask) {
    let record = until("the row arrives", || task.kafka.records(&task.name).into_iter().next());
    assert_eq!(record.json()["payload"]["after"]["card"], "*");
}

fn wait_until_applied(machine: &Machine, task: &str) {
    machine.wait_for(task, |it| it["revision"] != 1 && it["health"] == "healthy");
}

#[test(guarantee = "`tidewire run` delivers nothing that its files hide")]
fn value_that_the_file_hides_is_not_delivered_by_the_stored_revision() -> Result<()> {
    let mut task = task("file-mask");
    let (machine, run) = install(&[&task]);
    stop(run);
    task.sql(ADD_CARD);
    task.set(MASK);
    machine.declare([&task.document]);

    allow_connections(&task.name, false)?;
    let address = format!("127.0.0.1:{}", free_port()?);
    let _run = machine.run(&format!("--http-listen {address}"));
    let status = machine.wait_for(&task.name, |it| it["error"].is_object());
    let list = machine.exits("task list", 0).concat();
    let metrics = http("GET", &format!("http://{address}/metrics"), "")?;

    allow_connections(&task.name, true)?;
    assert_card_is_masked(&task);
    wait_until_applied(&machine, &task.name);
    assert_eq!(status["file"], json!({"location": "tasks.yaml:1", "differs": true, "held": true}));
    assert_mentions(&list, &["degraded", "tasks.yaml"]);
    assert_mentions(&metrics, &[r#"tidewire_task_file_differs{task="file-mask"} 1"#]);
    Ok(())
}

#[test]
fn five_documents_change_at_once() {
    let mut tasks = [1, 2, 3, 4, 5].map(|number| task(&format!("file-many-{number}")));
    let (machine, run) = install(&tasks.each_ref());
    stop(run);
    for task in &mut tasks {
        task.sql(ADD_CARD);
        task.set(MASK);
    }
    machine.declare(tasks.iter().map(|task| &task.document));
    let _run = machine.run("");
    tasks.iter().for_each(assert_card_is_masked);
}

#[test]
fn added_table_arrives_once_the_source_accepts_connections() -> Result<()> {
    let mut task = task("file-table");
    task.set("snapshot.mode: initial");
    let (machine, run) = install(&[&task]);
    stop(run);
    task.sql("CREATE TABLE u (id int PRIMARY KEY); INSERT INTO u VALUES (7)");
    task.set("objects.0.tables: [public.t, public.u]");
    machine.declare([&task.document]);

    allow_connections(&task.name, false)?;
    let _run = machine.run("");
    allow_connections(&task.name, true)?;
    until("the table arrives", || task.kafka.records(&task.name).len() == 1);
    wait_until_applied(&machine, &task.name);
    Ok(())
}

#[test]
fn mistyped_mask_is_refused_without_a_data_directory() {
    let mut task = task("file-typo");
    let (machine, run) = install(&[&task]);
    stop(run);
    machine.lose_data_directory();
    task.sql(ADD_CARD);
    machine.declare([task.document.clone().with(&MASK.replace("card", "crad"))]);
    machine.assert_refused(5, &["crad"]);

    machine.declare([task.document.clone().with(MASK)]);
    let _run = machine.run("");
    assert_card_is_masked(&task);
}

#[test]
fn failed_task_is_reported_and_resumes_with_a_corrected_document() -> Result<()> {
    let mut task = task("file-failed");
    let machine = Machine::default();
    machine.declare([task.document.clone().with("limits.recordBytes: 8KiB")]);
    let address = format!("127.0.0.1:{}", free_port()?);
    let flags = format!("--http-listen {address}");
    let run = machine.run(&flags);
    machine.catch_up(&task.name);
    task.sql("INSERT INTO t VALUES (1, repeat('x', 20000))");
    machine.wait_for(&task.name, |it| it["phase"] == "Failed");
    machine.exits(&format!("health {address}"), 0);
    let probe = format!("health --tasks {address}");
    let report = machine.query(&probe);
    stop(run);

    machine.declare([&task.document]);
    let _run = machine.run(&flags);
    until("the row arrives", || task.ids_in(&task.name) == [1]);
    until("the probe passes", || machine.query(&probe).map(Some));
    assert_mentions(&report.unwrap_err().to_string(), &["503"]);
    let log = machine.log();
    let line = log.lines().find(|line| line.contains("the shard has failed")).unwrap();
    assert_mentions(line, &["task=file-failed", "remedy="]);
    Ok(())
}

#[test]
fn task_whose_name_is_edited_is_renamed_and_never_pruned() -> Result<()> {
    let mut task = CdcTask::named("file-name").create();
    let (machine, run) = install(&[&task]);
    machine.exits("task pause file-name --wait", 0);
    task.insert(1..=2);
    machine.declare([task.document.clone().with("name: edited")]);
    let rename = "task rename file-name edited";
    assert_mentions(&machine.exits("apply -f . --prune --yes", 4)[1], &[rename]);

    machine.reload(&run);
    until("the log offers the command", || machine.log().contains("no document declares it"));
    assert!(!machine.log().contains("task delete"), "{}", machine.log());
    machine.exits(rename, 0);
    machine.exits("task resume edited --wait", 0);
    task.insert(3..=3);
    machine.catch_up("edited");
    assert_eq!(items(&machine.query("task list")?).count(), 1);

    stop(run);
    machine.lose_data_directory();
    task.insert(4..=4);
    let _run = machine.run("");
    machine.catch_up("edited");
    assert_eq!(task.ids_in(&task.name), [1, 2, 3, 4]);
    Ok(())
}

#[test]
fn slot_of_a_removed_document_is_reported() {
    let [kept, mut removed] = ["file-kept", "file-removed"].map(task);
    let (machine, run) = install(&[&kept, &removed]);
    stop(run);
    machine.lose_data_directory();
    machine.declare([&kept.document]);
    let _run = machine.run("");

    let drop = removed.texts(
        "SELECT format('pg_drop_replication_slot(%L)', slot_name) FROM pg_replication_slots
         WHERE database = current_database()",
    );
    until("the list names the slot", || machine.exits("task list", 0).concat().contains(&drop[0]));
}

#[test]
fn console_names_the_file_and_a_change_through_the_api_lasts_until_a_reload() -> Result<()> {
    let task = task("file-console");
    let (machine, run) = install(&[&task]);
    let log = machine.log();
    let console = log.split_once(READY).unwrap().1.split_whitespace().next().unwrap();
    let url = format!("{}/tasks/file-console", console.trim_end_matches('/'));
    assert_mentions(&http("GET", &url, "")?, &["tasks.yaml:1</code> manages this task."]);

    machine.write("other.yaml", task.document.clone().with("limits.rowsPerSecond: 100"));
    machine.exits("apply -f other.yaml", 0);
    machine.wait_for(&task.name, |it| it["error"].to_string().contains("through the API"));
    assert_mentions(&http("GET", &url, "")?, &[r#"data-kind="not_applied""#, "through the API"]);
    machine.reload(&run);
    machine.wait_for(&task.name, |it| it["revision"] == 3 && it["health"] == "healthy");
    Ok(())
}

#[test]
fn override_of_an_earlier_start_does_not_accept_a_mistyped_mask() -> Result<()> {
    let task = task("file-override");
    let machine = Machine::default();
    machine.declare([task.document.clone().with(MASK)]);
    let run = machine.run("--override column_types");
    machine.catch_up(&task.name);
    stop(run);

    machine.declare([task.document.clone().with(&MASK.replace("card", "crad"))]);
    let _run = machine.run("");
    assert_eq!(machine.query("task get file-override")?["file"]["held"], true);
    Ok(())
}
