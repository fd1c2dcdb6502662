//! The output of `tidewire task groups`.

use serde::Serialize;
use tidewire_client::copy::{active_on, group_state};
use tidewire_proto::copy::v1::{CopyGroup, ListCopyGroupsResponse};
use tidewire_shared::counted;

use super::reason::{CopyReasonView, explained_list, paragraph};
use super::{TextTable, or_dash, time};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CopyGroupsView<'a> {
    task: &'a str,
    observed_at: Option<String>,
    groups: Vec<CopyGroupView<'a>>,
    /// Why groups may be missing.
    incomplete: Option<CopyReasonView<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CopyGroupView<'a> {
    name: &'a str,
    share: bool,
    state: &'static str,
    needs_attention: bool,
    active_on: &'static str,
    source_lag: Option<u64>,
    target_lag: Option<u64>,
    translated_at: Option<String>,
    topic_count: u32,
    reasons: Vec<CopyReasonView<'a>>,
}

impl<'a> From<&'a CopyGroup> for CopyGroupView<'a> {
    fn from(group: &'a CopyGroup) -> Self {
        Self {
            name: &group.name,
            share: group.is_share,
            state: group_state(group),
            needs_attention: group.needs_attention,
            active_on: active_on(group),
            source_lag: group.source_lag,
            target_lag: group.target_lag,
            translated_at: group.translated_at_ms.and_then(time),
            topic_count: group.topic_count,
            reasons: group.reasons.iter().map(CopyReasonView::from).collect(),
        }
    }
}

impl<'a> CopyGroupsView<'a> {
    pub(crate) fn new(task: &'a str, response: &'a ListCopyGroupsResponse) -> Self {
        Self {
            task,
            observed_at: response.observed_at_ms.and_then(time),
            groups: response.groups.iter().map(CopyGroupView::from).collect(),
            incomplete: response.incomplete.as_ref().map(CopyReasonView::from),
        }
    }

    pub(crate) fn render(&self, is_cut_over: bool) -> String {
        if self.groups.is_empty() {
            return "no group that the task's user may describe has offsets in its topics".into();
        }
        let table = TextTable::of(&self.groups)
            .column("GROUP", |group| group.name)
            .column("STATE", |group| group.state)
            .column("ACTIVE ON", |group| group.active_on)
            .column("SOURCE LAG", |group| or_dash(group.source_lag))
            .column("TARGET LAG", |group| or_dash(group.target_lag))
            .column("LAST TRANSLATED", |group| or_dash(group.translated_at.as_ref()))
            .render();

        let urgent = self.groups.iter().filter(|group| group.needs_attention).count();
        let counts = format!("{}, {urgent} needing attention", counted(self.groups.len(), "group"));
        let summary = if is_cut_over {
            format!("{counts}; all topics are cut over")
        } else {
            format!(
                "{counts}; the cutover makes the final check:\n  \
                 tidewire task cutover {} --dry-run",
                self.task
            )
        };
        let explained = self.groups.iter().filter(|group| !group.reasons.is_empty());
        let paragraphs = explained.map(|group| {
            paragraph(&format!("group {} ({})", group.name, group.state), &group.reasons)
        });
        explained_list(summary, Some(table), self.incomplete.as_ref(), paragraphs)
    }
}
