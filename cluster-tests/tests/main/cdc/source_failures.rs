//! PostgreSQL source failures. The task must either recover without loss or duplicates, or fail
//! with an error that names the cause, the object, the data at risk and the remedy.
//!
//! The tasks share one cluster. Each has its own database, topic and table.

use std::time::{Duration, Instant};

use postgres::Client;
use tidewire_cluster_tests::{Fixture, kafka, postgres};
use tidewire_testbed::process::{self, Frozen, Signal};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::free_port;
use tidewire_testbed::servers::postgres::StopMode;
use tidewire_testbed::servers::{Postgres, PostgresOptions};

use crate::source_options::until;
use crate::task_fixture::{TABLE, TIMEOUT, Task, cluster, hosts, wait_degraded, wait_healthy};

pub(crate) fn dedicated_server(version: &str, settings: &[(&str, &str)]) -> Postgres {
    let setting = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    let settings = settings.iter().map(setting).collect();
    Postgres::start(PostgresOptions { version: version.to_owned(), settings }).unwrap()
}

/// Long enough for the next publication check and a restart of the replication stream.
const PUBLICATION_CHECK_WAIT: Duration = Duration::from_secs(13);

pub(crate) const V17: &str = "17.6.0";
pub(crate) const V18: &str = "18.0.0";

#[test]
fn server_restart_in_any_mode_loses_nothing() {
    let mut server = dedicated_server(V17, &[("max_prepared_transactions", "2")]);
    let mut task = Task::start("restarts", &server);
    // A prepared transaction survives all the restarts and is delivered when it commits.
    task.sql("BEGIN; INSERT INTO t VALUES (8000000, 'x'); PREPARE TRANSACTION 'half'");
    let restarts: [fn(&mut Postgres); 3] = [
        |server| server.restart(StopMode::Fast).unwrap(),
        |server| server.restart(StopMode::Immediate).unwrap(),
        |server| {
            server.kill();
            // Wait for the orphaned backends to exit; a new postmaster does not wait for them.
            std::thread::sleep(Duration::from_secs(1));
            server.resume().unwrap();
        },
    ];
    for (round, restart) in (0..).zip(restarts) {
        let address = task.address.clone();
        let writer = std::thread::spawn(move || -> Option<()> {
            let mut client = address.connect().ok()?;
            for id in round * 1_000_000.. {
                // An unacknowledged insert may have committed, so the test compares with the table.
                client.execute("INSERT INTO t VALUES ($1, 'x')", &[&id]).ok()?;
            }
            None
        });
        std::thread::sleep(Duration::from_secs(1));
        restart(&mut server);
        writer.join().unwrap();
        task.reconnect(server.address());
    }
    task.insert(9_000_000..=9_000_010);
    task.sql("COMMIT PREPARED 'half'");
    assert!(task.verify_inserts() > 100);
}

/// Waits until the standby has a persistent, valid copy of the slot.
pub(crate) fn wait_synced(standby: &Postgres, slot: &str) {
    let mut client = standby.address().connect_to("postgres").unwrap();
    let deadline = Instant::now() + TIMEOUT;
    let synced = "SELECT 1 FROM pg_replication_slots WHERE slot_name = $1::text::name AND synced \
                  AND NOT temporary AND invalidation_reason IS NULL";
    while client.query(synced, &[&slot]).unwrap().is_empty() {
        assert!(Instant::now() < deadline, "slot {slot} is not ready on the standby");
        std::thread::sleep(Duration::from_millis(100));
    }
}

