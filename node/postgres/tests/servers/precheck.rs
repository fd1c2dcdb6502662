//! Triggers precheck findings on real servers, then verifies their text and that their remedies
//! work.

mod edge_cases;

use std::time::Duration;

use tidewire_cdc::precheck::{SourceInput, check_source};
use tidewire_cdc::tables::objects::resolve;
use tidewire_postgres::SourceConnector;
use tidewire_postgres::precheck::{TaskObjects, precheck};
use tidewire_shared::documents::spec::{HeartbeatMode, Managed, PostgresTask, SlotFailover};
use tidewire_shared::status::precheck::{CheckItem, CheckResult};
use tidewire_shared::{FaultKind, SecretRef};
use tidewire_testbed::servers::postgres::{Postgres, imitation};

use crate::support::{VERSIONS, server, sql, table};

const SLOT: &str = "tidewire_k3v9_0";

/// Returns a task that replicates `tables` as role `tide`.
fn task(server: &Postgres, tables: &[&str]) -> PostgresTask {
    let mut task = tidewire_samples::postgres_task();
    task.source = crate::support::spec(server);
    task.source.user = "tide".into();
    task.source.password = Some(SecretRef::Value("t".into()));
    task.objects[0].tables = tables.iter().map(|name| table(name)).collect();
    task
}

async fn run_checks(spec: &PostgresTask) -> Vec<CheckItem> {
    let source = SourceConnector::new(&spec.source, "precheck").expect("source");
    let tables = resolve(&spec.objects, &spec.source.database, &[]).expect("tables");
    let names: Vec<_> = tables.iter().map(|table| table.name.clone()).collect();
    let (slot, publication) = (spec.source.slot.name(SLOT), spec.source.publication.name(SLOT));
    let heartbeat = spec.source.heartbeat.target_table();
    let objects = TaskObjects {
        slot: &slot,
        publication: &publication,
        tables: &names,
        heartbeat: heartbeat.as_ref(),
    };
    let facts = precheck(&source, objects).await;
    check_source(&SourceInput {
        spec,
        tables: &tables,
        listed: Ok(&[]),
        slot: &slot,
        publication: &publication,
        started_before: false,
        is_stopped: false,
        is_continued: false,
        before: None,
        slot_owners: &[],
        facts: facts.as_ref(),
    })
}

/// The items that do not pass.
async fn problems(spec: &PostgresTask) -> Vec<CheckItem> {
    let mut items = run_checks(spec).await;
    items.retain(|item| item.result != CheckResult::Pass);
    items
}

/// Asserts that `name` is the only item that does not pass, and returns it.
async fn only(spec: &PostgresTask, name: &str) -> CheckItem {
    let mut items = problems(spec).await;
    assert!(items.len() == 1 && items[0].name == name, "{name} alone: {items:#?}");
    let item = items.remove(0);
    assert!(!item.found.is_empty() && !item.message.is_empty() && !item.remedy.is_empty());
    item
}

/// Returns the commands of an item's remedy.
fn commands(item: &CheckItem) -> Vec<String> {
    let choices = item.remedy.steps().into_iter().flat_map(|step| step.choices);
    choices.flat_map(|choice| choice.commands).collect()
}

/// Runs the SQL statements of an item's remedy one by one, as an administrator would.
async fn repair(server: &Postgres, item: &CheckItem) {
    let address = server.address().clone();
    let statements = commands(item);
    let run = move || {
        let mut client = address.connect().expect("connect");
        for statement in statements {
            client.batch_execute(&statement).expect(&statement);
        }
    };
    tokio::task::spawn_blocking(run).await.expect("remedy");
}

/// Asserts the only finding, applies its remedy, and verifies that all checks then pass.
async fn assert_and_repair(
    server: &Postgres,
    spec: &PostgresTask,
    expected: (&str, CheckResult, &str, &str),
) {
    let (name, result, found, remedy) = expected;
    let item = only(spec, name).await;
    assert_eq!((item.result, &*item.found, &*commands(&item).join(" ")), (result, found, remedy));
    repair(server, &item).await;
    assert_eq!(problems(spec).await, [], "after {remedy}");
}

