//! Finds the records that a cutover leaves on the source, for the verdicts on their topics.

use std::collections::BTreeMap;

use tidewire_coordinator_core::TopicResult;
use tidewire_proto::cutover::v1::Stage;
use tidewire_shared::{Remedy, TopicVerdict, VerdictKind, WallTime};

use super::{CutoverSituation, lag};

/// What the copies of cut-over topics lack, by source topic.
#[derive(Debug, Default)]
pub(in crate::api::task::cutover) struct LeftBehind {
    /// The numbers of uncopied offsets, where there are any.
    pub(in crate::api::task::cutover) lags: BTreeMap<String, u64>,
    /// The results for the topics that are cut over now, although their end is unknown.
    pub(in crate::api::task::cutover) unknown: Vec<(String, TopicResult)>,
}

impl CutoverSituation<'_> {
    /// Returns what the topics lack that are cut over after a step that reaches `stage`. A source
    /// that disappears after its cutover is no reason for doubt.
    pub(in crate::api::task::cutover) fn left_behind(
        &self,
        stage: Stage,
        now: WallTime,
    ) -> LeftBehind {
        let is_done = stage == Stage::Done;
        let mut left = LeftBehind::default();
        for at in self.facts.partitions.iter().filter(|at| lag(at) > 0) {
            if is_done || self.is_cut_over(&at.topic) {
                *left.lags.entry(at.topic.clone()).or_default() += lag(at).unsigned_abs();
            }
        }

        if is_done {
            let topics = self
                .remaining_topics(|at| at.end_offset.is_none() || at.end_offset < at.copied_offset);
            for topic in topics {
                let result = unknown_end(&topic, now);
                left.unknown.push((topic, result));
            }
        }
        left
    }
}

fn unknown_end(topic: &str, now: WallTime) -> TopicResult {
    let reason = "its cutover was forced while the source was unreachable or had lost records, so \
                  the copy may lack the last ones";
    let remedy = Remedy::run(
        "once the source is available, compare the topic",
        format!("tidewire task verify <task> --topic {topic}"),
    );
    let verdict =
        TopicVerdict { remedy, ..TopicVerdict::new(VerdictKind::Unknown, now.as_millis(), reason) };
    TopicResult { verdict, ..TopicResult::default() }
}
