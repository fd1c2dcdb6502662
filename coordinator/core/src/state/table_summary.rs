//! What the last owner of a CDC task reported about its tables. It is replicated, so it stays known
//! while the task is paused.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tidewire_shared::TableReport;

use super::task::Task;

/// The number of topic names that a summary holds, which bounds its Raft entry.
const TOPICS_MAX: usize = 2_000;

/// The tables of one revision of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableSummary {
    revision: u64,
    /// The number of tables whose topics may not match them.
    pub warnings: u32,
    /// The topics of the tables. Present only if the document has `topicRewrites`, because the
    /// topic names then cannot be derived from the document.
    topics: Option<BTreeSet<String>>,
}

impl TableSummary {
    /// Summarizes a report. Returns `None` if it has no tables, as before the stream has started.
    #[must_use]
    pub fn of(task: &Task, tables: &[TableReport]) -> Option<Self> {
        if tables.is_empty() {
            return None;
        }
        let rules = &task.spec().as_postgres()?.objects;
        let warnings = tables.iter().filter(|table| table.incomplete || !table.drift.is_empty());
        let topics =
            tables.iter().map(|table| table.topic.clone()).filter(|topic| !topic.is_empty());
        let has_rewrites = rules.iter().any(|rule| !rule.topic_rewrites.is_empty());
        let topics = has_rewrites.then(|| topics.collect::<BTreeSet<_>>());
        Some(Self {
            revision: task.revision(),
            warnings: u32::try_from(warnings.count()).unwrap_or(u32::MAX),
            topics: topics.filter(|topics| topics.len() <= TOPICS_MAX),
        })
    }

    /// Returns the topics of the tables, if they are known for the task's current revision.
    #[must_use]
    pub fn topics(&self, task: &Task) -> Option<&BTreeSet<String>> {
        if self.revision == task.revision() { self.topics.as_ref() } else { None }
    }
}
