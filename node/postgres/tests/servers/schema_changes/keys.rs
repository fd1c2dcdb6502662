//! Record keys of changes that precede DDL.

use tidewire_testbed::servers::postgres::Postgres;

use super::Task::{Lagging, Paused};
use super::{Decoded, FORMATS, Task, decode_after};
use crate::support::{VERSIONS, server};

const FULL: &str =
    "CREATE TABLE t (a int, id int PRIMARY KEY, b int); ALTER TABLE t REPLICA IDENTITY FULL";
const KEYLESS: &str = "CREATE TABLE t (a int, id int, b int); ALTER TABLE t REPLICA IDENTITY FULL";
const COMPOSITE: &str = "CREATE TABLE t (a int, id int, b int, PRIMARY KEY (id, a))";
const INDEX: &str = "CREATE TABLE t (a int NOT NULL UNIQUE, id int NOT NULL UNIQUE, b int); \
     ALTER TABLE t REPLICA IDENTITY USING INDEX t_id_key";
const INSERT: &str = "INSERT INTO t VALUES (1, 2, 3)";
const REPLACE: &str = "DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (b)";
const UNKNOWN: &str = "unknown";

/// The record keys without quotes, on which all formats must agree.
fn keys(decoded: &Decoded) -> String {
    if decoded.warnings.iter().any(|warning| warning.contains("had removed the key")) {
        return UNKNOWN.to_owned();
    }
    let keys = FORMATS.map(|format| {
        let out = decoded.encode(format).expect("encodes");
        let keys: Vec<_> = out.records.iter().map(|it| out.key(it).unwrap_or(b"null")).collect();
        String::from_utf8_lossy(&keys.join(&b' ')).replace('"', "")
    });
    assert!(keys.iter().all(|key| *key == keys[0]), "{keys:?}");
    keys[0].clone()
}

/// The key of a row that was inserted before `actions`, each an action of `ALTER TABLE`.
async fn key_before(server: &Postgres, task: Task, setup: &str, actions: &[&str]) -> String {
    let ddl: String = actions.iter().map(|action| format!("ALTER TABLE t {action};")).collect();
    keys(&decode_after(server, task, setup, &[INSERT, &ddl]).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_has_the_key_it_was_written_with_or_a_warning() {
    let server = server(VERSIONS[0], &[]);
    let indexed = format!("{KEYLESS}; CREATE INDEX ON t (b)");
    let cases: &[(Task, &str, &[&str], &str)] = &[
        (Paused, FULL, &["RENAME id TO k"], "{id:2}"),
        (Paused, FULL, &["RENAME id TO k", "DROP a", "ADD c int"], "{id:2}"),
        (Paused, FULL, &["RENAME id TO k", "RENAME b TO id", "RENAME k TO b"], "{id:2}"),
        (Paused, FULL, &["RENAME id TO k", "ADD id int"], "{id:2}"),
        (Paused, FULL, &["ALTER id TYPE bigint"], "{id:2}"),
        (Paused, FULL, &["CLUSTER ON t_pkey", "RENAME CONSTRAINT t_pkey TO pk"], "{id:2}"),
        (Paused, FULL, &["DROP a", "RENAME id TO k", "RENAME b TO c", "ADD d int"], UNKNOWN),
        (Lagging, FULL, &["DROP a", "RENAME id TO k", "RENAME b TO c", "ADD d int"], "{id:2}"),
        (Paused, FULL, &[REPLACE], UNKNOWN),
        (Lagging, FULL, &[REPLACE], "{id:2}"),
        (Paused, FULL, &["DROP id"], UNKNOWN),
        (Lagging, FULL, &["DROP id"], "{id:2}"),
        (Paused, &indexed, &["DROP a"], "null"),
        (Lagging, &indexed, &["DROP a"], "null"),
        (Lagging, &indexed, &["DROP b"], "null"),
        (Paused, KEYLESS, &["DROP a"], "null"),
        (Lagging, KEYLESS, &["ADD PRIMARY KEY (id)"], "null"),
        (Paused, COMPOSITE, &["RENAME id TO k"], "{id:2,a:1}"),
        (Paused, COMPOSITE, &[REPLACE], UNKNOWN),
        (Lagging, COMPOSITE, &[REPLACE], "{id:2,a:1}"),
        (Paused, INDEX, &["REPLICA IDENTITY USING INDEX t_a_key"], "{id:2}"),
    ];
    for (task, setup, actions, expected) in cases {
        let key = key_before(&server, *task, setup, actions).await;
        assert_eq!(key, *expected, "{task:?}: {setup}; {actions:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_key_applies_from_its_creation_and_is_reported() {
    let server = server("18.0.0", &[]);
    let statements =
        [INSERT, &format!("ALTER TABLE t {REPLACE}"), "INSERT INTO t VALUES (4, 5, 6)"];
    let decoded = decode_after(&server, Lagging, FULL, &statements).await;
    assert_eq!(keys(&decoded), "{id:2} {b:6}");
    let [warning] = decoded.warnings.as_slice() else { panic!("{:?}", decoded.warnings) };
    assert!(warning.contains("changes from (id) to (b)"), "{warning}");

    let rebuilt = [INSERT, "REINDEX TABLE CONCURRENTLY t", "VACUUM FULL t"];
    let decoded = decode_after(&server, Paused, FULL, &rebuilt).await;
    assert_eq!((keys(&decoded).as_str(), decoded.warnings.len()), ("{id:2}", 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn polardb_rowid_is_the_key_only_as_the_primary_key() {
    let server = server(VERSIONS[0], &[]);
    let table = "CREATE TABLE t (polar_sys_rowid_attr int NOT NULL CONSTRAINT a UNIQUE, id int NOT NULL, b int)";
    for (action, expected) in [
        ("REPLICA IDENTITY FULL", "null"),
        ("REPLICA IDENTITY USING INDEX a", "null"),
        ("REPLICA IDENTITY FULL, ADD UNIQUE (id)", "{id:2}"),
        ("ADD PRIMARY KEY (polar_sys_rowid_attr)", "{polar_sys_rowid_attr:1}"),
    ] {
        let setup = format!("{table}; ALTER TABLE t {action}");
        assert_eq!(key_before(&server, Paused, &setup, &[]).await, expected, "{action}");
    }
}
