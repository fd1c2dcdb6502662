//! The part of a verification report that compares the schemas of copied topics.

use serde::Serialize;
use tidewire_proto::verify::v1 as pb;

use super::{ReasonView, TextTable, VerifyVerdict};

#[derive(Serialize)]
pub(super) struct SchemasView {
    topic: String,
    pub(super) result: VerifyVerdict,
    schemas: u64,
    missing: u64,
    different: u64,
    reasons: Vec<ReasonView>,
}

impl From<pb::Comparison> for SchemasView {
    fn from(comparison: pb::Comparison) -> Self {
        Self {
            result: comparison.verdict().into(),
            topic: comparison.source,
            schemas: comparison.rows,
            missing: comparison.missing,
            different: comparison.different,
            reasons: comparison.reasons.into_iter().map(Into::into).collect(),
        }
    }
}

pub(super) fn report(topics: &[SchemasView]) -> String {
    let table = TextTable::of(topics)
        .column("TOPIC", |topic| &topic.topic)
        .column("RESULT", |topic| topic.result.label())
        .column("SCHEMAS", |topic| topic.schemas)
        .column("MISSING", |topic| topic.missing)
        .column("DIFFERENT", |topic| topic.different);
    let mut reasons: Vec<_> =
        topics.iter().flat_map(|topic| &topic.reasons).map(ReasonView::lines).collect();
    // Remove repeated reasons, because an unreachable registry yields the same reason for every
    // topic.
    reasons.dedup();
    [table.render()].into_iter().chain(reasons).collect::<Vec<_>>().join("\n\n")
}
