//! Decoding on a standby.

use std::collections::BTreeMap;

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::fault_points::FaultPoints;
use tidewire_testbed::servers::postgres::PostgresAddress;
use tidewire_testbed::servers::{Postgres, free_port};

use crate::cdc::support::{
    DEBEZIUM, V15, V16, V17, V18, assert_apply_fails, deliver, has_row, json_values, logical_slots,
    slowly, tolerant_writer, wait_for_verdict, while_writing, with_own_role,
};

const STANDBY: &str = "source.readFrom: standby";

fn create(name: &str, pair: &PostgresPair, lines: &str) -> CdcTask {
    let task = CdcTask::named(name).server_at(&pair.address()).with(STANDBY).with(lines).create();
    pair.wait_replayed().unwrap();
    task
}

/// Changes a setting, and waits until new sessions have it.
fn set(server: &Postgres, name: &str, value: &str) {
    let mut client = server.connect().unwrap();
    client.batch_execute(&format!("ALTER SYSTEM SET {name} = '{value}'")).unwrap();
    client.batch_execute("SELECT pg_reload_conf()").unwrap();
    until("the setting applies", || {
        has_row(&mut client, &format!("SELECT WHERE current_setting('{name}') = '{value}'"))
    });
}

#[test(guarantee = "A task decodes on a standby, and continues when that is promoted")]
fn task_decodes_on_a_standby_and_continues_after_its_promotion() -> Result<()> {
    let mut pair = PostgresPair::start(V18)?;
    let mut task = create("on-standby", &pair, "");
    task.launch("");
    deliver(&mut task, 1..=3);
    assert_eq!(
        [&pair.primary, &pair.standby].map(|it| logical_slots(it.address(), "true")),
        [0, 1]
    );
    wait_for_verdict(&task, "yes", "");

    // The walsender survives this, and the old primary stays reachable.
    pair.standby.promote()?;
    task.reconnect(pair.standby.address());
    task.insert(4..=6);
    until("the new timeline is delivered", || task.ids_in(&task.name).len() == 6);
    pair.primary.kill();
    task.kill_walsender();
    deliver(&mut task, 7..=9);
    pair.primary.resume()
}

/// The last `note` of each key in the topic must be that of the table, and no change may repeat.
fn assert_topic_equals_table(task: &mut CdcTask) {
    let mut rows = BTreeMap::new();
    for event in json_values(task, &task.name) {
        if event["op"] == "d" {
            rows.remove(&event["before"]["id"].as_i64());
            continue;
        }
        let row = format!("{} {}", event["after"]["id"], event["after"]["note"].as_str().unwrap());
        let previous = rows.insert(event["after"]["id"].as_i64(), row.clone());
        assert!(event["op"] == "r" || previous != Some(row), "{event}");
    }
    assert!(
        Vec::from_iter(rows.into_values())
            == task.texts("SELECT id || ' ' || note FROM t ORDER BY id")
    );
    task.run("verify");
}

fn stays_exact_under_faults(name: &str, version: &str) -> Result<()> {
    let mut pair = PostgresPair::start(version)?;
    let lines = "snapshot: {mode: initial, rowsPerSecond: 200}\nformat: {type: debezium_json, tombstones: false}";
    let cluster = TestCluster::with(ClusterOptions::of(1, 2))?;
    let mut task = with_own_role(name, TABLE)
        .server_at(&pair.address())
        .cluster(cluster)
        .with(STANDBY)
        .with(lines)
        .create();
    task.insert(1..=2_000);
    pair.wait_replayed()?;
    set(&pair.standby, "recovery_min_apply_delay", "2s");

    let mut writer = tolerant_writer(&task);
    let write = slowly(|round| {
        writer(&format!(
            "INSERT INTO t VALUES (2000 + {round}, 'new'); DELETE FROM t WHERE id = {round} * 13 % 2000;
             UPDATE t SET note = 'round {round}' WHERE id % 500 = {round} * 7 % 500"
        ));
        if round % 50 == 0 {
            writer(&format!("ALTER TABLE t ADD c{round} int"));
        }
    });
    while_writing(write, || {
        task.launch("");
        task.wait_for(|status| status["tables"][0]["snapshot"]["rows"].as_u64() > Some(0));
        faults::kill_owner(&mut task).unwrap();
        task.wait_for(|status| status["delayMs"].as_u64() >= Some(2_000));
        pair.standby.shut_down().unwrap();
        task.wait_for_error("Retrying", &["no other host has the task's slot"]);
        pair.standby.resume().unwrap();
        task.catch_up();
        assert_eq!(logical_slots(pair.primary.address(), "true"), 0);

        pair.primary.kill();
        pair.standby.promote().unwrap();
        task.wait_for_log(&["the slot is on the primary"]);
        task.wait_for_more_records().unwrap();
    });
    task.reconnect(pair.standby.address());
    assert_topic_equals_table(&mut task);
    Ok(())
}

