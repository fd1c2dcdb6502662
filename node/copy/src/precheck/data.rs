//! Checks non-empty target topics against the task's `existingData` policy.

use tidewire_delivery::facts::KafkaRelease;
use tidewire_delivery::precheck::{MAX_LISTED, combined};
use tidewire_shared::documents::service_topics::exclusion;
use tidewire_shared::documents::spec::ExistingData;
use tidewire_shared::errors::remedy::delete_topic_command;
use tidewire_shared::status::precheck::CheckResult;
use tidewire_shared::{Remedy, counted};

use super::{CopyContext, PrecheckFinding, listed, loops};
use crate::CopiedTopic;
use crate::facts::CopyTopicFacts;

/// A target topic that contains records.
pub(super) struct NonEmptyTopic<'a> {
    pub(super) topic: String,
    /// The number of records. It is an upper bound, because transaction markers and compacted
    /// records also use offsets.
    records: i64,
    copy: &'a CopyTopicFacts,
}

/// Returns the target topics that contain records.
pub(super) fn non_empty<'a>(context: &'a CopyContext<'_>) -> Vec<NonEmptyTopic<'a>> {
    filter_non_empty(context.pairs())
}

/// Returns the non-empty target topics that the task has not written to yet.
pub(super) fn with_preexisting_data<'a>(context: &'a CopyContext<'_>) -> Vec<NonEmptyTopic<'a>> {
    filter_non_empty(context.pairs().filter(|(copied, _, _)| context.is_new(copied)))
}

fn filter_non_empty<'a>(
    pairs: impl Iterator<Item = (&'a CopiedTopic, Option<&'a CopyTopicFacts>, &'a CopyTopicFacts)>,
) -> Vec<NonEmptyTopic<'a>> {
    let non_empty = pairs.map(|(copied, _, copy)| NonEmptyTopic {
        topic: copied.target.clone(),
        records: copy.offsets.iter().flatten().map(|ends| (ends.end - ends.low).max(0)).sum(),
        copy,
    });
    non_empty.filter(|topic| topic.records > 0).collect()
}

/// Checks records that predate the task against `existingData`.
pub(super) fn existing(context: &CopyContext<'_>) -> PrecheckFinding {
    if let (Some(_), Err(fault)) = (context.positions_in, context.previous_targets) {
        // A warning is enough, because the task checks a new topic again before it writes to it.
        return PrecheckFinding::unknown(fault, "which topics are new to the task");
    }

    let new = context.pairs().filter(|(copied, _, _)| context.is_new(copied));
    let error =
        new.flat_map(|(_, _, copy)| &copy.offsets).find_map(|offsets| offsets.as_ref().err());
    if let Some(fault) = error {
        return PrecheckFinding::from_fault(fault);
    }

    let non_empty = with_preexisting_data(context);
    if non_empty.is_empty() {
        return PrecheckFinding::pass(if context.positions_in.is_some() {
            "the task resumes after the records it already copied"
        } else {
            "all target topics are empty"
        });
    }

    let found: Vec<String> = non_empty.iter().map(NonEmptyTopic::describe).collect();
    let found = listed(&found, ", ");
    let mut finding = policy(context, &non_empty, found);
    let exclusions: Vec<_> = non_empty.iter().filter_map(|topic| exclusion(&topic.topic)).collect();
    if !exclusions.is_empty() {
        finding.remedy = combined(&exclusions);
        finding.setting = None;
    }

    // In a loop, the target may be the source topic, so never suggest deleting or appending to it.
    match loops::check(context).result {
        CheckResult::Fail => PrecheckFinding {
            remedy: "fix the `loop` check first: these may be the source topics themselves".into(),
            ..finding
        },
        CheckResult::Pass | CheckResult::Warn => finding,
    }
}

/// Applies the `existingData` policy to non-empty target topics.
fn policy(
    context: &CopyContext<'_>,
    non_empty: &[NonEmptyTopic<'_>],
    found: String,
) -> PrecheckFinding {
    match context.task.existing_data {
        ExistingData::Stop => PrecheckFinding::fail(
            found,
            "a target topic is not empty, and existingData is stop",
            Remedy::from(
                "set existingData: append to keep the existing records, as when moving back after \
             a cutover",
            )
            .or("set existingData: rewrite to delete them once")
            .or("rename the target topics"),
        )
        .fixed_by("existingData", "append"),
        ExistingData::Append => PrecheckFinding::warn(
            found,
            "copied records will be appended after the existing records",
            "if the existing records are not wanted, set existingData: rewrite before the \
             first start. Keep them when taking over from MirrorMaker 2 or moving back after \
             a cutover",
        ),
        ExistingData::Rewrite => rewrite(context, non_empty, found),
    }
}

/// Checks that the brokers can delete the existing records.
fn rewrite(
    context: &CopyContext<'_>,
    non_empty: &[NonEmptyTopic<'_>],
    found: String,
) -> PrecheckFinding {
    if context.facts.target.is_before(KafkaRelease::V0_11) {
        return PrecheckFinding::fail(
            found,
            "existingData: rewrite is unavailable because brokers before 0.11 cannot delete \
             records",
            "delete and recreate these topics manually, or set existingData: append",
        )
        .fixed_by("existingData", "append");
    }

    let compacted: Vec<&NonEmptyTopic<'_>> =
        non_empty.iter().filter(|topic| topic.is_compacted_only()).collect();
    if !compacted.is_empty() {
        let found: Vec<String> = compacted.iter().map(|topic| topic.describe()).collect();
        let brokers = context.task.target.brokers.join(",");
        let commands = compacted
            .iter()
            .take(MAX_LISTED)
            .map(|topic| delete_topic_command(&brokers, &topic.topic));
        return PrecheckFinding::fail(
            listed(&found, ", "),
            "existingData: rewrite cannot delete records from topics that are only compacted \
             (cleanup.policy compact)",
            Remedy::from("delete the topics so that the task recreates them")
                .commands(commands)
                .or("set existingData: append"),
        );
    }

    let all: i64 = non_empty.iter().map(|topic| topic.records).sum();
    PrecheckFinding::warn(
        found,
        format!(
            "the first start deletes up to {} from {}",
            counted(all, "record"),
            counted(non_empty.len(), "topic")
        ),
        "if this is not intended, set existingData: append to keep the records",
    )
}

impl NonEmptyTopic<'_> {
    fn describe(&self) -> String {
        format!("{} holds up to {}", self.topic, counted(self.records, "record"))
    }

    fn is_compacted_only(&self) -> bool {
        let policy = self.copy.setting("cleanup.policy");
        policy.is_some_and(|setting| setting.value.split(',').all(|word| word.trim() != "delete"))
    }
}
