//! Tests the comparison of two documents.

use super::*;

fn with_objects(rules: &str) -> TaskSpec {
    let (head, _) = PLAIN.split_once("objects:").unwrap();
    parse_task(&format!("{head}objects: [{rules}]\nformat: {{type: dts_avro}}"))
}

#[test]
fn revision_reveals_nothing_more_only_if_the_file_keeps_its_tables_as_they_are() {
    let named = "{tables: [s.a]}";
    let all = "{tables: ['s.*']}";
    for (revision, file, may_reveal_more) in [
        (named, named, false),
        (named, "{tables: [s.a, s.b]}", false),
        (named, "{tables: [s.a]}, {tables: [s.b], columns: {exclude: [c]}}", false),
        (named, all, false),
        (all, "{tables: ['s.*', 't.*']}", false),
        ("{tables: ['s.*'], exclude: [s.a]}", all, false),
        (named, "{tables: [s.b]}", true),
        (named, "{tables: [s.a], columns: {exclude: [c]}}", true),
        (named, "{tables: [s.a], masks: [{columns: [c], replace: x}]}", true),
        (named, "{tables: [s.a], where: 'id > 1'}", true),
        (named, "{tables: [s.a], operations: [insert]}", true),
        (all, named, true),
        (all, "{tables: ['s.*'], exclude: [s.a]}", true),
        (all, "{tables: ['s.*']}, {tables: [s.a], columns: {exclude: [c]}}", true),
        (all, "{tables: ['s.a*'], columns: {exclude: [c]}}, {tables: ['s.*']}", true),
    ] {
        let found = with_objects(revision).may_reveal_more_than(&with_objects(file));
        assert_eq!(found, may_reveal_more, "{revision} and {file}");
    }
}

#[test]
fn documents_overlap_if_they_deliver_one_table_to_one_topic() {
    for (from, to, overlaps) in [
        ("name: orders", "name: edited", true),
        ("public.orders, ", "", true),
        ("public.", "other.", false),
        ("topic: orders", "topic: other", false),
        ("database: shop", "database: other", false),
        ("k1:9092", "k2:9092", false),
    ] {
        assert_eq!(
            parse_task(PLAIN).overlaps(&parse_task(&PLAIN.replace(from, to))),
            overlaps,
            "{to}"
        );
    }
}

#[test]
fn another_publication_may_hide_columns_or_rows() {
    let file = PLAIN.replace("  user:", "  publication: {name: narrow}\n  user:");
    assert!(parse_task(PLAIN).may_reveal_more_than(&parse_task(&file)));
}
