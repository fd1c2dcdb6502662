//! Reads the state of a Kafka Connect worker: whether a connector runs, and its stored offsets.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, ErrorKind};

use serde_json::Value;
use tidewire_import::Worker;
use tidewire_kafka::Settings;

use tidewire_shared::spec::KafkaTarget;
use tidewire_shared::{Fault, FaultKind};

use crate::Report;
use crate::cluster::{Cluster, REQUEST_TIMEOUT};

/// The latest value of each key.
type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

/// A connector that its worker does not run.
pub(crate) struct StoppedConnector {
    /// Its source partitions, each with its offset.
    pub(crate) offsets: Vec<(Value, Value)>,
}

impl StoppedConnector {
    pub(crate) fn find(
        name: Option<&str>,
        worker: &Worker,
        target: &KafkaTarget,
        report: &mut dyn Report,
    ) -> Result<Self, Fault> {
        let name = name.ok_or_else(|| {
            Fault::new(
                FaultKind::Configuration,
                "name",
                "is missing, and the connector's position is stored under it",
            )
            .remedy("add the connector's name to its configuration")
        })?;
        report.progress(&format!("reading the stored position of connector {name}"));
        let cluster = Cluster::new(Settings::for_inspection(
            worker.brokers.as_ref().unwrap_or(&target.brokers),
            &target.security,
        )?)?;
        check_stopped(name, worker, &cluster)?;
        let mut entries = Entries::new();
        for topic in &worker.offset_topics {
            entries.extend(read_topic(&cluster, topic)?.unwrap_or_else(|| {
                report.warn(format!(
                    "the offsets topic {topic} does not exist; check the worker's settings"
                ));
                Entries::new()
            }));
        }
        if let Some(path) = worker.offset_file.as_ref().filter(|_| worker.offset_topics.is_empty())
        {
            entries = read_file(path)?.unwrap_or_else(|| {
                report.warn(format!("the offsets file {path} does not exist here; if the worker has one, copy it to this path"));
                Entries::new()
            });
        }
        let offsets = entries.iter().map(|(key, value)| (payload(key), payload(value)));
        Ok(Self {
            offsets: offsets
                .filter(|(key, _)| key[0] == name)
                .map(|(key, offset)| (key[1].clone(), offset))
                .collect(),
        })
    }
}

/// Parses JSON that may be wrapped with a schema.
pub(crate) fn payload(bytes: &[u8]) -> Value {
    let mut value: Value = serde_json::from_slice(bytes).unwrap_or_default();
    match value.get("schema").is_some() && value.get("payload").is_some() {
        true => value["payload"].take(),
        false => value,
    }
}

fn check_stopped(name: &str, worker: &Worker, cluster: &Cluster) -> Result<(), Fault> {
    let Some(group) = &worker.group else { return Ok(()) };
    if !cluster.topics.has_members(group, REQUEST_TIMEOUT)? {
        return Ok(());
    }
    let Some(topic) = &worker.status_topic else {
        return Err(crate::still_running("the worker", format!("its group {group} has members")));
    };
    let statuses = read_topic(cluster, topic)?.ok_or_else(|| {
        let message = format!("cannot be found, so it is unknown whether connector {name} runs");
        Fault::new(FaultKind::Configuration, format!("status topic {topic}"), message)
            .remedy("check status.storage.topic and the user's ACLs, or stop the worker")
    })?;
    // A paused connector can be resumed by anyone, and keeps its connections.
    match statuses
        .get(format!("status-connector-{name}").as_bytes())
        .map(|it| payload(it)["state"].take())
    {
        Some(state) if state != "STOPPED" && state != "FAILED" => {
            Err(crate::still_running(format!("connector {name}"), format!("its state is {state}"))
                .remedy(format!("stop it with PUT /connectors/{name}/stop, or delete it")))
        }
        _ => Ok(()),
    }
}

/// Returns `None` if the topic does not exist.
fn read_topic(cluster: &Cluster, topic: &str) -> Result<Option<Entries>, Fault> {
    let (logs, mut entries) = (cluster.logs(|name| name == topic)?, Entries::new());
    cluster.read(&logs, |_, record| {
        let key = record.key.unwrap_or_default().to_vec();
        match record.value {
            Some(value) => entries.insert(key, value.to_vec()),
            None => entries.remove(&key),
        };
        true
    })?;
    Ok((!logs.is_empty()).then_some(entries))
}

/// Reads a `HashMap<byte[], byte[]>` in Java's serialization. Returns `None` if the file does not exist.
fn read_file(path: &str) -> Result<Option<Entries>, Fault> {
    let invalid = |problem: String| {
        Fault::new(FaultKind::Configuration, format!("offsets file {path}"), problem)
            .remedy("provide a readable copy of the worker's file at this path")
    };
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file.map_err(|error| invalid(error.to_string()))?,
    };
    java_map(file)
        .map(Some)
        .ok_or_else(|| invalid("is not a complete offsets file of Kafka Connect".to_owned()))
}

fn java_map(file: File) -> Option<Entries> {
    let content = jaded::Parser::new(BufReader::new(file)).ok()?.read().ok()?;
    let mut map = content.value()?.object_data()?.get_annotation(0)?;
    let (_capacity, size) = (map.read_i32().ok()?, map.read_i32().ok()?);
    let mut bytes = || {
        let items = map.read_object().ok()?.primitive_array().unwrap_or_default();
        items
            .iter()
            .map(
                |item| if let jaded::PrimitiveType::Byte(byte) = item { Some(*byte) } else { None },
            )
            .collect::<Option<Vec<_>>>()
    };
    (0..size).map(|_| bytes().zip(bytes())).collect()
}
