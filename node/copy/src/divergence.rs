//! Explains a partition in which one of the two logs has lost records since they were copied.
//!
//! A position marks both cases as `diverged`. If the target has lost records, the partition's
//! offset map also ends before its position, at the first source offset that has no copy.

use tidewire_shared::{Fault, FaultKind, OffsetMap, Remedy, TopicPosition};

/// Returns the error of a partition that is marked as diverged.
#[must_use]
pub fn recorded_divergence(
    topic: &str,
    partition: u32,
    target_topic: &str,
    recorded: &TopicPosition,
) -> Option<Fault> {
    recorded.diverged.get(&partition)?;
    let next = recorded.partitions.get(&partition)?.next;
    let map = recorded.maps.get(&partition);
    map.and_then(|map| lost_copies(topic, partition, target_topic, map, next))
        .or_else(|| Some(diverged_source(topic, partition, next)))
}

/// Returns an error if the target has lost copied records. That is the case if `map`, which covers
/// the records that the target still has, ends before the source offset `next`.
#[must_use]
pub fn lost_copies(
    topic: &str,
    partition: u32,
    target_topic: &str,
    map: &OffsetMap,
    next: i64,
) -> Option<Fault> {
    let first = map.points.last().filter(|last| last.source < next)?.source;
    let object = format!("target topic {target_topic}, partition {partition}");
    let message = format!(
        "has lost the copies of source offsets {first} to {}: its log was truncated, as after an \
         unclean leader election",
        next - 1
    );
    let rewind = |to| format!("tidewire task rewind <task> --to {topic}/{partition}={to} --yes");
    let remedy = Remedy::run("copy the records again", rewind(first))
        .or(Remedy::run("continue without them", rewind(next)));
    Some(Fault::new(FaultKind::TargetHistory, object, message).remedy(remedy))
}

/// Returns the error for a source log that does not continue the records below the position `next`.
#[must_use]
pub fn diverged_source(topic: &str, partition: u32, next: i64) -> Fault {
    let object = format!("source topic {topic}, partition {partition}");
    let message = format!(
        "was truncated or recreated after the task had copied up to offset {next}, so new records \
         may reuse offsets that were already copied"
    );
    let verify = format!("tidewire task verify <task> --topic {topic}");
    let rewind = format!("tidewire task rewind <task> --to {topic}/{partition}=OFFSET --yes");
    let remedy = Remedy::run("find the first source offset at which the copy differs", verify)
        .then(Remedy::run("choose the offset to continue from", rewind));
    Fault::new(FaultKind::SourceHistory, object, message).remedy(remedy)
}
