//! Replica identities that change or disappear while a task runs. The application's UPDATE and
//! DELETE statements must keep working, and the task must report the problem.

use std::time::{Duration, Instant};

use tidewire_cluster_tests::{TASK, kafka, postgres};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::fault_points::FaultPoints;
use tidewire_testbed::oracle::Operation;
use tidewire_testbed::task::TaskDocument;

use crate::task_fixture::{TABLE, TIMEOUT, Task, cluster};

/// Retries a statement until it succeeds, as an application would.
fn execute_with_retry(task: &mut Task, statement: &str) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while let Err(error) = task.client.batch_execute(statement) {
        assert!(Instant::now() < deadline, "`{statement}` still fails: {error:?}");
        std::thread::sleep(Duration::from_millis(300));
    }
}

/// Waits until the task's log contains all of `fragments`.
fn wait_for_log(name: &str, fragments: &[&str]) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let log = cluster().cli_ok(&["task", "logs", name]).unwrap();
        if fragments.iter().all(|fragment| log.contains(fragment)) {
            return;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {fragments:?} in {log}");
        std::thread::sleep(Duration::from_millis(300));
    }
}

/// Appends lines to the last `objects` entry.
fn with_lines(yaml: String, lines: &str) -> String {
    yaml.trim_end().to_owned() + "\n" + lines
}

#[test]
fn new_partition_without_identity_full_is_replicated() {
    let create = "CREATE TABLE public.t (id int PRIMARY KEY, note text, n int NOT NULL DEFAULT 7) \
         PARTITION BY RANGE (id); ALTER TABLE t REPLICA IDENTITY FULL; \
         CREATE TABLE p1 PARTITION OF t FOR VALUES FROM (0) TO (10); \
         ALTER TABLE p1 REPLICA IDENTITY FULL";
    let mut task = Task::with("later-partition", postgres(), create, |yaml| yaml);
    task.sql("CREATE TABLE p2 PARTITION OF t FOR VALUES FROM (10) TO (20)");
    task.sql("INSERT INTO t VALUES (1, 'x'), (11, 'x')");
    task.sql("UPDATE t SET note = 'y' WHERE id = 1");
    task.sql("UPDATE t SET note = 'y' WHERE id = 11");
    task.sql("UPDATE t SET id = 12 WHERE id = 11");
    task.sql("DELETE FROM t WHERE id = 12");
    use Operation::{Delete, Insert, Update};
    let expected = [
        (Insert, "1"),
        (Insert, "11"),
        (Update, "1"),
        (Update, "11"),
        (Delete, "11"),
        (Insert, "12"),
        (Delete, "12"),
    ];
    let expected: Vec<_> = expected.map(|(operation, id)| (operation, id.to_owned())).into();
    assert_eq!(task.delivered(), expected);
    wait_for_log(
        task.name,
        &["partition public.p2", "ALTER TABLE \"public\".\"p2\" REPLICA IDENTITY FULL"],
    );
}

#[test]
#[ignore = "long"]
fn publication_filters_adapt_to_replica_identity() {
    let columns = |yaml| with_lines(yaml, "    columns: {include: [id, note]}\n");
    let mut task = Task::with("listed", postgres(), TABLE, columns);
    task.insert(1..=1);
    task.sql("ALTER TABLE t REPLICA IDENTITY FULL");
    execute_with_retry(&mut task, "UPDATE t SET note = 'y' WHERE id = 1");
    wait_for_log(task.name, &["the row filter or column list of table public.t"]);
    cluster().wait(task.name, "Synchronizing", TIMEOUT).unwrap();
    let expected = [(Operation::Insert, "1".to_owned()), (Operation::Update, "1".to_owned())];
    assert_eq!(task.delivered(), expected);

    let create = format!("{TABLE}; ALTER TABLE t REPLICA IDENTITY FULL");
    let mut plain = String::new();
    let mut task = Task::with("filtered", postgres(), &create, |yaml| {
        plain.clone_from(&yaml);
        with_lines(yaml, "    where: \"note <> 'hidden'\"\n")
    });
    task.insert(1..=2);
    task.sql("INSERT INTO t VALUES (3, 'hidden')");
    let inserts = [(Operation::Insert, "1".to_owned()), (Operation::Insert, "2".to_owned())];
    assert_eq!(task.delivered(), inserts);
    task.sql("ALTER TABLE t REPLICA IDENTITY DEFAULT");
    execute_with_retry(&mut task, "UPDATE t SET note = 'y' WHERE id = 1");
    task.wait_for_error(
        "Failed",
        &["SourceState", "`where` condition needs column note", "REPLICA IDENTITY FULL"],
    );
    // Resumed without a repair, the task runs until it needs the missing old value, then reports
    // the remaining remedy.
    task.resume_without_waiting();
    task.wait_for_error("Failed", &["old value of column note", "remove the table's `where`"]);
    let file = cluster().document("filtered-plain", &plain).unwrap();
    cluster().cli_ok(&["task", "apply", "-f", file.to_str().unwrap()]).unwrap();
    task.resume();
    let updated = [&inserts[..], &[(Operation::Update, "1".to_owned())]].concat();
    assert_eq!(task.delivered(), updated);
}

#[test]
fn table_that_loses_its_key_after_precheck_is_not_published() {
    let address = postgres().create_database("waited").unwrap();
    let mut client = address.connect().unwrap();
    client.batch_execute(TABLE).unwrap();
    kafka().create_topic("waited", 1, &[]).unwrap();
    let points = FaultPoints::new().unwrap();
    let env = vec![points.variable()];
    let options = ClusterOptions { coordinators: 1, nodes: 1, env, ..ClusterOptions::default() };
    let cluster = Cluster::start(options).unwrap();
    let document = TaskDocument {
        name: TASK,
        postgres: &address,
        bootstrap: &kafka().bootstrap(),
        objects: &[("public.t", "waited")],
        format: "dts_avro",
        partition: "by_primary_key",
    };
    points.arm("before_init_producer").unwrap();
    let file = cluster.document("waited", &document.yaml()).unwrap();
    cluster.cli_ok(&["task", "apply", "-f", file.to_str().unwrap(), "--start"]).unwrap();
    points.wait_hit("before_init_producer", TIMEOUT).unwrap();
    client
        .batch_execute("ALTER TABLE t DROP CONSTRAINT t_pkey; INSERT INTO t VALUES (1, 'x')")
        .unwrap();
    points.release("before_init_producer").unwrap();
    let deadline = Instant::now() + TIMEOUT;
    let error = loop {
        let task = cluster.task(TASK).unwrap();
        if task["phase"] == "Failed" {
            break task["error"].to_string();
        }
        assert_ne!(
            task["phase"], "Synchronizing",
            "the task published a table without a replica identity"
        );
        assert!(Instant::now() < deadline, "{task}");
        std::thread::sleep(Duration::from_millis(200));
    };
    assert!(error.contains("public.t") && error.contains("no usable replica identity"), "{error}");
    client
        .batch_execute("UPDATE t SET note = 'y'")
        .expect("the application can still update the table");
    client.batch_execute("ALTER TABLE t ADD PRIMARY KEY (id)").unwrap();
    cluster.cli_ok(&["task", "resume", TASK, "--wait", "--timeout", "30s"]).unwrap();
}
