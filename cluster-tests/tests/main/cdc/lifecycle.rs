//! Drives a task through the CLI from its first start to its deletion.

use std::time::Duration;

use anyhow::Result;
use serde_json::Value;
use tidewire_cluster_tests::{Fixture, TASK, kafka};

const TIMEOUT: Duration = Duration::from_secs(60);

fn code(fixture: &Fixture<'_>, arguments: &[&str]) -> i32 {
    let output = fixture.cluster.cli(arguments).unwrap();
    assert!(
        output.code == 0 || !output.stderr.is_empty(),
        "{arguments:?} failed without an error message"
    );
    output.code
}

fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_else(|| panic!("{pointer}: {value}"))
}

fn change_everything(fixture: &mut Fixture<'_>) -> Result<()> {
    // Each statement runs in its own transaction.
    let statements = r#"
        INSERT INTO public.orders (id, customer, amount, note) VALUES (1, 7, 1.50, 'first'), (2, 8, NULL, '');
        UPDATE public.orders SET amount = 2.25 WHERE id = 1;
        UPDATE public.orders SET id = 3 WHERE id = 2;
        DELETE FROM public.orders WHERE id = 1;
        INSERT INTO public.lines VALUES (3, 1, 'hat', 0.1), (3, 2, 'höt', 'NaN');
        INSERT INTO public."Mixed Case" VALUES ('a', '{"x": [1, null]}', '2026-02-28');
        UPDATE public."Mixed Case" SET "a value" = NULL;
        DELETE FROM public."Mixed Case";
        "#;
    for statement in statements.split(';') {
        fixture.client.batch_execute(statement)?;
    }
    fixture
        .client
        .batch_execute("BEGIN; INSERT INTO public.lines VALUES (9, 9, 'never', 1); ROLLBACK")?;
    Ok(())
}

#[test]
fn task_replicates_all_change_types_through_its_lifecycle() {
    let mut fixture = Fixture::start("smoke", 2, kafka()).unwrap();
    change_everything(&mut fixture).unwrap();
    let proof = fixture.prove().unwrap();
    assert_eq!(proof.rows, 10);
    assert_eq!(proof.records, proof.rows + 1, "one update changes a key");

    let task = fixture.cluster.task(TASK).unwrap();
    assert_eq!(text(&task, "/name"), TASK);
    assert_eq!(text(&task, "/kind"), "postgres_to_kafka");
    assert_eq!(text(&task, "/phase"), "Synchronizing");
    assert_eq!(text(&task, "/desired"), "running");
    // Other databases on the shared server also write WAL, so the task may lag briefly.
    let caught_up = || fixture.cluster.task(TASK).unwrap()["caughtUp"] == Value::Bool(true);
    assert!((0..100).any(|_| {
        std::thread::sleep(Duration::from_millis(100));
        caught_up()
    }));
    assert_eq!(task["error"], Value::Null);
    assert!(text(&task, "/shards/0/position/durable").contains('/'));
    assert_eq!(text(&task, "/precheck/result"), "passed");
    assert!(fixture.cluster.cli_ok(&["task", "list"]).unwrap().contains(TASK));
    let listed = fixture.cluster.json(&["task", "list"]).unwrap();
    assert!(listed.to_string().contains("\"orders\""), "{listed}");

    fixture.cluster.cli_ok(&["task", "pause", TASK]).unwrap();
    fixture.cluster.wait(TASK, "Paused", TIMEOUT).unwrap();
    fixture.client.batch_execute("INSERT INTO public.lines VALUES (4, 1, 'late', 2)").unwrap();
    assert_eq!(text(&fixture.cluster.task(TASK).unwrap(), "/phase"), "Paused");
    fixture.cluster.cli_ok(&["task", "resume", TASK]).unwrap();
    fixture.cluster.wait(TASK, "Synchronizing", TIMEOUT).unwrap();
    fixture.client.batch_execute("DELETE FROM public.lines").unwrap();
    // The earlier proof consumed the oracle slot's changes, so only count the records now.
    fixture.cluster.wait(TASK, "caught-up", TIMEOUT).unwrap();
    let records = tidewire_testbed::reader::Reader::all(fixture.kafka, &["smoke"]).unwrap();
    assert_eq!(u64::try_from(records.len()).unwrap(), proof.records + 4);

    fixture.cluster.cli_ok(&["task", "terminate", TASK]).unwrap();
    fixture.cluster.wait(TASK, "Terminated", TIMEOUT).unwrap();
    assert_eq!(code(&fixture, &["task", "resume", TASK]), 4);
    fixture.cluster.cli_ok(&["task", "delete", TASK]).unwrap();
    let slots = "SELECT count(*) FROM pg_replication_slots WHERE slot_name LIKE 'tidewire_%' \
                 AND database = current_database()";
    let left: i64 = fixture.client.query_one(slots, &[]).unwrap().get(0);
    assert_eq!(left, 0, "delete drops the slot");
    assert_eq!(code(&fixture, &["task", "get", TASK]), 3);
}

#[test]
fn exit_codes_identify_the_error() {
    let fixture = Fixture::start("codes", 1, kafka()).unwrap();
    assert_eq!(code(&fixture, &["task", "get", "nobody"]), 3);
    assert_eq!(code(&fixture, &["task", "pause", "nobody"]), 3);
    assert_eq!(code(&fixture, &["task", "no-such-command"]), 2);
    let file = fixture
        .cluster
        .document("wrong", "apiVersion: tidewire/v1\nkind: postgres_to_kafka\nnmae: x\n");
    let file = file.unwrap();
    let file = file.to_str().unwrap();
    let output = fixture.cluster.cli(&["task", "apply", "-f", file]).unwrap();
    assert_eq!(output.code, 2);
    assert!(output.stderr.contains("nmae") && output.stderr.contains("name"), "{}", output.stderr);
    let unreachable = ["task", "list", "--endpoint", "http://127.0.0.1:9", "--timeout", "5s"];
    assert_eq!(code(&fixture, &unreachable), 6);
    let output = fixture.cluster.cli(&["task", "get", "nobody", "-o", "json"]).unwrap();
    let error: Value = serde_json::from_str(output.stderr.trim()).unwrap();
    assert!(error.pointer("/error/message").is_some(), "{error}");
}
