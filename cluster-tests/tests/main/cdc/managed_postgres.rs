//! Tasks run against servers that behave like managed PostgreSQL services and PolarDB.

use tidewire_cluster_tests::postgres;
use tidewire_testbed::postgres_proxy::Simulation;
use tidewire_testbed::servers::{Postgres, PostgresOptions, free_port};

use crate::source_fixture::SourceFixture;
use crate::source_options::until;
use crate::task_fixture::{TABLE, TIMEOUT, cluster};

fn assert_delivers_changes(task: &mut SourceFixture) {
    task.sql("INSERT INTO t VALUES (1, 'a'); UPDATE t SET note = 'b'; DELETE FROM t");
    assert_eq!(task.delivered(), ["INSERT t 1", "UPDATE t 1", "DELETE t 1"]);
}

#[test]
fn rds_role_without_the_replication_attribute_is_accepted() {
    let server = Postgres::start(PostgresOptions::default()).unwrap();
    let mut task = SourceFixture::new("rds", &server, TABLE);
    task.sql(&format!(
        "CREATE ROLE rds_replication; CREATE ROLE app LOGIN PASSWORD '{}';
         GRANT CREATE ON DATABASE rds TO app; ALTER TABLE t OWNER TO app",
        task.address.password
    ));
    task.edit("user: postgres", "user: app");
    let mut rds = task.simulate(Simulation {
        replacements: &[("rolreplication", "false")],
        ..Simulation::default()
    });
    task.assert_precheck("source_account", "fail", &["GRANT rds_replication TO"]);

    task.sql("ALTER ROLE app REPLICATION");
    assert!(rds.query("SELECT FROM pg_roles WHERE rolreplication", &[]).unwrap().is_empty());
    task.start(&[]);
    assert_delivers_changes(&mut task);
}

#[test]
fn standby_is_named_as_the_cause() {
    let server = Postgres::start(PostgresOptions::default()).unwrap();
    let mut task = SourceFixture::new("reader-endpoint", &server, TABLE);
    let standby = server.standby(free_port().unwrap()).unwrap();
    task.edit(&server.address().hosts(), &standby.address().hosts());
    task.assert_precheck("source_connect", "fail", &["is a standby", "add the primary"]);
}

#[test]
fn pooler_that_ignores_the_replication_parameter_is_named_as_the_cause() {
    let mut task = SourceFixture::new("pooler", postgres(), TABLE);
    task.simulate(Simulation {
        replacements: &[("replication\0database\0", "")],
        ..Simulation::default()
    });
    task.assert_precheck("source_connect", "fail", &["connection poolers"]);
}

#[test]
fn read_only_period_is_retried() {
    let mut task = SourceFixture::new("readonly", postgres(), TABLE);
    task.sql("ALTER DATABASE readonly SET default_transaction_read_only = on");
    cluster().cli_ok(&["task", "apply", "-f", &task.file(), "--start"]).unwrap();
    let status = || cluster().task("readonly").unwrap();
    until("the task reports a read-only error", || status()["error"].to_string().contains("25006"));
    assert_ne!(status()["phase"], "Failed");

    task.sql("ALTER DATABASE readonly RESET default_transaction_read_only");
    cluster().wait(task.name, "Synchronizing", TIMEOUT).unwrap();
    assert_delivers_changes(&mut task);
}

#[test]
fn existing_slot_may_start_with_a_digit() {
    let mut task = SourceFixture::new("digit-slot", postgres(), TABLE);
    task.sql("CREATE PUBLICATION orders FOR TABLE t");
    task.sql("SELECT pg_create_logical_replication_slot('2024_orders', 'pgoutput')");
    task.set_source("slot: {mode: existing, name: 2024_orders}");
    task.set_source("publication: {mode: existing, name: orders}");
    task.start(&[]);
    assert_delivers_changes(&mut task);
}

#[test]
fn unexpected_null_from_the_server_is_an_error() {
    let mut task = SourceFixture::new("null-setting", postgres(), TABLE);
    task.simulate(Simulation {
        replacements: &[("version()", "NULL::text AS version")],
        ..Simulation::default()
    });
    task.assert_precheck("source_connect", "fail", &["column version", "NULL"]);
}

/// Stands in for PolarDB's `nls_*` settings, and records which kinds of session set them.
const NLS_SETTINGS: &str = "CREATE SCHEMA polar;
    CREATE VIEW polar.settings AS SELECT name, setting FROM pg_settings UNION ALL
      SELECT unnest('{nls_date_format,nls_timestamp_format,nls_timestamp_tz_format}'::text[]), 'DD-MON-RR';
    CREATE TABLE polar.assigned (backend_type text, name text, value text);
    CREATE FUNCTION polar.set_config(text, text, bool) RETURNS text LANGUAGE sql AS
      'INSERT INTO polar.assigned SELECT backend_type, $1, $2 FROM pg_stat_activity
       WHERE pid = pg_backend_pid() RETURNING value'";

fn replicates_from_oracle_compatible_polardb(name: &'static str, server: &Postgres) {
    let mut task = SourceFixture::new(name, server, TABLE);
    task.sql(NLS_SETTINGS);
    let mut polardb = task.simulate(Simulation {
        replacements: &[("pg_settings", "polar.settings"), ("set_config(", "polar.set_config(")],
        empty_string_is_null: true,
    });
    assert!(polardb.query_one("SELECT '' IS NULL", &[]).unwrap().get::<_, bool>(0));
    task.set_source("heartbeat: {mode: message, interval: 1s}");
    task.sql(&format!("SELECT pg_create_logical_replication_slot('{name}', 'test_decoding')"));
    task.start(&[]);
    task.run("pause");
    task.run("resume");
    assert_delivers_changes(&mut task);

    let formats = "SELECT DISTINCT name FROM polar.assigned \
         WHERE backend_type = 'walsender' AND value LIKE 'YYYY-MM-DD HH24:MI:SS%' ORDER BY 1";
    assert_eq!(
        task.texts(formats),
        ["nls_date_format", "nls_timestamp_format", "nls_timestamp_tz_format"]
    );
    let heartbeats = format!(
        "SELECT data FROM pg_logical_slot_get_changes('{name}', NULL, NULL) WHERE data LIKE '%prefix: tidewire%'"
    );
    until("a heartbeat is written", || !task.texts(&heartbeats).is_empty());
}

fn server(version: &str) -> Postgres {
    Postgres::start(PostgresOptions { version: version.to_owned(), settings: Vec::new() }).unwrap()
}

#[test]
fn oracle_compatible_polardb_1_on_postgresql_11() {
    replicates_from_oracle_compatible_polardb("polardb1", &server("11.22.1"));
}

#[test]
fn oracle_compatible_polardb_2_on_postgresql_14() {
    replicates_from_oracle_compatible_polardb("polardb2", &server("14.19.0"));
}
