//! The top-level keys and the `format` section of a `postgres_to_kafka` document.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidewire_shared::Lsn;
use tidewire_shared::documents::schema;
use tidewire_shared::documents::spec::{
    BadRecord, Compression, DebeziumOptions, Delivery, Format, FormatKind, Managed, OnDrift,
    PartitionPolicy, PostgresTask, SchemaChanges, SnapshotMarker, SnapshotMode, StartAt,
    TimestampUnit,
};

use super::{alert, objects};
use crate::DocumentProblem;
use crate::cursor::DocumentCursor;
use crate::registry::RuleRegistry;

#[derive(PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Headers {
    /// Adds the identity headers.
    Identity,
    /// Adds no headers.
    None,
}

pub(super) fn register(types: &mut RuleRegistry) {
    types.of::<PostgresTask>().check(task);
    types.of::<PartitionPolicy>().rename("all_to_partition_0", "all_to_partition0");
    types.of::<BadRecord>().rename("deadLetterTopic", "dead_letter");
    types.of::<Lsn>().parse(lsn).write(|lsn: Lsn| lsn.to_string());
    types
        .of::<Format>()
        .rename("type", "kind")
        .rename("headers", "identityHeaders")
        .flatten::<DebeziumOptions>("debezium");
    types
        .of::<schema::Headers>()
        .form(|_, headers: Headers| Some(headers == Headers::Identity))
        .write(|identity| if identity { Headers::Identity } else { Headers::None });
}

fn lsn(text: &str) -> Result<Lsn, DocumentProblem> {
    text.parse().map_err(|_| {
        DocumentProblem::new(format!("`{text}` is not a valid LSN"), "use the form 0/16B3748")
    })
}

fn task(at: &DocumentCursor<'_>, task: &mut PostgresTask) {
    // Normalize an explicit default, so that the spec equals one that omits it.
    task.format.debezium.topic_prefix.take_if(|prefix| prefix == task.name.as_str());
    objects::check(&at.key("objects"), task);
    alert::check(&at.key("alerts"), &task.alerts, true);

    if task.target.compression == Compression::Keep {
        let remedy = "choose a codec such as lz4";
        at.key("target").key("compression").error("`keep` applies only to copy tasks", remedy);
    }
    super::check_data_path(at, task.data_path, task.delivery);
    if task.atomic && task.delivery == Delivery::AtLeastOnce {
        let remedy = "set atomic: false, or use exactly_once with Kafka 2.5 or later";
        at.key("atomic").error("requires Kafka transactions", remedy);
    }

    source(&at.key("source"), task);
    snapshot(&at.key("snapshot"), task);
    super::debezium::check(&at.key("format"), task);

    if !task.already_delivered.is_empty() && task.source.slot == Managed::Managed {
        at.key("alreadyDelivered")
            .error("requires an existing slot", "add slot: {mode: existing, name: …}");
    }
    if matches!(task.start, StartAt::Lsn(_)) && task.source.slot == Managed::Managed {
        let remedy = "add slot: {mode: existing, name: …}";
        at.key("start").key("lsn").error("requires an existing slot", remedy);
    }

    if let BadRecord::DeadLetter(topic) = &task.on_bad_record
        && task.objects.iter().any(|rule| rule.topic == *topic)
    {
        let at = at.key("onBadRecord").key("deadLetterTopic");
        at.error("is also used for table changes", "use a separate topic for dead letters");
    }
    if let Some(SchemaChanges { topic }) = &task.schema_changes {
        let topics =
            task.objects.iter().map(|rule| rule.topic.as_str()).chain(task.auxiliary_topics());
        if topics.filter(|other| other == topic).count() > 1 {
            let at = at.key("schemaChanges").key("topic");
            at.error("is also used for other records", "use a separate topic for schema changes");
        }
    }
}

fn source(at: &DocumentCursor<'_>, task: &PostgresTask) {
    if task.delivery == Delivery::ExactlyOnce {
        return;
    }
    if !task.source.on_slot_loss.is_default() {
        let remedy = "set source.onSlotLoss: stop, or use exactly_once with Kafka 2.5 or later";
        at.key("onSlotLoss").error("repairs require delivery: exactly_once", remedy);
    }
    if !task.source.unchanged_values.is_default() {
        let remedy =
            "set source.unchangedValues: placeholder, or use exactly_once with Kafka 2.5 or later";
        at.key("unchangedValues").error("`fetch` requires delivery: exactly_once", remedy);
    }
}

fn snapshot(at: &DocumentCursor<'_>, task: &PostgresTask) {
    if task.snapshot.mode != SnapshotMode::Never && task.delivery != Delivery::ExactlyOnce {
        let remedy = "set snapshot.mode: never, or use exactly_once with Kafka 2.5 or later";
        at.key("mode").error("snapshots require delivery: exactly_once", remedy);
    }
    if task.snapshot.on_drift == OnDrift::Repair && task.delivery != Delivery::ExactlyOnce {
        let remedy = "set snapshot.onDrift: warn, or use exactly_once with Kafka 2.5 or later";
        at.key("onDrift").error("repairs require delivery: exactly_once", remedy);
    }
    if task.snapshot.verify_interval.is_some() && task.delivery != Delivery::ExactlyOnce {
        let remedy =
            "set snapshot.verifyInterval: none, or use exactly_once with Kafka 2.5 or later";
        at.key("verifyInterval")
            .error("scheduled comparisons require delivery: exactly_once", remedy);
    }
    if task.snapshot.marker == SnapshotMarker::Init
        && !matches!(task.format.kind, FormatKind::DtsAvro | FormatKind::CanalJson)
    {
        let problem = "`init` applies only to the formats dts_avro and canal_json";
        at.key("marker").error(problem, "use auto or insert");
    }
}

/// Fills in the default topic prefix, and resets the options of other formats.
pub(super) fn resolve_format(PostgresTask { format, name, .. }: &mut PostgresTask) {
    if format.kind == FormatKind::DebeziumJson {
        format.debezium.topic_prefix.get_or_insert_with(|| name.to_string());
    } else {
        format.debezium = DebeziumOptions::default();
    }
    if format.kind != FormatKind::DtsAvro {
        format.source_timestamp_unit = TimestampUnit::default();
    }
}
