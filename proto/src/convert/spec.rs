//! The protobuf mapping of tasks, connections and channels, with the defaults of omitted fields.
//!
//! Nothing here validates: nodes and the CLI also decode stored specs, which may predate a rule. A
//! zero that release 0.1.0 accepted keeps its meaning, so a field has a default only if its zero
//! was rejected or had no effect.

use std::collections::BTreeMap;

use tidewire_shared::documents::alert::When;
use tidewire_shared::documents::channel::{ChannelTransport, Mail, MailSecurity, Shape, Webhook};
use tidewire_shared::documents::connection::{Endpoint, KafkaEndpoint, PostgresEndpoint};
use tidewire_shared::documents::spec::{
    AddedField, AtLimit, AwsIam, BadCopyRecord, BadRecord, BinaryMode, CatchUpMode, ColumnChoice,
    Compression, CreateTopics, DataPath, DebeziumOptions, DebeziumVersion, DecimalMode, Delivered,
    Delivery, Encoding, ExistingData, FilterOn, Flatten, FlattenedDelete, Flavor, Format,
    FormatKind, HashAlgorithm, Heartbeat, HeartbeatMode, HeartbeatRecords, HstoreMode,
    IntervalMode, KafkaSecurity, KafkaSource, KafkaStart, KafkaTarget, KafkaTask, Kerberos,
    KeyChange, Limits, LsnMode, Managed, Mask, MaskHash, MessageRecords, NameAdjustment,
    NamePattern, NameRegex, NewTopics, OAuth, ObjectRule, OnDrift, OnSlotLoss, Operations, Outbox,
    OutboxColumn, PartitionPolicy, PartitionedTables, PostgresSource, PostgresTask, ReadFrom,
    RecordKey, Rename, Retry, Sasl, SaslKeys, SaslMechanism, SchemaChanges, SchemaRegistry,
    Schemas, SecurityProtocol, Shards, SlotFailover, Snapshot, SnapshotMarker, SnapshotMethod,
    SnapshotMode, StartAt, StartOffset, SyncConfigs, SyncGroups, TableName, TablePattern, TimeMode,
    TimestampUnit, Tls, TlsMode, TokenSource, TopicChange, TopicRewrite, TopicRule,
    TransactionRecords, UnchangedValues, UnpublishableTables, WalBudget,
};
use tidewire_shared::{
    AlertName, AlertRule, ByteSize, Channel, ChannelName, Connection, ConnectionName, Health, Lsn,
    Period, Phase, SecretName, SecretRef, TaskName, TaskSpec,
};

use super::mapping::{
    MessageDecoder, is_omitted, map_enum, map_message, map_oneof, map_value, message_conversions,
};
use crate::alert::v1 as alert;
use crate::connection::v1 as connection;
use crate::task::v1 as pb;
use crate::task::v1::bad_record_policy::{Action, Skip};
use crate::task::v1::kafka_start::{At, Earliest, Latest};

// Common values.

map_value!(Period, ByteSize => u64, |unit| unit.0, |number, _| Some(Self(number)));
map_value!(TaskName, ConnectionName, ChannelName, SecretName, AlertName => String,
    |name| name.into(),
    |text, decoder| decoder.name(&text)
);

map_oneof!(SecretRef => pb::secret_ref::Place,
    [Env as Env = "env", File as File = "file", Value as Value = "value", Stored as Secret = "secret"]
);
// Here and below, the value after `or` or `or_else` is the fallback for an invalid field. The
// decoder has recorded the error, and the fallback lets validation find further ones.
map_value!(SecretRef => pb::SecretRef,
    |secret| pb::SecretRef { place: secret.encode() },
    |wire, decoder| Self::decode(wire.place, decoder).or_else(|| Some(Self::Env("INVALID".into())))
);
message_conversions!(SecretRef => pb::SecretRef);

map_value!(NameRegex => String, |regex| regex.into(), |text, _decoder| Some(text.into()));
map_oneof!(NamePattern => pb::name_pattern::Form,
    [Exact as Exact = "exact", Glob as Glob = "glob", Regex as Regex = "regex"]
);
map_value!(NamePattern => pb::NamePattern,
    |pattern| pb::NamePattern { form: pattern.encode() },
    |wire, decoder| Self::decode(wire.form, decoder).or_else(|| Some(Self::Glob("*".into())))
);
message_conversions!(NamePattern => pb::NamePattern);

// Tasks of both kinds.

