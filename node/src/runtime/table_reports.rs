//! The reports of a shard's tables. They record their changes, so that a heartbeat can leave out
//! the tables that the leader already has.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};

use tidewire_shared::{TableActivity, TableOid, TableReport};

/// A moment in the history of table reports. It is unique within the process, so that it cannot be
/// mistaken for a moment of another supervisor of the same shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReportVersion(u64);

impl ReportVersion {
    fn next() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// The reports that a reader lacks.
#[derive(Debug)]
pub(crate) struct TableChanges {
    pub(crate) reports: Vec<TableReport>,
    /// The index of each of them among all tables. `None` if they are all tables.
    pub(crate) indexes: Option<Vec<u32>>,
    /// What the reader has afterwards.
    pub(crate) version: ReportVersion,
}

#[derive(Debug)]
pub(crate) struct TableReports {
    reports: Vec<TableReport>,
    /// When each report last changed.
    changed_at: Vec<ReportVersion>,
    /// When the list of tables last changed.
    listed_at: ReportVersion,
    /// The index of each published table.
    indexes: HashMap<TableOid, usize>,
    /// The activity of each table. Unlike its report, it outlasts a restart of the pipeline.
    activity: BTreeMap<TableOid, TableActivity>,
}

impl Default for TableReports {
    fn default() -> Self {
        Self {
            reports: Vec::new(),
            changed_at: Vec::new(),
            listed_at: ReportVersion::next(),
            indexes: HashMap::new(),
            activity: BTreeMap::new(),
        }
    }
}

impl TableReports {
    pub(crate) fn all(&self) -> &[TableReport] {
        &self.reports
    }

    /// Replaces the list of tables.
    pub(crate) fn replace_all(&mut self, mut reports: Vec<TableReport>) {
        for report in &mut reports {
            report.activity = Some(self.activity_of(TableOid(report.oid)));
        }
        // Prune the totals of tables that have left the report. Dropped tables would otherwise
        // accumulate.
        if self.activity.len() > 2 * reports.len() {
            let listed = reports.iter().map(|report| TableOid(report.oid));
            self.activity = listed.filter_map(|table| self.activity.remove_entry(&table)).collect();
        }

        let published = reports.iter().enumerate().filter(|(_, report)| report.published);
        self.indexes = published.map(|(index, report)| (TableOid(report.oid), index)).collect();
        self.listed_at = ReportVersion::next();
        self.changed_at = vec![self.listed_at; reports.len()];
        self.reports = reports;
    }

    /// Replaces the report of a published table.
    pub(crate) fn replace(&mut self, report: TableReport) {
        let table = TableOid(report.oid);
        let report = TableReport { activity: Some(self.activity_of(table)), ..report };
        if let Some(&index) = self.indexes.get(&table)
            && self.reports[index] != report
        {
            self.reports[index] = report;
            self.changed_at[index] = ReportVersion::next();
        }
    }

    /// Counts the committed changes of a table.
    pub(crate) fn add_activity(&mut self, table: TableOid, activity: TableActivity) {
        let total = self.activity.entry(table).or_default();
        *total += activity;
        if let Some(&index) = self.indexes.get(&table) {
            self.reports[index].activity = Some(*total);
            self.changed_at[index] = ReportVersion::next();
        }
    }

    fn activity_of(&self, table: TableOid) -> TableActivity {
        self.activity.get(&table).copied().unwrap_or_default()
    }

    /// Returns the reports that have changed since the reader's `known` version. Returns all
    /// reports if the reader has no version, or if the list of tables has changed since then.
    pub(crate) fn changes_since(&self, known: Option<ReportVersion>) -> TableChanges {
        let version = ReportVersion::next();
        let Some(known) = known.filter(|known| *known > self.listed_at) else {
            return TableChanges { reports: self.reports.clone(), indexes: None, version };
        };
        let changed = (0..).zip(&self.changed_at).filter(|(_, changed_at)| **changed_at > known);
        let indexes: Vec<u32> = changed.map(|(index, _)| index).collect();
        let reports = indexes.iter().map(|index| self.reports[*index as usize].clone()).collect();
        TableChanges { reports, indexes: Some(indexes), version }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(oid: u32) -> TableReport {
        TableReport::streaming(oid, format!("public.t{oid}"))
    }

    fn oids(changes: &TableChanges) -> Vec<u32> {
        changes.reports.iter().map(|report| report.oid).collect()
    }

    #[test]
    fn a_reader_gets_only_the_tables_that_changed_since_its_version() {
        let mut reports = TableReports::default();
        reports.replace_all(vec![table(7), table(8), table(9)]);
        let first = reports.changes_since(None);
        assert_eq!((oids(&first), first.indexes), (vec![7, 8, 9], None));

        reports.replace(table(7));
        reports.replace(TableReport { incomplete: true, ..table(8) });
        reports.add_activity(TableOid(9), TableActivity { inserts: 2, ..Default::default() });
        let second = reports.changes_since(Some(first.version));
        assert_eq!((oids(&second), second.indexes), (vec![8, 9], Some(vec![1, 2])));

        let third = reports.changes_since(Some(second.version));
        assert_eq!(third.indexes, Some(vec![]));
    }

    #[test]
    fn a_new_list_is_sent_whole_and_keeps_the_activity() {
        let mut reports = TableReports::default();
        reports.replace_all(vec![table(7)]);
        reports.add_activity(TableOid(7), TableActivity { inserts: 2, ..Default::default() });
        let known = reports.changes_since(None).version;

        reports.replace_all(vec![table(6), table(7)]);
        let changes = reports.changes_since(Some(known));
        assert_eq!((oids(&changes), &changes.indexes), (vec![6, 7], &None));
        assert_eq!(changes.reports[1].activity.unwrap().inserts, 2);
        assert_eq!(TableReports::default().changes_since(Some(changes.version)).indexes, None);
    }
}
