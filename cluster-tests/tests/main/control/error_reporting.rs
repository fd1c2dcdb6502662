//! Error reporting for misconfigured or failing servers. Each problem must produce one clear error
//! with an object and a remedy, lose no data, and clear once its cause is fixed.

use std::time::{Duration, Instant};

use jiff::Timestamp;
use serde_json::Value;
use tidewire_cluster_tests::{Fixture, TASK, kafka, postgres};
use tidewire_postgres::{Feedback, Source, StreamReader};
use tidewire_shared::spec::PostgresSource;
use tidewire_shared::{Lsn, SecretRef};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::process::{self, Signal};
use tidewire_testbed::servers::postgres::{PostgresAddress, StopMode};
use tidewire_testbed::servers::{Kafka, KafkaOptions, Postgres, PostgresOptions};
use tidewire_testbed::task::TaskDocument;
use tokio::runtime::Runtime;

use crate::source_options::until;

const TIMEOUT: Duration = Duration::from_secs(40);

/// Runs the CLI and asserts its exit code and that stderr contains all of `fragments`.
pub(crate) fn assert_cli_fails(
    cluster: &Cluster,
    arguments: &[&str],
    code: i32,
    fragments: &[&str],
) {
    let output = cluster.cli(arguments).unwrap();
    eprintln!("$ tidewire {}\n{}\n→ {}", arguments.join(" "), output.stderr, output.code);
    assert_eq!(output.code, code, "{arguments:?}: {}", output.stderr);
    for fragment in fragments {
        assert!(output.stderr.contains(fragment), "{fragment:?} is not in {}", output.stderr);
    }
}

