//! Merges hand-made chunks into a synthetic stream. Each test covers one way in which a snapshot
//! could lose or repeat data.

mod many;
mod polardb;

use std::sync::Arc;

use serde_json::{Value, json};
use tidewire_cdc::decode::{ChangeDecoder, DecoderNeed, DecoderOptions};
use tidewire_cdc::encode::{EncodeConfig, EncodedBatch, Encoder};
use tidewire_cdc::snapshot::{Chunk, ChunkKind, ChunkRows, TableShape};
use tidewire_cdc::stream::batch::ChangeBatch;
use tidewire_cdc::stream::tracker::TrackerMessage;
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_cdc::values::facts::{ReplicaIdentity, TableFacts};
use tidewire_cdc::values::visibility::Visibility;
use tidewire_shared::documents::spec::{FormatKind, SnapshotMarker};
use tidewire_shared::positions::table_catalog::HiddenColumn;
use tidewire_shared::{CatalogEntry, Lsn, RowKey, ScanRange, TableOid, TablePositions, TableScan};

use crate::encode::config;
use crate::stream::{
    Cell, ColumnSpec, OwnedValue, Stream, described, facts, images, name, options, primary_key,
    rules, set_of, text,
};

const TABLE: TableOid = TableOid(7);

fn columns() -> Vec<ColumnSpec> {
    vec![described(true, "id", 23), described(false, "n", 23), described(false, "doc", 25)]
}

fn key(id: &str) -> RowKey {
    RowKey(vec![id.into()])
}

/// Parses `1 2 ~`, where `~` is an unchanged TOAST value and `-` is NULL.
fn cells(row: &str) -> Vec<Cell> {
    let cell = |value| match value {
        "~" => Cell::Unchanged,
        "-" => Cell::Null,
        value => text(value),
    };
    row.split(' ').map(cell).collect()
}

/// A decoder in the middle of the table's snapshot.
struct Task {
    decoder: ChangeDecoder,
    table: TableFacts,
    range: ScanRange,
    lsn: u64,
    batches: Vec<ChangeBatch>,
    /// The state that the last batch would have committed.
    state: Arc<TablePositions>,
}

impl Task {
    fn new() -> Self {
        let table = facts(TABLE, name("public", "t"), &columns(), vec![primary_key(&["id"])]);
        Self::with(table, &["id"], |_| {})
    }

    fn with(
        table: TableFacts,
        key_columns: &[&str],
        change: impl FnOnce(&mut DecoderOptions),
    ) -> Self {
        let key_columns = key_columns.iter().map(|it| (*it).to_owned()).collect();
        let range = ScanRange {
            relation: TABLE,
            order: 1,
            key: key_columns,
            upper: Some(key("9")),
            ..ScanRange::default()
        };
        let scans = [(TABLE, TableScan { range: range.clone(), ..TableScan::default() })].into();
        let state = TablePositions { pending: [TABLE].into(), scans, ..TablePositions::default() };
        let mut options = options(&[("public", "t", "t")]);
        options.table_positions = Arc::new(state);
        set_of(&mut options).names = Arc::new([(TABLE, table.name.clone())].into());
        change(&mut options);
        let state = Arc::clone(&options.table_positions);
        let decoder = ChangeDecoder::new(options);
        let mut task = Self { decoder, table, range, lsn: 100, batches: Vec::new(), state };
        task.handle(TrackerMessage::Begin { attempt: 1, tables: vec![TABLE] });
        task.describe(&columns());
        task
    }

    fn describe(&mut self, columns: &[ColumnSpec]) {
        self.decoder.provide(TABLE, Some(self.table.clone()));
        let mut stream = Stream::default();
        stream.relation(TABLE, ("public", "t"), self.table.identity.into(), columns);
        self.feed(&stream.keepalive(self.lsn, false).bytes);
    }

