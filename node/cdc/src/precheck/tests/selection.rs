//! Tests for column types, column selection, renames and row filters.

use tidewire_shared::documents::spec::FormatKind;

use super::*;

cases![
    column_types_checks_encoding_and_generated_columns,
    types_that_are_sent_as_bytes_are_named,
    referenced_large_objects_warn,
    invalid_column_options_fail,
    key_column_rename_requires_override,
    unknown_filter_column_is_not_an_identity_error,
    filter_columns_must_be_in_replica_identity
];

/// Makes the table `(id bigint primary key, amount numeric, note text)`, and returns its rule.
fn rule(setup: &mut Setup) -> &mut ObjectRule {
    setup.table().columns = vec![column("id", 20), column("amount", 1700), column("note", 25)];
    setup.rule()
}

fn rename(rule: &mut ObjectRule, from: &str, to: &str) {
    rule.rename.columns.insert(from.into(), to.into());
}

fn column_types_checks_encoding_and_generated_columns(check: &Check) {
    let types = |outcome, change: fn(&mut Setup)| check.item("column_types", outcome, change);
    fn generated(setup: &mut Setup) -> &mut ObjectRule {
        setup.table().columns = vec![ColumnFacts { generated: true, ..column("twice", 23) }];
        setup.rule()
    }
    types(Pass, |_| {});
    check.only("column_types", Overridable, |it| it.source.encoding = "SQL_ASCII".into());
    types(Fail, |it| it.rule().partition_by = vec!["tenant".into()]).finds("tenant");
    types(Warn, |it| _ = generated(it)).finds("twice");
    types(Fail, |it| generated(it).partition_by = vec!["twice".into()]).finds("twice");
}

fn types_that_are_sent_as_bytes_are_named(check: &Check) {
    let with_type = |type_name: &'static str, oracle_types| {
        move |setup: &mut Setup| {
            let mut typed = column("value", 20_000);
            typed.base.name = type_name.into();
            setup.table().columns = vec![typed];
            setup.spec.format.kind = FormatKind::DebeziumJson;
            setup.spec.format.oracle_types = oracle_types;
        }
    };
    check.item("column_types", Warn, with_type("varchar2", false)).finds("varchar2");
    check.item("column_types", Pass, with_type("varchar2", true));
    check.item("column_types", Warn, with_type("xmltype", true)).finds("xmltype");
}

fn referenced_large_objects_warn(check: &Check) {
    for (oid, exist, outcome) in [(26, true, Warn), (26, false, Pass), (23, true, Pass)] {
        check.item("large_objects", outcome, |it| {
            it.table().columns = vec![column("scan", oid)];
            it.environment().large_objects = exist;
        });
    }
}

fn invalid_column_options_fail(check: &Check) {
    let types = |outcome, change: fn(&mut ObjectRule)| {
        check.item("column_types", outcome, |it| change(rule(it)))
    };
    types(Fail, |rule| rule.columns.include = vec!["id".into(), "gone".into()]).finds("gone");
    types(Overridable, |rule| rule.columns.exclude = vec!["secert".into()]).finds("secert");
    types(Fail, |rule| rule.columns.exclude = vec!["id".into()]).finds(r#""id""#);
    types(Fail, |rule| rename(rule, "note", "amount")).finds("amount");
    types(Overridable, |rule| rule.filter = "gone = 1".into()).finds("gone");
    types(Fail, |rule| rule.filter = "note > 'x'".into()).finds("note");
    types(Warn, |rule| rule.columns.exclude_matching = vec!["note".to_owned().into()])
        .finds("excludeMatching: note matches no column");
    types(Pass, |rule| rule.columns.exclude_matching = vec![r".*\.note".to_owned().into()]);
    check.item("column_types", Pass, |it| {
        it.table().identity = ReplicaIdentity::Full;
        rename(rule(it), "amount", "note");
        it.rule().columns.exclude = vec!["note".into()];
        it.rule().filter = "id > 5 AND note IS NULL".into();
    });
}

fn key_column_rename_requires_override(check: &Check) {
    let renames = |column, already: bool, outcome| {
        check.item("column_types", outcome, |it| {
            rename(rule(it), column, "other");
            it.before = Some(if already { it.spec.clone() } else { spec() });
        })
    };
    renames("id", false, Overridable).finds(r#""id" becomes "other""#);
    renames("note", false, Pass);
    renames("id", true, Pass);
}

fn unknown_filter_column_is_not_an_identity_error(check: &Check) {
    let item = check.only("column_types", Overridable, |it| rule(it).filter = "amuont > 5".into());
    item.finds("amuont: did you mean amount?");
}

fn filter_columns_must_be_in_replica_identity(check: &Check) {
    let keyed = |identity, filter: &str, operations, outcome| {
        check.item("tables_keyed", outcome, |it| {
            it.table().identity = identity;
            rule(it).filter = filter.into();
            it.rule().operations = operations;
        })
    };
    let all = Operations::default();
    let inserts = Operations { update: false, delete: false, ..all };
    keyed(ReplicaIdentity::Default, "id > 5 AND amount > 10", all, Fail)
        .finds("without amount,")
        .runs("IDENTITY FULL");
    keyed(ReplicaIdentity::Default, "id > 5", all, Pass);
    keyed(ReplicaIdentity::Full, "amount > 10", all, Pass);
    keyed(ReplicaIdentity::Default, "amount > 10", inserts, Pass);
    keyed(ReplicaIdentity::Nothing, "amount > 10", inserts, Pass);
    keyed(ReplicaIdentity::Nothing, "", all, Fail);
}