/// Waits until the task is in `phase` with an error that contains all of `fragments`.
fn wait_for_error(cluster: &Cluster, phase: &str, fragments: &[&str]) {
    let end = Instant::now() + TIMEOUT;
    loop {
        let task = cluster.task(TASK).unwrap();
        let error = task["error"].to_string();
        let matched =
            task["phase"] == phase && fragments.iter().all(|fragment| error.contains(fragment));
        if matched {
            eprintln!("{phase}: {error}");
            assert_ne!(task.pointer("/error/remedy"), Some(&Value::from("")), "{error}");
            if phase == "Retrying" {
                assert_retry_status(&task);
            }
            return;
        }
        assert!(
            Instant::now() < end,
            "timed out waiting for {phase} with {fragments:?}: {} {error}",
            task["phase"]
        );
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Asserts that a retrying task reports its retry window, next attempt and error.
fn assert_retry_status(task: &Value) {
    let retry = task.pointer("/shards/0/retry").unwrap();
    let at = |name: &str| -> Timestamp { retry[name].as_str().unwrap().parse().unwrap() };
    let (since, until, next) = (at("since"), at("until"), at("nextAttempt"));
    assert!(since <= next && next <= until, "{retry}");
    let kind = retry["error"]["kind"].as_str().unwrap();
    let minutes = if kind.ends_with("Unreachable") { 720 } else { 10 };
    let window = until.duration_since(since).as_secs();
    assert!(window >= minutes * 60 && window < minutes * 60 + 60, "{retry}");
}

fn document(postgres: &PostgresAddress, table: &str, topic: &str) -> String {
    let bootstrap = kafka().bootstrap();
    TaskDocument {
        name: TASK,
        postgres,
        bootstrap: &bootstrap,
        objects: &[(table, topic)],
        format: "dts_avro",
        partition: "by_primary_key",
    }
    .yaml()
}

/// Runs the precheck and asserts that only `item` fails and that the output contains all of
/// `fragments`.
pub(crate) fn assert_precheck_fails(cluster: &Cluster, yaml: &str, item: &str, fragments: &[&str]) {
    let file = cluster.document(item, yaml).unwrap();
    let arguments = ["task", "precheck", "-f", file.to_str().unwrap()];
    let output = cluster.cli(&arguments).unwrap();
    let printed = format!("{}{}", output.stdout, output.stderr);
    assert_eq!(output.code, 5, "{printed}");
    for fragment in [fragments, &[item, "do: "]].concat() {
        assert!(printed.contains(fragment), "{fragment:?} is not in {printed}");
    }
    let output = cluster.cli(&[&arguments[..], &["-o", "json"]].concat()).unwrap();
    let report: Value = serde_json::from_str(&output.stdout).unwrap();
    let failed_items: Vec<_> = report["items"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|found| found["result"] == "fail")
        .map(|found| found["name"].as_str().unwrap())
        .collect();
    assert_eq!(failed_items, [item], "one problem must fail exactly one item");
    let mut printed =
        output.stderr.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let error = printed.next_back().expect("an object on stderr");
    assert!(printed.all(|line| line["warning"].is_string()), "{}", output.stderr);
    assert_eq!(error["error"]["code"], "precheck_failed");
}

#[test]
#[ignore = "long"]
fn precheck_reports_one_failed_item_with_remedy() {
    let source = postgres().create_database("precheck").unwrap();
    let tables = "CREATE TABLE keyed (id int PRIMARY KEY); CREATE TABLE heap (id int)";
    source.connect().unwrap().batch_execute(tables).unwrap();
    kafka().create_topic("precheck", 1, &[]).unwrap();
    kafka().create_topic("narrow", 1, &[("max.message.bytes", "1000")]).unwrap();
    let cluster =
        Cluster::start(ClusterOptions { coordinators: 1, nodes: 1, ..ClusterOptions::default() });
    let cluster = cluster.unwrap();
    let with = |table, topic| document(&source, table, topic);

    let wrong = PostgresAddress { password: "wrong".into(), ..source.clone() };
    let yaml = document(&wrong, "public.keyed", "precheck");
    assert_precheck_fails(&cluster, &yaml, "source_connect", &["password", "pg_hba.conf"]);
    let gone = PostgresAddress { port: 9, ..source.clone() };
    let yaml = document(&gone, "public.keyed", "precheck");
    assert_precheck_fails(&cluster, &yaml, "source_connect", &["127.0.0.1:9"]);
    assert_precheck_fails(
        &cluster,
        &with("public.heap", "precheck"),
        "tables_keyed",
        &["ALTER TABLE", "heap"],
    );
    assert_precheck_fails(
        &cluster,
        &with("public.nobody", "precheck"),
        "tables_exist",
        &["nobody"],
    );
    assert_precheck_fails(
        &cluster,
        &with("public.keyed", "nowhere"),
        "topics_exist",
        &["nowhere", "--create"],
    );
    let fragments = ["narrow", "max.message.bytes", "kafka-configs.sh"];
    assert_precheck_fails(&cluster, &with("public.keyed", "narrow"), "topic_policy", &fragments);
    check_waivers(&cluster, &with("public.keyed", "narrow"));
    let brokers = format!("[\"{}\"]", kafka().bootstrap());
    let yaml = with("public.keyed", "precheck").replace(&brokers, "[\"127.0.0.1:9\"]");
    assert_precheck_fails(&cluster, &yaml, "target_connect", &["127.0.0.1:9", "target.brokers"]);

    let setting = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    let settings = vec![setting("wal_level", "replica"), setting("max_replication_slots", "1")];
    let server = Postgres::start(PostgresOptions { settings, ..Default::default() }).unwrap();
    let mut client = server.connect().unwrap();
    let slot = "SELECT pg_create_physical_replication_slot('other')";
    client.batch_execute("CREATE TABLE keyed (id int PRIMARY KEY)").unwrap();
    let yaml = document(server.address(), "public.keyed", "precheck");
    let fragments = ["replica", "ALTER SYSTEM SET wal_level", "restart"];
    assert_precheck_fails(&cluster, &yaml, "wal_level", &fragments);
    drop((client, server));

    let settings = vec![setting("max_replication_slots", "1")];
    let server = Postgres::start(PostgresOptions { settings, ..Default::default() }).unwrap();
    let mut client = server.connect().unwrap();
    client.batch_execute("CREATE TABLE keyed (id int PRIMARY KEY)").unwrap();
    client.batch_execute(slot).unwrap();
    let yaml = document(server.address(), "public.keyed", "precheck");
    assert_precheck_fails(
        &cluster,
        &yaml,
        "replication_slots",
        &["1 of 1", "max_replication_slots"],
    );
}

/// Tests `--override` and `--ignore` on a task that writes to the topic `narrow`, then prechecks a
/// second task that collides with it.
fn check_waivers(cluster: &Cluster, yaml: &str) {
    let yaml = &yaml.replace("target:\n", "  heartbeat: {mode: off}\ntarget:\n");
    let file = cluster.document("narrow", yaml).unwrap();
    let path = file.to_str().unwrap();
    let refusal = ["topic_policy failed", "or --override topic_policy"];
    assert_cli_fails(cluster, &["task", "apply", "-f", path, "--start"], 5, &refusal);
    let start = |option: &'static str, item: &'static str| ["task", "start", TASK, option, item];
    let unknown = ["precheck item topic_polcy", "did you mean topic_policy"];
    assert_cli_fails(cluster, &start("--ignore", "topic_polcy"), 2, &unknown);
    let not_overridable =
        ["precheck item tables_keyed", "cannot be overridden: it would harm the source database"];
    assert_cli_fails(cluster, &start("--override", "tables_keyed"), 4, &not_overridable);
    let waivers = ["--ignore", "heartbeat_rights", "--override", "topic_policy"];
    cluster.cli_ok(&[&["task", "start", TASK, "--wait"][..], &waivers].concat()).unwrap();
    let task = cluster.task(TASK).unwrap();
    let items = task["precheck"]["items"].as_array().unwrap();
    for (name, result, kind) in
        [("topic_policy", "fail", "overridden"), ("heartbeat_rights", "warn", "ignored")]
    {
        let item = items.iter().find(|item| item["name"] == name).unwrap();
        assert!(item["result"] == result && item["waiver"]["kind"] == kind, "{item}");
        assert!(item["waiver"]["at"].is_string() && item["waiver"]["by"].is_string(), "{item}");
    }
    assert_eq!(task["precheck"]["result"], "passed");
    let history = cluster.cli_ok(&["task", "history", TASK]).unwrap();
    let line = "ignore heartbeat_rights; override topic_policy in prechecks";
    assert!(history.contains(line), "{history}");

    let second = yaml.replacen(&format!("name: {TASK}"), "name: second", 1);
    let file = cluster.document("second", &second).unwrap();
    let path = file.to_str().unwrap();
    let precheck = ["task", "precheck", "-f", path, "--override", "topic_policy", "-o", "json"];
    let output = cluster.cli(&precheck).unwrap();
    assert_eq!(output.code, 5, "{}", output.stderr);
    let report: Value = serde_json::from_str(&output.stdout).unwrap();
    let items = report["items"].as_array().unwrap();
    let blocking = items.iter().find(|item| item["name"] == "topic_collision").unwrap();
    assert_eq!(blocking["found"], format!("task {TASK} writes to narrow too"));
    assert_eq!((&blocking["overridable"], &blocking["waiver"]), (&true.into(), &Value::Null));
    let both = [&precheck[..], &["--override", "topic_collision"]].concat();
    assert_eq!(cluster.cli(&both).unwrap().code, 0);
    cluster.cli_ok(&["task", "delete", TASK]).unwrap();
}

/// Starts a fixture with one table and two nodes.
fn start_fixture<'k>(name: &str, kafka: &'k Kafka) -> Fixture<'k> {
    let create = |client: &mut postgres::Client| {
        Ok(client.batch_execute("CREATE TABLE public.t (id int PRIMARY KEY, note text)")?)
    };
    Fixture::with_cluster(name, ClusterOptions::default(), kafka, &["public.t"], create).unwrap()
}

