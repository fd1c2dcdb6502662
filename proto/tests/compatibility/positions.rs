//! Reads released position records of both task kinds, with every field set.

use std::sync::Arc;

use prost::Message;
use tidewire_proto::position::v1::{self, Lineage, PositionRecord, TopicPin};
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::positions::table_catalog::{
    Changelog, ColumnDefinition, ComparisonState, FormerColumns, FormerName, HeldColumn,
    HiddenColumn, LayoutColumn, RecordLayout, RuleDigest, TableDefinition, TableInTopic, TypeFacts,
    UniqueKey,
};
use tidewire_shared::positions::table_position::TruncateDeletes;
use tidewire_shared::{
    CatalogEntry, CatalogRow, Clearing, Drift, DriftCause, Gap, InTransaction, KafkaPosition, Lsn,
    MapPoint, OffsetMap, PartialRows, PartitionPosition, PgPosition, PublicationMark, Repair,
    RepairFailure, RestrictedSchema, RestrictedTable, RowKey, ScanRange, ShardId, TableOid,
    TablePositions, TableScan, TopicId, TopicPosition, TopicVerdict, VerdictKind, Xid,
};

fn common_fields() -> PositionRecord {
    PositionRecord {
        serial: 41,
        epoch: 7,
        claim: true,
        topics: vec![TopicPin {
            name: "orders".into(),
            id_high: -5,
            id_low: 6,
            partitions: 12,
            ..TopicPin::default()
        }],
        task_name: "shop".into(),
        written_at_ms: 1_790_000_002_000,
        node: "node-1".into(),
        as_of_ms: 1_790_000_001_000,
        ..PositionRecord::default()
    }
}

fn read(name: &str, expected: &PositionRecord) -> PositionRecord {
    let bytes = crate::fixture(name, || expected.encode_to_vec());
    let record = PositionRecord::decode(bytes.as_slice()).expect("decode");
    assert_eq!(record, *expected);
    assert_eq!(record.encode_to_vec(), bytes, "a field was skipped as unknown");
    record
}

#[test]
fn released_postgres_position_is_read_whole() {
    let row = |name, oid, xmin| CatalogRow { name, oid, xmin: Xid(xmin) };
    let position = PgPosition {
        system_id: 7_412_345_678_901_234_567,
        timeline: 3,
        lsn: Lsn(0x1_0000_3000),
        delivered: Lsn(0x1_0000_2000),
        inside: Some(InTransaction { final_lsn: Lsn(0x1_0000_4000), xid: Xid(901), sequence: 17 }),
        incarnation: 2,
        fingerprint: 0xFEDC_BA98_7654_3210,
        next_ordinal: 5_001,
        publications: Arc::new(vec![PublicationMark {
            oid: 16_500,
            xmin: Xid(750),
            // Rows are delta-encoded; the second one has negative deltas.
            tables: [(16_400, row(11, 16_502, 760)), (16_410, row(12, 16_501, 751))].into(),
            schemas: [(2_200, row(13, 16_503, 752))].into(),
            places: [(16_420, row(14, 2_200, 753))].into(),
        }]),
        slot_restart: Lsn(0x1_0000_1000),
        tables: None,
        rejected_tables: Default::default(),
        last_version: 0,
    };
    let expected = PositionRecord { postgres: Some(position.clone().into()), ..common_fields() };
    let stored = read("0.1.0/position-postgres.binpb", &expected).postgres.expect("position");
    assert_eq!(PgPosition::try_from(stored).expect("valid"), position);
}

#[test]
fn released_kafka_position_is_read_whole() {
    let at = |next, leader_epoch| PartitionPosition { next, leader_epoch };
    let topic = TopicPosition {
        id: TopicId(-8, 9),
        target: Some("west.events".into()),
        partitions: [(0, at(100, Some(0))), (1, at(0, None)), (5, at(1 << 40, Some(4)))].into(),
        ..TopicPosition::default()
    };
    let position = KafkaPosition {
        topics: [("events".into(), topic), ("legacy".into(), TopicPosition::default())].into(),
        clearing: vec![Clearing { topic: "west.events".into(), partition: 5, before: 33 }],
        cluster: Some("west-id".into()),
    };
    let expected = PositionRecord { kafka: Some(position.clone().into()), ..common_fields() };
    let stored = read("0.1.0/position-kafka.binpb", &expected).kafka.expect("position");
    assert_eq!(KafkaPosition::try_from(stored).expect("valid"), position);
}

