//! Reading a backlog by SQL. The flag `small_backlogs` makes a task do so for a few kilobytes of
//! WAL.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::fault_points::FaultPoints;

use crate::cdc::support::with_own_role;

const BEGAN: &str = "of WAL by SQL";

fn eager_cluster(nodes: usize) -> TestCluster {
    let env = vec![FaultPoints::flags("short_intervals,small_backlogs")];
    TestCluster::with_production_detection(ClusterOptions { env, ..ClusterOptions::of(1, nodes) })
        .unwrap()
}

/// Pauses the task, and commits 100 transactions of `rows` rows.
fn write_backlog(task: &mut CdcTask, rows: u32) {
    task.pause();
    task.sql(&format!(
        "DO $$ BEGIN FOR i IN 1..100 LOOP
           INSERT INTO t SELECT nextval('ids'), repeat('é', 500) FROM generate_series(1, {rows});
           COMMIT;
         END LOOP; END $$"
    ));
}

fn copy_holders(task: &mut CdcTask) -> Vec<String> {
    task.texts(
        "SELECT active_pid::text FROM pg_replication_slots \
         WHERE temporary AND database = current_database()",
    )
}

#[test(
    main_path,
    guarantee = "A backlog that is read by SQL loses and duplicates nothing, also after a failover"
)]
fn backlog_that_is_read_by_sql_survives_a_frozen_owner() {
    let task = CdcTask::named("sql-backlog").cluster(eager_cluster(2)).encoding("LATIN1").oracle();
    let mut task = task
        .with("schemaChanges.topic: sql-backlog-schemas\ntarget.createTopics.enabled: true")
        .start();
    task.sql("CREATE SEQUENCE ids");
    write_backlog(&mut task, 150);
    task.cluster.points.arm("after_end_txn").unwrap();
    task.resume();
    let owner = faults::wait_blocked_at(&task, "after_end_txn").unwrap();
    task.wait_for(|status| status["shards"][0]["readsBySql"] == true);
    assert_mentions(&task.run("get"), &["reading the backlog by SQL"]);
    let holders = copy_holders(&mut task);
    assert_eq!(holders.len(), 1);
    let (_, items) = task.cluster.precheck(&task.document);
    assert!(items.iter().all(|it| !it.to_string().contains("_copy_")), "{items:?}");

    let frozen = Frozen::new(owner.pid).unwrap();
    task.cluster.points.release("after_end_txn").unwrap();
    until("the next owner has ended that session", || copy_holders(&mut task) != holders);
    task.wait_for_log(&["streaming again"]);
    drop(frozen);
    task.sql("UPDATE t SET note = 'streamed' WHERE id = 1");
    task.prove().unwrap();
    task.wait_for(|status| status["shards"][0]["readsBySql"] == false);
    // Each range has described the table again.
    assert_eq!(task.kafka.records("sql-backlog-schemas").len(), 1);
}

#[test]
fn task_streams_its_backlog_if_told_to_or_if_the_server_refuses_a_call() {
    let mut task = CdcTask::named("sql-refused").cluster(eager_cluster(1)).create();
    let password = task.address.password.clone();
    task.sql(&format!(
        "CREATE SEQUENCE ids; CREATE ROLE sql_refused LOGIN REPLICATION PASSWORD '{password}';
         GRANT CREATE ON DATABASE \"sql-refused\" TO sql_refused; ALTER TABLE t OWNER TO sql_refused;
         ALTER ROLE sql_refused SET temp_file_limit = '2GB';
         REVOKE EXECUTE ON FUNCTION pg_logical_slot_get_binary_changes FROM PUBLIC"
    ));
    task.set("source.user: sql_refused\nsource.catchUp: stream");
    task.launch("");
    write_backlog(&mut task, 1);
    task.resume();
    assert_eq!(task.verify_inserts(), 100);
    assert!(!task.run("logs").contains(BEGAN));

    write_backlog(&mut task, 1);
    task.update("source.catchUp: auto");
    task.resume();
    task.wait_for_log(&["could not read the backlog by SQL", "permission denied"]);
    assert_eq!(task.verify_inserts(), 200);
    assert_mentions(&task.run("logs"), &[BEGAN]);
    task.wait_healthy();
}

#[test]
fn compressible_backlog_stays_within_the_temp_file_limit_or_is_streamed() {
    let mut task = with_own_role("compressible", TABLE).cluster(eager_cluster(1)).start();
    let deliver_backlog = |task: &mut CdcTask, first: u32| {
        task.pause();
        task.sql(&format!(
            "INSERT INTO t SELECT {first} + g, repeat('x', 50000) FROM generate_series(1, 1000) g"
        ));
        task.resume();
        task.catch_up();
    };
    deliver_backlog(&mut task, 0);
    task.wait_for_log(&["streamed, because the role has no temp_file_limit"]);
    assert!(!task.run("logs").contains(BEGAN));

    task.sql("ALTER ROLE compressible SET temp_file_limit = '10MB'");
    deliver_backlog(&mut task, 1_000);
    task.wait_for_log(&["could not read the backlog by SQL", "temp_file_limit"]);
    assert_eq!(task.verify_inserts(), 2_000);
}
