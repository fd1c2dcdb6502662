//! Tests for the item that names what an edit makes visible.

use tidewire_shared::documents::spec::{Mask, NamePattern, TablePattern};

use super::*;

cases![
    edit_that_reveals_columns_names_each,
    edit_that_reveals_rows_names_the_table,
    edit_that_hides_more_reveals_nothing,
    restriction_of_a_former_name_is_named,
    partitions_count_with_their_table,
    edit_without_a_listing_fails
];

const ITEM: &str = CheckItem::REVEALED_DATA;

type Edit = fn(&mut ObjectRule);

/// Runs `public."Orders" (id, card, note)` under `before`, and edits its entry with `after`.
fn edit(before: Edit, after: Edit) -> impl FnOnce(&mut Setup) {
    move |setup| {
        setup.started();
        setup.table().columns = vec![column("id", 20), column("card", 25), column("note", 25)];
        setup.listed = Ok(vec![listed("Orders", 1, &[])]);
        before(setup.rule());
        setup.before = Some(setup.spec.clone());
        after(setup.rule());
    }
}

fn listed(table: &str, oid: u32, ancestors: &[u32]) -> ListedTable {
    let ancestors = ancestors.iter().copied().map(TableOid).collect();
    ListedTable { name: public(table), oid: TableOid(oid), ancestors, is_partitioned: false }
}

fn pattern(table: &str) -> TablePattern {
    let schema = NamePattern::Exact("public".into());
    TablePattern { schema, table: NamePattern::name_or_glob(table) }
}

fn names(columns: &[&str]) -> Vec<String> {
    columns.iter().map(ToString::to_string).collect()
}

fn truncate(rule: &mut ObjectRule, columns: &[&str], length: u32) {
    rule.masks = vec![Mask { columns: names(columns), truncate: Some(length), ..Mask::default() }];
}

fn all_except(rule: &mut ObjectRule, table: &str) {
    rule.tables.clear();
    rule.patterns = vec![pattern("*")];
    rule.exclude = vec![pattern(table)];
}

fn edit_that_reveals_columns_names_each(check: &Check) {
    let reveals = |before, after, columns: &str| {
        let found = check.item(ITEM, Warn, edit(before, after)).0.found;
        assert_eq!(found, format!(r#""public"."Orders": the values of {columns}"#));
    };
    let both: Edit = |rule| truncate(rule, &["card", "note"], 4);
    reveals(both, |rule| rule.masks.clear(), r#""card", "note""#);
    reveals(both, |rule| truncate(rule, &["note"], 4), r#""card""#);
    reveals(both, |rule| truncate(rule, &["card", "note"], 5), r#""card", "note""#);

    let excluded: Edit = |rule| rule.columns.exclude = names(&["card"]);
    reveals(excluded, |rule| rule.columns.exclude.clear(), r#""card""#);
    let only_id: Edit = |rule| rule.columns.include = names(&["id"]);
    reveals(only_id, |rule| rule.columns.include.push("note".into()), r#""note""#);
}

fn edit_that_reveals_rows_names_the_table(check: &Check) {
    let reveals = |before, after| check.item(ITEM, Warn, edit(before, after)).finds("Orders");
    let filtered: Edit = |rule| rule.filter = "id = 7".into();
    reveals(filtered, |rule| rule.filter.clear()).finds("`where`");
    reveals(filtered, |rule| rule.filter = "id > 6".into()).finds("`where`");

    let excluded: Edit = |rule| all_except(rule, "Orders");
    reveals(excluded, |rule| rule.exclude.clear()).finds("`exclude`");
    reveals(excluded, |rule| rule.tables.push(public("Orders"))).finds("`exclude`");
}

fn edit_that_hides_more_reveals_nothing(check: &Check) {
    let passes = |before, after| check.item(ITEM, Pass, edit(before, after));
    let masked: Edit = |rule| truncate(rule, &["card"], 4);
    passes(masked, |_| {});
    passes(masked, |rule| truncate(rule, &["card", "note"], 2));
    passes(masked, |rule| rule.filter = "id = 7".into());
    passes(masked, |rule| {
        rule.masks.clear();
        rule.columns.exclude = names(&["card"]);
    });
}

fn restriction_of_a_former_name_is_named(check: &Check) {
    let renamed_column = edit(|rule| truncate(rule, &["pan"], 4), |rule| rule.masks.clear());
    check.item(ITEM, Warn, renamed_column).finds(r#"called "pan""#);
    let renamed_table = edit(|rule| all_except(rule, "old_*"), |rule| rule.exclude.clear());
    check.item(ITEM, Warn, renamed_table).finds("public.old_*");
}

fn partitions_count_with_their_table(check: &Check) {
    let item = check.item(ITEM, Warn, |it| {
        edit(|rule| all_except(rule, "events"), |rule| rule.tables.push(public("Orders")))(it);
        it.listed = Ok(vec![listed("Orders", 1, &[2]), listed("events", 2, &[])]);
    });
    item.finds("Orders");
}

fn edit_without_a_listing_fails(check: &Check) {
    check.only("tables_exist", Fail, |it| {
        edit(|rule| all_except(rule, "old"), |rule| truncate(rule, &["crad"], 4))(it);
        let denied = Fault::new(FaultKind::SourceDenied, "source server", "permission denied");
        it.listed = Err(denied.remedy("grant the privilege"));
    });
}
