//! Reads the state of a Kafka Connect worker: whether a connector runs, and its stored offsets.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, ErrorKind};
use std::time::{Duration, Instant};

use serde_json::Value;
use tidewire_cdc::values::envelope::payload;
use tidewire_import::ConnectWorker;
use tidewire_kafka::KafkaSettings;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_shared::documents::spec::KafkaTarget;
use tidewire_shared::{Fault, FaultKind};

use crate::cluster::{READ_TIMEOUT, REQUEST_TIMEOUT};
use crate::{ConnectApi, TakeoverOptions, TakeoverReport};

const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The latest value of each key.
type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

/// Returns a connector's source partitions, each with its offset. Except in a dry run, fails if it
/// runs.
pub(crate) fn stored_offsets(
    name: Option<&str>,
    worker: &ConnectWorker,
    target: &KafkaTarget,
    options: TakeoverOptions<'_>,
    report: &mut dyn TakeoverReport,
) -> Result<Vec<(Value, Value)>, Fault> {
    let name = name.ok_or_else(|| {
        Fault::new(
            FaultKind::Configuration,
            "name",
            "is missing, and the connector's position is stored under it",
        )
        .remedy("add the connector's name to its configuration")
    })?;

    report.progress(&format!("reading the stored position of connector {name}"));
    let brokers = worker.brokers.as_ref().unwrap_or(&target.brokers);
    let topics = KafkaAdmin::new(&KafkaSettings::for_inspection(brokers, &target.security)?)?;

    let running = match options.api {
        Some(api) => activity_in_api(name, api)?,
        None => activity_in_topic(name, worker, &topics)?,
    };
    if !options.is_dry_run
        && let Some(fault) = running
    {
        return Err(fault);
    }

    if let Some(offsets) = options.api.map(|api| api.offsets(name)).transpose()?.flatten() {
        return Ok(offsets);
    }
    let entries = read_offsets(worker, &topics, report)?;
    let offsets = entries.iter().map(|(key, value)| (payload(key), payload(value)));
    // The key of a stored offset is `[CONNECTOR, SOURCE_PARTITION]`.
    let of_connector = offsets.filter(|(key, _)| key[0] == name);
    Ok(of_connector.map(|(key, offset)| (key[1].clone(), offset)).collect())
}

fn read_offsets(
    worker: &ConnectWorker,
    topics: &KafkaAdmin,
    report: &mut dyn TakeoverReport,
) -> Result<Entries, Fault> {
    if worker.offset_topics.is_empty() {
        let Some(path) = &worker.offset_file else {
            let message = "only the worker's settings say where the connector's position is stored";
            return Err(Fault::new(FaultKind::Configuration, "--take-over", message)
                .remedy("provide them with --worker FILE; it must set offset.storage.topic or offset.storage.file.filename"));
        };
        return Ok(read_file(path)?.unwrap_or_else(|| {
            report.warn(format!("the offsets file {path} does not exist here; if the worker has one, copy it to this path"));
            Entries::new()
        }));
    }
    let mut entries = Entries::new();
    for topic in &worker.offset_topics {
        entries.extend(read_topic(topics, topic)?.unwrap_or_else(|| {
            report.warn(format!(
                "the offsets topic {topic} does not exist; check the worker's settings"
            ));
            Entries::new()
        }));
    }
    Ok(entries)
}

/// Returns the error that says why a connector with these states counts as running, if it does.
fn activity(name: &str, connector: &Value, tasks: &[Value]) -> Option<Fault> {
    // A paused connector counts as running, because anyone can resume it and it keeps its
    // connections. Check the tasks too, because they keep running when their connector fails.
    let is_connector_active =
        !connector.is_null() && connector != "STOPPED" && connector != "FAILED";
    let evidence = if is_connector_active {
        format!("its state is {connector}")
    } else {
        let state = tasks.iter().find(|state| *state != "FAILED" && *state != "UNASSIGNED")?;
        format!("the state of a task is {state}")
    };
    let fault = crate::still_running(format!("connector {name}"), evidence);
    Some(fault.remedy(format!("stop it with PUT /connectors/{name}/stop")))
}

