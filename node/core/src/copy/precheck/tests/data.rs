//! Tests for existing records and partition counts in target topics.

use super::*;

fn with_policy(existing_data: ExistingData, change: impl FnOnce(&mut CopyPrecheck)) -> CheckItem {
    let task = KafkaTask { existing_data, ..task() };
    only(changed(&task, |facts| {
        copy(facts).offsets = topic_facts("", &[(0, 100), (7, 9)]).offsets;
        change(facts);
    }))
}

const HOLDS: &str = "dr.orders holds up to 102 records";

#[test]
fn existing_data_policy_applies_to_non_empty_target() {
    let expected = (
        "topic_data",
        Fail,
        HOLDS,
        "a target topic is not empty, and existingData is stop",
        "set existingData: append to keep the existing records, as when moving back after a cutover, or \
         existingData: rewrite to delete them once; or rename the target topics",
        false,
    );
    assert_eq!(fields(&with_policy(ExistingData::Stop, |_| {})), expected);
    let expected = (
        "topic_data",
        Warn,
        HOLDS,
        "copied records will be appended after the existing records",
        "none is needed when moving back after a cutover; if the existing records are not wanted, set \
         existingData: rewrite before the first start",
        false,
    );
    assert_eq!(fields(&with_policy(ExistingData::Append, |_| {})), expected);
    let expected = (
        "topic_data",
        Warn,
        HOLDS,
        "the first start deletes up to 102 records from 1 topic",
        "if this is not intended, set existingData: append to keep the records",
        false,
    );
    assert_eq!(fields(&with_policy(ExistingData::Rewrite, |_| {})), expected);
}

#[test]
fn rewrite_fails_if_records_cannot_be_deleted() {
    let policy = |value: &'static str| {
        with_policy(ExistingData::Rewrite, |facts| {
            original(facts).settings = Ok(settings(&[("cleanup.policy", value)]));
            copy(facts).settings = Ok(settings(&[("cleanup.policy", value)]));
        })
    };
    let item = policy("compact");
    assert_eq!((item.name.as_str(), item.result, item.overridable), ("topic_data", Fail, false));
    assert!(item.message.contains("only compacted"), "{item:?}");
    assert!(
        item.remedy
            .contains("kafka-topics.sh --bootstrap-server east:9092 --delete --topic dr.orders")
    );
    assert_eq!(policy("compact,delete").result, Warn);
    let task = KafkaTask {
        existing_data: ExistingData::Rewrite,
        delivery: Delivery::AtLeastOnce,
        ..task()
    };
    let all = changed(&task, |facts| {
        copy(facts).offsets = topic_facts("", &[(0, 1), (0, 0)]).offsets;
        facts.target.release = Some(Release::V0_10);
    });
    let item = named(&all, "topic_data");
    assert_eq!(item.result, Fail);
    assert!(item.message.contains("before 0.11 cannot delete records"), "{item:?}");
}

#[test]
fn previously_copied_records_pass() {
    let mut facts = facts_after_run();
    copy(&mut facts).offsets = topic_facts("", &[(0, 100), (7, 9)]).offsets;
    let input = CopyInput {
        task: &task(),
        positions_in: Some((3, 3)),
        previous_targets: None,
        other_tasks: &[],
        facts: &facts,
    };
    assert!(check_copy(&input).iter().all(|item| item.result == Pass));
}

#[test]
fn existing_data_is_checked_for_added_topics() {
    let mut facts = facts_after_run();
    copy(&mut facts).offsets = topic_facts("", &[(0, 100), (7, 9)]).offsets;
    let run_checks = |known: &[&str]| {
        let known = known.iter().map(|name| ((*name).to_owned(), None)).collect();
        let (task, other_tasks, known) = (&task(), &[], Some(&known));
        check_copy(&CopyInput {
            task,
            positions_in: Some((3, 3)),
            previous_targets: known,
            other_tasks,
            facts: &facts,
        })
    };
    assert!(run_checks(&["orders"]).iter().all(|item| item.result == Pass));
    let item = only(run_checks(&["clicks"]));
    assert_eq!((item.name.as_str(), item.result, item.found.as_str()), ("topic_data", Fail, HOLDS));
}

