//! Tests for the publication prechecks.

use tidewire_shared::spec::Operations;

use super::*;
use crate::cdc::facts::{PublicationFacts, PublishedTable};

pub(super) fn published(tables: &[&str]) -> PublicationFacts {
    let table = |name: &&str| PublishedTable {
        name: TableName { schema: "public".into(), table: (*name).into() },
        oid: 1,
        row_filter: None,
        columns: None,
        generated: Vec::new(),
    };
    PublicationFacts {
        oid: 9,
        name: "shop_pub".into(),
        all_tables: false,
        insert: true,
        update: true,
        delete: true,
        truncate: false,
        via_root: true,
        tables: tables.iter().map(table).collect(),
    }
}

/// Returns the `publication` item for a task with an existing publication.
fn existing(change: impl FnOnce(&mut PostgresTask, &mut SourcePrecheck)) -> CheckItem {
    let (mut spec, mut facts) = (spec(), source());
    spec.source.publication = Managed::Existing("tidewire_k".into());
    facts.publication = Some(published(&["Orders"]));
    change(&mut spec, &mut facts);
    named(run_checks(&spec, false, &facts), "publication")
}

#[test]
fn managed_publication_with_existing_slot_is_reported() {
    let (mut spec, mut facts) = (spec(), source());
    facts.publication = None;
    let of = |spec: &PostgresTask| named(run_checks(spec, false, &facts), "publication").result;
    assert_eq!(of(&spec), CheckResult::Pass);
    spec.source.slot = Managed::Existing("theirs".into());
    assert_eq!(of(&spec), CheckResult::Warn);
    spec.source.slot = Managed::Existing("tidewire_k".into());
    assert_eq!(
        of(&spec),
        CheckResult::Fail,
        "the task that left the slot left its publication too"
    );
}

#[test]
fn existing_publication_must_cover_selection() {
    use CheckResult::{Fail, Pass, Warn};
    const SILENT: &str = "the publication would silently omit changes that the task selects";
    let item = existing(|_, _| {});
    let found = "publication \"tidewire_k\" with 1 table";
    assert_eq!(fields(&item), ("publication", Pass, found, "", "", false));

    let item = existing(|_, facts| facts.publication = None);
    let remedy = "CREATE PUBLICATION \"tidewire_k\" FOR TABLE ONLY \"public\".\"Orders\" \
                  WITH (publish = 'insert, update, delete', publish_via_partition_root = true);";
    let found = "publication \"tidewire_k\" does not exist";
    let message = "source.publication.mode is existing, so the task does not create it";
    assert_eq!(fields(&item), ("publication", Fail, found, message, remedy, false));

    let item = existing(|_, facts| facts.publication = Some(published(&["other"])));
    let found = "the publication does not include \"public\".\"Orders\"";
    let remedy = "ALTER PUBLICATION \"tidewire_k\" ADD TABLE ONLY \"public\".\"Orders\";";
    assert_eq!(fields(&item), ("publication", Fail, found, SILENT, remedy, false));

    let item = existing(|spec, _| {
        spec.objects[0].operations =
            Operations { truncate: true, delete: false, ..Operations::default() };
    });
    let found = "the publication does not publish truncate";
    let remedy =
        "ALTER PUBLICATION \"tidewire_k\" SET (publish = 'insert, update, delete, truncate');";
    assert_eq!(fields(&item), ("publication", Fail, found, SILENT, remedy, false));

    let item = existing(|_, facts| {
        facts.tables[0].kind = 'p';
        facts.publication.as_mut().expect("one").via_root = false;
    });
    let found = "the publication publishes partitions instead of their roots";
    let remedy = "ALTER PUBLICATION \"tidewire_k\" SET (publish_via_partition_root = true);";
    assert_eq!(fields(&item), ("publication", Fail, found, SILENT, remedy, false));

    let item = existing(|_, facts| {
        let tables = &mut facts.publication.as_mut().expect("one").tables;
        tables[0].row_filter = Some("(id > 3)".into());
    });
    let found = "\"public\".\"Orders\" has a row filter";
    let message = "the publication filters out rows or columns";
    let remedy = "ALTER PUBLICATION \"tidewire_k\" SET TABLE ONLY … without WHERE or a column list, to \
         publish everything";
    assert_eq!(fields(&item), ("publication", Warn, found, message, remedy, false));
}

#[test]
fn managed_publication_is_not_recreated() {
    let first = named(items(false, |_| {}), "publication");
    assert_eq!(
        (first.result, first.found.as_str()),
        (CheckResult::Pass, "will be created at startup")
    );
    let later = named(items(true, |_| {}), "publication");
    let found = "publication \"tidewire_k\" does not exist";
    let message = "the publication was dropped or renamed, and later changes may be lost";
    let remedy = "`tidewire task rewind <task> --to now --yes`, then `tidewire task resume <task>` (or \
         `tidewire task start <task>` if the precheck failed)";
    assert_eq!(fields(&later), ("publication", CheckResult::Fail, found, message, remedy, false));
}

#[test]
fn managed_publication_accepts_added_tables() {
    let item = named(items(true, |facts| facts.publication = Some(published(&[]))), "publication");
    let found = "publication \"tidewire_k\" with 0 tables";
    assert_eq!(fields(&item), ("publication", CheckResult::Pass, found, "", "", false));
}

#[test]
fn ownership_is_required_only_for_unpublished_tables() {
    let result_for = |tables: &[&str]| {
        let items = items(true, |facts| {
            facts.publication = Some(published(tables));
            facts.tables[0].owned = false;
        });
        named(items, "tables_exist").result
    };
    assert_eq!(result_for(&[]), CheckResult::Fail);
    assert_eq!(result_for(&["Orders"]), CheckResult::Pass);
}

#[test]
fn two_thousand_rules_are_checked_quickly() {
    let (mut spec, mut facts) = (spec(), source());
    let table = facts.tables.remove(0);
    let rule = spec.objects.remove(0);
    for number in 0..2_000 {
        let name = TableName { schema: "public".into(), table: format!("t{number}") };
        facts.tables.push(TableFacts { name: name.clone(), ..table.clone() });
        spec.objects.push(tidewire_shared::spec::ObjectRule { tables: vec![name], ..rule.clone() });
    }
    let started = std::time::Instant::now();
    assert!(run_checks(&spec, false, &facts).iter().all(|item| item.result == CheckResult::Pass));
    assert!(started.elapsed().as_secs() < 2, "{:?}", started.elapsed());
}

#[test]
fn partitioned_table_warns_and_fails_before_13() {
    let item = only(items(false, |facts| facts.tables[0].kind = 'p'));
    let found = "partitioned: \"public\".\"Orders\"";
    let message = "truncating, attaching or detaching a single partition produces no records";
    let remedy = "if consumers need these changes, TRUNCATE the root instead, and DELETE rows before \
         DETACH PARTITION";
    assert_eq!(
        fields(&item),
        ("partition_roots", CheckResult::Warn, found, message, remedy, false)
    );

    let all = items(false, |facts| {
        facts.tables[0].kind = 'p';
        facts.server.version_num = 120_022;
    });
    let item = all.iter().find(|item| item.name == "partition_roots").expect("an item");
    let message = "PostgreSQL 11 and 12 cannot publish a partitioned table";
    let remedy = "list the partitions in objects instead, or upgrade the server";
    assert_eq!(fields(item), ("partition_roots", CheckResult::Fail, found, message, remedy, false));
}
