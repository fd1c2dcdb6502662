//! Reads and writes translated offsets. Their commit metadata distinguishes them from the offsets that
//! consumers commit, and records the offset from which they were translated.

use std::collections::BTreeMap;

use tidewire_kafka::topics::GroupOffset;
use tidewire_node_core::copy::TranslatedOffset;
use tidewire_shared::Fault;

use super::{PartitionPair, REQUEST_TIMEOUT};
use crate::copy::clients::ClusterClient;

/// Prefix of the commit metadata that Tidewire writes. The group's source offset follows it.
const METADATA_PREFIX: &str = "tidewire ";

/// Precedes the source offset of a translation that may be too early. Release 0.1.0 parses it as a sign.
const INEXACT_PREFIX: &str = "tidewire +";
/// Marks a consumer's offset that failback has found to be behind the group's offset on the source.
pub(super) const SUPERSEDED_METADATA: &str = "tidewire superseded";

/// A group's committed offsets, by topic and partition.
pub(crate) type GroupOffsets = BTreeMap<(String, u32), GroupOffset>;

impl ClusterClient {
    /// Fetches a group's committed offsets.
    pub(crate) fn group_offsets(&self, group: &str) -> Result<GroupOffsets, Fault> {
        let offsets = self.topics.group_offsets(group, REQUEST_TIMEOUT)?;
        Ok(offsets.into_iter().map(|position| (key_of(&position), position)).collect())
    }

    /// Commits offsets, except those that another client has changed since `before` was read.
    pub(super) fn commit_unless_changed(
        &self,
        group: &str,
        mut offsets: Vec<GroupOffset>,
        before: &GroupOffsets,
    ) -> Result<(), Fault> {
        if offsets.is_empty() {
            return Ok(());
        }
        let now = self.group_offsets(group)?;
        offsets.retain(|position| now.get(&key_of(position)) == before.get(&key_of(position)));
        self.topics.alter_group_offsets(group, &offsets, REQUEST_TIMEOUT)
    }
}

pub(super) fn key_of(position: &GroupOffset) -> (String, u32) {
    (position.topic.clone(), position.partition)
}

/// Parses an offset that Tidewire committed. Returns `None` if a consumer committed it.
pub(crate) fn parse_translated(position: &GroupOffset) -> Option<TranslatedOffset> {
    let group = position.metadata.strip_prefix(METADATA_PREFIX)?.parse().ok()?;
    Some(TranslatedOffset { source_offset: group, target_offset: position.offset })
}

/// Builds the commit of target offset `offset`, with the source offset `group` in its metadata.
pub(super) fn translated_commit(at: &PartitionPair<'_>, group: i64, offset: i64) -> GroupOffset {
    let metadata = format!("{METADATA_PREFIX}{group}");
    GroupOffset { topic: at.target_topic.to_owned(), partition: at.partition, offset, metadata }
}

/// Like [`translated_commit`], for an offset that may precede records that the group has consumed.
pub(super) fn inexact_commit(at: &PartitionPair<'_>, group: i64, offset: i64) -> GroupOffset {
    GroupOffset {
        metadata: format!("{INEXACT_PREFIX}{group}"),
        ..translated_commit(at, group, offset)
    }
}

/// Returns whether an offset was committed by [`inexact_commit`].
pub(crate) fn is_inexact(position: &GroupOffset) -> bool {
    position.metadata.starts_with(INEXACT_PREFIX)
}
