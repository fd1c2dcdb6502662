//! A source that Patroni manages, set up only with the advice that Tidewire prints.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::fault_points::FaultPoints;
use tidewire_testbed::servers::postgres::PostgresAddress;
use tidewire_testbed::servers::postgres::patroni::Patroni;

use crate::cdc::support::{
    deliver, logical_slots, slowly, wait_for_verdict, while_writing, with_own_role,
};

/// Creates a task with an ordinary role, which reads any backlog by SQL if it may.
fn create(name: &str, patroni: &Patroni, lines: &str) -> Result<CdcTask> {
    let env = vec![FaultPoints::flags("short_intervals,small_backlogs,stale_slot_copy=40s")];
    let cluster = TestCluster::with(ClusterOptions { env, ..ClusterOptions::of(1, 1) })?;
    let hosts = Vec::from_iter(patroni.members.iter().map(|it| it.address.hosts())).join(", ");
    let task =
        with_own_role(name, TABLE).cluster(cluster).with(&format!("source.hosts: [{hosts}]"));
    let mut task =
        task.with(lines).server_at(&patroni.members[patroni.primary()?].address).create();
    task.sql(&format!("ALTER ROLE {name} SET temp_file_limit = '2GB'"));
    Ok(task)
}

/// Runs the one command of a remedy.
fn follow(patroni: &Patroni, finding: &Value) -> Result<()> {
    let [command] = commands(finding)[..] else { panic!("{finding}") };
    patroni.run(&format!("{command} --force")).map(drop)
}

fn make_slot_permanent(task: &CdcTask, patroni: &Patroni) -> Result<()> {
    follow(
        patroni,
        &wait_for_verdict(task, "no", &format!("slots.{}=", task.slot))["problems"][0],
    )?;
    wait_for_verdict(task, "yes", "");
    task.cluster.assert_precheck(&task.document, "slot_failover", "pass", &["2 standbys"]);
    Ok(())
}

fn reconnect(task: &mut CdcTask, patroni: &Patroni) {
    task.reconnect(&patroni.members[patroni.primary().unwrap()].address);
}

fn switch_over(task: &mut CdcTask, patroni: &Patroni) {
    patroni.switch_over().unwrap();
    reconnect(task, patroni);
}

fn slots(patroni: &Patroni, condition: &str) -> usize {
    patroni.members.iter().map(|member| logical_slots(&member.address, condition)).sum()
}

/// Returns a writer that tries the next member after any error.
fn writer(task: &CdcTask, patroni: &Patroni) -> impl FnMut(i32) + Send + use<> {
    let ports = Vec::from_iter(patroni.members.iter().map(|member| member.address.port));
    let (mut ports, address, mut client) = (ports.into_iter().cycle(), task.address.clone(), None);
    slowly(move |id| {
        let connect = || PostgresAddress { port: ports.next()?, ..address.clone() }.connect().ok();
        client = client.take().or_else(connect);
        client.take_if(|client| client.execute("INSERT INTO t VALUES ($1)", &[&id]).is_err());
    })
}

/// After maintenance mode, Patroni drops the inactive slots that it is not told to keep.
fn pause_until_patroni_has_dropped_slots(task: &mut CdcTask, patroni: &Patroni) {
    patroni.run("patronictl pause --wait").unwrap();
    task.pause();
    task.sql("SELECT pg_create_logical_replication_slot('unprotected', 'pgoutput')");
    patroni.run("patronictl resume --wait").unwrap();
    until("Patroni has dropped a slot", || slots(patroni, "slot_name = 'unprotected'") == 0);
}

