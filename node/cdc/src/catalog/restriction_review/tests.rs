//! Follows restricted tables through renames, moves and detaches.

mod inherited;

use serde_json::json;
use tidewire_shared::documents::spec::{NamePattern, TablePattern};
use tidewire_shared::positions::table_catalog::TableInTopic;

use super::*;
use crate::tables::table_state::TableStates;

fn name(table: &str) -> TableName {
    let (schema, table) = table.split_once('.').unwrap_or(("public", table));
    TableName { schema: schema.into(), table: table.into() }
}

fn glob(table: &str) -> TablePattern {
    let TableName { schema, table } = name(table);
    TablePattern {
        schema: NamePattern::name_or_glob(&schema),
        table: NamePattern::name_or_glob(&table),
    }
}

fn entry(pattern: &str) -> ObjectRule {
    ObjectRule { patterns: vec![glob(pattern)], ..ObjectRule::default() }
}

fn excluding(pattern: &str) -> Vec<ObjectRule> {
    vec![ObjectRule { exclude: vec![glob(pattern)], ..entry("*") }]
}

fn filtering(pattern: &str) -> Vec<ObjectRule> {
    vec![ObjectRule { filter: "id > 1".into(), ..entry(pattern) }, entry("*")]
}

fn masking(pattern: &str, mask: serde_json::Value) -> ObjectRule {
    ObjectRule { masks: vec![serde_json::from_value(mask).unwrap()], ..entry(pattern) }
}

struct Task {
    rules: Vec<ObjectRule>,
    state: TableStates,
    selects_leaves: bool,
    unseen_names: HashMap<TableOid, UnseenName>,
    schemas: HashMap<String, u32>,
    /// The columns of the tables that have others than `id` and `email`.
    columns: HashMap<u32, &'static str>,
    exposed: Vec<String>,
}

impl Task {
    fn new(rules: Vec<ObjectRule>) -> Self {
        Self {
            rules,
            state: TableStates::default(),
            selects_leaves: false,
            unseen_names: HashMap::new(),
            schemas: [("public".into(), 1)].into(),
            columns: HashMap::new(),
            exposed: Vec::new(),
        }
    }

    /// Reviews tables, each given by OID, name and ancestors. Returns the names of those that are
    /// held back.
    fn review(&mut self, tables: &[(u32, &str, &[u32])]) -> Vec<String> {
        let listed: Vec<_> = tables
            .iter()
            .map(|(oid, table, ancestors)| ListedTable {
                name: name(table),
                oid: TableOid(*oid),
                ancestors: ancestors.iter().copied().map(TableOid).collect(),
                is_partitioned: tables.iter().any(|other| other.2.contains(oid)),
            })
            .collect();
        let excluded =
            crate::tables::objects::ExcludedPartitions::find(&self.rules, &listed).unwrap();
        let mut candidates = listed.clone();
        candidates.retain(|table| !excluded.contains(&table.name));
        candidates.retain(|table| !(self.selects_leaves && table.is_partitioned));

        let review =
            RestrictionReview::new(&self.rules, &self.state, &listed, &candidates, &self.schemas)
                .unwrap()
                .with_unseen_names(self.unseen_names.clone());
        let columns = review.tables_to_describe().into_iter().map(|oid| {
            let names = self.columns.get(&oid.0).unwrap_or(&"id email");
            (oid, names.split(' ').map(str::to_owned).collect())
        });
        let reviewed = review.finish(&columns.collect());
        self.exposed =
            reviewed.exposed_partitions.iter().map(|(_, fault)| fault.to_string()).collect();
        self.state.change_restrictions(&reviewed.changes);
        self.state.forget_restrictions(&reviewed.dropped);
        self.state.forget_schemas(&reviewed.dropped_schemas);
        listed
            .into_iter()
            .filter(|table| reviewed.holds_back(table))
            .map(|table| table.name.table)
            .collect()
    }

    fn join(&mut self, oid: u32, table: &str) {
        self.deliver(oid, table);
        let mut stored = TablePositions::clone(&self.state);
        std::sync::Arc::make_mut(&mut stored.known).insert(TableOid(oid), 0);
        self.state = TableStates::new(stored);
    }

    fn deliver(&mut self, oid: u32, table: &str) {
        self.state.describe(TableOid(oid), |entry| {
            entry.has_records = true;
            entry.published_as = Some(TableInTopic::new(name(table).to_string(), table.into()));
        });
    }
}

const NONE: [&str; 0] = [];

#[test]
fn excluded_table_waits_under_every_later_name() {
    let mut task = Task::new(excluding("secrets"));
    assert_eq!(task.review(&[(1, "secrets", &[])]), NONE);
    assert_eq!(task.review(&[(1, "old", &[]), (2, "secrets", &[])]), ["old"]);
    assert_eq!(task.review(&[(1, "older", &[]), (3, "old", &[])]), ["older"]);
}

