//! Tests partitions that do not inherit REPLICA IDENTITY FULL from their root table. A partition
//! created later has the default identity, but the server sends its rows under the root's name and
//! marks old rows as complete.

use tidewire_cdc::values::change::OldRow;

use super::*;

/// Decodes changes of a table with the given `relkind` and replica identity. Its `amount` column is
/// NOT NULL.
fn changes_of((kind, identity): (char, char), build: impl FnOnce(&mut Stream)) -> ChangeBatch {
    let columns = columns();
    let columns: Vec<_> = columns
        .into_iter()
        .map(|c| ColumnSpec { in_identity: c.in_identity || identity == 'f', ..c })
        .collect();
    let mut stream = Stream::default();
    stream.begin(LSN, COMMIT_US, 741).relation(OID, ("public", "orders"), identity, &columns);
    build(&mut stream);
    stream.commit(LSN, LSN + 48);
    let mut decoder = ChangeDecoder::new(options(&[("public", "orders", "orders")]));
    let mut facts = TableFacts { kind: kind.into(), ..orders() };
    facts.columns[2].not_null = true;
    decoder.provide(OID, Some(facts));
    decode_all(&mut decoder, &stream.bytes).remove(0)
}

fn partitioned(build: impl FnOnce(&mut Stream)) -> ChangeBatch {
    changes_of(('p', 'f'), build)
}

fn records(kind: FormatKind, batch: &ChangeBatch) -> Vec<(Option<String>, String)> {
    let out = encode(config(kind), batch);
    let value = |record| String::from_utf8_lossy(out.value(record)).into_owned();
    keys(&out).into_iter().zip(out.records.iter().map(value)).collect()
}

#[test]
fn default_identity_partition_matches_ordinary_table() {
    let new = [text("42"), Cell::Unchanged, text("2")];
    let moved = [text("43"), Cell::Unchanged, text("2")];
    let changes = |old: u8| {
        move |s: &mut Stream| {
            s.update(OID, None, &new).update(OID, Some((old, &key_only("42"))), &moved).delete(
                OID,
                old,
                &key_only("43"),
            );
        }
    };
    for kind in [
        FormatKind::DtsAvro,
        FormatKind::ShareplexJson,
        FormatKind::CanalJson,
        FormatKind::DebeziumJson,
    ] {
        // The server sends tag `O` (full old row), because the root table's identity is FULL.
        let actual = records(kind, &partitioned(changes.clone()(b'O')));
        let expected = records(kind, &changes_of(('r', 'd'), changes.clone()(b'K')));
        assert_eq!(actual, expected, "{kind:?}");
    }
}

#[test]
fn full_identity_partition_keeps_old_rows() {
    let batch = partitioned(|s| {
        let old = [text("42"), Cell::Null, text("1")];
        s.update(OID, Some((b'O', &old)), &row("42", "n", "2")).delete(OID, b'O', &old);
    });
    let rows: Vec<_> = batch.changes().iter().map(|change| change.old_row).collect();
    assert_eq!(rows, [OldRow::Full, OldRow::Full]);
    let out = json_of(&encode(config(FormatKind::CanalJson), &batch));
    assert_eq!(out[0]["old"], json!([{"note": null, "amount": "1"}]));
}

#[test]
fn unchanged_toast_never_becomes_null() {
    // `note` is nullable, so the decoder cannot detect that the old row contains only the key.
    let batch = batch('f', |s| {
        let new = [text("43"), Cell::Unchanged, text("1")];
        s.update(OID, Some((b'O', &key_only("42"))), &new);
    });
    let out = json_of(&encode(config(FormatKind::CanalJson), &batch));
    assert_eq!(out[1]["data"], json!([{"id": "43", "amount": "1"}]));
}

#[test]
fn rejects_missing_old_row_without_fallback_key() {
    // The unchanged columns can be inferred only for a partitioned table with a primary key.
    let batch = batch('f', |s| {
        s.insert(OID, &row("1", "n", "1")).update(OID, None, &row("2", "m", "1"));
    });
    let fault = Fault::from(try_encode(config(FormatKind::DtsAvro), &batch).expect_err("stops"));
    assert_eq!(fault.kind, FaultKind::Encode);
    assert!(fault.message.contains("is missing its old row"), "{fault}");
    assert!(fault.remedy.text().contains("deadLetterTopic"), "{fault}");
    let out = encode(dead_letters::with_dead_letters(1 << 20), &batch);
    let topics: Vec<_> = out.records.iter().map(|record| record.topic).collect();
    assert_eq!(topics, [0, 1], "the update is dead-lettered");
}
