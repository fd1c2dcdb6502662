//! `tidewire init` and `tidewire run`.

mod advice;
mod client_libraries;
mod files;
mod installations;
mod supervisor;

use std::fs;
use std::process::Command;

use tidewire_cluster_tests::deployment::repository_path;
use tidewire_cluster_tests::prelude::*;
use tidewire_proto::admin::v1::GetTaskRequest;
use tidewire_proto::transport::admin_client;
use tidewire_testbed::cluster::binary;
use tidewire_testbed::copy_load::CopyLoad;
use tidewire_testbed::oracle::CopyProof;
use tidewire_testbed::previous_release;
use tidewire_testbed::process::Process;
use tidewire_testbed::servers::free_port;
use tidewire_testbed::servers::old_kafka::{OldKafka, V0_10, V1_0};
use tidewire_testbed::servers::postgres::PostgresAddress;
use tidewire_testbed::wait::TIMEOUT;
use tonic::transport::Channel;

fn url(PostgresAddress { host, port, user, database, .. }: &PostgresAddress) -> String {
    format!("postgres://{user}@{host}:{port}/{database}")
}

/// Starts `tidewire run` with the documents of `tasks`, and waits until they have caught up.
fn install(tasks: &[&CdcTask]) -> (Machine, Process) {
    let machine = Machine::default();
    machine.declare(tasks.iter().map(|task| &task.document));
    let run = machine.run("");
    for task in tasks {
        machine.catch_up(&task.name);
    }
    (machine, run)
}

fn stop(mut run: Process) {
    run.stop(Signal::TERM, TIMEOUT);
}

fn wait_for_more(kafka: &Broker, topic: &str) {
    let before = until("the topic exists", || kafka.stable_offsets(topic).map(Some));
    until("more records are delivered", || kafka.stable_offsets(topic).map(|now| now > before));
}

/// Secures the process and adds two coordinators, as docs/guides/one-process.md describes.
fn grow(machine: &mut Machine) -> Result<Vec<Process>> {
    machine.exits(
        &format!("cluster init --dir tls --coordinators c1={} --nodes local", machine.address),
        0,
    );
    machine.variables.push(("TIDEWIRE_CA", "tls/admin/ca.crt".into()));
    machine.variables.push(("TIDEWIRE_TOKEN_FILE", "tls/admin/admin.token".into()));
    let mut processes = vec![machine.run(
        "--coordinator-config tls/c1/coordinator.yaml --node-config tls/local/node.yaml \
         --data-dir .local/state/tidewire --allow-env PGPASSWORD",
    )];
    machine.write("join.token", &machine.exits("cluster join-token --role coordinator", 0)[0]);
    machine.variables.clear();
    for name in ["c2", "c3"] {
        processes.push(machine.spawn(&format!(
            "coordinator --name {name} --listen 127.0.0.1:{} --data-dir {name} --join {} \
             --join-token-file join.token",
            free_port()?,
            machine.address
        )));
    }
    machine.variables.push(("TIDEWIRE_CA", "tls/admin/ca.crt".into()));
    machine.variables.push(("TIDEWIRE_TOKEN_FILE", "tls/admin/admin.token".into()));
    until("three coordinators vote", || {
        let status = machine.query("cluster status")?;
        anyhow::Ok(items(&status["members"]).filter(|it| it["role"] != "learner").count() == 3)
    });
    Ok(processes)
}

