//! The part of a verification report that lists the partitions of a copy task.

use serde::Serialize;
use tidewire_client::report::describe_difference;
use tidewire_proto::verify::v1 as pb;

use super::{ReasonView, TextTable, VerifyVerdict};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PartitionVerdictView {
    topic: String,
    partition: u32,
    target_topic: String,
    pub(super) result: VerifyVerdict,
    records: u64,
    missing: u64,
    extra: u64,
    different: u64,
    unverified: u64,
    first_difference: Option<DifferenceView>,
    reasons: Vec<ReasonView>,
}

impl From<pb::Comparison> for PartitionVerdictView {
    fn from(comparison: pb::Comparison) -> Self {
        Self {
            result: comparison.verdict().into(),
            partition: comparison.partition(),
            topic: comparison.source,
            target_topic: comparison.topic,
            records: comparison.rows,
            missing: comparison.missing,
            extra: comparison.extra,
            different: comparison.different,
            unverified: comparison.unverified,
            first_difference: comparison.first_difference.map(DifferenceView::from),
            reasons: comparison.reasons.into_iter().map(Into::into).collect(),
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DifferenceView {
    source_offset: Option<i64>,
    target_offset: Option<i64>,
    message: String,
}

impl From<pb::RecordDifference> for DifferenceView {
    fn from(difference: pb::RecordDifference) -> Self {
        Self {
            source_offset: difference.source_offset,
            target_offset: difference.target_offset,
            message: describe_difference(&difference),
        }
    }
}

/// Converts comparisons, and sorts them by topic and partition.
pub(super) fn sorted(mut comparisons: Vec<pb::Comparison>) -> Vec<PartitionVerdictView> {
    comparisons
        .sort_by(|one, other| (&one.source, one.partition).cmp(&(&other.source, other.partition)));
    comparisons.into_iter().map(PartitionVerdictView::from).collect()
}

pub(super) fn report(partitions: &[PartitionVerdictView], wide: bool) -> String {
    let table = TextTable::of(partitions)
        .column("TOPIC", |partition| &partition.topic)
        .column("PARTITION", |partition| partition.partition)
        .column_if(wide, "TARGET TOPIC", |partition| &partition.target_topic)
        .column("RESULT", |partition| partition.result.label())
        .column("RECORDS", |partition| partition.records)
        .column("MISSING", |partition| partition.missing)
        .column("EXTRA", |partition| partition.extra)
        .column("DIFFERENT", |partition| partition.different)
        .column("UNVERIFIED", |partition| partition.unverified);
    let mut lines = vec![table.render()];
    for partition in partitions.iter().filter(|partition| partition.result != VerifyVerdict::Match)
    {
        lines.push(format!("\n{}/{}", partition.topic, partition.partition));
        lines.extend(
            partition
                .first_difference
                .iter()
                .map(|difference| format!("  first difference: {}", difference.message)),
        );
        lines.extend(partition.reasons.iter().map(ReasonView::lines));
    }
    lines.join("\n")
}