map_oneof!(TaskSpec => pb::task_spec::Kind, [
    PostgresToKafka as PostgresToKafka = "postgres_to_kafka",
    KafkaToKafka as KafkaToKafka = "kafka_to_kafka"
]);
map_value!(TaskSpec => pb::TaskSpec,
    |spec| pb::TaskSpec { kind: spec.encode() },
    |wire, decoder| Self::decode(wire.kind, decoder)
);
message_conversions!(TaskSpec => pb::TaskSpec);

map_enum!(DataPath => pb::DataPath, [Auto, Batch, Librdkafka]);
map_enum!(Delivery => pb::Delivery, [ExactlyOnce, AtLeastOnce]);
map_message!(Retry => pb::Retry {
    connection as connection_ms = Self::default().connection,
    other as other_ms = Self::default().other,
});
map_message!(Limits => pb::Limits {
    record_bytes = Self::default().record_bytes, bytes_per_second, rows_per_second,
});
map_message!(AlertRule => pb::AlertRule {
    name, delay_above as delay_above_ms, phases, health, wal_above as wal_above_bytes,
    warning, problem, lasting as for_ms, to, repeat as repeat_ms,
} shape { name, when: When { delay_above, phases, health, wal_above, warning, problem, lasting }, to, repeat });
map_value!(Phase => String,
    |phase| phase.to_string(),
    |text, decoder| decoder.check(text.parse()).or(Some(Self::NotStarted))
);
map_value!(Health => String,
    |health| health.to_string(),
    |text, decoder| decoder.check(text.parse()).or(Some(Self::Unknown))
);

// Kafka clusters.

map_message!(KafkaTarget => pb::KafkaTarget {
    connection, brokers, security, compression, properties, create_topics, on_topic_change,
});
map_enum!(Compression => pb::Compression, [None, Gzip, Snappy, Lz4, Zstd, Keep]);
map_enum!(TopicChange => pb::TopicChange, [Stop, AcceptGrowth, Accept]);
// The counts are unsigned in protobuf, where 0 means omitted. A negative count, which selects the
// brokers' default, is therefore sent as a `default_*` flag.
map_value!(CreateTopics => pb::CreateTopics,
|topics| pb::CreateTopics {
    partitions: topics.partitions.try_into().unwrap_or(0),
    replication_factor: topics.replication_factor.try_into().unwrap_or(0),
    default_partitions: topics.partitions < 0,
    default_replication_factor: topics.replication_factor < 0,
    configs: topics.configs.encode(),
    compact_after_ms: topics.compact_after.map(|age| age.0),
    raise_size_limit: topics.raise_size_limit,
},
|wire, decoder| {
    let count = |count: u32, is_left_to_brokers, default| match count {
        _ if is_left_to_brokers => Self::BROKER_DEFAULT,
        0 => default,
        count => count.try_into().unwrap_or(i32::MAX),
    };
    let Self { partitions, replication_factor: replicas, .. } = Self::default();
    Some(Self {
        partitions: count(wire.partitions, wire.default_partitions, partitions),
        replication_factor: count(wire.replication_factor, wire.default_replication_factor, replicas),
        configs: decoder.field("configs", wire.configs)?,
        compact_after: wire.compact_after_ms.map(tidewire_shared::Period),
        raise_size_limit: wire.raise_size_limit,
    })
});
map_message!(KafkaSecurity => pb::KafkaSecurity {
    protocol, sasl, ca, cert, key, ca_password, key_password, skip_hostname_verification,
});
map_enum!(SecurityProtocol => pb::SecurityProtocol, [Plaintext, Ssl, SaslPlaintext, SaslSsl]);

// Logins.

