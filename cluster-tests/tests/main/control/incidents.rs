//! Ordinary incidents. The task's first problem names the cause, and its printed commands end the
//! problem.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::proxy::KafkaProxy;
use tidewire_testbed::servers::postgres::POSTGRES_VERSION;

/// Waits until the first problem has this kind and cause and all of `fragments`, and returns it.
#[track_caller]
fn diagnose(task: &impl Task, kind: &str, cause: &str, fragments: &[&str]) -> Value {
    let mut status = task.wait_for(|status| {
        let first = &status["problems"][0];
        let text = first.to_string();
        first["kind"] == kind
            && first["cause"] == cause
            && first["since"].is_string()
            && fragments.iter().all(|fragment| text.contains(fragment))
    });
    let problem = status["problems"][0].take();

    let object = problem["object"].as_str().unwrap();
    until("the text output has the problem", || {
        let outputs = [task.cluster().run("task list"), task.run("get")];
        outputs.iter().all(|text| text.contains("PROBLEMS") && text.contains(object))
    });
    problem
}

/// Runs the problem's `tidewire` command that contains `part`, with further `flags`.
#[track_caller]
fn run_printed(task: &impl Task, problem: &Value, part: &str, flags: &str) {
    task.cluster().run(&format!("{} {flags}", printed(problem, part)));
}

/// Returns the problem's command that contains `part`, without the program's name if that is
/// `tidewire`.
#[track_caller]
fn printed<'a>(problem: &'a Value, part: &str) -> &'a str {
    let command = commands(problem).into_iter().find(|command| command.contains(part));
    command.unwrap_or_else(|| panic!("no `{part}` in {problem}")).trim_start_matches("tidewire ")
}

#[track_caller]
fn wait_until_solved(task: &impl Task) {
    task.wait_for(|status| status["problemCount"] == 0 && status["health"] == "healthy");
}

/// Inserts rows of 10 kB, each in its own transaction.
fn insert_large_rows(task: &mut CdcTask, rows: u32) {
    task.sql(&format!(
        "DO $$ BEGIN FOR n IN 1..{rows} LOOP INSERT INTO t VALUES (n, repeat('x', 10000)); COMMIT; END LOOP; END $$"
    ));
}

/// Runs the printed `kafka-configs.sh` with a high quota.
fn raise_quota(kafka: &Broker, problem: &Value) {
    let command = printed(problem, "kafka-configs.sh").replace("BYTES", "1000000000");
    kafka.configs_tool(command.trim_start_matches("kafka-configs.sh")).unwrap();
}

/// Removes the quota that [`raise_quota`] has set.
fn remove_raised_quota(kafka: &Broker, problem: &Value) {
    let command = printed(problem, "kafka-configs.sh").replace("=BYTES", "");
    let command = command.replace("--add-config", "--delete-config");
    kafka.configs_tool(command.trim_start_matches("kafka-configs.sh")).unwrap();
}

/// Throttles a task with a quota of `entity`, in the options of `kafka-configs.sh`.
fn quota_is_named(name: &str, data_path: &str, entity: &str) {
    let lines = format!(
        "dataPath: {data_path}\ntarget.compression: none\ntarget.properties: {{client.id: {name}}}"
    );
    let mut task = CdcTask::named(name).kafka(&Broker::lease()).with(&lines).start();
    let alter = format!("--bootstrap-server {} --alter {entity}", task.kafka.bootstrap());
    task.kafka.configs_tool(&format!("{alter} --add-config producer_byte_rate=100000")).unwrap();
    // At that rate, these rows would take longer than the test waits for them.
    insert_large_rows(&mut task, 4_000);

    let problem = diagnose(&task, "behind", "target_quota", &["a quota of the target brokers"]);
    task.cluster.wait_for_sample(&format!(
        r#"tidewire_task_problems{{task="{name}",kind="behind",cause="target_quota"}} 1"#
    ));

    raise_quota(&task.kafka, &problem);
    wait_until_solved(&task);
    remove_raised_quota(&task.kafka, &problem);
    task.kafka.configs_tool(&format!("{alter} --delete-config producer_byte_rate")).unwrap();
}

#[test]
fn quota_is_named_as_the_cause_of_a_delay() {
    quota_is_named("incident-quota", "batch", "--user-defaults");
}

