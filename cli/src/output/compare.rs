//! The output of `tidewire task compare`.

use std::collections::BTreeMap;

use serde::Serialize;
use tidewire_client::report::describe_location;
use tidewire_proto::compare::v1 as pb;
use tidewire_shared::Period;

use super::table::TextTable;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RehearsalComparisonView {
    task: String,
    result: String,
    period_ms: u64,
    common: u64,
    equal: u64,
    uncompared: u64,
    counts: BTreeMap<String, u64>,
    differences: Vec<DifferenceView>,
    pub(crate) reasons: Vec<String>,
}

#[derive(Debug, Serialize)]
struct DifferenceView {
    kind: String,
    production: Option<String>,
    rehearsal: Option<String>,
    detail: String,
}

impl From<pb::Difference> for DifferenceView {
    fn from(difference: pb::Difference) -> Self {
        Self {
            kind: difference.kind,
            production: difference.production.as_ref().map(describe_location),
            rehearsal: difference.rehearsal.as_ref().map(describe_location),
            detail: difference.detail,
        }
    }
}

impl RehearsalComparisonView {
    pub(crate) fn new(task: &str, response: pb::CompareTaskResponse) -> Self {
        let pb::CompareTaskResponse { result, period_ms, common, equal, uncompared, .. } = response;
        Self {
            task: task.to_owned(),
            result,
            period_ms,
            common,
            equal,
            uncompared,
            counts: response.counts.into_iter().collect(),
            differences: response.differences.into_iter().map(DifferenceView::from).collect(),
            reasons: response.reasons,
        }
    }

    pub(crate) fn report(&self) -> String {
        let Self { result, common, equal, uncompared, .. } = self;
        let summary = format!(
            "{result}: {equal} of {common} common records are equal in the last {}; {uncompared} earlier or \
             later ones are on one side only",
            Period(self.period_ms)
        );
        if self.counts.is_empty() {
            return summary;
        }
        let counts: Vec<_> =
            self.counts.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
        let table = TextTable::of(&self.differences)
            .column("DIFFERENCE", |difference| &difference.kind)
            .column("PRODUCTION", |difference| difference.production.as_deref().unwrap_or("-"))
            .column("REHEARSAL", |difference| difference.rehearsal.as_deref().unwrap_or("-"))
            .column("DETAIL", |difference| &difference.detail)
            .render_or("");
        format!("{summary}\ndifferences: {}\n{table}", counts.join(", "))
    }
}
