//! The causes that the lists of a copy's topics and groups show below their tables.

use serde::Serialize;
use tidewire_proto::task::v1::Fault;
use tidewire_shared::Remedy;

use super::why_and_do;
use crate::terminal::escape_line;

/// The most topics or groups whose causes the text output has. JSON output has all.
const EXPLAINED_MAX: usize = 10;

/// A cause with its next steps.
#[derive(Serialize)]
pub(super) struct CopyReasonView<'a> {
    object: &'a str,
    message: &'a str,
    remedy: &'a str,
}

impl<'a> From<&'a Fault> for CopyReasonView<'a> {
    fn from(fault: &'a Fault) -> Self {
        Self { object: &fault.object, message: &fault.message, remedy: &fault.remedy }
    }
}

impl CopyReasonView<'_> {
    fn render(&self) -> String {
        why_and_do(&format!("{}: {}", self.object, self.message), &Remedy::from_text(self.remedy))
    }
}

/// Renders causes below a heading.
pub(super) fn paragraph(heading: &str, reasons: &[CopyReasonView<'_>]) -> String {
    let reasons: Vec<_> = reasons.iter().map(CopyReasonView::render).collect();
    format!("{}\n{}", escape_line(heading), reasons.join("\n"))
}

/// Joins a summary, a table, why the table is incomplete, and the first of the `paragraphs`.
pub(super) fn explained_list(
    summary: String,
    table: Option<String>,
    incomplete: Option<&CopyReasonView<'_>>,
    mut paragraphs: impl Iterator<Item = String>,
) -> String {
    let mut parts = Vec::from_iter(table);
    parts.push(summary);
    parts.extend(
        incomplete.map(|why| paragraph("the list may be incomplete", std::slice::from_ref(why))),
    );
    parts.extend(paragraphs.by_ref().take(EXPLAINED_MAX));
    if let omitted @ 1.. = paragraphs.count() {
        parts.push(format!("and {omitted} more; add -o json to see all causes"));
    }
    parts.join("\n\n")
}
