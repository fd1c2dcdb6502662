//! Tests how each setting under `objects` affects the output.

use serde_json::{Value, json};
use tidewire_cdc::decode::{ChangeDecoder, DecoderNeed, DecoderOptions};
use tidewire_cdc::encode::{EncodeConfig, EncodedBatch, Encoder};
use tidewire_cdc::tables::objects::ListedTable;
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_cdc::values::facts::TableFacts;
use tidewire_shared::documents::spec::{
    ColumnChoice, DebeziumOptions, Format, FormatKind, KeyChange, NamePattern, ObjectRule,
    Operations, PartitionPolicy, Rename, TablePattern,
};
use tidewire_shared::{FaultKind, Lsn, TableOid};

use crate::reader::RecordReader;
use crate::stream::{
    Cell, ColumnSpec, Stream, decode_all, described, facts, name, primary_key, text,
};

const OID: TableOid = TableOid(16_385);

fn columns(identity: char) -> Vec<ColumnSpec> {
    [("id", 20), ("amount", 1700), ("note", 25)]
        .map(|(name, oid)| described(name == "id" || identity == 'f', name, oid))
        .into()
}

fn orders(identity: char) -> TableFacts {
    facts(OID, name("public", "orders"), &columns(identity), vec![primary_key(&["id"])])
}

fn format(kind: FormatKind) -> Format {
    Format { kind, ..Format::default() }
}

/// Encodes changes of `public.orders` under `rule`. Returns each record's topic, key and value.
fn records(format: Format, rule: ObjectRule, stream: &Stream) -> Vec<(String, Value, Value)> {
    let kind = format.kind;
    let tables = TaskTables::resolve(&[rule], "shop", &[]).expect("rules");
    let topics = tables.topics().to_vec();
    let mut decoder = ChangeDecoder::new(DecoderOptions::new(tables, Lsn::ZERO));
    decoder.provide(OID, Some(orders('d')));
    let batches = decode_all(&mut decoder, &stream.bytes);
    let mut encoder = Encoder::new(EncodeConfig {
        format,
        database: "shop".to_owned(),
        server_version: "15.0".to_owned(),
        partition: PartitionPolicy::ByPrimaryKey,
        key_change: KeyChange::Split,
        partitions: vec![2; topics.len()],
        record_bytes: 1 << 20,
        next_ordinal: 1,
        snapshot_marker: Default::default(),
        dead_letters: None,
        context: Default::default(),
    })
    .expect("encoder");
    let mut out = EncodedBatch::default();
    encoder.encode(&batches[0], 0, &mut out).expect("encodes");
    let json = |bytes: &[u8]| serde_json::from_slice(bytes).expect("JSON");
    let value = |bytes: &[u8]| match kind {
        FormatKind::DtsAvro => RecordReader::published().read(bytes).0,
        _ => json(bytes),
    };
    out.records
        .iter()
        .map(|record| {
            let topic = topics[usize::from(record.topic)].clone();
            let key = out.key(record).map_or(Value::Null, json);
            (topic, key, value(out.value(record)))
        })
        .collect()
}

fn canal(rule: ObjectRule, stream: &Stream) -> Vec<(String, Value, Value)> {
    records(format(FormatKind::CanalJson), rule, stream)
}

/// An open transaction on `public.orders`.
fn open_transaction(identity: char) -> Stream {
    let mut stream = Stream::default();
    stream.begin(100, 0, 7).relation(OID, ("public", "orders"), identity, &columns(identity));
    stream
}

fn row(id: &str, amount: &str, note: &str) -> [Cell; 3] {
    [text(id), text(amount), text(note)]
}

/// An insert, an update, a delete and a truncate.
fn all_operations() -> Stream {
    let mut stream = open_transaction('f');
    let (old, new) = (row("1", "5", "a"), row("1", "20", "b"));
    stream
        .insert(OID, &old)
        .update(OID, Some((b'O', &old)), &new)
        .delete(OID, b'O', &new)
        .truncate(&[OID])
        .commit(100, 150);
    stream
}

fn plain() -> ObjectRule {
    ObjectRule {
        tables: vec![name("public", "orders")],
        topic: "orders".into(),
        ..ObjectRule::default()
    }
}

fn types(records: &[(String, Value, Value)]) -> Vec<&str> {
    records.iter().map(|(_, _, value)| value["type"].as_str().expect("type")).collect()
}