pub(crate) fn wait_replayed(standby: &Postgres, primary: &mut Client) {
    let lsn: String =
        primary.query_one("SELECT pg_current_wal_flush_lsn()::text", &[]).unwrap().get(0);
    let mut client = standby.address().connect_to("postgres").unwrap();
    let deadline = Instant::now() + TIMEOUT;
    let replayed = "SELECT pg_last_wal_replay_lsn() >= $1::text::pg_lsn";
    while !client.query_one(replayed, &[&lsn]).unwrap().get::<_, bool>(0) {
        assert!(Instant::now() < deadline, "timed out waiting for WAL replay on the standby");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Starts a task and fails over to a standby. Returns the task and the new primary. The task's host
/// list includes all of `ports`, for further standbys.
fn start_and_fail_over(name: &'static str, version: &str, ports: &[u16; 3]) -> (Task, Postgres) {
    let mut first = dedicated_server(version, &[]);
    let address = first.address().clone();
    let no_updates = "    operations: [insert, delete]\n";
    let change = |yaml: String| hosts(&yaml, &address, ports) + no_updates;
    let mut task = Task::with(name, &first, TABLE, change);
    let second = first.standby(ports[0]).unwrap();
    task.insert(1..=100);
    second.wait_synced(&task.slot, TIMEOUT).unwrap();
    task.insert(101..=200);
    wait_replayed(&second, &mut task.client);
    first.kill();
    second.promote().unwrap();
    task.reconnect(second.address());
    task.insert(201..=300);
    assert_eq!(task.verify_inserts(), 300, "after the first failover");
    (task, second)
}

fn three_ports() -> [u16; 3] {
    [free_port().unwrap(), free_port().unwrap(), free_port().unwrap()]
}

#[test]
fn fails_over_to_promoted_standby_on_postgres_18() {
    let ports = three_ports();
    let (mut task, second) = start_and_fail_over("promoted-18", V18, &ports);
    task.pause();
    let slot = "SELECT failover AND wal_status = 'reserved' FROM pg_replication_slots \
                WHERE slot_name = $1::text::name";
    let mut client = second.address().connect_to("postgres").unwrap();
    assert!(
        client.query_one(slot, &[&task.slot]).unwrap().get::<_, bool>(0),
        "the task must use the synchronized slot"
    );
    task.resume();
    fail_over_losing_idle_wal(&mut task, second, ports[1]);
}

/// Fails over to a standby that is missing WAL which the task has already confirmed. That WAL
/// produced no records, so the task must continue.
fn fail_over_losing_idle_wal(task: &mut Task, mut server: Postgres, port: u16) {
    let mut standby = server.standby(port).unwrap();
    standby.wait_synced(&task.slot, TIMEOUT).unwrap();
    wait_replayed(&standby, &mut task.client);
    standby.kill();
    task.sql("CREATE TABLE idle (id int); INSERT INTO idle SELECT generate_series(1, 10000)");
    // The server streams these updates in many chunks, and the task filters them all out.
    task.sql("UPDATE t SET note = repeat('x', 10000)");
    let idle = task.client.query_one("SELECT pg_current_wal_flush_lsn()::text", &[]).unwrap();
    let idle: String = idle.get(0);
    let deadline = Instant::now() + TIMEOUT;
    let confirmed = "SELECT confirmed_flush_lsn >= $1::text::pg_lsn FROM pg_replication_slots \
                     WHERE slot_name = $2::text::name";
    while !task.client.query_one(confirmed, &[&idle, &task.slot]).unwrap().get::<_, bool>(0) {
        assert!(
            Instant::now() < deadline,
            "timed out waiting for the task to confirm the idle WAL"
        );
        std::thread::sleep(Duration::from_millis(100));
    }
    server.kill();
    standby.resume().unwrap();
    standby.promote().unwrap();
    task.reconnect(standby.address());
    let behind = "SELECT pg_last_wal_replay_lsn() < $1::text::pg_lsn";
    let behind = task.client.query_one(behind, &[&idle]).unwrap();
    assert!(behind.get::<_, bool>(0), "the timeline must fork before the confirmed LSN");
    task.insert(301..=310);
    assert_eq!(task.verify_inserts(), 310);
    assert_eq!(task.delivered().len(), 310, "no duplicates");
}

#[test]
#[ignore = "long"]
fn fails_over_twice_and_rewinds_after_timeline_divergence() {
    let ports = three_ports();
    let (mut task, mut second) = start_and_fail_over("promoted", V17, &ports);

    let mut third = second.standby(ports[1]).unwrap();
    third.wait_synced(&task.slot, TIMEOUT).unwrap();
    task.insert(301..=400);
    wait_replayed(&third, &mut task.client);
    second.kill();
    third.promote().unwrap();
    task.reconnect(third.address());
    task.insert(401..=500);
    assert_eq!(task.verify_inserts(), 500, "after the second failover");

    let mut fourth = third.standby(ports[2]).unwrap();
    fourth.wait_synced(&task.slot, TIMEOUT).unwrap();
    wait_replayed(&fourth, &mut task.client);
    fourth.kill();
    task.insert(501..=510);
    assert_eq!(task.verify_inserts(), 510, "ahead of the standby");
    third.kill();
    fourth.resume().unwrap();
    fourth.promote().unwrap();
    let fragments =
        ["SourceHistory", "timeline", "no longer exist at the source", "rewind promoted --to 0/"];
    task.wait_for_error("Failed", &fragments);
    assert_eq!(task.read().len(), 510, "no changes from the new timeline may be delivered");
    task.reconnect(fourth.address());
    task.insert(511..=515);
    let message = task.rewind_as_suggested();
    assert!(message.contains("no longer exist at the source"), "{message}");
    task.insert(516..=520);
    let ids: Vec<i32> = task.delivered().into_iter().map(|(_, id)| id.parse().unwrap()).collect();
    assert_eq!(
        ids,
        (1..=520).collect::<Vec<_>>(),
        "every change on the new timeline must arrive exactly once"
    );
    let history = cluster().cli_ok(&["task", "history", task.name]).unwrap();
    assert!(history.contains("no longer exist at the source"), "{history}");
}

/// Once the restored server's WAL has passed the task's position, only the slot's `restart_lsn`
/// reveals the restore.
#[test]
fn restore_from_backup_is_detected_after_wal_advances() {
    let mut server = dedicated_server(V17, &[]);
    let mut task = Task::start("backdated", &server);
    task.insert(1..=100);
    task.delivered();
    server.take_snapshot().unwrap();
    task.reconnect(server.address());
    let restart = |task: &mut Task| -> String {
        let query =
            "SELECT restart_lsn::text FROM pg_replication_slots WHERE slot_name = $1::text::name";
        task.client.query_one(query, &[&task.slot]).unwrap().get(0)
    };
    let backup_lsn = restart(&mut task);
    let recorded = |task: &Task| -> Option<String> {
        let status = cluster().json(&["positions", "show", task.name]).unwrap();
        Some(status.pointer("/0/record/position/slotRestart")?.as_str()?.to_owned())
    };
    let mut next = 101;
    until("the position record has a newer restart_lsn", || {
        task.sql("CHECKPOINT");
        task.insert(next..=next);
        next += 1;
        recorded(&task).is_some_and(|recorded| recorded != backup_lsn)
    });
    task.insert(100_001..=100_100);
    let delivered = task.delivered().len();

    task.pause();
    server.restore_snapshot().unwrap();
    task.reconnect(server.address());
    // Advance the WAL beyond the task's position.
    task.insert(200_001..=200_100);
    task.sql("SELECT pg_switch_wal()");
    task.insert(200_101..=200_200);
    task.assert_resume_fails(&["restored to an earlier state", "--to slot"]);
    assert_eq!(task.read().len(), delivered);
    task.rewind_as_suggested();
    let after_restore: Vec<String> =
        task.delivered().into_iter().skip(delivered).map(|(_, id)| id).collect();
    let expected: Vec<String> = (200_001..=200_200).map(|id| id.to_string()).collect();
    assert_eq!(after_restore, expected);
}

#[test]
fn disconnected_standby_that_blocks_decoding_degrades_the_task() {
    let server = dedicated_server(V17, &[]);
    let mut task = Task::start("awaited", &server);
    let mut standby = server.standby(free_port().unwrap()).unwrap();
    server.wait_for_standby().unwrap();
    task.insert(1..=10);
    assert_eq!(task.verify_inserts(), 10);
    standby.kill();
    task.insert(11..=20);
    let message = "only after its standbys have received them, and standby is not connected";
    until("the log names the disconnected standby", || {
        cluster().cli_ok(&["task", "logs", task.name]).unwrap().contains(message)
    });
    let status = wait_degraded(task.name, message);
    assert!(status["delayMs"].as_u64() > Some(0), "{status}");
    assert_eq!(task.read().len(), 10);
    standby.resume().unwrap();
    assert_eq!(task.verify_inserts(), 20);
    wait_healthy(task.name);
}

/// The three tasks share the wait for the stall threshold.
#[test]
fn silent_walsender_degrades_its_task_but_long_transactions_and_rate_limits_do_not() {
    let server = dedicated_server(V17, &[]);
    let mut stalled = Task::start("stalled", &server);
    let mut patient = Task::start("patient", &server);
    let limit = |yaml| format!("{yaml}limits: {{bytesPerSecond: 1KiB}}\n");
    let mut limited = Task::with("limited", &server, TABLE, limit);
    // The first row uses up the allowance of several minutes.
    limited.sql("INSERT INTO t VALUES (0, repeat('x', 500000))");
    until("the large row is delivered", || limited.read().len() == 1);
    limited.insert(1..=1);
    patient.sql("BEGIN");
    patient.insert(1..=5_000);
    assert_eq!(stalled.verify_inserts(), 0);
    let query = "SELECT active_pid FROM pg_replication_slots WHERE slot_name = $1::text::name";
    let pid: i32 = stalled.client.query_one(query, &[&stalled.slot]).unwrap().get(0);
    let idle = "SELECT 1 FROM pg_stat_activity WHERE pid = $1 AND wait_event_type = 'Client'";
    let mut frozen = None;
    until("the walsender is frozen while it waits", || {
        frozen = None;
        frozen = Some(Frozen::new(pid.try_into().unwrap()).unwrap());
        !stalled.client.query(idle, &[&pid]).unwrap().is_empty()
    });
    let mut rows = 0;
    until("the stall is reported", || {
        // For the patient task, this is WAL of another database.
        rows += 1;
        stalled.insert(rows..=rows);
        for name in [patient.name, limited.name] {
            assert_ne!(cluster().task(name).unwrap()["health"], "degraded", "{name}");
        }
        cluster().task(stalled.name).unwrap()["health"] == "degraded"
    });
    wait_degraded(stalled.name, "has delivered nothing");
    assert_eq!((stalled.read().len(), limited.read().len()), (0, 1));
    wait_healthy(limited.name);
    drop(frozen);
    assert_eq!(stalled.verify_inserts(), usize::try_from(rows).unwrap());
    wait_healthy(stalled.name);
    wait_healthy(patient.name);
}

#[test]
fn promoted_standby_without_slot_fails_task() {
    let mut first = dedicated_server("15.14.0", &[]);
    let port = free_port().unwrap();
    let address = first.address().clone();
    let mut task = Task::with("unslotted", &first, TABLE, |yaml| hosts(&yaml, &address, &[port]));
    let second = first.standby(port).unwrap();
    task.insert(1..=10);
    wait_replayed(&second, &mut task.client);
    assert_eq!(task.verify_inserts(), 10);
    first.kill();
    second.promote().unwrap();
    let slot = task.slot.clone();
    task.wait_for_error(
        "Failed",
        &["SourceState", &slot, "does not exist any more", "--to now --yes"],
    );
    task.reconnect(second.address());
    task.insert(11..=12);
    task.rewind_as_suggested();
    task.insert(13..=15);
    let ids: Vec<i32> = task.delivered().into_iter().map(|(_, id)| id.parse().unwrap()).collect();
    assert_eq!(ids, (1..=10).chain(13..=15).collect::<Vec<_>>());
}

#[test]
fn recreated_slot_stops_paused_and_running_tasks() {
    let recreate = |slot: &str| {
        format!(
            "SELECT pg_drop_replication_slot('{slot}'); \
             SELECT pg_create_logical_replication_slot('{slot}', 'pgoutput')"
        )
    };
    let mut task = Task::start("remade", postgres());
    task.insert(1..=5);
    assert_eq!(task.verify_inserts(), 5);
    task.pause();
    task.insert(6..=6);
    let slot = task.slot.clone();
    task.sql(&recreate(&slot));
    task.assert_resume_fails(&[&slot, "moved ahead", "not delivered"]);

    let mut task = Task::start("remade-running", postgres());
    let slot = task.slot.clone();
    let recreated = (0..300).any(|_| {
        task.kill_walsender();
        task.client.batch_execute(&recreate(&slot)).is_ok()
    });
    assert!(recreated, "the task always reconnected before the slot could be recreated");
    task.wait_for_error("Failed", &["SourceHistory", &slot, "moved ahead"]);
}

#[test]
#[ignore = "long"]
fn invalidated_slot_stops_task_with_reason() {
    let server = dedicated_server(V18, &[]);
    let mut admin = server.connect().unwrap();
    let mut set = |setting: &str| {
        admin.batch_execute(&format!("ALTER SYSTEM SET {setting}")).unwrap();
        admin.batch_execute("SELECT pg_reload_conf()").unwrap();
        std::thread::sleep(Duration::from_millis(300));
    };
    let wal = "SELECT pg_logical_emit_message(false, 'x', 'x'); SELECT pg_switch_wal(); CHECKPOINT";
    let mut task = Task::start("outrun", &server);
    task.pause();
    set("max_slot_wal_keep_size = '16MB'");
    for _ in 0..5 {
        task.sql(wal);
    }
    let slot = task.slot.clone();
    task.assert_resume_fails(&[&slot, "invalidated", "wal_removed", "cannot be recovered"]);

    let older = dedicated_server("15.14.0", &[("max_slot_wal_keep_size", "16MB")]);
    let mut task = Task::start("outrun-15", &older);
    task.pause();
    for _ in 0..5 {
        task.sql(wal);
    }
    let slot = task.slot.clone();
    task.assert_resume_fails(&[&slot, "invalidated", "the required WAL was removed"]);
    drop((task, older));

    set("max_slot_wal_keep_size = '-1'");
    let mut task = Task::start("idled", &server);
    task.pause();
    set("idle_replication_slot_timeout = '1s'");
    std::thread::sleep(Duration::from_millis(1500));
    task.sql("CHECKPOINT");
    let slot = task.slot.clone();
    task.assert_resume_fails(&[&slot, "invalidated", "idle_timeout", "cannot be recovered"]);
    set("idle_replication_slot_timeout = '0'");

    let mut task = Task::start("physical", &server);
    task.pause();
    let slot = task.slot.clone();
    task.sql(&format!("SELECT pg_drop_replication_slot('{slot}')"));
    task.sql(&format!("SELECT pg_create_physical_replication_slot('{slot}')"));
    task.assert_resume_fails(&[&slot, "a physical slot instead of pgoutput"]);

    let mut task = Task::start("republished", &server);
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
    let publication = task.slot.clone();
    task.sql(&format!("DROP PUBLICATION {publication}"));
    task.insert(4..=4);
    let with = "WITH (publish = 'insert, update, delete', publish_via_partition_root = true)";
    task.sql(&format!("CREATE PUBLICATION {publication} FOR TABLE t {with}"));
    task.wait_for_error("Failed", &["SourceState", &publication, "dropped and created again"]);
    task.assert_resume_fails(&[&publication, "dropped and created again"]);
}

#[test]
#[ignore = "long"]
fn temporary_publication_gap_fails_task() {
    let mut task = Task::start("unlisted", postgres());
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
    let publication = task.slot.clone();
    task.sql(&format!("ALTER PUBLICATION {publication} DROP TABLE t"));
    task.insert(4..=4);
    task.sql(&format!("ALTER PUBLICATION {publication} ADD TABLE t"));
    task.wait_for_error(
        "Failed",
        &["SourceState", &publication, "taken out and put back", "resume"],
    );
    task.resume();
    task.insert(5..=5);
    let ids: Vec<_> = task.delivered().into_iter().map(|(_, id)| id).collect();
    assert_eq!(ids, ["1", "2", "3", "5"], "resuming accepts the reported gap");

    task.sql(&format!("ALTER PUBLICATION {publication} SET (publish = 'update')"));
    task.insert(6..=6);
    let all = "publish = 'insert, update, delete'";
    task.sql(&format!("ALTER PUBLICATION {publication} SET ({all})"));
    task.wait_for_error("Failed", &["SourceState", &publication, "altered"]);

    task.sql(&format!("ALTER PUBLICATION {publication} SET (publish = 'update')"));
    task.assert_resume_fails(&[
        "altered",
        all,
        "the gap is still growing",
        "not published between",
    ]);
    task.sql(&format!("ALTER PUBLICATION {publication} SET ({all})"));
    task.assert_resume_fails(&["altered", "not published between"]);
    task.resume();
}

#[test]
fn publication_column_list_fails_task_before_partial_records() {
    let mut task = Task::start("trimmed", postgres());
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
    let publication = task.slot.clone();
    task.sql(&format!("ALTER PUBLICATION {publication} SET TABLE t (id)"));
    task.insert(4..=4);
    let fragments =
        ["SourceState", &publication, "only some rows or columns of public.t", "task rewind"];
    task.wait_for_error("Failed", &fragments);
    assert_eq!(Reader::all(kafka(), &[task.name]).unwrap().len(), 3);
}

#[test]
fn paused_task_reports_dropped_slot() {
    let mut task = Task::start("bereft", postgres());
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
    let pause = ["task", "pause", task.name, "--wait", "--timeout", "30s"];
    cluster().cli_ok(&pause).unwrap();
    let slot = task.slot.clone();
    task.sql(&format!("SELECT pg_drop_replication_slot('{slot}')"));
    task.wait_for_error(
        "Paused",
        &[&slot, "does not exist any more", "task rewind bereft --to now"],
    );
}

#[test]
fn lost_replica_identity_is_logged_with_remedy() {
    let mut task = Task::start("unkeyed", postgres());
    task.sql("ALTER TABLE t DROP CONSTRAINT t_pkey");
    let message = "table public.t no longer has a usable replica identity";
    let repair = "ALTER TABLE \"public\".\"t\" REPLICA IDENTITY FULL;";
    until("the log reports the missing replica identity", || {
        let log = cluster().cli_ok(&["task", "logs", task.name]).unwrap();
        log.contains(message) && log.contains(repair)
    });
}

#[test]
fn column_and_type_changes_lose_nothing() {
    let create = |client: &mut Client| Ok(client.batch_execute(TABLE)?);
    let mut fixture = Fixture::with_tables("ddl", 1, kafka(), &["public.t"], create).unwrap();
    let steps = [
        "INSERT INTO t VALUES (1, 'a')",
        "ALTER TABLE t ADD COLUMN n int DEFAULT 7",
        "INSERT INTO t VALUES (2, 'b', 8); UPDATE t SET n = 9 WHERE id = 1",
        "ALTER TABLE t ALTER COLUMN n TYPE numeric(8,2) USING n / 2.0",
        "INSERT INTO t VALUES (3, 'c', 1.25)",
        "CREATE TYPE mood AS ENUM ('sad', 'glad'); ALTER TABLE t ADD COLUMN m mood",
        "INSERT INTO t VALUES (4, 'd', 2, 'glad'); UPDATE t SET m = 'sad' WHERE id < 3",
        "ALTER TYPE mood ADD VALUE 'so so'",
        "INSERT INTO t VALUES (5, 'e', 3, 'so so')",
        "CREATE DOMAIN small AS int CHECK (VALUE < 10); ALTER TABLE t ADD COLUMN s small",
        "UPDATE t SET s = id",
        "ALTER TABLE t ALTER COLUMN s TYPE text",
        "ALTER TABLE t RENAME COLUMN note TO remark",
        "INSERT INTO t (id, remark, s) VALUES (6, 'f', 'six')",
        "ALTER TABLE t DROP COLUMN n",
        "UPDATE t SET remark = remark || '!'",
        "ALTER TABLE t REPLICA IDENTITY FULL",
        "UPDATE t SET remark = 'full' WHERE id = 1; DELETE FROM t WHERE id = 2",
        "ALTER TABLE t REPLICA IDENTITY DEFAULT",
        "UPDATE t SET id = 60 WHERE id = 6; DELETE FROM t WHERE id = 3",
        "INSERT INTO t (id, remark) VALUES (7, 'g')",
    ];
    // First run the steps slowly, so that the task reads the catalog between them. Then run them
    // while it is paused, so that the catalog is ahead of the stream.
    for step in steps {
        fixture.client.batch_execute(step).unwrap();
        std::thread::sleep(Duration::from_millis(150));
    }
    fixture.cluster.wait("orders", "caught-up", TIMEOUT).unwrap();
    fixture.cluster.cli_ok(&["task", "pause", "orders", "--wait", "--timeout", "30s"]).unwrap();
    let reset = "DROP TYPE mood CASCADE; DROP DOMAIN small; ALTER TABLE t RENAME COLUMN remark TO note; \
         ALTER TABLE t DROP COLUMN s; DELETE FROM t";
    fixture.client.batch_execute(reset).unwrap();
    for step in steps {
        fixture.client.batch_execute(step).unwrap();
    }
    fixture.cluster.cli_ok(&["task", "resume", "orders", "--wait", "--timeout", "30s"]).unwrap();
    fixture.prove().unwrap();
}

#[test]
#[ignore = "long"]
fn renamed_table_fails_task_without_data_loss() {
    let mut task = Task::start("renamed", postgres());
    task.insert(1..=2);
    assert_eq!(task.verify_inserts(), 2);
    task.sql("ALTER TABLE t RENAME TO u; INSERT INTO u VALUES (3, 'x')");
    task.wait_for_error("Failed", &["SourceState", "was renamed to", "rename it back"]);
    task.sql("INSERT INTO u VALUES (4, 'x'); ALTER TABLE u RENAME TO t");
    task.resume();
    task.insert(5..=5);
    assert_eq!(task.verify_inserts(), 5);

    task.pause();
    task.sql("ALTER TABLE t RENAME TO u; INSERT INTO u VALUES (6, 'x')");
    task.assert_resume_fails(&["was renamed to public.u", "rename it back", "nothing is lost"]);
    task.sql("ALTER TABLE u RENAME TO t");
    task.resume();
    assert_eq!(task.verify_inserts(), 6);

    task.sql("DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY, note text)");
    task.insert(6..=6);
    task.wait_for_error(
        "Failed",
        &["SourceState", "no longer includes table public.t", "are lost"],
    );
}

/// Dropping a table loses no changes. A recreated table is not in the publication, so its changes
/// would be lost.
#[test]
#[ignore = "long"]
fn dropped_table_fails_task_only_when_recreated() {
    let both = format!("{TABLE}; CREATE TABLE public.kept (id int PRIMARY KEY)");
    let mut task = Task::with("dropped-table", postgres(), &both, |yaml| {
        yaml.replace("'public.t'", "'public.t', 'public.kept'")
    });
    task.sql("INSERT INTO t VALUES (1), (2); DROP TABLE t; INSERT INTO kept VALUES (3)");
    let message = || cluster().cli_ok(&["task", "logs", "dropped-table"]).unwrap();
    until("the log reports the dropped table", || message().contains("table public.t was dropped"));
    task.sql("INSERT INTO kept VALUES (4)");
    let ids = |task: &Task| task.delivered().into_iter().map(|(_, id)| id).collect::<Vec<_>>();
    assert_eq!(ids(&task), ["1", "2", "3", "4"]);
    task.pause();
    task.sql("INSERT INTO kept VALUES (5)");
    task.resume();
    assert_eq!(ids(&task).last().unwrap(), "5");

    task.sql("CREATE TABLE t (id int PRIMARY KEY, note text); INSERT INTO t VALUES (6)");
    task.wait_for_error("Failed", &["SourceState", "public.t", "are lost"]);
    task.sql("INSERT INTO kept VALUES (7)");
    task.rewind_as_suggested();
    task.sql("INSERT INTO t VALUES (8)");
    assert_eq!(ids(&task), ["1", "2", "3", "4", "5", "7", "8"]);
}

#[test]
fn partitions_are_replicated_only_while_attached() {
    let create = "CREATE TABLE public.t (id int PRIMARY KEY, note text) PARTITION BY RANGE (id); \
         CREATE TABLE public.p1 PARTITION OF public.t FOR VALUES FROM (0) TO (10)";
    let mut task = Task::with("partitions", postgres(), create, |yaml| yaml);
    task.insert(1..=1);
    task.sql(
        "CREATE TABLE p2 (id int PRIMARY KEY, note text); INSERT INTO p2 VALUES (11, 'before'); \
         ALTER TABLE t ATTACH PARTITION p2 FOR VALUES FROM (10) TO (20)",
    );
    task.insert(12..=12);
    task.sql("INSERT INTO p2 VALUES (13, 'x'); ALTER TABLE t DETACH PARTITION p1");
    task.sql("INSERT INTO p1 VALUES (2, 'alone')");
    task.insert(14..=14);
    let ids: Vec<_> = task.delivered().into_iter().map(|(_, id)| id).collect();
    assert_eq!(
        ids,
        ["1", "12", "13", "14"],
        "rows written before ATTACH or after DETACH must not be delivered"
    );
}

#[test]
#[ignore = "long"]
fn replicated_table_survives_attach_and_detach() {
    let create = "CREATE TABLE public.t (id int PRIMARY KEY, note text) PARTITION BY RANGE (id); \
         CREATE TABLE public.p1 PARTITION OF public.t FOR VALUES FROM (0) TO (10); \
         CREATE TABLE public.p2 (id int PRIMARY KEY, note text)";
    let by_pattern = |yaml: String| yaml.replace("['public.t']", "['public.t', 'public.p*']");
    let mut task = Task::with("attached", postgres(), create, by_pattern);
    task.insert(1..=1);
    task.sql(
        "INSERT INTO p2 VALUES (11, 'alone'); \
         ALTER TABLE t ATTACH PARTITION p2 FOR VALUES FROM (10) TO (20)",
    );
    task.insert(12..=12);
    std::thread::sleep(PUBLICATION_CHECK_WAIT);
    task.insert(2..=2);
    task.sql("INSERT INTO p2 VALUES (13, 'x'); ALTER TABLE t DETACH PARTITION p2");
    task.sql("INSERT INTO p2 VALUES (14, 'alone')");
    std::thread::sleep(PUBLICATION_CHECK_WAIT);
    task.sql("INSERT INTO p2 VALUES (15, 'alone')");
    let ids: Vec<_> = task.delivered().into_iter().map(|(_, id)| id).collect();
    assert_eq!(ids, ["1", "11", "12", "2", "13", "14", "15"]);
}

#[test]
fn reports_and_recovers_from_changed_password_and_revoked_privilege() {
    let mut task = Task::with(
        "rotated",
        postgres(),
        &format!(
            "CREATE ROLE rotated LOGIN REPLICATION PASSWORD 'one'; {TABLE}; \
             ALTER TABLE t OWNER TO rotated; GRANT CREATE ON DATABASE rotated TO rotated"
        ),
        |yaml| {
            yaml.replace("user: postgres", "user: rotated")
                .replace("{value: tidewire}", "{value: one}")
        },
    );
    task.insert(1..=1);
    assert_eq!(task.verify_inserts(), 1, "delivery implies that all sessions are open");
    task.sql("ALTER ROLE rotated PASSWORD 'two'");
    task.insert(2..=2);
    assert_eq!(task.verify_inserts(), 2, "open sessions survive a password change");
    task.kill_walsender();
    task.wait_for_error("Retrying", &["rotated", "28P01"]);
    assert_eq!(cluster().task(task.name).unwrap()["health"], "degraded");
    task.insert(3..=3);
    task.sql("ALTER ROLE rotated PASSWORD 'one'");
    assert_eq!(task.verify_inserts(), 3);

    task.sql("ALTER ROLE rotated NOREPLICATION");
    task.kill_walsender();
    task.wait_for_error("Failed", &["SourceDenied", "42501", "REPLICATION"]);
    task.sql("ALTER ROLE rotated REPLICATION");
    task.insert(4..=4);
    task.resume();
    assert_eq!(task.verify_inserts(), 4);
}

/// Before PostgreSQL 16, a WAL sender sends nothing while it decodes a materialized view refresh.
/// The task must not time out. The test freezes the WAL sender to simulate slow decoding.
#[test]
#[ignore = "long"]
fn busy_silent_walsender_does_not_time_out() {
    /// Longer than the receive timeout for an idle server.
    const FREEZE_DURATION: Duration = Duration::from_secs(32);
    let server =
        dedicated_server("15.14.0", &[("wal_sender_timeout", "10s"), ("max_wal_size", "8GB")]);
    let mut task = Task::start("refreshed", &server);
    task.insert(1..=2);
    assert_eq!(task.verify_inserts(), 2);
    task.sql("CREATE MATERIALIZED VIEW many AS SELECT generate_series(1, 4000000) AS n");
    let busy_sender = "SELECT a.pid FROM pg_replication_slots s JOIN pg_stat_activity a ON a.pid = s.active_pid \
                   WHERE s.slot_name = $1::text::name AND a.wait_event IS NULL";
    let mut sender = None;
    until("the WAL sender is busy", || {
        sender = task.client.query_opt(busy_sender, &[&task.slot]).unwrap();
        sender.is_some()
    });
    let sender = u32::try_from(sender.unwrap().get::<_, i32>(0)).unwrap();
    process::signal(sender, Signal::STOP).unwrap();
    std::thread::sleep(FREEZE_DURATION);
    process::signal(sender, Signal::CONT).unwrap();
    task.insert(3..=3);
    let deadline = Instant::now() + TIMEOUT * 5;
    while task.read().len() < 3 {
        assert!(Instant::now() < deadline, "{}", cluster().task("refreshed").unwrap());
        std::thread::sleep(Duration::from_secs(1));
    }
    let status = cluster().task("refreshed").unwrap();
    assert_eq!(status.pointer("/shards/0/restarts"), Some(&0.into()), "{status}");
}

/// PolarDB identifies itself in `version()`, which the test can override in one database.
#[test]
fn polardb_is_detected_and_replicated() {
    let version_text = "PostgreSQL 17.6 (PolarDB 17.6.1.0 build 0a1b2c3d) on x86_64-linux-gnu";
    let version = format!(
        "{TABLE}; CREATE OR REPLACE FUNCTION pg_catalog.version() RETURNS text \
         LANGUAGE sql STABLE AS $$ SELECT '{version_text}' $$"
    );
    let mut task = Task::with("polar", postgres(), &version, |yaml| yaml);
    let checks = cluster().json(&["task", "precheck", "polar"]).unwrap().to_string();
    assert!(checks.contains("(PolarDB 17.6.1.0)"), "{checks}");
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
    task.kill_walsender();
    task.insert(4..=6);
    assert_eq!(task.verify_inserts(), 6);
}