fn insert(fixture: &mut Fixture<'_>, id: i32) {
    fixture.client.execute("INSERT INTO public.t VALUES ($1, 'x')", &[&id]).unwrap();
}

fn slot(fixture: &Fixture<'_>) -> String {
    format!("tidewire_{}", fixture.cluster.task(TASK).unwrap()["id"].as_str().unwrap())
}

fn pause(fixture: &Fixture<'_>) {
    fixture.cluster.cli_ok(&["task", "pause", TASK, "--wait", "--timeout", "20s"]).unwrap();
}

const RESUME: [&str; 6] = ["task", "resume", TASK, "--wait", "--timeout", "30s"];

/// Streams from a slot as another client. The slot stays active until both return values are
/// dropped.
fn occupy_slot(address: &PostgresAddress, slot: &str) -> ((StreamReader, Feedback), Runtime) {
    let source = PostgresSource {
        hosts: vec![format!("{}:{}", address.host, address.port)],
        database: address.database.clone(),
        user: address.user.clone(),
        password: Some(SecretRef::Value(address.password.clone())),
        ..PostgresSource::default()
    };
    let runtime = Runtime::new().unwrap();
    let stream = runtime.block_on(async {
        let client = Source::new(&source, "somebody else").unwrap().replicate().await.unwrap();
        client.start(slot, Lsn::ZERO, &[slot]).await.unwrap()
    });
    (stream, runtime)
}

