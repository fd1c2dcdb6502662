//! Tests for existing records and partition counts in target topics.

use ExistingData::{Append, Rewrite, Stop};

use super::*;

cases![
    existing_data_policy_applies_to_non_empty_target,
    rewrite_fails_if_records_cannot_be_deleted,
    existing_data_is_checked_only_for_added_topics,
    changed_target_name_fails,
    unreadable_target_offsets_fail,
    missing_targets_must_be_creatable,
    partitions_are_added_but_never_removed,
    partitions_that_cannot_be_written_or_added_fail
];

/// Puts up to 102 records into the target topic.
fn fill(setup: &mut Setup, existing_data: ExistingData) {
    setup.task.existing_data = existing_data;
    setup.copy().offsets = offsets(&[(0, 100), (7, 9)]);
}

fn existing_data_policy_applies_to_non_empty_target(check: &Check) {
    let item = check.only("topic_data", Fail, |it| fill(it, Stop));
    item.finds("dr.orders holds up to 102").fixed_by("existingData", "append");
    check.only("topic_data", Warn, |it| fill(it, Append));
    check.only("topic_data", Warn, |it| fill(it, Rewrite));
}

fn rewrite_fails_if_records_cannot_be_deleted(check: &Check) {
    let with_policy = |policy, outcome| {
        check.only("topic_data", outcome, |it| {
            fill(it, Rewrite);
            it.original().settings = Ok(settings(&[("cleanup.policy", policy)]));
            it.copy().settings = it.original().settings.clone();
        })
    };
    with_policy("compact", Fail).runs(r"east:9092 --delete --if-exists --topic 'dr\.orders'");
    with_policy("compact,delete", Warn);
    check.item("topic_data", Fail, |it| {
        fill(it, Rewrite);
        it.task.delivery = Delivery::AtLeastOnce;
        it.facts.target.release = Some(KafkaRelease::V0_10);
    });
}

fn existing_data_is_checked_only_for_added_topics(check: &Check) {
    let copied = |it: &mut Setup, topic: Option<&str>| {
        it.started();
        fill(it, Stop);
        it.previous_targets = Ok(topic.map(|name| [(name.to_owned(), None)].into()));
    };
    check.passes(|it| copied(it, None));
    check.passes(|it| copied(it, Some("orders")));
    check.only("topic_data", Fail, |it| copied(it, Some("clicks"))).finds("dr.orders");
    for item in ["topic_data", "topics_match"] {
        check.item(item, Warn, |it| {
            it.started();
            it.previous_targets =
                Err(Fault::new(FaultKind::TargetBusy, "stored positions", "are late"));
        });
    }
}

fn changed_target_name_fails(check: &Check) {
    let copied_to = |it: &mut Setup, target: &str| {
        it.started();
        it.previous_targets = Ok(Some([("orders".to_owned(), Some(target.to_owned()))].into()));
    };
    check.passes(|it| copied_to(it, "dr.orders"));
    let item = check.only("topics_match", Overridable, |it| copied_to(it, "backup"));
    item.finds("backup").runs("--to orders=earliest --yes");
}

fn unreadable_target_offsets_fail(check: &Check) {
    let fault = Fault::new(FaultKind::TargetBusy, "topic dr.orders, partition 0", "no leader");
    check.only("topic_data", Fail, |it| it.copy().offsets[0] = Err(fault)).finds("partition 0");
}

fn missing_targets_must_be_creatable(check: &Check) {
    check.passes(Setup::without_copy);
    check.item("topics_exist", Pass, Setup::without_copy).finds("dr.orders");
    check.only("topics_exist", Fail, |it| {
        it.without_copy();
        let fault = Fault::new(FaultKind::Configuration, "topic dr.orders", "Invalid value never");
        it.facts.creatable[0].1 = Err(fault.remedy("leave the setting out"));
    });
    check.only("topics_exist", Warn, |it| {
        it.without_copy();
        it.facts.listed = Ok(vec![SourceTopic { replicas: 3, ..listed("orders", 2) }]);
    });
}

fn partitions_are_added_but_never_removed(check: &Check) {
    for (ends, outcome) in [(&[(0, 0)][..], Pass), (&[(0, 8)], Warn), (&[(0, 0); 4], Warn)] {
        check.item("topic_partitions", outcome, |it| {
            it.task.existing_data = Append;
            it.copy().offsets = offsets(ends);
        });
    }
}

fn partitions_that_cannot_be_written_or_added_fail(check: &Check) {
    check.only("topic_partitions", Overridable, |it| it.copy().health.leaderless = vec![1]);
    check.only("topic_partitions", Overridable, |it| {
        it.copy().replicas = 3;
        it.copy().settings = Ok(settings(&[("min.insync.replicas", "2")]));
        it.copy().health.least_in_sync = Some(1);
    });
    check.only("topic_partitions", Fail, |it| {
        it.copy().offsets.pop();
        let fault = Fault::new(FaultKind::TargetState, "", "brokers before 1.0 cannot do this");
        it.facts.expandable = vec![("dr.orders".to_owned(), Err(fault.remedy("do it by hand")))];
    });
}
