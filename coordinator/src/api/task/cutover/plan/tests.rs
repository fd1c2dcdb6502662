use TopicHold::{CutOver, CuttingOver, Paused};
use tidewire_proto::copy::v1::GroupReadiness;
use tidewire_proto::cutover::v1::{Finding, GroupOffset};
use tidewire_proto::node::v1::GroupActivity;
use tidewire_shared::{FaultKind, TaskName, WallTime};

use super::*;

/// A running task whose topic `orders` is drained, and read by the translated group `app`.
struct Case {
    task: TaskName,
    request: CutOverTaskRequest,
    facts: CutoverFacts,
    holds: TopicHolds,
    translated: Vec<String>,
    is_running: bool,
    target_brokers: Vec<String>,
}

impl Case {
    fn new(hold: Option<TopicHold>) -> Self {
        let topic = "orders".to_owned();
        let offsets = vec![GroupOffset {
            topic: topic.clone(),
            state: GroupState::Translated.into(),
            ..Default::default()
        }];
        let group = Group { name: "app".into(), offsets, ..Default::default() };
        let partition = Partition {
            topic: topic.clone(),
            copied_offset: Some(9),
            end_offset: Some(9),
            ..Default::default()
        };
        Self {
            task: "move".parse().unwrap(),
            request: CutOverTaskRequest::default(),
            facts: CutoverFacts {
                partitions: vec![partition],
                groups: vec![group],
                ..Default::default()
            },
            holds: hold.map(|hold| (topic.clone(), hold)).into_iter().collect(),
            translated: (hold == Some(CuttingOver)).then_some(topic).into_iter().collect(),
            is_running: true,
            target_brokers: vec!["k1:9092".into(), "k2:9092".into()],
        }
    }

    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    fn situation(&self) -> CutoverSituation<'_> {
        let Self { task, request, facts, holds, translated, is_running, target_brokers } = self;
        CutoverSituation {
            request,
            facts,
            holds,
            remedies: CutoverRemedies { task, holds, is_paused: !is_running, is_whole: false },
            translated,
            problems: &[],
            is_running: *is_running,
            target_brokers,
        }
    }

    /// Returns the stage, and the topic's new hold if it changes.
    fn step(&self) -> (Stage, Option<Option<TopicHold>>) {
        let step = self.situation().step();
        (step.stage, step.change.map(|(_, hold)| hold))
    }
}

fn behind(case: &mut Case) {
    case.facts.partitions[0].end_offset = Some(12);
}

fn dead_source(case: &mut Case) {
    case.facts.partitions[0].end_offset = None;
    case.facts.source_fault =
        Some(Fault::new(FaultKind::SourceUnreachable, "brokers", "timed out").into());
}

#[test]
fn drains_then_stops_then_translates() {
    assert_eq!(Case::new(None).with(behind).step(), (Stage::InProgress, None));
    assert_eq!(
        Case::new(None).with(|it| it.facts.groups[0].is_consuming = true).step(),
        (Stage::InProgress, None)
    );
    assert_eq!(Case::new(None).step(), (Stage::InProgress, Some(Some(CuttingOver))));
    let stopped = || Case::new(Some(CuttingOver));
    assert_eq!(stopped().with(|it| it.translated.clear()).step(), (Stage::InProgress, None));
    assert_eq!(
        stopped().with(|it| it.facts.groups[0].offsets[0].set_state(GroupState::Outdated)).step(),
        (Stage::InProgress, None)
    );
    assert_eq!(stopped().step(), (Stage::Done, Some(Some(CutOver))));
    assert_eq!(Case::new(Some(CutOver)).step(), (Stage::Done, None));
}

#[test]
fn stopped_topic_is_copied_again_if_its_source_grows() {
    let grown = Case::new(Some(CuttingOver)).with(behind);
    assert_eq!(grown.step(), (Stage::InProgress, Some(None)));
    assert_eq!(
        grown.with(|it| it.facts.partitions[0].has_producer = true).step(),
        (Stage::Blocked, Some(None))
    );
}

#[test]
fn group_that_consumes_from_both_clusters_gets_a_complete_command() {
    let case = Case::new(None).with(|it| {
        it.facts.partitions[0].target_topic = "west.orders".into();
        it.facts.groups[0].offsets[0].set_state(GroupState::Moved);
        it.facts.groups[0].is_consuming = true;
    });
    assert_eq!(
        case.situation().step().obstacles[0].remedy.steps()[0].choices[0].commands,
        ["kafka-consumer-groups.sh --bootstrap-server k1:9092,k2:9092 --delete-offsets \
          --group app --topic west.orders"]
    );
}

#[test]
fn backlog_that_nothing_would_copy_is_an_obstacle() {
    assert_eq!(Case::new(Some(Paused)).with(behind).step(), (Stage::Blocked, None));
    assert_eq!(
        Case::new(None).with(behind).with(|it| it.is_running = false).step(),
        (Stage::Blocked, None)
    );
}

