//! Tests decoding the encoder's output.

use tidewire_cdc::encode::reader::{DeliveredColumns, PrintableChange};
use tidewire_cdc::encode::reader_for;

use super::*;

fn values(kind: FormatKind, batch: &ChangeBatch) -> Vec<Vec<u8>> {
    let out = encode(EncodeConfig { partitions: vec![1], ..config(kind) }, batch);
    out.records.iter().map(|record| out.value(record).to_vec()).collect()
}

fn read(value: &[u8]) -> Option<PrintableChange> {
    let reader = reader_for(FormatKind::DtsAvro);
    let (by_library, in_place) = (reader.printable(value), reader.change(value));
    let rows = by_library.as_ref().map(|it| (&it.before, &it.after));
    assert_eq!(in_place.as_ref().map(|it| (&it.before, &it.after)), rows, "the parsers disagree");
    by_library
}

fn row<'a>(columns: &[(&'a str, Option<&'a str>)]) -> DeliveredColumns<'a> {
    columns.iter().map(|(name, value)| ((*name).into(), value.map(Into::into))).collect()
}

fn every_operation() -> ChangeBatch {
    let tables = with_truncate(&[("public", "orders", "orders")]);
    batch_of(
        DecoderOptions { hold: true, ..DecoderOptions::new(tables, Lsn::ZERO) },
        'd',
        |stream| {
            stream
                .insert(OID, &[text("1"), text("a"), Cell::Null])
                .update(OID, None, &[text("1"), Cell::Unchanged, text("2.50")])
                .delete(OID, b'K', &[text("1"), Cell::Null, Cell::Null])
                .truncate(&[OID]);
        },
    )
}

#[test]
fn reads_every_operation_and_distinguishes_null_from_missing() {
    let values = values(FormatKind::DtsAvro, &every_operation());
    let changes: Vec<_> = values.iter().map(|value| read(value).expect("decodes")).collect();
    let rows =
        changes.iter().map(|it| (it.operation.as_str(), it.before.clone(), it.after.clone()));
    let id = ("id", Some("1"));
    let expected = [
        ("INSERT", row(&[]), row(&[id, ("note", Some("a")), ("amount", None)])),
        ("UPDATE", row(&[id]), row(&[id, ("amount", Some("2.50"))])),
        ("DELETE", row(&[id]), row(&[])),
        ("DDL", row(&[]), row(&[])),
    ];
    assert_eq!(rows.collect::<Vec<_>>(), expected);
    assert_eq!(changes[1].table, "shop.public.orders");
    assert_eq!(changes[1].position, "0/16B3748@2");
    assert_eq!(changes[3].statement.as_deref(), Some(r#"TRUNCATE TABLE "public"."orders""#));
}

#[test]
fn column_text_survives_a_round_trip() {
    for (type_oid, value) in [
        (16, "t"),
        (17, r"\x00ff1a"),
        (20, "-9223372036854775808"),
        (25, "é\n"),
        (701, "1.5e-300"),
        (701, "-Infinity"),
        (701, "NaN"),
        (1007, "{1,NULL}"),
        (1082, "0099-01-02"),
        (1082, "infinity"),
        (1083, "10:00:00"),
        (1114, "2026-08-10 06:15:50.00012"),
        (1184, "2026-08-10 06:15:59.5+00:00"),
        (1266, "01:02:03-05:30"),
        (1700, "12.50"),
        (3802, r#"{"a": 1}"#),
    ] {
        let columns = [described(true, "c", type_oid)];
        let mut stream = Stream::default();
        stream.begin(LSN, COMMIT_US, 741).relation(OID, ("public", "orders"), 'f', &columns);
        stream.insert(OID, &[text(value)]).commit(LSN, LSN + 48);
        let mut decoder = ChangeDecoder::new(options(&[("public", "orders", "orders")]));
        decoder.provide(OID, Some(facts(OID, name("public", "orders"), &columns, Vec::new())));
        let encoded = values(FormatKind::DtsAvro, &decode_all(&mut decoder, &stream.bytes)[0]);
        assert_eq!(read(&encoded[0]).expect(value).after, row(&[("c", Some(value))]));
    }
}

#[test]
fn each_reader_accepts_only_its_own_format() {
    use FormatKind::{CanalJson, DebeziumJson, DtsAvro, ShareplexJson};
    let (batch, formats) = (every_operation(), [DtsAvro, CanalJson, ShareplexJson, DebeziumJson]);
    for written in formats {
        let value = values(written, &batch).remove(0);
        for format in formats {
            let (reader, is_own) = (reader_for(format), format == written);
            assert_eq!(reader.change(&value).is_some(), is_own, "{written:?} as {format:?}");
            assert_eq!(reader.printable(&value).is_some(), is_own && format == DtsAvro);
        }
    }
}

#[test]
fn damaged_avro_records_are_not_read() {
    let mut value = values(FormatKind::DtsAvro, &every_operation()).remove(0);
    for length in 0..value.len() {
        assert_eq!(read(&value[..length]), None, "the first {length} bytes");
    }
    value.push(0);
    assert_eq!(read(&value), None, "a trailing byte");
}