map_value!(Sasl => pb::Sasl,
    |sasl| SaslKeys::from(sasl).encode(),
    |wire, decoder| {
        let keys = SaslKeys::decode(wire, decoder)?;
        decoder.check(keys.try_into())
    }
);
map_message!(SaslKeys => pb::Sasl { mechanism, user, password, oauth, aws_iam, kerberos });
map_enum!(required SaslMechanism => pb::SaslMechanism,
    [Plain, ScramSha256, ScramSha512, OauthBearer, AwsMskIam, Gssapi]
);
map_oneof!(TokenSource => pb::token_source::Kind,
    [OAuth as Oauth = "oauth", AwsIam as AwsIam = "aws_iam"]
);
map_value!(TokenSource => Box<pb::TokenSource>,
    |source| Box::new(pb::TokenSource { kind: source.encode() }),
    |wire, decoder| Self::decode(wire.kind, decoder)
);
map_value!(OAuth => Box<pb::OAuth>,
    |oauth| Box::new(oauth.into()),
    |wire, decoder| Self::decode(*wire, decoder)
);
map_value!(AwsIam => Box<pb::AwsIam>,
    |aws| Box::new(aws.into()),
    |wire, decoder| Self::decode(*wire, decoder)
);
map_message!(OAuth => pb::OAuth {
    token_url, client_id, client_secret, scope, token, extensions, ca, ca_password,
});
// Encode the map as `NAME=VALUE` strings. With a protobuf map field, the generated types of already
// released messages that contain it would lose `Eq` and `Hash`.
map_value!(BTreeMap<String, String> => Vec<String>,
    |map| map.iter().map(|(name, value)| format!("{name}={value}")).collect(),
    |wire, decoder| {
        let pair = |text: &String| text.split_once('=').map(|(name, value)| (name.into(), value.into()));
        decoder.check(wire.iter().map(pair).collect::<Option<_>>().ok_or("needs the form NAME=VALUE"))
    }
);
map_message!(AwsIam => pb::AwsIam { region, role, access_key_id, secret_access_key, session_token });
map_message!(Kerberos => pb::Kerberos {
    principal, keytab, service_name = Self::default_service_name(),
});

// CDC tasks.

map_message!(PostgresTask => pb::PostgresTask {
    name, display_name, source, target, objects, format, partition, key_change, delivery, atomic,
    data_path,
    start as start_lsn = StartAt::Now,
    on_bad_record as dead_letter_topic = BadRecord::Stop,
    snapshot, schema_changes, retry, limits, alerts, already_delivered, partitioned_tables,
    unpublishable_tables,
});
map_message!(Delivered => pb::Delivered {
    topic, partition, before, xid, lsn, count, from_offset, to_offset,
});
map_enum!(PartitionedTables => pb::PartitionedTables, [Auto, Root, Leaves]);
map_message!(Snapshot => pb::Snapshot {
    mode, rows_per_second, marker, on_drift, max_repair_rows, delete_foreign_rows, method,
    parallelism, verify_interval as verify_interval_ms,
});
map_enum!(UnpublishableTables => pb::UnpublishableTables, [Wait, LeaveOut]);
map_enum!(SnapshotMethod => pb::SnapshotMethod, [Upsert, Auto]);
map_enum!(OnDrift => pb::OnDrift, [Warn, Repair]);
map_message!(SchemaChanges => pb::SchemaChanges { topic });
map_enum!(SnapshotMode => pb::SnapshotMode, [Initial, NewTables, Never]);
map_enum!(SnapshotMarker => pb::SnapshotMarker, [Auto, Insert, Init]);
map_enum!(PartitionPolicy => pb::PartitionPolicy,
    [AllToPartition0, ByTable, ByPrimaryKey, ByRecordKey]
);
map_enum!(KeyChange => pb::KeyChange, [Split, Keep]);
map_value!(StartAt => u64,
    |start| match start { Self::Now => 0, Self::Lsn(lsn) => lsn.0 },
    |lsn, _| Some(Self::Lsn(Lsn(lsn)))
);
map_value!(BadRecord => String,
    |policy| match policy { Self::Stop => String::new(), Self::DeadLetter(topic) => topic },
    |topic, _| Some(Self::DeadLetter(topic))
);

map_message!(PostgresSource => pb::PostgresSource {
    connection, hosts, database, user, password, password_token, tls, flavor,
    slot as existing_slot = Managed::Managed,
    publication as existing_publication = Managed::Managed,
    slot_failover, heartbeat, wal_budget, on_slot_loss, unchanged_values, catch_up, hypertables,
    read_from, filter_on,
} prepare check_source_password);
map_value!(Managed => String, |object| object.name(""), |name, _| Some(Self::Existing(name)));
map_enum!(Flavor => pb::Flavor, [Auto, Postgresql, Polardb]);
map_enum!(CatchUpMode => pb::CatchUpMode, [Auto, Stream]);
map_enum!(ReadFrom => pb::ReadFrom, [Primary, Standby]);
map_enum!(FilterOn => pb::FilterOn, [Node, Server]);
map_enum!(OnSlotLoss => pb::OnSlotLoss, [Stop, Repair]);
map_enum!(UnchangedValues => pb::UnchangedValues, [Placeholder, Fetch]);
map_enum!(SlotFailover => pb::SlotFailover, [Auto, On, Off]);
map_message!(Tls => pb::Tls { mode, ca, cert, key, ca_password, key_password });
map_enum!(TlsMode => pb::TlsMode, [Disable, Prefer, Require, VerifyCa, VerifyFull]);
map_message!(Heartbeat => pb::Heartbeat {
    mode, interval as interval_ms = Self::default().interval, table,
});
map_enum!(HeartbeatMode => pb::HeartbeatMode, [Auto, Message, Table, Off]);
map_message!(WalBudget => pb::WalBudget {
    warn as warn_bytes, limit as limit_bytes, at_limit,
} prepare default_wal_sizes);
map_enum!(AtLimit => pb::AtLimit, [Alert, DropSlot]);

