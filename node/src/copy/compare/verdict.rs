//! Turns the counts of a partition's comparison into its verdict.

use tidewire_copy::compare::DoubtKind::{Chosen, Lasting, Transient};
use tidewire_copy::compare::{ComparisonOutcome, PartitionDoubt};
use tidewire_proto::verify::v1 as pb;
use tidewire_shared::Remedy;
use tidewire_shared::documents::spec::{Delivery, ExistingData, KafkaTask};

/// A finished comparison, with the circumstances that limit what it proves.
#[derive(Default)]
pub(super) struct PartitionEvidence {
    pub(super) outcome: ComparisonOutcome,
    /// Whether an open transaction hides records of the target.
    pub(super) is_held_back: bool,
    /// Whether the source has offsets that were not copied yet.
    pub(super) has_backlog: bool,
    /// Whether the target has compacted records that the source may not compact yet.
    pub(super) is_compacted_early: bool,
}

impl PartitionEvidence {
    pub(super) fn evaluate(&self, subject: pb::Comparison, task: &KafkaTask) -> pb::Comparison {
        let ComparisonOutcome {
            matched,
            missing,
            extra,
            different,
            allowed_in_source,
            allowed_in_target,
            ..
        } = self.outcome;
        let first_difference =
            (self.outcome.first_difference).map(|difference| pb::RecordDifference {
                source_offset: difference.source,
                target_offset: difference.target,
            });
        let verdict =
            if first_difference.is_some() { pb::Verdict::Differs } else { pb::Verdict::Match };
        let counted = pb::Comparison {
            verdict: verdict.into(),
            rows: matched + missing + different + allowed_in_source,
            unverified: allowed_in_source + allowed_in_target,
            missing,
            extra,
            different,
            first_difference,
            ..subject
        };
        match self.doubt(task) {
            Some(doubt) => inconclusive(counted, &doubt.reason, doubt.remedy),
            None => counted,
        }
    }

    /// Returns why the counts prove nothing, if so.
    pub(super) fn doubt(&self, task: &KafkaTask) -> Option<PartitionDoubt> {
        let ComparisonOutcome { matched, missing, extra, different, .. } = self.outcome;
        Some(if self.is_held_back && missing > 0 && extra + different == 0 {
            PartitionDoubt::new(
                Transient,
                "an open transaction hides the end of the target partition",
                "verify again once it has ended",
            )
        } else if task.delivery == Delivery::AtLeastOnce && extra > 0 && missing + different == 0 {
            PartitionDoubt::new(
                Chosen,
                "the extra records may be duplicates, which at_least_once allows",
                "use delivery: exactly_once",
            )
        } else if self.outcome.first_difference.is_some() {
            return None;
        } else if self.is_compacted_early {
            PartitionDoubt::new(
                Lasting,
                "the target lacks replaced records that the source retains under its min.compaction.lag.ms",
                Remedy::from("give the target topic the source's min.compaction.lag.ms")
                    .then("to copy the records again, rewind the topic"),
            )
        } else if self.outcome.is_incomplete {
            PartitionDoubt::new(
                Transient,
                "only one side has compacted a large number of keys",
                "verify again once both are compacted",
            )
        } else if matched == 0 && (self.has_backlog || self.outcome.allowed_in_source > 0) {
            PartitionDoubt::new(
                if self.has_backlog { Transient } else { Chosen },
                "the target has none of the source's records",
                "verify again after records have been copied",
            )
        } else if self.outcome.has_distinct_starts && task.existing_data != ExistingData::Append {
            PartitionDoubt::new(
                Lasting,
                "each side begins with records that the other is missing, which retention does not explain",
                Remedy::run(
                    "check the task's history for a rewind",
                    format!("tidewire task history {}", task.name),
                )
                .then("check the target for other producers"),
            )
        } else {
            return None;
        })
    }
}

pub(super) fn inconclusive(
    subject: pb::Comparison,
    message: &str,
    remedy: impl Into<Remedy>,
) -> pb::Comparison {
    let remedy = remedy.into().text().to_owned();
    let reasons = vec![pb::InconclusiveReason { message: message.to_owned(), remedy }];
    pb::Comparison { verdict: pb::Verdict::Inconclusive.into(), reasons, ..subject }
}
