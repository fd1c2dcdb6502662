//! The tab that lists the consumer groups of a copy. It shows the leader's last reading, so it
//! never waits for a broker.

use std::sync::Arc;

use askama::Template;
use tidewire_client::Admin;
use tidewire_client::copy::{active_on, group_state};
use tidewire_proto::copy::v1::{
    CopyGroup, GroupReadiness, ListCopyGroupsRequest, ListCopyGroupsResponse,
};
use tidewire_proto::task::v1::Fault;
use tidewire_shared::{Remedy, TaskOperation};

use super::TaskHeader;
use crate::context::{PageResult, RequestContext};
use crate::format::{FormatNumber, FormatText, FormatTime};
use crate::paging::{Paged, SearchWords};
use crate::remedy::RenderRemedy;
use crate::sorting::{Headings, SortableColumns};

#[derive(Template)]
#[template(path = "task/groups.html")]
struct CopyGroupsTab<'a> {
    page: &'a TaskHeader<'a>,
    totals: CopyGroupTotals,
    observed_at_ms: Option<i64>,
    /// Why groups may be missing.
    incomplete: Option<Fault>,
    groups: Paged<CopyGroupRow>,
    headings: Headings,
}

/// The figures above the list. They cover all groups, whatever the search, and are `None` if the
/// groups are unknown.
struct CopyGroupTotals {
    count: Option<u64>,
    /// Also `None` if no listed group needs attention, but groups may be missing.
    needing_attention: Option<u64>,
    on_target: Option<u64>,
    ready: Option<u64>,
}

impl CopyGroupTotals {
    fn of(response: &ListCopyGroupsResponse) -> Self {
        let is_known = response.incomplete.is_none() || !response.groups.is_empty();
        let count = |has: fn(&CopyGroup) -> bool| {
            is_known.then(|| response.groups.iter().filter(|group| has(group)).count() as u64)
        };
        let urgent = count(|group| group.needs_attention);
        Self {
            count: count(|_| true),
            needing_attention: urgent.filter(|urgent| *urgent > 0 || response.incomplete.is_none()),
            on_target: count(|group| group.is_active_on_target == Some(true)),
            ready: count(|group| group.readiness() == GroupReadiness::Ready),
        }
    }

    fn is_urgent(&self) -> bool {
        self.needing_attention > Some(0)
    }
}

struct CopyGroupRow {
    group: CopyGroup,
}

impl CopyGroupRow {
    fn state(&self) -> &'static str {
        group_state(&self.group)
    }

    fn state_tone(&self) -> &'static str {
        match self.group.readiness() {
            GroupReadiness::Blocked => "bad",
            _ if self.group.needs_attention => "warn",
            GroupReadiness::Ready | GroupReadiness::Moved => "good",
            GroupReadiness::Waiting => "busy",
            GroupReadiness::Unknown | GroupReadiness::Unspecified => "neutral",
        }
    }

    fn active_on(&self) -> &'static str {
        active_on(&self.group)
    }

    /// Returns the time of the last translation, or 0 if there is none.
    fn translated_at_ms(&self) -> i64 {
        self.group.translated_at_ms.unwrap_or(0)
    }

    /// Returns the reason and the next step in one line, for a group that needs no attention.
    fn note(&self) -> Option<String> {
        if self.group.needs_attention {
            return None;
        }
        let Fault { object, message, remedy, .. } = self.group.reasons.first()?;
        let mut note = format!("{}: {message}.", object.sentence());
        if !remedy.is_empty() {
            let next_step = Remedy::from_text(remedy).prose().to_string();
            note.push_str(&format!(" {}.", next_step.sentence()));
        }
        Some(note)
    }
}

pub(crate) async fn groups(cx: Arc<RequestContext>) -> PageResult {
    let page = &TaskHeader::fetch(&cx).await?;
    let request = ListCopyGroupsRequest { name: cx.name(), wait: false };
    let response = cx.reader().call(&page.object(), request, Admin::list_copy_groups).await?;
    let totals = CopyGroupTotals::of(&response);
    let ListCopyGroupsResponse { groups, observed_at_ms, incomplete } = response;

    let search = SearchWords::new(cx.params.get("search"));
    let mut rows: Vec<_> = groups.into_iter().map(|group| CopyGroupRow { group }).collect();
    rows.retain(|row| search.matches(&[&row.group.name, row.state(), row.active_on()]));
    let headings = SortableColumns::new(&cx.uri, &mut rows)
        .text("Group", |row| &row.group.name)
        .ranked("Can move", |row| row.group.readiness)
        .ranked("Active on", CopyGroupRow::active_on)
        .number("Source lag", |row| row.group.source_lag)
        .number("Target lag", |row| row.group.target_lag)
        .time("Last translated", CopyGroupRow::translated_at_ms)
        .headings();
    let groups = Paged::new(rows, cx.params.number("page"));
    page.render(&CopyGroupsTab { page, totals, observed_at_ms, incomplete, groups, headings })
}
