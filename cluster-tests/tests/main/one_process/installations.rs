//! Two installations on one Kafka cluster. The first is never interrupted, and gets no foreign
//! record.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::servers::free_port;
use tidewire_testbed::servers::postgres::{POSTGRES_VERSION, PostgresAddress};

use super::{install, url};

/// Inserts a row, which must be the only one that the topic has ever got.
#[track_caller]
fn assert_undisturbed(machine: &Machine, task: &mut CdcTask) {
    task.insert(1..=1);
    machine.catch_up(&task.name);
    assert_eq!(task.ids_in(&task.name), [1]);
    assert_eq!(machine.count("retrying the shard"), 0, "{}", machine.log());
}

#[test(guarantee = "A task does not write to the topics of another cluster")]
fn second_server_with_the_same_database_name_needs_a_prefix() -> Result<()> {
    let other_server = dedicated_postgres(POSTGRES_VERSION, &[]);
    let [(production, first_init), (staging, second_init)] = [(postgres(), 1), (&other_server, 2)]
        .map(|(server, id)| {
            let database = server.create_database("twin").unwrap();
            let create = format!("{TABLE}; INSERT INTO t VALUES ({id})");
            database.connect().unwrap().batch_execute(&create).unwrap();
            let mut machine = Machine::default();
            machine.variables.push(("PGPASSWORD", database.password.clone()));
            let init =
                format!("init --source {} --brokers {}", url(&database), kafka().bootstrap());
            (machine, init)
        });
    production.write("tasks.yaml", &production.exits(&first_init, 0)[0]);
    let _first = production.run("");
    production.catch_up("twin");

    let [document, error] = staging.exits(&second_init, 5);
    assert_mentions(&error, &["twin.public.t", "--topic-prefix"]);
    staging.declare([document]);
    staging.assert_refused(5, &["topic_collision", "prefix"]);

    let [document, _] = staging.exits(&format!("{second_init} --topic-prefix staging"), 0);
    staging.declare([document]);
    let _second = staging.run("");
    for (machine, topic, id) in [(&staging, "staging.twin", 2), (&production, "twin", 1)] {
        machine.catch_up("twin");
        let records = kafka().records(&format!("{topic}.public.t"));
        assert_eq!(Vec::from_iter(records.iter().map(|it| it.json()["after"]["id"].take())), [id]);
        machine.exits("task delete twin --yes", 0);
    }
    Ok(())
}

#[test]
fn second_installation_runs_only_with_other_topics() {
    let lines = "snapshot.mode: initial\ntarget.createTopics: {enabled: true, partitions: 1}\nonBadRecord.deadLetterTopic: pair-dead";
    let mut first = CdcTask::named("pair-first").with(lines).create();
    let (production, _run) = install(&[&first]);
    let mut other = CdcTask::named("pair-other").with(lines).create();
    other.insert(100..=100);

    for name in ["pair-first", "pair-second"] {
        for source in [&first, &other] {
            let second = Machine::default();
            let document = source.document.clone().with(&format!("name: {name}"));
            second.declare([document.clone().with("objects.0.topic: pair-first")]);
            second.assert_refused(if name == source.name { 1 } else { 5 }, &["pair-first"]);

            second.declare([document.with(&format!("objects.0.topic: {name}.{}", source.name))]);
            let _run = second.run("");
            second.catch_up(name);
        }
    }
    assert_undisturbed(&production, &mut first);
}

#[test]
fn restored_copy_of_the_database_is_refused_before_any_fencing() -> Result<()> {
    let server = dedicated_postgres(POSTGRES_VERSION, &[]);
    let mut task = CdcTask::named("restored-copy").server(&server).create();
    let (production, _run) = install(&[&task]);
    let copy = server.standby(free_port()?)?;
    copy.promote()?;
    let database = PostgresAddress { database: task.name.clone(), ..copy.address().clone() };
    // Unlike a restored backup, a standby may have synchronized the slot.
    database.connect()?.batch_execute(
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots; INSERT INTO t VALUES (100)",
    )?;

    let staging = Machine::default();
    let document = task.document.clone().with(&format!("source.hosts: [{}]", database.hosts()));
    staging.declare([&document]);
    staging.assert_refused(2, &["may be a restored copy"]);
    let [_, error] = staging.exits(&staging.run_line("--source-moved"), 1);
    assert_mentions(&error, &["still runs elsewhere"]);
    staging.declare([document.with("name: staging")]);
    staging.assert_refused(5, &["topic_collision"]);
    assert_undisturbed(&production, &mut task);
    Ok(())
}

