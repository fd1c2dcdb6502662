//! A password stored as a coordinator secret can be set, used and rotated while a task runs, and
//! never reaches the data directory in plain text.

use std::fs;
use std::path::{Path, PathBuf};

use tidewire_cluster_tests::prelude::*;

/// Sets the secret `shop`, and returns its revision.
fn set(cluster: &TestCluster, password: &str) -> Value {
    let file = cluster.file(format!("{password}\n"));
    cluster.query(&format!("secret set shop --file {file}"))["revision"].take()
}

/// Returns the files at or below `path` that contain `text`.
fn files_containing(path: &Path, text: &str) -> Vec<PathBuf> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flat_map(|entry| files_containing(&entry.unwrap().path(), text)).collect();
    }
    let contains = String::from_utf8_lossy(&fs::read(path).unwrap()).contains(text);
    Vec::from_iter(contains.then(|| path.to_owned()))
}

#[test(guarantee = "A stored secret is never on disk in plain text")]
fn stored_secret_rotates_while_task_runs() {
    let cluster = TestCluster::start(1, 1);
    let login = "source.user: secretive\nsource.password: {secret: shop}";
    let mut task = CdcTask::named("secrecy").cluster(cluster.clone()).with(login).create();
    task.sql(
        "CREATE ROLE secretive LOGIN REPLICATION PASSWORD 'hunter-one';
         ALTER TABLE t OWNER TO secretive; GRANT CREATE ON DATABASE secrecy TO secretive",
    );
    let apply = format!("task apply -f {}", cluster.file(&task.document));
    cluster.exits(&apply, 3, &["tidewire secret set shop"]);

    assert_eq!(set(&cluster, "hunter-one"), 1);
    task.launch("");
    task.insert(1..=10);
    task.catch_up();
    task.sql("ALTER ROLE secretive PASSWORD 'hunter-two'");
    task.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'secretive'");
    task.insert(11..=20);
    task.wait_for_error("Retrying", &["SourceLogin"]);
    assert_eq!(set(&cluster, "hunter-two"), 2);
    assert_eq!(task.verify_inserts(), 20);
    assert_eq!(task.status()["revision"], 1, "the task revision must not change");

    let data = cluster.folder().join("data");
    assert!(!files_containing(&data, "secretive").is_empty(), "the Raft log has the document");
    let leaks = files_containing(&data, "hunter-");
    assert!(leaks.is_empty(), "a password is in {leaks:?}");
    let listed = &cluster.query("secret list")[0];
    assert_eq!([&listed["name"], &listed["tasks"][0]], ["shop", "secrecy"]);
    cluster.exits("secret delete shop", 4, &["in use by tasks secrecy"]);
    task.run("delete");
    cluster.run("secret delete shop");
}