#[test]
fn released_keys_and_names_are_unchanged() {
    let cluster = "c1".parse().expect("cluster ID");
    let shard = ShardId { task: "k3v9".parse().expect("task ID"), index: 0 };
    assert_eq!(shard.position_key(&cluster), "c1/k3v9/0");
    assert_eq!(shard.transactional_id(&cluster), "tidewire-c1-k3v9-0");
    assert_eq!(shard.slot_name(), "tidewire_k3v9");
}

#[test]
fn lineage_is_read_whole() {
    let lineage = Some(Lineage {
        output_digest: 0,
        restored_at_ms: 1_790_000_000_500,
        task_created_at_ms: 1_780_000_000_000,
        revision: 4,
        shard_count: 3,
    });
    read("0.2.0/position-lineage.binpb", &PositionRecord { lineage, ..common_fields() });
}

#[test]
fn snapshot_state_is_read_whole() {
    let key = |text: &str| RowKey(vec![text.into(), vec![0xE9]]);
    let columns = vec!["shop".into(), "id".into()];
    let scan = TableScan {
        range: ScanRange {
            relation: TableOid(16_411),
            order: 77,
            file_of: TableOid(0),
            file: 0,
            key: columns,
            upper: Some(key("z")),
        },
        cursor: Some(key("m")),
        scanned: true,
        reread: [key("a"), key("b")].into(),
        rows: 12_345,
        checked_pages: 0,
    };
    let tables = TablePositions {
        known: Arc::new(
            [(TableOid(16_400), 1), (TableOid(16_410), 2), (TableOid(16_420), 3)].into(),
        ),
        joining: [(TableOid(16_420), Lsn(0x5000))].into(),
        incomplete: [TableOid(16_400)].into(),
        pending: [TableOid(16_410), TableOid(16_420)].into(),
        scans: [(TableOid(16_410), scan)].into(),
        last_request: 1_790_000_000_123,
        ..TablePositions::default()
    };
    let postgres = Some(v1::PgPosition { tables: Some((&tables).into()), ..Default::default() });
    let record = PositionRecord { postgres, ..common_fields() };
    let stored = read("0.2.0/position-snapshot.binpb", &record).postgres.expect("position");
    assert_eq!(PgPosition::try_from(stored).expect("valid").tables.as_deref(), Some(&tables));
}

#[track_caller]
fn assert_catalog_entry(fixture: &str, entry: &CatalogEntry) {
    let record = PositionRecord {
        table: Some(v1::CatalogRecord::new(TableOid(16_400), entry)),
        ..PositionRecord::default()
    };
    let stored = read(fixture, &record).table.and_then(|it| it.entry);
    assert_eq!(&CatalogEntry::try_from(stored.expect("an entry")).expect("valid"), entry);
}

#[test]
fn catalog_record_is_read_whole() {
    let names = |name: &str| vec![name.to_owned()];
    let base = TypeFacts {
        oid: 16_390,
        name: "_mood".into(),
        schema: "public".into(),
        kind: 'b',
        element: 16_391,
        element_kind: 'e',
        element_name: "mood".into(),
        inner_arrays: 1,
        domain_modifier: Some(-1),
        labels: names("sad"),
    };
    let (name, base) = ("id".to_owned(), Some(base));
    let column = ColumnDefinition {
        number: 2,
        name,
        type_oid: 16_392,
        type_modifier: None,
        base,
        fields_hash: None,
        is_delivered: true,
        treatment: None,
    };
    let failure = Some(RepairFailure { message: "has no key".into(), remedy: "add one".into() });
    let entry = CatalogEntry {
        keys: vec![UniqueKey {
            name: "t_pkey".into(),
            primary: true,
            replica_identity: true,
            not_null: true,
            columns: names("id"),
            created_by: Some(Xid(900)),
        }],
        definition: Some(TableDefinition {
            name: "public.t".into(),
            columns: vec![column],
            files: [(TableOid(16_410), 16_500)].into(),
            attached_by: [(TableOid(16_410), Xid(899))].into(),
            money_scale: Some(0),
            parent: None,
        }),
        layout: Some(RecordLayout {
            schema: "shop".into(),
            table: "t".into(),
            destination: 7,
            columns: vec![LayoutColumn {
                name: "id".into(),
                type_name: "_mood".into(),
                type_modifier: -1,
            }],
            key: names("id"),
        }),
        has_records: true,
        first_xid: Some(Xid(901)),
        occupied: [TableOid(16_410)].into(),
        dropped_columns: ["old".into()].into(),
        is_truncated: true,
        sent_columns: names("id"),
        drift: vec![Drift { cause: DriftCause::PartitionRemoved, message: "lost t_1".into() }],
        repair: Some(Repair {
            running: true,
            outdated: true,
            written: 3,
            deleted: 4,
            failure,
            only_values: false,
        }),
        ..CatalogEntry::default()
    };
    assert_catalog_entry("0.3.0/position-catalog.binpb", &entry);
}

