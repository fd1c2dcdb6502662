//! Tests pausing and cutting over single topics.

use std::sync::Arc;

use tidewire_coordinator_core::{
    CommandKind, CommandOutcome, CommandRejection, RaftCommand, TaskAction, apply,
};
use tidewire_shared::TopicHold::{self, CutOver, CuttingOver, Paused};

use crate::sample;
use crate::simulation::Cluster;
use crate::snapshots::running;

fn hold(
    cluster: &mut Cluster,
    topics: &[&str],
    hold: Option<TopicHold>,
) -> Result<CommandOutcome, CommandRejection> {
    let topics = topics.iter().map(|topic| (*topic).to_owned()).collect();
    let kind = CommandKind::HoldTopics { task: cluster.task(0), topics, hold, notes: Vec::new() };
    apply(&mut cluster.state, &RaftCommand::internal(cluster.now.wall, kind))
}

fn is_followed(cluster: &Cluster) -> bool {
    cluster.observed.follows_topic_holds(cluster.state.task(&cluster.task(0)).expect("the task"))
}

#[test]
fn change_takes_effect_once_every_shard_has_restarted() {
    let mut cluster = running(sample::copy("task-0", 3));
    hold(&mut cluster, &["orders"], Some(Paused)).expect("accepted");
    assert!(!is_followed(&cluster));
    cluster.change_leader();
    cluster.until("the shards have restarted", is_followed);
    assert_eq!(cluster.owners.len(), 6);
    hold(&mut cluster, &["orders"], Some(Paused)).expect("accepted");
    assert!(is_followed(&cluster), "repeating a request restarts nothing");
}

#[test]
fn cutover_completes_only_for_topics_that_stayed_stopped() {
    let spec = sample::copy("task-0", 1);
    let mut cluster = running(Arc::clone(&spec));
    hold(&mut cluster, &["clicks", "orders"], Some(CuttingOver)).expect("accepted");
    hold(&mut cluster, &["orders"], Some(Paused)).expect("accepted");
    let before = cluster.state.clone();
    hold(&mut cluster, &["clicks", "orders"], Some(CutOver)).expect_err("orders was paused");
    assert_eq!(cluster.state, before);
    hold(&mut cluster, &["clicks"], Some(CutOver)).expect("accepted");
    hold(&mut cluster, &["clicks"], Some(Paused)).expect_err("it must be resumed first");

    let (held, paused) = cluster.state.apply_topic_holds(&spec);
    let selects = |topic| {
        held.as_copy().expect("a copy").topics.iter().any(|it| it.selects(topic) == Ok(true))
    };
    assert_eq!(
        (selects("clicks"), selects("orders"), paused),
        (false, true, vec!["orders".to_owned()])
    );
    assert_eq!(cluster.state.cut_over_topics(&spec), ["clicks"]);
    assert!(cluster.state.cut_over_topics(&held).is_empty(), "the document no longer selects it");

    cluster.propose(CommandKind::SetDesired { task: cluster.task(0), action: TaskAction::Delete });
    cluster.until("the task is removed", |it| it.state.tasks().next().is_none());
    assert!(cluster.state.topic_holds(spec.name()).is_empty());
}

#[test]
fn cdc_task_has_no_topics_to_hold() {
    let mut cluster = running(sample::spec("task-0"));
    assert!(hold(&mut cluster, &["orders"], Some(Paused)).is_err());
}
