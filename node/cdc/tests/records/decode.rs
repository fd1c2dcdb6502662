//! Tests the decoder with synthetic replication streams.

use tidewire_cdc::decode::{ChangeDecoder, DecodeError, DecoderNeed, DecoderOptions};
use tidewire_cdc::stream::batch::ChangeBatch;
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_cdc::values::change::{ChangeOperation, OldRow};
use tidewire_cdc::values::facts::{TableFacts, UniqueKey};
use tidewire_shared::positions::position::InTransaction;
use tidewire_shared::{Fault, FaultKind, Lsn, TableOid, Xid};

use crate::stream::{
    Cell, ColumnSpec, OwnedValue, Stream, column_facts, decode_all, described, facts, images, name,
    options, primary_key, seen, set_of, text, with_truncate,
};

const OID: TableOid = TableOid(16_385);
const COMMIT_US: i64 = 1_786_342_560_123_456;

fn columns() -> Vec<ColumnSpec> {
    vec![described(true, "id", 20), described(false, "note", 25), described(false, "big", 25)]
}

fn orders() -> TableFacts {
    facts(OID, name("public", "orders"), &columns(), vec![primary_key(&["id"])])
}

fn orders_only() -> DecoderOptions {
    options(&[("public", "orders", "orders")])
}

fn decoder(options: DecoderOptions) -> ChangeDecoder {
    let mut decoder = ChangeDecoder::new(options);
    decoder.provide(OID, Some(orders()));
    decoder
}

/// Returns a stream with an open transaction and a Relation message for `orders`.
fn open_transaction() -> Stream {
    let mut stream = Stream::default();
    stream.begin(100, COMMIT_US, 7).relation(OID, ("public", "orders"), 'd', &columns());
    stream
}

fn single_batch(stream: &Stream) -> ChangeBatch {
    let mut batches = decode_all(&mut decoder(orders_only()), &stream.bytes);
    assert_eq!(batches.len(), 1);
    batches.remove(0)
}

fn error(options: DecoderOptions, stream: &Stream) -> DecodeError {
    let mut batch = ChangeBatch::new();
    decoder(options).feed(&stream.bytes, &mut batch).expect_err("is refused")
}

#[test]
fn decodes_mixed_message_types() {
    let mut stream = Stream::default();
    let row = [text("1"), Cell::Null, text("x")];
    stream
        .keepalive(50, true)
        .emitted(false, b"at once")
        .begin(100, COMMIT_US, 7)
        .origin("elsewhere")
        .type_message(20_000, "mood")
        .relation(OID, ("public", "orders"), 'd', &columns())
        .insert(OID, &row)
        .update(OID, None, &[text("1"), text("n"), Cell::Unchanged])
        .delete(OID, b'K', &[text("1"), Cell::Null, Cell::Null])
        .emitted(true, b"heartbeat")
        .commit(100, 150);
    let batch = single_batch(&stream);
    let [insert, update, delete] = batch.changes() else { panic!("three changes") };
    assert_eq!((insert.operation, insert.sequence), (ChangeOperation::Insert, 1));
    assert_eq!(images(&batch, insert), (vec![], vec![seen("1"), OwnedValue::Null, seen("x")]));
    assert_eq!((update.operation, update.sequence), (ChangeOperation::Update, 2));
    assert_eq!(update.old_row, OldRow::Absent);
    assert_eq!(images(&batch, update).1, vec![seen("1"), seen("n"), OwnedValue::Missing]);
    assert_eq!((delete.operation, delete.sequence), (ChangeOperation::Delete, 3));
    assert_eq!(images(&batch, delete).0, vec![seen("1"), OwnedValue::Missing, OwnedValue::Missing]);

    let [transaction] = batch.transactions() else { panic!("one transaction") };
    assert_eq!((transaction.final_lsn, transaction.xid), (Lsn(100), Xid(7)));
    assert_eq!(transaction.commit_time_us, COMMIT_US);
    assert_eq!(batch.end.lsn, Lsn(150));
    assert_eq!(batch.end.inside, None);
    assert_eq!(batch.end.transactions, 1);
    assert_eq!(batch.end.last_commit_time_us, COMMIT_US);
    assert_eq!(batch.end.server_wal_end, Lsn(50));
    assert!(batch.end.reply_requested);
}

