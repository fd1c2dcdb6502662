//! The types of IvorySQL and orafce, with the text and the type modifiers that those servers send.

use std::sync::Arc;

use tidewire_cdc::encode::source_text;
use tidewire_cdc::values::facts::TypeFacts;
use tidewire_shared::documents::spec::TimeMode;

use super::*;

const ORACLE_OID: u32 = 9500;

/// Returns the record of a row whose only column has the type `base`.
fn record(format: &Format, base: TypeFacts, value: &str) -> Vec<u8> {
    let columns = [described(false, "v", base.oid)];
    let mut stream = Stream::default();
    stream.begin(LSN, COMMIT_US, 741).relation(OID, ("public", "orders"), 'd', &columns);
    stream.insert(OID, &[text(value)]);
    let mut table = facts(OID, name("public", "orders"), &columns, Vec::new());
    table.columns[0].base = base;

    let mut options = options(&[("public", "orders", "orders")]);
    set_of(&mut options).rules = options.set.rules.clone().with_format(Arc::new(format.clone()));
    let mut decoder = ChangeDecoder::new(options);
    decoder.provide(OID, Some(table));

    let out = encode(config(format.kind), &decode_all(&mut decoder, &stream.bytes)[0]);
    out.value(&out.records[0]).to_vec()
}

fn base_type(oid: u32, name: &str, modifier: i32) -> TypeFacts {
    let domain_modifier = Some(modifier);
    TypeFacts {
        oid,
        name: name.into(),
        kind: 'b',
        element_kind: 'b',
        domain_modifier,
        ..TypeFacts::default()
    }
}

#[test]
fn oracle_types_have_the_records_of_their_counterparts() {
    let cases = [
        ("varchar2", 14, "King", 1043),
        ("oravarcharchar", 14, "王", 1043),
        ("oracharbyte", 7, "A  ", 1042),
        ("number", 524_294, "2400.50", 1700),
        ("number", 329_730, "12300", 1700),
        ("binary_float", -1, "1.1", 700),
        ("binary_double", -1, "Infinity", 701),
        ("oradate", -1, "2020-03-04 15:16:17", 1114),
        ("oratimestamp", 6, "2024-02-29 23:59:58.500000", 1114),
        ("oratimestamptz", 6, "2024-02-29 18:29:58.500000+00", 1184),
        ("oratimestampltz", 6, "2024-02-29 17:02:03.250000", 1114),
        ("yminterval", 393_218, "+000000001-06", 25),
    ];
    for kind in [
        FormatKind::DtsAvro,
        FormatKind::CanalJson,
        FormatKind::DebeziumJson,
        FormatKind::ShareplexJson,
    ] {
        let format = Format { kind, oracle_types: true, ..Format::default() };
        for (name, modifier, value, built_in) in cases {
            let expected = record(&format, base_type(built_in, "", modifier), value);
            let found = record(&format, base_type(ORACLE_OID, name, modifier), value);
            assert_eq!(found, expected, "{name} in {kind:?}");
        }
    }
}

#[test]
fn only_base_types_and_their_arrays_are_mapped_and_only_on_request() {
    let value = |oracle_types, base, text| {
        let format = Format { kind: FormatKind::DebeziumJson, oracle_types, ..Format::default() };
        serde_json::from_slice::<Value>(&record(&format, base, text)).unwrap()["after"]["v"].take()
    };
    assert_eq!(value(false, base_type(ORACLE_OID, "varchar2", -1), "King"), "S2luZw==");

    let array = base_type(ORACLE_OID + 1, "_varchar2", -1);
    let array = TypeFacts { element: ORACLE_OID, element_name: "varchar2".into(), ..array };
    assert_eq!(value(true, array, "{King}"), json!(["King"]));

    let enum_type = TypeFacts { kind: 'e', ..base_type(ORACLE_OID, "number", -1) };
    assert_eq!(value(true, enum_type, "plural"), "plural");
}

#[test]
fn repair_looks_up_timestamps_in_the_notation_of_the_server() {
    let mut format = Format { kind: FormatKind::DebeziumJson, ..Format::default() };
    format.debezium.time = TimeMode::Isostring;
    let batch = batch('d', |stream| _ = stream.insert(OID, &row("1", "a", "1")));
    let mut column = batch.relations()[0].columns[0].clone();

    for (type_oid, expected) in
        [(1114, "2024-02-29 18:29:58.5"), (1184, "2024-02-29 18:29:58.5+00")]
    {
        column.type_oid = type_oid;
        assert_eq!(source_text(&format, &column, "2024-02-29T18:29:58.5Z").unwrap(), expected);
    }

    format.kind = FormatKind::DtsAvro;
    let text = source_text(&format, &column, "2024-02-29 18:29:58+00:00");
    assert_eq!(text.unwrap(), "2024-02-29 18:29:58+00");
}
