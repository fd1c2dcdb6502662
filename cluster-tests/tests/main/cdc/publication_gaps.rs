//! Publication changes that were made and reverted while the task was not running. At its next
//! start, on any node, the task must report the gap and fail until the user resumes it. The task's
//! own publication changes must not be reported as gaps.

use tidewire_cluster_tests::{kafka, postgres};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::task::TaskDocument;

use crate::copy_options::until;
use crate::task_fixture::{TABLE, TIMEOUT, Task, cluster};

/// Returns the delivered row IDs in order.
fn ids(task: &Task) -> Vec<String> {
    task.delivered().into_iter().map(|(_, id)| id).collect()
}

/// Pauses the task and inserts the row `lost` between the statements `off` and `on`, so that the
/// row is not published.
fn create_gap(task: &mut Task, off: &str, lost: i32, on: &str) {
    task.pause();
    task.sql(off);
    task.insert(lost..=lost);
    task.sql(on);
}

fn check_table_removed_and_readded(name: &'static str, delivery: &str) {
    let with_delivery = |yaml: String| yaml.replace("delivery: exactly_once", delivery);
    let mut task = Task::with(name, postgres(), TABLE, with_delivery);
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
    let publication = task.slot.clone();
    let off = format!("ALTER PUBLICATION {publication} DROP TABLE t");
    let on = format!("ALTER PUBLICATION {publication} ADD TABLE t");
    create_gap(&mut task, &off, 4, &on);
    let remedy = format!("tidewire task resume {name}");
    let report = "table public.t was taken out and put back by transaction";
    task.assert_resume_fails(&[&publication, report, "not published between 0/", &remedy]);
    // A second gap before the user resumes must be reported separately.
    task.sql(&format!("{off}; {on}"));
    task.assert_resume_fails(&[report]);
    task.resume();
    task.insert(5..=5);
    assert_eq!(ids(&task), ["1", "2", "3", "5"], "resuming accepts the gap");

    task.pause();
    task.resume();
    let filtered = format!("ALTER PUBLICATION {publication} SET TABLE t WHERE (id > 100)");
    create_gap(&mut task, &filtered, 6, &format!("ALTER PUBLICATION {publication} SET TABLE t"));
    task.assert_resume_fails(&[&publication, report, &remedy]);
    task.resume();
    let columns = format!("ALTER PUBLICATION {publication} SET TABLE t (id)");
    create_gap(&mut task, &columns, 7, &format!("ALTER PUBLICATION {publication} SET TABLE t"));
    task.assert_resume_fails(&[&publication, report, &remedy]);
    task.resume();
    task.insert(8..=8);
    assert!(ids(&task).ends_with(&["8".to_owned()]));
}

#[test]
fn gap_while_paused_fails_task() {
    check_table_removed_and_readded("gap-paused", "delivery: exactly_once");
}

#[test]
fn gap_while_paused_fails_at_least_once_task() {
    check_table_removed_and_readded("gap-leased", "delivery: at_least_once");
}

#[test]
fn rewind_does_not_hide_a_gap() {
    let mut task = Task::start("gap-rewound", postgres());
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
    task.pause();
    let publication = task.slot.clone();
    task.sql(&format!("ALTER PUBLICATION {publication} DROP TABLE t"));
    task.insert(4..=4);
    task.assert_resume_fails(&[&publication, "no longer publishes public.t"]);
    let rewind = |to: &[&str]| {
        cluster().cli(&[&["task", "rewind", task.name, "--to"], to].concat()).unwrap()
    };
    let failed = rewind(&["FF/0", "--yes"]);
    assert_eq!(failed.code, 4, "{}", failed.stderr);
    // The rejected rewind has already added the table back to the publication.
    let gap = "table public.t was taken out and put back by transaction";
    task.assert_resume_fails(&[&publication, gap]);
    for (options, code) in [(&["slot"][..], 2), (&["slot", "--yes"], 0)] {
        let report = rewind(options);
        assert_eq!(report.code, code, "{}", report.stderr);
        assert!(
            report.stderr.contains(gap)
                && report.stderr.contains("in the meantime will not be delivered"),
            "{}",
            report.stderr
        );
    }
    task.resume();
    task.insert(5..=5);
    let ids = ids(&task);
    assert!(ids.ends_with(&["5".to_owned()]) && !ids.contains(&"4".to_owned()), "{ids:?}");
}

#[test]
fn reverted_change_to_existing_publication_fails_task() {
    let use_existing = |yaml: String| {
        yaml.replace("target:\n", "  publication: {mode: existing, name: theirs}\ntarget:\n")
    };
    let tables = format!(
        "{TABLE}; CREATE TABLE other (id int PRIMARY KEY); \
         CREATE PUBLICATION theirs FOR TABLE t, other WITH (publish_via_partition_root = true)"
    );
    let mut task = Task::with("gap-theirs", postgres(), &tables, use_existing);
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
    // Changes to tables that the task does not replicate are ignored.
    let unrelated =
        "ALTER PUBLICATION theirs DROP TABLE other; ALTER PUBLICATION theirs ADD TABLE other";
    task.pause();
    task.sql(unrelated);
    task.resume();
    let off = "ALTER PUBLICATION theirs SET (publish = 'update')";
    let on = "ALTER PUBLICATION theirs SET (publish = 'insert, update, delete')";
    create_gap(&mut task, off, 4, on);
    let altered = "was altered, if only for a moment, by transaction";
    task.assert_resume_fails(&["publication theirs", altered, "tidewire task resume gap-theirs"]);
    task.resume();
    task.insert(5..=5);
    assert_eq!(ids(&task), ["1", "2", "3", "5"]);
    task.pause();
    task.sql("DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY, note text)");
    task.insert(6..=6);
    task.sql("ALTER PUBLICATION theirs ADD TABLE t");
    task.assert_resume_fails(&["table public.t was dropped and made again by transaction"]);

    let schema = format!(
        "{TABLE}; CREATE PUBLICATION theirs FOR TABLES IN SCHEMA public \
         WITH (publish_via_partition_root = true)"
    );
    let mut task = Task::with("gap-schema", postgres(), &schema, use_existing);
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
    let off = "ALTER PUBLICATION theirs DROP TABLES IN SCHEMA public";
    let on = "ALTER PUBLICATION theirs ADD TABLES IN SCHEMA public";
    create_gap(&mut task, off, 4, on);
    task.assert_resume_fails(&["schema public was taken out and put back by transaction"]);
    task.resume();
    task.insert(5..=5);
    assert_eq!(ids(&task), ["1", "2", "3", "5"]);
}

