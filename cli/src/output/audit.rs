//! The audit log, as JSON and as a table.

use serde::Serialize;
use tidewire_proto::admin::v1 as pb;

use super::{TextTable, time};

/// JSON view of an audit log entry.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct EntryView {
    at: Option<String>,
    by: String,
    object: String,
    action: String,
    /// The reason for rejection, or `None` if the action succeeded.
    refused: Option<String>,
}

impl From<pb::AuditEntry> for EntryView {
    fn from(entry: pb::AuditEntry) -> Self {
        Self {
            at: time(entry.at_ms),
            by: if entry.by.is_empty() { "cluster".to_owned() } else { entry.by },
            object: entry.object,
            action: entry.action,
            refused: entry.refused,
        }
    }
}

pub(crate) fn audit_table(views: &[EntryView]) -> String {
    TextTable::of(views)
        .column("AT", |entry| entry.at.as_deref().unwrap_or_default())
        .column("BY", |entry| &entry.by)
        .column("OBJECT", |entry| &entry.object)
        .column("ACTION", |entry| &entry.action)
        .column("REFUSED", |entry| entry.refused.as_deref().unwrap_or_default())
        .render_or("no entries")
}
