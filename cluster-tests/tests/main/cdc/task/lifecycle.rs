//! Drives a task through the CLI from its first start to its deletion.

use std::net::TcpListener;

use tidewire_cluster_tests::prelude::*;

use crate::cdc::support::{has_slot, run_separately};

const CHANGES: &str = r#"
    INSERT INTO orders (id, customer, amount, note) VALUES (1, 7, 1.50, 'first'), (2, 8, NULL, '');
    UPDATE orders SET amount = 2.25 WHERE id = 1;
    UPDATE orders SET id = 3 WHERE id = 2;
    DELETE FROM orders WHERE id = 1;
    INSERT INTO lines VALUES (3, 1, 'hat', 0.1), (3, 2, 'höt', 'NaN');
    INSERT INTO "Mixed Case" VALUES ('a', '{"x": [1, null]}', '2026-02-28');
    UPDATE "Mixed Case" SET "a value" = NULL;
    DELETE FROM "Mixed Case";
    BEGIN; INSERT INTO lines VALUES (9, 9, 'never', 1); ROLLBACK
"#;

#[test(
    main_path,
    guarantee = "Every insert, update and delete arrives exactly once, also across a pause"
)]
fn task_replicates_all_change_types_through_its_lifecycle() {
    let mut task = CdcTask::named("smoke").workload().start();
    run_separately(&mut task, CHANGES);
    let proof = task.prove().unwrap();
    assert_eq!((proof.rows, proof.records), (10, 11), "one update changes a key");

    let status = task.wait_for(|status| status["caughtUp"] == true);
    let shown = ["name", "kind", "phase", "desired"].map(|key| status[key].clone());
    assert_eq!(shown, ["smoke", "postgres_to_kafka", "Synchronizing", "running"]);
    assert_eq!(status["error"], Value::Null);
    assert_mentions(status["shards"][0]["position"]["durable"].as_str().unwrap(), &["/"]);
    assert_eq!(status["precheck"]["result"], "passed");
    assert_mentions(&cluster().run("task list"), &["smoke"]);
    assert!(items(&cluster().query("task list")).any(|it| it["name"] == "smoke"));

    task.run("pause");
    task.wait("Paused");
    task.sql("INSERT INTO lines VALUES (4, 1, 'late', 2)");
    assert_eq!(task.status()["phase"], "Paused");
    task.run("resume");
    task.wait("Synchronizing");
    task.sql("DELETE FROM lines");
    // The earlier proof consumed the oracle slot's changes, so only count the records now.
    task.catch_up();
    assert_eq!(kafka().records("smoke").len(), 11 + 4);

    task.run("terminate");
    task.wait("Terminated");
    task.exits("resume", 4, &["error"]);
    task.run("delete");
    assert!(!has_slot(&mut task, "true"), "delete drops the slot");
    task.exits("get", 3, &["smoke"]);
}

#[test(main_path, guarantee = "Exit codes identify the error")]
fn exit_codes_identify_the_error() {
    cluster().exits("task get nobody", 3, &["nobody"]);
    cluster().exits("task pause nobody", 3, &["nobody"]);
    cluster().exits("task no-such-command", 2, &["no-such-command"]);
    let file = cluster().file("apiVersion: tidewire/v1\nkind: postgres_to_kafka\nnmae: x\n");
    cluster().exits(&format!("task apply -f {file}"), 2, &["nmae", "name"]);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let list = format!("task list --endpoint http://{} --timeout 2s", silent.local_addr().unwrap());
    cluster().exits(&list, 6, &["error"]);
    let stderr = cluster().exits("task get nobody -o json", 3, &[]).stderr;
    let error: Value = serde_json::from_str(&stderr).unwrap();
    assert!(error["error"]["message"].is_string(), "{error}");
}
