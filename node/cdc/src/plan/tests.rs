use tidewire_shared::CatalogEntry;
use tidewire_shared::positions::table_catalog::TableDefinition;

use super::*;
use crate::values::facts::UniqueKey;

const KEYED: TableOid = TableOid(1);
const KEYLESS: TableOid = TableOid(2);

fn name(table: &str) -> TableName {
    TableName { schema: "public".into(), table: table.into() }
}

/// The state of a task that has seen the tables `keyed` and `keyless`, and delivers the `known`
/// ones.
fn stored(known: &[TableOid]) -> TablePositions {
    let entry = |table: &str, keys| {
        let definition = TableDefinition { name: name(table).to_string(), ..Default::default() };
        Arc::new(CatalogEntry { definition: Some(definition), keys, ..Default::default() })
    };
    let key = UniqueKey {
        name: "keyed_pkey".into(),
        primary: true,
        replica_identity: false,
        not_null: true,
        created_by: None,
        columns: vec!["id".into()],
    };
    let catalog = [(KEYED, entry("keyed", vec![key])), (KEYLESS, entry("keyless", Vec::new()))];
    TablePositions {
        known: Arc::new(known.iter().map(|oid| (*oid, 0)).collect()),
        catalog: Arc::new(catalog.into()),
        ..Default::default()
    }
}

/// Plans a task that lists both tables, after they were dropped.
fn plan(task: &PostgresTask, stored: &TablePositions) -> TablePlan {
    let tables = vec![name("keyed"), name("keyless")];
    let rule = ObjectRule { tables, topic: "{table}".into(), ..ObjectRule::default() };
    let planner = TablePlanner {
        task,
        rules: &Arc::from([rule]),
        stored: Some(stored),
        topic_names: &TopicNames::default(),
        earlier: &TableSet::default(),
        listing: &TableListing::default(),
        keys: &HashMap::new(),
        published: &HashMap::new(),
        deferred: &[],
    };
    planner.plan().unwrap()
}

fn essential(plan: &TablePlan) -> Vec<&'static str> {
    ["keyed", "keyless"].into_iter().filter(|it| plan.tables.is_essential(&name(it))).collect()
}

#[test]
fn listed_table_that_does_not_exist_waits_and_keeps_its_rule() {
    let plan = plan(&tidewire_samples::postgres_task(), &stored(&[KEYED, KEYLESS]));
    let waiting: Vec<_> = plan.waits.iter().map(|table| table.name.clone()).collect();
    assert_eq!(waiting, [name("keyed"), name("keyless")]);
    assert!(plan.tables.rule(&name("keyed")).is_some());
}

#[test]
fn listed_table_is_essential_if_no_repair_can_restore_it() {
    let mut task = tidewire_samples::postgres_task();
    let stored = stored(&[KEYED, KEYLESS]);
    assert_eq!(essential(&plan(&task, &stored)), ["keyless"]);

    task.delivery = Delivery::AtLeastOnce;
    assert_eq!(essential(&plan(&task, &stored)), ["keyed", "keyless"]);
}

#[test]
fn table_that_loses_its_key_while_it_waits_is_not_essential() {
    let plan = plan(&tidewire_samples::postgres_task(), &stored(&[KEYED]));
    assert_eq!(essential(&plan), [""; 0]);
}
