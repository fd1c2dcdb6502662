//! DDL that would take a table out of its exclusion or its row filter.

use tidewire_cluster_tests::prelude::*;

use super::{PUBLISHED, assert_topic_equals, start_for_all_tables, table_status, wait_for_table};
use crate::cdc::support::json_text;

const SECRETS: &str = "CREATE TABLE secrets (id int PRIMARY KEY, note text); INSERT INTO secrets VALUES (1, 'secret')";
const EVENTS: &str = "CREATE TABLE events (id int PRIMARY KEY, note text) PARTITION BY RANGE (id)";
const PARTITION: &str = "CREATE TABLE part PARTITION OF events FOR VALUES FROM (0) TO (10);
    INSERT INTO events VALUES (1, 'secret'), (2, 'open')";
const FILTERED: &str = "objects.1: {tables: [public.events], where: id > 1}";
const WITHOUT_HR: &str = "objects.0.tables: ['*.*']\nobjects.0.exclude: ['hr.*']";
const ALL_TABLES: &str = "CREATE PUBLICATION theirs FOR ALL TABLES";
const THEIRS: &str = "source.publication: {mode: existing, name: theirs}";
const INSERT_MARKER: &str =
    "INSERT INTO t SELECT count(*) + 100, 'marker ' || count(*) FROM t RETURNING note";

fn start(name: &str, schema: &str, lines: &str) -> CdcTask {
    start_for_all_tables(CdcTask::named(name), schema, lines)
}

/// Returns the `objects` of a task that filters the tables of `patterns`, and delivers all others.
fn filtering(task: &CdcTask, patterns: &str) -> String {
    let topic = task.name();
    format!(
        "objects: [{{tables: [{patterns}], where: id > 1, topic: {topic}}}, \
                   {{tables: ['public.*'], topic: {topic}}}]"
    )
}

