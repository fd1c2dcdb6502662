//! Repairs tables in rounds. A round compares the tables of one topic with that topic, and then
//! sends the current rows for the keys that differ to the merger.
//!
//! A *check* is such a comparison of a small table that has a warning. It writes nothing, and
//! clears the warning if nothing differs.

mod comparison;
mod keys;
mod passes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidewire_shared::positions::table_catalog::PartitionOffsets;
use tidewire_shared::{
    Fault, RepairFailure, RepairPhase, RetryClass, SnapshotPhase, TableOid, TablePositions,
};

pub use self::comparison::{
    ComparedTable, ComparisonMode, ComparisonRequest, TableDifferences, TableOutcomes,
};
pub use self::keys::{KeyLookup, LookupKey, LookupResult, RepairKeyStore, RepairPass};
use self::passes::{RepairPasses, RoundResult};
use super::session::BackfillSession;
use super::{BackfillSettings, BackfillSteps, StatusUpdate};
use crate::catalog::has_predecessor;
use crate::compare::{ChangelogScope, TableHistory};
use crate::snapshot::NeighbourKeys;
use crate::stream::table_set::TableSet;
use crate::stream::tracker::{TrackerMessage, TrackerView};
use crate::tables::table_state::{Comparer, TableEvent, TableFinding};

/// The maximum number of tables in one comparison. Each table can keep a temporary file open.
const MAX_TABLES: usize = 64;
/// The maximum number of rounds in one repair. The repair fails if rows may still differ after the
/// last round.
const MAX_ROUNDS: u32 = 4;
/// Maximum number of rounds for a table with a changelog. Such a table can need several, because a
/// key that changes during one round is left to the next.
const MAX_CHANGELOG_ROUNDS: u32 = 8;

/// The running repairs of one backfill.
#[derive(Debug, Default)]
pub(super) struct Repairs {
    /// The number of completed rounds of each table's repair. A table has no entry in its first
    /// round.
    rounds: BTreeMap<TableOid, u32>,
    /// The tables whose repairs this backfill has started without a request.
    automatic: BTreeSet<TableOid>,
}

impl Repairs {
    /// Creates the repair state of a new backfill. A comparison that an earlier backfill started
    /// keeps running, unless one of its tables has a changelog, whose repair needs the keys that
    /// have changed since the comparison began.
    pub(super) fn resume<S: BackfillSteps>(session: &mut BackfillSession<'_, S>) -> Self {
        if let Some((_, tables)) = session.steps.running_comparison()
            && tables.iter().any(|table| session.tables().changelog(*table).is_some())
        {
            session.steps.discard_comparison();
        }
        Self::default()
    }

    /// Runs one round of a repair or a check. Returns `false` if no table is due for either.
    pub(super) async fn run_round<S: BackfillSteps>(
        &mut self,
        session: &mut BackfillSession<'_, S>,
    ) -> bool {
        count_rows(session).await;
        let resumed = session.steps.running_comparison();
        let Some((mode, mut tables)) = resumed.clone().or_else(|| next_comparison(session)) else {
            return false;
        };

        let mut start_result = Ok(());
        if resumed.is_none() {
            tables = self.begin(session, mode, tables).await;
            if tables.is_empty() {
                return true;
            }
            start_result = self.start_comparison(session, mode, &tables).await;
        } else if tables_in_topic(&session.set(), &tables).len() == 1 {
            // An earlier backfill began this comparison, so the tracker lacks the keys that other
            // tables have written since. Deletes are therefore safe only without such tables.
            allow_deletes(session, &tables).await;
        }

        let started = session.steps.now();
        let result = match start_result {
            Ok(()) => session.steps.finish_comparison().await,
            Err(fault) => Err(fault),
        };
        let outcomes = match result {
            Ok(outcomes) => outcomes,
            Err(fault) => tables.iter().map(|table| (*table, Err(fault.clone()))).collect(),
        };
        for (table, outcome) in outcomes {
            self.handle_outcome(session, mode, table, outcome).await;

            // A round reads the whole table, so the pause before the table's next automatic
            // comparison is at least as long as this round took.
            let now = session.steps.now();
            let pause = session.settings.repair_pause.max(now.saturating_sub(started));
            session.schedule.pause(table, now, pause);
        }
        // Ends the tracking of keys that `allow_deletes` has started.
        session.steps.send(TrackerMessage::Neighbours(Box::default())).await;
        true
    }