#[test(
    guarantee = "`init` and `run` deliver each change once across kills, a lost data directory \
                 and growth into a cluster"
)]
fn each_change_arrives_once_across_kills_a_lost_data_directory_and_growth() -> Result<()> {
    let (kafka, database) = (Broker::lease(), postgres().create_database("one_process")?);
    let mut client = database.connect()?;
    client.batch_execute(
        "CREATE TABLE t (id serial PRIMARY KEY); INSERT INTO t SELECT FROM generate_series(1, 50);
         CREATE TABLE log (line text); CREATE TABLE 订单 (id int PRIMARY KEY)",
    )?;
    let mut machine = Machine::default();
    machine.variables.push(("PGPASSWORD", database.password.clone()));
    let init = format!("init --source {} --brokers {}", url(&database), kafka.bootstrap());
    let [document, notes] = machine.exits(&init, 0);
    assert_mentions(&document, &["{env: PGPASSWORD}", "tidewire/v2"]);
    assert_mentions(&notes, &[r#"ALTER TABLE "public"."log" REPLICA IDENTITY FULL"#]);
    machine.write("tasks.yaml", &document);

    let mut run = machine.run("");
    // A row that is inserted during the snapshot may be in both the snapshot and the stream.
    machine.catch_up("one-process");
    client.batch_execute("CREATE TABLE 客户 (LIKE 订单 INCLUDING ALL)")?;
    let topic = "one_process.public.t";
    let (writing, stopped) = std::sync::mpsc::sync_channel::<()>(0);
    let writer = std::thread::spawn(move || {
        while stopped.recv_timeout(Duration::from_millis(20)).is_err() {
            client.batch_execute("INSERT INTO t SELECT FROM generate_series(1, 3)").unwrap();
        }
        client.query_one("SELECT max(id) FROM t", &[]).unwrap().get::<_, i32>(0)
    });
    wait_for_more(&kafka, topic);
    let id = machine.query("task get one-process")?["id"].clone();

    let mut second = Machine::default();
    second.variables = machine.variables.clone();
    second.write("tasks.yaml", &document);
    second.assert_refused(1, &["still runs elsewhere"]);

    run.stop(Signal::KILL, TIMEOUT);
    run = machine.run("");
    wait_for_more(&kafka, topic);
    run.stop(Signal::KILL, TIMEOUT);
    machine.lose_data_directory();
    let is_idle =
        "SELECT FROM pg_replication_slots WHERE database = current_database() AND NOT active";
    until("the slot is free", || anyhow::Ok(database.connect()?.query(is_idle, &[])?.len() == 1));
    second.write("tasks.yaml", format!("{document}format: {{decimal: double}}"));
    second.assert_refused(2, &["cannot change"]);
    run = machine.run("");
    wait_for_more(&kafka, topic);
    assert_eq!(machine.query("task get one-process")?["id"], id);
    process::signal(run.pid(), Signal::TERM)?;
    assert_eq!(run.exit_code()?, Some(0), "{}", machine.log());
    assert!(!machine.log().contains("work stream failed"), "{}", machine.log());

    let _cluster = grow(&mut machine)?;
    wait_for_more(&kafka, topic);
    writing.send(())?;
    let last = writer.join().unwrap();
    machine.catch_up("one-process");
    let records = kafka.records(topic);
    let mut ids =
        Vec::from_iter(records.iter().map(|it| it.json()["after"]["id"].as_i64().unwrap()));
    ids.sort_unstable();
    assert!(ids == Vec::from_iter(1..=i64::from(last)), "{} records for {last} rows", ids.len());
    assert_eq!(kafka.topics()?.iter().filter(|it| it.contains("public._u")).count(), 2);

    machine.exits("task delete one-process --yes", 0);
    assert_eq!(database.connect()?.query(is_idle, &[])?.len(), 0, "the slot is still managed");
    Ok(())
}

#[test]
fn copy_is_reloaded_stays_paused_and_continues_without_its_data_directory() -> Result<()> {
    let (kafka, machine) = (Broker::lease(), Machine::default());
    kafka.create_topic("orders", 3, &[])?;
    let load = CopyLoad::start(&kafka, "orders", 3, 60)?;
    // A cluster cannot be copied into itself under the same names.
    let [document, error] =
        machine.exits(&format!("init --source {0} --brokers {0}", kafka.bootstrap()), 5);
    assert_mentions(&error, &["loop"]);
    machine.write("tasks.yaml", &document);
    machine.exits(&format!("run -f tasks.yaml --listen {}", machine.address), 5);
    machine.exits("run -f tasks.yaml --listen 0.0.0.0:7400", 2);

    let document = document.replace("- all: true", "- {match: [orders], rename: copied}");
    machine.write("tasks.yaml", format!("{document}shards: 1"));
    let mut run = machine.run("");
    wait_for_more(&kafka, "copied");
    machine.exits("task pause copy", 0);
    for (text, logged) in [("shards: [", "tasks.yaml:"), ("shards: 2", "take revision 2")] {
        machine.write("tasks.yaml", format!("{document}{text}"));
        process::signal(run.pid(), Signal::HUP)?;
        until(logged, || machine.log().contains(logged));
    }
    until("the task stays paused", || machine.log().contains("task copy stays Paused"));
    machine.exits("task resume copy --wait", 0);
    machine.catch_up("copy");

    run.stop(Signal::KILL, TIMEOUT);
    machine.lose_data_directory();
    // A start that fails must not keep the next one from finding the position.
    machine.write("other.yaml", document.replace("name: copy", "name: mistyped"));
    machine.exits(&format!("run -f other.yaml --listen {}", machine.address), 5);
    let _run = machine.run("");
    wait_for_more(&kafka, "copied");
    let written = load.finish()?;
    machine.catch_up("copy");
    let mut proof = CopyProof::default();
    proof.compare("orders", &kafka.records("orders"), &kafka.records("copied"));
    assert!(proof.holds() && proof.originals == written, "{written} records written\n{proof}");
    Ok(())
}

#[test(main_path, guarantee = "`run` opens the data directory of an earlier release")]
fn data_directory_of_release_0_4_keeps_its_cluster_and_its_secret() -> Result<()> {
    let machine = Machine::default();
    let archive = repository_path("cli/fixtures/0.4.0/run-home.tar.gz");
    process::run(Command::new("tar").arg("-xzf").arg(archive).current_dir(machine.path("")))?;
    let name = "released-directory";
    let mut task = CdcTask::named(name).with("source.password: {secret: shop-password}").create();
    machine.write("tasks.yaml", &task.document);

    let _run = machine.run("");
    let status = machine.query("cluster status")?;
    assert_eq!(status["clusterId"], "hszj7c");
    assert_eq!(status["clusterVersion"], 7, "the version is raised to the oldest supported one");
    machine.catch_up(name);
    task.insert(1..=2);
    machine.catch_up(name);
    assert_eq!(task.ids_in(name), [1, 2]);
    machine.exits(&format!("task delete {name} --yes"), 0);
    Ok(())
}

#[test]
#[ignore = "needs the previous release"]
fn task_of_the_previous_release_continues_with_or_without_its_directory() -> Result<()> {
    for (name, keeps_directory) in [("released-state", true), ("released-position", false)] {
        let mut task = CdcTask::named(name).create();
        let mut machine = Machine::with_binary(previous_release::binary()?);
        machine.declare([&task.document]);
        let run = machine.run("");
        machine.catch_up(name);
        task.insert(1..=2);
        machine.catch_up(name);
        stop(run);

        task.insert(3..=4);
        if !keeps_directory {
            machine.lose_data_directory();
        }
        machine.binary = binary()?;
        let _run = machine.run("");
        task.insert(5..=6);
        machine.catch_up(name);
        assert_eq!(task.ids_in(name), [1, 2, 3, 4, 5, 6]);
        assert_eq!(machine.query(&format!("task get {name}"))?["revision"], 1);
    }
    Ok(())
}

#[test]
#[ignore = "needs the previous release"]
fn tables_keep_the_topics_that_the_previous_release_gave_them() -> Result<()> {
    let name = "released-names";
    let mut task = CdcTask::named(name).with("objects.0: {tables: ['public.*']}\nsnapshot.mode: initial\ntarget.createTopics: {enabled: true, partitions: 1}").create();
    let mut add = |machine: &Machine, table: &str, id: i32| {
        machine.catch_up(name);
        task.client
            .batch_execute(&format!(
                "CREATE TABLE {table} (LIKE t INCLUDING ALL); INSERT INTO {table} VALUES ({id})"
            ))
            .unwrap();
        machine.catch_up(name);
    };
    let mut machine = Machine::with_binary(previous_release::binary()?);
    machine.declare([&task.document]);
    let run = machine.run("");
    add(&machine, "商品", 1);
    add(&machine, "库存", 2);
    stop(run);

    machine.binary = binary()?;
    let _run = machine.run("");
    add(&machine, "订单", 3);
    task.sql("INSERT INTO 库存 VALUES (4)");
    machine.catch_up(name);
    assert_eq!(task.ids_in("released-names.public.__"), [1]);
    assert_eq!(task.ids_in("released-names.public.__-cb423305cca9"), [2, 4]);
    let status = machine.query(&format!("task get {name}"))?;
    assert_eq!(status["problemCount"], 0, "{status}");
    Ok(())
}

#[test]
fn init_writes_a_working_document_for_old_brokers() -> Result<()> {
    for (name, version) in [("initold", V1_0), ("initoldest", V0_10)] {
        let kafka = OldKafka::start(version)?;
        let database = postgres().create_database(name)?;
        let mut client = database.connect()?;
        client.batch_execute(
            "CREATE TABLE 商品 (id int PRIMARY KEY); CREATE TABLE 库存 (id int PRIMARY KEY)",
        )?;
        let mut machine = Machine::default();
        machine.variables.push(("PGPASSWORD", database.password.clone()));
        let init = format!(
            "init --source {} --brokers {} --tables public.商品,public.库存",
            url(&database),
            kafka.bootstrap()
        );
        let [document, notes] = machine.exits(&init, 0);
        assert_mentions(&notes, &["can repeat records", "existing rows are not delivered"]);

        machine.write("tasks.yaml", &document);
        let _run = machine.run("");
        machine.catch_up(name);
        client.batch_execute(
            "INSERT INTO 商品 VALUES (1); INSERT INTO 库存 VALUES (2); UPDATE 库存 SET id = 3",
        )?;
        machine.catch_up(name);
        let records = kafka.records(&[&format!("{name}.public._u5546_u54c1")])?;
        assert_eq!(Vec::from_iter(records.iter().map(|it| it.json()["after"]["id"].take())), [1]);
        machine.exits(&format!("task delete {name} --yes"), 0);
    }
    Ok(())
}

/// Runs `init` as a new role, the script that it prints, and then the task. Returns the script.
fn start_as_new_role(name: &str, owner: &str, flags: &str) -> Result<String> {
    let database = postgres().create_database(name)?;
    let mut client = database.connect()?;
    client.batch_execute(&format!(
        "CREATE ROLE {name} LOGIN PASSWORD 'secret'; CREATE ROLE {name}_owner;
         CREATE SCHEMA app AUTHORIZATION {owner}; CREATE TABLE app.log (line text);
         CREATE TABLE app.tmp (id int PRIMARY KEY);
         CREATE TABLE app.internal (id int PRIMARY KEY); ALTER EXTENSION plpgsql ADD TABLE app.internal"
    ))?;
    // The precheck would list only five.
    let topics = Vec::from_iter((0..7).map(|number| format!("{name}.app.t{number}")));
    for table in &topics {
        client.batch_execute(&format!(
            "CREATE TABLE {table} (id int PRIMARY KEY, api_key text); INSERT INTO {table} VALUES (1);
             ALTER TABLE {table} OWNER TO {owner}"
        ))?;
    }
    let source = url(&PostgresAddress { user: format!("{name}:secret"), ..database });
    let brokers = kafka().bootstrap();
    let init = format!("init --source {source} --brokers {brokers} --exclude app.tmp {flags}");

    let machine = Machine::default();
    let [document, error] = machine.exits(&init, 5);
    let is_statement = |line: &&str| line.starts_with(' ') && line.ends_with(';');
    let script = error.lines().filter(is_statement).collect::<Vec<_>>().join("\n");
    // An administrator who may not set the limit gets no error.
    let limit = script.lines().find(|line| line.contains("temp_file_limit")).unwrap();
    client.batch_execute(&format!("SET ROLE {name}; {limit} RESET ROLE"))?;
    client.batch_execute(&script)?;
    let [again, notes] = machine.exits(&init, 0);
    assert!(error.contains("has no temp_file_limit") && !notes.contains("temp_file_limit"));
    assert_eq!(again, document);
    assert_mentions(&notes, &["contains a password", "selected 7 of 8 tables", "app.t6.api_key"]);

    machine.write("tasks.yaml", &document);
    let _run = machine.run("");
    machine.catch_up(name);
    let mut created = kafka().topics()?;
    created.retain(|topic| topic.starts_with(&format!("{name}.")));
    created.retain(|topic| *topic != format!("{name}.dead-letters"));
    created.sort();
    assert_eq!(created, topics);
    until("each table has its row", || topics.iter().all(|it| kafka().records(it).len() == 1));
    assert_eq!(machine.query(&format!("task get {name}"))?["tables"][0]["state"], "left_out");
    client.batch_execute("UPDATE app.log SET line = 'the application still works'")?;
    machine.exits(&format!("task delete {name} --yes"), 0);
    Ok(script)
}

#[test(guarantee = "`init` lists the statements that a new role needs")]
fn init_lists_the_statements_that_a_new_role_needs() -> Result<()> {
    let script = start_as_new_role("unprepared", "CURRENT_USER", "")?;
    assert!(!script.contains("OWNER TO") && !script.contains(r#"GRANT ""#), "{script}");
    Ok(())
}

#[test]
fn init_makes_the_role_a_member_of_the_owner_unless_it_may_only_read() -> Result<()> {
    let script = start_as_new_role("joiner", "joiner_owner", "")?;
    assert_mentions(&script, &[r#"GRANT "joiner_owner""#]);
    let script =
        start_as_new_role("onlooker", "onlooker_owner", "--publication cdc --tables app.*")?;
    assert!(!script.contains("onlooker_owner") && !script.contains("GRANT CREATE"), "{script}");
    Ok(())
}

#[test(guarantee = "The document of `init` selects later schemas")]
fn init_has_every_statement_in_json_and_selects_later_schemas() -> Result<()> {
    let database = postgres().create_database("tenants")?;
    let mut client = database.connect()?;
    client.batch_execute(
        "CREATE ROLE tenants LOGIN PASSWORD 'secret'; CREATE SCHEMA a AUTHORIZATION tenants; SET ROLE tenants;
         CREATE TABLE a.t (id int PRIMARY KEY); CREATE TABLE a.log (line text);
         ALTER TABLE a.t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; RESET ROLE",
    )?;
    let source = url(&PostgresAddress { user: "tenants:secret".into(), ..database });
    let init = format!("init --source {source} --brokers {}", kafka().bootstrap());

    let machine = Machine::default();
    let [json, _] = machine.exits(&format!("{init} -o json"), 5);
    let plan: Value = serde_json::from_str(&json)?;
    assert_mentions(&plan["optionalSql"][0]["cost"].to_string(), &["WAL"]);
    for sql in items(&plan["sql"]).chain(items(&plan["optionalSql"]).map(|line| &line["sql"])) {
        client.batch_execute(sql.as_str().unwrap())?;
    }
    let [document, notes] = machine.exits(&init, 0);
    assert_mentions(&notes, &["selected 2 of 2 tables"]);

    machine.write("tasks.yaml", &document);
    let _run = machine.run("");
    machine.catch_up("tenants");
    client.batch_execute(
        "CREATE SCHEMA tool; ALTER EXTENSION plpgsql ADD SCHEMA tool; CREATE TABLE tool.t (id int PRIMARY KEY);
         SET ROLE tenants; CREATE SCHEMA b; CREATE TABLE b.t (id int PRIMARY KEY); INSERT INTO b.t VALUES (1)",
    )?;
    machine.catch_up("tenants");
    until("the later schema is delivered", || kafka().records("tenants.b.t").len() == 1);
    assert_eq!(items(&machine.query("task get tenants")?["tables"]).count(), 3);
    machine.exits("task delete tenants --yes", 0);
    Ok(())
}

#[test]
fn init_reads_client_properties_and_names_a_listener_without_sasl() {
    let machine = Machine::default();
    machine.write(
        "client.properties",
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nlinger.ms=5\nsasl.jaas.config=\
         org.apache.kafka.common.security.plain.PlainLoginModule required username=\"u\" password=\"p\";",
    );
    let brokers = kafka().bootstrap();
    let init =
        format!("init --source {brokers} --brokers {brokers} --target-config client.properties");
    let [document, error] = machine.exits(&init, 5);
    assert_mentions(&document, &["sasl_plaintext", "password: {value: p}"]);
    assert_mentions(&error, &["this listener has no SASL"]);
}

#[test(
    guarantee = "A task's shortest document changes nothing, and `apply --diff` reports a refusal"
)]
fn v1_task_moves_to_v2_only_with_its_shortest_document() -> Result<()> {
    let task = CdcTask::named("moved-to-v2").start();
    let cluster = &task.cluster;
    let relabelled = cluster.file(task.document.clone().v2());
    for flags in ["--diff", ""] {
        cluster.exits(&format!("apply -f {relabelled} {flags}"), 4, &["cannot change"]);
    }

    let short = cluster.run("task get moved-to-v2 --document --short");
    assert!(short.contains("tidewire/v2") && !short.contains("retry"), "{short}");
    let from_api = tokio::runtime::Runtime::new()?.block_on(async {
        let channel = Channel::from_shared(cluster.endpoints[0].clone())?.connect_lazy();
        let request = GetTaskRequest { name: task.name.clone() };
        anyhow::Ok(admin_client(channel).get_task_document(request).await?.into_inner().text)
    })?;
    assert_mentions(&short, &[from_api.trim()]);
    assert_eq!(
        cluster.query(&format!("apply -f {}", cluster.file(short)))[0]["outcome"],
        "unchanged"
    );
    Ok(())
}

#[test(guarantee = "`apply --prune` deletes only what is not declared, and only if confirmed")]
fn directory_is_compared_with_the_cluster_and_pruned() -> Result<()> {
    let (cluster, directory) = (TestCluster::start(1, 1), tempfile::tempdir()?);
    let write = |name: &str, lines: &str| {
        let document = Document::copy(name, &kafka().bootstrap(), &kafka().bootstrap()).with(lines);
        fs::write(directory.path().join(format!("{name}.yaml")), document.to_string())
    };
    let apply = format!("apply -f {}", directory.path().display());
    let outcomes = |flags: &str| {
        let report = cluster.query(&format!("{apply} {flags}"));
        Vec::from_iter(
            items(&report).map(|it| format!("{} {}", it["name"], it["outcome"]).replace('"', "")),
        )
    };
    let login =
        "target.security: {protocol: sasl_ssl, mechanism: PLAIN, user: u, password: {value: hush}}";
    for (name, lines) in [("changed", "shards: 1"), ("gone", ""), ("same", ""), ("secret", login)] {
        write(name, lines)?;
    }
    cluster.run(&apply);
    let stored = cluster.run("task get secret --document");
    assert!(!stored.contains("hush"), "{stored}");
    assert_eq!(
        cluster.query(&format!("apply -f {}", cluster.file(stored)))[0]["outcome"],
        "unchanged"
    );

    write("changed", "shards: 2")?;
    write("new", "")?;
    fs::remove_file(directory.path().join("gone.yaml"))?;
    let expected = [
        "changed to change",
        "new to create",
        "same unchanged",
        "secret unknown",
        "gone to delete",
    ];
    assert_eq!(outcomes("--diff --prune"), expected);
    assert_mentions(&cluster.run(&format!("{apply} --diff")), &["\n-shards: 1\n+shards: 2\n"]);
    cluster.exits(&format!("{apply} --prune"), 2, &["task gone", "--yes"]);
    cluster.exits(&format!("{apply}/new.yaml --prune --yes"), 2, &["directory"]);
    fs::create_dir(directory.path().join("team"))?;
    cluster.exits(&format!("{apply} --prune --yes"), 2, &["subdirectory"]);
    fs::remove_dir(directory.path().join("team"))?;
    cluster.exits("task get new", 3, &[]);
    assert_eq!(outcomes("--prune --yes")[4], "gone deleted");
    cluster.exits("task get gone", 3, &[]);
    Ok(())
}
