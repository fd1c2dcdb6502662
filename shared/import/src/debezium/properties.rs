//! The properties of Debezium that no key of a task corresponds to.

use std::ops::Range;

use super::DebeziumRelease;
use crate::translation::{ConnectorTranslation, InertProperties};

pub(super) const REMOVED: &str = "this release of Debezium ignores them";

pub(super) const INERT: &[InertProperties] = &[
    (
        "they tune Kafka Connect or Debezium",
        "tasks.max* *plugin.version config.action.reload exactly.once.support transaction.boundary* errors.log.* \
         errors.retry.* errors.max.retries errors.deadletterqueue.* consumer.override.* admin.override.* \
         max.batch.size max.queue.size* poll.interval.ms query.fetch.size read.only topic.cache.size \
         connection.validation.timeout.ms custom.metric.tags custom.sanitize.pattern executor.* guardrail.* \
         internal.log.* internal.advanced.* memory.management.* openlineage.* statistics.* retriable.restart.* \
         schema.refresh.mode status.update.interval.ms streaming.delay.ms notification.* signal.* \
         flush.lsn.source lsn.flush.* offset.mismatch.strategy slot.failover \
         slot.max.retries slot.retry.delay.ms incremental.snapshot.* legacy.snapshot.max.threads snapshot.delay.ms \
         snapshot.fetch.size snapshot.isolation.mode snapshot.lock* snapshot.max.threads* snapshot.tables.order.* \
         database.query.timeout.ms database.tcpKeepAlive database.*Timeout database.ApplicationName",
    ),
    (
        "they belong to other connectors, and the PostgreSQL connector ignores them",
        "database.server.id database.history* schema.history.* include.schema.changes include.query \
         database.whitelist database.blacklist database.include.list database.exclude.list \
         database.allowPublicKeyRetrieval database.connectionTimeZone database.serverTimezone \
         bigint.unsigned.handling.mode table.types schema.pattern behavior.on.null.values",
    ),
    (
        "they belong to the worker, and a connector ignores them",
        "bootstrap.servers group.id acks schemas.enable offset.flush.* offset.storage.* topic.creation.enable \
         internal.key.converter* internal.value.converter* config.providers* plugin.path schema.registry.url apicurio.registry.*",
    ),
    ("`transforms` and `predicates` do not list them", "transforms.* predicates predicates.*"),
];

/// Properties with their defaults, and what to do about other values.
const ONLY_DEFAULT: [(&str, &str, &str); 22] = [
    ("column.propagate.source.type", "", "announce column types with `schemaChanges`"),
    ("datatype.propagate.source.type", "", "announce column types with `schemaChanges`"),
    ("include.schema.comments", "false", "read the comments from the database"),
    ("converters", "", "choose one of the encodings of `format`, such as `time: isostring`"),
    ("database.initial.statements", "", "use ALTER ROLE … SET for the task's role"),
    ("database.sslfactory", "", "use database.sslmode and database.sslrootcert"),
    ("database.sslpassword", "", "use a key without a passphrase"),
    (
        "event.processing.failure.handling.mode",
        "fail",
        "remove it, and set `onBadRecord` in the document",
    ),
    (
        "event.converting.failure.handling.mode",
        "warn",
        "remove it, and set `onBadRecord` in the document",
    ),
    ("extended.headers.enabled", "true", "remove it if consumers accept the context headers"),
    ("header.converter", "SimpleHeaderConverter", "remove it if consumers read no headers"),
    ("money.fraction.digits", "2", "store amounts as numeric"),
    (
        "skip.messages.without.change",
        "false",
        "remove it if consumers accept updates that change nothing",
    ),
    ("slot.stream.params", "", "remove it"),
    (
        "snapshot.include.collection.list",
        "",
        "set snapshot.mode=no_data, and run `tidewire task snapshot` for those tables",
    ),
    ("snapshot.query.mode", "select_all", "filter rows with `objects[].where`"),
    ("source.struct.version", "v2", "update consumers to the current `source` block"),
    ("table.ignore.builtin", "true", "remove it: system tables cannot be published"),
    ("topic.delimiter", ".", "remove it, and set `objects[].topic` in the document"),
    (
        "topic.naming.strategy",
        "SchemaTopicNamingStrategy",
        "remove it, and set `objects[].topic` in the document",
    ),
    (
        "unavailable.value.placeholder",
        "__debezium_unavailable_value",
        "let consumers accept the default, or set REPLICA IDENTITY FULL",
    ),
    ("xmin.fetch.interval.ms", "0", "remove it if consumers do not read `source.xmin`"),
];