    /// Begins a round, and returns the tables that do not have to wait for an open transaction.
    async fn begin<S: BackfillSteps>(
        &mut self,
        session: &mut BackfillSession<'_, S>,
        mode: ComparisonMode,
        tables: Vec<TableOid>,
    ) -> Vec<TableOid> {
        let mut ready = Vec::new();
        for table in tables {
            if mode == ComparisonMode::Check {
                let now = session.steps.wall_now();
                session.apply(table, TableEvent::ComparisonBegun(Comparer::Check, now)).await;
                ready.push(table);
                continue;
            }

            if session.tables().repair_phase(table) != RepairPhase::Running {
                self.automatic.insert(table);
            }
            // If `onDrift: repair` does not apply, only `unchangedValues: fetch` starts a repair.
            // That repair must not add or delete rows.
            let only_values = !session.schedule.repairs_drift(table);
            session.apply(table, TableEvent::RepairBegun { only_values }).await;
            session.end_attempt().await;

            let wait = async {
                session.connect().await?;
                session.wait_for_writers(table, Duration::ZERO).await
            };
            match wait.await {
                Ok(()) => ready.push(table),
                Err(fault) => self.conclude(session, table, Err(fault)).await,
            }
        }
        ready
    }

    /// Starts the comparison of `tables`, which share a topic, and decides whether its round may
    /// write deletes. A *doubtful* table is another table of that topic that may have rows which
    /// the topic lacks.
    async fn start_comparison<S: BackfillSteps>(
        &self,
        session: &mut BackfillSession<'_, S>,
        mode: ComparisonMode,
        tables: &[TableOid],
    ) -> Result<(), Fault> {
        let in_topic = tables_in_topic(&session.set(), tables);
        session.wait_for_snapshot_commits(&in_topic).await;
        let mut doubtful_tables: Vec<_> = in_topic.iter().copied().collect();
        doubtful_tables
            .retain(|other| !tables.contains(other) && may_lack_rows(&session.tables(), *other));

        // Other tables in this topic may own some of the keys that seem to be extra. The first
        // round therefore deletes nothing. If that round finds extra keys, a second round reads
        // those tables too.
        let is_first = tables.iter().all(|table| !self.rounds.contains_key(table));
        if mode == ComparisonMode::Repair && (doubtful_tables.is_empty() || !is_first) {
            allow_deletes(session, tables).await;
        } else {
            doubtful_tables.clear();
        }
        session.end_attempt().await;

        let view = session.steps.view();
        // If the topic has only this table, a comparison that nobody has requested skips the
        // records before the table's last truncate.
        let first_offsets = match tables {
            [table]
                if in_topic.len() == 1
                    && (mode == ComparisonMode::Check || self.automatic.contains(table)) =>
            {
                view.tables.offsets_after_truncate(*table)
            }
            _ => PartitionOffsets::new(),
        };
        let tables = tables
            .iter()
            .map(|table| (*table, compared_table(&session.settings, &view, *table, &in_topic)))
            .collect();
        session
            .steps
            .start_comparison(ComparisonRequest { mode, tables, doubtful_tables, first_offsets })
            .await
    }

    /// Acts on one table's comparison. Reports its warnings, and then stores the finding of a
    /// check, or writes the records of a repair.
    async fn handle_outcome<S: BackfillSteps>(
        &mut self,
        session: &mut BackfillSession<'_, S>,
        mode: ComparisonMode,
        table: TableOid,
        outcome: Result<TableDifferences<S::Keys>, Fault>,
    ) {
        let warnings = outcome.iter().flat_map(|found| warnings(session, mode, table, found));
        for warning in warnings.collect::<Vec<_>>() {
            session.apply(table, warning).await;
        }

        if mode == ComparisonMode::Check {
            // A check that has a transient error is repeated.
            if !outcome.as_ref().is_err_and(is_transient) {
                let finding = outcome.map_or_else(TableFinding::from, |found| found.finding());
                let now = session.steps.wall_now();
                session
                    .apply(table, TableEvent::ComparisonEnded(Comparer::Check, now, finding))
                    .await;
            }
            return;
        }

        // A request may have replaced the repair for which the comparison was made.
        let tables = session.tables();
        let is_replaced = outcome.as_ref().is_ok_and(|found| found.only_values)
            && !restores_only_values(&tables, table);
        if tables.repair_phase(table) != RepairPhase::Running || is_replaced {
            return;
        }

        let result = match outcome {
            Ok(differences) => Box::pin(RepairPasses::new(session, table, differences).run()).await,
            Err(fault) => Err(fault),
        };
        session.steps.report(StatusUpdate::Repairing(table, None));
        self.conclude(session, table, result).await;
    }

