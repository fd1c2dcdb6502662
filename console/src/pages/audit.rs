//! The audit log.

use std::sync::Arc;

use askama::Template;
use tidewire_client::Admin;
use tidewire_proto::admin::v1 as pb;

use crate::context::{PageResult, RequestContext};
use crate::format::FormatTime;
use crate::paging::{Paged, SearchWords};
use crate::sorting::{Headings, SortableColumns};

#[derive(Template)]
#[template(path = "audit.html")]
struct List<'a> {
    cx: &'a RequestContext,
    entries: Paged<pb::AuditEntry>,
    headings: Headings,
}

pub(crate) async fn list(cx: Arc<RequestContext>) -> PageResult {
    cx.require("AuditLog")?;
    let log =
        cx.reader().call("audit log", pb::AuditLogRequest::default(), Admin::audit_log).await?;
    let search = SearchWords::new(cx.params.get("search"));
    let entries = log.entries.into_iter().rev();
    let mut entries: Vec<_> = entries
        .filter(|entry| search.matches(&[&entry.by, &entry.object, &entry.action]))
        .collect();

    let headings = SortableColumns::new(&cx.uri, &mut entries)
        .time("Time", |entry| entry.at_ms)
        .text("Caller", |entry| &entry.by)
        .text("Object", |entry| &entry.object)
        .text("Action", |entry| &entry.action)
        .headings();
    let entries = Paged::new(entries, cx.params.number("page"));
    cx.render("Audit log", &List { cx: &cx, entries, headings })
}
