//! JSON and table output for the result of `tidewire apply`.

use std::fmt;

use serde::Serialize;
use tidewire_document::DocumentResource;

use super::{TextTable, or_dash};

/// The type of an object that documents declare or use.
///
/// `--prune` and the list of missing references follow the order of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ObjectKind {
    Channel,
    Connection,
    Secret,
    Task,
}

impl ObjectKind {
    pub(crate) fn of(resource: &DocumentResource) -> Self {
        match resource {
            DocumentResource::Channel(_) => Self::Channel,
            DocumentResource::Connection(_) => Self::Connection,
            DocumentResource::Task(_) => Self::Task,
        }
    }
}

impl fmt::Display for ObjectKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Channel => "channel",
            Self::Connection => "connection",
            Self::Secret => "secret",
            Self::Task => "task",
        })
    }
}

/// What happened to one document.
#[derive(Debug, Serialize)]
pub(crate) struct AppliedView {
    /// `connection`, `channel` or `task`.
    #[serde(rename = "type")]
    pub(crate) kind: ObjectKind,
    pub(crate) name: String,
    /// `FILE:LINE` of the document. Empty for an object that `--prune` deletes.
    pub(crate) location: String,
    /// The values are listed in docs/guides/automation.md.
    pub(crate) outcome: String,
    /// Null unless this is an applied task whose phase is known.
    pub(crate) phase: Option<String>,
    /// With `--diff`, how the document differs from the stored one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) diff: Option<String>,
}

impl AppliedView {
    /// Returns the view of an object to which nothing has happened yet.
    pub(crate) fn skipped(kind: ObjectKind, name: String) -> Self {
        let outcome = "skipped".to_owned();
        Self { kind, name, location: String::new(), outcome, phase: None, diff: None }
    }
}

pub(crate) fn applied_table(views: &[AppliedView]) -> String {
    let diffs = views.iter().filter_map(|view| Some(format!("{}\n", view.diff.as_ref()?)));
    let table = TextTable::of(views)
        .column("TYPE", |view| view.kind)
        .column("NAME", |view| &view.name)
        .column("OUTCOME", |view| &view.outcome)
        .column("PHASE", |view| or_dash(view.phase.as_ref()))
        .column("LOCATION", |view| or_dash(Some(&view.location)))
        .render();
    diffs.chain([table]).collect()
}