    /// Ends a table's repair unless it needs another round.
    async fn conclude<S: BackfillSteps>(
        &mut self,
        session: &mut BackfillSession<'_, S>,
        table: TableOid,
        result: Result<RoundResult, Fault>,
    ) {
        let result = match result {
            Err(fault) if is_transient(&fault) => return session.postpone(table, fault),
            Err(fault) => Err(RepairFailure {
                message: fault.to_string(),
                remedy: fault.of_task(&session.settings.task.name).remedy,
            }),
            Ok(round) => {
                let repairs_drift = session.schedule.repairs_drift(table);
                let Some(result) = self.count_round(&session.tables(), table, round, repairs_drift)
                else {
                    return;
                };
                result
            }
        };

        self.rounds.remove(&table);
        self.automatic.remove(&table);
        session.schedule.end_repair(table, result.is_err());
        session.steps.report(StatusUpdate::Waiting(table, None));
        session.apply(table, TableEvent::RepairEnded(result)).await;
        session.apply(table, TableEvent::RepairJudged(session.steps.wall_now())).await;
        session.end_attempt().await;
    }

    /// Returns the result of a table's repair, or `None` if it gets another round.
    fn count_round(
        &mut self,
        tables: &TablePositions,
        table: TableOid,
        round: RoundResult,
        repairs_drift: bool,
    ) -> Option<Result<(), RepairFailure>> {
        let rounds = self.rounds.entry(table).or_default();
        *rounds += 1;

        let has_changelog = tables.changelog(table).is_some();
        let max_rounds = if has_changelog { MAX_CHANGELOG_ROUNDS } else { MAX_ROUNDS };
        let has_new_drift = tables.repair(table).is_some_and(|repair| repair.outdated);
        // Drift that arose during the round needs another round, unless it is left to the next
        // automatic repair. The drift of a table with a changelog is never left to that.
        let defers_new_drift = repairs_drift && !has_changelog;
        let needs_round = round == RoundResult::Uncertain || (has_new_drift && !defers_new_drift);
        if needs_round && *rounds < max_rounds {
            return None;
        }

        Some(match round {
            RoundResult::Corrected => Ok(()),
            RoundResult::Uncertain => Err(RepairFailure {
                message: format!("rows still differed in round {max_rounds}"),
                remedy: "if a key column has another type now, delete the earlier keys in the consumers; \
                         otherwise check the dead letters and the key's index".into(),
            }),
        })
    }
}

/// Counts the rows of the tables with new drift, up to `snapshot.maxRepairRows`.
async fn count_rows<S: BackfillSteps>(session: &mut BackfillSession<'_, S>) {
    let Some(limit) = session.settings.task.snapshot.max_repair_rows else { return };
    let tables = session.tables();
    for oid in session.schedule.uncounted(&tables, session.steps.now()) {
        let Some(table) = session.steps.table(oid) else { continue };
        let count = async {
            session.connect().await?;
            session.steps.count_rows(&table, limit + 1).await
        };
        let rows = match count.await {
            Ok(rows) => rows,
            Err(fault) => {
                session.postpone(oid, fault);
                continue;
            }
        };

        session.steps.report(StatusUpdate::Waiting(oid, None));
        let is_within_limit = rows <= limit;
        session.schedule.set_counted(oid, is_within_limit);
        session.steps.report(StatusUpdate::Counted { table: oid, is_within_limit });
        if !is_within_limit {
            session.steps.report(StatusUpdate::Notice(format!(
                "table {} has more rows than snapshot.maxRepairRows, so its repair needs a request",
                table.name
            )));
        }
    }
}