/// Fills in omitted sizes only if `at_limit` is omitted too. With `at_limit`, a zero limit means
/// no limit, and a default in its place would make `drop_slot` drop slots.
fn default_wal_sizes(mut budget: pb::WalBudget, _: &mut MessageDecoder) -> pb::WalBudget {
    if is_omitted(&budget.at_limit) {
        if budget.limit_bytes == 0 {
            budget.limit_bytes = WalBudget::default().limit.0;
        }
        if budget.warn_bytes == 0 {
            budget.warn_bytes = WalBudget::default_warn(ByteSize(budget.limit_bytes)).0;
        }
    }
    budget
}

map_message!(ObjectRule => pb::ObjectRule {
    tables, patterns, exclude,
    topic = Self::DEFAULT_TOPIC.to_owned(),
    rename, include_columns, exclude_columns, filter,
    operations = Operations::default(),
    partition_by, include_columns_matching, exclude_columns_matching, topic_rewrites, masks, outbox,
    escape_names,
} shape {
    tables, patterns, exclude, topic, rename, filter, operations, partition_by, topic_rewrites, masks,
    outbox, escape_names,
    columns: ColumnChoice {
        include: include_columns,
        exclude: exclude_columns,
        include_matching: include_columns_matching,
        exclude_matching: exclude_columns_matching,
    },
});
map_message!(TopicRewrite => pb::TopicRewrite { from, to });
map_message!(Mask => pb::Mask { columns, matching, replace, keep_null, hash, truncate });
map_message!(MaskHash => pb::MaskHash { algorithm, salt, java_serialization });
map_enum!(HashAlgorithm => pb::HashAlgorithm, [Md5, Sha1, Sha256, Sha384, Sha512]);
map_message!(Outbox => pb::Outbox {
    id = Self::default().id,
    key = Self::default().key,
    payload = Self::default().payload,
    route = Self::default().route,
    expand_payload, binary_payload, tombstone_if_empty, headers, fields,
});
map_message!(OutboxColumn => pb::OutboxColumn { name, column });
map_message!(TableName => pb::TableName { schema = Self::DEFAULT_SCHEMA.to_owned(), table });
map_message!(TablePattern => pb::TablePattern { schema, table });
map_message!(Rename => pb::Rename { database, schema, table, columns });
map_message!(Operations => pb::Operations { insert, update, delete, truncate });

map_message!(Format => pb::Format {
    kind, key, identity_headers, source_timestamp_unit, oracle_types,
    debezium = DebeziumOptions::default(),
} prepare require_kind_with_options);
map_enum!(FormatKind => pb::FormatKind, [DtsAvro, ShareplexJson, CanalJson, DebeziumJson]);
map_enum!(RecordKey => pb::RecordKey, [Json, None]);
map_enum!(TimestampUnit => pb::TimestampUnit, [Milliseconds, Seconds]);
map_message!(DebeziumOptions => pb::DebeziumOptions {
    decimal, time, interval, binary, hstore, unknown_types, tombstones, schemas, topic_prefix,
    debezium_version, key_encoding, value_encoding, schema_registry, null_as_default, schema_names,
    field_names, flatten, heartbeats, transactions, messages, key_columns, extension_types, lsn,
} prepare reject_ambiguous_flags);
map_value!(DebeziumVersion => String, |version| version.into(), |text, decoder| decoder.check(text.parse()));
map_enum!(Encoding => pb::Encoding, [Json, JsonWithSchema, Avro, String]);
map_message!(SchemaRegistry => pb::SchemaRegistry {
    url, register = true, user, password, token, oauth, ca, cert, key, ca_password, key_password,
});
map_value!(bool => Option<bool>, |value| Some(value), |wire, _| wire);
map_enum!(NameAdjustment => pb::NameAdjustment, [Auto, None, Avro, AvroUnicode]);
map_message!(Flatten => pb::Flatten { deletes, fields, headers });
map_enum!(FlattenedDelete => pb::FlattenedDelete, [Tombstone, Rewrite, NullRow, Drop]);
map_message!(AddedField => pb::AddedField { name, from });
map_message!(HeartbeatRecords => pb::HeartbeatRecords { topic, interval as interval_ms });
map_message!(TransactionRecords => pb::TransactionRecords { topic });
map_message!(MessageRecords => pb::MessageRecords { topic, include, exclude });
map_value!(DecimalMode, TimeMode, IntervalMode, BinaryMode, HstoreMode, LsnMode => String,
    |mode| mode.as_str().to_owned(),
    |text, decoder| Some(decode_keyword(&text, Self::WORDS, decoder))
);