#[test]
fn task_retries_while_slot_is_in_use() {
    let mut fixture = start_fixture("taken", kafka());
    pause(&fixture);
    let slot = slot(&fixture);
    let free = "SELECT NOT active FROM pg_replication_slots WHERE slot_name = $1::text::name";
    until("the slot is inactive", || fixture.client.query_one(free, &[&slot]).unwrap().get(0));
    let other_stream = occupy_slot(&fixture.address, &slot);
    fixture.cluster.cli_ok(&["task", "resume", TASK]).unwrap();
    wait_for_error(
        &fixture.cluster,
        "Retrying",
        &["SourceBusy", &slot, "another client", "somebody else", "pg_terminate_backend"],
    );
    drop(other_stream);
    insert(&mut fixture, 2);
    fixture.prove().unwrap();
}

#[test]
fn advanced_or_dropped_slot_prevents_resume() {
    let mut fixture = start_fixture("moved", kafka());
    insert(&mut fixture, 1);
    fixture.prove().unwrap();
    pause(&fixture);
    let slot = slot(&fixture);
    insert(&mut fixture, 2);
    let advance = format!("SELECT pg_replication_slot_advance('{slot}', pg_current_wal_lsn())");
    fixture.client.batch_execute(&advance).unwrap();
    let fragments = ["was moved ahead", "not delivered", slot.as_str(), "do: "];
    assert_cli_fails(&fixture.cluster, &RESUME, 1, &fragments);
    let gone = format!("SELECT pg_drop_replication_slot('{slot}')");
    fixture.client.batch_execute(&gone).unwrap();
    assert_cli_fails(&fixture.cluster, &RESUME, 1, &[&slot, "does not exist any more", "do: "]);
}

#[test]
fn dropped_slot_fails_running_task() {
    let mut fixture = start_fixture("dropped", kafka());
    let slot = slot(&fixture);
    let terminate = format!(
        "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots \
         WHERE slot_name = '{slot}'"
    );
    let gone = format!("SELECT pg_drop_replication_slot('{slot}')");
    let dropped = (0..200).any(|_| {
        fixture.client.batch_execute(&terminate).unwrap();
        fixture.client.batch_execute(&gone).is_ok()
    });
    assert!(dropped, "the task always reconnected before the slot could be dropped");
    wait_for_error(&fixture.cluster, "Failed", &["SourceState", &slot, "does not exist"]);
    insert(&mut fixture, 1);
    assert_cli_fails(&fixture.cluster, &RESUME, 1, &[&slot, "rewind orders --to now --yes"]);
}

