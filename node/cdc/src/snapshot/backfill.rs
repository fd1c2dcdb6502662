//! Decides what is read from the source besides the stream, in which order, and when it is
//! complete.
//!
//! The machine is an `async` function over [`BackfillSteps`]. Each `await` is one step, whose
//! result is all that the machine knows of the world, including the time. The node executes the
//! steps, and the model test replaces them (docs/adr/0059-run-backfills-as-steps.md).
//!
//! The *tracker* owns the state of the task's tables while the stream runs. The machine sends it
//! messages, and reads its state as a *view*. The *merger* places the chunks of rows that the
//! machine has read among the changes of the stream.
//!
//! * `steps`: what the machine can ask for.
//! * `schedule`: which tables are due for what.
//! * `session`: attempts, open writers and rate limits, which all reads share.
//! * `snapshot`, `repair`, `values`: the three kinds of read.
//! * `withholding`: the deadline for changes that wait for a repair.

mod repair;
mod schedule;
mod session;
mod snapshot;
mod steps;
mod values;
mod withholding;

use std::time::Duration;

use tidewire_shared::documents::spec::{Limits, PostgresTask, UnchangedValues};

use self::repair::Repairs;
pub use self::repair::{
    ComparedTable, ComparisonMode, ComparisonRequest, KeyLookup, LookupKey, LookupResult,
    RepairKeyStore, RepairPass, TableDifferences, TableOutcomes,
};
use self::session::BackfillSession;
use self::snapshot::Snapshots;
pub use self::steps::{
    BackfillSteps, ComparisonSteps, OpenSourceTransaction, PipelineSteps, ScanChunks, SourceSteps,
    StatusUpdate, dropped,
};
pub use self::withholding::withholding_events;
use crate::decode::Charset;

/// How often a condition at the source is checked while a table waits for it.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a table waits after its first error.
pub const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// How long a table waits for open transactions before that is reported.
pub const WRITER_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a task without snapshots checks whether a repair is due.
pub const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// The settings of a backfill, which do not change while it runs.
#[derive(Clone, Copy, Debug)]
pub struct BackfillSettings<'a> {
    /// The task's document.
    pub task: &'a PostgresTask,
    /// The rates at which rows are read.
    pub limits: Limits,
    /// The encoding of the stream's text; `None` for UTF-8.
    pub charset: Option<&'a Charset>,
    /// The shortest pause between two automatic comparisons of a table.
    pub repair_pause: Duration,
    /// Whether small tables are read like large ones. Only tests set this.
    pub has_small_inputs: bool,
}

/// Runs the snapshots, repairs and value lookups of a task, and never returns. Snapshots go
/// before repairs, unless a repair withholds changes. Rows that were delivered without a TOAST
/// value are read in between. An error postpones only the table that had the error.
pub async fn run<S: BackfillSteps>(settings: BackfillSettings<'_>, steps: S) {
    let mut session = BackfillSession::new(settings, steps);
    let mut snapshots = Snapshots::default();
    let mut repairs = Repairs::resume(&mut session);
    loop {
        let has_read_values = values::complete_rows(&mut session).await;

        if !session.has_urgent_repair()
            && let Some(table) = session.ready_snapshots().first().copied()
        {
            if let Err(fault) = Box::pin(snapshots.read(&mut session, table)).await {
                session.postpone(table, fault);
            }
            continue;
        }

        let has_run_round = Box::pin(repairs.run_round(&mut session)).await;
        if !has_run_round && !has_read_values {
            wait_for_work(&mut session).await;
        }
    }
}

/// Waits until the tracker's view changes, or it is time to check the schedule again. First closes
/// the connections to the source that an idle task does not need.
async fn wait_for_work<S: BackfillSteps>(session: &mut BackfillSession<'_, S>) {
    // A queued snapshot is not ready yet, for example after an error. It will need the connections.
    let has_queued_snapshots = !session.tables().pending.is_empty();
    if has_queued_snapshots {
        session.steps.wait_for_tracker(POLL_INTERVAL).await;
        return;
    }

    if session.settings.task.source.unchanged_values == UnchangedValues::Fetch {
        // Keep one connection for rows, because any update can cause a lookup of TOAST values.
        session.steps.set_parallelism(1);
    } else {
        session.steps.disconnect();
    }
    session.steps.wait_for_tracker(IDLE_INTERVAL).await;
}
