//! The names that a new table gets from its original and from its schema.

use tidewire_shared::positions::table_catalog::{ColumnDefinition, TableDefinition};

use super::*;

const CUSTOMERS: &str = "id name email city created_at";

/// The three ways to restrict `customers`.
fn restrictions() -> [Vec<ObjectRule>; 3] {
    let mask = json!({"columns": ["email"], "replace": "*"});
    let mut all = [
        excluding("customers"),
        filtering("customers"),
        vec![masking("customers", mask), entry("*")],
    ];
    for rules in &mut all {
        rules.push(entry("archive.*"));
    }
    all
}

/// Returns a task that has seen `customers` with the OID 1.
fn running(rules: Vec<ObjectRule>) -> Task {
    let mut task = Task::new(rules);
    task.columns.insert(1, CUSTOMERS);
    task.review(&[(1, "customers", &[])]);
    task
}

fn define(task: &mut Task, oid: u32, table: &str, columns: &str) {
    let columns = columns.split(' ');
    let columns = columns.map(|name| ColumnDefinition { name: name.into(), ..Default::default() });
    let name = name(table).to_string();
    let definition = TableDefinition { name, columns: columns.collect(), ..Default::default() };
    task.state.describe(TableOid(oid), |entry| entry.definition = Some(definition));
}

#[test]
fn new_table_waits_only_if_it_looks_like_a_copy() {
    for (table, columns, waits) in [
        ("customers_new", CUSTOMERS, true),
        ("_customers_new", "id full_name email town created_at tier", true),
        ("customers_20270109", "id email", true),
        ("pgosc_st_customers_a1b2c3", "id name email city created_at tier", true),
        ("customers_history", "id name email city created_at valid_from valid_to by", true),
        ("customers_export", "name email", true),
        ("table_16385", CUSTOMERS, true),
        ("archive.customers", "id name email city", true),
        ("customers_orders", "id customer_id email total created_at", false),
        ("suppliers", "id name email city created_at vat iban", false),
        ("subscribers", "id email", false),
        ("customersupport", "id email", false),
    ] {
        for rules in restrictions() {
            let mut task = running(rules);
            task.columns.insert(2, columns);
            let waiting = task.review(&[(1, "customers", &[]), (2, table, &[])]);
            assert_eq!(!waiting.is_empty(), waits, "{table}");
        }
    }
}

#[test]
fn copy_without_the_hidden_column_is_delivered() {
    let [.., masking] = restrictions();
    let mut task = running(masking);
    task.columns.insert(2, "id name city");
    assert_eq!(task.review(&[(1, "customers", &[]), (2, "customers_new", &[])]), NONE);
}

#[test]
fn copy_waits_until_it_has_the_name_of_its_original() {
    for rules in restrictions() {
        let mut task = running(rules);
        task.columns.insert(2, CUSTOMERS);
        // The original is gone before any listing has seen the copy.
        assert_eq!(task.review(&[(2, "customers_new", &[])]), ["customers_new"]);
        assert_eq!(task.review(&[(2, "clients", &[])]), ["clients"]);

        task.unseen_names = [(TableOid(2), UnseenName::Unknown)].into();
        assert_eq!(task.review(&[(2, "customers", &[])]), NONE);
        assert!(!task.state.restricted[&TableOid(2)].is_copy);
    }
}

#[test]
fn edit_that_names_the_copy_releases_it() {
    for rules in restrictions() {
        let mut task = running(rules);
        let tables: [(u32, &str, &[u32]); 2] = [(1, "customers", &[]), (2, "customers_new", &[])];
        assert_eq!(task.review(&tables), ["customers_new"]);
        task.rules.last_mut().unwrap().tables.push(name("customers_new"));
        assert_eq!(task.review(&tables), NONE);
    }
}

#[test]
fn first_listing_holds_back_copies_by_name_only() {
    let mut task = Task::new(excluding("customers"));
    task.columns = [1, 2, 3].map(|oid| (oid, CUSTOMERS)).into();
    let tables: [(u32, &str, &[u32]); 3] =
        [(1, "customers", &[]), (2, "customers_bak", &[]), (3, "suppliers", &[])];
    assert_eq!(task.review(&tables), ["customers_bak"]);
}

#[test]
fn table_that_is_delivered_or_like_a_delivered_one_is_no_copy() {
    let mut task = running(excluding("customers"));
    task.columns = [1, 2, 3].map(|oid| (oid, CUSTOMERS)).into();
    task.join(2, "customers_old");
    define(&mut task, 2, "customers_old", CUSTOMERS);

    let tables: [(u32, &str, &[u32]); 3] =
        [(1, "customers", &[]), (2, "customers_old", &[]), (3, "suppliers", &[])];
    assert_eq!(task.review(&tables), NONE);
}

