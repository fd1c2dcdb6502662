//! Translates Debezium's PostgreSQL connector into a `postgres_to_kafka` task.

mod converters;
mod fields;
mod properties;
mod tables;
mod transforms;

use std::collections::BTreeMap;

use serde_json::json;
use tidewire_shared::Period;
use tidewire_shared::documents::spec::{CreateTopics, DebeziumVersion, TopicRewrite};

use crate::translation::{ConnectorProperties, ConnectorTranslation};
use crate::{ConnectorIdentity, ImportPurpose, client, worker};

/// The major and minor number of a release.
type DebeziumRelease = (u16, u16);

/// The additions to Debezium's envelope, by release, up to 2.7. That is the oldest release whose
/// envelope a task reproduces exactly.
const ENVELOPE_CHANGES: [(DebeziumRelease, &str); 4] = [
    ((1, 1), "the field `transaction`"),
    ((1, 5), "the field `source.sequence`"),
    ((2, 6), "the fields `ts_us`, `ts_ns`, `source.ts_us` and `source.ts_ns`"),
    ((2, 7), "the schema names, schema versions, snapshot marks and column encodings of 2.7"),
];

pub(crate) fn translate(
    mut translation: ConnectorTranslation<'_>,
    worker: Option<&ConnectorProperties>,
) {
    let release = release(&mut translation);
    properties::adopt_old_names(&mut translation, release);
    properties::ignore_outside_their_releases(&mut translation, release);
    let name = translation.text("name");
    let prefix = translation.required("topic.prefix");
    translation.begin("postgres_to_kafka", name.as_deref().unwrap_or(&prefix));
    let state = worker::inherit(&mut translation, worker);
    source(&mut translation);
    let connector = replication(&mut translation, name);
    target(&mut translation);

    translation.document.set("partition", "by_record_key");
    translation.document.set("format.type", "debezium_json");
    translation.set("format.topicPrefix", &prefix, "topic.prefix");
    encodings(&mut translation, release);
    let is_binary = converters::translate(&mut translation);
    let mut chain = transforms::translate(&mut translation, release);
    match &mut chain.router {
        Some(router) => router.outbox["binaryPayload"] = json!(is_binary.then_some(true)),
        None if is_binary && translation.document.get("format.valueEncoding").is_null() => {
            let what = "writes only bytes, and the connector has no outbox router";
            translation.refuse(
                "value.converter",
                what,
                "use JsonConverter, StringConverter or an AvroConverter",
            );
        }
        None => {}
    }
    key_columns(&mut translation);
    post_processors(&mut translation);
    if translation.choice("errors.tolerance", &[("none", false), ("all", true)]) == Some(true) {
        let topic = format!("{prefix}.dead-letters");
        translation.warn(format!("errors.tolerance: the task writes a change that it cannot encode to the topic {topic}, where Kafka Connect drops it"));
        translation.set("onBadRecord.deadLetterTopic", topic, "errors.tolerance");
    }
    tables::translate(&mut translation, &prefix, &chain);
    other_records(&mut translation, &prefix, release, &chain.rewrites);
    snapshot(&mut translation);
    properties::check_unsupported(&mut translation);
    translation.finish(properties::INERT, connector, state);
}

/// Returns the release of Debezium to reproduce. Without a valid version, it refuses the import but
/// returns the newest release, so that the other problems are reported too.
fn release(translation: &mut ConnectorTranslation<'_>) -> DebeziumRelease {
    let remedy = "provide it with --from-version, such as 2.7.4; GET /connector-plugins on the worker shows it";
    let version =
        match translation.request.version.map(|text| (text, text.parse::<DebeziumVersion>())) {
            Some((_, Ok(version))) => Ok(version),
            Some((text, Err(problem))) => Err(format!("`{text}` {problem}")),
            None => Err("is not in the configuration, and it decides the records".to_owned()),
        };
    let Ok(version) =
        version.map_err(|problem| translation.refuse("the Debezium version", problem, remedy))
    else {
        return *DebeziumVersion::SUPPORTED.end();
    };
    translation.document.set("format.debeziumVersion", version);
    translation.document.set("format.lsn", "rising");
    let release = (version.major, version.minor);
    let changes: Vec<_> = ENVELOPE_CHANGES
        .iter()
        .filter(|(since, _)| release < *since)
        .map(|(_, change)| *change)
        .collect();
    if !changes.is_empty() {
        translation.warn(format!("keys are those of Debezium {version}, but values have the envelope of 2.7, which adds {}", changes.join("; ")));
    }
    release
}

