//! Tasks run against servers that behave like managed PostgreSQL services and PolarDB.

use postgres::Client;
use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::postgres_proxy::Simulation;
use tidewire_testbed::servers::postgres::imitation;

use crate::cdc::support::{V17, deliver, has_row};

fn replacing(replacements: &'static [(&'static str, &'static str)]) -> Simulation {
    Simulation { replacements, ..Simulation::default() }
}

/// Points the document at a proxy, and returns a connection through that proxy.
fn simulate(task: &mut CdcTask, simulation: Simulation) -> Client {
    let proxy = simulation.in_front_of(&task.address).unwrap();
    task.set(&format!("source.hosts: [{}]", proxy.hosts()));
    proxy.connect().unwrap()
}

fn assert_delivers_changes(task: &mut CdcTask) {
    task.sql("INSERT INTO t VALUES (1, 'a'); UPDATE t SET note = 'b'; DELETE FROM t");
    assert_eq!(task.delivered(), ["INSERT t 1", "UPDATE t 1", "DELETE t 1"]);
}

#[test]
fn rds_role_without_the_replication_attribute_is_accepted() {
    let server = dedicated_postgres(V17, &[]);
    let mut task = CdcTask::named("rds").server(&server).with("source.user: app").create();
    task.sql(&format!(
        "CREATE ROLE rds_replication; CREATE ROLE app LOGIN PASSWORD '{}';
         GRANT CREATE ON DATABASE rds TO app; ALTER TABLE t OWNER TO app",
        task.address.password
    ));
    let mut rds = simulate(&mut task, replacing(&[("rolreplication", "false")]));
    cluster().assert_precheck(
        &task.document,
        "source_account",
        "fail",
        &["GRANT rds_replication TO"],
    );

    task.sql("ALTER ROLE app REPLICATION");
    assert!(!has_row(&mut rds, "SELECT FROM pg_roles WHERE rolreplication"));
    task.launch("");
    assert_delivers_changes(&mut task);
}

#[test(guarantee = "A pooler that cannot replicate is named as the cause")]
fn pooler_that_ignores_the_replication_parameter_is_named_as_the_cause() {
    let mut task = CdcTask::named("pooler").create();
    simulate(&mut task, replacing(&[("replication\0database\0", "")]));
    cluster().assert_precheck(&task.document, "source_connect", "fail", &["connection poolers"]);
}

#[test]
fn unexpected_null_from_the_server_is_an_error() {
    let mut task = CdcTask::named("null-setting").create();
    simulate(&mut task, replacing(&[("version()", "NULL::text AS version")]));
    cluster().assert_precheck(
        &task.document,
        "source_connect",
        "fail",
        &["column version", "NULL"],
    );
}

#[test]
fn read_only_period_is_retried() {
    let mut task = CdcTask::named("readonly").create();
    task.sql("ALTER DATABASE readonly SET default_transaction_read_only = on");
    cluster().apply(&task.document, "--start");
    let status = task.wait_for(|status| status["error"].to_string().contains("25006"));
    assert_ne!(status["phase"], "Failed");

    task.sql("ALTER DATABASE readonly RESET default_transaction_read_only");
    task.wait("Synchronizing");
    assert_delivers_changes(&mut task);
}

/// PolarDB identifies itself in `version()`, which the test can override in one database.
#[test(main_path, guarantee = "PolarDB is detected and replicated, in a simulation")]
fn polardb_is_detected_and_replicated() {
    let version = "PostgreSQL 17.6 (PolarDB 17.6.1.0 build 0a1b2c3d) on x86_64-linux-gnu";
    let schema = format!(
        "{TABLE}; CREATE OR REPLACE FUNCTION pg_catalog.version() RETURNS text
         LANGUAGE sql STABLE AS $$ SELECT '{version}' $$"
    );
    let mut task = CdcTask::named("polar").schema(&schema).start();
    assert_mentions(&task.query("precheck").to_string(), &["(PolarDB 17.6.1.0)"]);
    deliver(&mut task, 1..=3);
    task.kill_walsender();
    deliver(&mut task, 4..=6);
}

/// Stands in for PolarDB's `nls_*` settings, and records which kinds of session set them.
const NLS_SETTINGS: &str = "CREATE SCHEMA polar;
    CREATE VIEW polar.settings AS SELECT name, setting FROM pg_settings UNION ALL
      SELECT unnest('{nls_date_format,nls_timestamp_format,nls_timestamp_tz_format}'::text[]), 'DD-MON-RR';
    CREATE TABLE polar.assigned (backend_type text, name text, value text);
    CREATE FUNCTION polar.set_config(text, text, bool) RETURNS text LANGUAGE sql AS
      'INSERT INTO polar.assigned SELECT backend_type, $1, $2 FROM pg_stat_activity
       WHERE pid = pg_backend_pid() RETURNING value'";

fn replicates_from_oracle_compatible_polardb(name: &str, version: &str) {
    let server = dedicated_postgres(version, &[]);
    let heartbeat = "source.heartbeat: {mode: message, interval: 1s}";
    let mut task = CdcTask::named(name).server(&server).with(heartbeat).create();
    task.sql(NLS_SETTINGS);
    task.sql(&imitation::settings(&[("polar_publish_via_partition_root", "on")]));
    let settings = &[("pg_settings", "polar.settings"), ("set_config(", "polar.set_config(")];
    let mut polardb =
        simulate(&mut task, Simulation { replacements: settings, empty_string_is_null: true });
    assert!(polardb.query_one("SELECT '' IS NULL", &[]).unwrap().get::<_, bool>(0));
    task.sql("SELECT pg_create_logical_replication_slot('observer', 'test_decoding')");
    task.launch("");
    task.pause();
    task.resume();
    assert_delivers_changes(&mut task);

    let formats = task.texts(
        "SELECT DISTINCT name FROM polar.assigned
         WHERE backend_type = 'walsender' AND value LIKE 'YYYY-MM-DD HH24:MI:SS%' ORDER BY 1",
    );
    assert_eq!(formats, ["nls_date_format", "nls_timestamp_format", "nls_timestamp_tz_format"]);
    let sessions = task.texts(
        "SELECT DISTINCT backend_type FROM polar.assigned
         WHERE name = 'polar_publish_via_partition_root' AND value = 'off' ORDER BY 1",
    );
    assert_eq!(sessions, ["client backend", "walsender"]);
    let heartbeats = "SELECT FROM pg_logical_slot_get_changes('observer', NULL, NULL)
                      WHERE data LIKE '%prefix: tidewire%'";
    until("a heartbeat is written", || has_row(&mut task.client, heartbeats));
}

#[test]
fn oracle_compatible_polardb_1_on_postgresql_11() {
    replicates_from_oracle_compatible_polardb("polardb1", "11.22.1");
}

#[test]
fn oracle_compatible_polardb_2_on_postgresql_14() {
    replicates_from_oracle_compatible_polardb("polardb2", "14.19.0");
}

#[test]
fn transaction_timeout_of_the_database_does_not_end_the_stream() {
    let mut task = CdcTask::named("impatient").with("source.catchUp: stream").create();
    // The test's own session is already open.
    task.sql("ALTER DATABASE impatient SET transaction_timeout = '2s'");
    task.launch("");
    task.update("limits.rowsPerSecond: 500");
    task.catch_up();
    let walsender = task.walsender();
    task.sql("INSERT INTO t SELECT g, repeat('x', 20000) FROM generate_series(1, 5000) g");
    task.catch_up();
    assert_eq!(task.walsender(), walsender);
}
