use tidewire_shared::Xid;
use tidewire_shared::documents::spec::{
    ColumnChoice, NamePattern, ObjectRule, Operations, TablePattern,
};

use super::*;
use crate::values::facts::{ColumnFacts, PublishedTable, TypeFacts, UniqueKey};

fn name(table: &str) -> TableName {
    TableName { schema: "public".into(), table: table.into() }
}

fn column(name: &str, oid: u32) -> ColumnFacts {
    let base = TypeFacts {
        oid,
        name: String::new(),
        schema: "pg_catalog".into(),
        kind: 'b',
        element: 0,
        element_kind: 'b',
        labels: Vec::new(),
        ..TypeFacts::default()
    };
    ColumnFacts {
        name: name.into(),
        type_oid: oid,
        type_modifier: -1,
        not_null: true,
        generated: false,
        is_virtual: false,
        default: None,
        base,
    }
}

/// `orders(id bigint primary key, amount numeric, secret text)`.
fn orders() -> TableFacts {
    TableFacts {
        name: name("orders"),
        oid: TableOid(7),
        kind: RelationKind::Table,
        persistence: 'p',
        identity: ReplicaIdentity::Default,
        reachable: true,
        selectable: true,
        owner: "shop_owner".into(),
        superuser_owned: false,
        owned: true,
        columns: vec![column("id", 20), column("amount", 1700), column("secret", 25)],
        unique_keys: vec![UniqueKey {
            name: "orders_pkey".into(),
            primary: true,
            replica_identity: false,
            not_null: true,
            columns: vec!["id".into()],
            ..UniqueKey::default()
        }],
        ..TableFacts::default()
    }
}

fn plans(
    change: impl FnOnce(&mut ObjectRule),
    facts: &TableFacts,
    version: u32,
) -> PublicationPlans {
    let mut rule = ObjectRule {
        tables: vec![name("orders")],
        topic: "orders".into(),
        ..ObjectRule::default()
    };
    change(&mut rule);
    let tables = TaskTables::resolve(&[rule], "shop", &[]).expect("tables");
    PublicationPlans::managed(&tables, &[], std::slice::from_ref(facts), version)
}

fn filtered(filter: &str) -> impl FnOnce(&mut ObjectRule) {
    let filter = filter.to_owned();
    move |rule| rule.filter = filter
}

#[test]
fn server_filters_only_on_request() {
    let mut rule =
        ObjectRule { tables: vec![name("orders")], topic: "orders".into(), ..Default::default() };
    rule.filter = "id > 5".into();
    rule.columns.include = vec!["id".into()];
    let tables = TaskTables::new(&[rule]).expect("tables");
    assert_eq!(server_filtered_tables(&tables, FilterOn::default()), []);
    assert_eq!(server_filtered_tables(&tables, FilterOn::Server), [name("orders")]);
}

#[test]
fn row_filter_pushdown_requires_identity_columns() {
    let pushed = |filter: &str, facts: &TableFacts, version| {
        plans(filtered(filter), facts, version).changes.tables[0].row_filter.clone()
    };
    assert_eq!(pushed("id > 5", &orders(), 150_000).as_deref(), Some("(\"id\" > 5)"));
    assert_eq!(pushed("id > 5", &orders(), 140_000), None);
    assert_eq!(pushed("amount > 5", &orders(), 150_000), None);
    let full = TableFacts { identity: ReplicaIdentity::Full, ..orders() };
    assert!(pushed("amount > 5", &full, 150_000).is_some());
    let root = TableFacts { kind: RelationKind::Partitioned, ..orders() };
    assert_eq!(pushed("id > 5", &root, 150_000), None);
}

#[test]
fn insert_only_table_is_filtered_in_its_own_publication() {
    let inserts = Operations { insert: true, update: false, delete: false, truncate: true };
    let change = |rule: &mut ObjectRule| {
        rule.operations = inserts;
        rule.filter = "amount > 5".into();
        rule.columns =
            ColumnChoice { include: vec!["secret".into()], exclude: vec![], ..Default::default() };
    };
    let plans = plans(change, &orders(), 150_000);
    assert!(plans.changes.tables.is_empty());
    let inserts = plans.inserts.expect("publication of inserts");
    assert!(inserts.publish.truncate && !inserts.publish.update && !inserts.publish.delete);
    assert_eq!(inserts.tables[0].row_filter.as_deref(), Some("(\"amount\" > 5)"));
    let listed = inserts.tables[0].columns.as_deref().expect("listed");
    assert_eq!(listed, ["amount", "secret"]);
}