#[test]
fn standby_of_postgres_16_stays_exact_under_faults() -> Result<()> {
    stays_exact_under_faults("standby16", V16)
}

#[test]
fn standby_of_postgres_18_stays_exact_under_faults() -> Result<()> {
    stays_exact_under_faults("standby18", V18)
}

#[test]
fn task_is_not_caught_up_while_its_standby_lags() -> Result<()> {
    let pair = PostgresPair::start(V17)?;
    let mut task = create("lagging-standby", &pair, "");
    task.launch("");
    let mut standby = pair.standby.connect()?;
    standby.batch_execute("SELECT pg_wal_replay_pause()")?;
    until("replay has stopped", || {
        has_row(&mut standby, "SELECT WHERE pg_get_wal_replay_pause_state() = 'paused'")
    });
    task.insert(1..=3);

    let status = task.wait_degraded("has not replayed");
    assert!(status["caughtUp"] == false && status["delayMs"].as_u64() > Some(0), "{status}");
    assert_ne!(task.output("wait --for caught-up --timeout 3s").code, 0);
    task.pause();
    assert_ne!(task.output("pause --release-slot").code, 0, "the backlog is not known to be empty");

    standby.batch_execute("SELECT pg_wal_replay_resume()")?;
    task.resume();
    assert_eq!(task.verify_inserts(), 3);
    task.run("delete --yes");
    assert_eq!(logical_slots(pair.standby.address(), "true"), 0);
    Ok(())
}

#[test]
fn precheck_names_what_a_standby_lacks() -> Result<()> {
    let pair = PostgresPair::start(V16)?;
    let task = create("unready-standby", &pair, "");
    let alone =
        task.document.clone().with(&format!("source.hosts: [{}]", pair.primary.address().hosts()));
    cluster().assert_precheck_fails(alone, "standby", &["lists no standby"]);
    set(&pair.standby, "primary_slot_name", "");
    cluster().assert_precheck_fails(&task.document, "standby", &["primary_slot_name"]);
    set(&pair.standby, "hot_standby_feedback", "off");
    cluster().assert_precheck_fails(&task.document, "standby", &["hot_standby_feedback = on"]);

    let old = PostgresPair::start(V15)?;
    cluster().assert_precheck_fails(
        &create("old-standby", &old, "").document,
        "standby",
        &["PostgreSQL 16"],
    );
    Ok(())
}

#[test]
fn slot_that_vacuum_invalidates_is_recovered() -> Result<()> {
    let pair = PostgresPair::start(V16)?;
    let mut task = create("conflicting", &pair, DEBEZIUM);
    task.launch("");
    set(&pair.standby, "hot_standby_feedback", "off");
    wait_for_verdict(&task, "no", "hot_standby_feedback");
    until("the slot conflicts with recovery", || {
        task.sql("CREATE TABLE gone ()");
        task.sql("DROP TABLE gone");
        task.sql("VACUUM pg_class");
        logical_slots(pair.standby.address(), "conflicting") == 1
    });
    task.wait_for_error("Failed", &["invalidated", "task recover"]);

    task.insert(1..=3);
    set(&pair.standby, "hot_standby_feedback", "on");
    task.run("recover --yes");
    assert_topic_equals_table(&mut task);
    assert_eq!(logical_slots(pair.primary.address(), "true"), 0);
    Ok(())
}