#[test]
fn finding_blocks_every_kind_of_run_until_it_is_accepted_by_name() {
    let step = |hold, dry_run, accept: &str| {
        let fault = Some(
            Fault::new(FaultKind::TargetState, "consumer group app", "would miss 4 records").into(),
        );
        let mut case = Case::new(hold);
        (case.request.dry_run, case.request.accept) = (dry_run, vec![accept.to_owned()]);
        case.facts.findings =
            vec![Finding { name: "missed:app".into(), fault, ..Default::default() }];
        prepare_findings(&mut case.facts.findings, &case.request, &"move".parse().unwrap());
        case.step().0
    };
    for (hold, dry_run, accepted) in [
        (None, true, Stage::Ready),
        (Some(CuttingOver), false, Stage::Done),
        (Some(CutOver), false, Stage::Done),
    ] {
        let stages = ["skipped:app", "missed:ap", "missed:app", "missed:*"]
            .map(|it| step(hold, dry_run, it));
        assert_eq!(stages, [Stage::Blocked, Stage::Blocked, accepted, accepted]);
    }
}

#[test]
fn dry_run_changes_nothing() {
    let dry = |case: Case| case.with(|it| it.request.dry_run = true).step();
    assert_eq!(dry(Case::new(None).with(behind)), (Stage::Ready, None));
    let written =
        Case::new(Some(CuttingOver)).with(|it| it.facts.partitions[0].has_producer = true);
    assert_eq!(dry(written), (Stage::Blocked, None));
}

#[test]
fn only_force_passes_a_dead_source_and_it_reports_the_risk() {
    let case = Case::new(Some(CuttingOver)).with(dead_source);
    assert_eq!(case.step(), (Stage::Blocked, None));
    let forced = case.with(|it| it.request.force = true);
    assert_eq!(forced.step(), (Stage::Done, Some(Some(CutOver))));
    assert!(forced.situation().warnings()[0].contains("unreachable"));
    assert_eq!(
        forced.situation().audit_notes(&["orders".to_owned()].into()),
        ["forced", "orders/0 at 9"]
    );
}

#[test]
fn records_written_after_the_cutover_are_reported() {
    let case = Case::new(Some(CutOver)).with(behind);
    assert_eq!(case.step(), (Stage::Blocked, None));
    assert_eq!(
        case.situation().warnings(),
        ["orders/0 has 3 offsets that the task has not copied"]
    );
}

#[test]
fn only_a_complete_cutover_leaves_records_behind() {
    let left = |hold, change: fn(&mut Case)| {
        let case = Case::new(hold).with(change).with(|it| it.request.force = true);
        let left = case.situation().left_behind(case.step().0, WallTime::default());
        (left.lags.get("orders").copied(), left.unknown.len())
    };
    assert_eq!(left(None, behind), (None, 0));
    assert_eq!(left(Some(CuttingOver), |_| ()), (None, 0));
    assert_eq!(left(Some(CuttingOver), behind), (Some(3), 0));
    assert_eq!(left(Some(CutOver), behind), (Some(3), 0));
    assert_eq!(left(Some(CuttingOver), dead_source), (None, 1));
    assert_eq!(left(Some(CutOver), dead_source), (None, 0));
}

#[test]
fn outdated_offset_in_an_earlier_cutover_delays_nothing() {
    let case = Case::new(Some(CuttingOver)).with(|it| {
        let (topic, state) = ("clicks".to_owned(), GroupState::Outdated.into());
        it.holds.insert(topic.clone(), CutOver);
        it.facts.groups[0].offsets.push(GroupOffset { topic, state, ..Default::default() });
    });
    assert_eq!(case.step(), (Stage::Done, Some(Some(CutOver))));
}

#[test]
fn group_that_uses_the_target_is_found_before_the_topics_stop() {
    let with_state =
        |state| Case::new(None).with(|it| it.facts.groups[0].offsets[0].set_state(state));
    let active =
        with_state(GroupState::Outdated).with(|it| it.facts.groups[0].is_active_on_target = true);
    assert_eq!(active.step(), (Stage::Blocked, None));
    let moved = with_state(GroupState::Moved);
    assert!(moved.situation().warnings()[0].contains("keeps the offsets"));
    assert_eq!(
        moved.with(|it| it.facts.groups[0].is_consuming = true).step(),
        (Stage::Blocked, None)
    );
}

/// Like [`Case::new`], with the activity of `app`, which has no members.
fn surveyed(hold: Option<TopicHold>) -> Case {
    Case::new(hold).with(|case| {
        case.facts.groups[0].offsets[0].source_offset = Some(4);
        set_state(case, GroupState::Translated);
        case.facts.activity.push(GroupActivity {
            name: "app".into(),
            topics: vec!["orders".into()],
            source_offset_count: 1,
            is_active_on_source: Some(false),
            is_active_on_target: Some(false),
            ..Default::default()
        });
    })
}

