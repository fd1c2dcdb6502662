//! Several tables in an attempt, several ranges in a read, and several threads in the encoder.

use tidewire_cdc::encode::DeadLetterTopic;
use tidewire_cdc::tables::table_state::TableEvent;
use tidewire_shared::DriftCause;
use tidewire_shared::documents::spec::LsnMode;

use super::*;

const OTHER: TableOid = TableOid(8);

/// Begins an attempt at the tables `t` and `u`. Returns each one's only chunk.
fn two_tables(batch_changes: usize) -> (Task, Vec<Chunk>) {
    let mut task = Task::with(Task::new().table, &["id"], |options| {
        set_of(options).rules =
            TaskTables::new(&rules(&[("public", "t", "t"), ("public", "u", "u")])).expect("rules");
        options.table_positions =
            Arc::new(TablePositions { pending: [TABLE, OTHER].into(), ..Default::default() });
        options.batch_changes = batch_changes;
    });
    task.handle(TrackerMessage::Begin { attempt: 2, tables: vec![TABLE, OTHER] });
    let whole = |rows: &[&str]| Chunk { kind: ChunkKind::Table, scanned: true, ..task.chunk(rows) };
    let facts = TableFacts { oid: OTHER, name: name("public", "u"), ..task.table.clone() };
    let shape = Arc::new(TableShape { columns: facts.columns.clone(), facts });
    let chunks = vec![whole(&["1 1 t", "2 2 t"]), Chunk { shape, ..whole(&["1 1 u"]) }];
    (task, chunks)
}

#[test]
fn small_tables_share_a_batch_but_none_is_split() {
    for (batch_changes, expected) in [(1_000, vec![3]), (1, vec![2, 1])] {
        let (mut task, chunks) = two_tables(batch_changes);
        task.update(10, None, "1 11 ~");
        task.batches.clear();
        task.handle(TrackerMessage::Chunks(chunks));
        let sizes = task.batches.iter().map(|it| it.changes().len()).filter(|size| *size > 0);
        assert_eq!(Vec::from_iter(sizes), expected);
        assert_eq!(task.emitted(), ["1 11 t", "2 2 t", "1 1 u"]);
        assert!(task.state.pending.is_empty() && task.attempt_has_ended());
    }
}

#[test]
fn small_table_that_cannot_be_merged_stays_pending_and_stops_no_other() {
    let truncate = |task: &mut Task| {
        task.commit(10, |it| {
            it.truncate(&[TABLE]);
        })
    };
    let move_without_value = |task: &mut Task| task.update(10, Some("1"), "3 1 ~");
    for change in [truncate, move_without_value] {
        let (mut task, chunks) = two_tables(1_000);
        change(&mut task);
        task.handle(TrackerMessage::Chunks(chunks));
        assert_eq!(task.emitted(), ["1 1 u"]);
        assert_eq!((&task.state.pending, task.state.scans.len()), (&[TABLE].into(), 0));
    }
}

#[test]
fn later_range_may_have_the_earlier_snapshot() {
    let mut task = Task::new();
    task.commit(10, |it| {
        it.delete(TABLE, b'K', &cells("1 - -")).insert(TABLE, &cells("1 11 a"));
        it.update(TABLE, None, &cells("2 22 b"));
    });
    let first = Chunk {
        visibility: Visibility::parse("11:11:").expect("valid"),
        ..task.chunk(&["1 11 a"])
    };
    task.handle(TrackerMessage::Chunks(vec![first, task.chunk(&["2 2 b"])]));
    assert_eq!(task.emitted(), ["1 11 a", "2 22 b"]);
}

#[test]
fn only_key_order_resolves_missing_values_and_returning_to_it_is_reported() {
    let mut task = Task::new();
    task.update(9, None, "1 1 a");
    task.handle(TrackerMessage::Table(TABLE, TableEvent::Drifted(DriftCause::ValueMissing, "")));
    let range = ScanRange { relation: OTHER, ..ScanRange::default() };
    task.send(Chunk { kind: ChunkKind::Bounds, range: range.clone(), ..task.chunk(&[]) });
    task.send(Chunk { range, ..task.chunk(&["1 1 a"]) });
    assert!(task.state.has_drift(TABLE, DriftCause::ValueMissing));

    task.send(Chunk { kind: ChunkKind::Bounds, ..task.chunk(&[]) });
    assert!(!task.state.has_drift(TABLE, DriftCause::ValueMissing));
    assert!(task.decoder.take_warnings().concat().contains("key order"));
}

#[test]
fn threads_write_the_same_records_as_one() {
    use FormatKind::{CanalJson, DebeziumJson, DtsAvro, ShareplexJson};
    // The large row becomes several dead letters, which shifts the ordinals of all later rows.
    for large_row in [None, Some(10), Some(200)] {
        let row =
            |id| format!("{id} 1 {}", "x".repeat(if large_row == Some(id) { 200_000 } else { 1 }));
        let rows = Vec::from_iter((0..400).map(row));
        let mut task = Task::new();
        task.send(task.chunk(&Vec::from_iter(rows.iter().map(String::as_str))));
        let batch = task.batches.iter().find(|batch| !batch.is_empty()).expect("rows");

        for kind in [CanalJson, DebeziumJson, DtsAvro, ShareplexJson] {
            let [alone, together] = [0, 2].map(|helper_threads| {
                let dead_letters = Some(DeadLetterTopic { topic: 0, task: String::new() });
                let mut config =
                    EncodeConfig { dead_letters, record_bytes: 64 << 10, ..config(kind) };
                config.format.debezium.lsn = LsnMode::Rising;
                // This release has headers.
                config.format.debezium.debezium_version =
                    serde_json::from_value(json!("3.7")).expect("a version");
                config.context.last_version = 5_000;
                config.context.helper_threads = helper_threads;

                let mut out = EncodedBatch::new();
                Encoder::new(config).expect("valid").encode(batch, 7, &mut out).expect("encodes");
                assert_eq!(out.records.len() > 400, large_row.is_some());
                let activity = std::mem::take(&mut out.activity);
                assert_eq!(activity.iter().map(|(_, it)| it.inserts).sum::<u64>(), 400);
                format!("{out:?}")
            });
            assert!(alone == together, "{kind:?}, {large_row:?}");
        }
    }
}
