//! Which columns are held back, and for how long.

use serde_json::json;
use tidewire_shared::documents::spec::{NamePattern, ObjectRule, TablePattern};
use tidewire_shared::positions::table_catalog::{ColumnDefinition, HiddenColumn, TableInTopic};

use super::*;
use crate::tables::objects::ListedTable;
use crate::tables::table_rules::TaskTables;
use crate::tables::table_state::TableStates;

const USERS: TableOid = TableOid(1);
const OTHER: TableOid = TableOid(2);
const NONE: [&str; 0] = [];

/// A task that masks `users.password`, and delivers all other tables whole.
struct Task {
    rules: Vec<ObjectRule>,
    state: TableStates,
}

fn name(table: &str) -> TableName {
    TableName { schema: "public".into(), table: table.into() }
}

fn entry(pattern: &str) -> ObjectRule {
    let schema = NamePattern::Exact("public".into());
    let patterns = vec![TablePattern { schema, table: NamePattern::name_or_glob(pattern) }];
    ObjectRule { patterns, topic: "{table}".into(), ..ObjectRule::default() }
}

/// Numbers the columns of a list such as `id note:bool`. The default type is `text`, and `-` is a
/// dropped column.
fn parse(columns: &str) -> Vec<TypedColumn<'_>> {
    let numbered = (1..).zip(columns.split(' ')).filter(|(_, column)| *column != "-");
    let columns = numbered.map(|(number, column)| {
        let (name, type_oid) = match column.split_once(':') {
            Some((name, "bool")) => (name, 16),
            Some((name, "bytea")) => (name, 17),
            Some((name, "int")) => (name, 23),
            Some((name, _)) => (name, 1184),
            None => (column, 25),
        };
        TypedColumn { name, number: Some(number), logical_type: LogicalType::of(type_oid, 'b', "") }
    });
    columns.collect()
}

impl Task {
    fn new() -> Self {
        let mask = json!({"columns": ["password"], "replace": "*"});
        let masks = vec![serde_json::from_value(mask).unwrap()];
        let rules = vec![ObjectRule { masks, ..entry("users") }, entry("*")];
        Self { rules, state: TableStates::default() }
    }

    /// Returns a task that has observed `users`.
    fn running() -> Self {
        let mut task = Self::new();
        task.observe(USERS, "users", "id password password_hint");
        task
    }

    fn rule(&self, table: &str) -> TableRule {
        let table = name(table);
        let listed = ListedTable {
            oid: OTHER,
            name: table.clone(),
            ancestors: vec![],
            is_partitioned: false,
        };
        TaskTables::resolve(&self.rules, "db", &[listed]).unwrap().rule(&table).unwrap().clone()
    }

    fn review(&self, oid: TableOid, table: &str, columns: &str) -> Vec<HeldColumn> {
        let rule = &self.rule(table);
        ColumnReview { stored: &self.state, oid, rule, columns: &parse(columns) }.held_columns()
    }

    fn held(&self, oid: TableOid, table: &str, columns: &str) -> Vec<String> {
        self.review(oid, table, columns).into_iter().map(|column| column.name).collect()
    }

    /// Stores what an observation of the table would.
    fn observe(&mut self, oid: TableOid, table: &str, columns: &str) {
        let held = self.review(oid, table, columns);
        let rule = self.rule(table);
        let rule = rule.holding(&held);
        let table = name(table).to_string();
        let columns = parse(columns);
        let defined = columns.iter().map(|column| ColumnDefinition {
            number: column.number.unwrap(),
            name: column.name.into(),
            type_oid: 25,
            is_delivered: rule.includes_column(column.name).unwrap(),
            treatment: Some(rule.hides(column.name).into()),
            ..ColumnDefinition::default()
        });
        let hidden = columns.iter().filter(|column| rule.hides(column.name));
        let hidden = hidden.map(|column| HiddenColumn {
            number: column.number.unwrap(),
            table: table.clone(),
            name: column.name.into(),
            was_truncatable: true,
        });
        self.state.describe(oid, |entry| {
            entry.hidden = hidden.collect();
            entry.published_as = Some(TableInTopic::new(table.clone(), "topic".into()));
            entry.definition = Some(TableDefinition {
                name: table.clone(),
                columns: defined.collect(),
                ..TableDefinition::default()
            });
        });
        self.state.hold_columns(oid, held);
    }
}

