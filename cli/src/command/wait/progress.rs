//! Shows on stderr how a wait advances: a spinner or progress bar on a terminal, and occasional
//! lines elsewhere.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use tidewire_client::task::totals;
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::{FaultKind, TableReport, TableState, counted};

use crate::output::task::tables::describe_progress;
use crate::output::{OutputFormat, progress, warn};
use crate::terminal::show_progress;

/// Time between progress lines if stderr is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of table errors to print. One missing privilege can affect thousands of
/// tables.
const WARNINGS_MAX: usize = 20;

/// The display of one wait.
pub(super) struct WaitDisplay {
    format: OutputFormat,
    /// The spinner or progress bar. It is hidden unless stderr is a terminal.
    bar: ProgressBar,
    last_line: Option<Instant>,
    /// The expected rows of each snapshot seen so far, by OID. Reports omit finished snapshots.
    sizes: BTreeMap<u32, u64>,
    /// The table errors that were printed.
    warned: HashSet<(u32, FaultKind)>,
}

impl WaitDisplay {
    pub(super) fn new(format: OutputFormat) -> Self {
        let bar = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
        Self { format, bar, last_line: None, sizes: BTreeMap::new(), warned: HashSet::new() }
    }

    /// Shows the task's phase, or the snapshots and new errors of `tables`.
    pub(super) fn update(&mut self, task: &pb::Task, tables: &[TableReport]) {
        self.print_new_errors(tables);

        let pending: Vec<_> = tables.iter().filter(|table| table.snapshot.is_some()).collect();
        let running = pending.iter().find(|table| table.state == TableState::Snapshotting);
        let Some(current) = running.or_else(|| pending.first()) else {
            let records = totals(task).records;
            self.bar.set_style(ProgressStyle::default_spinner());
            let message =
                format!("task {}: {}, {}", task.name, task.phase, counted(records, "record"));
            return show_progress(&self.bar, &message);
        };

        let (done, total) = self.count_rows(&pending);
        let all = self.sizes.len();
        let finished = self.sizes.len() - pending.len();
        let message = format!(
            "snapshot of {}: {}; {finished} of {all} tables done",
            current.name,
            describe_progress(current)
        );

        if !self.bar.is_hidden() {
            let style = ProgressStyle::with_template("{spinner} [{bar:20}] {wide_msg}");
            self.bar.set_style(style.expect("a valid template").progress_chars("=> "));
            self.bar.set_length(total.max(1));
            self.bar.set_position(done);
            show_progress(&self.bar, &message);
        } else if self.last_line.is_none_or(|at| at.elapsed() >= LINE_INTERVAL) {
            self.last_line = Some(Instant::now());
            progress(self.format, &message);
        }
    }

    /// Returns the rows read and the rows expected, including the snapshots that have finished.
    fn count_rows(&mut self, pending: &[&TableReport]) -> (u64, u64) {
        let mut left = 0_u64;
        for table in pending {
            let snapshot = table.snapshot.unwrap_or_default();
            let size = snapshot.estimated_rows.unwrap_or(0).max(snapshot.rows);
            self.sizes.insert(table.oid, size);
            left = left.saturating_add(size - snapshot.rows);
        }
        let total = self.sizes.values().copied().fold(0, u64::saturating_add);
        (total.saturating_sub(left), total)
    }

    fn print_new_errors(&mut self, tables: &[TableReport]) {
        for table in tables {
            if let Some(fault) = &table.fault
                && table.state != TableState::LeftOut
                && self.warned.len() < WARNINGS_MAX
                && self.warned.insert((table.oid, fault.kind))
            {
                // A table with a held column has an error, but streams.
                let state = if table.state == TableState::Streaming { "" } else { " is waiting" };
                let mut text = format!("table {}{state}: {}", table.name, fault.message);
                if !fault.remedy.is_empty() {
                    text.push_str(&format!("; fix: {}", fault.remedy));
                }
                self.bar.suspend(|| warn(self.format, &text));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tidewire_shared::SnapshotProgress;

    use super::*;

    fn table(oid: u32, rows: u64, estimate: u64) -> TableReport {
        TableReport {
            state: TableState::Snapshotting,
            snapshot: Some(SnapshotProgress {
                rows,
                estimated_rows: Some(estimate),
                remaining_ms: None,
            }),
            ..TableReport::streaming(oid, format!("public.t{oid}"))
        }
    }

    #[test]
    fn finished_snapshots_stay_in_the_total() {
        let mut progress = WaitDisplay::new(OutputFormat::Json);
        assert_eq!(progress.count_rows(&[&table(1, 40, 100), &table(2, 0, 300)]), (40, 400));
        assert_eq!(progress.count_rows(&[&table(2, 30, 300)]), (130, 400));
        assert_eq!(progress.count_rows(&[&table(2, 350, 300)]), (450, 450));
    }
}
