//! Tests for the existence, privileges and replica identity of tables.

use tidewire_shared::documents::spec::{NamePattern, TablePattern};

use super::*;

cases![
    each_table_problem_fails_its_own_item,
    unmatched_pattern_warns,
    missing_privileges_share_grant_statements,
    remedy_never_grants_superuser_role,
    proposed_identity_outlasts_a_dropped_index,
    partition_by_columns_must_be_in_replica_identity,
    all_identity_problems_are_reported_together,
    generated_column_cannot_be_replica_identity
];

fn app_table(name: &str) -> TableFacts {
    let name = TableName { schema: "app".into(), table: name.into() };
    TableFacts { name, ..source().tables.remove(0) }
}

/// Replaces the task's tables, and gives each a rule of its own.
fn select(setup: &mut Setup, tables: Vec<TableFacts>) {
    let rule = setup.rule().clone();
    let rule_for =
        |table: &TableFacts| ObjectRule { tables: vec![table.name.clone()], ..rule.clone() };
    setup.spec.objects = tables.iter().map(rule_for).collect();
    setup.source.tables = tables;
}

fn each_table_problem_fails_its_own_item(check: &Check) {
    check.only("tables_exist", Fail, |it| it.source.tables.clear());
    check.only("tables_exist", Fail, |it| it.table().selectable = false);
    check.only("tables_keyed", Fail, |it| it.table().unique_keys.clear());
    check.only("tables_keyed", Fail, |it| {
        let other = UniqueKey { columns: vec!["code".into()], ..key("code", false, true) };
        it.table().identity = ReplicaIdentity::Index;
        it.table().unique_keys.push(UniqueKey { replica_identity: true, ..other });
    });
    for root_identity in [ReplicaIdentity::Default, ReplicaIdentity::Index] {
        check.only("tables_keyed", Fail, |it| {
            let partition =
                TableFacts { identity: ReplicaIdentity::Full, ..app_table("orders_2026") };
            it.table().identity = root_identity;
            it.table().unique_keys[0].replica_identity = true;
            it.table().doubtful_partitions.push(partition);
        });
    }
    check.only("tables_logged", Fail, |it| it.table().persistence = 'u');
    check.only("tables_logged", Fail, |it| {
        it.table().kind = RelationKind::Foreign;
        it.table().identity = ReplicaIdentity::Nothing;
        it.table().unique_keys.clear();
    });
    check.only("snapshot", Overridable, |it| {
        it.spec.snapshot.mode = tidewire_shared::documents::spec::SnapshotMode::Initial;
        it.table().row_security = true;
    });
}

fn unmatched_pattern_warns(check: &Check) {
    let glob = |text: &str| NamePattern::Glob(text.into());
    let pattern = |schema, table| TablePattern { schema: glob(schema), table: glob(table) };
    let item = check.only("tables_exist", Warn, |it| {
        it.rule().patterns = vec![pattern("publc", "*"), pattern("public", "Ord*")];
        it.rule().exclude = vec![pattern("public", "Odrers*")];
    });
    item.finds("matches `publc.*`;").finds("excluded by `public.Odrers*`");
}

fn missing_privileges_share_grant_statements(check: &Check) {
    let hidden = |number: usize| TableFacts {
        reachable: false,
        selectable: false,
        owned: false,
        ..app_table(&format!("t{number}"))
    };
    let item = check.item("tables_exist", Fail, |it| select(it, (0..7).map(hidden).collect()));
    let grants = [r#"GRANT USAGE ON SCHEMA "app" TO "tide";"#, r#"GRANT "shop_owner" TO "tide";"#];
    assert_eq!(item.finds("and 9 more").commands(), grants);
}

fn remedy_never_grants_superuser_role(check: &Check) {
    let item = check.item("tables_exist", Fail, |it| {
        it.table().owned = false;
        it.table().owner = "postgres".into();
        it.table().superuser_owned = true;
    });
    assert_eq!(item.commands(), [r#"ALTER TABLE "public"."Orders" OWNER TO "tide";"#]);
}

fn proposed_identity_outlasts_a_dropped_index(check: &Check) {
    let with_keys = |identity, keys| {
        check.only("tables_keyed", Fail, |it| {
            it.table().identity = identity;
            it.table().unique_keys = keys;
        })
    };
    with_keys(ReplicaIdentity::Nothing, vec![key("pk", true, true)]).runs("IDENTITY DEFAULT;");
    with_keys(ReplicaIdentity::Default, vec![key("b", false, true), key("a", false, false)])
        .runs("IDENTITY FULL;");
    with_keys(ReplicaIdentity::Default, vec![key("a", false, false)]).runs("IDENTITY FULL;");
}

fn partition_by_columns_must_be_in_replica_identity(check: &Check) {
    let by_tenant = |it: &mut Setup, identity| {
        it.rule().partition_by = vec!["tenant".into()];
        it.table().columns = vec![column("tenant", 23)];
        it.table().identity = identity;
    };
    check
        .only("tables_keyed", Fail, |it| by_tenant(it, ReplicaIdentity::Default))
        .finds("tenant")
        .runs("FULL;");
    check.passes(|it| by_tenant(it, ReplicaIdentity::Full));
}

fn all_identity_problems_are_reported_together(check: &Check) {
    let keyless =
        TableFacts { unique_keys: vec![key("uniq_code", false, true)], ..app_table("uniq") };
    let columns = vec![column("id", 20), column("region", 25)];
    let item = check.item("tables_keyed", Fail, |it| {
        select(it, vec![TableFacts { columns, ..app_table("customers") }, keyless]);
        it.rule().filter = "region = 'north'".into();
    });
    let item = item.finds("region").runs(r#""customers" REPLICA IDENTITY FULL"#);
    item.finds("uniq").runs(r#""uniq" REPLICA IDENTITY FULL"#);
}

fn generated_column_cannot_be_replica_identity(check: &Check) {
    let keyed = |identity, version_num, generated: &str, outcome| {
        check.item("tables_keyed", outcome, |it| {
            let column = |name| ColumnFacts { generated: name == generated, ..column(name, 23) };
            it.table().columns = vec![column("id"), column("twice")];
            it.table().identity = identity;
            it.source.server.version_num = version_num;
            it.table().columns.iter_mut().for_each(|column| column.is_virtual = column.generated);
        })
    };
    keyed(ReplicaIdentity::Default, 170_006, "twice", Pass);
    // All other columns are published.
    keyed(ReplicaIdentity::Full, 170_006, "id", Pass);
    keyed(ReplicaIdentity::Full, 180_000, "twice", Fail).runs("IDENTITY DEFAULT");
    keyed(ReplicaIdentity::Default, 170_006, "id", Fail).runs("IDENTITY FULL");
    assert_eq!(
        keyed(ReplicaIdentity::Default, 180_000, "id", Fail).commands(),
        [""; 0],
        "no identity would work"
    );

    // A managed publication includes stored columns.
    check.item("tables_keyed", Pass, |it| {
        it.table().columns.push(ColumnFacts { generated: true, ..column("twice", 23) });
        it.table().identity = ReplicaIdentity::Full;
        it.source.server.version_num = 180_000;
    });
}

#[test]
fn two_thousand_rules_pass() {
    let tables = (0..2_000).map(|number| app_table(&format!("t{number}"))).collect();
    Check::default().passes(|it| select(it, tables));
}