#[test]
fn dropped_publication_fails_running_task() {
    let mut fixture = start_fixture("unpublished", kafka());
    insert(&mut fixture, 1);
    fixture.prove().unwrap();
    let publication = slot(&fixture);
    fixture.client.batch_execute(&format!("DROP PUBLICATION {publication}")).unwrap();
    wait_for_error(&fixture.cluster, "Failed", &["SourceState", &publication, "dropped"]);
    let fragments = [publication.as_str(), "rewind orders --to now --yes"];
    assert_cli_fails(&fixture.cluster, &RESUME, 1, &fragments);
    fixture.cluster.cli_ok(&["task", "delete", TASK]).unwrap();
}

#[test]
#[ignore = "long"]
fn deleted_or_recreated_topic_fails_task() {
    let mut fixture = start_fixture("lost", kafka());
    insert(&mut fixture, 1);
    fixture.prove().unwrap();
    kafka().delete_topic("lost").unwrap();
    insert(&mut fixture, 2);
    wait_for_error(&fixture.cluster, "Failed", &["TargetState", "topic lost"]);
    assert_cli_fails(&fixture.cluster, &RESUME, 1, &["topic lost", "do: "]);
    kafka().create_topic("lost", 4, &[]).unwrap();
    let remedy = "onTopicChange: accept;";
    assert_cli_fails(&fixture.cluster, &RESUME, 1, &["topic lost", "recreated", "do: ", remedy]);
    assert!(kafka().end_offsets("lost").unwrap().stable.values().all(|end| *end == 0));
    let yaml = document(&fixture.address, "public.t", "lost");
    let yaml = yaml.replace("target:\n", "target:\n  onTopicChange: accept\n");
    let file = fixture.cluster.document("accepting", &yaml).unwrap();
    fixture.cluster.cli_ok(&["task", "apply", "-f", file.to_str().unwrap()]).unwrap();
    fixture.cluster.cli_ok(&RESUME).unwrap();
    insert(&mut fixture, 3);
    fixture.prove().unwrap();
}

#[test]
fn oversized_record_fails_task_until_limit_is_raised() {
    let mut fixture = start_fixture("wide", kafka());
    insert(&mut fixture, 1);
    let narrow = [("max.message.bytes", Some("2000"))];
    kafka().alter_topic_config("wide", &narrow).unwrap();
    let row = "INSERT INTO public.t SELECT 2, string_agg(md5(g::text), '') FROM generate_series(1, 200) g";
    fixture.client.batch_execute(row).unwrap();
    wait_for_error(&fixture.cluster, "Failed", &["Encode", "wide", "max.message.bytes"]);
    kafka().alter_topic_config("wide", &[("max.message.bytes", None)]).unwrap();
    insert(&mut fixture, 3);
    fixture.cluster.cli_ok(&RESUME).unwrap();
    fixture.prove().unwrap();

    fixture.client.batch_execute("INSERT INTO public.t VALUES (4, repeat('y', 2000000))").unwrap();
    let fragments = ["Encode", "public.t", "recordBytes"];
    wait_for_error(&fixture.cluster, "Failed", &fragments);
    let task = fixture.cluster.task(TASK).unwrap()["error"].to_string();
    assert!(!task.contains("yyyy"), "row values stay out of errors");
}

#[test]
#[ignore = "long"]
fn task_recovers_from_broker_and_database_outages() {
    let broker = Kafka::start(KafkaOptions::default()).unwrap();
    let mut source = Postgres::start(PostgresOptions::default()).unwrap();
    let mut client = source.connect().unwrap();
    client.batch_execute("CREATE TABLE t (id int PRIMARY KEY)").unwrap();
    broker.create_topic("t", 1, &[]).unwrap();
    let yaml = document(source.address(), "public.t", "t")
        .replace(&kafka().bootstrap(), &broker.bootstrap());
    let cluster = Cluster::start(ClusterOptions::default()).unwrap();
    cluster.apply_and_start(&yaml).unwrap();
    broker.stop_broker(0);
    client.batch_execute("INSERT INTO public.t SELECT generate_series(1, 1000)").unwrap();
    wait_for_error(&cluster, "Retrying", &["TargetUnreachable", "target.brokers"]);
    broker.restart_broker(0).unwrap();
    cluster.wait(TASK, "caught-up", TIMEOUT).unwrap();
    drop(client);
    source.kill();
    wait_for_error(&cluster, "Retrying", &["SourceUnreachable"]);
    source.resume().unwrap();
    source
        .connect()
        .unwrap()
        .batch_execute("INSERT INTO public.t SELECT generate_series(1001, 2000)")
        .unwrap();
    source.restart(StopMode::Fast).unwrap();
    source
        .connect()
        .unwrap()
        .batch_execute("INSERT INTO public.t SELECT generate_series(2001, 3000)")
        .unwrap();
    std::thread::sleep(Duration::from_secs(1));
    cluster.wait(TASK, "caught-up", TIMEOUT).unwrap();
    let records = tidewire_testbed::reader::Reader::all(&broker, &["t"]).unwrap();
    assert_eq!(records.len(), 3000);
}

