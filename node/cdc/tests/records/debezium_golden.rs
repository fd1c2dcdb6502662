//! Compares Tidewire's output with Debezium's for the same changes. `cargo x parity --golden`
//! records the fixture: messages and catalog metadata from a real PostgreSQL server, and Debezium's
//! records.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use tidewire_cdc::decode::{ChangeDecoder, DecoderNeed, DecoderOptions};
use tidewire_cdc::encode::{EncodeConfig, EncodedBatch, EncodedRecord, Encoder};
use tidewire_cdc::stream::batch::ChangeBatch;
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_cdc::values::facts::{ColumnFacts, RelationKind, TableFacts, TypeFacts, UniqueKey};
use tidewire_shared::documents::spec::{Format, FormatKind, KeyChange, PartitionPolicy};
use tidewire_shared::{Lsn, TableOid};

use crate::stream::{Stream, name, rules};

const GOLDEN: &str = include_str!("../golden/debezium.json");

fn golden() -> Value {
    serde_json::from_str(GOLDEN).expect("JSON")
}

fn text(value: &Value) -> String {
    value.as_str().expect("a text").to_owned()
}

fn first_char(value: &Value) -> char {
    value.as_str().and_then(|text| text.chars().next()).expect("a letter")
}

fn number<N: TryFrom<i64, Error: std::fmt::Debug>>(value: &Value) -> N {
    N::try_from(value.as_i64().expect("a number")).expect("fits")
}

fn texts(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().map(text).collect()
}

fn column(data: &Value) -> ColumnFacts {
    ColumnFacts {
        name: text(&data["name"]),
        type_oid: number(&data["type"]),
        type_modifier: number(&data["modifier"]),
        not_null: data["required"] == true,
        generated: false,
        is_virtual: false,
        default: data["default"].as_str().map(str::to_owned),
        base: TypeFacts {
            oid: number(&data["base"]),
            name: text(&data["baseName"]),
            schema: "pg_catalog".to_owned(),
            kind: first_char(&data["kind"]),
            element: number(&data["element"]),
            element_kind: first_char(&data["elementKind"]),
            element_name: text(&data["baseName"]).trim_start_matches('_').to_owned(),
            inner_arrays: 0,
            domain_modifier: (data["type"] != data["base"]).then(|| number(&data["modifier"])),
            labels: texts(&data["labels"]),
        },
    }
}

fn table(data: &Value) -> TableFacts {
    let identity = first_char(&data["identity"]);
    TableFacts {
        name: name(&text(&data["schema"]), &text(&data["name"])),
        oid: TableOid(number(&data["oid"])),
        kind: RelationKind::Table,
        persistence: 'p',
        identity: identity.into(),
        reachable: true,
        selectable: true,
        owner: "shop_owner".into(),
        superuser_owned: false,
        owned: true,
        columns: data["columns"].as_array().expect("columns").iter().map(column).collect(),
        unique_keys: vec![UniqueKey {
            name: "its_key".to_owned(),
            primary: identity != 'i',
            replica_identity: identity == 'i',
            not_null: true,
            columns: texts(&data["key"]),
            created_by: None,
        }],
        ..TableFacts::default()
    }
}

/// Frames the hex-encoded messages as a replication stream.
fn stream(messages: &Value) -> Stream {
    let mut stream = Stream::default();
    for message in texts(messages) {
        let digit = |byte: &u8| char::from(*byte).to_digit(16).expect("hexadecimal");
        let byte = |pair: &[u8]| pair.iter().fold(0, |sum, digits| sum * 16 + digit(digits));
        let bytes: Vec<u8> = message
            .as_bytes()
            .chunks(2)
            .map(|pair| u8::try_from(byte(pair)).expect("a byte"))
            .collect();
        stream.payload(&bytes);
    }
    stream
}

fn decoded(options: DecoderOptions, facts: &[TableFacts], bytes: &[u8]) -> Vec<ChangeBatch> {
    let mut decoder = ChangeDecoder::new(options);
    let (mut batches, mut batch, mut at) = (Vec::new(), ChangeBatch::new(), 0);
    while at < bytes.len() {
        let outcome = decoder.feed(&bytes[at..], &mut batch).expect("decodes");
        at += outcome.consumed;
        if let DecoderNeed::Table(need) = &outcome.need {
            let table_facts = facts.iter().find(|table| table.oid == need.oid);
            decoder.provide(need.oid, table_facts.cloned());
        }
        if outcome.need == DecoderNeed::NextBatch {
            batches.push(std::mem::take(&mut batch));
        }
    }
    batches.push(batch);
    batches
}

/// Converts a record to the golden file's format: key, value and header.
fn golden_record(out: &EncodedBatch, record: &EncodedRecord) -> Value {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("UTF-8");
    let value = (!record.tombstone).then(|| {
        let value: Value = serde_json::from_slice(out.value(record)).expect("JSON");
        json!({"op": value["op"], "before": value["before"], "after": value["after"]})
    });
    let header = out.headers(record).next().map(|(name, key)| (name, key.map(text)));
    json!({"key": out.key(record).map(text), "value": value, "header": header})
}

