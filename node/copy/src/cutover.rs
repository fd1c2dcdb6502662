//! Finds the reasons why a client would miss or repeat records after a cutover, or why that cannot
//! be ruled out. Each one prevents the cutover unless the user accepts it by name.

mod clients;
mod groups;

use std::collections::BTreeSet;

pub use clients::{ClusterAcls, acl_findings, retention_finding, setting_differences};
pub use groups::{GroupChecks, share_warning, unsupported_client};
use tidewire_shared::documents::spec::TopicRule;
use tidewire_shared::{Fault, FaultKind, counted};

use super::offset_map::RecordCount;
use crate::compare::copy_again;

/// The topics that Kafka and Tidewire keep in every cluster.
const INTERNAL_TOPICS: [&str; 4] =
    ["__consumer_offsets", "__share_group_state", "__tidewire_positions", "__transaction_state"];

/// Returns the `listed` source topics that stay behind, because no rule selects them.
#[must_use]
pub fn uncopied_topics(rules: &[TopicRule], mut listed: BTreeSet<String>) -> Vec<String> {
    listed.retain(|topic| !INTERNAL_TOPICS.contains(&topic.as_str()));
    listed.retain(|topic| !rules.iter().any(|rule| matches!(rule.selects(topic), Ok(true))));
    listed.into_iter().collect()
}

/// One reason why a client would or might miss or repeat records after a cutover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutoverFinding {
    /// `KIND:SUBJECT`.
    pub name: String,
    /// The cause and the fix.
    pub fault: Fault,
    /// The number of records concerned, or an upper bound, if known.
    pub records: Option<u64>,
}

impl CutoverFinding {
    /// Returns the finding for a topic whose copy back to the original cluster omits records.
    /// Producers wrote those records to the new cluster while the first task was still copying into
    /// it.
    #[must_use]
    pub fn unreturned(topic: &str, count: RecordCount) -> Self {
        let message = format!(
            "has {count} that producers wrote before its last cutover, which are not copied back"
        );
        let fault = Fault::new(FaultKind::SourceState, format!("source topic {topic}"), message)
            .remedy("if the source still has every record that you need, replace this task by one with existingData: rewrite, \
                 which deletes the target's records");
        Self { name: format!("unreturned:{topic}"), fault, records: Some(count.records) }
    }

    /// Returns the finding for a partition in which one of the logs has lost copied records.
    #[must_use]
    pub fn truncated(topic: &str, partition: u32, fault: Fault) -> Self {
        Self { name: format!("truncated:{topic}/{partition}"), fault, records: None }
    }

    /// Returns the finding for a source topic whose target topic was deleted or recreated. `fault`
    /// is the error with which a running task blocks the topic.
    #[must_use]
    pub fn replaced(topic: &str, fault: Fault) -> Self {
        let remedy = fault.remedy.of_topic(topic);
        Self { name: format!("replaced:{topic}"), fault: fault.remedy(remedy), records: None }
    }

    /// Returns the finding for a partition whose target has deleted at least this many `records`
    /// too early, beginning with the copy of source offset `first`.
    #[must_use]
    pub fn deleted(topic: &str, partition: u32, first: i64, records: u64) -> Self {
        let object = format!("the copy of topic {topic}, partition {partition}");
        let message = format!(
            "has lost at least {} at its beginning, which its retention does not explain",
            counted(records, "record")
        );
        let remedy = copy_again(topic, &[(partition, first)].into());
        let fault = Fault::new(FaultKind::TargetState, object, message).remedy(remedy);
        Self { name: format!("purged:{topic}/{partition}"), fault, records: None }
    }

    /// Returns the finding for a target that cannot be checked for lost records.
    #[must_use]
    pub fn unchecked_target(cause: &Fault) -> Self {
        let message = format!("cannot be checked for lost records: {cause}");
        let fault = Fault::new(FaultKind::TargetState, "target topics", message)
            .remedy("check that they exist and that all their partitions have a leader");
        Self { name: "unchecked:target".to_owned(), fault, records: None }
    }

    /// Returns the finding for ACLs that one of the clusters does not list.
    #[must_use]
    pub fn unchecked_acls(cause: &Fault) -> Self {
        let message =
            format!("are unknown, so clients may not be authorized on the target: {cause}");
        let remedy = cause.remedy.clone().or("compare the ACLs of both clusters yourself");
        let fault = Fault::new(FaultKind::TargetState, "ACLs", message).remedy(remedy);
        Self { name: "unchecked:acls".to_owned(), fault, records: None }
    }

    /// Returns the finding for a source whose groups cannot be listed.
    #[must_use]
    pub fn unlisted_groups(cause: &Fault) -> Self {
        let message = format!("cannot be listed: {cause}");
        let remedy = "check yourself that no group reads these topics";
        let fault = Fault::new(FaultKind::SourceState, "consumer groups", message).remedy(remedy);
        Self { name: "unlisted:groups".to_owned(), fault, records: None }
    }
}
