//! Tasks created through the admin API without the CLI.

use std::time::Duration;

use tidewire_cluster_tests::{kafka, postgres};
use tidewire_proto::admin::v1::{ApplyDocumentsRequest, ApplyTaskRequest, TaskRequest};
use tidewire_proto::task::v1 as pb;
use tidewire_proto::transport::admin_client;
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::postgres::PostgresAddress;
use tonic::transport::Channel;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A task with only a name, a source, a target and one table.
fn minimal_spec(address: PostgresAddress) -> pb::TaskSpec {
    let PostgresAddress { host, port, user, password, database, .. } = address;
    let hosts = vec![format!("{host}:{port}")];
    let password = Some(pb::SecretRef { place: Some(pb::secret_ref::Place::Value(password)) });
    let tables = vec![pb::TableName { table: "orders".into(), ..Default::default() }];
    let task = pb::PostgresTask {
        name: "orders".into(),
        source: Some(pb::PostgresSource { hosts, database, user, password, ..Default::default() }),
        target: Some(pb::KafkaTarget { brokers: vec![kafka().bootstrap()], ..Default::default() }),
        objects: vec![pb::ObjectRule { tables, ..Default::default() }],
        ..Default::default()
    };
    pb::TaskSpec { kind: Some(pb::task_spec::Kind::PostgresToKafka(task)) }
}

#[test]
fn minimal_task_replicates_and_equals_the_minimal_document() {
    let address = postgres().create_database("api_minimal").unwrap();
    let mut source = address.connect().unwrap();
    source.batch_execute("CREATE TABLE orders (id int PRIMARY KEY)").unwrap();
    let topic = "api_minimal.public.orders";
    kafka().create_topic(topic, 1, &[]).unwrap();
    let options = ClusterOptions { coordinators: 1, nodes: 1, ..ClusterOptions::default() };
    let cluster = Cluster::start(options).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let url = format!("http://{}", cluster.endpoints[0].trim_start_matches("http://"));
    let channel = runtime.block_on(Channel::from_shared(url).unwrap().connect()).unwrap();
    let mut admin = admin_client(channel);

    let apply =
        ApplyTaskRequest { spec: Some(minimal_spec(address.clone())), ..Default::default() };
    runtime.block_on(admin.apply_task(apply)).unwrap();
    let start = TaskRequest { name: "orders".into(), ..Default::default() };
    runtime.block_on(admin.start_task(start)).unwrap();
    cluster.wait("orders", "Synchronizing", TIMEOUT).unwrap();
    source.batch_execute("INSERT INTO orders VALUES (1), (2)").unwrap();
    cluster.wait("orders", "caught-up", TIMEOUT).unwrap();
    assert_eq!(Reader::all(kafka(), &[topic]).unwrap().len(), 2);

    let document = serde_json::json!({
        "apiVersion": "tidewire/v1", "kind": "postgres_to_kafka", "name": "orders",
        "source": {
            "hosts": [format!("{}:{}", address.host, address.port)], "database": address.database,
            "user": address.user, "password": {"value": address.password},
        },
        "target": {"brokers": [kafka().bootstrap()]},
        "objects": [{"tables": ["public.orders"]}],
    });
    let request = ApplyDocumentsRequest { text: document.to_string(), ..Default::default() };
    let applied = runtime.block_on(admin.apply_documents(request)).unwrap().into_inner();
    assert_eq!(applied.documents[0].outcome, "unchanged");
}
