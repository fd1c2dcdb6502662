//! The tab that lists the topics of a copy.

use std::sync::Arc;

use askama::Template;
use tidewire_client::Admin;
use tidewire_client::copy::topic_state;
use tidewire_proto::convert::optional;
use tidewire_proto::copy::v1::{CopyTopic, CopyTopicState, ListCopyTopicsRequest};
use tidewire_proto::task::v1::Fault;
use tidewire_shared::{TaskOperation, TopicVerdict};

use super::TaskHeader;
use crate::context::{PageResult, RequestContext};
use crate::format::{FormatNumber, FormatText, FormatTime};
use crate::paging::{Paged, SearchWords};
use crate::remedy::RenderRemedy;
use crate::sorting::{Headings, SortableColumns};

#[derive(Template)]
#[template(path = "task/topics.html")]
struct CopyTopicsTab<'a> {
    page: &'a TaskHeader<'a>,
    totals: CopyTopicTotals,
    /// Why topics may be missing or unknown.
    incomplete: Option<Fault>,
    topics: Paged<CopyTopicRow>,
    headings: Headings,
}

/// The figures above the list. They cover all topics, whatever the search.
struct CopyTopicTotals {
    /// `None` if the list is empty and incomplete, like `cut_over`.
    count: Option<u64>,
    /// `None` if no topic is known to need attention, but the list is incomplete.
    needing_attention: Option<u64>,
    cut_over: Option<u64>,
    lag: Option<u64>,
}

impl CopyTopicTotals {
    fn of(topics: &[CopyTopic], is_complete: bool) -> Self {
        let urgent = topics.iter().filter(|topic| topic.needs_attention).count() as u64;
        let cut_over = topics.iter().filter(|topic| topic.state() == CopyTopicState::CutOver);
        let is_known = is_complete || !topics.is_empty();
        Self {
            count: is_known.then_some(topics.len() as u64),
            needing_attention: (is_complete || urgent > 0).then_some(urgent),
            cut_over: is_known.then(|| cut_over.count() as u64),
            lag: if is_complete { topics.iter().map(|topic| topic.lag).sum() } else { None },
        }
    }

    fn is_urgent(&self) -> bool {
        self.needing_attention > Some(0)
    }
}

struct CopyTopicRow {
    topic: CopyTopic,
    verdict: Option<TopicVerdict>,
}

impl CopyTopicRow {
    fn state(&self) -> &'static str {
        topic_state(&self.topic)
    }

    fn state_tone(&self) -> &'static str {
        match self.topic.state() {
            CopyTopicState::Blocked => "bad",
            _ if self.topic.needs_attention => "warn",
            CopyTopicState::Copying | CopyTopicState::CutOver => "good",
            _ => "neutral",
        }
    }

    fn partition_count(&self) -> Option<u64> {
        self.topic.partition_count.map(u64::from)
    }

    /// Whether a user has to act on the verdict.
    fn has_open_verdict(&self) -> bool {
        self.verdict.as_ref().is_some_and(TopicVerdict::is_problem)
    }
}

pub(crate) async fn topics(cx: Arc<RequestContext>) -> PageResult {
    let page = &TaskHeader::fetch(&cx).await?;
    let request = ListCopyTopicsRequest { name: cx.name(), topic: String::new() };
    let response = cx.reader().call(&page.object(), request, Admin::list_copy_topics).await?;
    let totals = CopyTopicTotals::of(&response.topics, response.incomplete.is_none());

    let search = SearchWords::new(cx.params.get("search"));
    let mut rows = Vec::new();
    for mut topic in response.topics {
        if search.matches(&[&topic.source_topic, &topic.target_topic, topic_state(&topic)]) {
            let verdict = optional("topics.verdict", topic.verdict.take())?;
            rows.push(CopyTopicRow { topic, verdict });
        }
    }
    let headings = SortableColumns::new(&cx.uri, &mut rows)
        .text("Source and target topic", |row| &row.topic.source_topic)
        .ranked("State", |row| row.topic.state)
        .number("Partitions", CopyTopicRow::partition_count)
        .number("Lag", |row| row.topic.lag)
        .number("Offsets per second", |row| row.topic.offsets_per_second)
        .text("Verdict", |row| row.verdict.as_ref().map_or("", |verdict| verdict.kind.as_str()))
        .unseen("Actions")
        .headings();
    let topics = Paged::new(rows, cx.params.number("page"));
    page.render(&CopyTopicsTab { page, totals, incomplete: response.incomplete, topics, headings })
}