    /// Does what the decode stage does with its input.
    fn feed(&mut self, mut bytes: &[u8]) {
        loop {
            let mut batch = ChangeBatch::new();
            let fed = self.decoder.feed(bytes, &mut batch).expect("decodes");
            bytes = &bytes[fed.consumed..];
            if fed.need == DecoderNeed::SnapshotRows {
                self.decoder.emit_snapshot(&mut batch).expect("emits");
            }
            self.state = batch.tables.clone().unwrap_or_else(|| Arc::clone(&self.state));
            self.batches.push(batch);
            if !matches!(fed.need, DecoderNeed::SnapshotRows | DecoderNeed::NextBatch) {
                return;
            }
        }
    }

    fn handle(&mut self, event: TrackerMessage) {
        self.decoder.tracker().handle(event);
        self.feed(&[]);
    }

    /// Streams a transaction, which advances the stream by 100.
    fn commit(&mut self, xid: u32, changes: impl FnOnce(&mut Stream)) {
        let mut stream = Stream::default();
        changes(stream.begin(self.lsn + 50, 0, xid));
        stream.commit(self.lsn + 50, self.lsn + 100);
        self.lsn += 100;
        self.feed(&stream.bytes);
    }

    fn update(&mut self, xid: u32, old_id: Option<&str>, new: &str) {
        let old = old_id.map(|id| cells(&format!("{id} - -")));
        let old = old.as_deref().map(|old| (b'K', old));
        self.commit(xid, |it| {
            it.update(TABLE, old, &cells(new));
        });
    }

    /// A chunk that sees the transactions before 10, and whose fence the stream has reached.
    fn chunk(&self, rows: &[&str]) -> Chunk {
        let mut chunk_rows = ChunkRows::default();
        for row in rows {
            chunk_rows
                .push(row.split(' ').map(|it| Some(it.as_bytes())).collect::<Vec<_>>().into_iter());
            chunk_rows.push_location(b"(0,1)");
        }
        let cursor = rows.last().and_then(|row| row.split(' ').next()).map(key);
        Chunk {
            shape: Arc::new(TableShape {
                facts: self.table.clone(),
                columns: self.table.columns.clone(),
            }),
            visibility: Visibility::parse("10:10:").expect("valid"),
            fence: Lsn(self.lsn),
            read_at_us: 5_000_000,
            range: self.range.clone(),
            kind: ChunkKind::Rows(cursor),
            rows: chunk_rows,
            scanned: false,
            checked_pages: 0,
        }
    }

    fn send(&mut self, chunk: Chunk) {
        self.handle(TrackerMessage::Chunks(vec![chunk]));
    }

    /// Sends the rows with these keys from a transaction that sees everything before `xmax`.
    fn reread(&mut self, keys: &[&str], rows: &[&str], xmax: u32) {
        self.send(Chunk {
            kind: ChunkKind::Reread(keys.iter().map(|it| key(it)).collect()),
            visibility: Visibility::parse(&format!("{xmax}:{xmax}:")).expect("valid"),
            scanned: self.scan().scanned,
            ..self.chunk(rows)
        });
    }

    /// Takes the snapshot rows that have been emitted.
    fn emitted(&mut self) -> Vec<String> {
        let mut rows = Vec::new();
        for batch in std::mem::take(&mut self.batches) {
            let is_snapshot = |it: &&_| batch.transaction(it).expect("known").is_snapshot();
            for change in batch.changes().iter().filter(is_snapshot) {
                let values = images(&batch, change).1.into_iter().map(|value| match value {
                    OwnedValue::Text(text) => text,
                    other => format!("{other:?}"),
                });
                rows.push(values.collect::<Vec<_>>().join(" "));
            }
        }
        rows
    }

    fn scan(&self) -> &TableScan {
        &self.state.scans[&TABLE]
    }

    fn reread_keys(&self) -> Vec<String> {
        self.scan().reread.iter().map(|key| String::from_utf8_lossy(&key.0[0]).into()).collect()
    }

    fn attempt_has_ended(&mut self) -> bool {
        self.decoder.tracker().view().chunks.emitted.is_none()
    }
}

