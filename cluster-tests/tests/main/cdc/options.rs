//! End-to-end tests of CDC task options that no other test covers, such as partitioning, rate
//! limits and retry windows.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use postgres::Client;
use tidewire_cluster_tests::{kafka, postgres};
use tidewire_testbed::servers::postgres::PostgresAddress;

use crate::source_options::{document, json, records, start, until};
use crate::task_fixture::{TABLE, TIMEOUT, Task, cluster};

/// A record's operation and row ID.
type Change = (&'static str, u32);

/// The records that [`change`] produces when key changes are not split.
const CHANGES: [Change; 12] = [
    ("INSERT", 1),
    ("INSERT", 2),
    ("INSERT", 3),
    ("INSERT", 4),
    ("INSERT", 5),
    ("INSERT", 6),
    ("INSERT", 7),
    ("INSERT", 8),
    ("UPDATE", 2),
    ("UPDATE", 1),
    ("UPDATE", 101),
    ("DELETE", 3),
];

/// Writes the test changes, one transaction per statement.
fn change(client: &mut Client) {
    for statement in [
        "INSERT INTO t VALUES (1, 'ada'), (2, 'böb'), (3, 'cy'), (4, 'ada'), (5, 'böb'), (6, 'cy'), \
         (7, 'ada'), (8, NULL)",
        "UPDATE t SET note = 'seen' WHERE id = 2",
        "UPDATE t SET customer = 'cy' WHERE id = 1",
        "UPDATE t SET id = 101 WHERE id = 4",
        "DELETE FROM t WHERE id = 3",
    ] {
        client.batch_execute(statement).unwrap();
    }
}

/// A partitioning test case: the topic, a substitution in the default document, and the records
/// expected in each of the five partitions.
struct Policy {
    topic: &'static str,
    replaced: Option<(&'static str, &'static str)>,
    records: [Vec<Change>; 5],
}

/// The expected partitions were computed with Java's `String.hashCode` and Kafka's `Utils.murmur2`.
fn policies() -> Vec<Policy> {
    let none = Vec::new;
    let (ins, upd, del) = (|id| ("INSERT", id), |id| ("UPDATE", id), |id| ("DELETE", id));
    let by_key = |from: Vec<Change>, to: Change| {
        [
            vec![ins(2), ins(7), upd(2)],
            vec![ins(3), ins(8), to, del(3)],
            [vec![ins(4)], from].concat(),
            vec![ins(5)],
            vec![ins(1), ins(6), upd(1)],
        ]
    };
    let policy = |topic, replaced, records| Policy { topic, replaced, records };
    vec![
        policy(
            "keys-zero",
            Some(("by_primary_key", "all_to_partition_0")),
            [CHANGES.to_vec(), none(), none(), none(), none()],
        ),
        // The partition is the hash of `keys.public.t`, modulo 5.
        policy(
            "keys-table",
            Some(("by_primary_key", "by_table")),
            [none(), none(), none(), none(), CHANGES.to_vec()],
        ),
        policy("keys-split", None, by_key(vec![del(4)], ins(101))),
        policy(
            "keys-kept",
            Some(("by_primary_key", "by_primary_key\nkeyChange: keep")),
            by_key(none(), upd(101)),
        ),
        policy(
            "keys-column",
            Some(("topic: keys-column", "topic: keys-column\n    partitionBy: [customer]")),
            [
                vec![ins(3), ins(6), ins(8), ins(1), del(3)],
                none(),
                vec![ins(2), ins(5), upd(2)],
                none(),
                vec![ins(1), ins(4), ins(7), del(1), upd(101)],
            ],
        ),
        policy(
            "keys-record",
            Some(("by_primary_key", "by_record_key")),
            [
                none(),
                vec![ins(1), ins(4), ins(5), ins(7), upd(1), del(4)],
                vec![ins(6)],
                vec![ins(2), ins(8), upd(2)],
                vec![ins(3), ins(101), del(3)],
            ],
        ),
    ]
}

/// Returns a topic's records, grouped by partition.
fn records_by_partition(topic: &str) -> BTreeMap<u32, Vec<(String, u32)>> {
    let mut partitions = BTreeMap::<u32, Vec<_>>::new();
    for record in records(topic) {
        let value = json(&record);
        let id = value["data"][0]["id"].as_str().unwrap().parse().unwrap();
        let kind = value["type"].as_str().unwrap().to_owned();
        partitions.entry(record.partition).or_default().push((kind, id));
    }
    partitions
}

fn check_partitioning() {
    let address = postgres().create_database("keys").unwrap();
    let mut client = address.connect().unwrap();
    let table = "CREATE TABLE t (id int PRIMARY KEY, customer text, note text); \
                 ALTER TABLE t REPLICA IDENTITY FULL";
    client.batch_execute(table).unwrap();
    let policies = policies();
    for Policy { topic, replaced, .. } in &policies {
        kafka().create_topic(topic, 5, &[]).unwrap();
        let mut yaml = document(&address, topic, "");
        if let Some((from, to)) = replaced {
            assert_eq!(yaml.matches(from).count(), 1, "{from} in {yaml}");
            yaml = yaml.replace(from, to);
        }
        start(topic, &yaml, &[]);
    }
    change(&mut client);
    for Policy { topic, records, .. } in policies {
        cluster().wait(topic, "caught-up", TIMEOUT).unwrap();
        let mut partitions = records_by_partition(topic);
        for (partition, expected) in (0..).zip(records) {
            let actual = partitions.remove(&partition).unwrap_or_default();
            let actual: Vec<_> = actual.iter().map(|(kind, id)| (kind.as_str(), *id)).collect();
            assert_eq!(actual, expected, "{topic}, partition {partition}");
        }
        cluster().cli_ok(&["task", "delete", topic]).unwrap();
    }
}

/// Checks that a backlog drains no faster than `bytesPerSecond`, and promptly once the limit is
/// removed.
fn check_rate_limit() {
    const BYTES: usize = 20 << 10;
    let limits = format!("limits: {{bytesPerSecond: {}KiB}}\n", BYTES >> 10);
    let mut unlimited_yaml = String::new();
    let mut task = Task::with("held-back", postgres(), TABLE, |yaml| {
        unlimited_yaml.clone_from(&yaml);
        yaml + &limits
    });
    let rows = "INSERT INTO t SELECT g, repeat('x', 1000) FROM generate_series(1, 1000) g";
    let started = Instant::now();
    task.sql(rows);
    let mut arrived = 0;
    until("rows have been arriving for six seconds", || {
        arrived = task.read().len();
        let seconds = started.elapsed().as_secs_f64();
        // Allow a one-second burst plus one batch in flight.
        let max_rows = (BYTES as f64) * (seconds + 2.0) / 1_000.0;
        assert!((arrived as f64) < max_rows, "{arrived} rows in {seconds} s");
        seconds > 6.0 && arrived > 50
    });
    assert!(arrived < 900, "{arrived} of 1000 rows arrived: the rate limit had no effect");
    let file = cluster().document("held-back", &unlimited_yaml).unwrap();
    let apply = ["task", "apply", "-f", file.to_str().unwrap(), "--timeout", "60s"];
    cluster().cli_ok(&apply).unwrap();
    // At the old rate, these rows would take several times the catch-up timeout.
    task.sql("INSERT INTO t SELECT g, repeat('x', 1000) FROM generate_series(1001, 6000) g");
    assert_eq!(task.verify_inserts(), 6_000);
}

/// Starts a task and sets its role's connection limit to 0. The resulting error falls under
/// `retry.other`, not `retry.connection`.
fn start_over_connection_limit() -> Task {
    let create = format!(
        "CREATE ROLE crowded LOGIN REPLICATION PASSWORD 'one'; {TABLE}; \
         ALTER TABLE t OWNER TO crowded; GRANT CREATE ON DATABASE crowded TO crowded"
    );
    let mut task = Task::with("crowded", postgres(), &create, |yaml| {
        let yaml = yaml.replace("user: postgres", "user: crowded");
        yaml.replace("{value: tidewire}", "{value: one}") + "retry: {connection: 10m, other: 1m}\n"
    });
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
    task.sql("ALTER ROLE crowded CONNECTION LIMIT 0");
    task.insert(4..=5);
    task.kill_walsender();
    task.wait_for_error("Retrying", &["SourceBusy", "53300"]);
    task
}

/// Checks that the task fails when its retry window expires, not earlier, and can then be resumed.
fn check_retry_window_expiry(mut task: Task) {
    let status = cluster().task("crowded").unwrap();
    let retry = status.pointer("/shards/0/retry").unwrap();
    let at = |name: &str| -> Timestamp { retry[name].as_str().unwrap().parse().unwrap() };
    let (since, window_end) = (at("since"), at("until"));
    // The preceding connection error had a separate retry window.
    assert!((60..75).contains(&window_end.duration_since(since).as_secs()), "{retry}");
    while cluster().task("crowded").unwrap()["phase"] == "Retrying" {
        thread::sleep(Duration::from_millis(200));
        assert!(
            Timestamp::now().duration_since(window_end).as_secs() < 30,
            "the task is still retrying after its window expired"
        );
    }
    assert!(Timestamp::now() >= window_end, "the task failed before {window_end}");
    task.wait_for_error("Failed", &["SourceBusy", "53300"]);
    task.sql("ALTER ROLE crowded CONNECTION LIMIT -1");
    task.resume();
    assert_eq!(task.verify_inserts(), 5);
}

#[test]
#[ignore = "long"]
fn honors_partitioning_rate_limit_and_retry_window() {
    // The one-minute retry window elapses during the other checks.
    let crowded = start_over_connection_limit();
    check_partitioning();
    check_rate_limit();
    check_retry_window_expiry(crowded);
}

/// Counts Kafka transactions by their commit markers, which take one offset each.
#[test]
fn atomic_option_uses_one_kafka_transaction() {
    const ROWS: u64 = 20_000;
    let markers = |name: &'static str, atomic: &str| {
        let mut task = Task::with(name, postgres(), TABLE, |yaml| format!("{yaml}{atomic}"));
        let rows = "INSERT INTO t SELECT g, repeat('x', 500) FROM generate_series(1, 20000) g";
        task.sql(rows);
        assert_eq!(task.verify_inserts(), 20_000);
        kafka().end_offsets(name).unwrap().stable.values().sum::<u64>() - ROWS
    };
    assert_eq!(markers("whole", "atomic: true\n"), 1);
    let parts = markers("in-parts", "");
    assert!(parts > 2, "{parts}");
}

