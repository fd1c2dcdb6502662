//! Proptest strategies for valid task specs.

use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;
use tidewire_shared::alert::{AlertRule, When};
use tidewire_shared::spec::{
    AtLimit, BadCopyRecord, BadRecord, BinaryMode, ColumnChoice, Compression, CreateTopics,
    DebeziumOptions, DecimalMode, Delivery, ExistingData, Flavor, Format, FormatKind, Heartbeat,
    HeartbeatMode, HstoreMode, IntervalMode, KafkaSecurity, KafkaSource, KafkaStart, KafkaTarget,
    KafkaTask, KeyChange, Limits, Managed, NamePattern, NewTopics, ObjectRule, Operations,
    PartitionPolicy, PostgresSource, PostgresTask, RecordKey, Rename, Retry, Sasl, SaslMechanism,
    SecurityProtocol, Shards, SlotFailover, Snapshot, SnapshotMarker, SnapshotMode, StartAt,
    StartOffset, SyncConfigs, SyncGroups, TableName, TablePattern, TimeMode, TimestampUnit, Tls,
    TlsMode, TopicChange, TopicRule, WalBudget,
};
use tidewire_shared::{ByteSize, Health, Lsn, Period, Phase, SecretRef, TaskSpec};

/// Generates plain strings and strings with a special meaning in YAML.
pub(super) fn text() -> impl Strategy<Value = String> {
    prop_oneof![
        "[a-z]{1,9}",
        "[ -~äπ\u{1F30A}]{1,14}",
        prop::sample::select(vec![
            "off",
            "null",
            "~",
            "1",
            "1e3",
            "0x1f",
            "true",
            "- a",
            "a: b",
            "#",
            "'",
            "\"",
            ".inf",
            "1:30",
            "=",
            "<<",
            "!!str a",
            " a ",
            "{a",
            "*a",
            "&a",
            "@",
            "%",
            "`",
            "|",
            ">",
            "2026-01-01"
        ])
        .prop_map(str::to_owned),
    ]
}

fn secret() -> BoxedStrategy<SecretRef> {
    prop_oneof![
        text().prop_map(SecretRef::Env),
        text().prop_map(SecretRef::File),
        "[ -~\n\täπ\u{1F30A}]{0,12}".prop_map(SecretRef::Value),
        "[a-z0-9]{1,9}".prop_map(|name| SecretRef::Stored(name.parse().expect("a name"))),
    ]
    .boxed()
}

fn tls() -> BoxedStrategy<Tls> {
    let pair = || option::of((secret(), secret()));
    let verified = (
        prop_oneof![Just(TlsMode::Require), Just(TlsMode::VerifyCa), Just(TlsMode::VerifyFull)],
        option::of(secret()),
        pair(),
    );
    let unverified = (Just(TlsMode::Prefer), Just(None), pair());
    let none = (Just(TlsMode::Disable), Just(None), Just(None));
    prop_oneof![verified, unverified, none]
        .prop_map(|(mode, ca, pair)| {
            let (cert, key) = pair.unzip();
            Tls { mode, ca, cert, key }
        })
        .boxed()
}

fn addresses() -> impl Strategy<Value = Vec<String>> {
    let host = prop_oneof!["[a-z0-9.-]{1,9}", "\\[[0-9a-f:]{2,9}\\]"];
    vec((host, 1..u16::MAX).prop_map(|(host, port)| format!("{host}:{port}")), 1..3)
}

prop_compose! {
    pub(super) fn source()(
        hosts in addresses(),
        (database, user) in (text(), text()),
        password in option::of(secret()),
        tls in tls(),
        slot in option::of("[a-z0-9_]{1,20}"),
        publication in option::of(text()),
        (mode, table) in heartbeat(),
        interval in 1..3600_u64,
        flavor in prop::sample::select(vec![Flavor::Auto, Flavor::Postgresql, Flavor::Polardb]),
        slot_failover in prop::sample::select(
            vec![SlotFailover::Auto, SlotFailover::On, SlotFailover::Off]
        ),
        wal_budget in wal_budget(),
    ) -> PostgresSource {
        let managed = |name: Option<String>| name.map_or(Managed::Managed, Managed::Existing);
        // `drop_slot` requires a managed slot and a limit.
        let at_limit = if slot.is_some() || wal_budget.limit.0 == 0 { AtLimit::Alert } else { wal_budget.at_limit };
        let wal_budget = WalBudget { at_limit, ..wal_budget };
        PostgresSource {
            connection: None,
            hosts, database, user, password, tls,
            slot: managed(slot),
            publication: managed(publication),
            heartbeat: Heartbeat { mode, interval: Period::from_secs(interval), table },
            flavor, slot_failover, wal_budget,
        }
    }
}

