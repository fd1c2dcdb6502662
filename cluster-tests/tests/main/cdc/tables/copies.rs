//! Migrations that copy a restricted table or a hidden column.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::cluster::binary;
use tidewire_testbed::previous_release;

use super::{assert_matches, start_for_all_tables, table_status, wait_for_table};
use crate::cdc::support::json_text;

const CUSTOMERS: &str = "CREATE TABLE customers (id int PRIMARY KEY, city text, email text);
    INSERT INTO customers VALUES (1, 'Oslo', 'secret'), (2, 'Lima', 'secret')";
const COPY: &str = "CREATE TABLE customers_new (LIKE customers INCLUDING ALL, tier int DEFAULT 7);
    INSERT INTO customers_new SELECT * FROM customers";
const COPY_COLUMN: &str = "ALTER TABLE customers ADD email_new text; UPDATE customers SET email_new = email, city = 'Rome'";
const MASKED: &str = r"objects.0.masks: [{matching: ['public\.customers\.email'], replace: '*'}]";
const ALL_TABLES: &str = "CREATE PUBLICATION theirs FOR ALL TABLES";
const THEIRS: &str = "source.publication: {mode: existing, name: theirs}";

/// Starts a task whose database also has the table `customers`.
fn start(name: &str, schema: &str, lines: &str) -> CdcTask {
    start_for_all_tables(CdcTask::named(name), &format!("{CUSTOMERS}; {schema}"), lines)
}