#[test]
fn each_edit_of_the_remedy_ends_the_wait() {
    let named = ObjectRule { tables: vec![name("old")], ..ObjectRule::default() };
    for edited in [excluding("old"), vec![entry("*")], [excluding("secrets"), vec![named]].concat()]
    {
        let mut task = Task::new(excluding("secrets"));
        task.review(&[(1, "secrets", &[])]);
        assert_eq!(task.review(&[(1, "old", &[])]), ["old"]);
        task.rules = edited;
        assert_eq!(task.review(&[(1, "old", &[])]), NONE);
    }
}

#[test]
fn edit_of_the_condition_does_not_end_the_wait() {
    let mut task = Task::new(filtering("events"));
    task.review(&[(1, "events", &[])]);
    task.rules[0].filter = "id > 2".into();
    assert_eq!(task.review(&[(1, "archive", &[])]), ["archive"]);

    task.rules[0].patterns.push(glob("archive"));
    assert_eq!(task.review(&[(1, "archive", &[])]), NONE);
}

#[test]
fn detached_partitions_keep_the_restriction_of_their_root() {
    for rules in [excluding("events"), filtering("events")] {
        let mut task = Task::new(rules);
        assert_eq!(
            task.review(&[(1, "events", &[]), (2, "year", &[1]), (3, "month", &[2, 1])]),
            NONE
        );
        // The root is gone too, and the detached table has a new partition.
        let detached: [(u32, &str, &[u32]); 3] =
            [(2, "year", &[]), (3, "month", &[2]), (4, "new", &[2])];
        assert_eq!(task.review(&detached), ["year", "month", "new"]);
        assert_eq!(task.review(&[(4, "new", &[])]), ["new"]);
        assert_eq!(task.state.restricted.len(), 1);
    }
}

#[test]
fn filter_outlasts_a_name_that_is_excluded() {
    let mut rules = filtering("events");
    rules[1].exclude.push(glob("tmp"));
    let mut task = Task::new(rules);
    task.deliver(2, "orders");
    task.review(&[(1, "events", &[])]);
    task.review(&[(1, "tmp", &[])]);
    assert_eq!(task.review(&[(1, "orders", &[])]), ["orders"]);
}

#[test]
fn table_that_replaces_a_delivered_one_is_delivered() {
    let mut task = Task::new(excluding("*__dbt_*"));
    task.deliver(1, "orders");
    task.review(&[(1, "orders", &[]), (2, "orders__dbt_tmp", &[])]);
    assert_eq!(task.review(&[(1, "orders__dbt_backup", &[]), (2, "orders", &[])]), NONE);

    // The exclusion has ended for good.
    assert_eq!(task.review(&[(2, "sales", &[])]), NONE);
    assert!(task.state.restricted.is_empty());
}

#[test]
fn table_returns_to_the_name_of_its_records() {
    let mut task = Task::new(excluding("tmp"));
    task.deliver(1, "orders");
    task.review(&[(1, "tmp", &[])]);
    assert_eq!(task.review(&[(1, "orders", &[])]), NONE);
}

#[test]
fn renamed_table_waits_only_if_its_mask_is_weaker() {
    let replace = json!({"columns": ["email"], "replace": "*"});
    let truncate = |length: u32| json!({"columns": ["email"], "truncate": length});
    let unused = json!({"columns": ["phone"], "replace": "*"});
    for (before, after, waits) in [
        (replace.clone(), truncate(3), true),
        (truncate(3), truncate(4), true),
        (truncate(3), unused.clone(), true),
        (truncate(3), truncate(3), false),
        (truncate(3), replace, false),
        (unused, truncate(3), false),
    ] {
        let mut task =
            Task::new(vec![masking("users", before.clone()), masking("*", after.clone())]);
        task.review(&[(1, "users", &[])]);
        assert_eq!(!task.review(&[(1, "members", &[])]).is_empty(), waits, "{before} to {after}");
    }
}

#[test]
fn unchanged_listing_stores_nothing() {
    let mut task = Task::new(filtering("events"));
    let tables: [(u32, &str, &[u32]); 3] =
        [(1, "events", &[]), (2, "part", &[1]), (3, "free", &[])];
    task.review(&tables);
    let stored = std::sync::Arc::clone(task.state.stored());
    task.review(&tables);
    assert!(std::sync::Arc::ptr_eq(&stored, task.state.stored()));
    assert_eq!(Vec::from_iter(stored.restricted.keys().map(|oid| oid.0)), [1, 2]);
}

#[test]
fn partition_that_was_delivered_before_it_was_attached_keeps_the_restriction() {
    for rules in [excluding("events"), filtering("events")] {
        let mut task = Task::new(rules);
        task.deliver(2, "part");
        task.review(&[(1, "events", &[]), (2, "part", &[1]), (3, "other", &[1])]);
        assert_eq!(
            task.review(&[(1, "events", &[]), (2, "part", &[]), (3, "other", &[1])]),
            ["part"]
        );
        assert!(task.state.restricted[&TableOid(2)].is_waiting);
    }
}