/// Returns Tidewire's records by table.
fn tidewire_records(golden: &Value) -> BTreeMap<String, Vec<Value>> {
    let facts: Vec<_> = golden["tables"].as_array().expect("tables").iter().map(table).collect();
    let topics: Vec<_> = facts.iter().map(|table| table.name.to_string()).collect();
    let table_topics: Vec<_> = facts
        .iter()
        .zip(&topics)
        .map(|(it, topic)| (it.name.schema.as_str(), it.name.table.as_str(), topic.as_str()))
        .collect();
    let tables = TaskTables::new(&rules(&table_topics)).expect("rules");
    let topics = tables.topics().to_vec();
    let mut encoder = Encoder::new(EncodeConfig {
        format: Format { kind: FormatKind::DebeziumJson, ..Format::default() },
        database: "shop".to_owned(),
        server_version: "15.0".to_owned(),
        partition: PartitionPolicy::ByPrimaryKey,
        key_change: KeyChange::Split,
        partitions: vec![1; topics.len()],
        record_bytes: 1 << 20,
        next_ordinal: 1,
        snapshot_marker: Default::default(),
        dead_letters: None,
        context: Default::default(),
    })
    .expect("encoder");
    let stream = stream(&golden["messages"]);
    let mut data = BTreeMap::<_, Vec<_>>::new();
    for batch in decoded(DecoderOptions::new(tables, Lsn::ZERO), &facts, &stream.bytes) {
        let mut out = EncodedBatch::new();
        encoder.encode(&batch, 0, &mut out).expect("encodes");
        for record in &out.records {
            let topic = topics[usize::from(record.topic)].clone();
            data.entry(topic).or_default().push(golden_record(&out, record));
        }
    }
    data
}

/// Parses a string that contains JSON, such as a key. Other values are returned unchanged.
fn parse_embedded_json(value: &Value) -> Value {
    let inner = value.as_str().and_then(|text| serde_json::from_str(text).ok());
    inner.unwrap_or_else(|| value.clone())
}

/// Collects the differences between two values. Floats are compared as `f32`, because Java
/// sometimes prints more digits than PostgreSQL.
fn diff(path: &str, expected: &Value, actual: &Value, into: &mut Vec<String>) {
    match (expected, actual) {
        (Value::Object(one), Value::Object(two)) => {
            let names: BTreeSet<_> = one.keys().chain(two.keys()).collect();
            for name in names {
                let (one, two) = (one.get(name), two.get(name));
                let gap = json!("nothing");
                diff(&format!("{path}.{name}"), one.unwrap_or(&gap), two.unwrap_or(&gap), into);
            }
        }
        (Value::Array(one), Value::Array(two)) if one.len() == two.len() => {
            one.iter().zip(two).for_each(|(one, two)| diff(path, one, two, into));
        }
        (Value::Number(one), Value::Number(two)) if one.is_f64() && two.is_f64() => {
            #[expect(clippy::cast_possible_truncation, reason = "the value of a float4")]
            let short = |number: &serde_json::Number| number.as_f64().map(|it| it as f32);
            if one != two && short(one) != short(two) {
                into.push(format!("{path}: Debezium {one} | we {two}"));
            }
        }
        _ if expected == actual => {}
        _ => into.push(format!("{path}: Debezium {expected} | we {actual}")),
    }
}

/// Returns the unexplained differences and the number of records compared.
fn differences(golden: &Value) -> (Vec<String>, usize) {
    let actual = tidewire_records(golden);
    let (mut differences, mut compared) = (Vec::new(), 0);
    for (table, expected) in golden["records"].as_object().expect("records") {
        let (expected, actual) = (expected.as_array().expect("records"), &actual[table]);
        assert_eq!(expected.len(), actual.len(), "records of {table}");
        for (at, (expected, actual)) in expected.iter().zip(actual).enumerate() {
            let mut found = Vec::new();
            diff(
                "key",
                &parse_embedded_json(&expected["key"]),
                &parse_embedded_json(&actual["key"]),
                &mut found,
            );
            let header =
                |data: &Value| json!([data["header"][0], parse_embedded_json(&data["header"][1])]);
            diff("header", &header(expected), &header(actual), &mut found);
            diff("value", &expected["value"], &actual["value"], &mut found);
            // Ignore the known differences marked by `cargo x parity` and listed in
            // docs/formats/debezium-json.md.
            let known = texts(&expected["explained"]);
            let is_known = |line: &String| {
                known.iter().any(|path| {
                    let rest = line.strip_prefix("value.").and_then(|it| it.strip_prefix(path));
                    rest.is_some_and(|rest| rest.starts_with(':') || rest.starts_with('.'))
                })
            };
            found.retain(|line| !is_known(line));
            differences.extend(found.into_iter().map(|line| format!("{table} {at} {line}")));
            compared += 1;
        }
    }
    (differences, compared)
}

#[test]
fn records_match_debezium_output() {
    let (differences, compared) = differences(&golden());
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(compared > 50, "only {compared} records were compared");
}

#[test]
fn comparison_detects_changed_value_key_or_header() {
    let changed = |change: fn(&mut Value)| {
        let mut golden = golden();
        change(&mut golden["records"]);
        differences(&golden).0
    };
    let value =
        changed(|data| data["public.plain"][0]["value"]["after"]["note"] = json!("another"));
    assert_eq!(value, [r#"public.plain 0 value.after.note: Debezium "another" | we "first""#]);
    let key = changed(|data| data["public.plain"][0]["key"] = json!(r#"{"id":7}"#));
    assert_eq!(key, ["public.plain 0 key.id: Debezium 7 | we 1"]);
    let header = |data: &mut Value| {
        let records = data["public.plain"].as_array_mut().expect("records");
        let with = records.iter_mut().find(|record| !record["header"].is_null());
        with.expect("a key change")["header"] = Value::Null;
    };
    assert!(!changed(header).is_empty());
}