fn source(translation: &mut ConnectorTranslation<'_>) {
    let hosts = translation.required("database.hostname");
    let port = translation.number::<u16>("database.port").unwrap_or(5432);
    let addresses: Vec<_> = hosts.split(',').map(|host| with_port(host.trim(), port)).collect();
    translation.set("source.hosts", addresses, "database.hostname");

    for (key, path) in [("database.dbname", "source.database"), ("database.user", "source.user")] {
        let text = translation.required(key);
        translation.set(path, text, key);
    }
    let password = translation.secret("database.password", "password");
    translation.set("source.password", password, "database.password");

    let modes =
        ["disable", "prefer", "require", "verify-ca", "verify-full"].map(|mode| (mode, mode));
    let mode =
        translation.choice("database.sslmode", &[&modes[..], &[("allow", "prefer")]].concat());
    translation.set("source.tls.mode", mode, "database.sslmode");
    let mode = mode.unwrap_or("prefer");
    for (key, field) in
        [("database.sslrootcert", "ca"), ("database.sslcert", "cert"), ("database.sslkey", "key")]
    {
        if mode == "disable" || (field == "ca" && !mode.starts_with("verify")) {
            translation.ignore(key, "database.sslmode does not use them");
        } else {
            translation.copy(key, &format!("source.tls.{field}"));
        }
    }

    let key = translation.document.get("source.tls.key").as_str().map(str::to_owned);
    if let Some(store) =
        key.as_ref().filter(|path| path.ends_with(".p12") || path.ends_with(".pfx"))
    {
        translation.set("source.tls.cert", store, "database.sslkey");
        let password = translation.secret("database.sslpassword", "keystore");
        translation.set("source.tls.keyPassword", password, "database.sslpassword");
    } else if key.is_some() {
        translation.warn("database.sslkey: tasks read keys as PEM or PKCS#12; convert a DER key with `openssl pkey -inform DER`");
    }
}

/// Appends `port` to a host that has none.
fn with_port(host: &str, port: u16) -> String {
    let has_port = host.rsplit(']').next().is_some_and(|end| end.contains(':'));
    if has_port { host.to_owned() } else { format!("{host}:{port}") }
}

/// Translates the settings of the slot and the publication. A new task has its own slot, so that it
/// can run beside the connector. A takeover adopts the connector's slot.
fn replication(
    translation: &mut ConnectorTranslation<'_>,
    name: Option<String>,
) -> ConnectorIdentity {
    let slot = translation.text("slot.name").unwrap_or_else(|| "debezium".to_owned());
    let publication =
        translation.text("publication.name").unwrap_or_else(|| "dbz_publication".to_owned());
    let modes = ["all_tables", "filtered", "disabled", "no_tables"].map(|mode| (mode, mode));
    let mode = translation.choice("publication.autocreate.mode", &modes).unwrap_or("all_tables");
    let has_publication =
        translation.text("plugin.name").is_some_and(|plugin| plugin == "pgoutput");

    // A rehearsal that shares the connector's publication changes no table, and gets the same
    // changes as the connector.
    let shares_publication =
        has_publication && translation.request.purpose == ImportPurpose::Rehearsal;
    if shares_publication || matches!(mode, "disabled" | "no_tables") {
        translation.set(
            "source.publication",
            json!({"mode": "existing", "name": publication}),
            "publication.name",
        );
    }
    if mode == "filtered" && translation.request.purpose == ImportPurpose::Takeover {
        translation.warn("publication.autocreate.mode: the task does not add new tables to the connector's publication; run ALTER PUBLICATION for them");
    }

    translation.rename("slot.drop_on_stop", "slot.drop.on.stop");
    let drops_slot = translation.flag("slot.drop.on.stop") == Some(true);
    if drops_slot {
        translation.warn(
            "slot.drop.on.stop: stopping, deleting or reconfiguring the connector drops its \
             slot, and the changes until the task starts are lost. To take over, end the \
             connector's worker with SIGKILL instead",
        );
    }

    if translation.flag("publish.via.partition.root") == Some(true) {
        translation.document.set("partitionedTables", "root");
    }
    if !has_publication {
        translation.warn(
            "plugin.name: the task uses pgoutput, which marks unchanged TOASTed values and sends \
             truncates in its own way; a takeover needs a copy of the slot, and prints the \
             commands that make one",
        );
    }
    ConnectorIdentity::Debezium { name, slot, publication, drops_slot }
}