#[test]
fn offset_map_and_commit_history_are_read_whole() {
    let first = MapPoint { source: 100, target: 5, ..MapPoint::default() };
    let last = MapPoint {
        pass: 1,
        copied: 20,
        target: 31,
        source: 40,
        skipped: 2,
        foreign: 3,
        bytes: 900,
    };
    let map = OffsetMap {
        points: Arc::new(vec![first, last]),
        has_unmapped_past: true,
        has_pending_marker: true,
        returned_until: Some(7),
    };
    let partitions = [(3, PartitionPosition { next: 40, leader_epoch: None })].into();
    let topic =
        TopicPosition { partitions, maps: [(3, map.clone())].into(), ..TopicPosition::default() };
    let position =
        KafkaPosition { topics: [("events".into(), topic)].into(), ..KafkaPosition::default() };
    let [source, target] = ["events", "west.events"].map(|name| {
        Some(TopicPin { name: name.into(), id_high: 1, id_low: -2, ..TopicPin::default() })
    });
    let [written, pending] = [10, 20].map(|it| {
        Some(v1::TranslatedOffset { source_offset: it, target_offset: it + 1, is_exact: true })
    });
    let record = PositionRecord {
        kafka: Some(position.clone().into()),
        map: Some(v1::MapRecord {
            map: Some((&map).into()),
            source_cluster: "west-id".into(),
            source,
            target,
        }),
        commits: Some(v1::CommitHistory {
            task: "c1/k3v9".into(),
            written,
            pending,
            superseded: Some(4),
            translated_at_ms: 0,
        }),
        ..PositionRecord::default()
    };
    let stored = read("0.3.0/position-offset-map.binpb", &record).kafka.expect("position");
    assert_eq!(KafkaPosition::try_from(stored).expect("valid"), position);
}

#[test]
fn time_of_a_translation_is_read_whole() {
    let commits = v1::CommitHistory {
        task: "c1/k3v9".into(),
        translated_at_ms: 1_790_000_003_000,
        ..v1::CommitHistory::default()
    };
    let record = PositionRecord { commits: Some(commits), ..PositionRecord::default() };
    let stored = read("0.7.0/position-translation-time.binpb", &record).commits.expect("commits");
    assert_eq!(stored.translated_at_ms, 1_790_000_003_000);
}

#[test]
fn target_end_offsets_are_read_whole() {
    let mut record = common_fields();
    record.topics[0].end_offsets = [(3, 101)].into();
    record.topics[0].is_truncated = true;
    read("0.4.0/position-end-offsets.binpb", &record);
}

#[test]
fn hidden_columns_are_read_whole() {
    let hidden = HiddenColumn {
        number: 3,
        table: "public.t".into(),
        name: "email".into(),
        ..Default::default()
    };
    let entry = CatalogEntry {
        hidden: vec![hidden],
        former_partitions: vec![TableOid(16_410)],
        ..Default::default()
    };
    assert_catalog_entry("0.4.0/position-hidden-columns.binpb", &entry);
}

