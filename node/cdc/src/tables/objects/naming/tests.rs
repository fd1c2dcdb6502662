use std::sync::Arc;

use tidewire_samples::position;
use tidewire_shared::TablePositions;
use tidewire_shared::documents::spec::{BadRecord, TablePattern};

use super::*;
use crate::tables::objects::{collisions, resolve};

/// A task that stores what a node would. Tables are written as `SCHEMA/TABLE`.
struct Task {
    spec: PostgresTask,
    position: Option<PgPosition>,
    pinned: BTreeSet<String>,
    /// Whether it behaves like release 0.5.0.
    is_old: bool,
    collisions: usize,
}

fn name(text: &str) -> TableName {
    let (schema, table) = text.split_once('/').unwrap();
    TableName { schema: schema.into(), table: table.into() }
}

impl Task {
    fn new(template: &str) -> Self {
        let any = || NamePattern::Glob("*".into());
        let patterns = vec![TablePattern { schema: any(), table: any() }];
        let objects = vec![ObjectRule { patterns, topic: template.into(), ..Default::default() }];
        let spec = PostgresTask { objects, ..tidewire_samples::postgres_task() };
        Self { spec, position: None, pinned: BTreeSet::new(), is_old: false, collisions: 0 }
    }

    fn names(&self) -> TopicNames {
        TopicNames::resume(&self.spec, self.position.as_ref(), &self.pinned)
    }

    /// Starts with these tables, and returns their topics.
    fn start<const N: usize>(&mut self, tables: [&str; N]) -> [String; N] {
        let listed = tables.map(|text| ListedTable {
            name: name(text),
            oid: TableOid(murmur2(text.as_bytes())),
            ancestors: Vec::new(),
            is_partitioned: false,
        });
        let rules = &self.spec.objects;
        let assign = |names: &mut TopicNames| {
            let mut resolved = resolve(rules, "db", &listed).unwrap();
            if !self.is_old {
                names.assign(rules, "db", &listed, &mut resolved);
            }
            resolved
        };
        let mut names = self.names();
        let resolved = assign(&mut names);
        assert_eq!(assign(&mut names), resolved, "a startup may resolve its tables again");
        assert_eq!(
            assign(&mut TopicNames::reported(resolved.iter().map(|it| &it.topic))),
            resolved
        );
        self.collisions = collisions(rules, "db", &resolved).len();

        let topic = |table: &ListedTable| {
            resolved.iter().find(|it| it.name == table.name).unwrap().topic.clone()
        };
        let known = listed.iter().map(|it| (it.oid, destination(&topic(it), &it.name)));
        let stored = TablePositions {
            known: Arc::new(known.collect()),
            topic_origins: Arc::new(names.origins().clone()),
            ..TablePositions::default()
        };
        self.position = Some(PgPosition { tables: Some(Arc::new(stored)), ..position(100) });
        self.pinned.extend(listed.iter().map(topic));
        listed.each_ref().map(topic)
    }
}

/// Templates, each with two tables whose plain topics Kafka cannot tell apart, in both orders.
fn accidents() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    let cases = [
        ("{schema}.{table}", "s/商品", "s/库存"),
        ("{schema}.{table}", "销售/t", "财务/t"),
        ("{schema}.{table}", "s/a b", "s/a_b"),
        ("{schema}.{table}", "s/a$", "s/a#"),
        ("{schema}.{table}", "a.b/c", "a/b.c"),
        ("{schema}.{table}", "a_b/c", "a/b_c"),
        ("{schema}_{table}", "a_b/c", "a/b_c"),
        ("{table}-{schema}", "c/a-b", "b-c/a"),
        ("{schema}{table}", "ab/c", "a/bc"),
        ("{schema}", "销售/a", "财务/b"),
    ];
    cases.into_iter().flat_map(|(template, a, b)| [(template, a, b), (template, b, a)])
}

#[test]
fn joining_table_gets_a_distinct_topic_and_both_keep_theirs() {
    for (template, first, second) in accidents() {
        for is_old in [false, true] {
            let mut task = Task { is_old, ..Task::new(template) };
            let [plain] = task.start([first]);
            assert_eq!(plain, task.spec.objects[0].topic_of("db", &name(first)).unwrap());

            task.is_old = false;
            let [kept, other] = task.start([first, second]);
            assert_eq!((&kept, task.collisions), (&plain, 0), "{first}");
            assert_ne!(metric_name(&other), metric_name(&plain), "{second}");

            task.start([]);
            assert_eq!(task.start([second])[0], other);
            assert_eq!(task.start([first, second]), [plain, other]);
        }
    }
}

