//! Updating a running CDC task: one table is added and another removed, and the owning node is
//! killed during the update.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tidewire_cluster_tests::{FaultTarget as _, Fixture, TASK, kafka};
use tidewire_testbed::cluster::CliOutput;
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::task::TaskDocument;
use tidewire_testbed::workload::TABLES;

const NAME: &str = "change_over";
const ADDED_TOPIC: &str = "change_over_came";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Writes a task document for the workload tables and an optional extra table with its own topic.
fn document(
    fixture: &Fixture<'_>,
    extra: Option<(&str, &str)>,
    partition: &str,
) -> Result<PathBuf> {
    let tables = TABLES.iter().map(|table| (*table, NAME)).chain(extra);
    let document = TaskDocument {
        name: TASK,
        postgres: &fixture.address,
        bootstrap: &fixture.kafka.bootstrap(),
        objects: &tables.collect::<Vec<_>>(),
        format: "dts_avro",
        partition,
    };
    fixture.cluster.document("changed", &document.yaml())
}

fn apply(fixture: &Fixture<'_>, extra: Option<(&str, &str)>, partition: &str) -> Result<CliOutput> {
    let file = document(fixture, extra, partition)?;
    let file = file.to_str().context("a path")?;
    fixture.cluster.cli(&["task", "apply", "-f", file, "--timeout", "60s"])
}

/// Updates the task and kills the owner just after it claims the shard with the new revision.
fn change_and_kill(fixture: &mut Fixture<'_>) -> Result<()> {
    let owner = fixture.settled_owner()?;
    fixture.points.arm("after_claim")?;
    let applied = apply(fixture, Some(("public.came", ADDED_TOPIC)), "by_primary_key")?;
    ensure!(applied.code == 0, "{}", applied.stderr);
    let blocked = fixture.points.wait_hit("after_claim", TIMEOUT)?;
    ensure!(
        blocked == owner.pid,
        "expected the current owner to apply the update, not process {blocked}"
    );
    process::signal(owner.pid, Signal::KILL)?;
    fixture.points.release("after_claim")?;
    fixture.wait_settled(Some(&owner.name), TIMEOUT)?;
    fixture.cluster.restart(&owner.name)
}

/// Inserts the rows `from..to`, one per transaction.
fn write(fixture: &mut Fixture<'_>, table: &str, from: i64, to: i64) -> Result<()> {
    for id in from..to {
        fixture.client.execute(&format!("INSERT INTO {table} VALUES ($1)"), &[&id])?;
    }
    Ok(())
}

/// Returns the record keys in a topic, including duplicates.
fn keys(fixture: &Fixture<'_>, topic: &str) -> Result<Vec<String>> {
    let records = Reader::all(fixture.kafka, &[topic])?;
    Ok(records
        .iter()
        .map(|it| String::from_utf8_lossy(&it.key.clone().unwrap_or_default()).into_owned())
        .collect())
}

fn history(fixture: &Fixture<'_>) -> Result<Value> {
    fixture.cluster.json(&["task", "history", TASK])
}

fn revision(fixture: &Fixture<'_>) -> Result<u64> {
    fixture.cluster.task(TASK)?["revision"].as_u64().context("a revision")
}

#[test]
#[ignore = "long"]
fn table_list_update_survives_owner_kill_under_load() {
    let mut fixture = Fixture::start(NAME, 2, kafka()).unwrap();
    fixture.client.batch_execute("CREATE TABLE public.came (id bigint PRIMARY KEY)").unwrap();
    fixture.client.batch_execute("CREATE TABLE public.gone (id bigint PRIMARY KEY)").unwrap();
    for topic in [ADDED_TOPIC, "change_over_gone"] {
        fixture.kafka.create_topic(topic, 2, &[]).unwrap();
    }
    let table_to_remove = Some(("public.gone", "change_over_gone"));
    let added = apply(&fixture, table_to_remove, "by_primary_key").unwrap();
    assert_eq!(added.code, 0, "{}", added.stderr);
    fixture.cluster.wait(TASK, "Synchronizing", TIMEOUT).unwrap();
    write(&mut fixture, "public.came", 0, 5).unwrap();
    write(&mut fixture, "public.gone", 0, 5).unwrap();

    fixture.prove_under_load(change_and_kill).unwrap();
    assert_eq!(revision(&fixture).unwrap(), 3);
    write(&mut fixture, "public.came", 5, 15).unwrap();
    write(&mut fixture, "public.gone", 5, 15).unwrap();
    fixture.cluster.wait(TASK, "caught-up", TIMEOUT).unwrap();
    let added_keys = keys(&fixture, ADDED_TOPIC).unwrap();
    let expected: BTreeSet<String> = (5..15).map(|id| format!("{{\"id\":\"{id}\"}}")).collect();
    assert_eq!(
        added_keys.iter().cloned().collect::<BTreeSet<_>>(),
        expected,
        "expected only rows written after the table was added"
    );
    assert_eq!(added_keys.len(), expected.len(), "no duplicates");
    assert_eq!(
        keys(&fixture, "change_over_gone").unwrap().len(),
        5,
        "a removed table must not be replicated"
    );

    check_rejected_updates(&fixture).unwrap();
    check_history_and_log(&fixture).unwrap();
    check_rewind_bounds(&mut fixture).unwrap();
}