#[test]
fn changed_target_name_fails() {
    let run_checks = |copy: &str| {
        let known = [("orders".to_owned(), Some(copy.to_owned()))].into();
        let (task, other_tasks, known) = (&task(), &[], Some(&known));
        check_copy(&CopyInput {
            task,
            positions_in: Some((3, 3)),
            previous_targets: known,
            other_tasks,
            facts: &facts_after_run(),
        })
    };
    assert!(run_checks("dr.orders").iter().all(|item| item.result == Pass));
    let item = only(run_checks("backup"));
    assert_eq!((item.name.as_str(), item.overridable), ("topics_match", true));
    assert_eq!(item.found, "copied orders to backup so far, now to dr.orders");
    assert!(item.remedy.contains("--to orders=earliest --yes"), "{item:?}");
}

#[test]
fn unreadable_target_offsets_fail() {
    let fault = Fault::new(FaultKind::TargetBusy, "topic dr.orders, partition 0", "no leader");
    let item = only(items(|facts| copy(facts).offsets[0] = Err(fault.remedy("start its broker"))));
    assert_eq!(
        (item.name.as_str(), item.found.as_str()),
        ("topic_data", "topic dr.orders, partition 0")
    );
}

#[test]
fn missing_targets_must_be_creatable() {
    let all = items(without_copy);
    assert!(all.iter().all(|item| item.result == Pass), "{all:#?}");
    assert_eq!(
        named(&all, "topics_exist").found,
        "0 target topics exist, 1 will be created: dr.orders"
    );
    let item = only(items(|facts| {
        without_copy(facts);
        let fault = Fault::new(FaultKind::Configuration, "topic dr.orders", "Invalid value never");
        facts.creatable[0].1 = Err(fault.remedy("leave the setting out"));
    }));
    let expected = (
        "topics_exist",
        Fail,
        "dr.orders: Invalid value never",
        "these target topics cannot be found or created",
        "leave the setting out",
        false,
    );
    assert_eq!(fields(&item), expected);
    let item = only(items(|facts| {
        without_copy(facts);
        facts.listed = Ok(vec![SourceTopic { replicas: 3, ..listed("orders", 2) }]);
    }));
    assert_eq!((item.name.as_str(), item.result), ("topics_exist", Warn));
    assert_eq!(
        item.message,
        "1 topic will be created with fewer replicas than at the source: the target has 1 broker"
    );
}

#[test]
fn partitions_are_added_but_never_removed() {
    let of = |ends: &[(i64, i64)]| {
        let ends = topic_facts("", ends).offsets;
        named(
            &changed(&KafkaTask { existing_data: ExistingData::Append, ..task() }, |facts| {
                copy(facts).offsets = ends;
            }),
            "topic_partitions",
        )
    };
    let item = of(&[(0, 0)]);
    assert_eq!(
        (item.result, item.found.as_str()),
        (Pass, "dr.orders has 1 partition, orders has 2: partitions will be added")
    );
    let item = of(&[(0, 8)]);
    assert_eq!(
        (item.result, item.found.as_str()),
        (Warn, "dr.orders has 1 partition, orders has 2")
    );
    let item = of(&[(0, 0); 4]);
    assert_eq!(
        (item.result, item.found.as_str()),
        (Warn, "dr.orders has 4 partitions, orders has 2")
    );
    assert!(item.message.contains("consumers that locate a key by its hash"), "{item:?}");
}

#[test]
fn partitions_that_cannot_be_written_or_added_fail() {
    let item = only(items(|facts| copy(facts).health.leaderless = vec![1]));
    let found = "dr.orders: no leader for partitions 1";
    assert_eq!((item.found.as_str(), item.overridable), (found, true));
    let item = only(items(|facts| {
        let copy = copy(facts);
        copy.replicas = 3;
        copy.settings = Ok(settings(&[("min.insync.replicas", "2")]));
        copy.health.least_in_sync = Some(1);
    }));
    assert_eq!(item.found, "dr.orders: 1 replicas in sync, min.insync.replicas is 2");
    let item = only(items(|facts| {
        copy(facts).offsets.pop();
        let fault = Fault::new(FaultKind::TargetState, "", "brokers before 1.0 cannot do this");
        facts.expandable = vec![("dr.orders".to_owned(), Err(fault.remedy("do it by hand")))];
    }));
    assert_eq!((item.name.as_str(), item.result), ("topic_partitions", Fail));
    assert_eq!(item.found, "dr.orders: brokers before 1.0 cannot do this");
}