#[test]
fn evidence_for_warnings_is_read_whole() {
    let column = ColumnDefinition { type_modifier: Some(3), ..Default::default() };
    let entry = CatalogEntry {
        definition: Some(TableDefinition {
            columns: vec![column],
            parent: Some(TableOid(16_390)),
            ..Default::default()
        }),
        is_checked: true,
        topic_id: 7,
        topic_partitions: 4,
        ..Default::default()
    };
    assert_catalog_entry("0.4.0/position-catalog-topic.binpb", &entry);

    let streamed_events = [(TableOid(16_400), [5, u64::MAX].into())].into();
    let tables = TablePositions { gap: Some(Gap::Rewind), streamed_events, ..Default::default() };
    let postgres = v1::PgPosition {
        tables: Some((&tables).into()),
        rejected_tables: vec![16_401],
        ..Default::default()
    };
    let record = PositionRecord { postgres: Some(postgres), ..PositionRecord::default() };
    let stored = read("0.4.0/position-gaps.binpb", &record).postgres.expect("position");
    let stored = PgPosition::try_from(stored).expect("valid");
    assert_eq!(
        (stored.tables, stored.rejected_tables),
        (Some(Arc::new(tables)), [(TableOid(16_401), None)].into())
    );
}

#[test]
fn position_with_the_origins_of_topics_is_read() {
    let topic_origins = Arc::new([("shop.public.__".to_owned(), u64::MAX - 1)].into());
    let tables = TablePositions { topic_origins, ..Default::default() };
    let postgres = v1::PgPosition { tables: Some((&tables).into()), ..Default::default() };
    let record = PositionRecord { postgres: Some(postgres), ..PositionRecord::default() };
    let stored = read("0.6.0/position-topic-origins.binpb", &record).postgres.expect("position");
    assert_eq!(PgPosition::try_from(stored).expect("valid").tables, Some(Arc::new(tables)));

    let entry = CatalogEntry { accepts_shared_topic: true, ..Default::default() };
    assert_catalog_entry("0.6.0/position-catalog-shared-topic.binpb", &entry);
}

#[test]
fn position_with_a_recovery_and_partial_rows_is_read() {
    let keys = [RowKey(vec![b"1".to_vec(), b"a".to_vec()])].into();
    let rows = PartialRows { columns: vec!["id".into(), "kind".into()], keys };
    let (gap, partial_rows) = (Some(Gap::OtherDatabase), [(TableOid(16_400), rows)].into());
    let tables = TablePositions { gap, partial_rows, ..Default::default() };
    let postgres = v1::PgPosition { tables: Some((&tables).into()), ..Default::default() };
    let record = PositionRecord { postgres: Some(postgres), ..PositionRecord::default() };
    let stored = read("0.4.0/position-recovery.binpb", &record).postgres.expect("position");
    assert_eq!(PgPosition::try_from(stored).expect("valid").tables, Some(Arc::new(tables)));

    let repair = Some(Repair { only_values: true, ..Repair::queued() });
    let entry = CatalogEntry { accepts_placeholders: true, repair, ..Default::default() };
    assert_catalog_entry("0.4.0/position-catalog-values.binpb", &entry);
}

#[test]
fn fields_of_a_composite_column_are_read() {
    let columns = vec![ColumnDefinition { fields_hash: Some(7), ..Default::default() }];
    let definition = Some(TableDefinition { columns, ..Default::default() });
    let entry = CatalogEntry { definition, ..Default::default() };
    assert_catalog_entry("0.5.0/position-catalog-fields.binpb", &entry);
}

#[test]
fn changelog_and_last_version_are_read() {
    let changelog = Some(Changelog {
        is_folding: true,
        replaces_snapshot: true,
        last_break_ms: 7,
        ..Default::default()
    });
    let drift = [DriftCause::ChangesWithheld, DriftCause::ChangelogBroken]
        .map(|cause| Drift { cause, message: "why".into() });
    let entry = CatalogEntry { changelog, drift: drift.into(), ..Default::default() };
    assert_catalog_entry("0.5.0/position-catalog-changelog.binpb", &entry);

    let postgres = v1::PgPosition { last_version: 9, ..Default::default() };
    let record = PositionRecord { postgres: Some(postgres), ..PositionRecord::default() };
    let stored = read("0.5.0/position-version.binpb", &record).postgres.expect("position");
    assert_eq!(PgPosition::try_from(stored).expect("valid").last_version, 9);
}

