//! Tests for replication loops and topic collisions.

use tidewire_shared::TopicId;

use super::*;

cases![
    task_selecting_its_own_output_fails,
    self_copy_remedy_does_not_suggest_deletion,
    loop_through_other_tasks_fails,
    loop_through_future_topics_fails,
    search_terminates_on_growing_names,
    topic_ids_distinguish_clusters_with_same_id,
    loop_is_detected_across_broker_aliases,
    shared_target_topic_is_overridable_failure
];

/// A task from Kafka to Kafka.
fn other_task(task: &str, from: &str, to: &str, rule: TopicRule) -> OtherTask {
    OtherTask {
        task: task.to_owned(),
        brokers: vec![format!("{to}:9092")],
        source_brokers: vec![format!("{from}:9092")],
        rules: vec![rule],
        ..OtherTask::default()
    }
}

/// A rule that copies `topics`, or all if there are none, under their own names.
fn mirror(topics: &[&str]) -> TopicRule {
    rule(topics, "{topic}")
}

fn excluding(glob: &str, rule: TopicRule) -> TopicRule {
    TopicRule { exclude: vec![NamePattern::Glob(glob.to_owned())], ..rule }
}

fn tasks(rules: Vec<TopicRule>, other_tasks: Vec<OtherTask>) -> impl FnOnce(&mut Setup) {
    |it| {
        it.task.topics = rules;
        it.other_tasks = other_tasks;
    }
}

/// Makes the source and target advertise the same broker address.
fn within_one_cluster(setup: &mut Setup, rule: TopicRule) {
    setup.facts.target.cluster = setup.facts.source.cluster.clone();
    setup.task.topics = vec![rule];
}

fn set_cluster_id(end: &mut EndpointFacts, id: &str) {
    end.cluster.as_mut().expect("cluster metadata").id = Some(id.to_owned());
}

fn task_selecting_its_own_output_fails(check: &Check) {
    let with = |rule, outcome| check.item("loop", outcome, |it| within_one_cluster(it, rule));
    let all = || rule(&[], "dr.{topic}");
    with(all(), Fail).finds("orders to dr.orders to dr.dr.orders");
    with(mirror(&["orders"]), Fail).finds("orders to orders to orders");
    with(rule(&["orders"], "dr.{topic}"), Pass);
    with(excluding("dr.*", all()), Pass);
    check.item("loop", Pass, |it| it.task.topics = vec![all()]);
}

fn self_copy_remedy_does_not_suggest_deletion(check: &Check) {
    use ExistingData::{Append, Rewrite, Stop};
    for (existing_data, outcome) in [(Stop, Fail), (Append, Warn), (Rewrite, Warn)] {
        let item = check.item("topic_data", outcome, |it| {
            within_one_cluster(it, mirror(&["orders"]));
            it.task.existing_data = existing_data;
            it.facts.target.topics = it.facts.source.topics.clone();
        });
        assert!(item.0.remedy.text().starts_with("fix the `loop` check first"));
    }
}

fn loop_through_other_tasks_fails(check: &Check) {
    let with = |others, outcome| check.item("loop", outcome, tasks(vec![mirror(&[])], others));
    with(vec![other_task("back", "EAST", "west", mirror(&[]))], Fail).finds("(task back)");

    // Bidirectional replication that prefixes topics with their origin.
    let forth = excluding("east.*", rule(&[], "west.{topic}"));
    let back = other_task("back", "east", "west", excluding("west.*", rule(&[], "east.{topic}")));
    check.item("loop", Pass, tasks(vec![forth], vec![back]));

    // A loop through three clusters, then a loop that does not involve this task.
    let on = other_task("on", "east", "north", mirror(&[]));
    let home = other_task("home", "north", "west", mirror(&["orders"]));
    with(vec![home, on.clone()], Fail).finds("(task on) to orders (task home)");
    with(vec![on], Pass);
    with(
        vec![other_task("a", "x", "y", mirror(&[])), other_task("b", "y", "x", mirror(&[]))],
        Pass,
    );
}

fn loop_through_future_topics_fails(check: &Check) {
    let with = |rules, returned, outcome| {
        let back = other_task("back", "east", "west", mirror(&[returned]));
        check.item("loop", outcome, tasks(rules, vec![back]))
    };
    // Bidirectional replication of topics that do not exist yet.
    let clicks = || mirror(&["clicks-*"]);
    with(vec![mirror(&["orders"]), clicks()], "clicks-*", Fail).finds("clicks-any (if created)");
    with(vec![mirror(&["orders"]), excluding("clicks-*", clicks())], "clicks-*", Pass);
    // A topic that the other task would create on this task's source.
    with(vec![mirror(&[])], "payments", Fail).finds("payments (if created)");
}

fn search_terminates_on_growing_names(check: &Check) {
    let there = other_task("there", "east", "east", rule(&[], "x{topic}"));
    check.item("loop", Pass, tasks(vec![mirror(&[])], vec![there]));
}

fn topic_ids_distinguish_clusters_with_same_id(check: &Check) {
    let with_target_ids = |ids: &[Option<TopicId>], outcome| {
        check.item("loop", outcome, |it| {
            it.task.topics = vec![rule(&[], "dr.{topic}")];
            it.without_copy();
            set_cluster_id(&mut it.facts.target, "w");
            it.facts.same_name_topics = ids.iter().map(|id| ("orders".to_owned(), *id)).collect();
        })
    };
    with_target_ids(&[], Overridable).finds("based on cluster IDs");
    with_target_ids(&[None], Pass);
    with_target_ids(&[Some(TopicId(5, 5))], Pass);
    // The very same topic.
    with_target_ids(&[Some(TopicId(1, 1))], Fail);
}

fn loop_is_detected_across_broker_aliases(check: &Check) {
    let back = |it: &mut Setup, source: Option<&str>, target: Option<&str>| {
        let clusters =
            ClusterIds { source: source.map(Into::into), target: target.map(Into::into) };
        let aliased = other_task("back", "10.1.0.1", "10.2.0.1", mirror(&[]));
        it.task.topics = vec![mirror(&[])];
        it.other_tasks = vec![OtherTask { clusters, topics: vec!["orders".into()], ..aliased }];
    };
    check.item("loop", Overridable, |it| back(it, Some("e"), Some("w"))).finds("(task back)");
    check.item("loop", Pass, |it| back(it, Some("e"), Some("n")));
    check.item("loop", Pass, |it| back(it, None, None));

    // Two distinct clusters share an ID, so a task that writes to the source does not collide.
    let twins = |it: &mut Setup| {
        back(it, Some("w"), Some("w"));
        set_cluster_id(&mut it.facts.target, "w");
        it.facts.same_name_topics = vec![("orders".to_owned(), None)];
    };
    check.item("loop", Pass, twins);
    check.item("topic_collision", Pass, twins);
    check.item("topic_collision", Overridable, |it| {
        twins(it);
        set_cluster_id(&mut it.facts.source, "e");
    });
}

fn shared_target_topic_is_overridable_failure(check: &Check) {
    let other = OtherTask {
        task: "billing".to_owned(),
        brokers: vec!["east:9092".to_owned()],
        topics: vec!["dr.*".to_owned()],
        ..OtherTask::default()
    };
    check.only("topic_collision", Overridable, |it| it.other_tasks.push(other)).finds("billing");
}