fn target(translation: &mut ConnectorTranslation<'_>) {
    if translation.has("producer.bootstrap.servers") {
        client::translate(translation, "producer.", "target");
    } else {
        translation.document.set("target.connection", "kafka");
        client::compression(translation, "producer.");
        translation.ignore_all("producer.", "the connection `kafka` replaces them");
        translation.warn(
            "only the worker's settings name the brokers, so the task uses a connection named \
             `kafka`. Register that connection, or provide the settings with --worker FILE",
        );
    }

    // Default to the brokers' settings. Without `topic.creation.*` properties, the brokers create a
    // connector's topic when it is first written to.
    let mut counts = [CreateTopics::BROKER_DEFAULT; 2];
    let mut configs = BTreeMap::new();
    if translation.flag("worker.topic.creation.enable") == Some(false) {
        translation.ignore_all("topic.creation.", "the worker does not create topics");
    }
    let prefix = "topic.creation.default.";
    for (count, name) in counts.iter_mut().zip(["partitions", "replication.factor"]) {
        *count = translation.number(&format!("{prefix}{name}")).unwrap_or(*count);
    }
    for key in translation.keys(prefix) {
        configs.extend(translation.text(&key).map(|value| (key.replacen(prefix, "", 1), value)));
    }

    let [partitions, replicas] = counts;
    let configs = Some(configs).filter(|configs| !configs.is_empty());
    let creation = json!({"enabled": true, "partitions": partitions, "replicationFactor": replicas, "configs": configs});
    translation.set("target.createTopics", creation, "topic.creation.default");

    for group in
        translation.list("topic.creation.groups").iter().filter(|group| *group != "default")
    {
        translation.refuse(
            "topic.creation.groups",
            "is not supported",
            "create those topics beforehand, and remove the groups",
        );
        translation.ignore_all(&format!("topic.creation.{group}."), client::TUNING);
    }
}

/// Translates the settings that decide how values and names are written, with the defaults of
/// `release`.
fn encodings(translation: &mut ConnectorTranslation<'_>, release: DebeziumRelease) {
    for (key, field) in [
        ("decimal.handling.mode", "decimal"),
        ("time.precision.mode", "time"),
        ("interval.handling.mode", "interval"),
        ("binary.handling.mode", "binary"),
        ("hstore.handling.mode", "hstore"),
        ("schema.name.adjustment.mode", "schemaNames"),
        ("field.name.adjustment.mode", "fieldNames"),
    ] {
        translation.copy(key, &format!("format.{field}"));
    }
    let unknown_types = translation.flag("include.unknown.datatypes").unwrap_or(false);
    translation.document.set("format.unknownTypes", unknown_types);
    let tombstones = translation.flag("tombstones.on.delete");
    translation.set("format.tombstones", tombstones, "tombstones.on.delete");
    // Before 2.0, Debezium adjusts schema names for Avro by default.
    if release < (2, 0) && translation.document.get("format.schemaNames").is_null() {
        translation.document.set("format.schemaNames", "avro");
    }
    // Before 2.2, `sanitize.field.names` defaults to true if the connector names an Avro converter.
    let names_avro = release < (2, 2) && converters::connector_names_avro(translation);
    if translation.flag("sanitize.field.names").unwrap_or(names_avro) {
        translation.document.set("format.fieldNames", "avro");
    }
}