#[test]
fn quota_is_also_named_with_librdkafka() {
    quota_is_named("incident-quota-librdkafka", "librdkafka", "--client incident-quota-librdkafka");
}

#[test(guarantee = "A task that is behind names its bottleneck")]
fn rate_limit_is_named_with_the_time_to_catch_up() {
    // The backlog is measured in WAL, to which all databases of a server add.
    let server = dedicated_postgres(POSTGRES_VERSION, &[]);
    let mut task =
        CdcTask::named("incident-limit").server(&server).with("limits.rowsPerSecond: 5").start();
    insert_large_rows(&mut task, 1_500);
    let problem =
        diagnose(&task, "behind", "rate_limit", &["limits.rowsPerSecond", "should catch up in"]);

    // The rows take five minutes, of which no more than two have passed.
    let (_, estimate) = problem["message"].as_str().unwrap().split_once("catch up in ").unwrap();
    assert!(estimate.parse::<jiff::SignedDuration>().unwrap().as_secs() > 30, "{problem}");

    task.set("limits.rowsPerSecond: 100000");
    task.cluster
        .run(&printed(&problem, "apply").replace("FILE", &task.cluster.file(&task.document)));
    wait_until_solved(&task);
}

#[test]
fn slow_target_is_named_as_the_cause_of_a_delay() {
    let broker = Broker::lease();
    let proxy = KafkaProxy::in_front_of(&broker).unwrap();
    let lines =
        format!("target.compression: none\ntarget.brokers: ['{}']", proxy.bootstrap().unwrap());
    let builder = CdcTask::named("incident-target").cluster(TestCluster::start(1, 1));
    let mut task = builder.kafka(&broker).partitions(64).with(&lines).start();

    // Each Produce response lists its partitions, and so takes about a second.
    proxy.response_bandwidth().limit(Some(3_000));
    insert_large_rows(&mut task, 10_000);
    diagnose(&task, "behind", "target", &["waits for the target brokers"]);

    proxy.response_bandwidth().limit(None);
    wait_until_solved(&task);
}

/// Starts a copy of the empty topic `orders`.
fn start_copy(task: &CopyTask, lines: &str) {
    task.source.create_topic("orders", 1, &[]).unwrap();
    task.start(&format!("shards: 1\n{lines}"));
}

fn write_large_records(task: &CopyTask, batches: usize) {
    let mut writer = Writer::start(&task.source, "none", None).unwrap();
    for _ in 0..batches {
        writer.send("orders", &vec![ProducerRecord::value(vec![b'x'; 10_000]); 20]).unwrap();
    }
}

#[test]
fn slow_source_is_named_as_the_cause_of_a_delay() {
    let task = CopyTask::new(1);
    let proxy = KafkaProxy::in_front_of(&task.source).unwrap();
    let small_fetches = "source.properties: {fetch.message.max.bytes: 200000}";
    start_copy(
        &task,
        &format!("source.brokers: ['{}']\n{small_fetches}", proxy.bootstrap().unwrap()),
    );

    proxy.response_bandwidth().limit(Some(200_000));
    write_large_records(&task, 100);
    diagnose(&task, "behind", "source", &["waits for data from the source"]);

    proxy.response_bandwidth().limit(None);
    wait_until_solved(&task);
}

#[test]
fn quota_of_the_source_is_named_for_a_copy() {
    let task = CopyTask::new(1);
    start_copy(&task, "source.properties: {client.id: incident-reader}");
    let alter =
        format!("--bootstrap-server {} --alter --client incident-reader", task.source.bootstrap());
    task.source.configs_tool(&format!("{alter} --add-config consumer_byte_rate=200000")).unwrap();
    write_large_records(&task, 100);

    let problem = diagnose(&task, "behind", "source_quota", &["consumer_byte_rate"]);
    raise_quota(&task.source, &problem);
    wait_until_solved(&task);
    remove_raised_quota(&task.source, &problem);
    task.source.configs_tool(&format!("{alter} --delete-config consumer_byte_rate")).unwrap();
}

