//! Tests for column selection, renames and row filters.

use tidewire_shared::spec::{ColumnChoice, Operations};

use super::*;
use crate::cdc::facts::{ColumnFacts, TypeFacts};

fn column(name: &str, oid: u32) -> ColumnFacts {
    ColumnFacts {
        name: name.into(),
        type_oid: oid,
        type_modifier: -1,
        not_null: false,
        generated: false,
        is_virtual: false,
        default: None,
        base: TypeFacts {
            oid,
            name: String::new(),
            schema: "pg_catalog".into(),
            kind: 'b',
            element: 0,
            element_kind: 'b',
            labels: Vec::new(),
            ..TypeFacts::default()
        },
    }
}

/// The items of a task on `"Orders" (id bigint primary key, amount numeric, note text)`.
fn check_rule(identity: char, change: impl FnOnce(&mut ObjectRule)) -> Vec<CheckItem> {
    let mut facts = source();
    facts.tables[0].identity = identity;
    facts.tables[0].columns = vec![column("id", 20), column("amount", 1700), column("note", 25)];
    let mut spec = spec();
    change(&mut spec.objects[0]);
    run_checks(&spec, false, &facts)
}

fn columns(include: &[&str], exclude: &[&str]) -> ColumnChoice {
    let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    ColumnChoice { include: owned(include), exclude: owned(exclude), ..Default::default() }
}

#[test]
fn invalid_column_options_fail() {
    let found = |change: fn(&mut ObjectRule)| {
        let item = named(check_rule('d', change), "column_types");
        assert_eq!(item.result, CheckResult::Fail, "{item:?}");
        item.found
    };
    let table = "\"public\".\"Orders\"";
    for (change, expected) in [
        (
            (|rule| rule.columns = columns(&["id", "gone"], &[])) as fn(&mut ObjectRule),
            format!("{table} has no column \"gone\""),
        ),
        (
            |rule| rule.columns = columns(&[], &["secert"]),
            format!("{table} has no column \"secert\""),
        ),
        (
            |rule| rule.columns = columns(&[], &["id"]),
            format!("{table}: \"id\" is part of the key and cannot be excluded"),
        ),
        (
            |rule| rule.rename.columns = [("note".to_owned(), "amount".to_owned())].into(),
            format!("{table}: two columns would be named \"amount\""),
        ),
        (
            |rule| rule.filter = "gone = 1".into(),
            format!("{table}: the `where` condition references unknown column gone"),
        ),
        (
            |rule| rule.filter = "note > 'x'".into(),
            format!(
                "{table}: the `where` condition compares column note, but ordering is not \
                 supported for its type"
            ),
        ),
    ] {
        assert_eq!(found(change), expected);
    }
    let fits = |rule: &mut ObjectRule| {
        rule.columns = columns(&[], &["note"]);
        rule.rename.columns = [("amount".to_owned(), "note".to_owned())].into();
        rule.filter = "id > 5 AND note IS NULL".into();
    };
    let item = named(check_rule('f', fits), "column_types");
    assert_eq!(item.result, CheckResult::Pass, "{item:?}");
}

#[test]
fn key_column_rename_requires_override() {
    let renames = |column: &str| {
        let mut spec = spec();
        spec.objects[0].rename.columns = [(column.to_owned(), "other".to_owned())].into();
        spec
    };
    let mut facts = source();
    facts.tables[0].columns = vec![column("id", 20), column("note", 25)];
    let check_update = |before: &PostgresTask, now: &PostgresTask| {
        let tables = resolve(&now.objects, "shop", &[]);
        let items = check_source(&SourceInput {
            spec: now,
            tables: &tables,
            listed: &[],
            slot: "tidewire_k",
            publication: "tidewire_k",
            started_before: false,
            before: Some(before),
            slot_owners: &[],
            facts: Ok(&facts),
        });
        named(items, "column_types")
    };
    let item = check_update(&spec(), &renames("id"));
    assert_eq!((item.result, item.overridable), (CheckResult::Fail, true));
    assert_eq!(item.found, "\"public\".\"Orders\": \"id\" becomes \"other\"");
    for (before, now) in [(spec(), renames("note")), (renames("id"), renames("id"))] {
        assert_eq!(check_update(&before, &now).result, CheckResult::Pass);
    }
}

#[test]
fn unknown_filter_column_is_not_an_identity_error() {
    let items = check_rule('d', |rule| rule.filter = "amuont > 5".into());
    let item = only(items);
    assert_eq!(item.name, "column_types");
    assert!(item.found.ends_with("references unknown column amuont: did you mean amount?"));
}

#[test]
fn filter_columns_must_be_in_replica_identity() {
    let keyed = |identity, filter: &str, operations| {
        let change = |rule: &mut ObjectRule| {
            rule.filter = filter.to_owned();
            rule.operations = operations;
        };
        named(check_rule(identity, change), "tables_keyed")
    };
    let item = keyed('d', "id > 5 AND amount > 10", Operations::default());
    assert_eq!(item.result, CheckResult::Fail);
    assert!(item.found.ends_with("where needs amount, not in the replica identity"), "{item:?}");
    assert!(item.remedy.contains("REPLICA IDENTITY FULL"));
    let inserts = Operations { update: false, delete: false, ..Operations::default() };
    for (identity, filter, operations) in [
        ('d', "id > 5", Operations::default()),
        ('f', "amount > 10", Operations::default()),
        ('d', "amount > 10", inserts),
        ('n', "amount > 10", inserts),
    ] {
        let item = keyed(identity, filter, operations);
        assert_eq!(item.result, CheckResult::Pass, "{item:?}");
    }
    assert_eq!(keyed('n', "", Operations::default()).result, CheckResult::Fail);
}
