//! Tests tables that are dropped, or whose key changes, before their rows are decoded.

use tidewire_shared::Acknowledgement;

use super::*;

/// Decodes an insert and a truncate of a dropped table with the given replica identity.
fn dropped_table_batch(
    identity: char,
    key: &[&str],
    keys_at_start: Option<Vec<UniqueKey>>,
) -> ChangeBatch {
    let columns: Vec<_> = columns()
        .into_iter()
        .map(|c| ColumnSpec { in_identity: identity == 'f' || key.contains(&&*c.name), ..c })
        .collect();
    let mut stream = Stream::default();
    stream.begin(LSN, COMMIT_US, 741).relation(OID, ("public", "orders"), identity, &columns);
    stream.insert(OID, &row("42", "n", "1")).truncate(&[OID]).commit(LSN, LSN + 48);
    let mut rules = rules(&[("public", "orders", "orders")]);
    rules[0].operations.truncate = true;
    let mut options = Options::new(TaskTables::new(&rules).expect("rules"), Lsn::ZERO);
    options.keys = keys_at_start.into_iter().map(|keys| (OID, keys)).collect();
    let mut decoder = Decoder::new(options);
    decoder.provide(OID, None);
    decode_all(&mut decoder, &stream.bytes).remove(0)
}

fn key_of(batch: &ChangeBatch) -> Result<Option<String>, EncodeError> {
    let out = try_encode(config(FormatKind::CanalJson), batch)?;
    Ok(keys(&out).remove(0))
}

#[test]
fn dropped_table_keeps_key_from_stream_start() {
    let keys_at_start = |columns: &[&str]| Some(vec![primary_key(columns)]);
    let id = Ok(Some(r#"{"id":"42"}"#.to_owned()));
    assert_eq!(key_of(&dropped_table_batch('f', &[], keys_at_start(&["id"]))), id);
    assert_eq!(
        key_of(&dropped_table_batch('d', &["id"], None)),
        id,
        "the Relation message identifies the key"
    );
    assert_eq!(
        key_of(&dropped_table_batch('d', &["id"], keys_at_start(&["note"]))),
        id,
        "the Relation message takes precedence"
    );
    let both = Ok(Some(r#"{"note":"n","id":"42"}"#.to_owned()));
    assert_eq!(
        key_of(&dropped_table_batch('d', &["id", "note"], keys_at_start(&["note", "id"]))),
        both,
        "key order is preserved"
    );
    assert_eq!(
        key_of(&dropped_table_batch('f', &[], Some(Vec::new()))),
        Ok(None),
        "the table is known to have no key"
    );
}

#[test]
fn unknown_key_is_not_guessed() {
    for (identity, key) in [('f', &[][..]), ('d', &["id", "note"]), ('i', &["id"]), ('d', &[])] {
        let batch = dropped_table_batch(identity, key, None);
        let fault = Fault::from(key_of(&batch).expect_err("is refused"));
        assert!(fault.message.contains("key is not known any more"), "{fault}");
        assert!(fault.remedy.contains("deadLetterTopic"), "{fault}");
        let out = encode(dead_letters::with_dead_letters(1 << 20), &batch);
        let letters: Vec<_> = out.records.iter().map(|record| record.dead_letter).collect();
        assert_eq!(letters, [true, false, false, false, false], "a truncate has no key");

        let mut config = config(FormatKind::CanalJson);
        (config.format.key, config.partition) = (RecordKey::None, PartitionPolicy::ByTable);
        assert_eq!(
            keys(&encode(config, &batch))[0],
            None,
            "this configuration does not need the key"
        );
    }
}

#[test]
fn acknowledged_key_applies_until_the_key_is_replaced_again() {
    let record_key = |created_by, acknowledged: &[Acknowledgement]| {
        let columns: Vec<_> =
            columns().into_iter().map(|c| ColumnSpec { in_identity: true, ..c }).collect();
        let mut stream = Stream::default();
        stream.begin(LSN, COMMIT_US, 741).relation(OID, ("public", "orders"), 'f', &columns);
        stream.insert(OID, &row("42", "n", "1")).commit(LSN, LSN + 48);
        let tables = TaskTables::new(&rules(&[("public", "orders", "orders")])).expect("rules");
        let acknowledged = acknowledged.to_vec();
        let mut decoder = Decoder::new(Options { acknowledged, ..Options::new(tables, Lsn::ZERO) });
        let key = UniqueKey { created_by: Some(created_by), ..primary_key(&["id"]) };
        decoder.provide(OID, Some(TableFacts { unique_keys: vec![key], ..orders() }));
        key_of(&decode_all(&mut decoder, &stream.bytes).remove(0))
    };
    let fault = Fault::from(record_key(800, &[]).expect_err("the key is newer than the change"));
    let text = Acknowledgement::ErrorText(fault.clone().in_legacy_wording().to_string());
    for acknowledged in [[*fault.acknowledgement.expect("a proposed key")], [text]] {
        assert_eq!(record_key(800, &acknowledged), Ok(Some(r#"{"id":"42"}"#.to_owned())));
        assert!(record_key(801, &acknowledged).is_err());
    }
}
