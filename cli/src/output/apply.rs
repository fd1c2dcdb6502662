//! JSON and table output for the result of `tidewire apply`.

use serde::Serialize;

use super::{Table, or_dash};

/// What happened to one document.
#[derive(Debug, Serialize)]
pub(crate) struct AppliedView {
    /// `connection`, `channel` or `task`.
    pub(crate) r#type: &'static str,
    pub(crate) name: String,
    /// `FILE:LINE` of the document. Empty for an object that `--prune` deletes.
    pub(crate) location: String,
    /// The values are listed in docs/reference/scripting.md.
    pub(crate) outcome: String,
    /// Null unless this is an applied task whose phase is known.
    pub(crate) phase: Option<String>,
    /// With `--diff`, how the document differs from the stored one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) diff: Option<String>,
}

impl AppliedView {
    /// Returns the view of an object to which nothing has happened yet.
    pub(crate) fn skipped(r#type: &'static str, name: String) -> Self {
        let outcome = "skipped".to_owned();
        Self { r#type, name, location: String::new(), outcome, phase: None, diff: None }
    }
}

pub(crate) fn applied_table(views: &[AppliedView]) -> String {
    let diffs = views.iter().filter_map(|it| Some(format!("{}\n", it.diff.as_ref()?)));
    let table = Table::of(views)
        .column("TYPE", |it| it.r#type)
        .column("NAME", |it| &it.name)
        .column("OUTCOME", |it| &it.outcome)
        .column("PHASE", |it| or_dash(it.phase.as_ref()))
        .column("LOCATION", |it| or_dash(Some(&it.location)))
        .render();
    diffs.chain([table]).collect()
}