#[test]
fn own_publication_changes_are_not_gaps() {
    let mut task = Task::start("gap-ours", postgres());
    task.insert(1..=2);
    assert_eq!(task.verify_inserts(), 2);
    task.sql("CREATE TABLE public.more (id int PRIMARY KEY, note text)");
    let bootstrap = kafka().bootstrap();
    let apply = |objects: &[(&str, &str)], last_entry_options: &str| {
        let document = TaskDocument {
            name: task.name,
            postgres: &task.address,
            bootstrap: &bootstrap,
            objects,
            format: "dts_avro",
            partition: "by_primary_key",
        };
        let file = cluster().document("gap-ours", &(document.yaml() + last_entry_options)).unwrap();
        let apply = ["task", "apply", "-f", file.to_str().unwrap(), "--timeout", "60s"];
        cluster().cli_ok(&apply).unwrap();
    };
    let one = [("public.t", task.name)];
    let both = [("public.t", task.name), ("public.more", task.name)];
    // Each update is applied at the next start. No rows are written in between, so nothing else
    // updates the position record.
    let changes: [(&[_], &str); 5] = [
        (&both, ""),
        (&both, "    where: \"id > 0\"\n"),
        (&one, "    operations: [insert, update, delete, truncate]\n"),
        (&one, "    operations: [insert]\n"),
        (&both, ""),
    ];
    for (objects, last_entry_options) in changes {
        task.pause();
        apply(objects, last_entry_options);
        task.resume();
    }
    task.pause();
    // Freezing or rewriting the catalogs preserves the transaction IDs used to detect gaps.
    task.sql("VACUUM FREEZE pg_publication_rel");
    task.sql("VACUUM (FREEZE, FULL) pg_publication");
    task.sql("VACUUM (FREEZE, FULL) pg_publication_rel");
    task.sql("VACUUM (FREEZE, FULL) pg_description");
    task.resume();
    task.insert(3..=3);
    task.sql("INSERT INTO more VALUES (4, 'x')");
    assert_eq!(ids(&task), ["1", "2", "3", "4"]);
}

#[test]
fn gap_during_node_outage_is_detected_and_clean_restart_passes() {
    let name = "gap-killed";
    let address = postgres().create_database(name).unwrap();
    let mut client = address.connect().unwrap();
    client.batch_execute(TABLE).unwrap();
    kafka().create_topic(name, 1, &[]).unwrap();
    let document = TaskDocument {
        name,
        postgres: &address,
        bootstrap: &kafka().bootstrap(),
        objects: &[("public.t", name)],
        format: "dts_avro",
        partition: "by_primary_key",
    };
    let one = ClusterOptions { coordinators: 1, nodes: 1, ..ClusterOptions::default() };
    let mut cluster = Cluster::start(one).unwrap();
    cluster.apply_and_start(&document.yaml()).unwrap();
    let id = cluster.task(name).unwrap()["id"].as_str().unwrap().to_owned();
    let kill = |cluster: &Cluster, name: &str| {
        process::signal(cluster.member(name).unwrap().pid, Signal::KILL).unwrap();
    };
    let (node, leader) = (cluster.nodes()[0].name.clone(), cluster.coordinators()[0].name.clone());

    client.batch_execute("INSERT INTO t VALUES (1, 'x')").unwrap();
    cluster.wait(name, "caught-up", TIMEOUT).unwrap();
    kill(&cluster, &node);
    kill(&cluster, &leader);
    cluster.restart(&leader).unwrap();
    until("the coordinator leads again", || cluster.leader().is_ok());
    cluster.restart(&node).unwrap();
    client.batch_execute("INSERT INTO t VALUES (2, 'x')").unwrap();
    cluster.wait(name, "caught-up", TIMEOUT).unwrap();

    kill(&cluster, &node);
    for statement in [
        format!("ALTER PUBLICATION tidewire_{id} DROP TABLE t"),
        "INSERT INTO t VALUES (3, 'x')".to_owned(),
        format!("ALTER PUBLICATION tidewire_{id} ADD TABLE t"),
    ] {
        client.batch_execute(&statement).unwrap();
    }
    cluster.restart(&node).unwrap();
    cluster.wait(name, "Failed", TIMEOUT).unwrap();
    let error = cluster.task(name).unwrap()["error"].to_string();
    assert!(error.contains("table public.t was taken out and put back by transaction"), "{error}");
    cluster.cli_ok(&["task", "resume", name, "--wait", "--timeout", "60s"]).unwrap();
    // The user's acceptance of the gap survives a node crash.
    kill(&cluster, &node);
    cluster.restart(&node).unwrap();
    client.batch_execute("INSERT INTO t VALUES (4, 'x')").unwrap();
    cluster.wait(name, "caught-up", TIMEOUT).unwrap();
}