/// Generates a heartbeat mode, with a table only for mode `table`.
fn heartbeat() -> impl Strategy<Value = (HeartbeatMode, Option<TableName>)> {
    let table = option::of(("[a-z]{1,9}", "[a-z]{1,9}"))
        .prop_map(|name| name.map(|(schema, table)| TableName { schema, table }));
    let others = vec![HeartbeatMode::Auto, HeartbeatMode::Message, HeartbeatMode::Off];
    prop_oneof![
        prop::sample::select(others).prop_map(|mode| (mode, None)),
        table.prop_map(|table| (HeartbeatMode::Table, table)),
    ]
}

fn wal_budget() -> impl Strategy<Value = WalBudget> {
    let at_limit = prop::sample::select(vec![AtLimit::Alert, AtLimit::DropSlot]);
    (0..1_u64 << 50, 0..1_u64 << 50, at_limit).prop_map(|(warn, above, at_limit)| WalBudget {
        warn: ByteSize(warn),
        limit: ByteSize(warn + above),
        at_limit,
    })
}

pub(super) fn target() -> BoxedStrategy<KafkaTarget> {
    let compression = prop_oneof![
        Just(Compression::None),
        Just(Compression::Gzip),
        Just(Compression::Snappy),
        Just(Compression::Lz4),
        Just(Compression::Zstd),
    ];
    let name = prop::sample::select(vec!["linger.ms", "client.id", "batch.size"]);
    let properties = btree_map(name.prop_map(str::to_owned), text(), 0..3);
    let create_topics =
        option::of((1..=10_000_u32, 1..=100_u16).prop_map(|(partitions, replication_factor)| {
            CreateTopics { partitions, replication_factor }
        }));
    let on_topic_change = prop_oneof![
        Just(TopicChange::Stop),
        Just(TopicChange::AcceptGrowth),
        Just(TopicChange::Accept),
    ];
    (addresses(), security(), compression, properties, create_topics, on_topic_change)
        .prop_map(|(brokers, security, compression, properties, create_topics, on_topic_change)| {
            KafkaTarget {
                connection: None,
                brokers,
                security,
                compression,
                properties,
                create_topics,
                on_topic_change,
            }
        })
        .boxed()
}

fn security() -> BoxedStrategy<KafkaSecurity> {
    let mechanism = prop_oneof![
        Just(SaslMechanism::Plain),
        Just(SaslMechanism::ScramSha256),
        Just(SaslMechanism::ScramSha512),
    ];
    let sasl = (mechanism, text(), secret()).prop_map(|(mechanism, user, password)| Sasl {
        mechanism,
        user,
        password,
    });
    let encryption = (option::of(secret()), option::of((secret(), secret())));
    (option::of(sasl), option::of(encryption), any::<bool>())
        .prop_map(|(sasl, encryption, skip)| {
            let protocol = match (&sasl, &encryption) {
                (None, None) => SecurityProtocol::Plaintext,
                (None, Some(_)) => SecurityProtocol::Ssl,
                (Some(_), None) => SecurityProtocol::SaslPlaintext,
                (Some(_), Some(_)) => SecurityProtocol::SaslSsl,
            };
            let (ca, pair) = encryption.unwrap_or_default();
            let (cert, key) = pair.unzip();
            let skip_hostname_verification = skip && ca.is_some();
            KafkaSecurity { protocol, sasl, ca, cert, key, skip_hostname_verification }
        })
        .boxed()
}

fn identifier() -> impl Strategy<Value = String> {
    prop_oneof!["[a-z_][a-z0-9_$]{0,9}", "[ -~äπ]{1,14}"]
}

fn table() -> impl Strategy<Value = TableName> {
    (identifier(), identifier()).prop_map(|(schema, table)| TableName { schema, table })
}