#[test]
fn keepalive_advances_position_only_between_transactions() {
    let mut stream = open_transaction();
    stream.keepalive(5_000, false).insert(OID, &[text("1"), Cell::Null, Cell::Null]);
    let batch = single_batch(&stream);
    assert_eq!(batch.end.lsn, Lsn::ZERO);
    assert_eq!(batch.end.server_wal_end, Lsn(5_000));
    let inside = InTransaction { final_lsn: Lsn(100), xid: Xid(7), sequence: 1 };
    assert_eq!(batch.end.inside, Some(inside));
    stream.commit(100, 150).keepalive(6_000, false);
    let batch = single_batch(&stream);
    assert_eq!((batch.end.lsn, batch.end.inside), (Lsn(6_000), None));
}

#[test]
fn unchanged_toast_is_filled_from_old_row() {
    let old = [text("1"), text("n"), text("large")];
    let new = [text("1"), text("m"), Cell::Unchanged];
    let mut stream = Stream::default();
    stream
        .begin(100, COMMIT_US, 7)
        .relation(OID, ("public", "orders"), 'f', &columns())
        .update(OID, Some((b'O', &old)), &new)
        .update(
            OID,
            Some((b'K', &[text("9"), Cell::Null, Cell::Null])),
            &[Cell::Unchanged, Cell::Unchanged, text("b")],
        )
        .commit(100, 150);
    let batch = single_batch(&stream);
    let [full, key] = batch.changes() else { panic!("two changes") };
    assert_eq!(full.old_row, OldRow::Full);
    assert_eq!(
        images(&batch, full),
        (vec![seen("1"), seen("n"), seen("large")], vec![seen("1"), seen("m"), seen("large")])
    );
    assert_eq!(key.old_row, OldRow::Identity);
    assert_eq!(
        images(&batch, key),
        (
            vec![seen("9"), OwnedValue::Missing, OwnedValue::Missing],
            vec![seen("9"), OwnedValue::Missing, seen("b")]
        )
    );
}

#[test]
fn each_relation_message_needs_one_lookup() {
    let mut stream = open_transaction();
    stream.insert(OID, &[text("1"), Cell::Null, Cell::Null]);
    let mut decoder = ChangeDecoder::new(orders_only());
    let mut batch = ChangeBatch::new();
    let outcome = decoder.feed(&stream.bytes, &mut batch).expect("decodes");
    let DecoderNeed::Table(need) = outcome.need else { panic!("requests no lookup") };
    assert_eq!((need.oid, need.schema.as_str(), need.name.as_str()), (OID, "public", "orders"));
    assert_eq!(outcome.consumed, stream.ends[1], "the Relation message is consumed");
    let again = decoder.feed(&stream.bytes[outcome.consumed..], &mut batch).expect("decodes");
    assert_eq!((again.consumed, again.need), (0, DecoderNeed::Table(need)));

    decoder.provide(OID, Some(orders()));
    let rest = decoder.feed(&stream.bytes[outcome.consumed..], &mut batch).expect("decodes");
    assert_eq!(
        (rest.consumed, rest.need),
        (stream.bytes.len() - outcome.consumed, DecoderNeed::Input)
    );
    assert_eq!(batch.changes().len(), 1);
    assert_eq!(batch.relations()[0].key, vec![0]);

    let mut described_again = Stream::default();
    described_again.relation(OID, ("public", "orders"), 'd', &columns());
    let outcome = decoder.feed(&described_again.bytes, &mut batch).expect("decodes");
    assert!(matches!(outcome.need, DecoderNeed::Table(_)));
}