#[test]
fn changes_after_the_read_are_applied_to_its_rows() {
    let mut task = Task::new();
    task.update(10, None, "1 11 new");
    task.commit(11, |it| {
        it.delete(TABLE, b'K', &cells("2 - -"));
    });
    task.update(12, Some("3"), "8 3 c");
    task.commit(13, |it| {
        it.insert(TABLE, &cells("2 22 again"));
    });
    task.send(task.chunk(&["1 1 a", "2 2 b", "3 3 c", "4 4 d"]));
    assert_eq!(task.emitted(), ["1 11 new", "4 4 d"]);
    assert_eq!((task.scan().cursor.clone(), task.scan().rows), (Some(key("4")), 4));
}

#[test]
fn update_without_a_toast_value_keeps_the_value_that_was_read() {
    let mut task = Task::new();
    task.update(10, None, "1 11 ~");
    task.send(task.chunk(&["1 1 large"]));
    assert_eq!(task.emitted(), ["1 11 large"]);
}

#[test]
fn changes_are_selected_by_visibility_and_not_by_position() {
    let mut task = Task::new();
    // Transaction 5 was streamed first, but is still waiting for a synchronous standby.
    task.update(5, None, "1 11 a");
    task.commit(6, |it| {
        it.delete(TABLE, b'K', &cells("2 - -"));
    });
    task.commit(7, |it| {
        it.insert(TABLE, &cells("2 22 b"));
    });
    let visibility = Visibility::parse("5:10:5").expect("valid");
    task.send(Chunk { visibility, ..task.chunk(&["1 1 a", "2 22 b"]) });
    assert_eq!(task.emitted(), ["1 11 a", "2 22 b"]);
}

#[test]
fn chunk_waits_for_its_fence_and_for_the_end_of_the_transaction() {
    let mut task = Task::new();
    task.send(Chunk { fence: Lsn(200), ..task.chunk(&["1 12 a"]) });
    task.feed(&Stream::default().begin(150, 0, 8).update(TABLE, None, &cells("1 11 a")).bytes);
    task.feed(&Stream::default().keepalive(900, false).update(TABLE, None, &cells("1 12 a")).bytes);
    assert_eq!(task.emitted(), [""; 0]);
    task.feed(
        &Stream::default()
            .commit(150, 200)
            .begin(250, 0, 10)
            .update(TABLE, None, &cells("1 13 a"))
            .bytes,
    );
    assert_eq!(task.emitted(), ["1 12 a"], "before the next transaction");
}

#[test]
fn row_that_leaves_the_unread_range_without_its_toast_value_is_reread_after_a_restart() {
    let mut task = Task::new();
    task.send(task.chunk(&["2 2 b"]));
    task.update(10, Some("5"), "1 5 ~");
    task.update(11, None, "2 3 ~");
    assert_eq!(task.reread_keys(), ["1"]);
    let state = Arc::clone(&task.state);
    let mut task = Task::with(task.table, &["id"], |it| it.table_positions = state);
    task.send(Chunk { scanned: true, ..task.chunk(&[]) });
    assert!(task.state.pending.contains(&TABLE), "a row is still missing");
    task.reread(&["1"], &["1 5 large"], 12);
    assert_eq!(task.emitted(), ["1 5 large"]);
    assert!(task.state.pending.is_empty() && task.state.scans.is_empty());
}

#[test]
fn key_stays_listed_until_a_read_has_seen_its_change() {
    let mut task = Task::new();
    task.update(10, Some("5"), "1 5 ~");
    task.reread(&["1"], &[], 10);
    assert_eq!(task.reread_keys(), ["1"]);
    task.reread(&["1"], &["1 5 large"], 11);
    task.reread(&["1"], &["1 5 large"], 11);
    assert_eq!((task.emitted(), task.reread_keys()), (vec!["1 5 large".to_owned()], vec![]));
}

