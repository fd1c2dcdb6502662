//! Texts and summaries of verifications, comparisons and cutovers.

use tidewire_proto::compare::v1::{CompareTaskResponse, Location};
use tidewire_proto::cutover::v1::{CutOverTaskResponse, Group, GroupState, Partition};
use tidewire_proto::verify::v1::RecordDifference;

/// The result of comparing a rehearsal with production.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum RehearsalResult {
    /// The compared records are equal.
    Match,
    /// Some records differ.
    Differs,
    /// Neither could be shown. Also stands for a result of a later release.
    Inconclusive,
}

impl RehearsalResult {
    /// Reads the result of a comparison.
    #[must_use]
    pub fn of(comparison: &CompareTaskResponse) -> Self {
        comparison.result.parse().unwrap_or(Self::Inconclusive)
    }
}

/// Formats a location as `TOPIC/PARTITION@OFFSET`, or as `TOPIC` if it refers to a whole topic.
#[must_use]
pub fn describe_location(location: &Location) -> String {
    match location.partition.zip(location.offset) {
        Some((partition, offset)) => format!("{}/{partition}@{offset}", location.topic),
        None => location.topic.clone(),
    }
}

/// Describes the first difference between two partitions.
#[must_use]
pub fn describe_difference(difference: &RecordDifference) -> String {
    match (difference.source_offset, difference.target_offset) {
        (Some(source), Some(target)) => {
            format!(
                "the record at source offset {source} differs from that at target offset {target}"
            )
        }
        (Some(source), None) => {
            format!("the record at source offset {source} is missing from the target")
        }
        (None, Some(target)) => {
            format!("the record at target offset {target} is not in the source")
        }
        (None, None) => String::new(),
    }
}

/// The partitions of one topic in a cutover.
#[derive(Clone, Copy, Debug)]
pub struct CutoverTopic<'a> {
    /// The name on the source.
    pub source: &'a str,
    /// The name on the target.
    pub target: &'a str,
    /// Its partitions, in order.
    pub partitions: &'a [Partition],
}

impl CutoverTopic<'_> {
    /// Returns the copied offset of each partition, such as `0=120 1=98`.
    #[must_use]
    pub fn copied_offsets(&self) -> String {
        self.partitions
            .iter()
            .map(|at| format!("{}={}", at.partition, at.copied_offset.unwrap_or(0)))
            .collect::<Vec<_>>()
            .join(" ")
    }

    /// Returns the number of source offsets that are not copied, if the source reported its ends.
    #[must_use]
    pub fn lag(&self) -> Option<u64> {
        self.partitions.iter().map(partition_lag).sum()
    }
}

fn partition_lag(partition: &Partition) -> Option<u64> {
    let lag = partition.end_offset? - partition.copied_offset.unwrap_or(0);
    Some(u64::try_from(lag).unwrap_or(0))
}

/// Groups the partitions of a cutover by topic.
pub fn cutover_topics(cutover: &CutOverTaskResponse) -> impl Iterator<Item = CutoverTopic<'_>> {
    cutover.partitions.chunk_by(|one, next| one.topic == next.topic).filter_map(|partitions| {
        let first = partitions.first()?;
        Some(CutoverTopic { source: &first.topic, target: &first.target_topic, partitions })
    })
}

/// Returns the keyword for a group's state, and where its consumers start on the target.
#[must_use]
pub fn describe_group(group: &Group) -> (&'static str, &'static str) {
    match group.state() {
        GroupState::Moved => ("moved", "at the offsets that it has committed there"),
        GroupState::Translated if group.is_share => ("translated", "at its start offsets"),
        GroupState::Translated => ("translated", "at its first unread record"),
        GroupState::Outdated => ("outdated", "at its last translated offsets, if it has any"),
        GroupState::Untranslatable => ("untranslatable", "where it may miss or repeat records"),
        GroupState::NotSynchronized if group.is_share => {
            ("not_synchronized", "by share.auto.offset.reset")
        }
        GroupState::NotSynchronized => ("not_synchronized", "by auto.offset.reset"),
        GroupState::Unspecified => ("unknown", "unknown"),
    }
}