#[test]
fn lost_standby_is_replaced_and_loses_its_slot_when_it_returns() -> Result<()> {
    let mut pair = PostgresPair::start(V17)?;
    let spare = pair.primary.standby_with_slot(free_port()?, "spare")?;
    let hosts = [&pair.address(), spare.address()].map(PostgresAddress::hosts).join(", ");
    let env = vec![FaultPoints::flags("short_intervals,lost_standby=3s")];
    let task = CdcTask::named("lost-standby")
        .cluster(TestCluster::with(ClusterOptions { env, ..ClusterOptions::of(1, 1) })?);
    let lines =
        format!("{STANDBY}\n{DEBEZIUM}\nsource.onSlotLoss: repair\nsource.hosts: [{hosts}]");
    let mut task = task.server(&pair.primary).with(&lines).create();
    pair.wait_replayed()?;
    task.launch("");

    pair.standby.kill();
    task.insert(1..=3);
    task.wait_for_log(&[&format!("the slot is on the standby 127.0.0.1:{}", spare.address().port)]);
    until("the rows are repaired", || task.kafka.records(&task.name).len() == 3);
    assert_topic_equals_table(&mut task);
    pair.standby.resume()?;
    task.wait_for_log(&["dropped a stale copy"]);
    assert_eq!(
        [&pair.primary, &pair.standby, &spare].map(|it| logical_slots(it.address(), "true")),
        [0, 0, 1]
    );
    Ok(())
}

#[test]
fn task_names_the_lost_commits_if_its_standby_is_ahead_of_the_new_primary() -> Result<()> {
    let mut pair = PostgresPair::start(V17)?;
    let mut other = pair.primary.standby_with_slot(free_port()?, "other")?;
    let hosts = [&pair.address(), other.address()].map(PostgresAddress::hosts).join(", ");
    let mut task = create("diverged-standby", &pair, &format!("source.hosts: [{hosts}]"));
    task.launch("");
    other.wait_replayed(&mut task.client)?;
    other.shut_down()?;
    deliver(&mut task, 1..=3);

    pair.primary.kill();
    other.resume()?;
    other.promote()?;
    task.wait_for_error("Failed", &["no longer exist at the source"]);
    pair.primary.resume()
}

#[test]
fn slot_moves_only_by_a_recovery() -> Result<()> {
    let mut pair = PostgresPair::start(V17)?;
    let mut task = create("moved-slot", &pair, "source.readFrom: primary");
    task.launch("");
    let assert_refused = |task: &CdcTask, line| {
        assert_apply_fails(
            task,
            &task.document.clone().with(line),
            "",
            &["cannot move", "--release-slot"],
        );
    };
    assert_refused(&task, STANDBY);
    task.run("pause --release-slot");
    until("the standby has no copy", || logical_slots(pair.standby.address(), "true") == 0);
    task.update(STANDBY);
    task.run("recover --yes");
    deliver(&mut task, 1..=3);
    assert_refused(&task, "source.readFrom: primary");

    pair.standby.shut_down()?;
    task.pause();
    task.exits("recover --yes", 4, &["no standby that answers", "readFrom: primary"]);
    task.update("source.readFrom: primary");
    task.run("recover --yes");
    deliver(&mut task, 4..=6);
    pair.standby.resume()?;
    task.wait_for_log(&["dropped a stale copy"]);
    Ok(())
}

#[test]
fn precheck_notices_that_a_slot_on_a_standby_predates_the_publication() -> Result<()> {
    let pair = PostgresPair::start(V17)?;
    let lines = "source.slot: {name: early}\nsource.publication: {name: late}";
    let mut task = create("early-slot", &pair, lines);
    let mut standby = pair.standby.address().connect_to(&task.name)?;
    let mut primary = tolerant_writer(&task);
    while_writing(slowly(|_| primary("SELECT pg_log_standby_snapshot()")), || {
        let create = "SELECT pg_create_logical_replication_slot('early', 'pgoutput')";
        standby.batch_execute(create).unwrap();
    });

    task.sql("CREATE PUBLICATION late FOR TABLE t");
    pair.wait_replayed()?;
    task.cluster.assert_precheck(&task.document, "publication", "warn", &["after slot early"]);
    Ok(())
}
