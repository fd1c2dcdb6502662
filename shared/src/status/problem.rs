//! An entry in the list of what is wrong with a task (docs/guides/monitoring.md#problems).

mod merge;
mod objects;
#[cfg(test)]
mod reference;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::objects::{of_tables, table_problems, topic_problems, verdict_problems};
use crate::documents::spec::{WalBudget, WalState};
use crate::{ByteSize, Fault, FaultKind, ProblemCause, Remedy};

/// What a problem means for the task's data, from the most harmful to the least. The default also
/// stands for a kind of a later release. The comments are the text of docs/reference/problems.md.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    strum::EnumString,
    strum::IntoStaticStr,
    strum::VariantArray,
)]
#[cfg_attr(test, derive(strum::EnumMessage))]
#[strum(serialize_all = "snake_case")]
pub enum ProblemKind {
    /// The task or its precheck has failed.
    ///
    /// Causes: An [error kind](errors.md), or a [precheck item](prechecks.md).
    Failed,
    /// The task or one of its shards cannot deliver.
    ///
    /// Causes: An error kind, `source_quota`, `target_quota` or `file_differs`.
    Blocked,
    /// A topic may have values that the document was meant to hide.
    ///
    /// Causes: A [warning's cause](#warnings-of-a-table), or `unrestricted_partition`.
    ColumnExposed,
    /// A table or a topic cannot be delivered, or an open transaction hides its records, while the
    /// others continue.
    ///
    /// Causes: An error kind, `changes_withheld` or `target_transaction`.
    PartlyBlocked,
    /// The delay is 10 s or more, and no error explains it.
    ///
    /// Causes: A [bottleneck](../guides/monitoring.md#why-a-task-is-behind).
    Behind,
    /// The slot retains more WAL than its [budget](../guides/postgresql.md#wal-retention), or than
    /// `max_slot_wal_keep_size`.
    ///
    /// Causes: `open_transaction`, `wal_budget` or `wal_unreserved`.
    WalRetained,
    /// A topic lacks rows, or may have wrong ones.
    ///
    /// Causes: A warning's cause, an error kind, a copy's [verdict](../guides/verify.md) `differs`,
    /// `incomplete`, `table_warnings`, `column_positions`, `inherited_compaction` or
    /// `records_rejected`.
    TopicDiffers,
    /// A table matches the document, but [is not
    /// replicated](../guides/tables.md#tables-that-are-left-out). Or a table that inherits from a
    /// selected table is neither selected nor excluded.
    ///
    /// Causes: An error kind, or `child_tables`.
    LeftOut,
    /// A revision was refused, or the task differs from its file.
    ///
    /// Causes: A precheck item, or `file_differs`.
    NotApplied,
    /// The task would not survive a failover of PostgreSQL, or can become a synchronous standby.
    /// The size or the holder of its WAL is unknown. A partition has another replica identity than
    /// its table. A dropped table's topic remains. The task cannot store all
    /// [restrictions](../guides/schema-changes.md#restricted-tables). A table's
    /// [exception](../guides/postgresql.md#publications-with-except) would go unnoticed. A periodic
    /// job does not work. A topic [cannot be compared](../guides/verify.md).
    ///
    /// Causes: `unknown`, `source_failover`, `synchronous_standby`, `wal_unknown`,
    /// `wal_holder_unknown`, `partition_identity`, `unstored_restrictions`, `uncompared_tables`, a
    /// [job](#periodic-jobs) or an error kind.
    #[default]
    Warning,
}

impl ProblemKind {
    /// All kinds, from the most harmful to the least.
    pub const ALL: &[Self] = <Self as strum::VariantArray>::VARIANTS;

    /// Returns the name used in the API, JSON output and metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns the name that people read.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Blocked => "blocked",
            Self::ColumnExposed => "column exposed",
            Self::PartlyBlocked => "partly blocked",
            Self::Behind => "behind",
            Self::WalRetained => "WAL retained",
            Self::TopicDiffers => "topic may differ",
            Self::LeftOut => "left out",
            Self::NotApplied => "not applied",
            Self::Warning => "warning",
        }
    }

    /// Whether data is being held back or disclosed.
    #[must_use]
    pub fn is_severe(self) -> bool {
        self <= Self::PartlyBlocked
    }
}

/// Something that is wrong with a task. Its texts never hold row values or secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// What it means for the task's data.
    pub kind: ProblemKind,
    /// A machine-readable name of the cause, such as `SourceLogin`, `changes_rejected` or
    /// `target_quota`.
    pub cause: String,
    /// What has the problem, such as `table public.orders` or `each of 2 topics (carts, orders)`.
    pub object: String,
    /// The affected tables or source topics. Empty if the problem concerns the whole task.
    pub names: Vec<String>,
    /// Describes the cause. It follows the object, and has no full stop.
    pub message: String,
    /// The next steps.
    pub remedy: Remedy,
    /// When it began in Unix milliseconds, or `None` if it has only just appeared.
    pub since_ms: Option<i64>,
    /// Whether it may have begun before `since_ms`, when the current leader first saw the task.
    pub may_be_older: bool,
}

impl Problem {
    /// Creates the problem that an error describes.
    #[must_use]
    pub fn new(kind: ProblemKind, fault: Fault) -> Self {
        Self {
            kind,
            cause: <&str>::from(fault.kind).to_owned(),
            object: fault.object,
            names: Vec::new(),
            message: fault.message,
            remedy: fault.remedy,
            since_ms: None,
            may_be_older: false,
        }
    }

    /// Returns the problem of a slot that retains more WAL than its budget, without a remedy.
    #[must_use]
    pub fn of_wal(budget: &WalBudget, retained_bytes: u64) -> Option<Self> {
        let (key, threshold) = match budget.state(retained_bytes) {
            WalState::Ok => return None,
            WalState::Warn => ("warn", budget.warn),
            WalState::Limit => ("limit", budget.limit),
        };

        let size = ByteSize(retained_bytes).rounded();
        let message = format!("retains {size} of WAL (walBudget.{key} is {threshold})");
        let fault = Fault::new(FaultKind::SourceState, "slot", message);
        Some(Self::new(ProblemKind::WalRetained, fault).caused_by("wal_budget"))
    }

    /// Whether the problem has several tables or topics, and its object does not name all of them.
    /// Only then are its names listed separately.
    #[must_use]
    pub fn object_omits_names(&self) -> bool {
        self.names.len() > 1 && !self.object.contains(&self.names.join(", "))
    }

    /// Whether the problem is that the target has rejected records.
    #[must_use]
    pub fn is_of_rejected_records(&self) -> bool {
        self.cause == ProblemCause::RecordsRejected.as_str()
    }

    /// Whether the problem is the verdict of comparing a topic with its source.
    #[must_use]
    pub fn is_of_verdict(&self) -> bool {
        matches!(self.cause.parse(), Ok(ProblemCause::Differs | ProblemCause::Unknown))
    }

    /// Sets a more specific cause than the kind of its error.
    #[must_use]
    pub fn caused_by(self, cause: &str) -> Self {
        Self { cause: cause.to_owned(), ..self }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.object, self.message)
    }
}
