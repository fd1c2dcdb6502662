//! Tests for topic selection and target names.

use super::*;

cases![
    missing_topic_is_overridable_failure,
    unmatched_pattern_warns_and_empty_selection_fails,
    regex_pattern_gets_glob_hint,
    colliding_target_names_fail,
    invalid_target_names_fail
];

/// Gives the task one rule, and the source the `existing` topics.
fn select(rule: TopicRule, existing: &[&str]) -> impl FnOnce(&mut Setup) {
    move |it| {
        it.facts.listed = Ok(existing.iter().map(|name| listed(name, 1)).collect());
        for topic in &rule.topics {
            let NamePattern::Exact(name) = topic else { continue };
            let facts = existing.contains(&name.as_str()).then(|| topic_facts(name, &[(0, 0)]));
            it.facts.source.topics.insert(name.clone(), Ok(facts));
        }
        it.task.topics = vec![rule];
    }
}

fn missing_topic_is_overridable_failure(check: &Check) {
    let misspelled = select(rule(&["orders", "ordres"], "{topic}"), &["orders"]);
    check.item("topics_match", Overridable, misspelled).finds("ordres");
    let invalid = check.only("topics_match", Overridable, |it| {
        it.task.topics = vec![rule(&["orders", "or ders"], "dr.{topic}")];
        let fault = Fault::new(FaultKind::SourceState, "topic or ders", "InvalidTopic");
        it.facts.source.topics.insert("or ders".to_owned(), Err(fault));
    });
    invalid.finds("or ders");
}

fn unmatched_pattern_warns_and_empty_selection_fails(check: &Check) {
    let idle = select(rule(&["orders", "clicks_*"], "{topic}"), &["orders"]);
    check.item("topics_match", Warn, idle).finds("clicks_*");
    check.item("topics_match", Fail, select(rule(&["*"], "{topic}"), &["__consumer_offsets"]));
}

fn regex_pattern_gets_glob_hint(check: &Check) {
    for (patterns, outcome) in [([".*", "orders.*"], Fail), (["orders", "clicks.*"], Warn)] {
        let item =
            check.item("topics_match", outcome, select(rule(&patterns, "{topic}"), &["orders"]));
        assert!(item.0.remedy.text().contains("patterns are globs"));
    }
}

fn colliding_target_names_fail(check: &Check) {
    let with = |rename, existing: &[&str], outcome| {
        check.item("topics_match", outcome, select(rule(&[], rename), existing))
    };
    with("all", &["a", "b"], Fail).finds("a and b to all");
    // Kafka refuses the second of these.
    with("{topic}", &["a.b", "a_b", "c"], Fail).finds("to a.b and a_b");
    with("{topic}", &["a", "b"], Pass);
}

fn invalid_target_names_fail(check: &Check) {
    let renamed = |name: &str, outcome| {
        check.item("topics_match", outcome, select(rule(&["orders"], name), &["orders"]))
    };
    for name in ["my {topic}", "..", "__consumer_offsets", "__tidewire_positions"] {
        renamed(name, Fail).finds(&name.replace("{topic}", "orders"));
    }
    renamed(&"x".repeat(250), Fail).finds("249");
    renamed(&"x".repeat(249), Pass);
}