#[test]
fn source_and_first_offsets_of_a_writer_are_read() {
    let source = Some(v1::SourceDatabase {
        name: "shop".into(),
        hosts: vec!["db1:5432".into()],
        topic_patterns: vec!["shop.public.*".into()],
    });
    let pin = v1::TopicPin {
        first_offsets: [(2, 40)].into(),
        first_offsets_at_ms: 1_000,
        ..Default::default()
    };
    let record = PositionRecord { source, topics: vec![pin], ..PositionRecord::default() };
    read("0.5.0/position-writer.binpb", &record);
}

#[test]
fn former_names_are_read() {
    let former_names = vec![FormerName { destination: 7, key: vec!["id".into()] }];
    let entry = CatalogEntry { former_names, ..Default::default() };
    assert_catalog_entry("0.6.0/position-catalog-former-names.binpb", &entry);
}

#[test]
fn rule_and_last_truncate_are_read() {
    let columns = vec![ColumnDefinition { treatment: Some(3), ..Default::default() }];
    let entry = CatalogEntry {
        definition: Some(TableDefinition { columns, ..Default::default() }),
        changelog: Some(Changelog { withheld_since_ms: 4, is_broken: true, ..Default::default() }),
        truncate_offsets: [(5, 6)].into(),
        rule: Some(RuleDigest { rows: 7, columns: 8, has_all_changes: true }),
        has_unmasked_records: true,
        ..Default::default()
    };
    assert_catalog_entry("0.6.0/position-catalog-rule.binpb", &entry);
}

#[test]
fn topics_of_present_and_former_tables_are_read() {
    let table = TableInTopic::new("public.t".into(), "t".into());
    let entry = CatalogEntry {
        is_topic_compacted: true,
        published_as: Some(table.clone()),
        ..Default::default()
    };
    assert_catalog_entry("0.6.0/position-catalog-published-as.binpb", &entry);

    let truncate_deletes = TruncateDeletes { final_lsn: Lsn(5), count: 6 };
    let tables =
        TablePositions { former_tables: vec![table], truncate_deletes, ..Default::default() };
    let postgres = v1::PgPosition { tables: Some((&tables).into()), ..Default::default() };
    let record = PositionRecord { postgres: Some(postgres), ..PositionRecord::default() };
    let stored = read("0.6.0/position-former-tables.binpb", &record).postgres.expect("position");
    assert_eq!(PgPosition::try_from(stored).expect("valid").tables, Some(Arc::new(tables)));
}

#[test]
fn offsets_of_a_departed_table_are_read() {
    let departed_offsets = [(7, [(5, 6)].into())].into();
    let tables = TablePositions { departed_offsets, ..Default::default() };
    let postgres = v1::PgPosition { tables: Some((&tables).into()), ..Default::default() };
    let record = PositionRecord { postgres: Some(postgres), ..PositionRecord::default() };
    let stored = read("0.7.0/position-departed-offsets.binpb", &record).postgres.expect("position");
    assert_eq!(PgPosition::try_from(stored).expect("valid").tables, Some(Arc::new(tables)));
}

#[test]
fn similar_columns_of_a_former_table_are_read() {
    let similar_columns = vec!["email".into()];
    let table = TableInTopic { table: "public.t".into(), topic: "t".into(), similar_columns };
    let tables = TablePositions { former_tables: vec![table], ..Default::default() };
    let postgres = v1::PgPosition { tables: Some((&tables).into()), ..Default::default() };
    let record = PositionRecord { postgres: Some(postgres), ..PositionRecord::default() };
    let stored = read("0.7.0/position-similar-columns.binpb", &record).postgres.expect("position");
    assert_eq!(PgPosition::try_from(stored).expect("valid").tables, Some(Arc::new(tables)));
}

#[test]
fn columns_of_a_former_table_with_hidden_ones_are_read() {
    let columns = FormerColumns {
        table: "public.t".into(),
        hidden: vec!["email".into()],
        delivered: vec![7],
    };
    let tables = TablePositions { former_columns: vec![columns], ..Default::default() };
    let postgres = v1::PgPosition { tables: Some((&tables).into()), ..Default::default() };
    let record = PositionRecord { postgres: Some(postgres), ..PositionRecord::default() };
    let stored = read("0.8.0/position-former-columns.binpb", &record).postgres.expect("position");
    assert_eq!(PgPosition::try_from(stored).expect("valid").tables, Some(Arc::new(tables)));
}