#[test]
fn dropped_table_uses_relation_message_metadata() {
    let mut stream = open_transaction();
    stream.insert(OID, &[text("1"), Cell::Null, Cell::Null]).commit(100, 150);
    let mut decoder = ChangeDecoder::new(orders_only());
    decoder.provide(OID, None);
    let batches = decode_all(&mut decoder, &stream.bytes);
    let relation = &batches[0].relations()[0];
    assert_eq!(relation.columns[1].name, "note");
    assert_eq!(relation.key, vec![0], "the flagged replica identity");
    assert!(relation.unique_keys.is_empty());
}

fn unique(name: &str, columns: &[&str]) -> UniqueKey {
    UniqueKey { name: name.to_owned(), primary: false, ..primary_key(columns) }
}

fn key_under(identity: char, keys: Vec<UniqueKey>) -> Vec<usize> {
    let mut stream = Stream::default();
    let all = columns().into_iter().map(|c| ColumnSpec { in_identity: identity == 'f', ..c });
    stream
        .begin(100, COMMIT_US, 7)
        .relation(OID, ("public", "orders"), identity, &all.collect::<Vec<_>>())
        .insert(OID, &[text("1"), Cell::Null, Cell::Null]);
    let mut decoder = ChangeDecoder::new(orders_only());
    decoder.provide(OID, Some(facts(OID, name("public", "orders"), &columns(), keys)));
    let batch = decode_all(&mut decoder, &stream.bytes).remove(0);
    batch.relations()[0].key.clone()
}

#[test]
fn the_key_is_primary_then_identity_then_first_not_null_by_name() {
    let identity = UniqueKey { replica_identity: true, ..unique("z", &["big"]) };
    let nullable = UniqueKey { not_null: false, ..unique("a", &["big"]) };
    let primary = primary_key(&["note", "id"]);
    let all = vec![nullable.clone(), unique("b", &["note"]), identity.clone(), primary];
    assert_eq!(key_under('i', all), vec![1, 0], "the primary key, in key order");
    assert_eq!(key_under('i', vec![unique("b", &["note"]), identity]), vec![2]);
    assert_eq!(key_under('f', vec![unique("c", &["id"]), unique("b", &["note"])]), vec![1]);
    assert_eq!(key_under('f', vec![nullable]), Vec::<usize>::new());
    assert_eq!(
        key_under('f', vec![]),
        Vec::<usize>::new(),
        "identity flags under FULL do not define a key"
    );
    assert_eq!(key_under('d', vec![primary_key(&["absent"])]), Vec::<usize>::new());
}

#[test]
fn domains_resolve_to_base_type() {
    let mut stream = Stream::default();
    let custom_columns = [described(true, "id", 20_001), described(false, "mood", 20_002)];
    stream.begin(100, COMMIT_US, 7).relation(OID, ("public", "orders"), 'd', &custom_columns);
    stream.insert(OID, &[text("1"), text("glad")]);
    let mut facts =
        facts(OID, name("public", "orders"), &custom_columns, vec![primary_key(&["id"])]);
    facts.columns[0].base.oid = 23;
    facts.columns[1] = column_facts("mood", 20_002, 'e');
    let mut decoder = ChangeDecoder::new(orders_only());
    decoder.provide(OID, Some(facts));
    let batch = decode_all(&mut decoder, &stream.bytes).remove(0);
    let [id, mood] = batch.relations()[0].columns.as_slice() else { panic!("two columns") };
    assert_eq!((id.type_oid, id.type_kind), (23, 'b'));
    assert_eq!((mood.type_oid, mood.type_kind), (20_002, 'e'));
}

#[test]
fn filtered_tables_and_operations_are_counted() {
    let mut stream = open_transaction();
    stream
        .relation(TableOid(99), ("public", "other"), 'd', &columns())
        .insert(TableOid(99), &[text("1"), Cell::Null, Cell::Null])
        .truncate(&[OID, TableOid(99)])
        .insert(OID, &[text("1"), Cell::Null, Cell::Null])
        .commit(100, 150);
    let batch = single_batch(&stream);
    assert_eq!(batch.end.filtered, 3);
    let [insert] = batch.changes() else { panic!("one change") };
    assert_eq!(insert.sequence, 3, "sequence counts what the server sent");
}

