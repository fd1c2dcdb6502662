//! Streams that disagree with the catalog in ways that are hard to produce on a stock server.

use tidewire_shared::Xid;

use super::*;

fn decoded(stream: &Stream, table: TableFacts, keys_at_start: Vec<UniqueKey>) -> ChangeBatch {
    let mut options = options(&[("public", "orders", "orders")]);
    set_of(&mut options).tables = [published(OID, "orders", keys_at_start)].into();
    let mut decoder = ChangeDecoder::new(options);
    decoder.provide(OID, Some(table));
    decode_all(&mut decoder, &stream.bytes).remove(0)
}

#[test]
fn polardb_date_is_encoded_as_a_timestamp() {
    let record = |kind, scalar, array| {
        let columns = [described(false, "day", scalar), described(false, "days", array)];
        let mut stream = Stream::default();
        stream.begin(LSN, COMMIT_US, 741).relation(OID, ("public", "orders"), 'd', &columns);
        stream.insert(OID, &[text("2024-05-06 07:08:09"), text(r#"{"2024-05-06 07:08:09"}"#)]);
        let mut table = facts(OID, name("public", "orders"), &columns, Vec::new());
        table.columns[1].base.element = scalar;
        let out = encode(config(kind), &decoded(&stream, table, Vec::new()));
        out.value(&out.records[0]).to_vec()
    };
    for kind in [
        FormatKind::DtsAvro,
        FormatKind::CanalJson,
        FormatKind::DebeziumJson,
        FormatKind::ShareplexJson,
    ] {
        assert_eq!(record(kind, 9002, 9008), record(kind, 1114, 1115), "{kind:?}");
    }
}

#[test]
fn fractions_may_be_padded_to_nine_digits_but_are_never_truncated() {
    for kind in [FormatKind::DtsAvro, FormatKind::DebeziumJson] {
        let record = |fraction: &str| {
            let columns = [described(true, "id", 1114)];
            let mut stream = Stream::default();
            stream.begin(LSN, COMMIT_US, 741).relation(OID, ("public", "orders"), 'd', &columns);
            stream.insert(OID, &[text(&format!("2024-05-06 07:08:09.{fraction}"))]);
            let out = try_encode(config(kind), &decoded(&stream, orders(), Vec::new()));
            out.map(|out| out.value(&out.records[0]).to_vec())
        };
        assert_eq!(record("500000000").expect("padded"), record("5").expect("plain"));
        assert!(record("500000001").is_err(), "{kind:?}");
    }
}

#[test]
fn a_new_key_applies_without_another_relation_message_across_xid_wraparound() {
    let mut stream = Stream::default();
    stream.begin(LSN, COMMIT_US, u32::MAX).relation(OID, ("public", "orders"), 'f', &columns());
    stream.insert(OID, &row("1", "a", "0")).commit(LSN, LSN + 8);
    stream.begin(LSN + 16, COMMIT_US, 6).insert(OID, &row("2", "b", "0"));
    let unique_keys = vec![UniqueKey { created_by: Some(Xid(5)), ..primary_key(&["note"]) }];
    let batch = decoded(&stream, TableFacts { unique_keys, ..orders() }, orders().unique_keys);
    let expected = [r#"{"id":"1"}"#, r#"{"note":"b"}"#].map(|key| Some(key.to_owned()));
    assert_eq!(keys(&encode(config(FormatKind::CanalJson), &batch)), expected);
}

#[test]
fn a_null_from_before_set_not_null_has_an_optional_schema() {
    let mut stream = Stream::default();
    stream.begin(LSN, COMMIT_US, 741).relation(OID, ("public", "orders"), 'd', &columns());
    stream.insert(OID, &row("1", "a", "0")).insert(OID, &[text("2"), Cell::Null, text("0")]);
    let mut table = orders();
    table.columns.iter_mut().for_each(|column| column.not_null = true);
    let mut config = config(FormatKind::DebeziumJson);
    config.format.debezium.schemas = true;
    let records = json_of(&encode(config, &decoded(&stream, table, Vec::new())));
    let fields = &records[1]["schema"]["fields"][1]["fields"];
    assert_eq!([0, 1, 2].map(|at| fields[at]["optional"] == true), [false, true, false]);
}

#[test]
fn a_dropped_composite_is_left_out_like_other_unknown_types() {
    let columns = [described(false, "pair", 20_001), described(false, "status", 20_002)];
    let mut stream = Stream::default();
    stream.begin(LSN, COMMIT_US, 741).type_message(20_001, "pair").type_message(20_002, "status");
    stream
        .relation(OID, ("public", "orders"), 'd', &columns)
        .insert(OID, &[text("(1)"), text("paid")]);
    let mut decoder = ChangeDecoder::new(options(&[("public", "orders", "orders")]));
    let fed = decoder.feed(&stream.bytes, &mut ChangeBatch::new()).expect("decodes");
    decoder.provide(OID, Some(TableFacts::default()));
    let batch = decode_all(&mut decoder, &stream.bytes[fed.consumed..]).remove(0);
    let mut config = config(FormatKind::DebeziumJson);
    config.format.debezium.unknown_types = false;
    assert_eq!(json_of(&encode(config, &batch))[0]["after"], json!({"status": "paid"}));
}
