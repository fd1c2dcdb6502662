//! Tests pausing and cutting over single topics.

use std::sync::Arc;

use tidewire_coordinator_core::state::stored::StateV13;
use tidewire_coordinator_core::{
    CommandKind, CommandOutcome, CommandRejection, RaftCommand, TaskAction, apply,
};
use tidewire_shared::TopicHold::{self, CutOver, CuttingOver, Paused};

use crate::commands::bincode_round_trip;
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

fn request(cluster: &mut Cluster, action: TaskAction) {
    cluster.propose(CommandKind::SetDesired { task: cluster.task(0), action });
}

fn is_cut_over(cluster: &Cluster) -> bool {
    cluster.state.is_cut_over(cluster.state.task(&cluster.task(0)).expect("the task"))
}

/// Proposes that `topic` is the task's only topic, and returns whether the task is then cut over.
fn record_cutover(cluster: &mut Cluster, revision: u64, topic: &str) -> bool {
    let topics = [topic.to_owned()].into();
    cluster.propose(CommandKind::RecordCutover { task: cluster.task(0), revision, topics });
    is_cut_over(cluster)
}

#[test]
fn whole_cutover_survives_a_leader_change_and_ends_with_a_resume() {
    let mut cluster = running(sample::copy("task-0", 1));
    hold(&mut cluster, &["orders"], Some(CuttingOver)).expect("accepted");
    hold(&mut cluster, &["orders"], Some(CutOver)).expect("accepted");
    assert!(!record_cutover(&mut cluster, 1, "orders"), "the task still runs");
    request(&mut cluster, TaskAction::Pause);
    assert!(!record_cutover(&mut cluster, 1, "clicks"), "this topic is not cut over");
    assert!(!record_cutover(&mut cluster, 2, "orders"), "the task has another revision");
    assert!(record_cutover(&mut cluster, 1, "orders"));

    cluster.state = bincode_round_trip(&StateV13::from(cluster.state.clone())).into();
    cluster.change_leader();
    assert!(is_cut_over(&cluster));

    request(&mut cluster, TaskAction::Resume);
    assert!(!is_cut_over(&cluster));
    request(&mut cluster, TaskAction::Pause);
    assert!(!is_cut_over(&cluster), "the task may have found new topics");

    assert!(record_cutover(&mut cluster, 1, "orders"));
    hold(&mut cluster, &["orders"], None).expect("accepted");
    assert!(!is_cut_over(&cluster), "a topic was resumed");
}

#[test]
fn cdc_task_has_no_topics_to_hold() {
    let mut cluster = running(sample::spec("task-0"));
    assert!(hold(&mut cluster, &["orders"], Some(Paused)).is_err());
}
