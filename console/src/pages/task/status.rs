//! A task's status, with the values that several pages derive from it.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::time::Duration;

use tidewire_client::problem::TaskProblems;
use tidewire_client::task;
use tidewire_client::{Admin, CommandError};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::alert::v1::Alert;
use tidewire_proto::convert::required;
use tidewire_proto::task::v1::task_spec::Kind;
use tidewire_shared::{
    Counters, Health, Phase, Problem, ProblemKind, TaskOperation, TaskSpec, TopicHold,
};

use crate::context::RequestContext;
use crate::format::{FormatNumber, FormatText};

/// A task as the API reports it.
pub(crate) struct ReportedTask {
    pub(crate) reported: pb::Task,
    problems: TaskProblems,
}

impl Deref for ReportedTask {
    type Target = pb::Task;

    fn deref(&self) -> &pb::Task {
        &self.reported
    }
}

impl ReportedTask {
    pub(crate) fn new(reported: pb::Task) -> Result<Self, CommandError> {
        Ok(Self { problems: TaskProblems::of(&reported)?, reported })
    }

    pub(crate) async fn fetch(cx: &RequestContext, name: &str) -> Result<Self, CommandError> {
        let request = pb::GetTaskRequest { name: name.to_owned() };
        let response = cx.reader().call(&format!("task {name}"), request, Admin::get_task).await?;
        Self::new(response.task.unwrap_or_default())
    }

    pub(crate) fn spec(&self) -> Result<TaskSpec, CommandError> {
        Ok(required("task.spec", self.reported.spec.clone())?)
    }

    pub(crate) fn title(&self) -> &str {
        if self.display_name.trim().is_empty() { &self.name } else { &self.display_name }
    }

    pub(crate) fn is_synchronizing(&self) -> bool {
        self.is(Phase::Synchronizing)
    }

    pub(crate) fn has_failed_precheck(&self) -> bool {
        self.is(Phase::PrecheckFailed)
    }

    pub(crate) fn is_copy(&self) -> bool {
        matches!(
            self.reported.spec.as_ref().and_then(|spec| spec.kind.as_ref()),
            Some(Kind::KafkaToKafka(_))
        )
    }

    /// Whether the task's state allows an action.
    pub(crate) fn allows(&self, action: TaskOperation) -> bool {
        self.reported.allows(action)
    }

    /// Returns the problems, the most harmful first. A task in a list of tasks has only its first
    /// problem.
    pub(crate) fn problems(&self) -> &[Problem] {
        &self.problems.entries
    }

    /// Whether a problem stops the delivery of a table or a source topic, or of a part of it.
    pub(crate) fn is_blocked(&self, object: &str) -> bool {
        self.problems().iter().any(|problem| {
            problem.kind == ProblemKind::PartlyBlocked
                && problem.names.iter().any(|name| name == object)
        })
    }

    /// Counts the problems after the first.
    pub(crate) fn other_problems(&self) -> usize {
        self.problems.others()
    }

    pub(crate) fn firing_alerts(&self) -> impl Iterator<Item = &Alert> {
        self.alerts.iter().filter(|alert| alert.is_firing())
    }

    pub(crate) fn has_firing_alert(&self) -> bool {
        self.firing_alerts().next().is_some()
    }

    pub(crate) fn needs_attention(&self) -> bool {
        !self.problems().is_empty() || self.is_silent() || self.has_firing_alert()
    }

    /// Returns a sort key that puts the tasks that need attention first, ordered by their most
    /// harmful problems.
    pub(crate) fn rank(&self) -> (bool, ProblemKind) {
        let kind = self.problems().first().map_or(ProblemKind::Warning, |problem| problem.kind);
        (!self.needs_attention(), kind)
    }

    /// Returns the health with the number of problems, such as `Healthy, 2 problems`.
    pub(crate) fn headline(&self) -> String {
        let is_unknown = self.health() == Some(Health::Unknown);
        let health = if is_unknown { "Health unknown".to_owned() } else { self.health.label() };
        if self.problems().is_empty() {
            return health;
        }

        match self.other_problems() {
            0 => format!("{health}, 1 problem"),
            others => format!("{health}, {} problems", (others + 1).grouped()),
        }
    }

    pub(crate) fn headline_tone(&self) -> &'static str {
        match self.problems().first() {
            Some(problem) if problem.kind.is_severe() => "bad",
            Some(_) => "warn",
            None if self.is_silent() => "warn",
            None => self.health.tone(),
        }
    }

    /// Returns the tone of a complete cutover, which is a success only if no problem remains.
    pub(crate) fn cutover_tone(&self) -> &'static str {
        if self.problems().is_empty() { "good" } else { "warn" }
    }

    pub(crate) fn is_topic_cut_over(&self, topic: &str) -> bool {
        self.hold(topic) == Some(TopicHold::CutOver)
    }

    pub(crate) fn cut_over_topics(&self) -> BTreeSet<String> {
        self.held_topics.keys().filter(|topic| self.is_topic_cut_over(topic)).cloned().collect()
    }

    /// Whether the task was synchronizing at its last report, but that report is outdated.
    pub(crate) fn is_silent(&self) -> bool {
        self.is_synchronizing() && !self.is_reporting()
    }

    /// Whether the shard reports are current. Those of a stopped task or a silent node are not.
    fn is_reporting(&self) -> bool {
        self.is_synchronizing() && self.health() != Some(Health::Unknown)
    }

    pub(crate) fn delay(&self) -> Option<Duration> {
        if self.is_silent() && self.problems().is_empty() {
            return None;
        }
        task::delay_ms(self).map(Duration::from_millis)
    }

    pub(crate) fn is_caught_up(&self) -> bool {
        task::caught_up(self)
    }

    #[allow(clippy::cast_possible_truncation, reason = "the cast saturates")]
    pub(crate) fn records_per_second(&self) -> Option<u64> {
        self.is_reporting().then(|| {
            let rate: f64 = self.reports().map(|report| report.records_per_second).sum();
            rate.round() as u64
        })
    }

    /// Returns the retained WAL in bytes, or the lag of a copy in offsets. Returns `None` if there
    /// is no current measurement.
    pub(crate) fn backlog(&self) -> Option<u64> {
        if self.is_copy() {
            return if self.unknown_lag_topics.is_empty() { self.lag } else { None };
        }
        let is_measured = !self.wal_stale && (self.is_reporting() || self.idle_wal_bytes > 0);
        is_measured.then(|| task::wal_retained_bytes(self))
    }

    /// Whether the lag of 0 that a shard reports for a source topic is not a measurement.
    pub(crate) fn has_unknown_lag(&self, topic: &str) -> bool {
        self.unknown_lag_topics.binary_search_by_key(&topic, String::as_str).is_ok()
    }

    pub(crate) fn counters(&self) -> Counters {
        task::totals(self)
    }

    pub(crate) fn nodes(&self) -> Vec<&str> {
        let nodes = self.shards.iter().map(|shard| &*shard.node).filter(|node| !node.is_empty());
        nodes.collect::<BTreeSet<_>>().into_iter().collect()
    }
}