#[test]
fn filtered_rows_do_not_start_partial_transaction() {
    let row = [text("1"), Cell::Null, Cell::Null];
    let mut stream = open_transaction();
    stream
        .relation(TableOid(99), ("public", "other"), 'd', &columns())
        .insert(TableOid(99), &row)
        .insert(TableOid(99), &row);
    let end = single_batch(&stream).end;
    assert_eq!((end.inside, end.filtered), (None, 2));
    stream.insert(OID, &row).insert(TableOid(99), &row);
    let inside = InTransaction { final_lsn: Lsn(100), xid: Xid(7), sequence: 4 };
    assert_eq!(
        single_batch(&stream).end.inside,
        Some(inside),
        "the sequence includes filtered rows"
    );
}

#[test]
fn enabled_truncate_produces_change() {
    let tables = with_truncate(&[("public", "orders", "orders")]);
    let mut stream = open_transaction();
    stream.truncate(&[OID]).commit(100, 150);
    let options = DecoderOptions::new(tables, Lsn::ZERO);
    let batch = decode_all(&mut decoder(options), &stream.bytes).remove(0);
    let [truncate] = batch.changes() else { panic!("one change") };
    assert_eq!(truncate.operation, ChangeOperation::Truncate);
    assert_eq!(images(&batch, truncate), (vec![], vec![]));
}

fn transaction_with_inserts(rows: u32) -> Stream {
    let mut stream = open_transaction();
    for row in 1..=rows {
        stream.insert(OID, &[text(&row.to_string()), text("n"), Cell::Null]);
    }
    stream.commit(100, 150);
    stream
}

#[test]
fn large_transaction_spans_batches() {
    let batches = decode_all(&mut decoder(orders_only()), &transaction_with_inserts(2_500).bytes);
    let lengths: Vec<_> = batches.iter().map(|batch| batch.changes().len()).collect();
    assert_eq!(lengths, vec![1_000, 1_000, 500]);
    for (batch, last) in batches.iter().zip([1_000, 2_000]) {
        let inside = InTransaction { final_lsn: Lsn(100), xid: Xid(7), sequence: last };
        assert_eq!((batch.end.lsn, batch.end.inside), (Lsn::ZERO, Some(inside)));
        assert_eq!(batch.end.transactions, 0);
    }
    assert_eq!(batches[2].changes()[0].sequence, 2_001);
    assert_eq!(batches[2].transactions().len(), 1);
    assert_eq!((batches[2].end.lsn, batches[2].end.inside), (Lsn(150), None));
}

#[test]
fn batches_are_limited_by_bytes() {
    let mut stream = open_transaction();
    for _ in 0..3 {
        stream.insert(OID, &[text("1"), text(&"x".repeat(700_000)), Cell::Null]);
    }
    stream.commit(100, 150);
    let batches = decode_all(&mut decoder(orders_only()), &stream.bytes);
    let lengths: Vec<_> = batches.iter().map(|batch| batch.changes().len()).collect();
    assert_eq!(lengths, vec![2, 1]);
}

#[test]
fn held_transaction_is_in_one_batch_with_known_size() {
    let size_of = |rows| {
        let options = DecoderOptions { hold: true, batch_changes: 10, ..orders_only() };
        let batches = decode_all(&mut decoder(options), &transaction_with_inserts(rows).bytes);
        assert_eq!(batches[0].changes().len(), rows as usize, "in one batch");
        batches[0].transactions()[0].size
    };
    assert_eq!(size_of(1), 1);
    assert_eq!(size_of(1_000), 1_000);
    assert_eq!(size_of(1_001), 0, "a transaction over the limit is not held");
}