#[test]
#[ignore = "long"]
fn coordinator_outage_is_reported_and_recoverable() {
    let mut fixture = start_fixture("away", kafka());
    let members = fixture.cluster.coordinators().to_vec();
    let kill = |name: &str| {
        let member = members.iter().find(|member| member.name == name).unwrap();
        process::signal(member.pid, Signal::KILL).unwrap();
    };
    let get = ["task", "get", TASK, "--timeout", "5s"];
    kill("c1");
    std::thread::sleep(Duration::from_secs(4));
    fixture.cluster.cli_ok(&get).unwrap();
    kill("c2");
    insert(&mut fixture, 1);
    assert_cli_fails(&fixture.cluster, &["task", "pause", TASK, "--timeout", "5s"], 6, &["do: "]);
    assert_cli_fails(&fixture.cluster, &get, 6, &["no leader", "1 of 3", "more than half"]);
    kill("c3");
    assert_cli_fails(&fixture.cluster, &get, 6, &["no coordinator is listening", "--endpoint"]);
    insert(&mut fixture, 2);
    for name in ["c1", "c2", "c3"] {
        fixture.cluster.restart(name).unwrap();
    }
    std::thread::sleep(Duration::from_secs(3));
    insert(&mut fixture, 3);
    let proof = fixture.prove().unwrap();
    assert_eq!(proof.records, 3);
}

/// Runs a `tidewire` process for at most `limit` and returns its exit code and stderr.
fn run_process(arguments: &[&str], limit: Duration) -> (i32, String) {
    let binary = tidewire_testbed::cluster::binary().unwrap();
    let limit = limit.as_secs().to_string();
    let output = std::process::Command::new("timeout")
        .arg(limit)
        .arg(binary)
        .args(arguments)
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    (output.status.code().unwrap_or(-1), printed)
}

#[test]
fn coordinator_rejects_corrupt_log_and_can_rejoin() {
    let mut cluster = Cluster::start(ClusterOptions { nodes: 1, ..Default::default() }).unwrap();
    let up = cluster.json(&["cluster", "status"]).unwrap();
    let learners = up["members"].as_array().unwrap().iter().filter(|it| it["role"] == "learner");
    assert_eq!(learners.count(), 0, "all coordinators must be voters before one is killed: {up}");
    let c1 = cluster.member("c1").unwrap();
    let addresses: Vec<_> = cluster
        .endpoints
        .iter()
        .map(|endpoint| endpoint.trim_start_matches("http://").to_owned())
        .collect();
    process::signal(c1.pid, Signal::KILL).unwrap();
    cluster.restart("c1").unwrap();
    std::thread::sleep(Duration::from_secs(2));
    cluster.cli_ok(&["cluster", "status", "--endpoint", &cluster.endpoints[0]]).unwrap();

    let c1 = cluster.member("c1").unwrap();
    process::signal(c1.pid, Signal::KILL).unwrap();
    std::thread::sleep(Duration::from_millis(500));
    let data = cluster.folder().join("data/c1");
    let folder = data.to_str().unwrap();
    let log = data.join("log.redb");
    let mut bytes = std::fs::read(&log).unwrap();
    bytes.truncate(bytes.len() / 2);
    std::fs::write(&log, bytes).unwrap();
    let start = ["coordinator", "--name", "c1", "--listen", &addresses[0], "--data-dir", folder];
    let (code, printed) = run_process(&start, Duration::from_secs(10));
    eprintln!("{printed}→ {code}");
    assert_eq!(code, 1);
    for fragment in ["log.redb", "damaged", "--join", "new member ID"] {
        assert!(printed.contains(fragment), "{fragment:?} is not in {printed}");
    }

    std::fs::rename(&data, cluster.folder().join("data/c1.damaged")).unwrap();
    let join = [&start[..], &["--join", &addresses[1]]].concat();
    let binary = tidewire_testbed::cluster::binary().unwrap();
    let mut rejoined = std::process::Command::new(binary).args(&join).spawn().unwrap();
    let end = Instant::now() + TIMEOUT;
    let healthy = || {
        let status = cluster.json(&["cluster", "status"]).unwrap();
        let members = status["members"].as_array().unwrap().clone();
        members.iter().filter(|member| member["healthy"] == true).count() == 3
    };
    while !healthy() {
        assert!(Instant::now() < end, "{}", cluster.cli_ok(&["cluster", "status"]).unwrap());
        std::thread::sleep(Duration::from_millis(200));
    }
    eprintln!("{}", cluster.cli_ok(&["cluster", "status"]).unwrap());
    rejoined.kill().unwrap();
    rejoined.wait().unwrap();
}