/// Rejects Debezium options without a format kind, because the default format would silently ignore
/// them.
fn require_kind_with_options(wire: pb::Format, decoder: &mut MessageDecoder) -> pb::Format {
    if wire.debezium.is_some() && is_omitted(&wire.kind) {
        decoder.report("has debezium options, which need kind FORMAT_KIND_DEBEZIUM_JSON");
    }
    wire
}

/// Rejects a false `unknown_types` or `tombstones` unless the message sets all five handling modes.
/// Both flags default to true, but protobuf encodes false like an omitted field, and a wrong guess
/// would silently change records.
fn reject_ambiguous_flags(
    wire: pb::DebeziumOptions,
    decoder: &mut MessageDecoder,
) -> pb::DebeziumOptions {
    let modes = [&wire.decimal, &wire.time, &wire.interval, &wire.binary, &wire.hstore];
    if modes.into_iter().any(is_omitted) && !(wire.unknown_types && wire.tombstones) {
        decoder.report(
            "needs unknown_types and tombstones set to true (their default), or, to turn one off, \
             all of decimal, time, interval, binary and hstore",
        );
    }
    wire
}

/// Returns the value of a keyword, ignoring case. An empty text yields the default. So does an
/// unknown keyword, which is also reported.
fn decode_keyword<T: Copy + Default>(
    text: &str,
    keywords: &[(&str, T)],
    decoder: &mut MessageDecoder,
) -> T {
    let known = keywords.iter().find(|(keyword, _)| keyword.eq_ignore_ascii_case(text));
    if known.is_none() && !text.is_empty() {
        let allowed: Vec<_> = keywords.iter().map(|(keyword, _)| *keyword).collect();
        decoder.report(format_args!("`{text}` is not one of {}", allowed.join(", ")));
    }
    known.map(|(_, value)| *value).unwrap_or_default()
}

// Copy tasks.

map_message!(KafkaTask => pb::KafkaTask {
    name, display_name, source, target, start, existing_data, topics,
    sync_configs = SyncConfigs::default(),
    sync_groups, sync_acls, schemas, new_topics, on_bad_record,
    shards = Shards::Auto,
    verify_interval as verify_interval_ms,
    delivery, data_path, retry, limits, alerts,
} prepare keep_compression_by_default);

// The `verifyInterval` of a copy is the only period whose default differs from 0.
map_value!(Period => Option<u64>,
    |interval| (interval != KafkaTask::default_verify_interval()).then_some(interval.0),
    |wire, _| Some(wire.map_or_else(KafkaTask::default_verify_interval, Period))
);

map_message!(Schemas => pb::Schemas { source, target, sync });
map_value!(Schemas => Box<pb::Schemas>,
    |schemas| Box::new(schemas.into()),
    |wire, decoder| Self::decode(*wire, decoder)
);

/// Gives a copy task `compression: keep` if it omits the field. The default of `Compression`
/// applies only to CDC tasks.
fn keep_compression_by_default(mut task: pb::KafkaTask, _: &mut MessageDecoder) -> pb::KafkaTask {
    if let Some(target) = task.target.as_mut().filter(|target| is_omitted(&target.compression)) {
        target.set_compression(pb::Compression::Keep);
    }
    task
}