#[test]
fn the_last_batch_of_a_large_transaction_ends_with_it() {
    let mut stream = transaction_with_inserts(2_500);
    stream.begin(200, COMMIT_US, 8).insert(OID, &[text("1"), Cell::Null, Cell::Null]);
    stream.commit(200, 250);
    let lengths = |hold| {
        let batches =
            decode_all(&mut decoder(DecoderOptions { hold, ..orders_only() }), &stream.bytes);
        batches.iter().map(|batch| batch.changes().len()).collect::<Vec<_>>()
    };
    assert_eq!(lengths(false), [1_000, 1_000, 501]);
    assert_eq!(lengths(true), [1_001, 1_000, 499, 1]);
}

#[test]
fn batch_is_held_until_commit() {
    let options = DecoderOptions { hold: true, ..orders_only() };
    let mut stream = open_transaction();
    stream.insert(OID, &[text("1"), Cell::Null, Cell::Null]);
    let (mut decoder, mut batch) = (decoder(options), ChangeBatch::new());
    let outcome = decoder.feed(&stream.bytes, &mut batch).expect("decodes");
    assert_eq!(outcome.need, DecoderNeed::RestOfTransaction);
    let mut end = Stream::default();
    end.commit(100, 150);
    let outcome = decoder.feed(&end.bytes, &mut batch).expect("decodes");
    assert_ne!(outcome.need, DecoderNeed::RestOfTransaction);
    assert_eq!(batch.transactions()[0].size, 1);
}

#[test]
fn mid_transaction_resume_skips_durable_rows() {
    let resume = InTransaction { final_lsn: Lsn(100), xid: Xid(7), sequence: 1_200 };
    let options = DecoderOptions { resume: Some(resume), ..orders_only() };
    let batches = decode_all(&mut decoder(options), &transaction_with_inserts(1_500).bytes);
    let sequences: Vec<_> =
        batches.iter().flat_map(|batch| batch.changes().iter().map(|c| c.sequence)).collect();
    assert_eq!(sequences, (1_201..=1_500).collect::<Vec<_>>());
    assert_eq!(batches.last().expect("batch").end.inside, None);
}

#[test]
fn resume_position_is_kept_while_skipping() {
    let resume = InTransaction { final_lsn: Lsn(100), xid: Xid(7), sequence: 3 };
    let mut stream = Stream::default();
    stream.keepalive(100, false).begin(100, COMMIT_US, 7);
    stream.relation(OID, ("public", "orders"), 'd', &columns());
    let mut decoder =
        decoder(DecoderOptions { resume: Some(resume), start: Lsn(90), ..orders_only() });
    let mut batch = ChangeBatch::new();
    for _ in 0..3 {
        stream.insert(OID, &[text("1"), Cell::Null, Cell::Null]);
    }
    let mut at = 0;
    for end in &stream.ends {
        let outcome = decoder.feed(&stream.bytes[at..*end], &mut batch).expect("decodes");
        at += outcome.consumed;
        assert_eq!((batch.end.lsn, batch.end.inside), (Lsn(90), Some(resume)));
    }
    assert!(batch.is_empty());
}

#[test]
fn rejects_divergent_history() {
    let resume = |final_lsn, xid, sequence| DecoderOptions {
        start: Lsn(90),
        resume: Some(InTransaction { final_lsn: Lsn(final_lsn), xid: Xid(xid), sequence }),
        ..orders_only()
    };
    for options in [resume(101, 7, 1), resume(100, 8, 1), resume(100, 7, 6)] {
        assert_eq!(error(options, &transaction_with_inserts(5)).kind, FaultKind::SourceHistory);
    }
    let mut passed = Stream::default();
    passed.keepalive(101, false);
    assert_eq!(error(resume(100, 7, 1), &passed).kind, FaultKind::SourceHistory);
    let durable = DecoderOptions { start: Lsn(101), ..orders_only() };
    assert_eq!(error(durable, &transaction_with_inserts(1)).kind, FaultKind::SourceHistory);
}

