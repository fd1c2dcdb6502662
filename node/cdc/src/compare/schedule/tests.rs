//! Tests of the schedule and the verdicts of periodic comparisons.

use std::sync::Arc;

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{DriftCause, VerdictKind};

use super::*;
use crate::compare::{Caveat, Correction, DifferingKey, Mismatch, TableEvidence, TableTally};
use crate::tables::table_state::Comparer::{Check, Request, Schedule};
use crate::tables::table_state::{
    RowCoverage, RowDifferences, TableEvent, TableFinding, TableStates, VerdictDoubt,
};

const A: TableOid = TableOid(1);
const B: TableOid = TableOid(2);
const MINUTE: Duration = Duration::from_mins(1);
const DAY: Duration = Duration::from_hours(24);
const MATCH: TableFinding = TableFinding::all_match(3);
const SAMPLED: TableFinding = TableFinding::Agrees {
    coverage: RowCoverage::Sample { keys: 1, bytes: 9 },
    stray_records: None,
    repeated_rows: None,
};
const DIFFERS: TableFinding = differs(1, 2);
const REWRITTEN: TableEvent<'_> = TableEvent::Drifted(DriftCause::Rewritten, "");

fn at(ms: i64) -> WallTime {
    WallTime::from_millis(ms)
}

const fn differs(missing: u64, different: u64) -> TableFinding {
    TableFinding::Differs(RowDifferences {
        missing,
        extra: 0,
        different,
        has_earlier_rows: false,
        hides_key_changes: false,
        is_sample: false,
    })
}

/// A task that compares daily, and restarts after every event.
struct Task {
    tables: Vec<TaskTable>,
    /// The size of each table.
    rows: u64,
    states: TableStates,
}

impl Task {
    fn without_snapshot(topics: &[&str]) -> Self {
        let mut task =
            Self { tables: Vec::new(), rows: GROUP_ROWS_MAX, states: TableStates::default() };
        for (oid, topic) in (1..).zip(topics) {
            task.states.describe(TableOid(oid), |entry| entry.has_records = true);
            task.states.apply(TableOid(oid), TableEvent::Published(oid));
            let joined = TableEvent::Joined { has_rows: false, reconnect_lsn: None };
            task.states.apply(TableOid(oid), joined);
            task.tables.push(TaskTable {
                oid: TableOid(oid),
                name: TableName { schema: "s".into(), table: format!("t{oid}") },
                topic: (*topic).to_owned(),
                inserts: true,
                is_outbox: false,
                keys: Vec::new(),
            });
        }
        task
    }

    fn new(topics: &[&str]) -> Self {
        let mut task = Self::without_snapshot(topics);
        for table in &task.tables {
            task.states.apply(table.oid, TableEvent::SnapshotFinished);
        }
        task
    }

    fn apply(&mut self, table: TableOid, event: TableEvent<'_>) {
        self.states.apply(table, event);
        self.states = TableStates::new(Arc::clone(self.states.stored()));
    }

    fn request(&self, now: WallTime) -> Option<ComparisonRequest> {
        let intervals = ComparisonIntervals { regular: DAY, first_retry: MINUTE };
        let plan = ComparisonPlan { tables: &self.tables, intervals };
        let rows = self.tables.iter().map(|table| (table.oid, self.rows)).collect();
        let due = plan.due(&self.states, now);
        (!due.is_empty()).then(|| plan.request(&self.states, &due, &rows))
    }

    fn due(&self, now: WallTime) -> Vec<TableOid> {
        self.request(now).into_iter().flat_map(|it| it.tables.into_keys()).collect()
    }

    fn compare(&mut self, table: TableOid, now: WallTime, finding: TableFinding) {
        self.apply(table, TableEvent::ComparisonBegun(Schedule, now));
        self.apply(table, TableEvent::ComparisonEnded(Schedule, now, finding));
        self.states.note_observation();
    }