#[test]
fn topic_of_a_dropped_table_goes_to_no_other_name() {
    for (template, first, second) in accidents() {
        let mut task = Task::new(template);
        let [plain] = task.start([first]);
        task.start([]);

        let streamed = task.names().topic_of(&task.spec.objects[0], "db", &name(second)).unwrap();
        assert_ne!(metric_name(&streamed), metric_name(&plain), "{second}");
        assert_eq!(task.start([second]), [streamed]);
    }
}

#[test]
fn tables_of_a_new_task_get_distinct_topics() {
    for (template, first, second) in accidents() {
        let [one, other] = Task::new(template).start([first, second]);
        assert_ne!(metric_name(&one), metric_name(&other), "{first}");
    }

    let [goods, stock, _, exact] =
        Task::new("{schema}.{table}").start(["public/商品", "public/库存", "s/a b", "s/a_b"]);
    assert_eq!([stock, exact], ["public.__-cb423305cca9", "s.a_b"]);
    assert_ne!(goods, "public.__");
    assert!(may_write_to(&["public.__".to_owned()], &goods));
}

#[test]
fn tables_that_an_earlier_release_or_debezium_delivered_stay_together() {
    let released = Task { is_old: true, ..Task::new("{table}") };
    let mut imported = Task::new("{table}");
    imported.spec.format.debezium.debezium_version = Some("3.7".parse().unwrap());
    for mut task in [released, imported] {
        task.start(["s/商品", "s/库存"]);
        task.is_old = false;
        let [goods, stock, orders] = task.start(["s/商品", "s/库存", "s/订单"]);
        assert_eq!([goods, stock], ["__", "__"]);
        assert_ne!(orders, "__");
        assert_eq!(task.collisions, 1);
    }
}

#[test]
fn tables_share_a_topic_if_the_document_asks_for_it() {
    for (template, second) in [("all", "b/库存"), ("{table}", "b/商品"), ("{schema}", "销售/库存")]
    {
        let mut task = Task::new(template);
        let [topic] = task.start(["销售/商品"]);
        assert_eq!(task.start(["销售/商品", second]), [topic.clone(), topic]);
        assert_eq!(task.collisions, 0);
    }
}

#[test]
fn rewrite_merges_only_the_tables_that_it_would_merge_under_their_own_names() {
    for from in [r"(.*)_\d+", r"([a-z_]+)_\d+"] {
        let mut task = Task::new("{table}");
        let rewrite = serde_json::json!([{"from": from, "to": "{1}"}]);
        task.spec.objects[0].topic_rewrites = serde_json::from_value(rewrite).unwrap();
        task.start(["s/商品_1"]);

        let [goods, more_goods, stock, more_stock] =
            task.start(["s/商品_1", "s/商品_2", "s/库存_1", "s/库存_2"]);
        assert_eq!([goods, more_goods], ["__", "__"]);
        assert_ne!(stock, "__");
        assert_eq!((stock, task.collisions), (more_stock, 0));
    }
}

#[test]
fn joining_table_avoids_the_topics_that_the_document_names() {
    let mut task = Task::new("{table}");
    task.spec.on_bad_record = BadRecord::DeadLetter("dead".into());
    let named =
        ObjectRule { tables: vec![name("s/t")], topic: "orders".into(), ..Default::default() };
    task.spec.objects.push(named);
    task.start(["s/t"]);

    let [named, orders, dead] = task.start(["s/t", "s/orders", "s/dead"]);
    assert_eq!(named, "orders");
    assert!(orders.starts_with("orders-") && dead.starts_with("dead-"), "{orders} {dead}");
}

#[test]
fn table_does_not_yield_to_its_own_earlier_topic() {
    let mut task = Task::new("{schema}.{table}");
    task.start(["s/t"]);
    task.spec.objects[0].topic = "{schema}_{table}".into();
    assert_eq!(task.start(["s/t"]), ["s_t"]);
}

#[test]
fn escaped_names_stay_distinct_and_within_the_limit() {
    let mut task = Task::new(ObjectRule::DEFAULT_TOPIC);
    task.spec.objects[0].escape_names = true;
    let topic = task.spec.objects[0].topic_of("店", &name("é/商品 2")).unwrap();
    assert_eq!(topic, "_u5e97._u00e9._u5546_u54c1_2");

    let [first, second] = [1, 2].map(|number| format!("{0}/{0}{number}", "я".repeat(30)));
    task.start([&first]);
    let topics = task.start([&first, &second]);
    assert_ne!(topics[0], topics[1]);
    assert_eq!(topics.map(|it| topic_name::check(&it)), [Ok(()), Ok(())]);
}