/// Returns the insert's key and value with the database, schema, table and key column renamed.
fn renamed(format: Format) -> (Value, Value) {
    let rename = Rename {
        database: Some("Shop".into()),
        schema: Some("sales".into()),
        table: Some("ORDERS".into()),
        columns: [("id".to_owned(), "order_id".to_owned())].into(),
    };
    let rule = ObjectRule { rename, ..plain() };
    let (_, key, value) = records(format, rule, &all_operations()).remove(0);
    (key, value)
}

#[test]
fn rename_applies_to_all_names_in_records() {
    let (key, value) = renamed(format(FormatKind::CanalJson));
    assert_eq!(key, json!({"order_id": "1"}));
    assert_eq!((&value["database"], &value["table"]), (&json!("Shop"), &json!("sales.ORDERS")));
    assert_eq!(value["pkNames"], json!(["order_id"]));
    assert_eq!(value["data"][0], json!({"order_id": "1", "amount": "5", "note": "a"}));
    assert!(value["mysqlType"]["order_id"].is_string() && value["mysqlType"]["id"].is_null());

    let (key, value) = renamed(format(FormatKind::ShareplexJson));
    assert_eq!(key, json!({"order_id": "1"}));
    assert_eq!(value["meta"]["table"], json!("sales.ORDERS"));
    assert_eq!(value["data"]["order_id"], json!("1"));

    let (key, value) = renamed(format(FormatKind::DtsAvro));
    assert_eq!(key, json!({"order_id": "1"}));
    assert_eq!(value["objectName"], "Shop.sales.ORDERS");
    assert_eq!(value["fields"][0]["name"], "order_id");
    assert_eq!(value["tags"]["pk_uk_info"], r#"{"PRIMARY":["order_id"]}"#);
}

#[test]
fn rename_applies_to_debezium_payloads_and_schemas() {
    let debezium = DebeziumOptions {
        schemas: true,
        tombstones: false,
        topic_prefix: Some("shop1".to_owned()),
        ..DebeziumOptions::default()
    };
    let (key, value) = renamed(Format { debezium, ..format(FormatKind::DebeziumJson) });
    assert_eq!(key["payload"], json!({"order_id": 1}));
    let source = &value["payload"]["source"];
    let names = ["db", "schema", "table"].map(|name| source[name].as_str().expect("a name"));
    assert_eq!(names, ["Shop", "sales", "ORDERS"]);
    let row = &value["payload"]["after"];
    assert_eq!((&row["order_id"], &row["id"]), (&json!(1), &Value::Null));

    assert_eq!(key["schema"]["name"], "shop1.sales.ORDERS.Key");
    assert_eq!(key["schema"]["fields"][0]["field"], "order_id");
    assert_eq!(value["schema"]["name"], "shop1.sales.ORDERS.Envelope");
    for row in [0, 1].map(|index| &value["schema"]["fields"][index]) {
        assert_eq!(row["name"], "shop1.sales.ORDERS.Value");
        assert_eq!(row["fields"][0]["field"], "order_id");
    }
}

#[test]
fn rejects_duplicate_output_column_names() {
    let rename =
        Rename { columns: [("note".to_owned(), "amount".to_owned())].into(), ..Rename::default() };
    let tables =
        TaskTables::resolve(&[ObjectRule { rename, ..plain() }], "shop", &[]).expect("rules");
    let mut decoder = ChangeDecoder::new(DecoderOptions::new(tables, Lsn::ZERO));
    decoder.provide(OID, Some(orders('d')));
    let error =
        decoder.feed(&open_transaction('d').bytes, &mut Default::default()).expect_err("refused");
    assert_eq!(error.kind, FaultKind::Configuration);
}

#[test]
fn columns_setting_selects_output_columns() {
    let choose = |include: &[&str], exclude: &[&str]| {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let columns =
            ColumnChoice { include: owned(include), exclude: owned(exclude), ..Default::default() };
        let records = canal(ObjectRule { columns, ..plain() }, &all_operations());
        records.iter().take(3).map(|(_, _, value)| value["data"][0].clone()).collect::<Vec<_>>()
    };
    let without_note = [
        json!({"id": "1", "amount": "5"}),
        json!({"id": "1", "amount": "20"}),
        json!({"id": "1", "amount": "20"}),
    ];
    assert_eq!(choose(&[], &["note"]), without_note);
    assert_eq!(choose(&["id", "amount"], &[]), without_note);
    assert_eq!(choose(&[], &[])[0], json!({"id": "1", "amount": "5", "note": "a"}));
}

/// Changes the table's columns to `names`, in which `-` is a dropped one, while `exclude` is
/// configured. Returns any decode error. Unless `exists`, the table is dropped before the change is
/// decoded.
fn error_after_column_change(exclude: &[&str], names: &[&str], exists: bool) -> Option<String> {
    let exclude = exclude.iter().map(|name| (*name).to_owned()).collect();
    let rule =
        ObjectRule { columns: ColumnChoice { exclude, ..ColumnChoice::default() }, ..plain() };
    let tables = TaskTables::resolve(&[rule], "shop", &[]).expect("rules");
    let mut decoder = ChangeDecoder::new(DecoderOptions::new(tables, Lsn::ZERO));
    decoder.provide(OID, Some(orders('d')));
    let mut stream = open_transaction('d');
    stream.insert(OID, &row("1", "5", "a"));
    decoder.feed(&stream.bytes, &mut Default::default()).expect("as before");

    let live = names.iter().filter(|name| **name != "-");
    let columns: Vec<_> = live.map(|name| described(*name == "id", name, 25)).collect();
    let table = TableFacts {
        dropped_columns: (1..=names.len()).filter(|number| names[number - 1] == "-").collect(),
        ..facts(OID, name("public", "orders"), &columns, vec![primary_key(&["id"])])
    };
    decoder.provide(OID, exists.then_some(table));
    let mut stream = Stream::default();
    stream.relation(OID, ("public", "orders"), 'd', &columns);
    let error = decoder.feed(&stream.bytes, &mut Default::default()).err()?;
    assert_eq!(error.kind, FaultKind::Configuration);
    Some(error.message)
}

#[test]
fn excluded_column_does_not_leak_after_rename() {
    let expected = "masked or excluded column amount appears to have been renamed to price";
    for exists in [true, false] {
        let error = |exclude, now| error_after_column_change(exclude, now, exists);
        for now in
            [&["id", "price", "note"][..], &["id", "price", "note", "more"], &["id", "price", "-"]]
        {
            assert_eq!(error(&["amount"], now).as_deref(), Some(expected), "{now:?}");
            assert_eq!(error(&["amount", "price"], now), None, "{now:?}");
        }
        for now in [&["id", "-", "note"][..], &["id", "-", "note", "more"], &["id", "-", "-"]] {
            assert_eq!(error(&["amount"], now), None, "{now:?}");
        }
        assert!(error(&["note"], &["id", "amount", "remark"]).is_some());
    }
}

#[test]
fn column_numbers_reveal_renames_that_keep_the_hidden_name_or_take_a_known_one() {
    let is_refused = |exclude, now| error_after_column_change(exclude, now, true).is_some();
    assert!(is_refused(&["amount"], &["id", "legacy", "note", "amount"]));
    assert!(is_refused(&["amount"], &["id", "note", "amount"]), "the names were swapped");
    assert!(is_refused(&["note"], &["id", "-", "amount"]), "it took the name of a dropped column");
    assert!(!is_refused(&["note"], &["id", "price", "note"]));
}

#[test]
fn key_columns_cannot_be_excluded() {
    let columns = ColumnChoice { exclude: vec!["id".into()], ..ColumnChoice::default() };
    let tables =
        TaskTables::resolve(&[ObjectRule { columns, ..plain() }], "shop", &[]).expect("rules");
    let mut decoder = ChangeDecoder::new(DecoderOptions::new(tables, Lsn::ZERO));
    decoder.provide(OID, Some(orders('d')));
    let error =
        decoder.feed(&open_transaction('d').bytes, &mut Default::default()).expect_err("refused");
    assert!(error.message.contains("key") && error.message.contains("id"), "{error}");
}

#[test]
fn filter_turns_updates_into_inserts_and_deletes() {
    let mut stream = open_transaction('f');
    let (low, high, higher) = (row("1", "5", "a"), row("1", "20", "b"), row("1", "30", "b"));
    stream
        .insert(OID, &low)
        .insert(OID, &high)
        .update(OID, Some((b'O', &low)), &high)
        .update(OID, Some((b'O', &high)), &higher)
        .update(OID, Some((b'O', &high)), &low)
        .update(OID, Some((b'O', &low)), &low)
        .delete(OID, b'O', &low)
        .delete(OID, b'O', &high)
        .commit(100, 150);
    let filtered = ObjectRule { filter: "amount > 10".into(), ..plain() };
    let output = canal(filtered.clone(), &stream);
    assert_eq!(types(&output), ["INSERT", "INSERT", "UPDATE", "DELETE", "DELETE"]);
    assert_eq!(
        output[3].2["data"][0]["amount"],
        json!("20"),
        "the delete contains the row that matched the filter"
    );
    // `operations` applies after the row filter, so an update that becomes an insert counts as one.
    let inserts = Operations { insert: true, update: false, delete: false, truncate: false };
    let output = canal(ObjectRule { operations: inserts, ..filtered.clone() }, &stream);
    assert_eq!(types(&output), ["INSERT", "INSERT"]);
    // The filter may read an excluded column.
    let columns = ColumnChoice { exclude: vec!["amount".into()], ..ColumnChoice::default() };
    let output = canal(ObjectRule { columns, ..filtered }, &stream);
    assert_eq!(output.len(), 5);
    assert_eq!(output[0].2["data"][0], json!({"id": "1", "note": "b"}));
}

#[test]
fn filter_uses_new_row_if_old_row_is_absent() {
    let mut stream = open_transaction('d');
    stream
        .update(OID, None, &row("7", "1", "a"))
        .update(OID, None, &row("1", "1", "a"))
        .delete(OID, b'K', &[text("7"), Cell::Null, Cell::Null])
        .commit(100, 150);
    let rule = ObjectRule { filter: "id > 5".into(), ..plain() };
    assert_eq!(types(&canal(rule, &stream)), ["UPDATE", "DELETE"]);
}

#[test]
fn a_condition_whose_column_was_not_sent_stops_the_task() {
    let rule = ObjectRule { filter: "amount > 5".into(), ..plain() };
    let tables = TaskTables::resolve(&[rule], "shop", &[]).expect("rules");
    let mut decoder = ChangeDecoder::new(DecoderOptions::new(tables, Lsn::ZERO));
    decoder.provide(OID, Some(orders('d')));
    let mut stream = open_transaction('d');
    stream.delete(OID, b'K', &[text("7"), Cell::Null, Cell::Null]);
    let error = decoder.feed(&stream.bytes, &mut Default::default()).expect_err("stops");
    assert!(error.message.contains("amount"), "{error}");
    assert!(error.remedy.text().contains("by a pattern"), "{}", error.remedy);
}

#[test]
fn filter_fails_without_old_value() {
    let rule = ObjectRule { filter: "amount > 5".into(), ..plain() };
    let tables = TaskTables::resolve(&[rule], "shop", &[]).expect("rules");
    let mut decoder = ChangeDecoder::new(DecoderOptions::new(tables, Lsn::ZERO));
    decoder.provide(OID, Some(orders('d')));
    let mut stream = open_transaction('d');
    stream.update(OID, None, &row("7", "1", "a"));
    let error = decoder.feed(&stream.bytes, &mut Default::default()).expect_err("stops");
    assert!(error.message.contains("old value of column amount"), "{error}");
    assert!(error.remedy.text().contains("by a pattern"), "{}", error.remedy);
}

#[test]
fn filter_fails_without_old_row_under_full_identity() {
    let rule = ObjectRule { filter: "amount > 5".into(), ..plain() };
    let tables = TaskTables::resolve(&[rule], "shop", &[]).expect("rules");
    // The partition's identity differs from its root's. Covers tables with and without a key.
    for (kind, keys) in [('p', vec![primary_key(&["id"])]), ('p', vec![]), ('r', vec![])] {
        let mut decoder = ChangeDecoder::new(DecoderOptions::new(tables.clone(), Lsn::ZERO));
        let facts = facts(OID, name("public", "orders"), &columns('f'), keys);
        decoder.provide(OID, Some(TableFacts { kind: kind.into(), ..facts }));
        let mut stream = open_transaction('f');
        stream.update(OID, None, &row("7", "1", "a"));
        let error = decoder.feed(&stream.bytes, &mut Default::default()).expect_err("stops");
        assert!(error.message.contains("the `where` condition"), "{error}");
        assert!(error.remedy.text().contains("by a pattern"), "{}", error.remedy);
    }
}

#[test]
fn insert_only_filter_needs_no_old_rows() {
    let operations = Operations { insert: true, update: false, delete: false, truncate: false };
    let rule = ObjectRule { filter: "amount > 5".into(), operations, ..plain() };
    let key = |id: &str| [text(id), Cell::Null, Cell::Null];
    let mut stream = open_transaction('d');
    stream
        .insert(OID, &row("1", "20", "a"))
        .insert(OID, &row("2", "1", "a"))
        .update(OID, None, &row("2", "30", "a"))
        .update(OID, Some((b'K', &key("2"))), &row("3", "30", "a"))
        .delete(OID, b'K', &key("3"))
        .commit(100, 150);
    assert_eq!(types(&canal(rule, &stream)), ["INSERT"]);
}

#[test]
fn invalid_utf8_in_excluded_columns_is_ignored() {
    let mut stream = open_transaction('d');
    stream.insert(OID, &[text("1"), text("5"), Cell::InvalidUtf8(vec![0xE9])]).commit(100, 150);
    let columns = ColumnChoice { exclude: vec!["note".into()], ..ColumnChoice::default() };
    let output = canal(ObjectRule { columns, ..plain() }, &stream);
    assert_eq!(output[0].2["data"][0], json!({"id": "1", "amount": "5"}));

    // The filter can still be evaluated if it reads only valid columns.
    stream = open_transaction('d');
    stream.insert(OID, &[text("1"), text("5"), Cell::InvalidUtf8(vec![0xE9])]);
    stream.insert(OID, &[text("2"), text("4"), Cell::InvalidUtf8(vec![0xE9])]).commit(100, 150);
    let columns = ColumnChoice { exclude: vec!["note".into()], ..ColumnChoice::default() };
    let output = canal(ObjectRule { columns, filter: "amount > 4".into(), ..plain() }, &stream);
    assert_eq!(types(&output), ["INSERT"]);
    assert_eq!(output[0].2["data"][0], json!({"id": "1", "amount": "5"}));
}

#[test]
fn split_update_depends_only_on_update_setting() {
    let mut stream = open_transaction('d');
    let key = |id: &str| [text(id), Cell::Null, Cell::Null];
    stream
        .insert(OID, &row("1", "5", "a"))
        .update(OID, Some((b'K', &key("1"))), &row("2", "5", "a"))
        .delete(OID, b'K', &key("2"))
        .commit(100, 150);
    let output = |change: fn(&mut Operations)| {
        let mut operations = Operations::default();
        change(&mut operations);
        let records = canal(ObjectRule { operations, ..plain() }, &stream);
        types(&records).join(" ")
    };
    assert_eq!(output(|_| {}), "INSERT DELETE INSERT DELETE");
    assert_eq!(
        output(|o| o.delete = false),
        "INSERT DELETE INSERT",
        "only the split update produces a delete"
    );
    assert_eq!(output(|o| o.insert = false), "DELETE INSERT DELETE");
    assert_eq!(output(|o| o.update = false), "INSERT DELETE");
}

#[test]
fn operations_setting_filters_changes() {
    let only = |change: fn(&mut Operations)| {
        let mut operations =
            Operations { insert: false, update: false, delete: false, truncate: false };
        change(&mut operations);
        let output = canal(ObjectRule { operations, ..plain() }, &all_operations());
        types(&output).join(" ")
    };
    assert_eq!(only(|o| o.insert = true), "INSERT");
    assert_eq!(only(|o| o.update = true), "UPDATE");
    assert_eq!(only(|o| o.delete = true), "DELETE");
    assert_eq!(only(|o| o.truncate = true), "TRUNCATE TRUNCATE", "to both partitions");
}

fn glob(table: &str) -> TablePattern {
    TablePattern {
        schema: NamePattern::Exact("public".into()),
        table: NamePattern::Glob(table.into()),
    }
}

#[test]
fn patterns_match_dropped_tables_in_stream() {
    let rule = |patterns: &[&str], exclude: &[&str], topic: &str| ObjectRule {
        patterns: patterns.iter().map(|text| glob(text)).collect(),
        exclude: exclude.iter().map(|text| glob(text)).collect(),
        topic: topic.into(),
        ..ObjectRule::default()
    };
    let stream = all_operations();
    let decoded = |rule: ObjectRule, topic: &str| {
        let mut tables = TaskTables::resolve(&[rule], "shop", &[]).expect("rules");
        tables.add_topic(topic).expect("topic");
        let mut decoder = ChangeDecoder::new(DecoderOptions::new(tables, Lsn::ZERO));
        decoder.provide(OID, Some(orders('d')));
        let mut batch = Default::default();
        match decoder.feed(&stream.bytes, &mut batch).expect("decodes").need {
            DecoderNeed::Tables(unresolved) => Err(unresolved.table.to_string()),
            _ => Ok(batch.changes().len()),
        }
    };
    assert_eq!(decoded(rule(&["ord*"], &[], "all"), "all"), Ok(3));
    assert_eq!(decoded(rule(&["ord*"], &["orders"], "all"), "all"), Ok(0));
    assert_eq!(decoded(rule(&["*x"], &[], "all"), "all"), Ok(0));
    let templated = rule(&["*"], &[], "cdc.{database}.{table}");
    assert_eq!(decoded(templated, "all"), Err("public.orders".to_owned()));
}

#[test]
fn partition_without_own_rows_needs_no_topic() {
    // Under publish_via_partition_root the server describes the root, then the partition itself.
    let leaf = ("public", "orders_1");
    let mut stream = open_transaction('d');
    stream
        .relation(TableOid(99), leaf, 'd', &columns('d'))
        .insert(OID, &row("1", "5", "a"))
        .commit(100, 150);
    let rule = ObjectRule {
        patterns: vec![glob("*")],
        topic: "{schema}.{table}".into(),
        ..ObjectRule::default()
    };
    let listed = [
        ListedTable {
            name: name("public", "orders"),
            oid: OID,
            ancestors: Vec::new(),
            is_partitioned: false,
        },
        ListedTable {
            name: name("public", "orders_1"),
            oid: TableOid(99),
            ancestors: vec![OID],
            is_partitioned: false,
        },
    ];
    let tables = TaskTables::resolve(&[rule], "shop", &listed).expect("rules");
    assert_eq!(tables.topics(), ["public.orders"]);
    let decoder = || {
        let mut decoder = ChangeDecoder::new(DecoderOptions::new(tables.clone(), Lsn::ZERO));
        decoder.provide(OID, Some(orders('d')));
        decoder
    };
    let batches = decode_all(&mut decoder(), &stream.bytes);
    assert_eq!(batches[0].changes().len(), 1);

    // A detached partition is a separate table, whose topic the task must resolve first.
    let detached_changes: [fn(&mut Stream); 2] = [
        |stream| {
            stream.insert(TableOid(99), &row("2", "5", "a"));
        },
        |stream| {
            stream.truncate(&[OID, TableOid(99)]);
        },
    ];
    for change in detached_changes {
        let mut stream = open_transaction('d');
        stream.relation(TableOid(99), leaf, 'd', &columns('d'));
        change(&mut stream);
        let fed = decoder().feed(&stream.bytes, &mut Default::default()).expect("decodes");
        let DecoderNeed::Tables(unresolved) = fed.need else { panic!("{fed:?}") };
        assert_eq!(unresolved.table, name("public", "orders_1"));
        assert!(unresolved.needs_topic);
        assert_eq!(unresolved.fault().kind, FaultKind::SourceBusy);
    }
}

#[test]
fn topic_templates_are_expanded() {
    let rule = ObjectRule { topic: "{database}.{schema}.{table}".into(), ..plain() };
    assert_eq!(canal(rule, &all_operations())[0].0, "shop.public.orders");
}

#[test]
fn rejects_filter_invalid_for_columns() {
    for filter in ["gone = 1", "note = TRUE", "amount LIKE 'x'"] {
        let rule = ObjectRule { filter: filter.into(), ..plain() };
        let tables = TaskTables::resolve(&[rule], "shop", &[]).expect("rules");
        let mut decoder = ChangeDecoder::new(DecoderOptions::new(tables, Lsn::ZERO));
        decoder.provide(OID, Some(orders('d')));
        let error =
            decoder.feed(&open_transaction('d').bytes, &mut Default::default()).expect_err(filter);
        assert_eq!(error.kind, FaultKind::Configuration);
    }
    let rule = ObjectRule { filter: "id = ".into(), ..plain() };
    assert!(TaskTables::resolve(&[rule], "shop", &[]).is_err());
}
