//! JSON and table output for the result of `tidewire apply`.

use serde::Serialize;

use super::{Table, or_dash};

/// What happened to one document.
#[derive(Debug, Serialize)]
pub(crate) struct AppliedView {
    /// `connection`, `channel` or `task`.
    pub(crate) r#type: &'static str,
    pub(crate) name: String,
    /// `FILE:LINE` of the document.
    pub(crate) location: String,
    /// The values are listed in docs/reference/scripting.md.
    pub(crate) outcome: String,
    /// Null unless this is an applied task whose phase is known.
    pub(crate) phase: Option<String>,
}

pub(crate) fn applied_table(views: &[AppliedView]) -> String {
    Table::of(views)
        .column("TYPE", |it| it.r#type)
        .column("NAME", |it| &it.name)
        .column("OUTCOME", |it| &it.outcome)
        .column("PHASE", |it| or_dash(it.phase.as_ref()))
        .column("LOCATION", |it| &it.location)
        .render()
}