/// Returns the tables of one topic that are due for a repair, or else for a check.
fn next_comparison<S: BackfillSteps>(
    session: &BackfillSession<'_, S>,
) -> Option<(ComparisonMode, Vec<TableOid>)> {
    // A check starts only if no comparison of another task is in its way, because this task's
    // snapshots would have to wait together with the check.
    let check = session.steps.can_compare().then_some(ComparisonMode::Check);
    [ComparisonMode::Repair].into_iter().chain(check).find_map(|mode| {
        let due = session.due_comparisons(mode, MAX_TABLES);
        let topic = &due.first()?.topic;
        let in_topic = due.iter().filter(|table| table.topic == *topic);
        Some((mode, in_topic.map(|table| table.oid).collect()))
    })
}

/// Returns all tables that have the topic of `tables`.
fn tables_in_topic(set: &TableSet, tables: &[TableOid]) -> BTreeSet<TableOid> {
    let all = &set.tables;
    let topic = all.iter().find(|table| tables.contains(&table.oid)).map(|table| &table.topic);
    all.iter().filter(|table| Some(&table.topic) == topic).map(|table| table.oid).collect()
}

/// Allows this round to write deletes. The tracker starts to track the keys that the topic's tables
/// write, so that the round does not delete a key that another table writes meanwhile.
async fn allow_deletes<S: BackfillSteps>(
    session: &mut BackfillSession<'_, S>,
    tables: &[TableOid],
) {
    let keys = NeighbourKeys::of(tables_in_topic(&session.set(), tables));
    session.steps.send(TrackerMessage::Neighbours(Box::new(keys))).await;
}

/// Whether a table may have rows that its topic lacks.
fn may_lack_rows(tables: &TablePositions, table: TableOid) -> bool {
    tables.snapshot_phase(table) != SnapshotPhase::Complete || tables.drift(table).next().is_some()
}

fn restores_only_values(tables: &TablePositions, table: TableOid) -> bool {
    tables.repair(table).is_some_and(|repair| repair.running && repair.only_values)
}

/// Describes a table whose round has just begun.
fn compared_table(
    settings: &BackfillSettings<'_>,
    view: &TrackerView,
    table: TableOid,
    in_topic: &BTreeSet<TableOid>,
) -> ComparedTable {
    let tables = &view.tables;
    let mut listed = view.listed_keys.get(&table).cloned().unwrap_or_default();
    if let Some(charset) = settings.charset {
        listed = listed.convert(|text| {
            let mut converted = Vec::new();
            if charset.decode(text, &mut converted) { converted } else { text.to_vec() }
        });
    }

    let scope = ChangelogScope { is_withheld: tables.is_withheld(table), listed };
    let history = TableHistory {
        changelog: tables.changelog(table).is_some().then_some(scope),
        has_predecessor: has_predecessor(tables, table, in_topic.iter().copied()),
        ..TableHistory::of(tables, table)
    };
    ComparedTable { only_values: restores_only_values(tables, table), history }
}

/// Returns the warnings about what a comparison has found, or what its repair is going to write.
fn warnings<S: BackfillSteps>(
    session: &BackfillSession<'_, S>,
    mode: ComparisonMode,
    table: TableOid,
    found: &TableDifferences<S::Keys>,
) -> Vec<TableEvent<'static>> {
    let mut warnings = Vec::new();
    if found.may_lack_deletes(mode)
        && session.set().rule(table).is_some_and(|rule| rule.operations.delete)
    {
        warnings.push(TableEvent::RecordsExpired);
    }

    let now = session.steps.wall_now();
    let invalid_ms = found.last_invalid_ms(session.settings.task, &session.tables(), table, now);
    warnings.extend(invalid_ms.map(TableEvent::InvalidRecordFound));

    if mode == ComparisonMode::Repair {
        warnings.extend(found.rejected_rows.clone().map(TableEvent::RowsRejected));
    }
    if mode == ComparisonMode::Repair && found.has_expired_records && found.missing > 0 {
        warnings.push(TableEvent::ChangelogBroken("a repair repeats the rows that have expired"));
    }
    warnings
}

fn is_transient(fault: &Fault) -> bool {
    fault.retry_class() != RetryClass::Permanent
}