    fn repair(&mut self) {
        self.apply(A, TableEvent::RepairBegun { only_values: false });
        self.apply(A, TableEvent::RepairEnded(Ok(())));
    }

    fn warnings(&self) -> Vec<DriftCause> {
        self.states.drift(A).collect()
    }

    /// Returns the kind of the verdict, and whether it is a problem.
    fn verdict(&self) -> (VerdictKind, bool) {
        let verdict = self.states.verdict(A).unwrap();
        (verdict.kind, verdict.is_problem())
    }
}

#[test]
fn longest_unchecked_table_goes_first_and_a_restart_repeats_nothing() {
    let mut task = Task::new(&["a", "b"]);
    task.apply(A, TableEvent::SnapshotRequested);
    assert_eq!(task.due(at(0)), [B]);
    task.compare(B, at(0), MATCH);
    assert_eq!(task.due(at(1)), []);

    task.apply(A, TableEvent::SnapshotFinished);
    assert_eq!(task.due(at(1)), [A]);
    task.compare(A, at(1), MATCH);
    assert_eq!(task.due(at(-1) + DAY), []);
    assert_eq!(task.due(at(0) + DAY * 2), [B]);
}

#[test]
fn interrupted_comparison_is_repeated_and_neither_fails_nor_starves_a_table() {
    let mut task = Task::new(&["a", "b"]);
    let mut attempts = Vec::new();
    for minute in 0..20_u32 {
        let now = at(0) + MINUTE * minute;
        if task.due(now) == [A] {
            task.apply(A, TableEvent::ComparisonBegun(Schedule, now));
            attempts.push(minute);
        } else if task.due(now) == [B] {
            task.compare(B, now, MATCH);
        }
    }

    assert_eq!(attempts, [0, 2, 3, 7, 12, 17]);
    assert_eq!(task.states.verdict(A), None);
    assert_eq!(task.states.comparison(B).unwrap().matched_at_ms, Some(60_000));
}

#[test]
fn failures_back_off_and_the_third_makes_the_verdict_unknown() {
    let mut task = Task::new(&["a"]);
    let mut verdicts = Vec::new();
    for minute in 0..30_u32 {
        let now = at(0) + MINUTE * minute;
        if task.due(now) == [A] {
            task.compare(A, now, TableFinding::Failed(VerdictDoubt::default()));
            verdicts.push((minute, task.states.verdict(A).is_some()));
        }
    }
    assert_eq!(verdicts, [(0, false), (1, false), (5, true), (21, true)]);
}

#[test]
fn lasting_signal_waits_five_minutes_or_as_long_as_its_comparison_takes() {
    for (duration, expected) in [(0, vec![0, 1, 2, 6, 11, 16, 21]), (7, vec![0, 14])] {
        let mut task = Task::new(&["a"]);
        let (mut minute, mut attempts) = (0, Vec::new());
        while minute < 25 {
            if task.due(at(0) + MINUTE * minute) == [A] {
                attempts.push(minute);
                task.apply(A, TableEvent::ComparisonBegun(Schedule, at(0) + MINUTE * minute));
                task.apply(A, TableEvent::Suspected { has_deleted_records: false });
                minute += duration;
                task.apply(
                    A,
                    TableEvent::ComparisonEnded(Schedule, at(0) + MINUTE * minute, MATCH),
                );
            }
            minute += 1;
        }
        assert_eq!(attempts, expected);
    }
}

