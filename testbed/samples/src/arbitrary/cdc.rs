//! Strategies for CDC tasks.

use std::fmt::Debug;

use proptest::collection::{btree_set, vec};
use proptest::option;
use proptest::prelude::*;
use tidewire_shared::documents::spec::{
    BadRecord, BinaryMode, ColumnChoice, DebeziumOptions, DecimalMode, Delivery, Encoding, Flatten,
    FlattenedDelete, Format, FormatKind, HstoreMode, IntervalMode, KeyChange, LsnMode, Managed,
    NamePattern, ObjectRule, OnDrift, Operations, PartitionPolicy, PartitionedTables, PostgresTask,
    RecordKey, Rename, SchemaChanges, Snapshot, SnapshotMarker, SnapshotMethod, SnapshotMode,
    StartAt, TableName, TablePattern, TimeMode, TimestampUnit, UnpublishableTables,
};
use tidewire_shared::{Lsn, Period};

use super::endpoint::{maybe_named_source, maybe_named_target};
use super::{alerts, delivery, display_name, limits, one_of, retry, task_name, text};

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

prop_compose! {
    fn rule(topic: &'static str)(
        (topic, escape_names) in (topic, any::<bool>()),
        patterns in vec(pattern(), 0..3),
        exclude in vec(prop_oneof![pattern(), table().prop_map(|name| TablePattern {
            schema: NamePattern::Exact(name.schema),
            table: NamePattern::Exact(name.table),
        })], 0..3),
        rename in rename(),
        // The prefix keeps excluded columns out of `partitionBy`.
        excluded_columns in btree_set("Excluded [a-z]{1,9}", 0..3),
        filter in one_of(&[
            "", "amount > 10", "note IS NOT NULL AND \"Mixed \"\"q\" <> 'it''s'", "NOT flag",
        ]),
        (insert, update, delete, truncate) in any::<(bool, bool, bool, bool)>(),
    ) -> ObjectRule {
        ObjectRule {
            // `exclude` is rejected without a pattern.
            exclude: if patterns.is_empty() { Vec::new() } else { exclude },
            topic, escape_names, patterns, rename,
            columns: ColumnChoice { exclude: Vec::from_iter(excluded_columns), ..ColumnChoice::default() },
            filter: filter.to_owned(),
            operations: Operations { insert: insert || !delete, update, delete, truncate },
            ..ObjectRule::default()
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

fn keyword<T: Copy + Debug + 'static>(
    words: &'static [(&'static str, T)],
) -> impl Strategy<Value = T> {
    one_of(words).prop_map(|(_, value)| value)
}

prop_compose! {
    fn debezium()(
        decimal in keyword(DecimalMode::WORDS),
        time in keyword(TimeMode::WORDS),
        (interval, lsn) in (keyword(IntervalMode::WORDS), keyword(LsnMode::WORDS)),
        binary in keyword(BinaryMode::WORDS),
        hstore in keyword(HstoreMode::WORDS),
        (unknown_types, tombstones, schemas, extension_types) in any::<(bool, bool, bool, bool)>(),
        topic_prefix in option::of(text()),
        version in option::of(one_of(&["1.9.8", "2.7", "3.7.0.Final"])),
        key_encoding in option::of(one_of(&[Encoding::Json, Encoding::String])),
        null_as_default in any::<Option<bool>>(),
        deletes in option::of(one_of(&[FlattenedDelete::Tombstone, FlattenedDelete::Rewrite])),
    ) -> DebeziumOptions {
        DebeziumOptions {
            decimal, time, interval, binary, hstore, unknown_types, tombstones, schemas,
            topic_prefix, key_encoding, null_as_default, extension_types, lsn,
            debezium_version: version.map(|it| it.parse().expect("a version")),
            flatten: deletes.map(|deletes| Box::new(Flatten { deletes, ..Flatten::default() })),
            ..DebeziumOptions::default()
        }
    }
}