#[test(guarantee = "The holder of retained WAL is named, without its query")]
fn open_transaction_that_holds_wal_is_named_without_its_query() {
    let server = dedicated_postgres(POSTGRES_VERSION, &[]);
    let builder = CdcTask::named("walholder").server(&server).cluster(TestCluster::start(1, 1));
    let lines =
        "source.user: reader\nsource.password: {value: reader}\nsource.walBudget: {warn: 4MiB}";
    let mut task = builder.with(lines).create();
    task.sql(
        "CREATE ROLE reader LOGIN REPLICATION PASSWORD 'reader'; ALTER TABLE t OWNER TO reader;
         GRANT CREATE ON DATABASE walholder TO reader",
    );
    task.launch("");

    // This older transaction has an ID, but has written nothing.
    let mut bystander = task.address.connect().unwrap();
    bystander.batch_execute("BEGIN; TABLE t; SELECT txid_current()").unwrap();

    let mut session = task.address.connect().unwrap();
    let pid: i32 = session.query_one("SELECT pg_backend_pid()", &[]).unwrap().get(0);
    session
        .batch_execute(
            "SET application_name = billing; BEGIN; INSERT INTO t VALUES (0, 'confidential')",
        )
        .unwrap();
    task.sql("CREATE TABLE filler AS SELECT generate_series(1, 200000)");

    let session_text = format!("session {pid} (user {}", task.address.user);
    let problem = diagnose(
        &task,
        "wal_retained",
        "open_transaction",
        &[&session_text, "billing", "open for"],
    );
    assert!(!problem.to_string().contains("confidential"), "{problem}");

    task.sql(printed(&problem, "pg_terminate_backend"));
    let mut id = 0;
    until("the slot releases the WAL", || {
        id += 1;
        task.sql("CHECKPOINT");
        task.insert(id..=id);
        task.status()["problemCount"] == 0
    });
    bystander.batch_execute("COMMIT").unwrap();
}

#[test]
fn slot_that_is_about_to_be_invalidated_is_named_below_the_wal_budget() {
    let server = dedicated_postgres(POSTGRES_VERSION, &[]);
    let mut task = CdcTask::named("unreserved").server(&server).start();
    task.sql("ALTER SYSTEM SET max_slot_wal_keep_size = '16MB'");
    task.sql("SELECT pg_reload_conf()");

    let mut session = task.address.connect().unwrap();
    session.batch_execute("BEGIN; INSERT INTO t VALUES (0)").unwrap();
    for _ in 0..4 {
        task.sql("SELECT pg_logical_emit_message(false, 'x', 'x'); SELECT pg_switch_wal()");
    }
    let problem = diagnose(&task, "wal_retained", "wal_unreserved", &["max_slot_wal_keep_size"]);

    task.sql(&printed(&problem, "ALTER SYSTEM").replace("SIZE", "10GB"));
    task.sql(printed(&problem, "pg_reload_conf"));
    wait_until_solved(&task);
}

#[test]
fn dead_letter_is_named_with_its_size_and_its_key_can_be_shown() {
    let mut task = CdcTask::named("incident-letter")
        .with("apiVersion: tidewire/v2\nlimits.recordBytes: 64KiB")
        .start();
    task.catch_up();
    task.sql("INSERT INTO t VALUES (4711, repeat('x', 100000))");
    let problem = diagnose(
        &task,
        "topic_differs",
        "changes_rejected",
        &["bytes is over the limit of", "--show-keys"],
    );

    assert_mentions(&task.cluster.output(printed(&problem, "--show-keys")).stdout, &["4711"]);
    task.sql("UPDATE t SET note = 'short'");
    run_printed(&task, &problem, "--repair", "");
    wait_until_solved(&task);
}

#[test]
fn changed_password_names_its_secret() {
    let lines = "source.user: relogin\nsource.password: {secret: incident-login}";
    let mut task = CdcTask::named("relogin").with(lines).create();
    task.sql(
        "CREATE ROLE relogin LOGIN REPLICATION PASSWORD 'first'; ALTER TABLE t OWNER TO relogin;
         GRANT CREATE ON DATABASE relogin TO relogin",
    );
    cluster().run(&format!("secret set incident-login --file {}", cluster().file("first")));
    task.launch("");

    task.sql("ALTER ROLE relogin PASSWORD 'second'");
    task.kill_walsender();
    let problem = diagnose(&task, "blocked", "SourceLogin", &["password authentication failed"]);

    run_printed(&task, &problem, "secret set", &format!("--file {}", cluster().file("second")));
    wait_until_solved(&task);
}