#[test]
fn evidence_of_verdicts_is_read() {
    let retained = Some(v1::RetainedLog {
        retention_ms: Some(1),
        retention_bytes: Some(2),
        bounds: vec![v1::RetainedOffsets { since_ms: 3, offsets: [(4, 5)].into() }],
    });
    let pin = TopicPin {
        has_deleted_records: true,
        has_unexplained_offsets: true,
        signaled_at_ms: 6,
        retained,
        ..Default::default()
    };
    let record = PositionRecord { topics: vec![pin], ..PositionRecord::default() };
    read("0.8.0/position-retained-log.binpb", &record);

    let comparison = Some(ComparisonState {
        duration_ms: 1,
        recent_attempts: 2,
        request_id: Some(3),
        is_suspected: true,
        repeated_rows: Some(4),
        ..Default::default()
    });
    let truncated_by = Some(Xid(5));
    let entry =
        CatalogEntry { comparison, is_truncating: true, truncated_by, ..Default::default() };
    assert_catalog_entry("0.8.0/position-catalog-signal.binpb", &entry);
}

#[test]
fn restricted_tables_and_truncatable_columns_are_read() {
    let name = |table: &str| TableName { schema: "a.b".into(), table: table.into() };
    let table = RestrictedTable {
        name: name("renamed"),
        restricted_as: vec![name("t"), name("root")],
        is_waiting: true,
        is_copy: false,
        columns: Vec::new(),
    };
    let restricted = Some(v1::RestrictedTable::new(TableOid(16_400), &table));
    let record = PositionRecord { restricted, ..PositionRecord::default() };
    let stored = read("0.7.0/position-restricted-table.binpb", &record).restricted;
    let stored = v1::TablePositions { restricted: Vec::from_iter(stored), ..Default::default() };
    let tables = TablePositions::try_from(stored).expect("valid");
    assert_eq!(*tables.restricted, [(TableOid(16_400), table)].into());

    let column = HiddenColumn {
        number: 3,
        table: "public.t".into(),
        name: "note".into(),
        was_truncatable: true,
    };
    let entry = CatalogEntry { hidden: vec![column], ..Default::default() };
    assert_catalog_entry("0.7.0/position-catalog-truncatable.binpb", &entry);
}

#[test]
fn copies_and_restricted_schemas_are_read() {
    let name = |table: &str| TableName { schema: "public".into(), table: table.into() };
    let table = RestrictedTable {
        name: name("t_new"),
        restricted_as: vec![name("t")],
        is_waiting: false,
        is_copy: true,
        columns: vec![7, u32::MAX],
    };
    let schema = RestrictedSchema { name: "people".into(), restricted_as: vec!["hr".into()] };
    let record = PositionRecord {
        restricted: Some(v1::RestrictedTable::new(TableOid(16_400), &table)),
        restricted_schema: Some(v1::RestrictedSchema::new(16_390, &schema)),
        ..PositionRecord::default()
    };
    let stored = read("0.8.0/position-restricted-copy-and-schema.binpb", &record);
    let stored = v1::TablePositions {
        restricted: Vec::from_iter(stored.restricted),
        restricted_schemas: Vec::from_iter(stored.restricted_schema),
        ..Default::default()
    };
    let tables = TablePositions::try_from(stored).expect("valid");
    assert_eq!(*tables.restricted, [(TableOid(16_400), table)].into());
    assert_eq!(*tables.restricted_schemas, [(16_390, schema)].into());
}