/// Checks that a rejected update leaves the task unchanged.
fn check_rejected_updates(fixture: &Fixture<'_>) -> Result<()> {
    let missing = apply(fixture, Some(("public.nowhere", ADDED_TOPIC)), "by_primary_key")?;
    ensure!(missing.code == 5, "{missing:?}");
    ensure!(missing.stderr.contains("revision 4"), "{}", missing.stderr);
    ensure!(missing.stderr.contains("tables_exist"), "{}", missing.stderr);
    let immutable = apply(fixture, Some(("public.came", ADDED_TOPIC)), "by_table")?;
    ensure!(immutable.code == 4 && immutable.stderr.contains("`partition`"), "{immutable:?}");
    ensure!(revision(fixture)? == 3, "a rejected update changed the revision");
    fixture.cluster.wait(TASK, "Synchronizing", TIMEOUT)
}

fn check_history_and_log(fixture: &Fixture<'_>) -> Result<()> {
    let task_history = history(fixture)?;
    let verdicts: Vec<_> =
        task_history["revisions"].as_array().context("revisions")?.iter().collect();
    let verdict = |at: usize| verdicts.get(at).and_then(|it| it["verdict"].as_str());
    let actual: Vec<_> = (0..4).filter_map(verdict).collect();
    ensure!(actual == ["taken", "taken", "taken", "refused"], "{task_history}");
    let text = task_history.to_string();
    for part in ["public.came", "public.gone", "@", "\"action\":\"start\"", "tables_exist"] {
        ensure!(text.contains(part), "no {part} in {task_history}");
    }
    ensure!(!text.contains(&fixture.address.password), "a secret is shown");
    let log = fixture.cluster.cli_ok(&["task", "logs", TASK])?;
    for part in ["public.came is published", "public.gone is no longer published", "streaming from"]
    {
        ensure!(log.contains(part), "no `{part}` in\n{log}");
    }
    Ok(())
}

fn check_rewind_bounds(fixture: &mut Fixture<'_>) -> Result<()> {
    let rewind = |fixture: &Fixture<'_>, to: &str| {
        fixture.cluster.cli(&["task", "rewind", TASK, "--to", to, "--yes"])
    };
    let running = rewind(fixture, "0/1")?;
    ensure!(
        running.code == 4 && running.stderr.contains("only a paused or failed task"),
        "{running:?}"
    );
    fixture.cluster.cli_ok(&["task", "pause", TASK, "--wait"])?;
    let early = rewind(fixture, "0/1")?;
    ensure!(early.code == 4 && early.stderr.contains("or an LSN from"), "{early:?}");
    // Other tests' clusters store positions for tasks of the same name on this broker.
    let positions = fixture.cluster.json(&["positions", "show", TASK])?;
    let task = fixture.cluster.task(TASK)?;
    let ours = format!("/{}/0", task["id"].as_str().context("an id")?);
    let is_ours = |status: &&Value| status["key"].as_str().is_some_and(|key| key.ends_with(&ours));
    let position = positions.as_array().context("a list")?.iter().find(is_ours);
    let durable = position.and_then(|it| it.pointer("/record/position/lsn")?.as_str());
    let durable = durable.with_context(|| format!("no position in {positions}"))?;
    let back = rewind(fixture, durable)?;
    ensure!(back.code == 0 && back.stderr.contains(", unchanged"), "{durable}: {back:?}");
    fixture.cluster.cli_ok(&["task", "resume", TASK, "--wait"])?;
    write(fixture, "public.came", 15, 20)?;
    thread::sleep(Duration::from_secs(1));
    fixture.cluster.wait(TASK, "caught-up", TIMEOUT)?;
    ensure!(
        keys(fixture, ADDED_TOPIC)?.len() == 15,
        "rewinding to the committed position must not duplicate records"
    );
    Ok(())
}
