//! Tables that join a running task, tables that have to wait, and snapshots on demand.

use serde_json::Value;
use tidewire_cluster_tests::postgres;
use tidewire_testbed::oracle::Format;
use tidewire_testbed::oracle::fold::Fold;
use tidewire_testbed::servers::{Postgres, PostgresOptions};

use crate::snapshot_faults::assert_folds_to;
use crate::source_fixture::SourceFixture;
use crate::source_options::until;
use crate::task_fixture::{TIMEOUT, cluster};

/// A task on `public.*` with one topic per table. Its role owns the tables of `schema`, and is not a
/// superuser.
fn task(name: &'static str, server: &Postgres, schema: &str, snapshot: &str) -> SourceFixture {
    let address = server.address();
    let setup = format!(
        "CREATE ROLE {name} LOGIN REPLICATION PASSWORD '{}'; GRANT CREATE ON DATABASE {name} TO {name};
         GRANT ALL ON SCHEMA public TO {name}; SET ROLE {name}; {schema}",
        address.password
    );
    let mut task = SourceFixture::new(name, server, &setup);
    task.edit(&format!("user: {}", address.user), &format!("user: {name}"));
    task.edit(
        &format!("'public.t']\n    topic: {name}"),
        "'public.*']\n    topic: '{database}.{table}'",
    );
    task.edit(
        "target:\n",
        "target:\n  createTopics: {enabled: true, partitions: 2, replicationFactor: 1}\n",
    );
    task.edit("canal_json}", &format!("{}}}\nsnapshot: {snapshot}", Format::CanalJson.document()));
    task
}

fn create(table: &str, rows: u32) -> String {
    format!(
        "CREATE TABLE {table} (id int PRIMARY KEY, note text);
         INSERT INTO {table} SELECT g, 'row ' || g FROM generate_series(1, {rows}) g;"
    )
}

impl SourceFixture {
    fn status(&self) -> Value {
        cluster().task(self.name).unwrap()
    }

    /// Waits until the report of `table` contains all of `fragments`, and returns it.
    fn wait_for_table(&self, table: &str, fragments: &[&str]) -> Value {
        let mut report = Value::Null;
        until(&format!("{table} has {fragments:?}"), || {
            let task = self.status();
            assert_ne!(task["phase"], "Failed", "{task}");
            let mut tables = task["tables"].as_array().into_iter().flatten();
            let found = tables.find(|it| it["name"] == format!("public.{table}"));
            report = found.cloned().unwrap_or_default();
            fragments.iter().all(|fragment| report.to_string().contains(fragment))
        });
        report
    }

    /// Waits until `table` is streaming, and asserts that its topic folds to its rows.
    fn assert_complete(&mut self, table: &str) -> Fold {
        self.wait_for_table(table, &["streaming"]);
        cluster().wait(self.name, "caught-up", TIMEOUT).unwrap();
        let (topic, query) = (format!("{}.{table}", self.name), format!("TABLE {table}"));
        assert_folds_to(Format::CanalJson, &topic, &mut self.client, &query)
    }

    fn open_transaction(&self, statements: &str) -> postgres::Client {
        let mut client = self.address.connect().unwrap();
        let begin = format!("SET application_name = migration; BEGIN; {statements}");
        client.batch_execute(&begin).unwrap();
        client
    }

    fn snapshot(&self, options: &[&str]) {
        cluster().cli_ok(&[&["task", "snapshot", self.name], options].concat()).unwrap();
    }
}

#[test]
#[ignore = "long"]
fn tables_that_join_are_complete_and_those_that_wait_stop_no_other() {
    let schema =
        [create("orders", 3), create("orders_next", 5), create("before", 2), create("part", 2)]
            .concat();
    let mut task = task("joining", postgres(), &schema, "{mode: initial}");
    task.start(&[]);
    task.assert_complete("orders");
    assert_eq!(task.status()["health"], "healthy");

    // The task lists tables every ten seconds, so it finds these together.
    task.sql(&[create("half", 0), create("indexed", 4)].concat());
    let mut writer = task.open_transaction("INSERT INTO half VALUES (1, 'first')");
    let mut index_build = task.open_transaction("CREATE INDEX ON indexed (note)");
    task.sql(&create("migrated", 3));
    task.sql(&format!("RESET ROLE; {} SET ROLE joining", create("orders_backup", 2)));
    task.sql("BEGIN; DROP TABLE orders; ALTER TABLE orders_next RENAME TO orders; COMMIT");
    task.sql("ALTER TABLE before RENAME TO after");
    task.sql(
        "RESET ROLE; CREATE TABLE root (LIKE part INCLUDING ALL) PARTITION BY LIST (id);
         ALTER TABLE root ATTACH PARTITION part DEFAULT; SET ROLE joining",
    );
    task.sql("INSERT INTO orders VALUES (6, 'live'); INSERT INTO migrated VALUES (4, 'live')");

    task.wait_for_table("half", &["waiting", "waits for transaction", "(migration)"]);
    task.wait_for_table("indexed", &["waiting", "ShareLock", "(migration)"]);
    task.wait_for_table("orders_backup", &["waiting", "cannot publish it", "OWNER TO"]);
    for table in ["migrated", "after", "orders", "part"] {
        task.wait_for_table(table, &["streaming"]);
    }
    let status = task.status();
    assert_eq!((&status["health"], &status["caughtUp"]), (&"degraded".into(), &false.into()));
    task.run("pause");
    task.run("resume");

    writer.batch_execute("INSERT INTO half VALUES (2, 'second'); COMMIT").unwrap();
    index_build.batch_execute("COMMIT").unwrap();
    task.sql(
        "RESET ROLE; ALTER TABLE orders_backup OWNER TO joining; ALTER TABLE root OWNER TO joining",
    );
    for table in ["root", "orders_backup", "half", "indexed", "migrated", "after", "orders"] {
        task.assert_complete(table);
    }
    assert_eq!(task.status()["health"], "healthy");

    task.sql(&format!("SET ROLE joining; {}", create("undiscovered", 3)));
    cluster().wait(task.name, "caught-up", TIMEOUT).unwrap();
    let (topic, query) = ("joining.undiscovered", "TABLE undiscovered");
    assert!(task.status()["tables"].to_string().contains("undiscovered"));
    assert_folds_to(Format::CanalJson, topic, &mut task.client, query);
}