const ROLE: &str = "CREATE ROLE tide LOGIN REPLICATION PASSWORD 't';
    ALTER ROLE tide SET temp_file_limit = '2GB';
    DO $$ BEGIN EXECUTE format('GRANT CREATE ON DATABASE %I TO tide', current_database()); END $$;
    GRANT CREATE ON SCHEMA public TO tide";

#[tokio::test(flavor = "multi_thread")]
async fn remedies_fix_server_problems() {
    use CheckResult::{Fail, Warn};
    let settings = [("max_prepared_transactions", "5")];
    let server = server(VERSIONS[2], &settings);
    sql(&server, ROLE).await;
    sql(&server, "CREATE TABLE t (id int PRIMARY KEY, scan oid); ALTER TABLE t OWNER TO tide")
        .await;
    let spec = task(&server, &["t"]);
    let items = run_checks(&spec).await;
    assert!(items.iter().all(|item| item.result == CheckResult::Pass), "{items:#?}");
    let assert_finding = async |before: &str, expected| {
        for statement in before.split_inclusive(';') {
            sql(&server, statement).await;
        }
        assert_and_repair(&server, &spec, expected).await;
    };

    let remedy = "ALTER ROLE \"tide\" REPLICATION;";
    let found = "role \"tide\" has no REPLICATION";
    assert_finding("ALTER ROLE tide NOREPLICATION", ("source_account", Fail, found, remedy)).await;

    let found = "\"public\".\"t\" is not readable by the role";
    let remedy = "GRANT SELECT ON \"public\".\"t\" TO \"tide\";";
    assert_finding("REVOKE SELECT ON t FROM tide", ("tables_exist", Fail, found, remedy)).await;

    let found = "\"public\".\"t\" has no usable replica identity, and publishing such a \
                 table makes the application's UPDATE and DELETE fail";
    let remedy = "ALTER TABLE \"public\".\"t\" REPLICA IDENTITY DEFAULT;";
    assert_finding("ALTER TABLE t REPLICA IDENTITY NOTHING", ("tables_keyed", Fail, found, remedy))
        .await;

    let found = "\"public\".\"t\" is unlogged";
    let remedy = "ALTER TABLE \"public\".\"t\" SET LOGGED;";
    assert_finding("ALTER TABLE t SET UNLOGGED", ("tables_logged", Fail, found, remedy)).await;

    let found = "max_slot_wal_keep_size 1GiB, source.walBudget.limit 50GiB; \
                 idle_replication_slot_timeout 1h";
    let remedy = "ALTER SYSTEM SET max_slot_wal_keep_size = '51200MB'; \
                  ALTER SYSTEM SET idle_replication_slot_timeout = 0; SELECT pg_reload_conf();";
    let before = "ALTER SYSTEM SET max_slot_wal_keep_size = '1GB';
        ALTER SYSTEM SET idle_replication_slot_timeout = '1h';
        SELECT pg_reload_conf(); SELECT pg_sleep(0.3)";
    assert_finding(before, ("wal_retention", Warn, found, remedy)).await;

    let function = "pg_catalog.pg_logical_emit_message(boolean,text,text,boolean)";
    let found = format!("role \"tide\" may not call {function}");
    let remedy = format!("GRANT EXECUTE ON FUNCTION {function} TO \"tide\";");
    let before = format!("REVOKE EXECUTE ON FUNCTION {function} FROM PUBLIC");
    assert_finding(&before, ("heartbeat_rights", Fail, &found, &remedy)).await;

    let found = "synchronized_standby_slots names gone, which does not exist";
    let remedy = "ALTER SYSTEM SET synchronized_standby_slots = ''; SELECT pg_reload_conf();";
    let before = "SELECT pg_create_physical_replication_slot('gone');
        ALTER SYSTEM SET synchronized_standby_slots = 'gone'; SELECT pg_reload_conf();
        SELECT pg_drop_replication_slot('gone'); SELECT pg_sleep(0.3)";
    assert_finding(before, ("slot_failover", Fail, found, remedy)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn schema_and_table_privileges_are_distinguished() {
    let server = server(VERSIONS[2], &[]);
    sql(&server, ROLE).await;
    sql(
        &server,
        "CREATE ROLE shop; CREATE SCHEMA \"Sales\"; CREATE TABLE \"Sales\".t (id int PRIMARY KEY)",
    )
    .await;
    sql(&server, "ALTER TABLE \"Sales\".t OWNER TO tide").await;
    let mut spec = task(&server, &["t"]);
    spec.objects[0].tables[0].schema = "Sales".into();
    let schema = "\"Sales\".\"t\" is in schema \"Sales\", which \"tide\" may not use";
    let remedy = "GRANT USAGE ON SCHEMA \"Sales\" TO \"tide\";";
    let expected = ("tables_exist", CheckResult::Fail, schema, remedy);
    assert_and_repair(&server, &spec, expected).await;
    sql(&server, "ALTER TABLE \"Sales\".t OWNER TO shop").await;
    let owner = "\"Sales\".\"t\" is owned by \"shop\", so \"tide\" cannot publish it";
    let expected = ("tables_exist", CheckResult::Fail, owner, "GRANT \"shop\" TO \"tide\";");
    assert_and_repair(&server, &spec, expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn environment_problems_are_reported() {
    let server = server(VERSIONS[2], &[("max_prepared_transactions", "5")]);
    sql(&server, ROLE).await;
    sql(&server, "CREATE TABLE t (id int PRIMARY KEY, scan oid); ALTER TABLE t OWNER TO tide")
        .await;
    let spec = task(&server, &["t"]);
    let database = spec.source.database.clone();

    sql(&server, "SELECT lo_create(4711)").await;
    let item = only(&spec, "large_objects").await;
    let found = "large objects, and columns of type oid: \"public\".\"t\".\"scan\"";
    assert_eq!((item.result, &*item.found), (CheckResult::Warn, found));
    sql(&server, "SELECT lo_unlink(4711)").await;
    assert_eq!(problems(&spec).await, []);

    let prepare = "BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'half'";
    let address = server.address().clone();
    let run = move || address.connect().expect("connect").batch_execute(prepare).expect("prepared");
    tokio::task::spawn_blocking(run).await.expect("prepared");
    let item = only(&spec, "long_transactions").await;
    let (transaction, age) = item.found.split_once(", ").expect("a transaction and its age");
    assert_eq!(item.result, CheckResult::Warn);
    assert_eq!(transaction, format!("prepared transaction 'half' in {database}"));
    assert!(age.strip_suffix(" s").is_some_and(|it| it.parse::<u32>().is_ok()), "{age}");
    assert_eq!(item.message, "slot creation will wait for these transactions to finish");
    assert_eq!(commands(&item), ["COMMIT PREPARED 'half';"]);
    repair(&server, &item).await;
    assert_eq!(problems(&spec).await, []);

    sql(&server, "SELECT pg_create_logical_replication_slot('tidewire_other_0', 'pgoutput')").await;
    let item = only(&spec, "slots_on_database").await;
    assert_eq!((item.result, &*item.found), (CheckResult::Warn, "tidewire_other_0"));
    sql(&server, "SELECT pg_drop_replication_slot('tidewire_other_0')").await;

    sql(&server, "ALTER TABLE t ADD twice int GENERATED ALWAYS AS (id * 2) STORED").await;
    let item = only(&spec, "column_types").await;
    let found = "generated columns: \"public\".\"t\".\"twice\"";
    assert_eq!((item.result, &*item.found, item.overridable), (CheckResult::Warn, found, false));
    sql(&server, "ALTER TABLE t DROP COLUMN twice").await;

    let other = "CREATE DATABASE other";
    sql(&server, other).await;
    let mut elsewhere = server.address().clone();
    "other".clone_into(&mut elsewhere.database);
    let create = format!("SELECT pg_create_logical_replication_slot('{SLOT}', 'pgoutput')");
    let run = move || elsewhere.connect().expect("connect").batch_execute(&create).expect("slot");
    tokio::task::spawn_blocking(run).await.expect("slot");
    let item = only(&spec, "slot_state").await;
    assert_eq!(item.message, format!("the slot belongs to database other, not {database}"));
    assert_eq!(commands(&item), [format!("SELECT pg_drop_replication_slot('{SLOT}');")]);
    repair(&server, &item).await;

    sql(
        &server,
        "CREATE TABLE root (id int PRIMARY KEY) PARTITION BY RANGE (id);
        ALTER TABLE root OWNER TO tide",
    )
    .await;
    let item = only(&task(&server, &["root"]), "partition_roots").await;
    assert_eq!(
        (item.result, &*item.found),
        (CheckResult::Warn, "partitioned: \"public\".\"root\"")
    );
    let mut old = spec.clone();
    old.source.slot_failover = SlotFailover::Off;
    old.source.heartbeat.mode = HeartbeatMode::Off;
    let item = only(&old, "heartbeat_rights").await;
    assert_eq!(item.remedy.text(), "set source.heartbeat.mode: auto");
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_publication_and_heartbeat_table_are_checked() {
    use CheckResult::Fail;
    let server = server(VERSIONS[1], &[]);
    sql(&server, ROLE).await;
    sql(
        &server,
        "CREATE TABLE t (id int PRIMARY KEY); ALTER TABLE t OWNER TO tide;
        CREATE TABLE u (id int PRIMARY KEY); ALTER TABLE u OWNER TO tide",
    )
    .await;
    let mut spec = task(&server, &["t", "u"]);
    spec.source.publication = Managed::Existing("shop pub".into());
    let found = "publication \"shop pub\" does not exist";
    let remedy = "CREATE PUBLICATION \"shop pub\" FOR TABLE ONLY \"public\".\"t\", ONLY \"public\".\"u\" \
                  WITH (publish = 'insert, update, delete', publish_via_partition_root = true);";
    assert_and_repair(&server, &spec, ("publication", Fail, found, remedy)).await;

    sql(&server, "ALTER PUBLICATION \"shop pub\" DROP TABLE u").await;
    let found = "\"public\".\"u\" is not in publication shop pub";
    let remedy = "ALTER PUBLICATION \"shop pub\" ADD TABLE ONLY \"public\".\"u\";";
    assert_and_repair(&server, &spec, ("publication", Fail, found, remedy)).await;

    sql(&server, "ALTER PUBLICATION \"shop pub\" SET (publish = 'insert')").await;
    let found = "the publication does not publish update, delete";
    let remedy = "ALTER PUBLICATION \"shop pub\" SET (publish = 'insert, update, delete');";
    assert_and_repair(&server, &spec, ("publication", Fail, found, remedy)).await;

    sql(&server, "ALTER PUBLICATION \"shop pub\" SET TABLE t WHERE (id > 3), u").await;
    let item = only(&spec, "publication").await;
    assert_eq!(
        (item.result, &*item.found),
        (CheckResult::Warn, "\"public\".\"t\" has a row filter")
    );
    repair(&server, &item).await;
    assert_eq!(problems(&spec).await, []);
    sql(&server, "DROP PUBLICATION \"shop pub\"").await;

    let mut spec = task(&server, &["t"]);
    spec.source.slot_failover = SlotFailover::On;
    let item = only(&spec, "slot_failover").await;
    assert_eq!(item.message, "failover slots require PostgreSQL 17 or later");
    assert_eq!(item.remedy.text(), "set source.slot.failover: auto, or upgrade the server");
    spec.source.slot_failover = SlotFailover::Auto;

    spec.source.heartbeat.mode = HeartbeatMode::Table;
    assert_eq!(problems(&spec).await, [], "schema and table can be created");
    sql(&server, "CREATE SCHEMA tidewire").await;
    let found = "role \"tide\" may not create in schema \"tidewire\"";
    let remedy = "GRANT USAGE, CREATE ON SCHEMA \"tidewire\" TO \"tide\";";
    assert_and_repair(&server, &spec, ("heartbeat_rights", Fail, found, remedy)).await;
    sql(
        &server,
        "CREATE TABLE tidewire.dts_postgres_heartbeat (slot_name text PRIMARY KEY);
        GRANT SELECT, INSERT, UPDATE, DELETE ON tidewire.dts_postgres_heartbeat TO tide",
    )
    .await;
    let found = "role \"tide\" cannot publish \"tidewire\".\"dts_postgres_heartbeat\" because it is not \
         the owner";
    let remedy = "ALTER TABLE \"tidewire\".\"dts_postgres_heartbeat\" OWNER TO \"tide\";";
    assert_and_repair(&server, &spec, ("heartbeat_rights", Fail, found, remedy)).await;
    sql(
        &server,
        "REVOKE ALL ON tidewire.dts_postgres_heartbeat FROM tide;
        REVOKE ALL ON SCHEMA tidewire FROM tide",
    )
    .await;
    let found = "role \"tide\" may not write \"tidewire\".\"dts_postgres_heartbeat\"";
    let remedy = "GRANT USAGE ON SCHEMA \"tidewire\" TO \"tide\"; GRANT SELECT, INSERT, UPDATE, DELETE ON \
                  \"tidewire\".\"dts_postgres_heartbeat\" TO \"tide\";";
    assert_and_repair(&server, &spec, ("heartbeat_rights", Fail, found, remedy)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reservations_for_superusers_name_their_settings() {
    let (slots, senders) =
        ("polar_repl_slots_reserved_for_superuser", "polar_wal_snd_reserved_for_superuser");
    let server = server(VERSIONS[1], &[]);
    sql(&server, ROLE).await;
    sql(&server, "CREATE TABLE t (id int PRIMARY KEY); ALTER TABLE t OWNER TO tide").await;
    sql(&server, &imitation::settings(&[(slots, "20"), (senders, "19")])).await;
    let spec = task(&server, &["t"]);

    let items = problems(&spec).await;
    assert_eq!(items.len(), 2, "{items:#?}");
    for (item, setting) in items.iter().zip([slots, senders]) {
        assert!(item.result == CheckResult::Fail && item.message.contains(setting), "{item:#?}");
    }

    sql(&server, "ALTER ROLE tide SUPERUSER").await;
    assert_eq!(problems(&spec).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn session_on_the_oracle_port_of_ivorysql_switches_to_the_grammar_of_postgresql() {
    let server = server(
        VERSIONS[1],
        &[("ivorysql.compatible_mode", "oracle"), ("allow_system_table_mods", "on")],
    );
    sql(&server, ROLE).await;
    // The setting appears in `pg_settings`, and `version()` fails until it has been changed.
    sql(
        &server,
        "CREATE TABLE t (id int PRIMARY KEY); ALTER TABLE t OWNER TO tide;
         CREATE OR REPLACE VIEW pg_catalog.pg_settings AS SELECT * FROM pg_show_all_settings() UNION ALL
           SELECT * FROM json_populate_record(NULL::pg_settings, json_build_object('name', 'ivorysql.compatible_mode'));
         CREATE OR REPLACE FUNCTION pg_catalog.version() RETURNS text LANGUAGE sql
           AS $$ SELECT (1 / (current_setting('ivorysql.compatible_mode') = 'pg')::int)::text $$",
    )
    .await;

    assert_eq!(problems(&task(&server, &["t"])).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn exhausted_limits_name_the_setting() {
    use CheckResult::Fail;
    let settings =
        [("wal_level", "replica"), ("max_replication_slots", "1"), ("max_wal_senders", "1")];
    let server = server(VERSIONS[1], &settings);
    sql(&server, ROLE).await;
    sql(
        &server,
        "CREATE TABLE t (id int PRIMARY KEY); ALTER TABLE t OWNER TO tide;
        SELECT pg_create_physical_replication_slot('standby')",
    )
    .await;
    let spec = task(&server, &["t"]);
    let source = SourceConnector::new(&spec.source, "holder").expect("source");
    let held = source.replicate().await.expect("replication");
    let facts: Vec<_> = problems(&spec)
        .await
        .into_iter()
        .map(|item| (item.name.clone(), item.result, item.found.clone(), commands(&item)))
        .collect();
    let raise = |setting| format!("ALTER SYSTEM SET {setting} = 11;");
    let level = "ALTER SYSTEM SET wal_level = logical;";
    let full = "1 of 1 used";
    let expected = [
        ("wal_level", "replica", level.to_owned()),
        ("replication_slots", full, raise("max_replication_slots")),
        ("wal_senders", full, raise("max_wal_senders")),
    ];
    let expected =
        expected.map(|(name, found, remedy)| (name.into(), Fail, found.to_owned(), vec![remedy]));
    assert_eq!(facts, expected);
    let full = source.replicate().await.expect_err("the only WAL sender is in use");
    assert_eq!(full.kind, FaultKind::SourceBusy, "must be retryable: {full}");
    assert!(full.remedy.text().contains("max_wal_senders"), "{full:?}");
    drop(held);
}

#[tokio::test(flavor = "multi_thread")]
async fn sql_ascii_failure_is_overridable() {
    let server = server(VERSIONS[1], &[]);
    sql(&server, ROLE).await;
    sql(&server, "CREATE DATABASE ascii ENCODING 'SQL_ASCII' TEMPLATE template0 LC_COLLATE 'C' LC_CTYPE 'C' OWNER tide").await;
    let mut spec = task(&server, &[]);
    "ascii".clone_into(&mut spec.source.database);
    let item = only(&spec, "column_types").await;
    assert_eq!(
        (item.result, &*item.found, item.overridable),
        (CheckResult::Fail, "server_encoding SQL_ASCII", true)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn two_thousand_tables_pass_the_precheck() {
    let server = server(VERSIONS[2], &[("max_locks_per_transaction", "256")]);
    sql(&server, ROLE).await;
    let create = "DO $$ BEGIN FOR i IN 1..2000 LOOP
          EXECUTE format('CREATE TABLE t%s (id int PRIMARY KEY, a text, b numeric)', i);
          EXECUTE format('ALTER TABLE t%s OWNER TO tide', i);
          IF i % 500 = 0 THEN COMMIT; END IF;
        END LOOP; END $$";
    sql(&server, create).await;
    let names: Vec<String> = (1..=2000).map(|number| format!("t{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let spec = task(&server, &names);
    assert_eq!(problems(&spec).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn unreserved_slot_warns_before_it_is_lost() {
    let server = server(VERSIONS[2], &[]);
    sql(&server, ROLE).await;
    sql(&server, "CREATE TABLE t (id int PRIMARY KEY); ALTER TABLE t OWNER TO tide").await;
    sql(&server, &format!("SELECT pg_create_logical_replication_slot('{SLOT}', 'pgoutput')")).await;
    let spec = task(&server, &["t"]);
    let state = async || {
        let items = run_checks(&spec).await;
        items.into_iter().find(|item| item.name == "slot_state").expect("the item")
    };
    let reloaded = || tokio::time::sleep(Duration::from_millis(500));
    let keep_little = async || {
        sql(&server, "ALTER SYSTEM SET max_slot_wal_keep_size = '16MB'").await;
        sql(&server, "SELECT pg_reload_conf()").await;
        reloaded().await;
    };
    keep_little().await;
    assert_eq!(state().await.result, CheckResult::Pass);
    // Each iteration uses a 16 MB segment. The retention limit is enforced only at checkpoints.
    for _ in 0..5 {
        sql(&server, "INSERT INTO t SELECT coalesce(max(id), 0) + 1 FROM t").await;
        sql(&server, "SELECT pg_switch_wal()").await;
    }
    let item = state().await;
    assert_eq!(item.result, CheckResult::Warn, "{item:?}");
    assert!(item.found.contains("wal_status unreserved, holds "), "{item:?}");
    assert!(item.found.ends_with("max_slot_wal_keep_size 16MiB"), "{item:?}");
    repair(&server, &item).await;
    reloaded().await;
    assert_eq!(state().await.result, CheckResult::Pass, "the remedy repairs it");
    keep_little().await;
    sql(&server, "CHECKPOINT").await;
    let item = state().await;
    assert_eq!(item.result, CheckResult::Fail, "{item:?}");
    assert!(item.found.contains("wal_status lost"), "{item:?}");
}