#[test]
fn column_pushdown_requires_include_list_covering_identity() {
    let listed = |include: &[&str], exclude: &[&str], facts: &TableFacts| {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let choice =
            ColumnChoice { include: owned(include), exclude: owned(exclude), ..Default::default() };
        plans(|rule| rule.columns = choice, facts, 150_000).changes.tables[0].columns.clone()
    };
    assert!(listed(&["id", "amount"], &[], &orders()).is_some());
    assert_eq!(listed(&["amount"], &[], &orders()), None);
    assert_eq!(listed(&[], &["secret"], &orders()), None);
    let full = TableFacts { identity: ReplicaIdentity::Full, ..orders() };
    assert_eq!(listed(&["id", "amount"], &[], &full), None);
}

fn planned(table: &str, oid: u32, named: bool) -> PublishTable {
    PublishTable {
        name: name(table),
        oid: TableOid(oid),
        named,
        is_essential: named,
        columns: None,
        row_filter: None,
    }
}

fn plan(tables: &[PublishTable]) -> PublicationPlan {
    PublicationPlan { tables: tables.to_vec(), publish: Operations::default() }
}

fn publication(tables: &[(&str, u32)]) -> PublicationFacts {
    let table = |(table, oid): &(&str, u32)| PublishedTable {
        name: name(table),
        oid: TableOid(*oid),
        row_filter: None,
        columns: None,
        generated: Vec::new(),
    };
    PublicationFacts {
        oid: 1,
        name: "p".into(),
        all_tables: false,
        insert: true,
        update: true,
        delete: true,
        truncate: false,
        via_root: true,
        generated_columns: false,
        excepted: Vec::new(),
        tables: tables.iter().map(table).collect(),
    }
}

fn comment_for(tables: &[PublishTable]) -> PublicationComment {
    PublicationComment { text: format_comment(tables), transaction: Xid(70) }
}

#[test]
fn comment_records_recent_own_transactions() {
    let tables = [planned("a", 1, true)];
    let mut comment = comment_for(&tables);
    assert_eq!(comment.transactions(), [70].map(Xid).into());
    for transaction in 71..200 {
        let alignment = align(&plan(&tables), &publication(&[("a", 1)]), Some(&comment), &[], None)
            .expect("planned");
        assert!(alignment.is_empty(), "the history line is not parsed as a table");
        comment = PublicationComment { text: alignment.comment, transaction: Xid(transaction) };
    }
    let last: Vec<_> = comment.transactions().into_iter().collect();
    assert_eq!(last, (135..200).map(Xid).collect::<Vec<_>>());
}

#[test]
fn new_tables_are_added_and_foreign_removals_stop_the_task() {
    let before = [planned("a", 1, true), planned("b", 2, false)];
    let comment = comment_for(&before);
    let all = publication(&[("a", 1), ("b", 2)]);
    assert!(align(&plan(&before), &all, Some(&comment), &[], None).expect("as planned").is_empty());

    let later = [before[0].clone(), before[1].clone(), planned("c", 3, false)];
    let alignment = align(&plan(&later), &all, Some(&comment), &[], None).expect("one more");
    assert_eq!((alignment.add.as_slice(), alignment.drop.len()), (&later[2..], 0));
    assert_eq!(
        alignment.comment,
        format!("{}\nchanged before in transactions 70", format_comment(&later))
    );

    let removed = align(&plan(&before), &publication(&[("a", 1)]), Some(&comment), &[], None)
        .expect_err("b is gone");
    assert_eq!(removed.kind, FaultKind::SourceState);
}

#[test]
fn recreated_table_stops_the_task_only_if_named() {
    let comment = comment_for(&[planned("a", 1, true), planned("b", 2, false)]);
    let none = publication(&[]);
    assert!(align(&plan(&[planned("a", 9, true)]), &none, Some(&comment), &[], None).is_err());
    let again = align(&plan(&[planned("b", 9, false)]), &none, Some(&comment), &[], None)
        .expect("new table");
    assert_eq!(again.add.len(), 1);
    assert!(align(&plan(&[planned("a", 1, true)]), &none, None, &[], None).is_err());
}