#[test]
fn column_that_cannot_hold_the_values_is_a_copy_only_by_its_name() {
    for (column, is_held) in [
        ("password_changed_at:timestamp", false),
        ("password_attempts:int", false),
        ("has_password:bool", false),
        ("passwords", false),
        ("password_plain", true),
        ("password_bytes:bytea", true),
        ("_pgroll_new_password:int", true),
        ("passwordOld:int", true),
        ("password2:int", true),
    ] {
        let held =
            Task::running().held(USERS, "users", &format!("id password password_hint {column}"));
        assert_eq!(!held.is_empty(), is_held, "{column}");
    }
}

#[test]
fn column_that_the_table_has_always_had_is_held_only_if_its_name_calls_it_a_copy() {
    let held = Task::new().held(USERS, "users", "id password password_hint password_old");
    assert_eq!(held, ["password_old"]);
}

#[test]
fn copy_stays_held_without_its_original_and_under_another_name() {
    let mut task = Task::running();
    task.observe(USERS, "users", "id password password_hint password_new");
    task.observe(USERS, "users", "id - password_hint password_new");
    assert_eq!(task.held(USERS, "users", "id - password_hint secret"), ["password_new", "secret"]);
}

#[test]
fn copy_is_found_if_its_original_is_dropped_at_once() {
    let held = Task::running().held(USERS, "users", "id - password_hint password_new");
    assert_eq!(held, ["password_new"]);
}

#[test]
fn renamed_column_is_held_only_if_a_copy_has_taken_its_place() {
    let task = Task::running();
    assert_eq!(task.held(USERS, "users", "id password_old password_hint"), NONE);
    assert_eq!(
        task.held(USERS, "users", "id password_old password_hint password"),
        ["password_old"]
    );
    assert_eq!(task.held(USERS, "users", "id password password_help"), NONE);
}

#[test]
fn edit_that_names_the_copy_ends_its_hold() {
    let columns = "id password password_hint password_new";
    let edits: [fn(&mut ObjectRule); 4] = [
        |rule| rule.rename.columns = [("password_new".into(), "password_new".into())].into(),
        |rule| rule.columns.include = vec!["id".into(), "password_new".into()],
        |rule| rule.columns.exclude = vec!["password_new".into()],
        |rule| rule.masks[0].columns.push("password_new".into()),
    ];
    for edit in edits {
        let mut task = Task::running();
        task.observe(USERS, "users", columns);
        assert_eq!(task.held(USERS, "users", columns), ["password_new"]);
        edit(&mut task.rules[0]);
        assert_eq!(task.held(USERS, "users", columns), NONE);
    }
}

#[test]
fn copy_is_found_in_a_related_table_unless_the_document_lists_that() {
    let mut task = Task::running();
    let columns = "user_id password password_hint";
    assert_eq!(task.held(OTHER, "users_logins", columns), ["password"]);
    assert_eq!(task.held(OTHER, "servers", columns), NONE);

    task.rules[1].tables.push(name("users_logins"));
    assert_eq!(task.held(OTHER, "users_logins", columns), NONE);
}

#[test]
fn delivered_table_whose_columns_were_not_stored_has_no_new_ones() {
    let mut task = Task::running();
    task.state.describe(OTHER, |entry| entry.has_records = true);
    assert_eq!(task.held(OTHER, "users_logins", "user_id password"), NONE);
}

#[test]
fn rebuilt_table_has_only_its_new_copies_held() {
    let held = Task::running().held(OTHER, "users", "id password_text password_hint");
    assert_eq!(held, ["password_text"]);
}

#[test]
fn rebuilt_table_without_a_hidden_column_has_all_its_new_columns_held() {
    let mut task = Task::running();
    assert_eq!(task.held(OTHER, "users", "id password password_hint secret"), NONE);
    assert_eq!(task.held(OTHER, "users", "id secret password_hint"), ["secret"]);

    let former = former_columns(&task.state.catalog[&USERS]).unwrap();
    task.state =
        TableStates::new(TablePositions { former_columns: vec![former], ..Default::default() });
    assert_eq!(task.held(OTHER, "users", "id secret password_hint"), ["secret"]);

    task.observe(OTHER, "users", "id secret password_hint");
    assert_eq!(task.held(TableOid(3), "users", "id secret"), ["secret"], "a second rebuild");
}