#[test]
fn difference_is_the_verdict_at_once_and_a_warning_if_no_observation_explains_it() {
    let found = || {
        let mut task = Task::new(&["a"]);
        task.apply(A, TableEvent::ComparisonBegun(Request(7), at(0)));
        task.states.apply(A, TableEvent::ComparisonEnded(Request(7), at(0), DIFFERS));
        task.states.note_observation();
        task.states.note_observation();
        assert_eq!((task.verdict(), task.warnings()), ((VerdictKind::Differs, true), vec![]));
        task
    };

    for (event, warnings) in [
        (TableEvent::TopicDescribed { is_compacted: true }, vec![DriftCause::Unexplained]),
        (REWRITTEN, vec![DriftCause::Rewritten]),
        (TableEvent::Dismissed, vec![]),
    ] {
        // The task restarts after the event.
        let mut task = found();
        task.apply(A, event);
        task.states.note_observation();
        assert_eq!(task.warnings(), warnings);
    }
}

#[test]
fn slow_match_does_not_erase_a_later_difference() {
    let mut task = Task::new(&["a"]);
    task.apply(A, TableEvent::ComparisonBegun(Schedule, at(0)));
    task.apply(A, TableEvent::ComparisonBegun(Request(7), at(1)));
    task.apply(A, TableEvent::ComparisonEnded(Request(7), at(2), DIFFERS));
    task.apply(A, TableEvent::ComparisonEnded(Schedule, at(3), MATCH));
    assert_eq!(task.verdict(), (VerdictKind::Differs, true));
}

#[test]
fn repeated_rows_are_known_until_a_snapshot_or_a_rewind() {
    for event in [TableEvent::SnapshotRequested, TableEvent::Rewound] {
        let mut task = Task::new(&["a"]);
        for max_surplus in [Some(2), Some(3)] {
            let tally = TableTally { rows: 5, max_surplus, ..TableTally::default() };
            task.compare(A, at(0), TableEvidence::default().finding(tally));
        }
        task.compare(A, at(0), DIFFERS);
        assert_eq!(TableHistory::of(&task.states, A).repeated_rows, Some(2));
        task.apply(A, event);
        assert_eq!(TableHistory::of(&task.states, A).repeated_rows, None);
    }
}

#[test]
fn clock_that_was_ahead_does_not_stop_comparisons() {
    let mut task = Task::new(&["a"]);
    task.compare(A, at(0) + DAY * 400, MATCH);
    assert_eq!(task.due(at(0) + DAY * 400 - MINUTE), []);
    assert_eq!(task.due(at(0) + DAY), [A]);
}

#[test]
fn shared_topic_is_read_once_for_its_tables() {
    let mut task = Task::new(&["all", "all"]);
    task.compare(A, at(0), MATCH);
    task.compare(B, at(0) + MINUTE, MATCH);
    assert_eq!(task.due(at(0) + DAY), [A, B]);
}

#[test]
fn small_topics_share_a_comparison() {
    let mut task = Task::new(&["a", "b", "c"]);
    task.rows = GROUP_ROWS_MAX / 2;
    assert_eq!(task.due(at(0)), [A, B]);
}

#[test]
fn signal_makes_a_table_due_and_is_no_problem() {
    let mut task = Task::new(&["a"]);
    task.compare(A, at(0), MATCH);
    task.apply(A, TableEvent::Suspected { has_deleted_records: true });
    assert_eq!(task.due(at(1)), [A]);
    assert_eq!((task.verdict(), task.warnings()), ((VerdictKind::Matched, false), vec![]));
}

#[test]
fn difference_stays_until_a_match_or_a_repair() {
    let mut task = Task::new(&["a"]);
    task.compare(A, at(0), DIFFERS);
    assert!(
        task.states.catalog[&A].drift[0].message.contains("1 missing row and 2 different rows")
    );
    assert_eq!(task.states.repair(A), None);

    for weaker in [SAMPLED, TableFinding::Inconclusive(VerdictDoubt::default())] {
        task.compare(A, at(1), weaker);
        assert_eq!(task.verdict(), (VerdictKind::Differs, true));
        assert_eq!(task.warnings(), [DriftCause::Unexplained]);
    }
    task.compare(A, at(2), MATCH);
    assert_eq!((task.verdict(), task.warnings()), ((VerdictKind::Matched, false), vec![]));

    task.compare(A, at(3), DIFFERS);
    task.repair();
    assert_eq!((task.verdict(), task.warnings()), ((VerdictKind::Unknown, false), vec![]));
    assert_eq!(task.due(at(4)), [A]);
}

