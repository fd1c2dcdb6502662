//! Explores every order of the events of one table, beside a model of what is wrong in its topic.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::sync::Arc;

use tidewire_cdc::tables::table_state::{
    Comparer, RowDifferences, TableEvent, TableFinding, TableStates,
};
use tidewire_shared::{
    DriftCause, RepairFailure, RepairPhase, ScanRange, SnapshotPhase, TableOid, TablePositions,
    WallTime,
};

const TABLE: TableOid = TableOid(1);
const NOW: WallTime = WallTime::from_millis(0);
const CHECK_BEGUN: TableEvent<'_> = TableEvent::ComparisonBegun(Comparer::Check, NOW);

/// How a topic differs from its table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Defect {
    Placeholder,
    StaleRow,
    ExtraRow,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Reading {
    Snapshot,
    Check,
    Repair,
    Values,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Damage(Defect),
    /// DDL that changes no row, such as VACUUM FULL.
    Rewrite,
    Begin(Reading),
    Finish,
    Fail,
    Restart,
    RequestSnapshot,
    CancelSnapshot,
    RequestRepair,
    Dismiss,
}

const ACTIONS: [Action; 15] = [
    Action::Damage(Defect::Placeholder),
    Action::Damage(Defect::StaleRow),
    Action::Damage(Defect::ExtraRow),
    Action::Rewrite,
    Action::Begin(Reading::Snapshot),
    Action::Begin(Reading::Check),
    Action::Begin(Reading::Repair),
    Action::Begin(Reading::Values),
    Action::Finish,
    Action::Fail,
    Action::Restart,
    Action::RequestSnapshot,
    Action::CancelSnapshot,
    Action::RequestRepair,
    Action::Dismiss,
];

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    states: TableStates,
    /// The defects that the user has not accepted.
    defects: BTreeSet<Defect>,
    reading: Option<Reading>,
    /// The defects that have occurred since the reading began, and which it therefore misses.
    unseen: BTreeSet<Defect>,
    /// Breaks the protocol: a check is announced when it ends.
    announces_late: bool,
}

impl World {
    /// Returns `None` if the action is impossible in this state.
    fn after(&self, action: Action) -> Option<Self> {
        let mut next = self.clone();
        match action {
            Action::Damage(defect) => next.damage(defect)?,
            Action::Rewrite => next.apply(TableEvent::Drifted(DriftCause::Rewritten, "")),
            Action::Begin(reading) => next.begin(reading)?,
            Action::Finish => next.finish()?,
            Action::Fail => {
                next.reading.take_if(|it| matches!(it, Reading::Repair | Reading::Values))?;
                next.apply(TableEvent::RepairEnded(Err(RepairFailure::default())));
            }
            Action::Restart => next.restart(TableEvent::ScanDiscarded),
            Action::RequestSnapshot => next.restart(TableEvent::SnapshotRequested),
            Action::CancelSnapshot => next.restart(TableEvent::SnapshotCancelled),
            Action::RequestRepair => next.restart(TableEvent::RepairQueued { is_confirmed: true }),
            Action::Dismiss => {
                next.restart(TableEvent::Dismissed);
                next.defects.clear();
            }
        }
        if next.reading.is_none() {
            next.unseen.clear();
        }
        Some(next)
    }

    fn apply(&mut self, event: TableEvent<'_>) {
        self.states.apply(TABLE, event);
        self.states.take_new_warnings();
    }

    /// A request takes effect at the next startup.
    fn restart(&mut self, event: TableEvent<'_>) {
        self.states = TableStates::new(Arc::clone(self.states.stored()));
        self.reading = None;
        self.apply(event);
    }

    fn damage(&mut self, defect: Defect) -> Option<()> {
        let event = match defect {
            Defect::Placeholder if self.states.catalog[&TABLE].accepts_placeholders => return None,
            Defect::Placeholder => TableEvent::PlaceholderDelivered,
            Defect::StaleRow => TableEvent::Drifted(DriftCause::ColumnChanged, ""),
            Defect::ExtraRow => TableEvent::Drifted(DriftCause::Rewritten, ""),
        };
        self.apply(event);
        self.defects.insert(defect);
        self.unseen.insert(defect);
        Some(())
    }

