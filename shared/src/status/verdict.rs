//! What is known about whether a topic is right (docs/guides/verify.md).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::topic_hold::late_records_remedy;
use crate::{Fault, FaultKind, Problem, ProblemCause, ProblemKind, Remedy};

/// The number of comparisons in a row that must fail before a verdict becomes unknown.
pub const MAX_FAILED_COMPARISONS: u32 = 3;
/// A comparison is recent for this long after its end.
pub const RECENT_COMPARISON_AGE: Duration = Duration::from_mins(10);

/// How long a topic waits after its last comparison.
#[derive(Clone, Copy, Debug)]
pub struct ComparisonIntervals {
    /// The value of `verifyInterval`.
    pub regular: Duration,
    /// The wait after the first comparison that fails, which is a minute except in tests.
    pub first_retry: Duration,
}

impl ComparisonIntervals {
    /// By how much a wait grows each time.
    const BACKOFF_FACTOR: u32 = 4;
    /// The longest wait of a signal, as a multiple of `first_retry`.
    const MAX_SIGNAL_FACTOR: u32 = 5;

    /// Returns the wait after this many comparisons in a row have failed.
    #[must_use]
    pub fn after_failures(self, failures: u32) -> Duration {
        if failures == 0 { self.regular } else { self.backoff(failures) }
    }

    /// Returns the wait of a topic that has a signal, if this many `recent` comparisons have
    /// preceded its last one. Many signals have harmless causes that last.
    #[must_use]
    pub fn after_signal(self, recent: u32) -> Duration {
        self.backoff(recent).min(self.first_retry * Self::MAX_SIGNAL_FACTOR)
    }

    fn backoff(self, count: u32) -> Duration {
        let factor = count.checked_sub(1).map_or(0, |n| Self::BACKOFF_FACTOR.saturating_pow(n));
        self.first_retry.saturating_mul(factor).min(self.regular)
    }
}

/// The result of comparing a topic with its source. Stored with bincode and by name.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    strum::EnumString,
    strum::IntoStaticStr,
)]
#[strum(serialize_all = "snake_case")]
pub enum VerdictKind {
    /// Everything was compared, and nothing differs.
    Matched,
    /// A part was compared, and nothing in it differs.
    Sampled,
    /// The topic differs from its source.
    Differs,
    /// Neither could be shown. Also stands for a kind of a later release.
    #[default]
    Unknown,
}

impl VerdictKind {
    /// Returns the name used in the API and in JSON output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The verdict on one table or copied topic. Stored with bincode, so it cannot change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TopicVerdict {
    /// What the comparison has shown.
    pub kind: VerdictKind,
    /// When the comparison ended, in Unix milliseconds. `None` if there has been none.
    pub at_ms: Option<i64>,
    /// What was covered, what differs, or why that is unknown. It has no row values.
    pub reason: String,
    /// What corrects the topic, or makes a comparison possible.
    pub remedy: Remedy,
    /// Whether this is no problem, because the document has chosen it or a user has dismissed it.
    pub is_accepted: bool,
}

impl TopicVerdict {
    /// Creates the verdict of a comparison that ended at `at_ms`.
    #[must_use]
    pub fn new(kind: VerdictKind, at_ms: i64, reason: impl Into<String>) -> Self {
        Self { kind, at_ms: Some(at_ms), reason: reason.into(), ..Self::default() }
    }

    /// Creates the verdict of a topic that is not compared at present, which is no problem.
    #[must_use]
    pub fn uncompared(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), is_accepted: true, ..Self::default() }
    }

    /// Creates the verdict of a topic that awaits its first comparison, or has no schedule.
    #[must_use]
    pub fn initial(has_schedule: bool) -> Self {
        Self::uncompared(if has_schedule {
            "not compared yet"
        } else {
            "no comparison is scheduled"
        })
    }

    /// Creates the verdict of a cut-over topic whose source has `records` after the copied offsets.
    #[must_use]
    pub fn of_late_records(topic: &str, records: &str, at_ms: i64) -> Self {
        let reason = format!("its source has {records} that the cutover did not copy");
        Self {
            remedy: late_records_remedy(topic),
            ..Self::new(VerdictKind::Differs, at_ms, reason)
        }
    }

    /// Whether a user has to act.
    #[must_use]
    pub fn is_problem(&self) -> bool {
        matches!(self.kind, VerdictKind::Differs | VerdictKind::Unknown) && !self.is_accepted
    }

    /// Whether this verdict takes the place of an `earlier` one. Only a comparison of everything
    /// can disprove a difference.
    #[must_use]
    pub fn replaces(&self, earlier: &Self) -> bool {
        earlier.kind != VerdictKind::Differs
            || earlier.is_accepted
            || matches!(self.kind, VerdictKind::Matched | VerdictKind::Differs)
    }

    /// Returns the problem of `object`, if this verdict is one. `dismissal` is the command that
    /// accepts it.
    #[must_use]
    pub fn problem(&self, object: String, dismissal: String) -> Option<Problem> {
        let (kind, cause, message, acceptance) = match self.kind {
            _ if !self.is_problem() => return None,
            VerdictKind::Differs => (
                ProblemKind::TopicDiffers,
                ProblemCause::Differs,
                self.reason.clone(),
                "accept the difference",
            ),
            _ => (
                ProblemKind::Warning,
                ProblemCause::Unknown,
                format!("cannot be compared: {}", self.reason),
                "accept that for good",
            ),
        };
        let remedy = self.remedy.clone().or(Remedy::run(acceptance, dismissal));
        let fault = Fault::new(FaultKind::TargetState, object, message).remedy(remedy);
        Some(Problem::new(kind, fault).caused_by(cause.as_str()))
    }
}