#[test]
fn match_of_any_comparer_removes_a_warning_and_a_sample_does_not() {
    for comparer in [Schedule, Check, Request(7)] {
        let mut task = Task::new(&["a"]);
        task.apply(A, REWRITTEN);
        for (finding, warnings) in [(SAMPLED, 1), (MATCH, 0)] {
            task.states.apply(A, TableEvent::ComparisonBegun(comparer, at(0)));
            task.apply(A, TableEvent::ComparisonEnded(comparer, at(0), finding));
            assert_eq!(task.warnings().len(), warnings, "{comparer:?}");
        }
        assert_eq!(task.verdict(), (VerdictKind::Matched, false));
    }
}

#[test]
fn requested_difference_keeps_the_remedy_and_makes_a_scheduled_comparison_due() {
    let extra = RowDifferences { extra: 2, ..RowDifferences::default() };
    let mut task = Task::new(&["a"]);
    task.compare(
        A,
        at(0),
        TableFinding::Differs(RowDifferences { has_earlier_rows: true, ..extra }),
    );
    assert_eq!(task.due(at(1)), []);

    task.states.apply(A, TableEvent::ComparisonBegun(Request(7), at(1)));
    task.apply(A, TableEvent::ComparisonEnded(Request(7), at(1), TableFinding::Differs(extra)));
    assert!(task.states.verdict(A).unwrap().remedy.text().contains("deleteForeignRows"));
    assert_eq!(task.due(at(2)), [A]);
}

#[test]
fn truncate_outdates_a_difference_that_has_no_warning_yet_but_not_the_repeated_rows() {
    let mut task = Task::new(&["a"]);
    let coverage = RowCoverage::All { rows: 3, has_expired_records: false };
    let agrees = TableFinding::Agrees { coverage, stray_records: None, repeated_rows: Some(0) };
    task.compare(A, at(0), agrees);
    task.apply(A, TableEvent::ComparisonBegun(Request(7), at(1)));
    task.apply(A, TableEvent::ComparisonEnded(Request(7), at(1), DIFFERS));

    task.apply(A, TableEvent::TruncatePassed(Some(tidewire_shared::Xid(9))));
    task.states.note_observation();
    assert_eq!(task.warnings(), []);
    assert_eq!(task.due(at(2)), [A]);
    assert_eq!(task.states.comparison(A).unwrap().repeated_rows, Some(0));
}

#[test]
fn comparison_that_began_before_records_were_deleted_is_discarded() {
    let mut task = Task::new(&["a"]);
    task.states.apply(A, TableEvent::ComparisonBegun(Request(7), at(0)));
    task.states.apply(A, TableEvent::Suspected { has_deleted_records: true });
    task.apply(A, TableEvent::ComparisonEnded(Request(7), at(0), MATCH));
    assert!(task.states.comparison(A).unwrap().has_deleted_records);
}

#[test]
fn repair_of_a_purged_topic_leaves_no_warning_about_deletes() {
    for (has_deleted_records, expected) in
        [(true, vec![]), (false, vec![DriftCause::DeletesUnknown])]
    {
        let mut task = Task::new(&["a"]);
        task.apply(A, TableEvent::Suspected { has_deleted_records });
        task.compare(A, at(0), differs(1, 0));
        task.apply(A, TableEvent::RecordsExpired);
        task.repair();
        assert_eq!(task.warnings(), expected);
    }
}

#[test]
fn table_whose_rows_all_stay_unverified_is_no_problem() {
    let mut task = Task::new(&["a"]);
    for now in (0..3).map(at) {
        let tally = TableTally { rows: 2, unverified: 2, ..TableTally::default() };
        task.compare(A, now, TableEvidence::default().finding(tally));
    }
    assert_eq!(task.verdict(), (VerdictKind::Unknown, false));
}