#[test]
fn after_the_scan_only_listed_keys_are_followed() {
    let mut task = Task::new();
    task.update(8, Some("5"), "1 5 ~");
    task.send(Chunk { scanned: true, ..task.chunk(&["2 2 b"]) });
    task.update(10, Some("2"), "3 2 ~");
    task.update(11, Some("1"), "4 5 ~");
    assert_eq!(task.reread_keys(), ["1", "4"]);
}

#[test]
fn key_change_that_the_first_read_did_not_see_is_listed() {
    let table = Task::new().table;
    let mut task =
        Task::with(table, &["id"], |it| Arc::make_mut(&mut it.table_positions).scans.clear());
    task.update(10, Some("5"), "77 5 ~");
    task.send(Chunk { kind: ChunkKind::Bounds, ..task.chunk(&[]) });
    assert_eq!(task.reread_keys(), ["77"]);
}

#[test]
fn every_batch_carries_the_cursor_of_its_last_row() {
    let mut task = Task::with(Task::new().table, &["id"], |it| it.batch_changes = 2);
    task.send(task.chunk(&["1 1 a", "2 2 b", "3 3 c", "4 4 d", "5 5 e"]));
    let filled = task.batches.iter().filter(|batch| !batch.is_empty());
    let cursors = filled.map(|it| it.tables.as_ref().expect("state").scans[&TABLE].cursor.clone());
    assert_eq!(cursors.collect::<Vec<_>>(), ["2", "4", "5"].map(|id| Some(key(id))));
}

