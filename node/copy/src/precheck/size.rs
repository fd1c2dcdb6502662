//! Checks that the largest possible source record fits within the task's and the target's size
//! limits.

use tidewire_delivery::precheck::combined;
use tidewire_delivery::precheck::topics::alter_config;
use tidewire_shared::ByteSize;

use super::{CopyContext, PrecheckFinding, lines, listed};
use crate::configs::MAX_BYTES as MAX;
use crate::facts::AclOperation;
use crate::{is_synced_config, may_relax};

/// Overhead of a single-record batch, including an allowance for headers.
const BATCH_OVERHEAD: u64 = 1 << 10;
/// Kafka's default `message.max.bytes`.
const DEFAULT_MAX_BYTES: u64 = 1_048_588;

/// Compares the source and target `max.message.bytes` with `limits.recordBytes`.
pub(super) fn check(context: &CopyContext<'_>) -> PrecheckFinding {
    let task_limit = context.task.record_limit();
    let sync = context.task.effective_sync();
    let mut above_task_limit = Vec::new();
    let mut small_targets = Vec::new();
    let mut unknown = Vec::new();
    let mut remedies = Vec::new();
    let mut largest = 0;

    for copied in &context.copies {
        let Some(original) = context.facts.source.topic(&copied.source.name) else { continue };
        let existing = context.facts.target.topic(&copied.target);
        let is_reported = existing.is_none_or(|copy| copy.number(MAX).is_some());
        let source = if is_reported { bytes(original.number(MAX)) } else { None };
        let Some(source) = source else {
            unknown.push(format!(
                "the size limit of {} or of its target is unknown",
                copied.source.name
            ));
            continue;
        };

        if task_limit.is_some_and(|limit| source > limit.saturating_add(BATCH_OVERHEAD)) {
            largest = largest.max(source);
            above_task_limit.push(format!(
                "{} allows records up to {}",
                copied.source.name,
                ByteSize(source)
            ));
        }

        let required = task_limit.map_or(source, |limit| limit.min(source));
        // The task raises the limit itself when a record needs it.
        let copy = existing
            .filter(|copy| !may_relax(MAX, &sync) || !copy.allows(AclOperation::AlterConfigs));
        if let Some(target) = copy.and_then(|copy| bytes(copy.number(MAX)))
            && target < required
        {
            small_targets.push(format!(
                "{} accepts only up to {}",
                copied.target,
                ByteSize(target)
            ));
            let setting = format!("{MAX}={source}");
            remedies.push(alter_config(&context.task.target.brokers, &copied.target, &setting));
        }

        let gets_own_limit =
            is_synced_config(MAX, &sync) || context.task.new_topics.configs.contains_key(MAX);
        if context.facts.target.is_missing(&copied.target)
            && !gets_own_limit
            && required > DEFAULT_MAX_BYTES
        {
            unknown.push(format!(
                "{} will be created with the target's default size limit",
                copied.target
            ));
        }
    }

    if !above_task_limit.is_empty() {
        remedies.insert(0, format!("set limits.recordBytes: {}", ByteSize(largest)).into());
    }
    let task_limit = task_limit.map(|limit| format!("limits.recordBytes is {}", ByteSize(limit)));
    let found = [above_task_limit, small_targets].concat();
    if !found.is_empty() {
        return PrecheckFinding::fail(
            [listed(&found, "; ")].into_iter().chain(task_limit).collect::<Vec<_>>().join("; "),
            "an oversized record blocks its partition",
            combined(&remedies),
        )
        .overridable();
    }

    if !unknown.is_empty() {
        return PrecheckFinding::warn(
            lines(&unknown),
            "a record larger than the target's limit blocks its partition",
            format!("create or alter these target topics to have the same {MAX} as their source"),
        );
    }

    PrecheckFinding::pass(
        task_limit.unwrap_or_else(|| "the target accepts what the source does".to_owned()),
    )
}

fn bytes(number: Option<i64>) -> Option<u64> {
    number.and_then(|number| u64::try_from(number).ok())
}