/// Translates entries such as `public.orders:tenant,id`, which are separated by semicolons.
fn key_columns(translation: &mut ConnectorTranslation<'_>) {
    const KEY: &str = "message.key.columns";
    let mut expressions = Vec::new();
    for entry in translation
        .text(KEY)
        .unwrap_or_default()
        .split(';')
        .filter(|entry| !entry.trim().is_empty())
    {
        match entry.trim().split_once(':') {
            Some((table, columns)) => {
                expressions
                    .extend(columns.split(',').map(|column| format!("(?i){table}.{column}")));
            }
            None => translation.refuse(
                KEY,
                format!("`{entry}` names no column"),
                "use SCHEMA.TABLE:COLUMN,COLUMN",
            ),
        }
    }
    translation.set("format.keyColumns", Some(expressions).filter(|list| !list.is_empty()), KEY);
}

fn post_processors(translation: &mut ConnectorTranslation<'_>) {
    for alias in translation.list("post.processors") {
        // Later releases also accept the settings of a processor after `post.processors.`.
        translation.rename(&format!("post.processors.{alias}."), &format!("{alias}."));
        let key = format!("{alias}.type");
        let class = translation.required(&key);
        if !class.ends_with(".ReselectColumnsPostProcessor") {
            translation.refuse(
                &key,
                format!("`{class}` is not supported"),
                "apply it in consumers",
            );
        } else if translation.flag(&format!("{alias}.reselect.unavailable.values")) != Some(false) {
            translation.set("source.unchangedValues", "fetch", &key);
            translation.warn("post.processors: the task fetches the omitted values of all columns, but never one that the row did not have at that change; see docs/guides/complete-rows.md");
        }
        translation.ignore_all(
            &format!("{alias}.reselect."),
            "the task reads only the values that PostgreSQL omits",
        );
    }
}

/// Translates heartbeats, transaction boundaries and logical decoding messages.
fn other_records(
    translation: &mut ConnectorTranslation<'_>,
    prefix: &str,
    release: DebeziumRelease,
    rewrites: &[TopicRewrite],
) {
    let routed = |translation: &mut ConnectorTranslation<'_>, topic: String| {
        translation.evaluated("transforms", TopicRewrite::apply_all(rewrites, topic))
    };

    translation.rename("heartbeat.topics.prefix", "topic.heartbeat.prefix");
    let shared_topic = translation.text("topic.heartbeat.name");
    let heartbeats = translation
        .text("topic.heartbeat.prefix")
        .unwrap_or_else(|| "__debezium-heartbeat".to_owned());
    if let Some(interval) = translation.number::<u64>("heartbeat.interval.ms").filter(|ms| *ms > 0)
    {
        let topic =
            routed(translation, shared_topic.unwrap_or_else(|| format!("{heartbeats}.{prefix}")));
        let records = json!({"topic": topic, "interval": Period(interval)});
        translation.set("format.heartbeats", records, "heartbeat.interval.ms");
    }

    let suffix = translation.text("topic.transaction").unwrap_or_else(|| "transaction".to_owned());
    if translation.flag("provide.transaction.metadata") == Some(true) {
        let topic = routed(translation, format!("{prefix}.{suffix}"));
        translation.set("format.transactions.topic", topic, "topic.transaction");
    }

    if release >= (1, 8) {
        let topic = routed(translation, format!("{prefix}.message"));
        translation.set("format.messages.topic", topic, "topic.prefix");
        for list in ["include", "exclude"] {
            let key = format!("message.prefix.{list}.list");
            let expressions = tables::expressions(translation, &key);
            translation.set(&format!("format.messages.{list}"), expressions, &key);
        }
    }
}

fn snapshot(translation: &mut ConnectorTranslation<'_>) {
    let modes = [
        ("initial", "initial"),
        ("when_needed", "initial"),
        ("exported", "initial"),
        ("no_data", "never"),
        ("never", "never"),
        ("schema_only", "never"),
    ];
    if translation
        .peek("snapshot.mode")
        .is_some_and(|mode| mode.eq_ignore_ascii_case("when_needed"))
    {
        translation.warn("snapshot.mode: the task stops if its slot is lost, where the connector takes a new snapshot; continue with `tidewire task recover`");
    }
    let mode = translation.choice("snapshot.mode", &modes).unwrap_or("initial");
    translation.document.set("snapshot.mode", mode);
    translation.document.set("snapshot.method", "auto");
    if mode == "never" {
        translation.ignore_all("snapshot.", "the connector takes no snapshot");
    }
}
