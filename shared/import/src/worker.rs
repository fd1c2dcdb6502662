//! The settings that a connector inherits from its Kafka Connect worker.

use tidewire_document::DocumentProblem;

use crate::file::{self, ImportedConfiguration};
use crate::translation::{ConnectorProperties, ConnectorTranslation};
use crate::{ConnectWorker, client, problem};

const CONVERTERS: [&str; 3] = ["key.converter", "value.converter", "header.converter"];
/// The default converter of Strimzi and of container images. Otherwise a worker must name its
/// converters.
const JSON_CONVERTER: &str = "org.apache.kafka.connect.json.JsonConverter";

/// Reads a properties file, a Strimzi resource, or the environment variables of a container.
pub(crate) fn read(text: &str) -> Result<ImportedConfiguration, DocumentProblem> {
    let lines: Vec<_> = text.lines().map(|line| line.trim_start_matches("export ")).collect();
    let found = file::read(&lines.join("\n"))
        .map_err(|problem| DocumentProblem { path: "--worker".to_owned(), ..problem })?;
    let mut workers: Vec<_> = found.into_iter().filter(is_worker).collect();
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

fn is_worker(configuration: &ImportedConfiguration) -> bool {
    match configuration {
        ImportedConfiguration::Worker(settings) => settings.contains_key("bootstrap.servers"),
        _ => false,
    }
}

/// Adds the worker's converters and producer settings to a connector's properties. Those of the
/// producer start with `producer.` afterwards.
pub(crate) fn inherit(
    translation: &mut ConnectorTranslation<'_>,
    worker: Option<&ConnectorProperties>,
) -> ConnectWorker {
    for converter in CONVERTERS {
        if !translation.has(converter) {
            translation.ignore_all(
                &format!("{converter}."),
                "a connector's converter settings apply only if it also names the converter",
            );
            if worker.is_some_and(|settings| !settings.contains_key(converter))
                && converter != "header.converter"
            {
                translation.add(converter, &inherited_label(converter), JSON_CONVERTER);
            }
            for (name, value) in
                worker.into_iter().flatten().filter(|(name, _)| name.starts_with(converter))
            {
                translation.add(name, &inherited_label(name), value);
            }
        }
    }

    // Kafka Connect reads only `producer.override.` from a connector.
    for name in
        translation.keys("producer.").iter().filter(|name| !name.starts_with("producer.override."))
    {
        translation.ignore(name, client::TUNING);
    }

    let mut state = ConnectWorker::default();
    for (name, value) in worker.into_iter().flatten() {
        let text = || Some(value.trim().to_owned());
        match name.as_str() {
            "offset.storage.topic" => state.offset_topics.extend(text()),
            "offset.storage.file.filename" => state.offset_file = text(),
            "group.id" => state.group = text(),
            "status.storage.topic" => state.status_topic = text(),
            "topic.creation.enable" => {
                translation.add(&format!("worker.{name}"), &inherited_label(name), value)
            }
            _ if name.starts_with("producer.") => {
                translation.add(name, &inherited_label(name), value)
            }
            _ if client::is_connection_setting(name) => {
                let key = format!("producer.{name}");
                if worker.is_some_and(|settings| !settings.contains_key(&key)) {
                    translation.add(&key, &inherited_label(name), value);
                }
            }
            _ if CONVERTERS.iter().any(|converter| name.starts_with(converter)) => {}
            _ => translation.note_unused(name, "they configure the worker itself"),
        }
    }

    if translation.has("producer.override.bootstrap.servers") {
        state.brokers = worker
            .and_then(|settings| settings.get("bootstrap.servers"))
            .map(|list| client::brokers(list));
    }
    translation.rename("producer.override.", "producer.");
    state.offset_topics.extend(translation.text("offsets.storage.topic"));
    state
}

/// Returns how messages refer to a property that comes from the worker.
fn inherited_label(name: &str) -> String {
    format!("the worker's {name}")
}

/// Reports that the worker's settings decide `key`.
pub(crate) fn ask_for(translation: &mut ConnectorTranslation<'_>, key: &str) {
    translation.refuse(
        key,
        "is not set, so the worker's settings decide it",
        "provide the worker's settings with --worker FILE, or add the property",
    );
}