/// Asserts that the messages added by `build` cause a decode error that contains `expected`.
fn assert_malformed(expected: &str, build: impl for<'a> FnOnce(&'a mut Stream) -> &'a mut Stream) {
    let mut stream = open_transaction();
    build(&mut stream);
    let error = error(orders_only(), &stream);
    assert!(error.message.contains(expected), "{expected}: {}", error.message);
    assert_eq!(error.kind, FaultKind::Decode);
}

#[test]
fn rejects_out_of_order_messages() {
    let row = [text("1"), Cell::Null, Cell::Null];
    assert_malformed("Begin message inside an open transaction", |s| s.begin(200, 0, 8));
    assert_malformed("Commit message does not match", |s| s.commit(101, 150));
    assert_malformed("Commit message does not match", |s| s.commit(100, 100));
    assert_malformed("Commit message without", |s| s.commit(100, 150).commit(100, 150));
    assert_malformed("row message outside", |s| s.commit(100, 150).insert(OID, &row));
    assert_malformed("before the Relation message", |s| s.insert(TableOid(1), &row));
    assert_malformed("before the Relation message", |s| s.truncate(&[TableOid(1)]));
}

#[test]
fn rejects_malformed_rows() {
    let row = [text("1"), Cell::Null, Cell::Null];
    assert_malformed("different column counts", |s| s.insert(OID, &row[..2]));
    assert_malformed("binary", |s| s.insert(OID, &[Cell::Binary(vec![1]), Cell::Null, Cell::Null]));
    assert_malformed("insert has an old row", |s| s.row(b'I', OID, &[(b'K', &row), (b'N', &row)]));
    assert_malformed("wrong order", |s| s.row(b'D', OID, &[(b'N', &row)]));
    assert_malformed("wrong order", |s| s.row(b'U', OID, &[(b'K', &row), (b'K', &row)]));
    assert_malformed("trailing bytes", |s| s.row(b'I', OID, &[(b'N', &row), (b'N', &row)]));
    assert_malformed("tuple has an unknown kind", |s| s.row(b'I', OID, &[(b'X', &row)]));
}

#[test]
fn rejects_malformed_messages_and_frames() {
    assert_malformed("message is truncated", |s| s.payload(b"B"));
    assert_malformed("unknown message type", |s| s.payload(b"Z"));
    assert_malformed("unknown flags", |s| s.payload(&[b'C'; 26]));
    assert_malformed("shorter than its header", |s| s.frame(b"w123"));
    assert_malformed("keepalive has an invalid length", |s| s.frame(b"k123"));
    assert_malformed("neither XLogData", |s| s.frame(b"x"));
    assert_malformed("not CopyData", |s| s.raw(b"E"));
    assert_malformed("not CopyData", |s| s.raw(b"E\0\0\0\x05x"));
    assert_malformed("shorter than its header", |s| s.raw(b"d\0\0\0\x04"));
}

#[test]
fn tables_ahead_lists_each_pending_lookup_once() {
    let mut stream = Stream::default();
    stream.begin(100, COMMIT_US, 7);
    for (oid, table) in
        [(OID, "orders"), (TableOid(1), "unwanted"), (OID, "orders"), (TableOid(2), "lines")]
    {
        stream.relation(oid, ("public", table), 'd', &columns());
    }
    let mut decoder =
        ChangeDecoder::new(options(&[("public", "orders", "t"), ("public", "lines", "t")]));
    assert_eq!(decoder.tables_ahead(&stream.bytes), [OID, TableOid(2)]);
    decoder.provide(OID, None);
    assert_eq!(decoder.tables_ahead(&stream.bytes), [TableOid(2)], "provided tables are skipped");
    assert_eq!(decoder.tables_ahead(&stream.bytes[..stream.bytes.len() - 1]), [] as [TableOid; 0]);
    assert_eq!(decoder.tables_ahead(b"E"), [] as [TableOid; 0]);
}

