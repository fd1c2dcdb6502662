//! Copies schemas between mock registries.

use serde_json::json;
use tidewire_copy::schemas::SchemaName;
use tidewire_testbed::request_faults::Failure;
use tidewire_testbed::servers::mock_registry::MockRegistry;

use super::*;

struct Pair {
    source: MockRegistry,
    target: MockRegistry,
    registries: Registries,
}

impl Pair {
    /// The source has `orders-value` with the IDs 11 to 13. The second is soft-deleted, and the
    /// third refers to 5.
    fn new() -> Self {
        let [source, target] = [(); 2].map(|()| MockRegistry::start().unwrap());
        source.put("address", 2, 5, json!({"schema": "address"}));
        source.put("orders-value", 1, 11, json!({"schema": "one"}));
        source.put("orders-value", 2, 12, json!({"schema": "two", "schemaType": "PROTOBUF"}));
        source.state().deleted.insert(("orders-value".to_owned(), 2));
        let reference = json!({"name": "a", "subject": "address", "version": 2});
        source.put("orders-value", 3, 13, json!({"schema": "three", "references": [reference]}));
        source.put("orders-eu-value", 1, 20, json!({"schema": "of another topic"}));
        source.put("shop.Refund", 1, 30, json!({"schema": "refund"}));
        let settings = json!({"source": {"url": source.url}, "target": {"url": target.url}});
        let registries = Registries::new(&serde_json::from_value(settings).unwrap()).unwrap();
        Self { source, target, registries }
    }

    /// Examines a topic whose records name the IDs 30 and 99.
    fn examine(&mut self, action: MissingSchemaAction) -> Result<SchemaReport, Fault> {
        let mut sample = SchemaSample::default();
        for id in [30, 99] {
            sample.add([None, Some(&[0, 0, 0, 0, id])], []);
        }
        let topic = SampledTopic { source: "orders".into(), target: "dr.orders".into(), sample };
        self.registries.examine(&[topic], action, &|_| Ok(()))?.remove(0)
    }
}

fn ids<const N: usize>(ids: [u32; N]) -> BTreeSet<SchemaName> {
    ids.map(SchemaName::Id).into()
}

#[test]
fn subjects_references_and_sampled_ids_are_copied_under_their_numbers() {
    let (mut pair, all) = (Pair::new(), ids([5, 11, 12, 13, 30]));
    assert_eq!(pair.examine(MissingSchemaAction::Compare).unwrap().missing, all);
    let planned = pair.examine(MissingSchemaAction::Plan).unwrap();
    assert_eq!((&planned.pending, planned.problem("orders", true)), (&all, None));
    assert_eq!(pair.target.state().writes, 0);

    let report = pair.examine(MissingSchemaAction::Copy).unwrap();
    assert_eq!(report, SchemaReport { used: all, unknown: ids([99]), ..Default::default() });
    let (mut source, target) = (pair.source.state(), pair.target.state());
    source.schemas.remove(&20);
    assert_eq!((&target.schemas, source.writes), (&source.schemas, 0));
    assert_eq!(target.subjects["dr.orders-value"], source.subjects["orders-value"]);
    assert_eq!(target.subjects["address"], source.subjects["address"]);
    assert_eq!(target.deleted.iter().collect::<Vec<_>>(), [&("dr.orders-value".to_owned(), 2)]);
    assert!(target.modes.values().all(|mode| mode == READWRITE));
}

#[test]
fn nothing_on_the_target_is_replaced_or_deleted() {
    let mut pair = Pair::new();
    pair.target.put("other", 1, 11, json!({"schema": "other"}));
    pair.target.put("address", 2, 6, json!({"schema": "another address"}));
    pair.target.put("dr.orders-value", 9, 40, json!({"schema": "old"}));
    pair.target.state().deleted.insert(("dr.orders-value".to_owned(), 9));
    let before = pair.target.state().schemas.clone();
    let report = pair.examine(MissingSchemaAction::Copy).unwrap();
    assert_eq!((report.different, report.missing), (ids([5, 11]), ids([13])));
    let target = pair.target.state();
    assert!(before.iter().all(|(id, schema)| target.schemas[id] == *schema));
    assert_eq!(target.subjects["dr.orders-value"], [(2, 12), (9, 40)].into());
}

#[test]
fn registry_that_ignores_ids_gets_only_one_schema() {
    let mut pair = Pair::new();
    pair.target.state().ignores_ids = true;
    for _ in 0..2 {
        let problem =
            pair.examine(MissingSchemaAction::Copy).unwrap().problem("orders", true).unwrap();
        assert!(problem.message.contains("ignored the ID 11"), "{problem}");
    }
    assert_eq!(pair.target.state().schemas.len(), 1);
    // Another node tries one other subject.
    pair.registries.ignores_ids = None;
    pair.examine(MissingSchemaAction::Copy).unwrap();
    assert_eq!(pair.target.state().subjects["dr.orders-value"].len(), 1);
}

#[test]
fn schema_that_a_subject_has_as_another_version_is_not_imported_again() {
    let mut pair = Pair::new();
    pair.target.put("shop.Refund", 7, 30, json!({"schema": "refund"}));
    assert_eq!(pair.examine(MissingSchemaAction::Copy).unwrap().problem("orders", true), None);
    assert_eq!(pair.target.state().subjects["shop.Refund"], [(7, 30)].into());
}

