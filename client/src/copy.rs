//! The keywords for the topics and the consumer groups of a copy.

use tidewire_proto::copy::v1::{
    CopyGroup, CopyPartition, CopyTopic, CopyTopicState, GroupReadiness,
};

/// Returns the keyword for a topic's state. A state of a later release is `unknown`.
#[must_use]
pub fn topic_state(topic: &CopyTopic) -> &'static str {
    match topic.state() {
        CopyTopicState::Blocked => "blocked",
        CopyTopicState::Paused => "paused",
        CopyTopicState::CuttingOver => "cutting_over",
        CopyTopicState::Copying => "copying",
        CopyTopicState::CutOver => "cut_over",
        CopyTopicState::Unknown | CopyTopicState::Unspecified => "unknown",
    }
}

/// Returns the number of a partition's offsets that are known not to be copied.
#[must_use]
pub fn partition_lag(partition: &CopyPartition) -> u64 {
    u64::try_from(partition.end_offset.saturating_sub(partition.copied_offset)).unwrap_or(0)
}

/// Returns the keyword that says whether a group can move. A state of a later release is `unknown`.
#[must_use]
pub fn group_state(group: &CopyGroup) -> &'static str {
    match group.readiness() {
        GroupReadiness::Blocked => "blocked",
        GroupReadiness::Waiting => "waiting",
        GroupReadiness::Ready => "ready",
        GroupReadiness::Moved => "moved",
        GroupReadiness::Unknown | GroupReadiness::Unspecified => "unknown",
    }
}

/// Returns the keyword for the clusters in which a group is known to have members.
#[must_use]
pub fn active_on(group: &CopyGroup) -> &'static str {
    match (group.is_active_on_source, group.is_active_on_target) {
        (Some(true), Some(true)) => "both",
        (Some(true), _) => "source",
        (_, Some(true)) => "target",
        (Some(false), Some(false)) => "neither",
        _ => "unknown",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_is_inactive_only_if_both_clusters_have_answered() {
        let mut group = CopyGroup { is_active_on_target: Some(false), ..CopyGroup::default() };
        assert_eq!(active_on(&group), "unknown");
        group.is_active_on_source = Some(false);
        assert_eq!(active_on(&group), "neither");
    }
}
