//! The audit log.

use std::sync::Arc;

use askama::Template;
use tidewire_client::Admin;
use tidewire_proto::admin::v1 as pb;

use crate::context::{Context, Page};
use crate::format::Moment;
use crate::paging::{Paged, Search};
use crate::sorting::{Columns, Headings};

#[derive(Template)]
#[template(path = "audit.html")]
struct List<'a> {
    cx: &'a Context,
    entries: Paged<pb::AuditEntry>,
    headings: Headings,
}

pub(crate) async fn list(cx: Arc<Context>) -> Page {
    cx.require("AuditLog")?;
    let log =
        cx.reader().call("audit log", pb::AuditLogRequest::default(), Admin::audit_log).await?;
    let search = Search::new(cx.params.get("search"));
    let entries = log.entries.into_iter().rev();
    let mut entries: Vec<_> = entries
        .filter(|entry| search.matches(&[&entry.by, &entry.object, &entry.action]))
        .collect();

    let headings = Columns::new(&cx.uri, &mut entries)
        .time("Time", |entry| entry.at_ms)
        .text("Caller", |entry| &entry.by)
        .text("Object", |entry| &entry.object)
        .text("Action", |entry| &entry.action)
        .headings();
    let entries = Paged::new(entries, cx.params.number("page"));
    cx.render("Audit log", &List { cx: &cx, entries, headings })
}