/// Waits until `table` waits because it was `former`, and asserts that nothing was revealed.
#[track_caller]
fn assert_waits(task: &mut CdcTask, table: &str, former: &str) {
    let reason = format!("because it was public.{former}");
    task.wait_for(|status| {
        let table = table_status(status, table);
        let waits = table["state"] == "waiting" && table["error"].to_string().contains(&reason);
        (waits && status["health"] == "degraded") || json_text(task.name()).contains(r#""secret""#)
    });
    // The task cannot catch up, so a row of `t` shows that the stream has passed the earlier ones.
    let marker = task.texts(INSERT_MARKER).remove(0);
    until("a later row is delivered", || json_text(task.name()).contains(&marker));
    assert!(!json_text(task.name()).contains(r#""secret""#), "{}", json_text(task.name()));
    assert_mentions(&task.status()["problems"].to_string(), &[&reason, "`exclude`"]);
}

#[test(main_path, guarantee = "A rename does not deliver an excluded table")]
fn excluded_table_is_not_delivered_after_a_rename() {
    let mut task = start("renamed-secrets", SECRETS, "objects.0.exclude: [public.secrets]");
    task.sql("ALTER TABLE secrets RENAME TO vault");
    assert_waits(&mut task, "vault", "secrets");

    // The restriction is stored with the position.
    task.pause();
    task.sql("ALTER TABLE vault RENAME TO safe");
    task.resume();
    assert_waits(&mut task, "safe", "secrets");
    assert_eq!(task.texts(PUBLISHED), ["t"]);

    task.update("objects.0.tables: ['public.*', public.safe]");
    until("the document releases the table", || json_text(task.name()).contains(r#""secret""#));
    task.wait_healthy();
}

#[test(guarantee = "A task is not caught up while a selected table waits")]
fn wait_for_caught_up_names_a_waiting_table_and_ends_with_its_release() {
    let mut task = start("awaited-secrets", SECRETS, "objects.0.exclude: [public.secrets]");
    task.sql("ALTER TABLE secrets RENAME TO vault");
    assert_waits(&mut task, "vault", "secrets");
    task.exits("wait --for caught-up --timeout 5s", 6, &["in time: table public.vault"]);
    assert_eq!(task.status()["caughtUp"], false);
    assert!(!task.run("get").contains("progress: caught up"));

    task.update("objects.0.tables: ['public.*', public.vault]");
    task.catch_up();
    assert_mentions(&json_text(task.name()), &[r#""secret""#]);
}

#[test]
fn excluded_table_is_not_delivered_by_an_at_least_once_task_after_a_rename() {
    let lines =
        "objects.0.exclude: [public.secrets]\ndelivery: at_least_once\nsnapshot: {mode: never}";
    let mut task = start("renamed-inline", SECRETS, lines);
    task.pause();
    task.sql("ALTER TABLE secrets RENAME TO vault");
    task.resume();
    assert_waits(&mut task, "vault", "secrets");
    task.sql("INSERT INTO vault VALUES (2, 'secret')");
    assert_waits(&mut task, "vault", "secrets");
}

#[test]
fn at_least_once_task_reports_the_restrictions_that_it_cannot_store() {
    let schema = "DO $$ BEGIN FOR n IN 1..500 LOOP
        EXECUTE format('CREATE TABLE %I ()', 'secrets_' || n || repeat('x', 50)); END LOOP; END $$";
    let lines =
        "objects.0.exclude: ['public.secrets*']\ndelivery: at_least_once\nsnapshot: {mode: never}";
    let mut task = start("many-inline", schema, lines);
    task.wait_for(|status| status["problems"][0]["cause"] == "unstored_restrictions");

    task.update("objects.0: {tables: [public.t], exclude: []}");
    task.wait_for(|status| status["health"] == "healthy" && status["problemCount"] == 0);
}

#[test]
fn table_that_is_created_and_renamed_during_a_pause_is_not_delivered() {
    let older = "CREATE TABLE secrets (id int PRIMARY KEY); ALTER TABLE secrets RENAME TO older";
    let mut task = start("unseen-secrets", older, "objects.0.exclude: [public.secrets]");
    task.pause();
    task.sql(SECRETS);
    task.sql("ALTER TABLE secrets RENAME TO secrets_old");
    task.resume();
    assert_waits(&mut task, "secrets_old", "secrets");

    // A name from before the task restricts nothing.
    wait_for_table(&task, "older", |table| table["state"] == "streaming");
}

#[test(guarantee = "A rename of its schema does not deliver an excluded table")]
fn table_is_not_delivered_after_its_schema_is_renamed_during_a_pause() {
    let mut task = start("renamed-schema", "CREATE SCHEMA hr", WITHOUT_HR);
    task.pause();
    task.sql(&SECRETS.replace("secrets", "hr.salaries"));
    task.sql("ALTER SCHEMA hr RENAME TO people");
    task.resume();
    let has_revealed = || json_text(task.name()).contains(r#""secret""#);
    let reason = "the document excludes hr.salaries";
    task.wait_for(|status| status["problems"].to_string().contains(reason) || has_revealed());
    assert!(!has_revealed(), "{}", json_text(task.name()));
}

#[test]
fn table_that_only_the_stream_shows_in_a_renamed_schema_is_not_delivered() {
    let lines = format!("{WITHOUT_HR}\n{THEIRS}");
    let mut task = start("streamed-schema", &format!("CREATE SCHEMA hr; {ALL_TABLES}"), &lines);
    task.sql(&format!(
        "ALTER SCHEMA hr RENAME TO people; {}; INSERT INTO t VALUES (1, 'afterwards')",
        SECRETS.replace("secrets", "people.salaries")
    ));
    until("the transaction is delivered", || json_text(task.name()).contains("afterwards"));
    assert!(!json_text(task.name()).contains(r#""secret""#), "{}", json_text(task.name()));
}

#[test]
fn new_table_waits_if_it_was_renamed_or_moved_unseen_but_not_for_a_new_owner() {
    let lines = "objects.0.exclude: [public.secrets, 'private.*']";
    let mut task = start("unknown-names", "CREATE SCHEMA private", lines);
    task.pause();
    for statement in [
        "CREATE TABLE secrets AS SELECT 'hidden' AS note",
        "ALTER TABLE secrets RENAME TO renamed",
        "CREATE TABLE secrets (id int PRIMARY KEY)",
        "ALTER TABLE secrets RENAME TO vault",
        "ALTER INDEX secrets_pkey RENAME TO vault_pkey",
        "CREATE TABLE private.moved (id int PRIMARY KEY)",
        "ALTER TABLE private.moved SET SCHEMA public",
        "CREATE TABLE draft (id int PRIMARY KEY)",
        "ALTER TABLE draft RENAME TO harmless",
        "CREATE TABLE handed_over (id int)",
        "CREATE ROLE unknown_names_owner",
        "ALTER TABLE handed_over OWNER TO unknown_names_owner",
        "ALTER TABLE handed_over ADD PRIMARY KEY (id)",
    ] {
        task.sql(statement);
    }
    task.resume();
    for name in ["renamed", "vault", "moved"] {
        let table = wait_for_table(&task, name, |table| table["state"] == "waiting");
        assert_mentions(&table.to_string(), &["before the task saw it"]);
    }
    for name in ["harmless", "handed_over"] {
        wait_for_table(&task, name, |table| table["state"] == "streaming");
    }
}

#[test]
fn delivered_leaf_is_reported_until_it_has_the_filter_of_its_root() {
    let lines = "partitionedTables: leaves";
    let mut task = start("unfiltered-leaf", &format!("{EVENTS}; {PARTITION}"), lines);
    task.update(&filtering(&task, "'public.event*'"));
    let is_reported = |status: &Value| {
        items(&status["problems"]).any(|problem| problem["cause"] == "unrestricted_partition")
    };
    task.wait_for(is_reported);

    task.update(&filtering(&task, "'public.event*', 'public.part*'"));
    task.wait_for(|status| status["health"] == "healthy" && !is_reported(status));
}

#[test]
fn excluded_table_of_an_existing_publication_replaces_a_delivered_one() {
    let schema = format!(
        "CREATE TABLE orders (id int PRIMARY KEY, note text); INSERT INTO orders VALUES (1, 'old');
         CREATE TABLE tmp (LIKE orders INCLUDING ALL); INSERT INTO tmp VALUES (2, 'new');
         {ALL_TABLES}"
    );
    let lines = format!("objects.0.exclude: [public.tmp]\n{THEIRS}");
    let mut task = start("swapped-theirs", &schema, &lines);
    task.sql("DROP TABLE orders; ALTER TABLE tmp RENAME TO orders");
    until("the new table is delivered", || json_text(task.name()).contains(r#""note":"new""#));
    // The status can be older than that record, and then lacks the warning that causes a repair.
    until("the old row is deleted", || super::first_difference(&mut task, "orders").is_none());
    task.wait_for(|status| status["health"] == "healthy" && status["problemCount"] == 0);
    assert_topic_equals(&mut task, "orders");
}

#[test]
fn table_that_only_the_stream_shows_as_excluded_is_not_delivered() {
    let lines = format!("objects.0.exclude: [public.secrets]\n{THEIRS}");
    let mut task = start("streamed-secrets", ALL_TABLES, &lines);
    task.pause();
    task.sql(SECRETS);
    task.sql("ALTER TABLE secrets RENAME TO vault; INSERT INTO vault VALUES (2, 'secret')");
    task.resume();
    assert_waits(&mut task, "vault", "secrets");
}

#[test]
fn rows_are_not_delivered_once_their_table_has_an_excluded_name() {
    let schema =
        "CREATE TABLE notes (id int PRIMARY KEY, note text); INSERT INTO notes VALUES (1, 'open')";
    let mut task = start("newly-secret", schema, "objects.0.exclude: [public.secrets]");
    task.sql("ALTER TABLE notes RENAME TO secrets; INSERT INTO secrets VALUES (2, 'secret')");
    task.catch_up();
    assert!(!json_text(task.name()).contains(r#""secret""#), "{}", json_text(task.name()));
    task.wait_healthy();
}

#[test(guarantee = "A detached partition keeps its row filter")]
fn detached_partition_keeps_the_filter_of_its_table() {
    let mut task = start("detached-filter", &format!("{EVENTS}; {PARTITION}"), FILTERED);
    task.sql("ALTER TABLE events DETACH PARTITION part");
    assert_waits(&mut task, "part", "events");

    task.update(&FILTERED.replace("public.events", "public.events, public.part"));
    let table = wait_for_table(&task, "part", |table| table["state"] == "streaming");
    task.catch_up();
    let records = task.kafka.records(table["topic"].as_str().unwrap());
    let rows: Vec<_> = records.iter().map(|record| record.json()["after"].take()).collect();
    assert_eq!(rows, [json!({"id": 2, "note": "open"})]);
}

#[test]
fn partition_that_comes_and_goes_during_a_pause_keeps_the_filter() {
    let mut task = start("paused-filter", EVENTS, FILTERED);
    task.pause();
    task.sql(PARTITION);
    task.sql("ALTER TABLE events DETACH PARTITION part");
    task.resume();
    assert_waits(&mut task, "part", "events");
}

#[test]
fn swap_during_a_pause_delivers_the_streamed_rows_of_the_new_table() {
    let schema = format!("CREATE TABLE orders (id int PRIMARY KEY, note text); {ALL_TABLES}");
    let lines =
        format!("objects.0.exclude: ['public.*__dbt_*']\nsnapshot: {{mode: never}}\n{THEIRS}");
    let mut task = start("paused-swap", &schema, &lines);
    task.pause();
    task.sql("CREATE TABLE orders__dbt_tmp (LIKE orders INCLUDING ALL); INSERT INTO orders__dbt_tmp VALUES (2, 'new')");
    task.sql("DROP TABLE orders; ALTER TABLE orders__dbt_tmp RENAME TO orders");
    task.resume();
    task.catch_up();
    assert_mentions(&json_text(task.name()), &[r#""note":"new""#]);
    wait_for_table(&task, "orders", |table| table["state"] == "streaming");
}

#[test(guarantee = "A table that is built under an excluded name can replace a delivered one")]
fn table_that_is_built_under_an_excluded_name_replaces_a_delivered_one() {
    let orders =
        "CREATE TABLE orders (id int PRIMARY KEY, note text); INSERT INTO orders VALUES (1, 'old')";
    let mut task = start("swapped-model", orders, "objects.0.exclude: ['public.*__dbt_*']");
    task.sql(
        "CREATE TABLE orders__dbt_tmp (LIKE orders INCLUDING ALL); INSERT INTO orders__dbt_tmp VALUES (2, 'new');
         CREATE TABLE witness (id int PRIMARY KEY)",
    );
    wait_for_table(&task, "witness", |table| table["state"] == "streaming");

    task.sql("ALTER TABLE orders RENAME TO orders__dbt_backup; ALTER TABLE orders__dbt_tmp RENAME TO orders");
    task.sql("DROP TABLE orders__dbt_backup");
    until("the new table is delivered", || json_text(task.name()).contains(r#""note":"new""#));
    task.wait_for(|status| status["health"] == "healthy" && status["problemCount"] == 0);
    assert_topic_equals(&mut task, "orders");
}
