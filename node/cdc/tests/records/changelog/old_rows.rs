//! The old rows that a repair takes from the topic, and the invalid records that its comparison
//! finds.

use std::sync::Arc;

use serde_json::json;
use tidewire_cdc::compare::{Caveat, ChangelogScope, Continuity, Correction};
use tidewire_cdc::encode::reader::ParsedChange;
use tidewire_cdc::encode::reader_for;
use tidewire_cdc::snapshot::{Chunk, ChunkKind, ChunkRows, NeighbourKeys, TableShape};
use tidewire_cdc::stream::tracker::TrackerMessage;
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_cdc::tables::table_state::TableEvent;
use tidewire_cdc::values::change::ChangeOperation;
use tidewire_shared::DriftCause;
use tidewire_shared::documents::spec::FormatKind;

use super::FORMATS;
use super::compare::{Scope, compare, lookup_key, repair_key};
use super::source::{Source, TABLE, Write, table};
use super::task::Task;
use crate::stream::{column_facts, described, rules, set_of};

fn changelog() -> Scope {
    let mut scope = Scope::default();
    scope.history.changelog = Some(ChangelogScope::default());
    scope
}

/// Repairs the topic for a table whose `n` has this type, and which has one row with this value, or
/// none.
fn repair(task: &mut Task, type_oid: u32, value: Option<&str>) {
    let (source, mut facts, mut rows) = (Source::new(), table(), ChunkRows::default());
    facts.columns[1] = column_facts("n", type_oid, 'b');
    if let Some(value) = value {
        rows.push([Some(&b"1"[..]), Some(value.as_bytes())].into_iter());
    }
    let shape = Arc::new(TableShape { columns: facts.columns.clone(), facts });
    let heap = [Chunk { shape, rows, ..source.chunk(ChunkKind::Bounds, []) }];

    task.recover(&source);
    task.handle(TrackerMessage::Table(TABLE, TableEvent::RepairBegun { only_values: false }));
    task.handle(TrackerMessage::Neighbours(Box::new(NeighbourKeys::of([TABLE].into()))));
    let (differences, _) = compare(task, &heap, &changelog());
    let kind =
        ChunkKind::Repair(differences.into_iter().map(|it| repair_key(lookup_key(it)).1).collect());
    task.handle(TrackerMessage::Begin { attempt: 1, tables: vec![TABLE] });
    task.handle(TrackerMessage::Chunks(vec![Chunk { kind, ..heap[0].clone() }]));
    task.handle(TrackerMessage::RoundWritten(TABLE));
}

fn change(task: &Task, offset: usize) -> ParsedChange<'_> {
    reader_for(task.config.format.kind).change(task.topic[offset].value.as_ref().unwrap()).unwrap()
}

