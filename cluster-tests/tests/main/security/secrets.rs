//! A password stored as a coordinator secret can be set, used and rotated while a task runs, and
//! never reaches the data directory in plain text.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use tidewire_cluster_tests::{TASK, kafka, postgres};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::reader::Reader;

const NAME: &str = "secrecy";
const TIMEOUT: Duration = Duration::from_secs(40);

fn set(cluster: &Cluster, password: &str) -> u64 {
    let file = cluster.folder().join("password");
    fs::write(&file, format!("{password}\n")).unwrap();
    let secret =
        cluster.json(&["secret", "set", "shop", "--file", file.to_str().unwrap()]).unwrap();
    secret["revision"].as_u64().unwrap()
}

/// Returns the files under `folder` that contain `text`.
fn files_containing(folder: &Path, text: &str) -> Vec<String> {
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let found = entries.flat_map(|path| {
        if path.is_dir() {
            return files_containing(&path, text);
        }
        let bytes = fs::read(&path).unwrap();
        let holds = bytes.windows(text.len()).any(|window| window == text.as_bytes());
        holds.then(|| path.display().to_string()).into_iter().collect()
    });
    found.collect()
}

#[test]
fn stored_secret_rotates_while_task_runs() {
    let address = postgres().create_database(NAME).unwrap();
    let mut client = address.connect().unwrap();
    client
        .batch_execute(&format!(
            "CREATE TABLE t (id int PRIMARY KEY, note text); \
             CREATE ROLE secretive LOGIN REPLICATION PASSWORD 'hunter-one'; \
             ALTER TABLE t OWNER TO secretive; GRANT CREATE ON DATABASE {NAME} TO secretive"
        ))
        .unwrap();
    kafka().create_topic(NAME, 1, &[]).unwrap();
    let cluster = Cluster::start(ClusterOptions { nodes: 1, ..ClusterOptions::default() }).unwrap();
    let task = format!(
        "apiVersion: tidewire/v1\nkind: postgres_to_kafka\nname: {TASK}\n\
         source: {{hosts: [\"{}:{}\"], database: {NAME}, user: secretive, password: {{secret: shop}}}}\n\
         target: {{brokers: [\"{}\"]}}\nformat: {{type: shareplex_json}}\n\
         objects: [{{tables: [public.t], topic: {NAME}}}]\n",
        address.host,
        address.port,
        kafka().bootstrap()
    );
    let file = cluster.document("early", &task).unwrap();
    let refused = cluster.cli(&["task", "apply", "-f", file.to_str().unwrap()]).unwrap();
    assert_eq!(refused.code, 3, "{}", refused.stderr);
    assert!(refused.stderr.contains("tidewire secret set shop"), "{}", refused.stderr);

    assert_eq!(set(&cluster, "hunter-one"), 1);
    cluster.apply_and_start(&task).unwrap();
    client.batch_execute("INSERT INTO t SELECT i, 'a' FROM generate_series(1, 10) i").unwrap();
    cluster.wait(TASK, "caught-up", TIMEOUT).unwrap();
    client
        .batch_execute(
            "ALTER ROLE secretive PASSWORD 'hunter-two'; \
             SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'secretive'; \
             INSERT INTO t SELECT i, 'b' FROM generate_series(11, 20) i",
        )
        .unwrap();
    cluster.wait(TASK, "Retrying", TIMEOUT).unwrap();
    assert_eq!(set(&cluster, "hunter-two"), 2);
    cluster.wait(TASK, "caught-up", TIMEOUT).unwrap();
    assert_eq!(cluster.task(TASK).unwrap()["revision"], 1, "the task revision must not change");
    let records = Reader::all(kafka(), &[NAME]).unwrap();
    let keys: BTreeSet<_> = records.iter().map(|record| record.key.clone()).collect();
    assert_eq!((records.len(), keys.len()), (20, 20), "no loss or duplicates");

    let data = cluster.folder().join("data");
    assert_ne!(
        files_containing(&data, "secretive"),
        [""; 0],
        "the Raft log must contain the task document"
    );
    assert_eq!(files_containing(&data, "hunter-"), [""; 0], "no file may contain a password");
    let listed = cluster.json(&["secret", "list"]).unwrap();
    assert_eq!((&listed[0]["name"], &listed[0]["tasks"][0]), (&"shop".into(), &TASK.into()));
    let refused = cluster.cli(&["secret", "delete", "shop"]).unwrap();
    assert_eq!(refused.code, 4, "{}", refused.stderr);
    assert!(refused.stderr.contains(&format!("in use by tasks {TASK}")), "{}", refused.stderr);
    cluster.cli_ok(&["task", "delete", TASK]).unwrap();
    cluster.cli_ok(&["secret", "delete", "shop"]).unwrap();
}
