//! Tests dead letters for changes that cannot be encoded.

use tidewire_cdc::encode::{DeadLetterTopic, EncodedRecord};
use tidewire_shared::documents::spec::{ColumnChoice, ObjectRule, Operations};

use super::*;

/// Routes rows to topic 0, which has four partitions, and dead letters to topic 1, which has two.
pub(super) fn with_dead_letters(record_bytes: u64) -> EncodeConfig {
    EncodeConfig {
        partitions: vec![4, 2],
        record_bytes,
        dead_letters: Some(DeadLetterTopic { topic: 1, task: "orders".to_owned() }),
        ..config(FormatKind::DtsAvro)
    }
}

/// Reassembles the row from the parts of a dead letter.
fn row_of(parts: &[&Value]) -> Value {
    let text: String = parts.iter().map(|part| part["row"].as_str().expect("text")).collect();
    serde_json::from_str(&text).expect("JSON")
}

#[test]
fn rejected_change_is_dead_lettered_and_others_are_delivered() {
    let long = "long \"ä\" ".repeat(80);
    let batch = batch('d', |s| {
        s.insert(OID, &row("1", "n", "1")).insert(OID, &row("42", &long, "1"));
        s.insert(OID, &row("3", "n", "12,5")).insert(OID, &row("4", "n", "1"));
    });
    let out = encode(with_dead_letters(400), &batch);
    let topics: Vec<_> = out.records.iter().map(|r| (r.topic, r.dead_letter)).collect();
    assert_eq!(topics, [(0, false), (1, true), (1, true), (0, false)]);
    assert_eq!((out.counters.dead_letters, out.counters.insert), (2, 4));
    assert_eq!(out.next_ordinal, 1 + 4);
    let letter = |index: usize| -> Value {
        serde_json::from_slice(out.value(&out.records[index])).expect("JSON")
    };
    let first = letter(1);
    assert_eq!(
        row_of(&[&first]),
        json!({"new": {"id": "42", "note": long, "amount": "1"}}),
        "the row is not lost"
    );
    for (member, expected) in [
        ("task", json!("orders")),
        ("table", json!("public.orders")),
        ("lsn", json!("0/16B3748")),
        ("sequence", json!(2)),
        ("xid", json!(741)),
        ("time", json!("2026-08-10T06:16:00.123456Z")),
        ("operation", json!("INSERT")),
        ("keyHash", json!("0000067e")),
        ("part", json!(1)),
        ("parts", json!(1)),
    ] {
        assert_eq!(first[member], expected, "{member}");
    }
    assert!(
        first["reason"].as_str().is_some_and(|reason| reason.contains("over the limit of 400"))
    );
    assert_eq!(letter(2)["reason"], "column amount does not hold a numeric");
    assert_eq!(keys(&out)[1].as_deref(), Some(r#"{"id":"42"}"#));
    assert_eq!(out.records[1].partition, of_java_hash(JavaHash::of("42"), 2));
    assert_eq!(out.records[1].identity.sequence, 2);
}

#[test]
fn large_row_is_split_within_size_limit() {
    let note = "\"ä\\\u{1}\u{1F30A}".repeat(20_000);
    let batch = batch('f', |s| {
        s.update(OID, Some((b'O', &row("42", "n", "1"))), &row("42", &note, "2"));
    });
    let out = encode(with_dead_letters(32 << 10), &batch);
    let letters = json_of(&out);
    let parts: Vec<&Value> = letters.iter().collect();
    assert!(parts.len() > 10);
    for (index, (letter, record)) in letters.iter().zip(&out.records).enumerate() {
        assert_eq!((&letter["part"], &letter["parts"]), (&json!(index + 1), &json!(parts.len())));
        assert_eq!(record.partition, out.records[0].partition, "all in one partition, in order");
        let size = record.value.end - record.key.clone().expect("key").start;
        assert!(size <= 32 << 10, "{size}");
    }
    let row = row_of(&parts);
    assert_eq!(row["old"], json!({"id": "42", "note": "n", "amount": "1"}));
    assert_eq!(row["new"], json!({"id": "42", "note": note, "amount": "2"}));
    assert_eq!(out.counters.dead_letters, 1, "one change");
    assert_eq!(out.next_ordinal, 1 + parts.len() as u64);
}

#[test]
fn change_missing_partition_column_is_dead_lettered() {
    let mut rules = rules(&[("public", "orders", "orders")]);
    rules[0].partition_by = vec!["note".to_owned()];
    let options = DecoderOptions::new(TaskTables::new(&rules).expect("rules"), Lsn::ZERO);
    let batch = batch_of(options, 'd', |s| {
        s.delete(OID, b'K', &key_only("1")).insert(OID, &row("2", "n", "1"));
    });
    let out = encode(with_dead_letters(1 << 20), &batch);
    let first: Value = serde_json::from_slice(out.value(&out.records[0])).expect("JSON");
    assert_eq!(
        (row_of(&[&first]), out.records[0].dead_letter),
        (json!({"old": {"id": "1"}}), true)
    );
    let mut rest = out;
    rest.records.remove(0);
    assert_eq!(avro(&rest).len(), 1);
}

#[test]
fn split_update_keeps_delete_if_insert_is_rejected() {
    let batch = batch('d', |s| {
        let new = row("2", &"x".repeat(500), "7");
        s.update(OID, Some((b'K', &key_only("1"))), &new);
    });
    let out = encode(with_dead_letters(400), &batch);
    let topics: Vec<_> = out.records.iter().map(|record| record.topic).collect();
    assert_eq!(topics, [0, 1], "the delete, then the whole update as a dead letter");
    let letter: Value = serde_json::from_slice(out.value(&out.records[1])).expect("JSON");
    assert_eq!(
        (&letter["operation"], &row_of(&[&letter])["old"]),
        (&json!("UPDATE"), &json!({"id": "1"}))
    );
}

/// Returns a batch with an invalid UTF-8 row, as a SQL_ASCII database can send, between two valid
/// rows.
fn invalid_utf8_batch() -> ChangeBatch {
    batch('f', |s| {
        s.insert(OID, &row("1", "n", "1"));
        s.insert(OID, &[text("2"), Cell::InvalidUtf8(b"caf\xE9 secret".to_vec()), text("1")]);
        s.update(OID, Some((b'O', &row("3", "n", "1"))), &row("3", "m", "1"));
    })
}

#[test]
fn invalid_utf8_error_has_table_position_and_key_hash() {
    for kind in [
        FormatKind::DtsAvro,
        FormatKind::ShareplexJson,
        FormatKind::CanalJson,
        FormatKind::DebeziumJson,
    ] {
        let fault =
            Fault::from(try_encode(config(kind), &invalid_utf8_batch()).expect_err("stops"));
        assert_eq!(fault.kind, FaultKind::Encode);
        assert_eq!(fault.object, "table public.orders at 0/16B3748 change 2 key hash 00000032");
        assert!(fault.message.starts_with("column note holds bytes that are not UTF-8"), "{fault}");
        assert!(fault.remedy.text().contains("deadLetterTopic"), "{fault}");
        assert!(!format!("{fault:?}").contains("secret"), "{fault:?}");
    }
}

#[test]
fn invalid_utf8_is_dead_lettered_as_hex() {
    let out = encode(with_dead_letters(1 << 20), &invalid_utf8_batch());
    let topics: Vec<_> = out.records.iter().map(|record| record.topic).collect();
    assert_eq!(topics, [0, 1, 0]);
    let letter: Value = serde_json::from_slice(out.value(&out.records[1])).expect("JSON");
    let note = "\\x636166e920736563726574";
    assert_eq!(row_of(&[&letter]), json!({"new": {"id": "2", "note": note, "amount": "1"}}));
    assert!(letter["reason"].as_str().is_some_and(|it| it.contains("column note")), "{letter}");
    assert_eq!((out.counters.dead_letters, out.counters.insert, out.counters.update), (1, 2, 1));
    let rejection = out.first_rejection.as_ref().expect("the rejection is reported");
    assert_eq!(
        (rejection.table.as_ref().unwrap().table.as_str(), rejection.sequence),
        ("orders", 2)
    );
}

#[test]
fn invalid_utf8_in_old_row_is_dead_lettered() {
    let batch = batch('f', |s| {
        let old = [text("2"), Cell::InvalidUtf8(vec![0xFF]), text("1")];
        s.update(OID, Some((b'O', &old)), &row("2", "n", "1")).delete(OID, b'O', &old);
    });
    let out = encode(with_dead_letters(1 << 20), &batch);
    let rows: Vec<Value> = json_of(&out).iter().map(|letter| row_of(&[letter])).collect();
    let old = json!({"id": "2", "note": "\\xff", "amount": "1"});
    let new = json!({"id": "2", "note": "n", "amount": "1"});
    assert_eq!(rows, [json!({"old": old, "new": new}), json!({"old": old})]);
}

/// Options of a decoder with one rule for `public.orders`.
fn options_with_rule(change: impl FnOnce(&mut ObjectRule)) -> DecoderOptions {
    let mut rules = rules(&[("public", "orders", "orders")]);
    change(&mut rules[0]);
    let tables = TaskTables::resolve(&rules, "shop", &[]).expect("rules");
    DecoderOptions { hold: true, ..DecoderOptions::new(tables, Lsn::ZERO) }
}

fn invalid_utf8_row(id: &str, amount: &str) -> [Cell; 3] {
    [text(id), Cell::InvalidUtf8(vec![0xE9]), text(amount)]
}

/// Summarizes each record as its operation, adding the reason for a dead letter.
fn summaries(out: &EncodedBatch) -> Vec<String> {
    let records = out.records.iter().zip(json_of(out));
    let summarize = |(record, value): (&EncodedRecord, Value)| {
        let text = |member: &str| value[member].as_str().unwrap_or_default().to_owned();
        if record.dead_letter {
            format!("letter {}: {}", text("operation"), text("reason"))
        } else {
            text("type")
        }
    };
    records.map(summarize).collect()
}

#[test]
fn row_with_undecidable_filter_is_dead_lettered() {
    let reason = "the `where` condition reads column note, which holds bytes that are not UTF-8";
    let options = || options_with_rule(|rule| rule.filter = "note = 'a' AND amount > 1".to_owned());
    let changes = batch_of(options(), 'f', |s| {
        s.insert(OID, &row("1", "a", "2")).insert(OID, &row("2", "b", "2"));
        s.insert(OID, &invalid_utf8_row("3", "2")).insert(OID, &row("4", "a", "2"));
        s.update(OID, Some((b'O', &row("3", "a", "2"))), &invalid_utf8_row("3", "2"));
        s.update(OID, Some((b'O', &invalid_utf8_row("3", "2"))), &row("3", "b", "2"));
        s.delete(OID, b'O', &invalid_utf8_row("3", "2"));
    });
    let letters = EncodeConfig {
        partitions: vec![4, 2],
        dead_letters: Some(DeadLetterTopic { topic: 1, task: "orders".to_owned() }),
        ..config(FormatKind::CanalJson)
    };
    let out = encode(letters, &changes);
    let letter = |operation: &str| format!("letter {operation}: {reason}");
    let insert = || "INSERT".to_owned();
    let expected = [
        insert(),
        letter("INSERT"),
        insert(),
        letter("UPDATE"),
        letter("UPDATE"),
        letter("DELETE"),
    ];
    assert_eq!(summaries(&out), expected);
    assert_eq!(row_of(&[&json_of(&out)[3]]), json!({}), "the filter may hide the row");
    assert_eq!(keys(&out)[3], None);
    assert_eq!((out.counters.dead_letters, out.counters.filtered), (4, 1));

    // Without a dead-letter topic, the task stops.
    let fault = try_encode(config(FormatKind::CanalJson), &changes).expect_err("stops");
    let fault = Fault::from(fault);
    assert_eq!(fault.object, "table public.orders at 0/16B3748 change 3 key hash 00000033");
    assert!(fault.message == reason && fault.remedy.text().contains("deadLetterTopic"), "{fault}");
}

#[test]
fn undecidable_row_is_skipped_if_its_operations_are_disabled() {
    let dead_letter_operations = |identity: char, change: fn(&mut Operations)| {
        let mut operations =
            Operations { insert: false, update: false, delete: false, truncate: false };
        change(&mut operations);
        let options = options_with_rule(|rule| {
            rule.filter = "note = 'a'".to_owned();
            rule.operations = operations;
        });
        let batch = batch_of(options, identity, |s| {
            let old = invalid_utf8_row("3", "2");
            s.insert(OID, &old);
            let old = (identity == 'f').then_some((b'O', old.as_slice()));
            s.update(OID, old, &invalid_utf8_row("3", "3"));
        });
        let out = encode(with_dead_letters(1 << 20), &batch);
        let operations = json_of(&out).into_iter().map(|letter| letter["operation"].clone());
        operations.collect::<Vec<_>>()
    };
    // An update whose row stops matching the filter would become a delete.
    assert_eq!(dead_letter_operations('f', |o| o.delete = true), ["UPDATE"]);
    assert_eq!(dead_letter_operations('f', |o| o.insert = true), ["INSERT", "UPDATE"]);
    assert_eq!(
        dead_letter_operations('d', |o| o.insert = true),
        ["INSERT"],
        "an update without an old row cannot become an insert"
    );
    assert_eq!(dead_letter_operations('f', |o| o.truncate = true), Vec::<Value>::new());
}

#[test]
fn excluded_column_does_not_mask_other_invalid_utf8() {
    let columns = ColumnChoice { exclude: vec!["note".into()], ..ColumnChoice::default() };
    let options = || options_with_rule(|rule| rule.columns = columns.clone());
    let batch = batch_of(options(), 'f', |s| {
        let bad = || Cell::InvalidUtf8(vec![0xE9]);
        s.insert(OID, &[text("1"), bad(), text("1")]).insert(OID, &[text("2"), bad(), bad()]);
    });
    let fault = Fault::from(try_encode(config(FormatKind::CanalJson), &batch).expect_err("stops"));
    assert!(fault.object.contains("change 2"), "{fault}");
    assert!(fault.message.starts_with("column amount holds bytes that are not UTF-8"), "{fault}");
}

#[test]
fn dead_letter_omits_the_row_if_an_excluded_filter_column_is_invalid() {
    let columns = ColumnChoice { exclude: vec!["note".into()], ..ColumnChoice::default() };
    let options = options_with_rule(|rule| {
        rule.columns = columns;
        rule.filter = "note = 'a'".to_owned();
    });
    let batch = batch_of(options, 'f', |s| {
        s.insert(OID, &invalid_utf8_row("3", "2"));
    });
    let out = encode(with_dead_letters(1 << 20), &batch);
    let letter = &json_of(&out)[0];
    assert_eq!(row_of(&[letter]), json!({}));
    let reason = letter["reason"].as_str().expect("text");
    assert!(reason.contains("(excluded from the output)"), "{reason}");
}