#[test]
fn unknown_verdict_is_a_problem_unless_it_was_chosen_or_once_dismissed() {
    let unknown = |is_chosen| {
        TableFinding::Inconclusive(VerdictDoubt { is_chosen, ..VerdictDoubt::default() })
    };
    let mut task = Task::new(&["a"]);
    task.compare(A, at(0), unknown(true));
    assert_eq!(task.verdict(), (VerdictKind::Unknown, false));
    task.compare(A, at(1), unknown(false));
    assert_eq!(task.verdict(), (VerdictKind::Unknown, true));

    task.apply(A, TableEvent::Dismissed);
    task.compare(A, at(2), MATCH);
    task.compare(A, at(3), unknown(false));
    assert_eq!(task.verdict(), (VerdictKind::Unknown, false));
}

#[test]
fn warning_that_came_and_went_invalidates_the_comparison() {
    for finding in [DIFFERS, MATCH] {
        let mut task = Task::new(&["a"]);
        task.apply(A, TableEvent::ComparisonBegun(Schedule, at(0)));
        task.apply(A, REWRITTEN);
        task.repair();
        task.apply(A, TableEvent::ComparisonEnded(Schedule, at(0), finding));

        assert_eq!(task.warnings(), []);
        assert_eq!(task.states.comparison(A).unwrap().matched_at_ms, None);
        assert_eq!(task.due(at(0) + MINUTE), [A]);
    }
}

#[test]
fn dismissal_or_missing_snapshot_explains_a_difference_until_a_match() {
    let mut dismissed = Task::new(&["a"]);
    dismissed.apply(A, REWRITTEN);
    dismissed.apply(A, TableEvent::Dismissed);

    for mut task in [dismissed, Task::without_snapshot(&["a"])] {
        task.compare(A, at(0), differs(1, 0));
        assert_eq!(task.warnings(), []);
        assert_eq!(task.verdict(), (VerdictKind::Differs, false));

        task.compare(A, at(1), MATCH);
        task.compare(A, at(2), DIFFERS);
        assert_eq!(task.warnings(), [DriftCause::Unexplained]);
    }
}

#[test]
fn neither_a_missing_snapshot_nor_retention_explains_a_wrong_value() {
    let tally =
        TableTally { different: 1, caveats: [Caveat::Retention].into(), ..TableTally::default() };
    let mut task = Task::without_snapshot(&["a"]);
    task.compare(A, at(0), TableEvidence::default().finding(tally));
    assert_eq!(task.warnings(), [DriftCause::Unexplained]);
}

#[test]
fn doubt_is_neither_a_match_nor_a_difference() {
    let finding = |mismatch, correction, caveat: Option<Caveat>| {
        let mut evidence = TableEvidence::default();
        evidence.add(&DifferingKey {
            table: 0,
            mismatch,
            correction,
            locator: Vec::new(),
            delivered: None,
            copies: 1,
        });
        evidence
            .finding(TableTally { caveats: caveat.into_iter().collect(), ..TableTally::default() })
    };
    assert!(finding(Mismatch::Missing, Correction::Write, None).is_difference());

    for doubtful in [
        finding(Mismatch::Unverified, Correction::Overwrite, None),
        finding(Mismatch::Extra, Correction::Keep(Caveat::ForeignRow), None),
        finding(Mismatch::Missing, Correction::Write, Some(Caveat::Retention)),
        finding(Mismatch::Missing, Correction::Write, Some(Caveat::OpenWriter)),
        finding(Mismatch::Different, Correction::Overwrite, Some(Caveat::SharedTopic)),
    ] {
        assert!(
            matches!(doubtful, TableFinding::Failed(_) | TableFinding::Inconclusive(_)),
            "{doubtful:?}"
        );
    }
}