/// Properties that affect the source, but not the records of a change.
const NOT_PERFORMED: [(&str, &str); 5] = [
    (
        "signal.kafka.topic",
        "the task reads no signals; start snapshots with `tidewire task snapshot`",
    ),
    (
        "heartbeat.action.query",
        "the task does not run it, because its own heartbeats advance the slot; if consumers read the rows that it writes, schedule it elsewhere",
    ),
    (
        "replica.identity.autoset.values",
        "the task never alters tables; run ALTER TABLE … REPLICA IDENTITY for tables that you add",
    ),
    (
        "signal.data.collection",
        "the task reads no signals; start snapshots with `tidewire task snapshot`",
    ),
    (
        "notification.sink.topic.name",
        "the task writes no notifications; follow snapshots with `tidewire task get`",
    ),
];

/// Settings with which another program may advance the connector's slot.
const EXTERNAL_FLUSH: [(&str, &str); 2] =
    [("flush.lsn.source", "false"), ("lsn.flush.mode", "manual")];

const FIRST: DebeziumRelease = (0, 0);
const NEVER: DebeziumRelease = (u16::MAX, 0);

/// The properties that only some releases read. The others ignore them without an error.
const RELEASES: [(&str, Range<DebeziumRelease>); 13] = [
    ("extended.headers.enabled", (3, 3)..NEVER),
    ("field.name.adjustment.mode", (2, 2)..NEVER),
    ("heartbeat.topics.prefix", FIRST..(2, 0)),
    ("lsn.flush.mode", (3, 4)..NEVER),
    ("message.prefix.exclude.list", (1, 8)..NEVER),
    ("message.prefix.include.list", (1, 8)..NEVER),
    ("publish.via.partition.root", (3, 2)..NEVER),
    ("sanitize.field.names", FIRST..(2, 2)),
    ("schema.name.adjustment.mode", (1, 9)..NEVER),
    ("topic.heartbeat.name", (3, 0)..NEVER),
    ("topic.heartbeat.prefix", (2, 0)..NEVER),
    ("topic.transaction", (2, 0)..NEVER),
    ("truncate.handling.mode", FIRST..(2, 3)),
];

pub(super) fn ignore_outside_their_releases(
    translation: &mut ConnectorTranslation<'_>,
    release: DebeziumRelease,
) {
    for (key, _) in RELEASES.iter().filter(|(_, releases)| !releases.contains(&release)) {
        translation.ignore(key, REMOVED);
    }
}

/// Gives properties of Debezium 1 their current names.
pub(super) fn adopt_old_names(
    translation: &mut ConnectorTranslation<'_>,
    release: DebeziumRelease,
) {
    let mut names = vec![
        ("database.server.name".to_owned(), "topic.prefix".to_owned()),
        ("toasted.value.placeholder".to_owned(), "unavailable.value.placeholder".to_owned()),
    ];
    for object in ["schema", "table", "column"] {
        names.push((format!("{object}.whitelist"), format!("{object}.include.list")));
        names.push((format!("{object}.blacklist"), format!("{object}.exclude.list")));
    }
    // Warn that the stated version may be wrong: Debezium 2 and later do not start without
    // `topic.prefix`.
    if release >= (2, 0)
        && !translation.has("topic.prefix")
        && translation.has("database.server.name")
    {
        translation.warn("the configuration has only database.server.name, which Debezium 2 replaced with topic.prefix; check --from-version");
    }
    let is_old = release < (2, 0) || !translation.has("topic.prefix");
    for (old, new) in names {
        // A property with the new name takes precedence, except that `database.server.name`
        // replaces `topic.prefix`. An old name that is not renamed has no effect.
        if is_old && (!translation.has(&new) || new == "topic.prefix") {
            translation.rename(&old, &new);
        }
        translation.ignore(&old, REMOVED);
    }
}

pub(super) fn check_unsupported(translation: &mut ConnectorTranslation<'_>) {
    for (key, default, alternative) in ONLY_DEFAULT {
        translation.only_default(key, default, alternative);
    }
    for key in translation.keys("snapshot.select.statement.overrides") {
        translation.only_default(
            &key,
            "",
            "filter rows with `objects[].where`, which also applies to changes",
        );
    }
    for (key, value) in EXTERNAL_FLUSH {
        if translation.peek(key).is_some_and(|text| text.eq_ignore_ascii_case(value)) {
            translation.warn(format!("{key}: the task advances the slot itself; stop whatever advances it now before the takeover, or changes are lost"));
        }
    }
    for (key, consequence) in NOT_PERFORMED {
        if translation.raw(key).is_some_and(|value| !value.trim().is_empty()) {
            translation.warn(format!("{key}: {consequence}"));
        }
    }
}
