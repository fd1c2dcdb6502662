//! The second step: picking tables or topics from those that the source has.

use std::collections::BTreeSet;

use askama::Template;
use tidewire_client::CommandError;
use tidewire_document::quote_identifier;
use tidewire_proto::connection::v1::{Discovery, TableRow, TopicRow};
use tidewire_shared::counted;

use super::coverage::{PatternCoverage, RulePatterns};
use super::selection::{ALL_TOPICS, SelectionKeys, is_pattern};
use super::{TaskSide, WizardDraft, WizardFrame, WizardStep, mapping};
use crate::context::{PageResult, RequestContext};
use crate::format::{FormatNumber, FormatText};
use crate::paging::{Paged, SearchWords};
use crate::remedy::RenderRemedy;

/// The buttons that page through the available and the selected objects.
const PAGE_BUTTONS: [&str; 2] = ["page", "selected-page"];

#[derive(Template)]
#[template(path = "wizard/objects.html")]
struct View<'a> {
    wizard: &'a WizardFrame<'a>,
    available: Result<Paged<Object>, CommandError>,
    is_truncated: bool,
    entries: BTreeSet<&'a str>,
    patterns: RulePatterns,
    selected: Paged<&'a str>,
}

/// A table or topic at the source.
struct Object {
    /// The name as a document writes it.
    entry: String,
    details: String,
    warning: Option<&'static str>,
}

impl From<&TableRow> for Object {
    fn from(table: &TableRow) -> Self {
        let rows = table.rows.map(|rows| format!("{} · ", counted(rows.grouped(), "row")));
        let warnings = [
            (!table.may_select, "No SELECT privilege"),
            (!table.keyed, "No replica identity"),
            (table.is_unlogged(), "Unlogged"),
        ];
        Self {
            entry: format!("{}.{}", quote_identifier(&table.schema), quote_identifier(&table.name)),
            details: rows.unwrap_or_default() + &table.bytes.size(),
            warning: warnings.into_iter().find_map(|(applies, text)| applies.then_some(text)),
        }
    }
}

impl From<&TopicRow> for Object {
    fn from(topic: &TopicRow) -> Self {
        let plural = if topic.partitions == 1 { "" } else { "s" };
        let details = format!("{} partition{plural}", topic.partitions);
        Self { entry: topic.name.clone(), details, warning: None }
    }
}

fn matching(found: &Discovery, search: &str) -> Vec<Object> {
    let search = SearchWords::new(search);
    let topics = found.topics.iter().filter(|topic| !topic.internal).map(Object::from);
    let objects = found.tables.iter().map(Object::from).chain(topics);
    objects.filter(|object| search.matches(&[&object.entry])).collect()
}

pub(super) async fn show(cx: &RequestContext, draft: &mut WizardDraft) -> PageResult {
    let found = draft.discover(cx, TaskSide::Source).await;
    let wizard = &WizardFrame::new(cx, draft, WizardStep::Objects);
    let mut selected = SelectionKeys::of(&draft.document).entries(&draft.document).concat();
    let entries = selected.iter().copied().collect();
    let search = SearchWords::new(&draft.search);
    selected.retain(|entry| search.matches(&[entry]));
    let [available_page, selected_page] = draft.pages;
    wizard.render(&View {
        wizard,
        is_truncated: found.as_ref().is_ok_and(|found| found.truncated),
        available: found.map(|found| Paged::new(matching(&found, &draft.search), available_page)),
        entries,
        patterns: SelectionKeys::of(&draft.document).patterns(&draft.document),
        selected: Paged::new(selected, selected_page),
    })
}

pub(super) async fn submit(cx: &RequestContext, draft: &mut WizardDraft) -> Option<String> {
    let params = &cx.params;
    let selection = SelectionKeys::of(&draft.document);

    if params.get("search") != draft.search {
        params.get("search").clone_into(&mut draft.search);
        draft.pages = [None; 2];
    }
    for (page, button) in draft.pages.iter_mut().zip(PAGE_BUTTONS) {
        *page = params.number(button).or(*page);
    }
    if params.has("refresh") {
        draft.forget_discoveries();
    }

    let mut added = params.all("add");
    if matches!(params.get("go"), "stay" | "next") {
        added.push(params.get("pattern").to_owned());
    }
    if params.has("add-matches")
        && let Ok(found) = draft.discover(cx, TaskSide::Source).await
    {
        let patterns = selection.patterns(&draft.document);
        let names = matching(&found, &draft.search).into_iter().map(|object| object.entry);
        added.extend(names.filter(|name| patterns.coverage(name) == PatternCoverage::Unmatched));
    }
    if draft.is_copy() && added.iter().any(|entry| entry == ALL_TOPICS) {
        add_all_topics(cx, draft).await;
    }
    selection.add(&mut draft.document, added);

    let mut removed: BTreeSet<_> = params.all("remove").into_iter().collect();
    if params.has("remove-matches") {
        let entries = selection.entries(&draft.document).concat();
        let search = SearchWords::new(&draft.search);
        removed.extend(
            entries.into_iter().filter(|entry| search.matches(&[entry])).map(str::to_owned),
        );
    }
    selection.remove(&mut draft.document, &removed);

    mapping::customize(cx, draft)
}

async fn add_all_topics(cx: &RequestContext, draft: &mut WizardDraft) {
    if SelectionKeys::of(&draft.document).entries(&draft.document).concat().contains(&ALL_TOPICS) {
        return;
    }

    // The page shows why a source cannot be listed.
    let found = draft.discover(cx, TaskSide::Source).await;
    let topics = found.iter().flat_map(|found| &found.topics).map(|topic| topic.name.clone());
    draft.document.add_all_topics(&topics.collect::<Vec<_>>());
}
