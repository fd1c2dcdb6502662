//! JSON and table output for `tidewire version`.

use serde::Serialize;
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::version::RELEASE;

use super::{TextTable, or_dash};

/// The release of one process.
#[derive(Debug, Serialize)]
pub(crate) struct VersionView {
    role: &'static str,
    /// Null for the client.
    name: Option<String>,
    /// Null if unknown.
    version: Option<String>,
}

impl VersionView {
    fn new(role: &'static str, name: Option<String>, version: String) -> Self {
        Self { role, name, version: (!version.is_empty()).then_some(version) }
    }
}

pub(crate) fn versions(status: pb::ClusterStatusResponse) -> Vec<VersionView> {
    let mut views = vec![VersionView::new("client", None, RELEASE.to_owned())];
    views.extend(
        status
            .members
            .into_iter()
            .map(|member| VersionView::new("coordinator", Some(member.id), member.version)),
    );
    views[1..].sort_by(|one, other| one.name.cmp(&other.name));
    views.extend(
        status
            .nodes
            .into_iter()
            .map(|node| VersionView::new("node", Some(node.name), node.version)),
    );
    views
}

pub(crate) fn version_table(views: &[VersionView]) -> String {
    TextTable::of(views)
        .column("ROLE", |process| process.role)
        .column("NAME", |process| or_dash(process.name.as_ref()))
        .column("VERSION", |process| process.version.as_deref().unwrap_or("unknown"))
        .render()
}
