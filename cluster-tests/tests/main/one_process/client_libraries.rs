//! Reads the topic of `init` with the Kafka libraries of other languages.

use tidewire_cluster_tests::prelude::*;
use tidewire_cluster_tests::servers::wait_for_markers;
use tidewire_testbed::client_library::Library;

use super::url;

/// The topic has a snapshot, an aborted transaction and changes.
fn assert_reads_committed_records(library: Library, name: &str) -> Result<()> {
    let (kafka, database) = (Broker::lease(), postgres().create_database(name)?);
    let mut client = database.connect()?;
    let insert = "INSERT INTO t SELECT FROM generate_series(1, 100)";
    client.batch_execute(&format!("CREATE TABLE t (id serial PRIMARY KEY); {insert}"))?;

    let mut machine = Machine::default();
    machine.variables.push(("PGPASSWORD", database.password.clone()));
    let init = format!("init --source {} --brokers {}", url(&database), kafka.bootstrap());
    machine.write("tasks.yaml", &machine.exits(&init, 0)[0]);
    let _run = machine.run("");
    machine.catch_up(name);

    let topic = format!("{name}.public.t");
    until("the snapshot is committed", || kafka.values(&topic).len() == 100);
    let mut writer = Writer::start(&kafka, "none", Some(name))?;
    writer.begin()?;
    let aborted = ProducerRecord { key: Some(b"key".into()), ..ProducerRecord::value("aborted") };
    writer.send(&topic, &[aborted])?;
    writer.abort()?;
    wait_for_markers(&kafka, &topic)?;
    client.batch_execute(insert)?;
    until("the changes are committed", || kafka.values(&topic).len() == 200);

    let mut expected = kafka.values(&topic);
    expected.sort_unstable();
    assert_eq!(library.consume(&kafka.bootstrap(), &topic)?.values(200)?, expected);
    machine.exits(&format!("task delete {name} --yes"), 0);
    Ok(())
}

#[test]
#[ignore = "needs npm and pip"]
fn kafkajs_reads_the_topic_of_init_as_installed() -> Result<()> {
    assert_reads_committed_records(Library::KafkaJs, "kafkajs")
}

#[test]
#[ignore = "needs npm and pip"]
fn kafka_python_reads_the_topic_of_init_as_installed() -> Result<()> {
    assert_reads_committed_records(Library::KafkaPython, "kafkapython")
}

#[test]
#[ignore = "needs Go"]
fn kafka_go_reads_only_committed_records_with_the_loop_of_the_guide() -> Result<()> {
    assert_reads_committed_records(Library::KafkaGo, "kafkago")
}