#[test]
fn delivered_table_is_a_twin_before_its_definition_is_stored() {
    let mut task = running(excluding("customers"));
    task.columns = [1, 2, 3].map(|oid| (oid, CUSTOMERS)).into();
    task.join(2, "suppliers");
    let tables: [(u32, &str, &[u32]); 3] =
        [(1, "customers", &[]), (2, "suppliers", &[]), (3, "partners", &[])];
    assert_eq!(task.review(&tables), NONE);
}

#[test]
fn rebuilt_table_is_no_copy_of_another_table_with_its_columns() {
    let other_filter = ObjectRule { filter: "id > 9".into(), ..entry("suppliers") };
    for own_rules in [vec![other_filter], Vec::new()] {
        let expected = Vec::from_iter(own_rules.first().map(|_| "suppliers_new"));
        let mut task = running([own_rules, filtering("customers")].concat());
        task.columns.extend([(2, CUSTOMERS), (3, "id name email city created_at tier")]);
        task.join(1, "customers");
        task.join(2, "suppliers");
        define(&mut task, 2, "suppliers", CUSTOMERS);

        let tables: [(u32, &str, &[u32]); 3] =
            [(1, "customers", &[]), (2, "suppliers", &[]), (3, "suppliers_new", &[])];
        assert_eq!(task.review(&tables), expected);
        assert_eq!(task.review(&[(1, "customers", &[]), (3, "suppliers", &[])]), NONE);
    }
}

#[test]
fn namesake_in_another_schema_does_not_release_a_copy() {
    let mut task = running(vec![ObjectRule { exclude: vec![glob("customers")], ..entry("*.*") }]);
    task.columns.extend([(2, "id name city"), (3, CUSTOMERS)]);
    task.join(2, "api.customers");
    define(&mut task, 2, "api.customers", "id name city");
    let tables: [(u32, &str, &[u32]); 3] =
        [(1, "customers", &[]), (2, "api.customers", &[]), (3, "backup.customers", &[])];
    assert_eq!(task.review(&tables), ["customers"]);
}

#[test]
fn partitions_of_a_copy_wait() {
    let mut task = Task { selects_leaves: true, ..running(filtering("customers")) };
    let tables: [(u32, &str, &[u32]); 3] =
        [(1, "customers", &[]), (2, "customers_new", &[]), (3, "first_half", &[2])];
    task.columns.insert(2, CUSTOMERS);
    assert_eq!(task.review(&tables), ["first_half"]);
}

/// Returns a task that has seen the empty schema `hr`, and a name for that schema.
fn with_renamed_schema(rules: Vec<ObjectRule>, new_name: &str) -> Task {
    let mut task = Task::new(rules);
    task.schemas = [("hr".into(), 7)].into();
    task.review(&[]);
    task.schemas = [(new_name.into(), 7)].into();
    task
}

fn excluding_hr() -> Vec<ObjectRule> {
    vec![ObjectRule { exclude: vec![glob("hr.*")], ..entry("*.*") }]
}

#[test]
fn restriction_follows_a_schema() {
    let filtering = ObjectRule { filter: "id > 1".into(), ..entry("hr.*") };
    for rules in [excluding_hr(), vec![filtering, entry("*.*")]] {
        let mut task = with_renamed_schema(rules, "people");
        assert_eq!(task.review(&[(1, "people.salaries", &[])]), ["salaries"]);

        task.schemas = [("staff".into(), 7), ("people".into(), 8)].into();
        let tables: [(u32, &str, &[u32]); 2] = [(2, "staff.bonus", &[]), (3, "people.open", &[])];
        assert_eq!(task.review(&tables), ["bonus"]);

        task.rules = vec![entry("*.*")];
        assert_eq!(task.review(&tables), NONE);
        assert!(task.state.restricted_schemas.is_empty());
    }
}

#[test]
fn schema_that_replaces_a_delivered_one_loses_its_restriction() {
    let mut task = with_renamed_schema(excluding_hr(), "reports");
    task.deliver(1, "reports.daily");
    assert_eq!(task.review(&[(2, "reports.daily", &[]), (3, "reports.extra", &[])]), ["extra"]);
    assert_eq!(task.review(&[(3, "reports.extra", &[]), (4, "reports.later", &[])]), ["extra"]);
}

#[test]
fn dropped_schema_is_forgotten() {
    let mut task = with_renamed_schema(excluding_hr(), "people");
    assert_eq!(task.state.restricted_schemas.len(), 1);
    task.schemas.clear();
    task.review(&[]);
    assert!(task.state.restricted_schemas.is_empty());
}