fn pattern() -> impl Strategy<Value = TablePattern> {
    let glob = "[a-z_]{0,5}[*?][a-z0-9_*?]{0,5}".prop_map(NamePattern::Glob);
    let exact = || identifier().prop_map(NamePattern::Exact);
    (prop_oneof![exact(), glob.clone()], glob)
        .prop_map(|(schema, table)| TablePattern { schema, table })
}

prop_compose! {
    fn rename()(
        (database, schema, table) in (option::of(text()), option::of(text()), option::of(text())),
        from in btree_set("[a-z]{1,9}", 2),
        to in btree_set(text(), 2),
        count in 0..3_usize,
    ) -> Rename {
        let columns = from.into_iter().zip(to).take(count).collect();
        Rename { database, schema, table, columns }
    }
}

/// Generates excluded columns that do not overlap with `partitionBy`.
fn column_choice() -> impl Strategy<Value = ColumnChoice> {
    let exclude = btree_set("Excluded [a-z]{1,9}", 0..3);
    exclude.prop_map(|names| ColumnChoice {
        exclude: names.into_iter().collect(),
        ..ColumnChoice::default()
    })
}

fn operations() -> impl Strategy<Value = Operations> {
    any::<[bool; 3]>().prop_map(|[insert, update, truncate]| Operations {
        insert,
        update,
        delete: true,
        truncate,
    })
}

prop_compose! {
    fn rule(topic: &'static str)(
        topic in topic,
        patterns in vec(pattern(), 0..3),
        exclude in vec(prop_oneof![pattern(), table().prop_map(|name| TablePattern {
            schema: NamePattern::Exact(name.schema),
            table: NamePattern::Exact(name.table),
        })], 0..3),
        rename in rename(),
        columns in column_choice(),
        filter in prop::sample::select(vec![
            "", "amount > 10", "note IS NOT NULL AND \"Mixed \"\"q\" <> 'it''s'", "NOT flag",
        ]),
        operations in operations(),
    ) -> ObjectRule {
        let filter = filter.to_owned();
        // `exclude` is rejected without a pattern.
        let exclude = if patterns.is_empty() { Vec::new() } else { exclude };
        ObjectRule {
            topic, patterns, exclude, rename, columns, filter, operations, ..ObjectRule::default()
        }
    }
}

fn objects(policy: PartitionPolicy) -> BoxedStrategy<Vec<ObjectRule>> {
    let columns = if policy == PartitionPolicy::ByPrimaryKey { 0..3 } else { 0..1 };
    let plain = rule("[a-zA-Z0-9][a-zA-Z0-9._-]{0,12}");
    let template = rule("([a-z.-]{0,3}\\{(database|schema|table)\\}){1,3}");
    (btree_set(table(), 2..4), plain, template, btree_set(identifier(), columns))
        .prop_map(|(tables, first, second, columns)| {
            let mut tables = tables.into_iter();
            let alone = tables.next().into_iter().collect();
            let partition_by: Vec<_> = columns.into_iter().collect();
            let second = ObjectRule {
                columns: ColumnChoice { include: partition_by.clone(), ..ColumnChoice::default() },
                ..second
            };
            vec![
                ObjectRule { tables: alone, partition_by: partition_by.clone(), ..first },
                ObjectRule { tables: tables.collect(), partition_by, ..second },
            ]
        })
        .boxed()
}

fn format() -> BoxedStrategy<Format> {
    let unit = prop_oneof![Just(TimestampUnit::Milliseconds), Just(TimestampUnit::Seconds)];
    let kind = prop_oneof![
        unit.prop_map(|unit| (FormatKind::DtsAvro, unit)),
        Just((FormatKind::ShareplexJson, TimestampUnit::Milliseconds)),
        Just((FormatKind::CanalJson, TimestampUnit::Milliseconds)),
        Just((FormatKind::DebeziumJson, TimestampUnit::Milliseconds)),
    ];
    let key = prop_oneof![Just(RecordKey::Json), Just(RecordKey::None)];
    (kind, key, any::<bool>(), debezium())
        .prop_map(|((kind, unit), key, identity_headers, debezium)| Format {
            kind,
            key,
            identity_headers,
            source_timestamp_unit: unit,
            debezium: if kind == FormatKind::DebeziumJson {
                debezium
            } else {
                DebeziumOptions::default()
            },
        })
        .boxed()
}

