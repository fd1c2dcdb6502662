//! Sample specs and names for tests.

use std::sync::Arc;

use tidewire_shared::documents::alert::When;
use tidewire_shared::documents::channel::{ChannelTransport, Shape, Webhook};
use tidewire_shared::documents::spec::{Delivery, KafkaTask, PostgresTask, Shards, TableName};
use tidewire_shared::{
    AlertRule, Channel, Fault, FaultKind, NodeName, Period, Phase, SecretRef, ShardId, TableReport,
    TableState, TaskId, TaskSpec,
};

/// Returns a CDC spec with one table.
pub(crate) fn spec(name: &str) -> Arc<TaskSpec> {
    spec_of(name, 0)
}

/// Returns a CDC spec with `1 + more` tables, parsed from its stored JSON form.
pub(crate) fn spec_of(name: &str, more: u8) -> Arc<TaskSpec> {
    let text = r#"{
        "name": "NAME",
        "source": {
            "hosts": ["127.0.0.1:5432"], "database": "shop", "user": "tidewire", "password": null,
            "tls": {"mode": "disable", "ca": null, "cert": null, "key": null},
            "slot": "managed", "publication": "managed",
            "heartbeat": {"mode": "auto", "interval": "10s", "table": null}
        },
        "target": {"brokers": ["127.0.0.1:9092"], "compression": "lz4", "properties": {}},
        "objects": [
            {"tables": [{"schema": "public", "table": "orders"}], "topic": "orders", "partitionBy": []}
        ],
        "format": {
            "kind": "dts_avro", "key": "json", "identityHeaders": false, "sourceTimestampUnit": "ms"
        },
        "partition": "by_primary_key",
        "keyChange": "split",
        "retry": {"connection": "720m", "other": "10m"},
        "limits": {"recordBytes": "1MiB"}
    }"#;
    let document = text.replace("NAME", name);
    let mut spec: PostgresTask = serde_json::from_str(&document).expect("a document");
    for number in 0..more {
        let table = TableName { schema: "public".to_owned(), table: format!("more_{number}") };
        spec.objects[0].tables.push(table);
    }
    Arc::new(spec.into())
}

/// Returns a copy spec with `shards` shards.
pub(crate) fn copy(name: &str, shards: u32) -> Arc<TaskSpec> {
    let text = r#"{
        "name": "NAME",
        "source": {"brokers": ["127.0.0.1:9092"], "properties": {}},
        "target": {"brokers": ["127.0.0.1:9093"], "compression": "keep", "properties": {}},
        "start": "earliest",
        "existingData": "stop",
        "topics": [{"topics": [], "exclude": [], "rename": "{topic}"}],
        "syncConfigs": {"enabled": true, "exclude": []},
        "shards": {"count": 1},
        "retry": {"connection": "720m", "other": "10m"},
        "limits": {"recordBytes": "1MiB"}
    }"#;
    let document = text.replace("NAME", name);
    let mut spec: KafkaTask = serde_json::from_str(&document).expect("a document");
    spec.shards = Shards::Count(shards);
    Arc::new(TaskSpec::KafkaToKafka(spec))
}

/// Like [`copy`], with the given delivery mode.
pub(crate) fn copy_with_delivery(name: &str, shards: u32, delivery: Delivery) -> Arc<TaskSpec> {
    let mut spec = copy(name, shards).as_ref().clone();
    if let TaskSpec::KafkaToKafka(task) = &mut spec {
        task.delivery = delivery;
    }
    spec.into()
}

/// Returns a CDC spec whose source password is the given stored secret.
pub(crate) fn with_secret(name: &str, secret: &str) -> Arc<TaskSpec> {
    let mut spec = postgres(&spec(name));
    spec.source.password = Some(SecretRef::Stored(secret.parse().expect("a secret name")));
    Arc::new(spec.into())
}

/// Extracts the PostgreSQL task from a spec.
pub(crate) fn postgres(spec: &TaskSpec) -> PostgresTask {
    spec.as_postgres().expect("a task from PostgreSQL").clone()
}

/// Returns a spec with one alert rule per channel, named `alert-0`, `alert-1` and so on.
pub(crate) fn alerting(name: &str, channels: &[String]) -> Arc<TaskSpec> {
    let mut spec = spec(name).as_ref().clone();
    let rule = |(at, channel): (usize, &String)| AlertRule {
        name: format!("alert-{at}").parse().expect("an alert name"),
        when: When {
            delay_above: None,
            phases: vec![Phase::Failed],
            health: Vec::new(),
            wal_above: None,
            warning: false,
            problem: false,
            lasting: Period(0),
        },
        to: vec![channel.parse().expect("a channel name")],
        repeat: Period(0),
    };
    *spec.alerts_mut() = channels.iter().enumerate().map(rule).collect();
    Arc::new(spec)
}

/// Returns a webhook channel with `secret` in its URL.
pub(crate) fn channel(name: &str, secret: &str) -> Channel {
    Channel {
        name: name.parse().expect("a channel name"),
        display_name: String::new(),
        way: ChannelTransport::Webhook(Webhook {
            url: SecretRef::Value(format!("https://hooks.example.com/{secret}")),
            shape: Shape::Plain,
            sign: None,
            ca: None,
        }),
    }
}

/// Returns a table that waits because of an error.
pub(crate) fn waiting_table(name: &str, published: bool, kind: FaultKind) -> TableReport {
    let fault = Fault::new(kind, "role tidewire", "is blocked").remedy("repair <task>");
    TableReport {
        state: TableState::Waiting,
        published,
        fault: Some(fault),
        ..TableReport::streaming(1, name.to_owned())
    }
}

pub(crate) fn node(number: u8) -> NodeName {
    format!("node-{number}").parse().expect("a node name")
}

pub(crate) fn task(number: u64) -> TaskId {
    format!("t{number}").parse().expect("a task id")
}

pub(crate) fn shard(number: u64) -> ShardId {
    ShardId { task: task(number), index: 0 }
}
