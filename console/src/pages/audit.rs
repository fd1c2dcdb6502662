//! The audit log.

use std::sync::Arc;

use askama::Template;
use tidewire_client::Admin;
use tidewire_proto::admin::v1 as pb;

use crate::context::{Context, Page};
use crate::format::Moment;
use crate::paging::{Paged, Search};

#[derive(Template)]
#[template(path = "audit.html")]
struct List<'a> {
    cx: &'a Context,
    entries: Paged<pb::AuditEntry>,
}

pub(crate) async fn list(cx: Arc<Context>) -> Page {
    cx.require("AuditLog")?;
    let log =
        cx.reader().call("audit log", pb::AuditLogRequest::default(), Admin::audit_log).await?;
    let search = Search::new(cx.params.get("search"));
    let entries = log.entries.into_iter().rev();
    let entries = entries.filter(|it| search.matches(&[&it.by, &it.object, &it.action])).collect();
    cx.render(
        "Audit log",
        &List { cx: &cx, entries: Paged::new(entries, cx.params.number("page")) },
    )
}