fn debezium() -> impl Strategy<Value = DebeziumOptions> {
    fn keyword<T: Copy + std::fmt::Debug + 'static>(
        keywords: &'static [(&'static str, T)],
    ) -> impl Strategy<Value = T> {
        prop::sample::select(keywords).prop_map(|(_, value)| value)
    }
    let keywords = (
        keyword(DecimalMode::WORDS),
        keyword(TimeMode::WORDS),
        keyword(IntervalMode::WORDS),
        keyword(BinaryMode::WORDS),
        keyword(HstoreMode::WORDS),
    );
    let flags = (any::<bool>(), any::<bool>(), any::<bool>());
    (keywords, flags, option::of(text())).prop_map(|(keywords, flags, topic_prefix)| {
        let (decimal, time, interval, binary, hstore) = keywords;
        let (unknown_types, tombstones, schemas) = flags;
        DebeziumOptions {
            decimal,
            time,
            interval,
            binary,
            hstore,
            unknown_types,
            tombstones,
            schemas,
            topic_prefix,
        }
    })
}

fn policy() -> impl Strategy<Value = PartitionPolicy> {
    prop_oneof![
        Just(PartitionPolicy::AllToPartition0),
        Just(PartitionPolicy::ByTable),
        Just(PartitionPolicy::ByPrimaryKey),
        Just(PartitionPolicy::ByRecordKey),
    ]
}

prop_compose! {
    fn limits()(
        record_bytes in 1..=(256_u64 << 20),
        bytes_per_second in prop_oneof![Just(0), any::<u64>()],
        rows_per_second in prop_oneof![Just(0), 0..=i64::MAX.unsigned_abs()],
    ) -> Limits {
        let (record_bytes, bytes_per_second) = (ByteSize(record_bytes), ByteSize(bytes_per_second));
        Limits { record_bytes, bytes_per_second, rows_per_second }
    }
}

/// Uses a prefix so that the dead-letter topic differs from all table topics.
fn bad_record() -> impl Strategy<Value = BadRecord> {
    let topic = "dead-letters-of-[a-z]{1,9}";
    prop_oneof![Just(BadRecord::Stop), topic.prop_map(BadRecord::DeadLetter)]
}

/// Generates a source with inline credentials, or with a named connection and an optional database.
fn maybe_named_source() -> BoxedStrategy<PostgresSource> {
    let named = (source(), any::<bool>()).prop_map(|(source, own_database)| PostgresSource {
        connection: Some("shop-db".parse().expect("a name")),
        hosts: Vec::new(),
        database: if own_database { source.database } else { String::new() },
        user: String::new(),
        password: None,
        tls: Tls::default(),
        flavor: Flavor::default(),
        ..source
    });
    prop_oneof![3 => source(), 1 => named].boxed()
}

fn maybe_named_target() -> BoxedStrategy<KafkaTarget> {
    let named = target().prop_map(|target| KafkaTarget {
        connection: Some("bus".parse().expect("a name")),
        brokers: Vec::new(),
        security: KafkaSecurity::default(),
        ..target
    });
    prop_oneof![3 => target(), 1 => named].boxed()
}

fn delivery() -> impl Strategy<Value = Delivery> {
    prop_oneof![Just(Delivery::ExactlyOnce), Just(Delivery::AtLeastOnce)]
}

/// A task of either kind.
pub(super) fn spec() -> impl Strategy<Value = TaskSpec> {
    prop_oneof![
        // Boxed because the combined value tree would overflow a test thread's stack.
        postgres_task().prop_map(TaskSpec::PostgresToKafka).boxed(),
        kafka_task().prop_map(TaskSpec::KafkaToKafka).boxed(),
    ]
}

fn retry() -> impl Strategy<Value = Retry> {
    (10..=1440_u64, 1..=1440_u64).prop_map(|(connection, other)| Retry {
        connection: Period::from_mins(connection),
        other: Period::from_mins(other.min(connection)),
    })
}