#[test]
fn held_column_stays_hidden_if_the_previous_release_rewrites_its_entry() {
    let hidden = |number, name: &str| HiddenColumn {
        number,
        table: "public.t".into(),
        name: name.into(),
        was_truncatable: true,
    };
    let column = HeldColumn {
        name: "note_new".into(),
        original: "note".into(),
        original_table: "public.t".into(),
    };
    let mut entry = CatalogEntry {
        hidden: vec![hidden(2, "note"), hidden(3, "note_new")],
        held_columns: vec![column],
        ..Default::default()
    };
    assert_catalog_entry("0.8.0/position-catalog-held-column.binpb", &entry);

    // A column that was dropped and added again has both numbers.
    entry.hidden.push(hidden(4, "note_new"));
    let mut rewritten = v1::CatalogRecord::new(TableOid(16_400), &entry).entry.expect("an entry");
    rewritten.held_columns.clear();
    let rewritten = CatalogEntry::try_from(rewritten).expect("valid");
    assert_eq!(rewritten.hidden, [2, 3, 4].map(|number| hidden(number, "note")));
}

#[test]
fn verdict_is_read() {
    let verdict = TopicVerdict {
        remedy: "repair".into(),
        is_accepted: true,
        ..TopicVerdict::new(VerdictKind::Differs, 5, "1 missing row")
    };
    let comparison = Some(ComparisonState {
        verdict: Some(verdict),
        has_deleted_records: true,
        accepts_unknown: true,
        accepts_stray_records: true,
        ..Default::default()
    });
    let entry = CatalogEntry { comparison, ..Default::default() };
    assert_catalog_entry("0.7.0/position-catalog-verdict.binpb", &entry);
}

#[test]
fn comparisons_and_reasons_for_dead_letters_are_read() {
    let comparison = Some(v1::ComparisonState {
        attempted_at_ms: Some(1),
        matched_at_ms: Some(2),
        obstacle: Some("too large".into()),
        unfinished_attempts: 3,
        is_attempt_valid: true,
        has_all_rows: true,
        accepts_difference: true,
        is_repair_requested: true,
        ..Default::default()
    });
    let entry = Some(v1::CatalogEntry { comparison, ..Default::default() });
    let table = Some(v1::CatalogRecord { table: 16_400, entry });
    let record = PositionRecord { table, ..PositionRecord::default() };
    let stored = read("0.6.0/position-catalog-comparison.binpb", &record).table.expect("table");
    let expected = ComparisonState {
        verdict: Some(TopicVerdict { at_ms: Some(1), ..TopicVerdict::uncompared("too large") }),
        attempted_at_ms: Some(1),
        matched_at_ms: Some(2),
        failed_attempts: 3,
        is_attempt_valid: true,
        has_all_rows: true,
        accepts_difference: true,
        ..Default::default()
    };
    let entry = CatalogEntry::try_from(stored.entry.expect("entry")).expect("valid");
    assert_eq!(entry.comparison, Some(expected));

    let postgres = v1::PgPosition {
        rejected_tables: vec![7],
        rejection_reasons: [(7, "too large".into())].into(),
        ..Default::default()
    };
    let record = PositionRecord { postgres: Some(postgres), ..PositionRecord::default() };
    let stored =
        read("0.6.0/position-rejection-reasons.binpb", &record).postgres.expect("position");
    let rejected = PgPosition::try_from(stored).expect("valid").rejected_tables;
    assert_eq!(rejected[&TableOid(7)].as_deref(), Some("too large"));
}

/// `tidewire_kafka::positions` joins these fixtures.
#[test]
fn split_position_and_its_parts_are_read() {
    let with_tables = |tables| Some(v1::PgPosition { tables: Some(tables), ..Default::default() });
    let page =
        v1::TablePositions { known: vec![16_400], destinations: vec![7], ..Default::default() };
    let origin =
        v1::TablePositions { topic_origins: [("orders".into(), 9)].into(), ..Default::default() };
    for (name, tables) in [("tables", page), ("origin", origin)] {
        let part = PositionRecord { postgres: with_tables(tables), ..Default::default() };
        read(&format!("0.7.0/position-split-{name}.binpb"), &part);
    }
    let pin = TopicPin { name: "orders".into(), partitions: 12, ..Default::default() };
    let part = PositionRecord { topics: vec![pin], ..Default::default() };
    read("0.7.0/position-split-target.binpb", &part);

    let postgres = with_tables(v1::TablePositions { last_request: 4, ..Default::default() });
    let split = Some(v1::SplitPosition { postgres, kafka: None, checksum: 4_624_357_823 });
    read("0.7.0/position-split.binpb", &PositionRecord { serial: 3, split, ..Default::default() });
}
