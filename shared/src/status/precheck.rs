//! Precheck reports and the waivers that users apply to them.

mod catalog;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Fault, FaultKind, Remedy};

pub use catalog::{ItemRule, item_rule, item_rules};

/// The result of one precheck item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CheckResult {
    /// The requirement is met.
    Pass,
    /// The task can run, but the operator should review the finding.
    Warn,
    /// The task must not start.
    Fail,
}

/// One item of a precheck report. Item names are listed in docs/reference/prechecks.md.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckItem {
    /// Stable name of the item, like `wal_level`.
    pub name: String,
    /// Pass, warn or fail.
    pub result: CheckResult,
    /// The observed value or state.
    pub found: String,
    /// An explanation of the finding.
    pub message: String,
    /// The steps that repair it; empty on pass.
    pub remedy: Remedy,
    /// Whether a user may override this failure, because it neither loses data nor harms the
    /// source.
    #[serde(default)]
    pub overridable: bool,
    /// The user's waiver, if it affects this item.
    #[serde(default)]
    pub waiver: Option<Waiver>,
    /// A change to the document that resolves the finding. It is not stored.
    #[serde(skip)]
    pub setting: Option<SuggestedSetting>,
}

/// A value for one key of a task document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuggestedSetting {
    /// The key's path, such as `target.createTopics.enabled`.
    pub key: String,
    /// The value, as a YAML scalar.
    pub value: String,
}

impl CheckItem {
    /// The name of the only item of a precheck that could not run.
    pub const NOT_RUN: &str = "precheck";
    /// The name of the item that a user overrides to share topics with other writers.
    pub const TOPIC_COLLISION: &str = "topic_collision";
    /// The name of the item that lists the hidden rows and columns which an edit would deliver.
    pub const REVEALED_DATA: &str = "revealed_data";

    /// Describes the finding as an error. What was found comes first, because it is the subject of
    /// the message if a server or a secret could not be used.
    #[must_use]
    pub fn fault(&self) -> Fault {
        let Self { name, found, message, remedy, .. } = self;
        let finding = if found.is_empty() || found == name {
            message.clone()
        } else if found.contains('\n') {
            format!("{message}: {}", found.replace('\n', "; "))
        } else {
            format!("{found}: {message}")
        };
        let fault = if name == Self::NOT_RUN {
            Fault::new(FaultKind::Configuration, "precheck", format!("could not run: {finding}"))
        } else {
            Fault::new(FaultKind::Configuration, format!("precheck {name}"), finding)
        };
        fault.remedy(remedy)
    }

    /// Whether the item prevents the task from starting.
    #[must_use]
    pub fn blocks(&self) -> bool {
        let overridden =
            self.waiver.as_ref().is_some_and(|waiver| waiver.kind == WaiverKind::Overridden);
        self.result == CheckResult::Fail && !(self.overridable && overridden)
    }
}

/// How a user waives a precheck item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WaiverKind {
    /// Acknowledges a warning.
    Ignored,
    /// Lets the task start despite an overridable failure.
    Overridden,
}

/// A user's decision to ignore or override a precheck item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiver {
    /// Whether the item is ignored or overridden.
    pub kind: WaiverKind,
    /// Self-reported identity of the user.
    pub by: String,
    /// Creation time, in Unix milliseconds.
    pub at_ms: i64,
}

/// A task's waivers, by item name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waivers(BTreeMap<String, Waiver>);

impl Waivers {
    /// Records a waiver. An `Ignored` waiver never replaces an `Overridden` one.
    pub fn add(&mut self, item: &str, waiver: Waiver) {
        if self.0.get(item).is_none_or(|present| present.kind <= waiver.kind) {
            self.0.insert(item.to_owned(), waiver);
        }
    }

    /// Whether a failure of the item is overridden.
    #[must_use]
    pub fn overrides(&self, item: &str) -> bool {
        self.0.get(item).is_some_and(|waiver| waiver.kind == WaiverKind::Overridden)
    }

    /// Returns the item's waiver if it acknowledges a warning or overrides an overridable failure.
    fn effective_for(&self, item: &CheckItem) -> Option<&Waiver> {
        self.0.get(&item.name).filter(|waiver| match item.result {
            CheckResult::Pass => false,
            CheckResult::Warn => true,
            CheckResult::Fail => item.overridable && waiver.kind == WaiverKind::Overridden,
        })
    }
}

/// IDs of a task's Kafka clusters. Broker addresses cannot identify a cluster, because it may have
/// many.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterIds {
    /// Source cluster ID, or `None` if it is unknown or the source is not Kafka.
    pub source: Option<String>,
    /// Target cluster ID, if known.
    pub target: Option<String>,
}

/// The results of one precheck run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrecheckReport {
    /// Completion time, in Unix milliseconds.
    pub at_ms: i64,
    /// Items in the order they were checked.
    pub items: Vec<CheckItem>,
}

impl PrecheckReport {
    /// Whether the task may start: every failed item is overridden.
    #[must_use]
    pub fn passed(&self) -> bool {
        !self.items.iter().any(CheckItem::blocks)
    }

    /// Attaches the applicable waivers to the items.
    #[must_use]
    pub fn waived(mut self, waivers: &Waivers) -> Self {
        for item in &mut self.items {
            item.waiver = waivers.effective_for(item).cloned();
        }
        self
    }
}

#[cfg(test)]
mod tests;