/// Asks the REST API whether the connector runs, and returns the error to report if it does. Waits
/// briefly for the tasks of a stopped connector, because the request to stop returns before they
/// end.
fn activity_in_api(name: &str, api: &ConnectApi) -> Result<Option<Fault>, Fault> {
    let started = Instant::now();
    loop {
        let (connector, tasks) = api.states(name)?;
        let running = activity(name, &connector, &tasks);
        if running.is_none() || connector != "STOPPED" || started.elapsed() > STOP_TIMEOUT {
            return Ok(running);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Like [`activity_in_api`], but reads the worker's group and its status topic. Without a status
/// topic, the connector counts as running while the group has members.
fn activity_in_topic(
    name: &str,
    worker: &ConnectWorker,
    topics: &KafkaAdmin,
) -> Result<Option<Fault>, Fault> {
    let Some(group) = &worker.group else { return Ok(None) };
    if !topics.has_members(group, REQUEST_TIMEOUT)? {
        return Ok(None);
    }
    let Some(topic) = &worker.status_topic else {
        return Ok(Some(crate::still_running(
            "the worker",
            format!("its group {group} has members"),
        )));
    };
    let statuses = read_topic(topics, topic)?.ok_or_else(|| {
        let message = format!("cannot be found, so it is unknown whether connector {name} runs");
        Fault::new(FaultKind::Configuration, format!("status topic {topic}"), message)
            .remedy("check status.storage.topic and the user's ACLs, or stop the worker")
    })?;
    let connector = statuses
        .get(format!("status-connector-{name}").as_bytes())
        .map(|status| stored_state(status));
    let prefix = format!("status-task-{name}-");
    let tasks = statuses
        .iter()
        .filter(|(key, _)| is_task_key(key, &prefix))
        .map(|(_, status)| stored_state(status));
    Ok(activity(name, &connector.unwrap_or_default(), &tasks.collect::<Vec<_>>()))
}

/// Returns the state in a record of the status topic.
fn stored_state(status: &[u8]) -> Value {
    payload(status)["state"].take()
}

/// Whether `key` consists of `prefix` and the number of a task.
fn is_task_key(key: &[u8], prefix: &str) -> bool {
    key.strip_prefix(prefix.as_bytes()).is_some_and(|number| number.iter().all(u8::is_ascii_digit))
}

/// Reads the latest value of each key in a topic. Returns `None` if the topic does not exist.
fn read_topic(topics: &KafkaAdmin, topic: &str) -> Result<Option<Entries>, Fault> {
    let logs = topics.ranges(|name| name == topic)?;
    let mut entries = Entries::new();
    topics.read(&logs, READ_TIMEOUT, |_, record| {
        let key = record.key.unwrap_or_default().to_vec();
        match record.value {
            Some(value) => entries.insert(key, value.to_vec()),
            None => entries.remove(&key),
        };
        Ok(true)
    })?;
    Ok((!logs.is_empty()).then_some(entries))
}

/// Reads a `HashMap<byte[], byte[]>` in Java's serialization. Returns `None` if the file does not
/// exist.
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

/// Parses a serialized `HashMap`. Its custom data is its capacity and its size, followed by each
/// key and its value. A null array is read as an empty one.
fn java_map(file: File) -> Option<Entries> {
    let content = jaded::Parser::new(BufReader::new(file)).ok()?.read().ok()?;
    let mut map = content.value()?.object_data()?.get_annotation(0)?;
    let _capacity = map.read_i32().ok()?;
    let size = map.read_i32().ok()?;
    let mut next_array = || {
        let items = map.read_object().ok()?.primitive_array().unwrap_or_default();
        items
            .iter()
            .map(
                |item| if let jaded::PrimitiveType::Byte(byte) = item { Some(*byte) } else { None },
            )
            .collect::<Option<Vec<_>>>()
    };
    (0..size).map(|_| next_array().zip(next_array())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn failed_connector_runs_while_one_of_its_tasks_does() {
        let runs = |connector: &str, task: &str| {
            activity("c", &json!(connector), &[json!(task)]).is_some()
        };
        assert!(
            runs("FAILED", "RUNNING") && runs("STOPPED", "RUNNING") && runs("RUNNING", "FAILED")
        );
        assert!(!runs("FAILED", "FAILED") && !runs("STOPPED", "UNASSIGNED"));
    }
}