fn set_state(case: &mut Case, state: GroupState) {
    case.facts.groups[0].set_state(state);
    case.facts.groups[0].offsets[0].set_state(state);
}

fn outdated(case: &mut Case) {
    set_state(case, GroupState::Outdated);
}

fn on_target(case: &mut Case) {
    case.facts.groups[0].is_active_on_target = true;
    case.facts.activity[0].is_active_on_target = Some(true);
}

fn on_source(case: &mut Case) {
    case.facts.activity[0].is_active_on_source = Some(true);
}

fn untranslated(case: &mut Case) {
    case.facts.activity[0].source_offset_count = 2;
    case.facts.group_fault = Some(some_fault().into());
}

fn with_finding(name: &str) -> Case {
    let fault = Some(some_fault().into());
    let finding = Finding { name: name.into(), fault, ..Default::default() };
    surveyed(None).with(|case| case.facts.findings.push(finding))
}

fn some_fault() -> Fault {
    Fault::new(FaultKind::TargetState, "object", "has a problem")
}

/// Returns the readiness of `app`, and whether it needs attention.
fn readiness(case: &Case, without_sync: Option<&Fault>) -> (GroupReadiness, bool) {
    let task: TaskName = "mirror".parse().unwrap();
    let group = case.situation().judge_groups(&task, &some_fault(), without_sync).remove(0);
    let needs_no_reason =
        matches!(group.readiness(), GroupReadiness::Ready | GroupReadiness::Moved);
    assert!(needs_no_reason || !group.reasons.is_empty(), "{group:?}");
    (group.readiness(), group.needs_attention)
}

#[test]
fn group_is_blocked_exactly_if_the_cutover_is() {
    use GroupReadiness::{Blocked, Moved, Ready, Waiting};
    let cases = [
        (surveyed(None), Ready, false),
        (surveyed(None).with(behind), Ready, false),
        (surveyed(None).with(on_source), Waiting, false),
        (surveyed(None).with(outdated), Waiting, false),
        (surveyed(None).with(on_target), Moved, true),
        (surveyed(None).with(outdated).with(on_target), Blocked, true),
        (surveyed(Some(Paused)).with(behind), Blocked, true),
        (surveyed(Some(CutOver)).with(behind), Blocked, true),
        (with_finding("missed:app"), Blocked, true),
        (with_finding("differs:orders"), Blocked, true),
        (with_finding("replaced:orders"), Blocked, true),
        (surveyed(Some(CutOver)).with(|case| case.is_running = false), Ready, false),
        (surveyed(Some(CutOver)).with(on_target), Moved, false),
    ];
    for (index, (case, expected, needs_attention)) in cases.into_iter().enumerate() {
        assert_eq!(readiness(&case, None), (expected, needs_attention), "case {index}");
        assert_eq!(case.step().0 == Stage::Blocked, expected == Blocked, "case {index}");
    }
}

#[test]
fn group_is_not_ready_without_evidence() {
    let cases = [
        surveyed(None).with(dead_source),
        surveyed(None).with(untranslated),
        surveyed(None).with(|case| case.facts.activity[0].source_offset_count = 2),
        surveyed(None).with(|case| case.is_running = false),
        surveyed(None).with(|case| case.facts.activity[0].is_active_on_source = None),
        surveyed(Some(CutOver)).with(|case| set_state(case, GroupState::NotSynchronized)),
    ];
    for (index, case) in cases.iter().enumerate() {
        assert_eq!(readiness(case, None).0, GroupReadiness::Unknown, "case {index}");
    }
    assert_eq!(readiness(&surveyed(None), Some(&some_fault())).0, GroupReadiness::Unknown);

    let failed = Case::new(None).with(|case| case.facts.group_fault = Some(some_fault().into()));
    assert_eq!(failed.situation().why_groups_are_missing(), Some(some_fault()));
}

#[test]
fn group_is_told_to_wait_only_for_a_topic_that_is_being_copied() {
    let task: TaskName = "mirror".parse().unwrap();
    for (hold, expected) in [
        (None, "wait until"),
        (Some(Paused), "tidewire task resume mirror --topic orders"),
        (Some(CuttingOver), "check its offsets on the target"),
        (Some(CutOver), "check its offsets on the target"),
    ] {
        let mut case = surveyed(hold);
        case.facts.activity[0].source_offset_count = 2;
        case.facts.partitions.push(Partition {
            topic: "orders".into(),
            partition: 1,
            end_offset: Some(0),
            ..Default::default()
        });
        let groups = case.situation().judge_groups(&task, &some_fault(), None);
        let remedy = &groups[0].reasons[0].remedy;
        assert!(remedy.contains(expected), "{hold:?}: {remedy}");
    }
}