#[test]
fn error_has_table_and_lsn_but_no_values() {
    let mut stream = open_transaction();
    let mut payload = vec![b'I'];
    payload.extend_from_slice(&OID.0.to_be_bytes());
    payload.extend_from_slice(b"N\0\x03b\0\0\0\x06secretnn");
    stream.payload(&payload);
    let fault = Fault::from(error(orders_only(), &stream));
    assert_eq!(fault.object, "table public.orders at 0/64");
    assert!(fault.message.contains("binary form"), "{fault}");
    assert!(!format!("{fault:?}").contains("secret"));
}

#[test]
fn partition_columns_must_be_published() {
    let mut rules = crate::stream::rules(&[("public", "orders", "orders")]);
    rules[0].partition_by = vec!["customer".to_owned()];
    let options = DecoderOptions::new(TaskTables::new(&rules).expect("rules"), Lsn::ZERO);
    let error = error(options, &open_transaction());
    assert_eq!(error.kind, FaultKind::Configuration);
    assert!(error.message.contains("customer"));
}

#[test]
fn heartbeat_rows_are_not_delivered_or_counted() {
    const HEARTBEAT_OID: TableOid = TableOid(17_000);
    let heartbeat = || Some(name("tidewire", "dts_postgres_heartbeat"));
    let row = [text("slot")];
    let mut stream = Stream::default();
    stream
        .begin(100, COMMIT_US, 7)
        .relation(
            HEARTBEAT_OID,
            ("tidewire", "dts_postgres_heartbeat"),
            'd',
            &[described(true, "slot", 25)],
        )
        .insert(HEARTBEAT_OID, &row)
        .commit(100, 150);
    for (named, transactions, filtered) in [(heartbeat(), 0, 0), (None, 1, 1)] {
        let mut options = orders_only();
        options.heartbeat = named;
        let batches = decode_all(&mut decoder(options), &stream.bytes);
        let end = batches[0].end;
        assert!(batches[0].is_empty());
        assert_eq!((end.transactions, end.filtered, end.lsn), (transactions, filtered, Lsn(150)));
        assert_eq!(end.last_commit_time_us, COMMIT_US, "heartbeats still measure lag");
    }
    let mut matching = DecoderOptions { heartbeat: heartbeat(), ..orders_only() };
    matching.set = options(&[("tidewire", "dts_postgres_heartbeat", "beats")]).set;
    let batches = decode_all(&mut decoder(matching), &stream.bytes);
    assert!(batches[0].is_empty(), "heartbeats are skipped even if a rule matches the table");
}

#[test]
fn renamed_table_keeps_original_name() {
    let mut stream = Stream::default();
    stream
        .begin(100, COMMIT_US, 7)
        .relation(OID, ("elsewhere", "renamed"), 'd', &columns())
        .insert(OID, &[text("1"), Cell::Null, text("x")])
        .commit(100, 150);
    for (known, changes) in [(true, 1), (false, 0)] {
        let mut options = orders_only();
        let names = known.then(|| (OID, name("public", "orders")));
        set_of(&mut options).names = std::sync::Arc::new(names.into_iter().collect());
        let batches = decode_all(&mut decoder(options), &stream.bytes);
        assert_eq!(batches[0].changes().len(), changes);
        let names: Vec<_> = batches[0].relations().iter().map(|it| it.name.to_string()).collect();
        assert_eq!(names, vec!["public.orders"; changes]);
    }
}

#[test]
fn rows_before_primary_key_change_keep_old_key() {
    let mut stream = open_transaction();
    stream.insert(OID, &[text("1"), text("n"), Cell::Null]).commit(100, 150);
    for (now, key) in [(vec!["id"], "id"), (vec!["note"], "id")] {
        let mut decoder = ChangeDecoder::new(orders_only());
        let facts = facts(OID, name("public", "orders"), &columns(), vec![primary_key(&now)]);
        decoder.provide(OID, Some(facts));
        let batches = decode_all(&mut decoder, &stream.bytes);
        let relation = &batches[0].relations()[0];
        let names: Vec<_> = relation.key.iter().map(|at| &*relation.columns[*at].name).collect();
        assert_eq!(names, [key], "current primary key: {now:?}");
    }
}