#[test]
fn next_round_finishes_a_failed_one() {
    let mut pair = Pair::new();
    let injector = pair.target.injector.clone();
    injector
        .failing(&["DELETE"], Failure::LostRequest, || pair.examine(MissingSchemaAction::Copy))
        .unwrap_err();
    pair.examine(MissingSchemaAction::Copy).unwrap();
    assert_eq!(pair.target.state().deleted.len(), 1);
}

#[test]
fn version_whose_import_lost_its_reply_is_still_soft_deleted() {
    let mut pair = Pair::new();
    pair.target.put("dr.orders-value", 1, 11, json!({"schema": "one"}));
    let injector = pair.target.injector.clone();
    injector
        .failing(&["POST"], Failure::LostReply, || pair.examine(MissingSchemaAction::Copy))
        .unwrap_err();
    assert_eq!(pair.target.state().subjects["dr.orders-value"].get(&2), Some(&12));

    pair.examine(MissingSchemaAction::Copy).unwrap();
    assert_eq!(pair.target.state().deleted, [("dr.orders-value".to_owned(), 2)].into());
}

#[test]
fn read_only_subject_keeps_its_mode() {
    let mut pair = Pair::new();
    pair.target.state().modes.insert("shop.Refund".to_owned(), "READONLY".to_owned());
    assert_eq!(pair.examine(MissingSchemaAction::Plan).unwrap().missing, ids([30]));
    assert_eq!(pair.examine(MissingSchemaAction::Copy).unwrap().missing, ids([30]));
    pair.registries.make_writable(&["dr.orders"]).unwrap();
    assert_eq!(pair.target.state().modes["shop.Refund"], "READONLY");
}

#[test]
fn subject_that_an_interrupted_import_has_locked_is_made_writable() {
    let mut pair = Pair::new();
    let injector = pair.target.injector.clone();
    injector
        .failing(&["POST"], Failure::LostReply, || pair.examine(MissingSchemaAction::Copy))
        .unwrap_err();
    pair.target.state().modes.insert("address".to_owned(), IMPORT.to_owned());
    assert_eq!(pair.examine(MissingSchemaAction::Copy).unwrap().problem("orders", true), None);
    pair.registries.make_writable(&["dr.orders"]).unwrap();
    assert!(pair.target.state().modes.values().all(|mode| mode == READWRITE));
}

#[test]
fn subjects_that_are_not_named_after_a_topic_are_shared() {
    let mut pair = Pair::new();
    for (subject, id) in [("clicks-shop.Click", 40), ("my-types.proto", 41), (":.eu:shop.Tax", 42)]
    {
        pair.source.put(subject, 1, id, json!({"schema": subject}));
    }
    let topics = ["clicks".to_owned()].into();
    let report =
        pair.registries.examine_shared(&topics, MissingSchemaAction::Compare, &|_| Ok(())).unwrap();
    assert_eq!(report.missing, ids([5, 30, 41]));
}

#[test]
fn level_is_copied_unless_the_subject_has_its_own_versions_or_refuses() {
    let mut pair = Pair::new();
    pair.examine(MissingSchemaAction::Copy).unwrap();
    pair.source.state().global_level = Some("FULL".to_owned());
    assert_eq!(pair.examine(MissingSchemaAction::Plan).unwrap().levels.len(), 2);
    assert!(pair.target.state().levels.is_empty());

    pair.target.put("shop.Refund", 2, 50, json!({"schema": "of the target"}));
    pair.target.state().modes.insert("address".to_owned(), "READONLY".to_owned());
    // A confirmed version hides its references.
    pair.registries.confirmed.clear();
    assert_eq!(pair.examine(MissingSchemaAction::Copy).unwrap().levels.len(), 2);
    assert_eq!(json!(pair.target.state().levels), json!({"dr.orders-value": "FULL"}));
}

#[test]
fn subjects_of_other_topics_are_compared_but_never_changed() {
    let mut pair = Pair::new();
    let orders = SampledTopic { source: "orders".into(), ..SampledTopic::default() };
    let foreign = pair.registries.foreign_subjects(&BTreeSet::new(), &[orders]).unwrap();
    assert_eq!(foreign.iter().collect::<Vec<_>>(), ["orders-eu-value"]);

    let mut undecodable =
        |examined| pair.registries.first_undecodable(&foreign, &examined, &|_| Ok(())).unwrap();
    assert_eq!(undecodable(ids([])), Some("orders-eu-value"));
    assert_eq!(undecodable(ids([20])), None);
    pair.target.put("orders-eu-value", 1, 20, json!({"schema": "different"}));
    assert_eq!(undecodable(ids([])), Some("orders-eu-value"));
    pair.target.put("orders-eu-value", 1, 20, json!({"schema": "of another topic"}));
    assert_eq!(undecodable(ids([])), None);

    pair.target.state().modes.insert("orders-eu-value".to_owned(), IMPORT.to_owned());
    pair.registries.make_writable(&["orders"]).unwrap();
    assert_eq!(pair.target.state().modes["orders-eu-value"], IMPORT);
}
