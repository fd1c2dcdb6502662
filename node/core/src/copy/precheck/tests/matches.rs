//! Tests for topic selection and target names.

use super::*;

fn with(topics: &[TopicRule], listed: &[SourceTopic]) -> CheckItem {
    let task = KafkaTask { topics: topics.to_vec(), ..task() };
    let mut facts = facts();
    facts.listed = Ok(listed.to_vec());
    for rule in topics {
        for topic in &rule.topics {
            let NamePattern::Exact(name) = topic else { continue };
            let existing = listed.iter().find(|it| it.name == *name);
            let ends = existing.map(|it| vec![(0, 0); it.partitions as usize]);
            let input = ends.map(|ends| topic_facts(name, &ends));
            facts.source.topics.insert(name.clone(), Ok(input));
        }
    }
    named(&items_of(&task, &facts), "topics_match")
}

#[test]
fn missing_topic_is_overridable_failure() {
    let item = with(&[rule(&["orders", "ordres"], "{topic}")], &[listed("orders", 2)]);
    let expected = (
        "topics_match",
        Fail,
        "ordres does not exist at the source",
        "a missing topic is skipped until it is created, then copied from the beginning",
        "correct topics.match, or create the topic",
        true,
    );
    assert_eq!(fields(&item), expected);
    // A name that the brokers reject as invalid.
    let item =
        only(changed(&KafkaTask { topics: rules(&["orders", "or ders"]), ..task() }, |facts| {
            let fault = Fault::new(FaultKind::SourceState, "topic or ders", "InvalidTopic");
            facts.source.topics.insert("or ders".to_owned(), Err(fault));
        }));
    assert_eq!(item.found, "or ders does not exist at the source");
}

fn rules(names: &[&str]) -> Vec<TopicRule> {
    vec![rule(names, "dr.{topic}")]
}

#[test]
fn unmatched_pattern_warns_and_empty_selection_fails() {
    let item = with(&[rule(&["orders", "clicks_*"], "{topic}")], &[listed("orders", 2)]);
    assert_eq!((item.result, item.found.as_str()), (Warn, "no topic matches clicks_*"));
    let item = with(&[rule(&["*"], "{topic}")], &[listed("__consumer_offsets", 50)]);
    let expected = (
        "topics_match",
        Fail,
        "1 topic visible, none selected by *",
        "there is nothing to copy",
        "correct topics.match and topics.exclude; `tidewire connection discover NAME` lists the topics of a connection",
        false,
    );
    assert_eq!(fields(&item), expected);
}

#[test]
fn regex_pattern_gets_glob_hint() {
    let existing = [listed("orders", 2)];
    let item = with(&[rule(&[".*", "orders.*"], "{topic}")], &existing);
    assert_eq!(item.found, "1 topic visible, none selected by .*, orders.*");
    let hint = "patterns are globs: write *, not .*";
    assert!(item.remedy.contains(hint), "{item:?}");
    let item = with(&[rule(&["orders", "clicks.*"], "{topic}")], &existing);
    assert!(item.result == Warn && item.remedy.contains(hint), "{item:?}");
}

#[test]
fn colliding_target_names_fail() {
    let two = [listed("a", 1), listed("b", 1)];
    let item = with(&[rule(&[], "all")], &two);
    assert_eq!((item.result, item.overridable), (Fail, false));
    assert_eq!(item.found, "would copy a and b to all");
    // Kafka refuses the second of these.
    let item = with(&[rule(&[], "{topic}")], &[listed("a.b", 1), listed("a_b", 1), listed("c", 1)]);
    assert_eq!(item.found, "would copy a.b and a_b to a.b and a_b");
    assert_eq!(with(&[rule(&[], "{topic}")], &two).result, Pass);
}

#[test]
fn invalid_target_names_fail() {
    let named = |rename: &str| with(&[rule(&["orders"], rename)], &[listed("orders", 1)]);
    for (rename, expected) in [
        (
            "my {topic}",
            "would copy orders to my orders (not limited to letters, digits, `.`, `_` and `-`)",
        ),
        ("..", "would copy orders to .. (not a valid Kafka topic name)"),
        (
            "__consumer_offsets",
            "would copy orders to __consumer_offsets (an internal topic of Kafka or Tidewire)",
        ),
        (
            "__tidewire_positions",
            "would copy orders to __tidewire_positions (an internal topic of Kafka or Tidewire)",
        ),
    ] {
        let item = named(rename);
        assert_eq!((item.result, item.overridable, item.found.as_str()), (Fail, false, expected));
    }
    assert!(named(&"x".repeat(250)).found.ends_with("(longer than 249 characters)"));
    assert_eq!(named(&"x".repeat(249)).result, Pass);
}