#[test]
fn renamed_table_is_reported_without_data_loss() {
    let comment = comment_for(&[planned("a", 1, true), planned("b", 2, false)]);
    let actual = publication(&[("b", 2), ("z", 1)]);
    // The old name is either unused or belongs to a different table.
    for oid in [0, 9] {
        let before = plan(&[planned("a", oid, true), planned("b", 2, false)]);
        let fault = align(&before, &actual, Some(&comment), &[], None).expect_err("renamed");
        assert!(fault.message.contains("was renamed to public.z"), "{fault}");
        assert!(
            fault.remedy.text().contains("rename it back")
                && fault.remedy.text().contains("nothing is lost")
        );
    }
    let followed = align(
        &plan(&[planned("b", 2, false), planned("z", 1, true)]),
        &actual,
        Some(&comment),
        &[],
        None,
    );
    assert!(followed.expect("the task uses the new name").is_empty());
    let both = plan(&[planned("a", 9, true), planned("b", 2, false), planned("z", 1, true)]);
    let added = align(&both, &actual, Some(&comment), &[], None)
        .expect("and a new table under the old name")
        .add;
    assert_eq!(added, [planned("a", 9, true)]);
}

#[test]
fn dropped_named_table_is_tolerated_until_recreated() {
    let comment = comment_for(&[planned("a", 1, true), planned("b", 2, true)]);
    let (actual, gone) =
        (publication(&[("b", 2)]), plan(&[planned("a", 0, true), planned("b", 2, true)]));
    assert_eq!(missing_table_oids(&gone, Some(&comment)), [TableOid(1)]);
    assert!(
        align(&gone, &actual, Some(&comment), &[], None).is_err(),
        "renamed rather than dropped"
    );
    let without =
        align(&gone, &actual, Some(&comment), &[TableOid(1)], None).expect("nothing is lost");
    assert!(without.is_empty());
    let later = PublicationComment { text: without.comment, transaction: Xid(71) };
    assert_eq!(
        missing_table_oids(&gone, Some(&later)),
        [TableOid(0)],
        "still recorded in the comment"
    );
    let again = plan(&[planned("a", 9, true), planned("b", 2, true)]);
    for comment in [comment, later] {
        assert!(missing_table_oids(&again, Some(&comment)).is_empty());
        let lost = align(&again, &actual, Some(&comment), &[], None)
            .expect_err("the new table's first rows are lost");
        assert!(lost.message.contains("no longer publishes public.a"), "{lost}");
    }
}

#[test]
fn a_table_that_left_the_task_leaves_the_publication_and_foreign_ones_stay() {
    let comment = comment_for(&[planned("a", 1, true), planned("b", 2, false)]);
    let actual = publication(&[("a", 1), ("b", 2), ("beats", 5)]);
    let alignment = align(&plan(&[planned("a", 1, true)]), &actual, Some(&comment), &[], None)
        .expect("one fewer");
    assert_eq!(alignment.drop, [name("b")]);
}

#[test]
fn table_is_readded_when_its_filter_changes() {
    let comment = comment_for(&[planned("a", 1, true)]);
    let now = PublishTable { row_filter: Some("(id > 1)".into()), ..planned("a", 1, true) };
    let alignment = align(&plan(&[now]), &publication(&[("a", 1)]), Some(&comment), &[], None)
        .expect("changed");
    assert_eq!((alignment.add.len(), alignment.drop.len()), (1, 1));
}

#[test]
fn patterns_do_not_name_tables() {
    let any = TablePattern {
        schema: NamePattern::Exact("public".into()),
        table: NamePattern::Glob("*".into()),
    };
    let rule = ObjectRule { patterns: vec![any], topic: "t".into(), ..ObjectRule::default() };
    let listed = [crate::tables::objects::ListedTable {
        name: name("a"),
        oid: TableOid(4),
        ancestors: Vec::new(),
        is_partitioned: false,
    }];
    let tables = TaskTables::resolve(&[rule], "shop", &listed).expect("tables");
    let plans = PublicationPlans::managed(&tables, &listed, &[], 150_000);
    assert!(!plans.changes.tables[0].named);
    assert!(plans.inserts.is_some_and(|plan| plan.tables.is_empty()), "ready for later tables");
    assert!(!PublicationPlans::existing(&tables).changes.tables[0].named);
}