fn has_revealed(task: &CdcTask) -> bool {
    json_text(task.name()).contains(r#""secret""#)
}

/// Waits until the task has a problem that gives this `reason`.
#[track_caller]
fn assert_held_back(task: &CdcTask, reason: &str) {
    let status = task
        .wait_for(|status| status["problems"].to_string().contains(reason) || has_revealed(task));
    assert!(!has_revealed(task), "{}", json_text(task.name()));
    assert_eq!(status["health"], "degraded");
}

/// Waits until the topic has `text` and the task is healthy.
#[track_caller]
fn assert_recovers(task: &CdcTask, text: &str) {
    until("the new rows are delivered", || json_text(task.name()).contains(text));
    task.wait_for(|status| status["health"] == "healthy" && status["problemCount"] == 0);
    assert!(!has_revealed(task), "{}", json_text(task.name()));
}

#[test(guarantee = "A copy of a masked table is held back, and can replace that table")]
fn copy_of_a_masked_table_is_held_back_until_it_is_swapped_in() {
    let mut task = start("copied-table", "", MASKED);
    task.sql(COPY);
    assert_held_back(&task, "looks like a copy of public.customers");

    task.sql("DROP TABLE customers; ALTER TABLE customers_new RENAME TO customers");
    task.sql("ALTER INDEX customers_new_pkey RENAME TO customers_pkey");
    assert_recovers(&task, r#""email":"*","tier":7"#);
    assert_matches(&task, "--table public.customers");
}

#[test]
fn copy_of_an_excluded_table_is_released_by_its_name() {
    let mut task = start("copied-excluded", "", "objects.0.exclude: [public.customers]");
    task.pause();
    task.sql(COPY);
    task.sql("DROP TABLE customers");
    task.resume();
    assert_held_back(&task, "looks like a copy of public.customers");

    task.update("objects.0.tables: ['public.*', public.customers_new]");
    until("the document releases the table", || has_revealed(&task));
    task.wait_healthy();
}

#[test]
fn copy_that_only_the_stream_shows_is_not_delivered() {
    let mut task = start("copied-unlisted", ALL_TABLES, &format!("{MASKED}\n{THEIRS}"));
    task.pause();
    task.sql(COPY);
    task.sql("DROP TABLE customers_new; INSERT INTO t VALUES (1, 'afterwards')");
    task.resume();
    assert_recovers(&task, "afterwards");
}

#[test(guarantee = "A copy of a masked column is held back, and can replace that column")]
fn copy_of_a_masked_column_is_held_back_until_it_is_swapped_in() {
    let mut task = start("copied-column", "", MASKED);
    task.sql(COPY_COLUMN);
    assert_held_back(&task, "column email_new is held back");
    assert_mentions(&json_text(task.name()), &[r#"{"id":1,"city":"Rome","email":"*"}"#]);
    assert_matches(&task, "--table public.customers");

    // The hold is stored with the position, and applies to snapshots.
    task.pause();
    task.resume();
    task.run("snapshot --table public.customers --wait");
    assert_held_back(&task, "column email_new is held back");

    task.sql("ALTER TABLE customers RENAME email TO email_old; ALTER TABLE customers RENAME email_new TO email");
    task.sql("UPDATE customers SET city = 'Kyiv'");
    assert_held_back(&task, "column email_old is held back");
    task.sql("ALTER TABLE customers DROP email_old");
    assert_recovers(&task, r#"{"id":1,"city":"Kyiv","email":"*"}"#);
}

#[test]
fn column_of_a_listed_table_is_copied_and_swapped_during_a_pause() {
    let lines = "objects.0.tables: [public.customers]
        objects.0.masks: [{columns: [email], replace: '*'}]";
    let mut task = start("swapped-column", "", lines);
    task.pause();
    task.sql(COPY_COLUMN);
    task.sql("ALTER TABLE customers DROP email; ALTER TABLE customers RENAME email_new TO email");
    task.sql("UPDATE customers SET city = 'Kyiv'");
    task.resume();
    assert_recovers(&task, r#"{"id":1,"city":"Kyiv","email":"*"}"#);
}

#[test]
fn replacement_of_a_listed_table_does_not_reveal_a_renamed_column() {
    let lines = "objects.0.tables: [public.customers, public.t]
        objects.0.masks: [{columns: [email], replace: '*'}]";
    let mut task = start("rebuilt-renamed", "", lines);
    task.sql(
        "CREATE TABLE rebuilt (id int PRIMARY KEY, city text, contact text);
        INSERT INTO rebuilt SELECT * FROM customers;
        DROP TABLE customers; ALTER TABLE rebuilt RENAME TO customers",
    );
    assert_held_back(&task, "column contact is held back");

    // The next table is compared with the position's record of this one.
    task.sql("DROP TABLE customers");
    task.wait_for(|status| status["problems"].to_string().contains("does not exist"));
    task.sql("INSERT INTO t VALUES (1, 'afterwards')");
    until("the stream has passed the drop", || json_text(task.name()).contains("afterwards"));
    task.pause();
    task.resume();
    task.sql(
        "CREATE TABLE customers (id int PRIMARY KEY, city text, address text);
        INSERT INTO customers VALUES (1, 'Kyiv', 'secret')",
    );
    until("the other columns are delivered", || json_text(task.name()).contains("Kyiv"));
    assert_held_back(&task, "column address is held back");
}

#[test]
fn edit_that_names_a_held_column_releases_it() {
    let mut task = start("released-column", "", MASKED);
    task.sql(COPY_COLUMN);
    assert_held_back(&task, "rename.columns");

    task.update("objects.0.rename: {columns: {email_new: email_new}}");
    until("a repair delivers the column", || has_revealed(&task));
    task.wait_for(|status| status["health"] == "healthy" && status["problemCount"] == 0);
}

#[test(guarantee = "The previous release does not deliver a column that is held back")]
#[ignore = "needs the previous release"]
fn rollback_stops_the_table_instead_of_delivering_a_held_column() -> Result<()> {
    let (old, new) = (previous_release::binary()?, binary()?);
    let options = ClusterOptions { binary: Some(old.clone()), ..ClusterOptions::of(1, 1) };
    let task = CdcTask::named("held-rollback").cluster(TestCluster::with(options)?);
    let mut task = start_for_all_tables(task, CUSTOMERS, MASKED);
    task.cluster.stop("node-1")?;
    task.cluster.restart_with("node-1", &new)?;
    task.sql(COPY_COLUMN);
    assert_held_back(&task, "column email_new is held back");

    task.cluster.stop("node-1")?;
    task.sql("UPDATE customers SET city = 'Bern'");
    task.cluster.restart_with("node-1", &old)?;
    assert_held_back(&task, "renamed to email_new");

    task.cluster.stop("node-1")?;
    task.sql("UPDATE customers SET city = 'Kyiv'");
    task.cluster.restart_with("node-1", &new)?;
    task.sql("INSERT INTO t VALUES (1, 'afterwards')");
    until("the other tables continue", || json_text(task.name()).contains("afterwards"));
    assert_held_back(&task, "renamed to email_new");

    task.update("objects.0.columns.exclude: [email_new]");
    assert_recovers(&task, r#"{"id":1,"city":"Kyiv","email":"*"}"#);
    Ok(())
}

#[test]
fn table_whose_key_is_held_back_stops_no_other_table() {
    let mut task = start("held-key", "", MASKED);
    // The task relates a new table only to one whose definition it has stored.
    task.sql(COPY_COLUMN);
    assert_held_back(&task, "column email_new is held back");
    task.sql("ALTER TABLE customers DROP email_new");
    task.wait_healthy();

    task.sql(
        "CREATE TABLE customers_invites (email text PRIMARY KEY, day date, sender int);
         INSERT INTO customers_invites VALUES ('secret')",
    );
    assert_held_back(&task, "column email is held back");
    task.sql("INSERT INTO customers_invites VALUES ('secret too'); INSERT INTO t VALUES (1, 'afterwards')");
    until("the other tables continue", || json_text(task.name()).contains("afterwards"));
    assert!(!json_text(task.name()).contains("secret"), "{}", json_text(task.name()));
}

#[test]
fn other_new_tables_and_columns_are_delivered() {
    let mut task = start("no-copies", "", MASKED);
    task.sql(
        "ALTER TABLE customers ADD email_changed_at date; UPDATE customers SET email_changed_at = 'epoch';
         CREATE TABLE customers_notes (id int PRIMARY KEY, customer_id int, note text);
         CREATE TABLE shops (id int PRIMARY KEY, email text); INSERT INTO shops VALUES (1, 'public')",
    );
    wait_for_table(&task, "customers_notes", |table| table["state"] == "streaming");
    assert_recovers(&task, r#""email":"public""#);
    assert_mentions(&json_text(task.name()), &[r#""email_changed_at":0"#]);
    assert_eq!(table_status(&task.status(), "customers")["error"], Value::Null);
}
