//! The additional steps in the repair or the check of a table that has a changelog.

use std::collections::BTreeMap;

use tidewire_node_core::cdc::snapshot::ReaderEvent;
use tidewire_node_core::cdc::table_state::TableEvent;
use tidewire_node_core::cdc::verify::{ChangelogScope, Continuity};
use tidewire_shared::{DriftCause, TableOid};

use super::ReadLoop;
use crate::cdc::verify::{Differences, Mode};
use crate::clock::now_ms;

impl ReadLoop<'_> {
    pub(super) fn has_changelog(&self, table: TableOid) -> bool {
        self.link.view().tables.changelog(table).is_some()
    }

    /// The keys that have changed since an earlier pipeline began a comparison are not known.
    pub(super) fn discard_changelog_comparison(&self) {
        let comparison = &mut self.snapshots.context.state.lock().comparison;
        if comparison.iter().flat_map(|it| &it.tables).any(|table| self.has_changelog(*table)) {
            *comparison = None;
        }
    }

    /// Describes the changelogs among the tables whose round has just begun.
    pub(super) fn changelog_scopes(
        &self,
        tables: &[TableOid],
    ) -> BTreeMap<TableOid, ChangelogScope> {
        let view = self.link.view();
        let scope = |table: TableOid| {
            let mut listed = view.listed_keys.get(&table).cloned().unwrap_or_default();
            if let Some(charset) = &self.snapshots.charset {
                listed = listed.convert(|text| {
                    let mut converted = Vec::new();
                    if charset.decode(text, &mut converted) { converted } else { text.to_vec() }
                });
            }
            (table, ChangelogScope { is_withheld: view.tables.is_withheld(table), listed })
        };
        tables.iter().copied().filter(|table| self.has_changelog(*table)).map(scope).collect()
    }

    /// Warns about the invalid records that a comparison has found, or that its repair is going to write.
    pub(super) async fn report_invalid_records(
        &self,
        table: TableOid,
        mode: Mode,
        differences: &Differences,
    ) {
        let Continuity { last_conflict_ms, last_orphan_ms } = differences.continuity;
        let orphan_ms = last_orphan_ms.filter(|at_ms| {
            self.may_have_lacked_rows(table, differences) && !self.is_due_for_compaction(*at_ms)
        });
        if let Some(at_ms) = last_conflict_ms.max(orphan_ms) {
            self.link.send(ReaderEvent::Table(table, TableEvent::InvalidRecordFound(at_ms))).await;
        }
        if mode == Mode::Repair && differences.has_expired_records && differences.missing > 0 {
            let event = TableEvent::ChangelogBroken("a repair repeats the rows that have expired");
            self.link.send(ReaderEvent::Table(table, event)).await;
        }
    }

    /// Whether the stream may have delivered changes of rows that the topic never had.
    fn may_have_lacked_rows(&self, table: TableOid, differences: &Differences) -> bool {
        let tables = self.link.view().tables;
        let has_new_keys = differences.extra > 0 && !tables.is_withheld(table);
        let replaces_snapshot = tables.changelog(table).is_some_and(|it| it.replaces_snapshot);
        tables.incomplete.contains(&table)
            || (replaces_snapshot && !differences.has_expired_records)
            || tables.drift(table).any(|cause| match cause {
                DriftCause::PartitionAttached
                | DriftCause::ChangesMissed
                | DriftCause::ChangesRejected
                | DriftCause::ChangesSkipped => true,
                DriftCause::Rewritten | DriftCause::ColumnChanged => has_new_keys,
                _ => false,
            })
    }

    fn is_due_for_compaction(&self, record_ms: i64) -> bool {
        let age_ms = u128::from(now_ms().abs_diff(record_ms));
        let lag = self.snapshots.task.target.create_topics.as_ref().and_then(|it| it.compact_after);
        lag.is_some_and(|lag| age_ms >= lag.duration().as_millis())
    }

    /// Ends a round that has written all its differences.
    pub(super) async fn end_round(&mut self, table: TableOid, differences: &Differences) {
        if differences.leftover.is_some() && self.link.view().tables.is_withheld(table) {
            let message = "may lack changes that its repair has withheld and could not write";
            let event = TableEvent::Drifted(DriftCause::ChangesMissed, message);
            self.link.send(ReaderEvent::Table(table, event)).await;
        }
        self.link.send(ReaderEvent::RoundWritten(table)).await;
        self.end_attempt().await;
    }
}