fn when() -> impl Strategy<Value = When> {
    let phases = prop::sample::subsequence(Phase::ALL.to_vec(), 0..4);
    let delay = option::of((100..=604_800_000_u64).prop_map(Period));
    let some = |(delay_above, phases): &(Option<Period>, Vec<Phase>)| {
        delay_above.is_some() || !phases.is_empty()
    };
    let health = prop::sample::subsequence(Health::ALL.to_vec(), 0..3);
    ((delay, phases).prop_filter("no condition", some), health, 0..=86_400_000_u64).prop_map(
        |((delay_above, phases), health, ms)| When {
            delay_above,
            phases,
            health,
            wal_above: None,
            lasting: Period(ms),
        },
    )
}

fn alerts() -> BoxedStrategy<Vec<AlertRule>> {
    let repeat = prop_oneof![Just(0), 300_000..=604_800_000_u64].prop_map(Period);
    let to = btree_set("[a-z0-9]{1,9}", 1..4)
        .prop_map(|names| names.iter().map(|name| name.parse().expect("a channel name")).collect());
    let rest = (when(), to, repeat);
    btree_map("[a-z0-9]{1,9}", rest, 0..3)
        .prop_map(|rules| {
            let rule = |(name, (when, to, repeat)): (String, _)| AlertRule {
                name: name.parse().expect("an alert name"),
                when,
                to,
                repeat,
            };
            rules.into_iter().map(rule).collect()
        })
        .boxed()
}

prop_compose! {
    fn snapshot()(
        mode in prop_oneof![
            Just(SnapshotMode::Initial), Just(SnapshotMode::NewTables), Just(SnapshotMode::Never),
        ],
        rows_per_second in option::of(1..1_000_000_u64),
        marker in prop_oneof![
            Just(SnapshotMarker::Auto), Just(SnapshotMarker::Insert), Just(SnapshotMarker::Init),
        ],
    ) -> Snapshot {
        Snapshot { mode, rows_per_second, marker }
    }
}

prop_compose! {
    fn postgres_task()(
        name in "[a-z0-9]([a-z0-9-]{0,20}[a-z0-9])?",
        display_name in prop_oneof![Just(String::new()), text()],
        source in maybe_named_source(),
        target in maybe_named_target(),
        (partition, objects) in policy().prop_flat_map(|policy| (Just(policy), objects(policy))),
        format in format(),
        key_change in prop_oneof![Just(KeyChange::Split), Just(KeyChange::Keep)],
        (retry, limits) in (retry(), limits()),
        (delivery, atomic, on_bad_record, alerts) in
            (delivery(), any::<bool>(), bad_record(), alerts()),
        (lsn, mut snapshot) in (option::of(1..=u64::MAX), snapshot()),
    ) -> PostgresTask {
        if delivery == Delivery::AtLeastOnce {
            snapshot.mode = SnapshotMode::Never;
        }
        if snapshot.marker == SnapshotMarker::Init
            && !matches!(format.kind, FormatKind::DtsAvro | FormatKind::CanalJson)
        {
            snapshot.marker = SnapshotMarker::Auto;
        }
        let start = match (&source.slot, lsn) {
            (Managed::Existing(_), Some(lsn)) => StartAt::Lsn(Lsn(lsn)),
            _ => StartAt::Now,
        };
        PostgresTask {
            name: name.parse().expect("a task name"),
            display_name, source, target, objects, format, partition, key_change,
            retry,
            limits,
            delivery,
            atomic: atomic && delivery == Delivery::ExactlyOnce,
            start,
            snapshot,
            on_bad_record,
            alerts,
        }
    }
}

fn topic_name() -> impl Strategy<Value = String> {
    "[a-zA-Z][a-zA-Z0-9._-]{0,12}"
}

fn name_pattern() -> impl Strategy<Value = NamePattern> {
    prop_oneof![
        topic_name().prop_map(NamePattern::Exact),
        "[a-z]{1,4}[*?][a-z]{0,4}".prop_map(NamePattern::Glob),
    ]
}

prop_compose! {
    fn template()(before in "[a-z.]{0,5}", after in "[a-z._-]{0,5}") -> String {
        format!("{before}{{topic}}{after}")
    }
}