#[test]
#[ignore = "long"]
fn without_snapshots_a_joined_table_is_flagged_until_one_is_requested() {
    let mut task = task("requested", postgres(), &create("old", 600), "{rowsPerSecond: 100}");
    task.start(&[]);
    task.sql(&[create("filled", 3), create("empty", 0)].concat());
    task.wait_for_table("filled", &["streaming", "tidewire task snapshot requested --table"]);
    assert_eq!(task.wait_for_table("empty", &["streaming"])["warning"], Value::Null);

    task.snapshot(&["--table", "old"]);
    task.wait_for_table("old", &["snapshotting"]);
    task.snapshot(&["--cancel"]);
    task.wait_for_table("old", &["streaming", "tidewire task snapshot"]);

    task.snapshot(&["--table", "filled", "--wait"]);
    assert_eq!(task.wait_for_table("filled", &["streaming"])["warning"], Value::Null);
    task.run("pause");
    task.run("resume");
    let fold = task.assert_complete("filled");
    assert_eq!(fold.snapshot_records.into_values().collect::<Vec<_>>(), [1, 1, 1]);
}

#[test]
fn filters_apply_to_snapshot_rows_and_an_unreadable_table_waits() {
    let keyless =
        "CREATE TABLE keyless (id int, note text); ALTER TABLE keyless REPLICA IDENTITY FULL;
         INSERT INTO keyless SELECT g, 'x' FROM generate_series(1, 500) g;";
    let policy = "ALTER TABLE guarded ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;";
    let schema = [&create("guarded", 9), policy, keyless].concat();
    let mut task = task("screened", postgres(), &schema, "{mode: initial}");
    task.edit("{table}'", "{table}'\n    where: id > 2\n    rename: {columns: {note: remark}}");
    task.assert_precheck("snapshot", "fail", &["guarded", "BYPASSRLS"]);
    task.start(&["--override", "snapshot"]);
    task.wait_for_table("guarded", &["waiting", "BYPASSRLS"]);
    task.wait_for_table("keyless", &["streaming"]);
    task.sql("RESET ROLE; ALTER ROLE screened BYPASSRLS");
    task.assert_precheck("snapshot", "warn", &["keyless", "has no key"]);
    cluster().wait(task.name, "caught-up", TIMEOUT).unwrap();
    for table in ["guarded", "keyless"] {
        let query = format!("SELECT id, note AS remark FROM {table} WHERE id > 2");
        assert_folds_to(Format::CanalJson, &format!("screened.{table}"), &mut task.client, &query);
    }
}

/// The walsender of PostgreSQL 12 keeps treating the table as unpublished until it reconnects.
#[test]
#[ignore = "long"]
fn table_published_during_a_write_loses_no_later_change_on_postgresql_12() {
    let options = PostgresOptions { version: "12.22.0".to_owned(), ..PostgresOptions::default() };
    let server = Postgres::start(options).unwrap();
    let mut task = task("unfixed", &server, &create("first", 1), "{mode: new_tables}");
    task.start(&["--ignore", "source_version"]);
    task.sql(&create("half", 0));
    let mut writer = task.open_transaction("INSERT INTO half VALUES (1, 'first')");
    task.wait_for_table("half", &["waits for transaction"]);
    writer.batch_execute("INSERT INTO half VALUES (2, 'second'); COMMIT").unwrap();
    task.assert_complete("half");
    task.sql("INSERT INTO half VALUES (3, 'later')");
    assert_eq!(task.assert_complete("half").rows.len(), 3);
}

/// A commit that waits for a synchronous standby is streamed, but other transactions do not see it.
#[test]
#[ignore = "long"]
fn snapshot_waits_for_a_commit_that_was_streamed_before_the_request() {
    let settings = [("synchronous_standby_names", "absent"), ("synchronous_commit", "local")];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let server =
        Postgres::start(PostgresOptions { settings, ..PostgresOptions::default() }).unwrap();
    let mut task = task("invisible", &server, &create("stock", 3), "{mode: initial}");
    task.start(&[]);
    task.assert_complete("stock");

    let update = "SET LOCAL synchronous_commit = on; UPDATE stock SET note = 'new' WHERE id = 1";
    let mut writer = task.open_transaction(update);
    let commit = std::thread::spawn(move || writer.batch_execute("COMMIT"));
    until("the update is delivered", || task.status()["counters"]["update"] == 1);
    assert_eq!(task.texts("SELECT note FROM stock WHERE id = 1"), ["row 1"]);

    task.snapshot(&[]);
    task.wait_for_table("stock", &["waits for transaction", "(migration)"]);
    task.sql(
        "RESET ROLE; SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'",
    );
    commit.join().unwrap().unwrap();
    task.assert_complete("stock");
}