    fn begin(&mut self, reading: Reading) -> Option<()> {
        let is_pending = self.states.snapshot_phase(TABLE) == SnapshotPhase::Pending;
        if self.reading.is_some() || is_pending != (reading == Reading::Snapshot) {
            return None;
        }
        self.reading = Some(reading);
        match reading {
            Reading::Snapshot => self.apply(TableEvent::ScanBegun(ScanRange::default())),
            Reading::Check => self.apply(CHECK_BEGUN),
            Reading::Repair | Reading::Values => {
                self.apply(TableEvent::RepairBegun { only_values: reading == Reading::Values });
                // A repair that was already queued keeps its kind.
                let only_values = self.states.repair(TABLE)?.only_values;
                self.reading = Some(if only_values { Reading::Values } else { Reading::Repair });
            }
        }
        Some(())
    }

    fn finish(&mut self) -> Option<()> {
        use Defect::{ExtraRow, Placeholder, StaleRow};
        let repaired = TableEvent::RepairEnded(Ok(()));
        let (event, corrected): (_, &[Defect]) = match self.reading.take()? {
            Reading::Snapshot => (TableEvent::SnapshotFinished, &[Placeholder, StaleRow]),
            Reading::Repair => (repaired, &[Placeholder, StaleRow, ExtraRow]),
            Reading::Values => (repaired, &[Placeholder]),
            Reading::Check => {
                if self.announces_late {
                    self.apply(CHECK_BEGUN);
                }
                let is_equal = self.defects.difference(&self.unseen).all(|it| *it == Placeholder);
                let finding = if is_equal {
                    TableFinding::all_match(1)
                } else {
                    TableFinding::Differs(RowDifferences {
                        different: 1,
                        ..RowDifferences::default()
                    })
                };
                (TableEvent::ComparisonEnded(Comparer::Check, NOW, finding), &[])
            }
        };
        self.apply(event);
        self.defects.retain(|it| self.unseen.contains(it) || !corrected.contains(it));
        Some(())
    }

    fn looks_healthy(&self) -> bool {
        self.states.snapshot_phase(TABLE) == SnapshotPhase::Complete
            && self.states.drift(TABLE).next().is_none()
    }

    /// Whether an undisturbed repair, after any pending snapshot, leaves nothing to do.
    fn can_be_repaired(&self) -> bool {
        let steps = [
            Action::RequestRepair,
            Action::Begin(Reading::Snapshot),
            Action::Finish,
            Action::Begin(Reading::Repair),
            Action::Finish,
        ];
        let end = steps.into_iter().fold(self.clone(), |it, step| it.after(step).unwrap_or(it));
        end.looks_healthy() && end.states.repair_phase(TABLE) == RepairPhase::Idle
    }
}

/// Returns the number of states, or the shortest path to one that breaks an invariant.
fn explore(announces_late: bool) -> Result<usize, Vec<Action>> {
    let catalog = Arc::new([(TABLE, Arc::default())].into());
    let states = TableStates::new(TablePositions { catalog, ..TablePositions::default() });
    let first = World { states, announces_late, ..World::default() };

    let mut seen = HashSet::from([first.clone()]);
    let mut queue = VecDeque::from([(first, Vec::new())]);
    while let Some((world, path)) = queue.pop_front() {
        if (world.looks_healthy() && !world.defects.is_empty()) || !world.can_be_repaired() {
            return Err(path);
        }
        for action in ACTIONS {
            if let Some(next) = world.after(action)
                && seen.insert(next.clone())
            {
                queue.push_back((next, [&path[..], &[action]].concat()));
            }
        }
    }
    Ok(seen.len())
}

#[test]
fn wrong_topic_never_looks_healthy_and_a_repair_always_suffices() {
    assert!(explore(false).unwrap() > 1_000);
}

#[test]
fn model_detects_a_check_that_is_older_than_its_warning() {
    assert!(explore(true).is_err());
}