fn deliver_through_faults(task: &mut CdcTask, patroni: &mut Patroni, backlog_line: &str) {
    while_writing(writer(task, patroni), || {
        pause_until_patroni_has_dropped_slots(task, patroni);
        task.insert(-5_000..=-1);
        task.resume();
        task.wait_for_log(&[backlog_line]);
        for _ in 0..3 {
            wait_for_verdict(task, "yes", "");
            switch_over(task, patroni);
            task.catch_up();
        }
        wait_for_verdict(task, "yes", "");
        patroni.crash_primary().unwrap();
    });
    reconnect(task, patroni);

    let status = task.wait_for(|status| status["caughtUp"] == true || status["phase"] == "Failed");
    if status["phase"] == "Failed" {
        task.wait_for_error("Failed", &["no longer exist at the source"]);
        task.run("recover --yes");
        task.run("verify");
    } else {
        assert!(task.verify_inserts() > 5_000);
    }
    let end = task.texts("SELECT pg_current_wal_lsn()::text").concat();
    until("no member retains older WAL", || slots(patroni, &format!("restart_lsn < '{end}'")) == 0);
}

#[test]
#[ignore = "needs micromamba"]
fn permanent_slot_delivers_each_change_once_on_postgres_15() -> Result<()> {
    let mut patroni = Patroni::start(15)?;
    let mut task = create("patroni15", &patroni, "")?;
    task.cluster.assert_precheck(
        &task.document,
        "slot_failover",
        "warn",
        &["Patroni drops", "slots.SLOT="],
    );
    task.launch("");
    make_slot_permanent(&task, &patroni)?;

    deliver_through_faults(&mut task, &mut patroni, "Patroni may drop a slot");
    wait_for_verdict(&task, "yes", "");
    let left = task.run("delete --yes");
    patroni.run(&format!("{} --force", left.split('`').nth(1).expect(&left)))?;
    until("no member has the slot", || slots(&patroni, "true") == 0);
    Ok(())
}

#[test]
#[ignore = "needs micromamba"]
fn failover_slot_delivers_each_change_once_on_postgres_17() -> Result<()> {
    const AWAITED: &str = "synchronized_standby_slots";
    let mut patroni = Patroni::start(17)?;
    let mut task = create("patroni17", &patroni, "")?;
    follow(
        &patroni,
        &task.cluster.assert_precheck(&task.document, "slot_failover", "warn", &[AWAITED]),
    )?;
    for (member, others) in patroni.members.iter_mut().zip(["m1, m2", "m0, m2", "m0, m1"]) {
        member.set_parameter(AWAITED, others)?;
    }
    until("the precheck passes", || {
        let (_, items) = task.cluster.precheck(&task.document);
        items.iter().any(|item| item["name"] == "slot_failover" && item["result"] == "pass")
    });
    task.launch("");

    deliver_through_faults(&mut task, &mut patroni, "of WAL by SQL");
    task.verify_inserts();
    task.run("delete --yes");
    until("no member has the slot", || slots(&patroni, "true") == 0);
    Ok(())
}

#[test]
#[ignore = "needs micromamba"]
fn verdict_agrees_with_a_promotion_in_the_other_setups() -> Result<()> {
    let patroni = Patroni::start(17)?;
    let mut task = create("setups", &patroni, "source.onSlotLoss: repair")?;
    task.launch("");
    wait_for_verdict(&task, "no", "sync_replication_slots");
    switch_over(&mut task, &patroni);
    until("the task has recovered", || task.run("history").contains("is recreated"));
    until("only the new slot is left", || slots(&patroni, "true") == 1);

    task.update("source.slot.failover: off\nsource.onSlotLoss: stop");
    make_slot_permanent(&task, &patroni)?;
    switch_over(&mut task, &patroni);
    deliver(&mut task, 1..=3);

    // Patroni neither advances nor copies a permanent slot that has `failover`.
    task.update("source.slot.failover: auto");
    wait_for_verdict(&task, "unknown", "source.slot.failover: off");
    wait_for_verdict(&task, "no", "would not have the slot");
    until("the stale copies are dropped", || slots(&patroni, "true") == 1);
    switch_over(&mut task, &patroni);
    task.wait_for_error("Failed", &[&task.slot, "task recover"]);
    Ok(())
}