fn topic_rule() -> impl Strategy<Value = TopicRule> {
    let regex = r"/\^?[a-z]{1,3}(\\d\+|\(a\|b\)|\.\*)/"
        .prop_map(|it| NamePattern::parse_topic(&it).unwrap());
    let patterns = || vec(prop_oneof![3 => name_pattern(), 1 => regex.clone()], 0..3);
    let patterns = (patterns(), patterns(), template());
    let many = patterns.prop_map(|(topics, exclude, rename)| TopicRule { topics, exclude, rename });
    let one = (topic_name(), topic_name()).prop_map(|(topic, rename)| TopicRule {
        topics: Vec::from([NamePattern::Exact(topic)]),
        exclude: Vec::new(),
        rename,
    });
    prop_oneof![many, one]
}

fn has_unique_names(rules: &[TopicRule]) -> bool {
    let exact = |it: &&NamePattern| matches!(it, NamePattern::Exact(_));
    let named: Vec<_> = rules.iter().flat_map(|rule| &rule.topics).filter(exact).collect();
    (1..named.len()).all(|at| !named[at..].contains(&named[at - 1]))
}

fn kafka_start() -> impl Strategy<Value = KafkaStart> {
    let offsets = btree_map((topic_name(), 0..9_u32), 0..i64::MAX, 1..5).prop_map(|offsets| {
        let start = |((topic, partition), offset)| StartOffset { topic, partition, offset };
        KafkaStart::Offsets(offsets.into_iter().map(start).collect())
    });
    prop_oneof![
        Just(KafkaStart::Earliest),
        Just(KafkaStart::Latest),
        (0..4_000_000_000_000_i64).prop_map(KafkaStart::Timestamp),
        offsets,
    ]
}

fn sync_groups() -> impl Strategy<Value = SyncGroups> {
    let named = (vec(name_pattern(), 1..3), vec(name_pattern(), 0..3))
        .prop_map(|(groups, exclude)| SyncGroups { groups, exclude });
    prop_oneof![Just(SyncGroups::default()), named]
}

prop_compose! {
    fn copy_options()(
        replication_factor in proptest::option::of(1..9_u16),
        configs in btree_map("[a-z]{1,6}\\.ms", "[a-z]{1,6}", 0..3),
        on_bad_record in prop_oneof![
            Just(BadCopyRecord::Stop),
            Just(BadCopyRecord::Skip),
            topic_name().prop_map(BadCopyRecord::DeadLetterTopic),
        ],
    ) -> (NewTopics, BadCopyRecord) {
        (NewTopics { replication_factor, configs }, on_bad_record)
    }
}

prop_compose! {
    fn kafka_task()(
        name in "[a-z0-9]([a-z0-9-]{0,20}[a-z0-9])?",
        display_name in prop_oneof![Just(String::new()), text()],
        source in maybe_named_target(),
        target in maybe_named_target(),
        compression in prop_oneof![Just(Compression::Keep), Just(Compression::Zstd)],
        start in kafka_start(),
        existing_data in prop_oneof![
            Just(ExistingData::Stop),
            Just(ExistingData::Append),
            Just(ExistingData::Rewrite),
        ],
        topics in vec(topic_rule(), 1..3).prop_filter("a topic is named once", |rules| has_unique_names(rules)),
        (enabled, exclude) in (any::<bool>(), vec("[a-z.]{1,9}", 0..3)),
        (sync_groups, sync_acls, (new_topics, on_bad_record)) in
            (sync_groups(), any::<bool>(), copy_options()),
        shards in prop_oneof![Just(Shards::Auto), (1..=Shards::MAX).prop_map(Shards::Count)],
        (retry, limits) in (retry(), limits()),
        (delivery, alerts) in (delivery(), alerts()),
    ) -> KafkaTask {
        let KafkaTarget { connection, brokers, security, mut properties, .. } = source;
        properties.retain(|name, _| KafkaSource::ALLOWED_PROPERTIES.contains(&name.as_str()));
        KafkaTask {
            name: name.parse().expect("a task name"),
            display_name,
            source: KafkaSource { connection, brokers, security, properties },
            target: KafkaTarget {
                compression,
                create_topics: None,
                on_topic_change: TopicChange::Stop,
                ..target
            },
            start, existing_data, topics,
            sync_configs: SyncConfigs { enabled, exclude },
            sync_groups, sync_acls, new_topics, on_bad_record, shards, delivery, retry, limits, alerts,
        }
    }
}
