//! Tasks created through the admin API without the CLI.

use tidewire_cluster_tests::prelude::*;
use tidewire_proto::admin::v1::{ApplyDocumentsRequest, ApplyTaskRequest, TaskRequest};
use tidewire_proto::task::v1 as pb;
use tidewire_proto::transport::admin_client;
use tidewire_testbed::servers::postgres::PostgresAddress;
use tonic::transport::Channel;

const NAME: &str = "api-minimal";

/// A task with only a name, a source, a target and one table.
fn minimal_spec(address: PostgresAddress) -> pb::TaskSpec {
    let PostgresAddress { host, port, user, password, database, .. } = address;
    let hosts = vec![format!("{host}:{port}")];
    let password = Some(pb::SecretRef { place: Some(pb::secret_ref::Place::Value(password)) });
    let tables = vec![pb::TableName { table: "orders".into(), ..Default::default() }];
    let task = pb::PostgresTask {
        name: NAME.into(),
        source: Some(pb::PostgresSource { hosts, database, user, password, ..Default::default() }),
        target: Some(pb::KafkaTarget { brokers: vec![kafka().bootstrap()], ..Default::default() }),
        objects: vec![pb::ObjectRule { tables, ..Default::default() }],
        ..Default::default()
    };
    pb::TaskSpec { kind: Some(pb::task_spec::Kind::PostgresToKafka(task)) }
}

#[test(main_path, guarantee = "A task from the gRPC API equals one from a document")]
fn minimal_task_replicates_and_equals_the_minimal_document() -> Result<()> {
    let mut task = CdcTask::named(NAME).schema("CREATE TABLE orders (id int PRIMARY KEY)").create();
    let topic = format!("{NAME}.public.orders");
    kafka().create_topic(&topic, 1, &[])?;
    let runtime = tokio::runtime::Runtime::new()?;
    let endpoint = Channel::from_shared(cluster().endpoints[0].clone())?;
    let mut admin = admin_client(runtime.block_on(endpoint.connect())?);

    let spec = Some(minimal_spec(task.address.clone()));
    runtime.block_on(admin.apply_task(ApplyTaskRequest { spec, ..Default::default() }))?;
    runtime.block_on(admin.start_task(TaskRequest { name: NAME.into(), ..Default::default() }))?;
    task.wait("Synchronizing");
    task.sql("INSERT INTO orders VALUES (1), (2)");
    task.catch_up();
    assert_eq!(kafka().records(&topic).len(), 2);

    let address = &task.address;
    let document = json!({
        "apiVersion": "tidewire/v1", "kind": "postgres_to_kafka", "name": NAME,
        "source": {
            "hosts": [format!("{}:{}", address.host, address.port)], "database": address.database,
            "user": address.user, "password": {"value": address.password},
        },
        "target": {"brokers": [kafka().bootstrap()]},
        "objects": [{"tables": ["public.orders"]}],
    });
    let request = ApplyDocumentsRequest { text: document.to_string(), ..Default::default() };
    let applied = runtime.block_on(admin.apply_documents(request))?.into_inner();
    assert_eq!(applied.documents[0].outcome, "unchanged");
    Ok(())
}
