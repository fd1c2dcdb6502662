//! Tests tables that are dropped before their rows are decoded.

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
    let mut options = DecoderOptions::new(TaskTables::new(&rules).expect("rules"), Lsn::ZERO);
    set_of(&mut options).tables =
        keys_at_start.into_iter().map(|keys| published(OID, "orders", keys)).collect();
    let mut decoder = ChangeDecoder::new(options);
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
fn row_of_a_table_whose_key_was_never_seen_is_delivered_without_one() {
    assert_eq!(key_of(&dropped_table_batch('f', &[], None)), Ok(None));
}