#[test]
fn new_table_waits_until_the_user_shares_the_topic_of_another_cluster() {
    let mut first = CdcTask::named("owned-u").create();
    let (production, _run) = install(&[&first]);
    let mut second = CdcTask::named("owned-t")
        .with("objects.0.tables: ['public.*']\nobjects.0.topic: 'owned-{table}'\nsnapshot.mode: initial")
        .start();
    second.sql("CREATE TABLE u (id int PRIMARY KEY); INSERT INTO u VALUES (100)");
    second.wait_for(|it| it["tables"].to_string().contains("belongs to task owned-u"));
    second.insert(2..=2);
    until("the other table continues", || second.ids_in("owned-t") == [2]);
    assert_undisturbed(&production, &mut first);

    second.run("precheck --override topic_collision");
    second.pause();
    second.resume();
    until("the topic is shared", || kafka().records("owned-u").len() == 2);
}

#[test]
fn copy_leaves_the_topics_of_other_services_alone() -> Result<()> {
    let [source, target] = [Broker::lease(), Broker::lease()];
    let services = [
        "_schemas",
        "connect-offsets",
        "mm2-status.a.internal",
        "heartbeats",
        "_confluent-metrics",
    ];
    for (broker, value) in [(&source, "source"), (&target, "target")] {
        for topic in services {
            broker.create_topic(topic, 1, &[])?;
            broker.write(topic, value, 0..1);
        }
    }
    source.create_topic("orders", 1, &[])?;
    let orders = source.write("orders", "order", 0..2);

    let machine = Machine::default();
    let init = format!("init --source {} --brokers {}", source.bootstrap(), target.bootstrap());
    let [document, notes] = machine.exits(&init, 0);
    assert_mentions(&notes, &services);

    let all = Document::copy("all", &source.bootstrap(), &target.bootstrap());
    let (_, report) = cluster().precheck(all);
    let remedy =
        report.iter().find(|item| item["name"] == "topic_data").unwrap()["remedy"].to_string();
    assert!(
        remedy.contains("exclude") && !remedy.contains("delete") && !remedy.contains("append"),
        "{remedy}"
    );

    machine.declare([&document]);
    let _run = machine.run("");
    machine.catch_up("copy");
    let second = Machine::default();
    second.declare([&document]);
    second.assert_refused(1, &["still runs elsewhere"]);
    assert_eq!(target.values("orders"), orders);

    source.create_topic("device-disconnect-status", 1, &[])?;
    let statuses = source.write("device-disconnect-status", "status", 0..2);
    machine.catch_up("copy");
    assert_eq!(target.values("device-disconnect-status"), statuses);
    for topic in services {
        assert_eq!(target.values(topic), ["target 0"]);
    }
    Ok(())
}

#[test]
fn new_topic_of_a_copy_does_not_replace_that_of_another_cluster() -> Result<()> {
    let mut first = CdcTask::named("claimed-orders").create();
    let (production, _run) = install(&[&first]);
    let copy = CopyTask::between(Broker::lease(), kafka().clone(), TestCluster::start(1, 1));
    copy.source.create_topic("claimed-other", 1, &[])?;
    copy.start("existingData: rewrite");
    copy.source.create_topic("claimed-orders", 1, &[])?;
    copy.source.write("claimed-orders", "foreign", 0..1);
    copy.wait_for_problem("belongs to task claimed-orders");
    assert_undisturbed(&production, &mut first);
    Ok(())
}