prop_compose! {
    fn format()(
        kind in one_of(&[
            FormatKind::DtsAvro, FormatKind::ShareplexJson, FormatKind::CanalJson,
            FormatKind::DebeziumJson,
        ]),
        key in one_of(&[RecordKey::Json, RecordKey::None]),
        (identity_headers, oracle_types) in any::<(bool, bool)>(),
        unit in one_of(&[TimestampUnit::Milliseconds, TimestampUnit::Seconds]),
        debezium in debezium(),
    ) -> Format {
        let format = Format { kind, key, identity_headers, oracle_types, ..Format::default() };
        match kind {
            FormatKind::DtsAvro => Format { source_timestamp_unit: unit, ..format },
            FormatKind::DebeziumJson => Format { debezium, ..format },
            FormatKind::ShareplexJson | FormatKind::CanalJson => format,
        }
    }
}

prop_compose! {
    fn snapshot()(
        mode in one_of(&[SnapshotMode::Initial, SnapshotMode::NewTables, SnapshotMode::Never]),
        rows_per_second in option::of(1..1_000_000_u64),
        marker in one_of(&[SnapshotMarker::Auto, SnapshotMarker::Insert, SnapshotMarker::Init]),
        on_drift in one_of(&[OnDrift::Warn, OnDrift::Repair]),
        max_repair_rows in option::of(1..1_000_000_u64),
        parallelism in option::of(1..=8_u32),
        verify_interval in option::of((1..1_000_000_u64).prop_map(Period::from_secs)),
        delete_foreign_rows in any::<bool>(),
        method in one_of(&[SnapshotMethod::Upsert, SnapshotMethod::Auto]),
    ) -> Snapshot {
        Snapshot {
            mode, rows_per_second, marker, on_drift, max_repair_rows, delete_foreign_rows, method,
            parallelism, verify_interval,
        }
    }
}

prop_compose! {
    /// Generates a CDC task.
    pub fn postgres_task()(
        (name, display_name) in (task_name(), display_name()),
        (mut source, target) in (maybe_named_source(), maybe_named_target()),
        (partition, objects) in one_of(&[
            PartitionPolicy::AllToPartition0, PartitionPolicy::ByTable,
            PartitionPolicy::ByPrimaryKey, PartitionPolicy::ByRecordKey,
        ]).prop_flat_map(|policy| (Just(policy), objects(policy))),
        format in format().boxed(),
        (key_change, unpublishable_tables) in (
            one_of(&[KeyChange::Split, KeyChange::Keep]),
            one_of(&[UnpublishableTables::Wait, UnpublishableTables::LeaveOut]),
        ),
        ((delivery, data_path), atomic) in (delivery(), any::<bool>()),
        (lsn, mut snapshot) in (option::of(1..=u64::MAX), snapshot()),
        // The prefix makes the topic differ from all table topics.
        dead_letter_topic in option::of("dead-letters-of-[a-z]{1,9}"),
        schema_topic in option::of("schema-changes-of-[a-z]{1,9}"),
        (retry, limits, alerts) in (retry(), limits(), alerts(true)),
    ) -> PostgresTask {
        if delivery == Delivery::AtLeastOnce {
            snapshot.mode = SnapshotMode::Never;
            snapshot.on_drift = OnDrift::Warn;
            snapshot.verify_interval = None;
            source.on_slot_loss = Default::default();
            source.unchanged_values = Default::default();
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
            name, display_name, source, target, objects, format, partition, key_change, delivery,
            data_path, unpublishable_tables,
            start, snapshot, retry, limits, alerts,
            already_delivered: Vec::new(),
            partitioned_tables: PartitionedTables::Auto,
            schema_changes: schema_topic.map(|topic| SchemaChanges { topic }),
            atomic: atomic && delivery == Delivery::ExactlyOnce,
            on_bad_record: dead_letter_topic.map_or(BadRecord::Stop, BadRecord::DeadLetter),
        }
    }
}
