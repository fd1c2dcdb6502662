//! Each problem fails exactly one precheck item, with a remedy. Some items can be waived.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::postgres::POSTGRES_VERSION;

use super::support::free_address;

#[test(guarantee = "Each problem fails one precheck item, with a remedy")]
fn precheck_reports_one_failed_item_with_remedy() -> Result<()> {
    let schema = format!("{TABLE}; CREATE TABLE heap (id int)");
    let task = CdcTask::named("precheck").schema(&schema).create();
    kafka().create_topic("precheck-narrow", 1, &[("max.message.bytes", "1000")])?;
    let assert_fails = |lines: &str, item: &str, fragments: &[&str]| {
        cluster().assert_precheck_fails(task.document.clone().with(lines), item, fragments);
    };
    let closed = free_address();
    assert_fails("source.password: {value: wrong}", "source_connect", &["password", "pg_hba.conf"]);
    assert_fails(&format!("source.hosts: ['{closed}']"), "source_connect", &[&closed]);
    assert_fails("objects.0.tables: [public.heap]", "tables_keyed", &["ALTER TABLE", "heap"]);
    assert_fails(
        "objects.0.tables: [public.heaps]",
        "tables_exist",
        &["heaps", "did you mean public.heap?"],
    );
    assert_fails("objects.0.topic: nowhere", "topics_exist", &["nowhere", "--create"]);
    let fragments = ["precheck-narrow", "max.message.bytes", "kafka-configs.sh"];
    assert_fails("objects.0.topic: precheck-narrow", "topic_policy", &fragments);
    let fragments = [&closed, "target.brokers"];
    assert_fails(&format!("target.brokers: ['{closed}']"), "target_connect", &fragments);

    let file = cluster().file(task.document.clone().with("objects.0.tables: [public.heap]"));
    let table = cluster().exits(&format!("task precheck -f {file}"), 5, &[]);
    assert_mentions(&(table.stdout + &table.stderr), &["tables_keyed", "ALTER TABLE", "do: "]);
    let stderr = cluster().exits(&format!("task precheck -f {file} -o json"), 5, &[]).stderr;
    let mut lines = stderr.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    assert_eq!(lines.next_back().unwrap()["error"]["code"], "precheck_failed");
    assert!(lines.all(|line| line["warning"].is_string()), "{stderr}");
    Ok(())
}

#[test]
fn precheck_reports_server_settings_that_prevent_replication() {
    let server = dedicated_postgres(POSTGRES_VERSION, &[("wal_level", "replica")]);
    let task = CdcTask::named("precheck-wal-level").server(&server).create();
    let fragments = ["replica", "ALTER SYSTEM SET wal_level", "restart"];
    cluster().assert_precheck_fails(&task.document, "wal_level", &fragments);

    let server = dedicated_postgres(POSTGRES_VERSION, &[("max_replication_slots", "1")]);
    let mut task = CdcTask::named("precheck-slots").server(&server).create();
    task.sql("SELECT pg_create_physical_replication_slot('other')");
    let fragments = ["1 of 1", "max_replication_slots"];
    cluster().assert_precheck_fails(&task.document, "replication_slots", &fragments);
}

#[test(guarantee = "Only harmless precheck items can be overridden")]
fn failures_can_be_overridden_and_warnings_ignored() -> Result<()> {
    let task = CdcTask::named("waived").with("source.heartbeat: {mode: off}").create();
    kafka().alter_topic_config("waived", &[("max.message.bytes", Some("1000"))])?;
    let apply = format!("task apply -f {} --start", cluster().file(&task.document));
    cluster().exits(&apply, 5, &["topic_policy failed", "with --override topic_policy"]);
    let unknown = ["precheck item topic_polcy", "did you mean topic_policy"];
    task.exits("start --ignore topic_polcy", 2, &unknown);
    let harmful = "cannot be overridden: it would harm the source database";
    task.exits("start --override tables_keyed", 4, &["precheck item tables_keyed", harmful]);
    task.run("start --wait --ignore heartbeat_rights --override topic_policy");
    let item = |report: &Value, name: &str| {
        items(&report["items"]).find(|item| item["name"] == name).cloned().unwrap()
    };
    let report = &task.status()["precheck"];
    assert_eq!(report["result"], "passed");
    for (name, result, kind) in
        [("topic_policy", "fail", "overridden"), ("heartbeat_rights", "warn", "ignored")]
    {
        let item = item(report, name);
        assert!(item["result"] == result && item["waiver"]["kind"] == kind, "{item}");
        assert!(item["waiver"]["at"].is_string() && item["waiver"]["by"].is_string(), "{item}");
    }
    let entry = "ignore heartbeat_rights; override topic_policy in prechecks";
    assert_mentions(&task.run("history"), &[entry]);

    let second = cluster().file(task.document.clone().with("name: waived-too"));
    let precheck = format!("task precheck -f {second} --override topic_policy -o json");
    let report = serde_json::from_str(&cluster().exits(&precheck, 5, &[]).stdout)?;
    let collision = item(&report, "topic_collision");
    assert_eq!(collision["found"], "task waived writes to waived too");
    assert!(collision["overridable"] == true && collision["waiver"].is_null(), "{collision}");
    cluster().run(&format!("{precheck} --override topic_collision"));
    Ok(())
}