#[test(guarantee = "A healthy task lists its problems, and their commands end them")]
fn left_out_tables_are_one_problem_of_a_healthy_task() {
    let lines = "apiVersion: tidewire/v2\nobjects: [{tables: ['public.*']}]";
    let mut task = CdcTask::named("incident-keys").with(lines).create();
    for table in ["a", "ab", "c"] {
        task.sql(&format!("CREATE TABLE {table} (id int)"));
    }
    task.launch("");

    let problem = diagnose(&task, "left_out", "SourceState", &["each of 3 tables"]);
    assert_eq!(problem["names"], json!(["public.a", "public.ab", "public.c"]));
    task.wait_for(|status| status["problemCount"] == 1 && status["health"] == "healthy");

    for statement in
        commands(&problem).into_iter().filter(|it| it.contains("REPLICA IDENTITY FULL"))
    {
        task.sql(statement);
    }
    wait_until_solved(&task);
}

#[test]
fn dropped_slot_names_the_recovery() {
    let mut task = CdcTask::start("incident-slot");
    task.pause();
    task.drop_slot("INSERT INTO t VALUES (1)");
    task.assert_resume_fails(&[]);

    let problem = diagnose(&task, "failed", "SourceState", &[&task.slot]);
    // The output of a correction does not repeat the failure, which lasts until the task is
    // resumed.
    let applied = task.cluster.run(&format!("task apply -f {}", task.cluster.file(&task.document)));
    assert!(applied.contains("Failed") && !applied.contains("task recover"), "{applied}");

    run_printed(&task, &problem, "task recover", "--yes");
    wait_until_solved(&task);
    assert_eq!(task.ids(), [1]);
}

#[test]
fn deleted_target_topic_of_a_copy_is_named() {
    let task = CopyTask::new(1);
    start_copy(&task, "");
    task.source.write("orders", "order", 0..5);
    task.catch_up();
    task.target.delete_topic("orders").unwrap();

    let problem = diagnose(&task, "partly_blocked", "TargetState", &["orders", "does not exist"]);
    run_printed(&task, &problem, "task rewind", "");
    wait_until_solved(&task);
    assert_eq!(task.prove(&["orders"]), 5);
}

#[test]
fn stopped_target_broker_of_a_copy_is_named() {
    let task = CopyTask::new(1);
    start_copy(&task, "");
    task.target.kill_broker(0);
    task.source.write("orders", "order", 0..5);
    diagnose(&task, "blocked", "TargetUnreachable", &[&task.target.bootstrap()]);

    task.target.restart_broker(0).unwrap();
    wait_until_solved(&task);
}

#[test(guarantee = "The records that a copy has skipped are a problem until they are dismissed")]
fn failed_precheck_and_then_a_skipped_record_are_problems_of_a_copy() {
    let task = CopyTask::new(1);
    task.source.create_topic("orders", 1, &[]).unwrap();
    let document = task.document("onBadRecord: skip\nlimits.recordBytes: 4KiB");
    task.cluster.exits(
        &format!("task apply -f {} --start --wait", task.cluster.file(document)),
        5,
        &[],
    );
    run_printed(&task, &diagnose(&task, "failed", "message_size", &[]), "--override", "--wait");

    task.source.send("orders", &[ProducerRecord::value(vec![b'x'; 10_000])]);
    let problem = diagnose(&task, "topic_differs", "records_rejected", &["lacks 1 record "]);

    until("the log names the record", || {
        task.cluster.run(printed(&problem, "task logs")).contains("offset 0")
    });

    // The entry outlasts the owner that skipped the record.
    task.run("pause --wait");
    task.run("resume --wait");
    diagnose(&task, "topic_differs", "records_rejected", &["lacks 1 record "]);
    run_printed(&task, &problem, "task dismiss", "");
    wait_until_solved(&task);

    task.source.send("orders", &[0, 1].map(|_| ProducerRecord::value(vec![b'x'; 10_000])));
    diagnose(&task, "topic_differs", "records_rejected", &["lacks 2 records "]);
}