/// The predicted failover time is the takeover time plus the time to decode the retained WAL.
#[test]
#[ignore = "long"]
fn predicted_failover_time_tracks_retained_wal() {
    let mut task = Task::start("predicted", postgres());
    let metrics = || {
        let status = cluster().task("predicted").unwrap();
        let metric =
            |name: &str| status[name].as_u64().unwrap_or_else(|| panic!("{name}: {status}"));
        (metric("predictedFailoverMs"), metric("walRetainedBytes"))
    };
    until("a failover time is predicted", || metrics().0 > 0);
    // An open transaction pins the slot's `restart_lsn`.
    let address: PostgresAddress = task.address.clone();
    let mut open = address.connect().unwrap();
    open.batch_execute("BEGIN; INSERT INTO t VALUES (0, 'open')").unwrap();
    for number in 1..=14 {
        task.insert(number..=number);
        task.sql("SELECT pg_switch_wal()");
    }
    until("the slot retains 200 MB", || metrics().1 > 200_000_000);
    let (predicted, retained) = metrics();
    // Decoding runs at 100 MB/s (docs/performance.md), and a takeover takes two seconds.
    let decoded = retained / 100_000;
    assert!(
        (decoded + 1_000..=decoded + 4_000).contains(&predicted),
        "{predicted} for {retained} bytes"
    );
    open.batch_execute("COMMIT").unwrap();
    task.insert(20..=20);
    task.sql("CHECKPOINT");
    assert_eq!(task.verify_inserts(), 16);
    until("the predicted time drops", || metrics().0 < predicted);
}

/// The slot's `failover` flag is altered in place, without recreating the slot.
#[test]
fn slot_failover_option_can_change_while_running() {
    let slot = "source:\n  slot: {failover: auto}\n";
    let mut task = Task::with("copied", postgres(), TABLE, |yaml| yaml.replace("source:\n", slot));
    let copied = "SELECT failover FROM pg_replication_slots WHERE slot_name = $1::text::name";
    for (before, now, expected) in [("auto", "off", false), ("off", "auto", true)] {
        let failover = |mode: &str| format!("failover: {mode}");
        task.apply(|yaml| yaml.replace(&failover(before), &failover(now)));
        until(&failover(now), || {
            task.client.query_one(copied, &[&task.slot]).unwrap().get::<_, bool>(0) == expected
        });
    }
    task.insert(1..=3);
    assert_eq!(task.verify_inserts(), 3);
}