#[test]
fn changes_that_cannot_be_applied_end_the_attempt_without_rows() {
    type Change<'a> = &'a dyn Fn(&mut Task);
    let large = "x".repeat(1 << 20);
    let cases: [(&str, Change<'_>); 4] = [
        ("truncate", &|task| {
            task.commit(10, |it| {
                it.truncate(&[TABLE]);
            })
        }),
        ("overflow", &|task| {
            (10..27).for_each(|xid| task.update(xid, None, &format!("1 2 {large}")))
        }),
        ("no key", &|task| {
            task.commit(10, |it| {
                it.delete(TABLE, b'K', &cells("- 1 -"));
            })
        }),
        ("new column", &|task| {
            task.describe(&[columns(), vec![described(false, "added", 25)]].concat());
            task.update(10, None, "1 1 a value");
        }),
    ];
    for (case, change) in cases {
        let mut task = Task::new();
        change(&mut task);
        task.send(task.chunk(&["1 1 a"]));
        assert_eq!((task.emitted(), task.scan().rows), (vec![], 0), "{case}");
        assert!(task.attempt_has_ended(), "{case}");
    }
}

#[test]
fn changes_that_every_read_sees_are_not_retained() {
    let mut task = Task::new();
    task.handle(TrackerMessage::Visible(Visibility::parse("10:10:").expect("valid")));
    let large = format!("1 2 {}", "x".repeat(1 << 20));
    (0..17).for_each(|_| task.update(9, None, &large));
    assert!(!task.attempt_has_ended());
}

#[test]
fn new_order_or_too_many_keys_to_reread_start_the_table_over() {
    let mut task = Task::new();
    task.send(task.chunk(&["1 1 a"]));
    task.range.order = 2;
    task.send(Chunk { kind: ChunkKind::Bounds, ..task.chunk(&[]) });
    assert_eq!(*task.scan(), TableScan { range: task.range.clone(), ..TableScan::default() });
    task.update(10, Some("5"), &format!("{} 5 ~", "1".repeat(70_000)));
    assert!(task.state.scans.is_empty() && task.state.pending.contains(&TABLE));
    let warnings = task.decoder.take_warnings();
    assert_eq!(warnings.iter().filter(|it| it.contains("starts over")).count(), 2, "{warnings:?}");
}

#[test]
fn delete_removes_one_of_two_identical_rows_without_a_key() {
    let table = facts(TABLE, name("public", "t"), &columns(), Vec::new());
    let mut task = Task::with(TableFacts { identity: ReplicaIdentity::Full, ..table }, &[], |_| {});
    task.commit(10, |it| {
        it.delete(TABLE, b'O', &cells("1 1 a"));
    });
    task.commit(11, |it| {
        it.update(TABLE, Some((b'O', &cells("2 2 b"))), &cells("2 3 b"));
    });
    task.send(task.chunk(&["1 1 a", "1 1 a", "2 2 b"]));
    assert_eq!(task.emitted(), ["1 1 a"]);
}

fn encode(kind: FormatKind, snapshot_marker: SnapshotMarker) -> EncodedBatch {
    let mut task = Task::new();
    task.send(task.chunk(&["1 1 a", "2 2 b"]));
    let batch = task.batches.iter().find(|batch| !batch.is_empty()).expect("rows");
    let config = EncodeConfig { snapshot_marker, next_ordinal: 41, ..config(kind) };
    let mut out = EncodedBatch::new();
    Encoder::new(config).expect("valid").encode(batch, 0, &mut out).expect("encodes");
    out
}

#[test]
fn each_format_marks_snapshot_rows_as_configured() {
    use FormatKind::{CanalJson, DebeziumJson, ShareplexJson};
    use SnapshotMarker::{Auto, Init, Insert};
    for (kind, marker, pointer, expected) in [
        (DebeziumJson, Auto, "/op", json!("r")),
        (DebeziumJson, Insert, "/op", json!("c")),
        (DebeziumJson, Auto, "/source/snapshot", json!("incremental")),
        (DebeziumJson, Auto, "/source/txId", Value::Null),
        (DebeziumJson, Auto, "/source/ts_ms", json!(5_000)),
        (CanalJson, Auto, "/type", json!("INSERT")),
        (CanalJson, Init, "/type", json!("INIT")),
        (ShareplexJson, Auto, "/meta/op", json!("ins")),
        (ShareplexJson, Auto, "/meta/trans", json!("0")),
    ] {
        let out = encode(kind, marker);
        let record: Value = serde_json::from_slice(out.value(&out.records[0])).expect("JSON");
        assert_eq!(record.pointer(pointer), Some(&expected), "{kind:?}, {marker:?}: {record}");
    }
}

#[test]
fn identities_of_snapshot_rows_rise_between_those_of_transactions() {
    let identities = encode(FormatKind::DtsAvro, SnapshotMarker::Auto).records;
    let identities = identities.iter().map(|it| (it.identity.commit_lsn, it.identity.sequence));
    assert_eq!(identities.collect::<Vec<_>>(), [(Lsn(99), 41), (Lsn(99), 42)]);
}

#[test]
fn excluded_column_is_not_delivered_under_a_new_name() {
    let mut rules = rules(&[("public", "t", "t")]);
    rules[0].columns.exclude = vec!["doc".to_owned()];
    let (tables, mut task) = (TaskTables::new(&rules).expect("rules"), Task::new());
    let hidden = vec![HiddenColumn {
        number: 3,
        table: "public.t".into(),
        name: "doc".into(),
        ..HiddenColumn::default()
    }];
    let entry = CatalogEntry { hidden, ..CatalogEntry::default() };
    let catalog = Arc::new([(task.table.oid, entry.into())].into());
    let stored = TablePositions { catalog, ..TablePositions::default() };
    ChangeDecoder::check_shape(&tables, &stored, &task.chunk(&["1 1 a"])).expect("as before");
    task.table.columns[2].name = "renamed".to_owned();
    let chunk = task.chunk(&["2 2 b"]);
    let error = ChangeDecoder::check_shape(&tables, &stored, &chunk).expect_err("refused");
    assert!(error.message.contains("doc appears to have been renamed"), "{error}");
    let revealing = TaskTables::new(&self::rules(&[("public", "t", "t")])).expect("rules");
    ChangeDecoder::check_shape(&revealing, &stored, &chunk).expect("the document has changed");
}
