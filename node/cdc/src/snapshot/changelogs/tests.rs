use std::sync::Arc;

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{RepairFailure, RepairPhase, TopicId};

use super::*;

const TABLE: TableOid = TableOid(1);

fn topic(name: &str) -> TopicPin {
    TopicPin { name: name.into(), id: TopicId(1, name.len().try_into().unwrap()), partitions: 1 }
}

/// Starts with the table in this topic, after the roster's `events`.
fn start(before: &TableStates, events: &[TableEvent<'_>], topic_name: &str) -> TableStates {
    let mut state = TableStates::new(Arc::clone(before.stored()));
    state.describe(TABLE, |_| {});
    events.iter().for_each(|event| state.apply(TABLE, event.clone()));
    let table = TaskTable {
        oid: TABLE,
        name: TableName { schema: "public".into(), table: "t".into() },
        topic: topic_name.into(),
        inserts: true,
        is_outbox: false,
        keys: Vec::new(),
    };
    let changelogs = ChangelogSelection {
        snapshot: Snapshot { method: SnapshotMethod::Auto, ..Snapshot::default() },
        eligible: &[TABLE].into(),
        before,
        topics: &[topic(topic_name)],
        adopted_topics: &["adopted"].into(),
    };
    changelogs.update(&[table], &mut state);
    state
}

fn join(before: &TableStates, topic_name: &str) -> TableStates {
    start(before, &[TableEvent::Published(1), TableEvent::SnapshotRequested], topic_name)
}

/// A table whose snapshot has delivered some rows to the topic `own`, after `events`.
fn with_records(events: &[TableEvent<'_>]) -> TableStates {
    let mut state = join(&TableStates::default(), "own");
    assert!(state.is_folding(TABLE));
    state.describe(TABLE, |entry| {
        entry.has_records = true;
        entry.topic_id = id_hash(&topic("own")).unwrap();
    });
    events.iter().for_each(|event| state.apply(TABLE, event.clone()));
    state
}

fn causes(state: &TableStates) -> Vec<&'static str> {
    state.drift(TABLE).map(DriftCause::as_str).collect()
}

#[test]
fn topic_with_earlier_records_gets_a_repair_and_all_changes() {
    let state = join(&TableStates::default(), "adopted");
    assert!(!state.is_folding(TABLE) && state.pending.is_empty() && causes(&state).is_empty());
    assert_eq!(state.repair_phase(TABLE), RepairPhase::Running);
}

#[test]
fn renamed_table_folds_only_in_another_topic() {
    let before = with_records(&[TableEvent::SnapshotFinished]);
    assert!(join(&before, "other").is_folding(TABLE));

    let state = join(&before, "own");
    assert!(!state.is_folding(TABLE) && state.pending.contains(&TABLE));
    assert_eq!(causes(&state), ["changelog_broken"]);
    let withheld = with_records(&[TableEvent::ScanDiscarded]);
    assert_eq!(causes(&join(&withheld, "own")), ["deletes_unknown", "changelog_broken"]);
}

#[test]
fn changelog_that_begins_after_the_first_records_has_a_warning() {
    let before = with_records(&[TableEvent::SnapshotFinished, TableEvent::ChangelogDisabled]);
    assert_eq!(causes(&start(&before, &[], "own")), ["changelog_broken"]);
}

#[test]
fn changes_that_were_left_out_in_vain_have_a_warning() {
    use TableEvent::{Dismissed, ScanDiscarded, SnapshotCancelled, SnapshotFinished};
    let failed = || TableEvent::RepairEnded(Err(RepairFailure::default()));
    let recovered = || TableEvent::ChangesWithheld("");
    for (events, needs_snapshot) in [
        (vec![SnapshotCancelled], false),
        (vec![ScanDiscarded, SnapshotCancelled], false),
        (vec![ScanDiscarded, failed()], true),
        (vec![ScanDiscarded, Dismissed], true),
        (vec![SnapshotFinished, recovered(), failed()], false),
        (vec![SnapshotFinished, recovered(), Dismissed], false),
    ] {
        let state = start(&with_records(&events), &[], "own");
        assert_eq!(causes(&state), ["changes_missed", "changelog_broken"], "{events:?}");
        assert_eq!(state.pending.contains(&TABLE), needs_snapshot, "{events:?}");
        assert!(!state.is_folding(TABLE) && state.repair_phase(TABLE) != RepairPhase::Running);
    }
}