#[test]
fn delete_of_a_repair_has_the_delivered_value_of_any_type() {
    let values = [
        (16, "t"),
        (17, r"\x00ff"),
        (25, "null"),
        (25, "a \"b\"\n"),
        (600, "(1.5,2)"),
        (700, "0.1"),
        (701, "-Infinity"),
        (701, "1.2345678901234567e+300"),
        (1007, "{1,NULL}"),
        (1082, "0044-03-15 BC"),
        (1083, "24:00:00"),
        (1114, "2020-01-02 03:04:05.6"),
        (1184, "2020-01-02 03:04:05.000006+00"),
        (1266, "03:04:05-03:30"),
        (1700, "-12345678901234567890.120"),
        (3802, r#"{"b": 1, "a": [2]}"#),
    ];
    let encodings =
        FORMATS.map(|it| (it, false)).into_iter().chain([(FormatKind::DebeziumJson, true)]);
    for (format, has_schemas) in encodings {
        for (type_oid, value) in values {
            let mut task = Task::start(format, true);
            task.config.format.debezium.schemas = has_schemas;
            repair(&mut task, type_oid, Some(value));
            repair(&mut task, type_oid, None);
            assert_eq!(change(&task, 1).before, change(&task, 0).after, "{format:?}: {value}");

            let delete = String::from_utf8_lossy(task.topic[1].value.as_ref().unwrap());
            let insert = String::from_utf8_lossy(task.topic[0].value.as_ref().unwrap());
            assert_eq!(delete.contains("XTYPE"), insert.contains("XTYPE"), "{value} became text");
        }
    }
}

#[test]
fn value_of_an_earlier_type_is_kept_unless_a_schema_forbids_it() {
    let cases = FORMATS.map(|it| (it, false, Some("abc")));
    for (format, has_schemas, old) in
        cases.into_iter().chain([(FormatKind::DebeziumJson, true, None)])
    {
        let mut task = Task::start(format, true);
        task.config.format.debezium.schemas = has_schemas;
        repair(&mut task, 25, Some("abc"));
        repair(&mut task, 23, Some("3"));
        assert_eq!(change(&task, 1).before.last().unwrap().1.as_deref(), old, "{format:?}");
    }
}

#[test]
fn old_row_repeats_a_masked_value_but_not_one_from_before_the_mask() {
    let mut task = Task::start(FormatKind::DebeziumJson, true);
    task.columns[1] = described(true, "n", 25);
    repair(&mut task, 25, Some("secret"));

    let mut rules = rules(&[("public", "t", "t")]);
    rules[0].masks = serde_json::from_value(json!([{"columns": ["n"], "truncate": 2}])).unwrap();
    set_of(&mut task.options).rules = TaskTables::new(&rules).unwrap();
    repair(&mut task, 25, Some("secret"));
    repair(&mut task, 25, None);
    assert_eq!(change(&task, 1).before[1].1, None);
    assert_eq!(change(&task, 2).before[1].1.as_deref(), Some("se"));
    assert!(task.view().tables.has_drift(TABLE, DriftCause::ChangelogBroken));
}

#[test]
fn update_that_is_too_large_becomes_a_delete_and_an_insert() {
    let mut task = Task::start(FormatKind::CanalJson, true);
    task.config.record_bytes = 8_000;
    repair(&mut task, 25, Some(&"a".repeat(5_000)));
    repair(&mut task, 25, Some(&"b".repeat(5_000)));
    assert_eq!(
        [1, 2].map(|at| change(&task, at).operation),
        [ChangeOperation::Delete, ChangeOperation::Insert]
    );
}

#[test]
fn comparison_finds_changes_of_rows_that_differed_or_were_missing() {
    for format in FORMATS {
        let (mut source, mut task) = (Source::new(), Task::start(format, true));
        repair(&mut task, 23, Some("5"));
        source.rows.insert(1, 6);
        source.commit(&[Write::Upsert(1), Write::Upsert(0), Write::Upsert(1)]);
        task.catch_up(&source);

        let heap = [source.chunk(ChunkKind::Bounds, [])];
        let (_, found) = compare(&task, &heap, &changelog());
        assert_eq!(found, Continuity { last_conflict_ms: Some(1), last_orphan_ms: Some(2) });
    }
}

#[test]
fn flattened_row_without_a_record_key_is_not_taken_for_deletable() {
    let mut task = Task::start(FormatKind::DebeziumJson, true);
    task.config.format.debezium.flatten =
        serde_json::from_value(json!({"deletes": "null_row"})).unwrap();
    repair(&mut task, 23, Some("5"));
    task.topic[0].key = None;

    let heap = [Source::new().chunk(ChunkKind::Bounds, [])];
    let (differences, _) = compare(&task, &heap, &changelog());
    assert_eq!(differences[0].correction, Correction::Keep(Caveat::KeyNotCarried));
}

#[test]
fn update_of_a_repair_has_every_column_in_its_new_row() {
    for format in FORMATS {
        let mut task = Task::start(format, true);
        repair(&mut task, 23, Some("1"));
        repair(&mut task, 23, Some("2"));
        let update = change(&task, 1);
        assert_eq!(
            (update.operation, update.after.len()),
            (ChangeOperation::Update, 2),
            "{format:?}"
        );
    }
}
