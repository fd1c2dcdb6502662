//! The settings that a connector inherits from its Kafka Connect worker.

use tidewire_document::Problem;

use crate::file::{self, Configuration};
use crate::translation::{Properties, Translation};
use crate::{Worker, client, problem};

const CONVERTERS: [&str; 3] = ["key.converter", "value.converter", "header.converter"];
/// The default of Strimzi and of container images. Otherwise a worker must name its converters.
const JSON_CONVERTER: &str = "org.apache.kafka.connect.json.JsonConverter";

/// Reads a properties file, a Strimzi resource, or the environment variables of a container.
pub(crate) fn read(text: &str) -> Result<Configuration, Problem> {
    let lines: Vec<_> = text.lines().map(|line| line.trim_start_matches("export ")).collect();
    let found = file::read(&lines.join("\n"))
        .map_err(|it| Problem { path: "--worker".to_owned(), ..it })?;
    let is_worker = |it: &Configuration| matches!(it, Configuration::Worker(settings) if settings.contains_key("bootstrap.servers"));
    let mut workers = Vec::from_iter(found.into_iter().filter(is_worker));
    if workers.len() > 1 {
        return Err(problem(
            "--worker",
            "defines several workers",
            "keep only the one that runs the connector",
        ));
    }
    workers.pop().ok_or_else(|| {
        let remedy = "use connect-distributed.properties, connect-standalone.properties, a Compose file, a file of NAME=VALUE lines or a KafkaConnect resource";
        problem("--worker", "has no bootstrap.servers, so it is not the settings of a worker", remedy)
    })
}

/// Adds the worker's converters and producer settings to a connector's properties. Those of the
/// producer start with `producer.` afterwards.
pub(crate) fn inherit(it: &mut Translation<'_>, worker: Option<&Properties>) -> Worker {
    let inherited = |name: &str| format!("the worker's {name}");
    for converter in CONVERTERS {
        if !it.has(converter) {
            it.ignore_all(
                &format!("{converter}."),
                "a connector's converter settings apply only if it also names the converter",
            );
            if worker.is_some_and(|it| !it.contains_key(converter))
                && converter != "header.converter"
            {
                it.add(converter, &inherited(converter), JSON_CONVERTER);
            }
            for (name, value) in
                worker.into_iter().flatten().filter(|(name, _)| name.starts_with(converter))
            {
                it.add(name, &inherited(name), value);
            }
        }
    }
    // Kafka Connect reads only `producer.override.` from a connector.
    for name in it.keys("producer.").iter().filter(|name| !name.starts_with("producer.override.")) {
        it.ignore(name, client::TUNING);
    }
    let mut state = Worker::default();
    for (name, value) in worker.into_iter().flatten() {
        let text = || Some(value.trim().to_owned());
        match name.as_str() {
            "offset.storage.topic" => state.offset_topics.extend(text()),
            "offset.storage.file.filename" => state.offset_file = text(),
            "group.id" => state.group = text(),
            "status.storage.topic" => state.status_topic = text(),
            "topic.creation.enable" => it.add(&format!("worker.{name}"), &inherited(name), value),
            _ if name.starts_with("producer.") => it.add(name, &inherited(name), value),
            _ if client::is_connection_setting(name) => {
                let key = format!("producer.{name}");
                if worker.is_some_and(|it| !it.contains_key(&key)) {
                    it.add(&key, &inherited(name), value);
                }
            }
            _ if CONVERTERS.iter().any(|it| name.starts_with(it)) => {}
            _ => it.note_unused(name, "they configure the worker itself"),
        }
    }
    if it.has("producer.override.bootstrap.servers") {
        state.brokers =
            worker.and_then(|it| it.get("bootstrap.servers")).map(|it| client::brokers(it));
    }
    it.rename("producer.override.", "producer.");
    state.offset_topics.extend(it.text("offsets.storage.topic"));
    state
}

/// Reports that the worker's settings decide `key`.
pub(crate) fn ask_for(it: &mut Translation<'_>, key: &str) {
    it.refuse(
        key,
        "is not set, so the worker's settings decide it",
        "provide the worker's settings with --worker FILE, or add the property",
    );
}
