//! The output of `tidewire task topics`.

use serde::Serialize;
use tidewire_client::copy::{partition_lag, topic_state};
use tidewire_proto::copy::v1::{CopyPartition, CopyTopic, ListCopyTopicsResponse};
use tidewire_proto::position::v1::TopicVerdict;
use tidewire_shared::{VerdictKind, counted};

use super::reason::{CopyReasonView, explained_list, paragraph};
use super::{TextTable, or_dash, time};

#[derive(Serialize)]
pub(crate) struct CopyTopicsView<'a> {
    task: &'a str,
    topics: Vec<CopyTopicView<'a>>,
    /// Why topics may be missing or unknown.
    incomplete: Option<CopyReasonView<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CopyTopicView<'a> {
    topic: &'a str,
    target_topic: Option<&'a str>,
    state: &'static str,
    needs_attention: bool,
    lag: Option<u64>,
    offsets_per_second: Option<u64>,
    partition_count: Option<u32>,
    verdict: Option<CopyVerdictView<'a>>,
    problems: Vec<CopyReasonView<'a>>,
    /// Only for a topic that the command names.
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions: Option<Vec<CopyPartitionView<'a>>>,
}

#[derive(Serialize)]
struct CopyVerdictView<'a> {
    result: &'a str,
    at: Option<String>,
    reason: &'a str,
    accepted: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CopyPartitionView<'a> {
    partition: u32,
    end_offset: i64,
    copied_offset: i64,
    lag: u64,
    node: &'a str,
}

impl<'a> From<&'a TopicVerdict> for CopyVerdictView<'a> {
    fn from(verdict: &'a TopicVerdict) -> Self {
        Self {
            result: &verdict.kind,
            at: verdict.at_ms.and_then(time),
            reason: &verdict.reason,
            accepted: verdict.is_accepted,
        }
    }
}

impl<'a> From<&'a CopyPartition> for CopyPartitionView<'a> {
    fn from(partition: &'a CopyPartition) -> Self {
        Self {
            partition: partition.partition,
            end_offset: partition.end_offset,
            copied_offset: partition.copied_offset,
            lag: partition_lag(partition),
            node: &partition.node,
        }
    }
}

impl<'a> CopyTopicView<'a> {
    fn new(topic: &'a CopyTopic, is_detailed: bool) -> Self {
        Self {
            topic: &topic.source_topic,
            target_topic: Some(topic.target_topic.as_str()).filter(|name| !name.is_empty()),
            state: topic_state(topic),
            needs_attention: topic.needs_attention,
            lag: topic.lag,
            offsets_per_second: topic.offsets_per_second,
            partition_count: topic.partition_count,
            verdict: topic.verdict.as_ref().map(CopyVerdictView::from),
            problems: topic.problems.iter().map(CopyReasonView::from).collect(),
            partitions: is_detailed
                .then(|| topic.partitions.iter().map(CopyPartitionView::from).collect()),
        }
    }

    fn verdict_label(&self) -> String {
        match &self.verdict {
            Some(verdict)
                if verdict.accepted && verdict.result == VerdictKind::Differs.as_str() =>
            {
                format!("{} (accepted)", verdict.result)
            }
            verdict => or_dash(verdict.as_ref().map(|verdict| verdict.result)),
        }
    }

    /// Renders the partitions and the reason for the verdict, if the command has named the topic.
    fn render_detail(&self) -> Option<String> {
        let mut text = TextTable::of(self.partitions.as_deref()?)
            .column("PARTITION", |at| at.partition)
            .column("END OFFSET", |at| at.end_offset)
            .column("COPIED TO", |at| at.copied_offset)
            .column("LAG", |at| at.lag)
            .column("NODE", |at| at.node)
            .render_or("no shard reports its partitions");
        if let Some(CopyVerdictView { result, at, reason, .. }) = &self.verdict {
            text.push_str(&format!("\n\nverdict: {result} at {}: {reason}", or_dash(at.as_ref())));
        }
        Some(text)
    }
}

impl<'a> CopyTopicsView<'a> {
    pub(crate) fn new(
        task: &'a str,
        response: &'a ListCopyTopicsResponse,
        is_detailed: bool,
    ) -> Self {
        let topics = response.topics.iter().map(|topic| CopyTopicView::new(topic, is_detailed));
        let incomplete = response.incomplete.as_ref().map(CopyReasonView::from);
        Self { task, topics: topics.collect(), incomplete }
    }

    pub(crate) fn render(&self) -> String {
        let table = TextTable::of(&self.topics)
            .column("TOPIC", |topic| topic.topic)
            .column("TARGET TOPIC", |topic| or_dash(topic.target_topic))
            .column("STATE", |topic| topic.state)
            .column("PARTITIONS", |topic| or_dash(topic.partition_count))
            .column("LAG", |topic| or_dash(topic.lag))
            .column("OFFSETS/S", |topic| or_dash(topic.offsets_per_second))
            .column("VERDICT", CopyTopicView::verdict_label);
        let table = (!self.topics.is_empty()).then(|| table.render());

        let summary = self.topics.first().and_then(CopyTopicView::render_detail);
        let summary = summary.unwrap_or_else(|| {
            if self.topics.is_empty() && self.incomplete.is_some() {
                return "the topics are unknown".to_owned();
            }
            let urgent = self.topics.iter().filter(|topic| topic.needs_attention).count();
            format!("{}, {urgent} needing attention", counted(self.topics.len(), "topic"))
        });
        let troubled = self.topics.iter().filter(|topic| !topic.problems.is_empty());
        let paragraphs = troubled.map(|topic| {
            paragraph(&format!("topic {} ({})", topic.topic, topic.state), &topic.problems)
        });
        explained_list(summary, table, self.incomplete.as_ref(), paragraphs)
    }
}
