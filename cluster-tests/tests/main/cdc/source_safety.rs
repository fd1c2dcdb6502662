//! Tasks do not break or block the applications that use their source.

use tidewire_cluster_tests::postgres;
use tidewire_testbed::servers::{Postgres, PostgresOptions};

use crate::source_fixture::SourceFixture;
use crate::source_options::until;
use crate::task_fixture::{TABLE, cluster};

const PUBLISHED: &str = "SELECT tablename::text FROM pg_publication_tables ORDER BY 1";

#[test]
fn unselected_inheritance_children_are_reported_and_not_published() {
    let mut task = SourceFixture::new("inherit-keyless", postgres(), TABLE);
    task.sql("CREATE TABLE child () INHERITS (t); CREATE TABLE grandchild () INHERITS (child)");
    task.start(&[]);
    task.sql("INSERT INTO t VALUES (1); INSERT INTO child VALUES (2); UPDATE t SET note = 'x'");
    assert_eq!(task.texts(PUBLISHED), ["t"]);
    assert_eq!(task.delivered(), ["INSERT t 1", "UPDATE t 1"]);
    task.assert_precheck("child_tables", "warn", &["\"child", "grandchild", "not selected"]);
    task.wait_for_log("\"grandchild\" inherits from");
}

#[test]
fn selected_inheritance_child_is_delivered_with_and_without_its_parent() {
    let mut task = SourceFixture::new("inherit-keyed", postgres(), TABLE);
    task.sql("CREATE TABLE child (PRIMARY KEY (id)) INHERITS (t)");
    task.edit("'public.t'", "public.t, public.child");
    task.start(&[]);
    task.sql("INSERT INTO child VALUES (1); UPDATE t SET note = 'x'");
    assert_eq!(task.delivered(), ["INSERT child 1", "UPDATE child 1"]);

    task.run("pause");
    task.edit("public.t, ", "");
    cluster().cli_ok(&["task", "apply", "-f", &task.file()]).unwrap();
    task.run("resume");
    assert_eq!(task.texts(PUBLISHED), ["child"]);
    task.sql("DELETE FROM t");
    assert_eq!(task.delivered()[2..], ["DELETE child 1"]);
}

#[test]
fn publication_that_was_created_without_only_is_repaired() {
    let mut task = SourceFixture::new("inherit-repair", postgres(), TABLE);
    task.edit("'public.t'", "'public.t*'");
    task.start(&[]);
    task.run("pause");
    // The pattern selects `t_child`, which has no key and must not stay published either.
    for child in ["child", "former", "t_child"] {
        task.sql(&format!("CREATE TABLE {child} () INHERITS (t)"));
    }
    // What release 0.1.0 ran: no ONLY, and the comment in the same transaction.
    let as_released = "SELECT format('ALTER PUBLICATION %1$I SET TABLE t; COMMENT ON PUBLICATION %1$I IS %L', \
         pubname, obj_description(oid, 'pg_publication')) FROM pg_publication WHERE pubupdate";
    let as_released = task.texts(as_released).concat();
    task.sql(&as_released);
    task.sql(
        "ALTER TABLE former NO INHERIT t; INSERT INTO t VALUES (1); INSERT INTO child VALUES (2)",
    );
    assert_eq!(task.texts(PUBLISHED), ["child", "former", "t", "t_child"]);
    assert!(task.client.batch_execute("UPDATE t SET note = 'x'").is_err());

    task.run("resume");
    assert_eq!(task.texts(PUBLISHED), ["t"]);
    task.sql("UPDATE t SET note = 'x'");
    assert_eq!(task.delivered(), ["INSERT t 1", "UPDATE t 1"]);
}

#[test]
fn unlogged_partition_is_reported() {
    let schema = "CREATE TABLE t (id int PRIMARY KEY) PARTITION BY RANGE (id);
         CREATE UNLOGGED TABLE scratch PARTITION OF t DEFAULT";
    let mut task = SourceFixture::new("unlogged-partition", postgres(), schema);
    task.assert_precheck("child_tables", "warn", &["scratch", "unlogged"]);
    task.sql("ALTER TABLE scratch SET LOGGED");
    task.assert_precheck("child_tables", "pass", &[]);
}

#[test]
fn synchronous_standby_wildcard_fails_the_precheck_and_warns_when_overridden() {
    // There is no standby, so commits must not wait for one.
    let settings = [("synchronous_standby_names", "*"), ("synchronous_commit", "local")];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let server =
        Postgres::start(PostgresOptions { settings, ..PostgresOptions::default() }).unwrap();
    let mut task = SourceFixture::new("sync-standby", &server, TABLE);
    task.assert_precheck("synchronous_standby", "fail", &["synchronous_standby_names = '*'"]);

    task.start(&["--override", "synchronous_standby"]);
    task.wait_for_log("can become a synchronous standby");
    let state = "SELECT sync_state FROM pg_stat_replication";
    until("the task is chosen as the synchronous standby", || task.texts(state) == ["sync"]);
}