#[test]
fn stale_report_from_dead_node_is_not_caught_up() {
    let cluster =
        Cluster::start(ClusterOptions { coordinators: 1, nodes: 1, ..Default::default() }).unwrap();
    let address = postgres().create_database("unheard").unwrap();
    let mut client = address.connect().unwrap();
    client.batch_execute("CREATE TABLE t (id int PRIMARY KEY)").unwrap();
    kafka().create_topic("unheard", 1, &[]).unwrap();
    let document = TaskDocument {
        name: "unheard",
        postgres: &address,
        bootstrap: &kafka().bootstrap(),
        objects: &[("public.t", "unheard")],
        format: "canal_json",
        partition: "by_table",
    };
    cluster.apply_and_start(&document.yaml()).unwrap();
    cluster.wait("unheard", "caught-up", TIMEOUT).unwrap();
    process::signal(cluster.nodes()[0].pid, Signal::KILL).unwrap();
    client.batch_execute("INSERT INTO t VALUES (1)").unwrap();
    let wait = ["task", "wait", "unheard", "--for", "caught-up", "--timeout", "6s"];
    assert_cli_fails(&cluster, &wait, 6, &["node node-1 has sent no heartbeat"]);
    let task = cluster.task("unheard").unwrap();
    assert_eq!(task["caughtUp"], false);
    assert!(task["delayMs"].as_u64().unwrap() > 3_000, "{task}");
}

#[test]
fn duplicate_node_name_or_listen_port_is_rejected() {
    let cluster =
        Cluster::start(ClusterOptions { coordinators: 1, nodes: 1, ..Default::default() }).unwrap();
    let endpoint = cluster.endpoints[0].clone();
    let address = endpoint.trim_start_matches("http://");
    let second = ["node", "--name", "node-1", "--coordinators", &endpoint];
    let (_, printed) = run_process(&second, Duration::from_secs(3));
    let fragments = "node-1: another process is running under this name";
    assert_eq!(printed.matches(fragments).count(), 1, "the error must be logged once: {printed}");
    let nodes = cluster.json(&["nodes", "list"]).unwrap();
    assert_eq!(
        nodes[0]["pid"],
        cluster.nodes()[0].pid,
        "the first process must stay registered: {nodes}"
    );

    let folder = cluster.folder().join("other");
    let folder = folder.to_str().unwrap();
    let second =
        ["coordinator", "--name", "x", "--listen", address, "--data-dir", folder, "--bootstrap"];
    let (code, printed) = run_process(&second, Duration::from_secs(5));
    assert_eq!(code, 2, "{printed}");
    assert!(
        printed.contains(address) && printed.contains("in use") && printed.contains("--listen")
    );
}