#[test]
fn selected_leaf_waits_unless_it_has_the_filter_of_its_root() {
    let mut task = Task { selects_leaves: true, ..Task::new(filtering("events")) };
    let tables: [(u32, &str, &[u32]); 2] = [(1, "events", &[]), (2, "part", &[1])];
    assert_eq!(task.review(&tables), ["part"]);
    task.rules[0].patterns.push(glob("part"));
    assert_eq!(task.review(&tables), NONE);
}

#[test]
fn delivered_leaf_without_the_filter_of_its_root_continues_and_is_reported() {
    let mut task = Task { selects_leaves: true, ..Task::new(filtering("events")) };
    task.join(2, "part");
    let tables: [(u32, &str, &[u32]); 2] = [(1, "events", &[]), (2, "part", &[1])];
    assert_eq!(task.review(&tables), NONE);
    assert_eq!(
        task.exposed,
        ["table public.part: is delivered although it is a partition of public.events, and the \
          `where` of public.events does not apply to it"]
    );

    task.rules[0].patterns.push(glob("part"));
    task.review(&tables);
    assert_eq!(task.exposed, NONE);
}

#[test]
fn original_name_restricts_a_table_until_it_has_joined() {
    for rules in [excluding("secrets"), filtering("secrets")] {
        let mut task = Task::new(rules);
        task.unseen_names =
            [1, 2].map(|oid| (TableOid(oid), UnseenName::Known(name("secrets")))).into();
        task.join(2, "joined");
        assert_eq!(task.review(&[(1, "vault", &[]), (2, "joined", &[])]), ["vault"]);

        // The name is stored, so it outlasts the primary key that showed it.
        task.unseen_names.clear();
        assert_eq!(task.review(&[(1, "vault", &[])]), ["vault"]);
    }
}

#[test]
fn table_with_an_unknown_former_name_waits_if_that_can_have_been_restricted() {
    for rules in [excluding("secrets"), excluding("secret*"), filtering("secrets")] {
        let mut task = Task::new(rules);
        task.unseen_names = [(TableOid(1), UnseenName::Unknown)].into();
        assert_eq!(task.review(&[(1, "vault", &[]), (2, "orders", &[])]), ["vault"]);

        // A new owner erases the traces of the rename.
        task.unseen_names.clear();
        assert_eq!(task.review(&[(1, "vault", &[])]), ["vault"]);
        task.rules[0].tables.push(name("vault"));
        assert_eq!(task.review(&[(1, "vault", &[])]), NONE);
    }
}

#[test]
fn selected_leaf_waits_if_its_root_has_had_an_unknown_name() {
    let mut task = Task { selects_leaves: true, ..Task::new(filtering("events")) };
    task.unseen_names = [(TableOid(1), UnseenName::Unknown)].into();
    assert_eq!(task.review(&[(1, "renamed", &[]), (2, "part", &[1])]), ["part"]);
}

#[test]
fn unknown_former_name_is_not_one_that_another_table_has_kept() {
    let mut task = Task::new(excluding("secrets"));
    task.review(&[(1, "secrets", &[])]);
    task.unseen_names = [(TableOid(2), UnseenName::Unknown)].into();
    assert_eq!(task.review(&[(1, "secrets", &[]), (2, "orders", &[])]), NONE);
}

#[test]
fn no_single_name_rules_out_a_pattern() {
    let listing = |table| ObjectRule { tables: vec![name(table)], ..ObjectRule::default() };
    for restricting in [excluding("comp*"), filtering("comp*")] {
        for rules in [restricting.clone(), [restricting, vec![listing("company")]].concat()] {
            let mut task = Task::new(rules);
            task.review(&[(1, "company", &[])]);
            task.unseen_names = [(TableOid(2), UnseenName::Unknown)].into();
            assert_eq!(task.review(&[(1, "company", &[]), (2, "vault", &[])]), ["vault"]);
        }
    }
}

#[test]
fn table_with_an_unknown_former_name_waits_if_an_expression_can_have_hidden_its_column() {
    for (expression, waits) in [
        (r"public\.(staff|users)\.email", true),
        (".*secret.*", true),
        (r"public\.users\.phone", false),
        (r".*\.email", false),
    ] {
        let mask = json!({"matching": [expression], "replace": "*"});
        let mut task = Task::new(vec![masking("*", mask)]);
        task.unseen_names = [(TableOid(2), UnseenName::Unknown)].into();
        assert_eq!(!task.review(&[(2, "members", &[])]).is_empty(), waits, "{expression}");

        task.deliver(1, "orders");
        task.unseen_names = [(TableOid(3), UnseenName::Unknown)].into();
        assert_eq!(task.review(&[(3, "orders", &[])]), NONE, "it replaces a delivered table");
    }
}