map_message!(KafkaSource => pb::KafkaSource { connection, brokers, security, properties });
map_value!(KafkaStart => Option<pb::KafkaStart>,
    |start| {
        let at = match start {
            Self::Earliest => At::Earliest(Earliest {}),
            Self::Latest => At::Latest(Latest {}),
            Self::Timestamp(ms) => At::TimestampMs(ms),
            Self::Offsets(list) => At::Offsets(pb::StartOffsets { partitions: list.encode() }),
        };
        Some(pb::KafkaStart { at: Some(at) })
    },
    |wire, decoder| Some(match wire.and_then(|start| start.at) {
        None => Self::default(),
        Some(At::Earliest(_)) => Self::Earliest,
        Some(At::Latest(_)) => Self::Latest,
        Some(At::TimestampMs(ms)) => Self::Timestamp(ms),
        Some(At::Offsets(list)) => Self::Offsets(decoder.field("offsets", list.partitions)?),
    })
);
map_message!(StartOffset => pb::StartOffset { topic, partition, offset });
map_enum!(ExistingData => pb::ExistingData, [Stop, Append, Rewrite]);
map_message!(TopicRule => pb::TopicRule { topics, exclude, rename = Self::SAME_NAME.to_owned() });
map_message!(NewTopics => pb::NewTopics { replication_factor, configs });
map_value!(BadCopyRecord => Option<pb::BadRecordPolicy>,
    |policy| {
        let action = match policy {
            Self::Stop => None,
            Self::Skip => Some(Action::Skip(Skip {})),
            Self::DeadLetterTopic(topic) => Some(Action::DeadLetterTopic(topic)),
        };
        action.map(|action| pb::BadRecordPolicy { action: Some(action) })
    },
    |wire, _| Some(match wire.and_then(|policy| policy.action) {
        None => Self::Stop,
        Some(Action::Skip(_)) => Self::Skip,
        Some(Action::DeadLetterTopic(topic)) => Self::DeadLetterTopic(topic),
    })
);
map_message!(SyncConfigs => pb::SyncConfigs { enabled, exclude });
// This message must select groups, so it is left out when synchronization is off.
map_value!(SyncGroups => Option<pb::SyncGroups>,
    |sync| (!sync.is_off()).then(|| {
        pb::SyncGroups { groups: sync.groups.encode(), exclude: sync.exclude.encode() }
    }),
    |wire, decoder| {
        let Some(pb::SyncGroups { groups, exclude }) = wire else { return Some(Self::default()) };
        if groups.is_empty() {
            decoder.report("selects no groups");
        }
        let groups = decoder.field("groups", groups)?;
        Some(Self { groups, exclude: decoder.field("exclude", exclude)? })
    }
);
map_value!(Shards => u32,
    |shards| match shards { Self::Auto => 0, Self::Count(count) => count },
    |count, _| Some(Self::Count(count))
);

// Connections.

map_message!(Connection => connection::Connection { name, display_name, endpoint });
map_oneof!(Endpoint => connection::connection::Endpoint,
    [Postgres as Postgres = "postgres", Kafka as Kafka = "kafka"]
);
map_message!(PostgresEndpoint => connection::PostgresEndpoint {
    hosts, database, user, password, password_token, tls, flavor,
} prepare check_endpoint_password);
map_message!(KafkaEndpoint => connection::KafkaEndpoint { brokers, security, properties });

// Channels.

map_message!(Channel => alert::Channel { name, display_name, way });
map_oneof!(ChannelTransport => alert::channel::Way,
    [Webhook as Webhook = "webhook", Mail as Mail = "mail"]
);
map_message!(Webhook => alert::Webhook { url, shape, sign, ca });
map_enum!(Shape => alert::Shape, [Plain, Slack, DingTalk, Feishu, WeCom]);
map_message!(Mail => alert::Mail { server, security, user, password, from, to, ca });
map_enum!(MailSecurity => alert::MailSecurity, [StartTls, Tls, None]);

fn check_source_password(
    wire: pb::PostgresSource,
    decoder: &mut MessageDecoder,
) -> pb::PostgresSource {
    reject_password_with_token(wire.password.is_some() && wire.password_token.is_some(), decoder);
    wire
}

fn check_endpoint_password(
    wire: connection::PostgresEndpoint,
    decoder: &mut MessageDecoder,
) -> connection::PostgresEndpoint {
    reject_password_with_token(wire.password.is_some() && wire.password_token.is_some(), decoder);
    wire
}

fn reject_password_with_token(has_both: bool, decoder: &mut MessageDecoder) {
    decoder.constrain(
        "password_token",
        if has_both { Err("cannot be combined with password") } else { Ok(()) },
    );
}