#[test]
fn foreign_comment_does_not_hide_a_removed_table() {
    let named = plan(&[planned("a", 1, true)]);
    let foreign =
        PublicationComment { text: "owned by the data team".into(), transaction: Xid(70) };
    assert!(align(&named, &publication(&[]), Some(&foreign), &[], None).is_err());
    assert!(foreign.transactions().is_empty());
    let alignment =
        align(&named, &publication(&[("a", 1)]), Some(&foreign), &[], None).expect("as planned");
    assert_eq!(alignment.comment, format_comment(&named.tables));
}

#[test]
fn narrowed_publication_is_repaired() {
    let wanted = plan(&[planned("a", 1, true), planned("b", 9, true), planned("c", 3, false)]);
    let comment = comment_for(&wanted.tables);
    let whole = publication(&[("a", 1), ("b", 9), ("c", 3)]);
    assert!(repair(&wanted, &whole, Some(&comment), false).expect("as planned").is_empty());
    let mut narrowed = publication(&[("a", 1), ("c", 3), ("gone", 5)]);
    narrowed.tables[0].row_filter = Some("id > 1".into());
    narrowed.delete = false;
    let before = super::tests::comment_for(&[wanted.tables[0].clone(), planned("gone", 5, true)]);
    let repaired = repair(&wanted, &narrowed, Some(&before), false).expect("as planned");
    assert!(repaired.publish);
    assert_eq!(repaired.add, wanted.tables[..2]);
    assert_eq!(repaired.drop, [name("gone"), name("a")]);
    let text = repaired.comment;
    assert!(text.starts_with(&format!(
        "{}\nchanged before in transactions 70\n",
        format_comment(&wanted.tables)
    )));
}

#[test]
fn repair_distinguishes_renamed_from_dropped_tables() {
    let (named, actual) = ([planned("a", 1, true)], publication(&[("z", 1)]));
    let gone = plan(&[planned("a", 0, true)]);
    let fault = repair(&gone, &actual, Some(&comment_for(&named)), false).expect_err("renamed");
    assert!(fault.message.contains("was renamed to public.z"), "{fault}");
    let repaired =
        repair(&gone, &publication(&[]), Some(&comment_for(&named)), false).expect("dropped");
    assert!(repaired.add.is_empty() && repaired.drop.is_empty());
}

#[test]
fn repair_of_intact_publication_is_not_a_gap() {
    let tables = [PublishTable { row_filter: Some("id > 1".into()), ..planned("a", 1, true) }];
    let mut actual = publication(&[("a", 1)]);
    actual.tables[0].row_filter = Some("(id > 1)".into());
    let known = |intact| {
        let repaired = repair(&plan(&tables), &actual, Some(&comment_for(&tables)), intact)
            .expect("as planned");
        assert_eq!(repaired.add, tables, "filtered tables are always re-added");
        PublicationComment { text: repaired.comment, transaction: Xid(71) }.transactions()
    };
    assert_eq!((known(true), known(false)), ([70, 71].map(Xid).into(), [70].map(Xid).into()));
}

#[test]
fn repair_does_not_hide_a_gap() {
    let tables = [planned("a", 1, true)];
    let before = comment_for(&tables);
    let repaired =
        repair(&plan(&tables), &publication(&[]), Some(&before), true).expect("as planned");
    let repaired = PublicationComment { text: repaired.comment, transaction: Xid(71) };
    assert_eq!(repaired.transactions(), [70].map(Xid).into(), "the repair marks a gap");
    let actual = publication(&[("a", 1)]);
    let later = align(&plan(&tables), &actual, Some(&repaired), &[], None).expect("planned");
    assert!(later.is_empty(), "the comment still lists the tables");
    let later = PublicationComment { text: later.comment, transaction: Xid(72) };
    assert_eq!(later.transactions(), [70, 72].map(Xid).into());
}
