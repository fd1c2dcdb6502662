//! Decides what to commit on the target for a consumer group.
//!
//! An offset that the group's consumers have committed there is never changed. The task recognizes
//! its own commits by a history in the positions topic, because commit metadata belongs to the
//! application.

use std::collections::BTreeMap;

use tidewire_shared::Fault;

use super::offset_map::{GroupLosses, OffsetTranslation, TranslationPrecision};

/// The prefix of the commit metadata by which release 0.2.0 and earlier recognized their own
/// commits. The source offset follows, after a `+` if the translation was not exact. A task that
/// has no positions topic still marks its commits in that way.
const MARK: &str = "tidewire ";
/// The commit metadata with which release 0.2.0 and earlier marked [`CommitHistory::superseded`].
const SUPERSEDED_MARK: &str = "tidewire superseded";

/// A source topic and a partition number.
pub type PartitionKey = (String, u32);

/// A committed offset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OffsetCommit {
    /// The offset of the next record to read.
    pub offset: i64,
    /// The metadata committed with it.
    pub metadata: String,
    /// The number of later offsets that a share group has acknowledged, if that is known.
    pub acknowledged: Option<u64>,
}

impl OffsetCommit {
    /// Returns the progress of a share group. `end` is an end offset of the partition from before
    /// `lag` was read. If the lag is zero, `end` replaces the start offset, which Kafka advances
    /// late.
    #[must_use]
    pub fn of_share_group(start_offset: i64, lag: Option<i64>, end: Option<i64>) -> Self {
        let offset = match end {
            Some(end) if lag == Some(0) => end.max(start_offset),
            _ => start_offset,
        };
        let acknowledged =
            end.zip(lag).map(|(end, lag)| u64::try_from(end - offset - lag).unwrap_or(0));
        Self { offset, metadata: String::new(), acknowledged }
    }

    /// Whether a share group has acknowledged records after the offset.
    #[must_use]
    pub fn is_exceeded(&self) -> bool {
        self.acknowledged > Some(0)
    }
}

/// A source offset and the target offset that was committed for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TranslatedOffset {
    /// The group's offset in the source partition.
    pub source_offset: i64,
    /// The offset in the target partition.
    pub target_offset: i64,
    /// Whether no record is read twice.
    pub is_exact: bool,
}

impl TranslatedOffset {
    /// Returns the commit metadata that identifies this translation without a history.
    #[must_use]
    pub fn mark(&self) -> String {
        format!("{MARK}{}{}", if self.is_exact { "" } else { "+" }, self.source_offset)
    }

    fn from_mark(commit: &OffsetCommit) -> Option<Self> {
        let text = commit.metadata.strip_prefix(MARK)?;
        let is_exact = !text.starts_with('+');
        Some(Self { source_offset: text.parse().ok()?, target_offset: commit.offset, is_exact })
    }
}

/// What has been committed for a group in one target partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommitHistory {
    /// The last translation that is known to have been committed.
    pub written: Option<TranslatedOffset>,
    /// A later translation whose commit may or may not have happened.
    pub pending: Option<TranslatedOffset>,
    /// An offset of the group's consumers that failback found to be behind their offset on the
    /// source.
    pub superseded: Option<i64>,
    /// Whether another task wrote this history, possibly for another source.
    pub is_of_other_task: bool,
}

impl CommitHistory {
    /// Whether the task is known to have committed the exact translation of a source offset last.
    #[must_use]
    pub fn is_current(&self, source_offset: i64) -> bool {
        let is_settled =
            self.pending.is_none() && self.superseded.is_none() && !self.is_of_other_task;
        is_settled
            && self
                .written
                .is_some_and(|written| written.is_exact && written.source_offset == source_offset)
    }

    /// Whether this history, which replaces `previous`, records that a translation is now on the
    /// target.
    #[must_use]
    pub fn completes_translation(&self, previous: &Self) -> bool {
        self.written.is_some()
            && self.pending.is_none()
            && (self.written != previous.written || self.written == previous.pending)
    }

    /// Whether, without this history, a later task would mistake `target_offset` for a consumer's
    /// commit.
    #[must_use]
    pub fn explains(&self, target_offset: i64) -> bool {
        let mut translations = [self.written, self.pending].into_iter().flatten();
        self.superseded == Some(target_offset)
            || translations.any(|translated| translated.target_offset == target_offset)
    }
}

/// Where a group would start in a target partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetState {
    /// At an offset that its consumers have committed.
    Moved,
    /// At its first unread record.
    Translated,
    /// Where it may miss or repeat records.
    Untranslatable,
    /// At an offset that the next commit will replace.
    Outdated,
    /// Wherever `auto.offset.reset` says.
    NotSynchronized,
}

/// A group's offsets in a source partition and in its copy.
#[derive(Clone, Debug, Default)]
pub struct GroupPartition {
    /// The offset on the source.
    pub source: Option<OffsetCommit>,
    /// The offset on the target.
    pub target: Option<OffsetCommit>,
    /// The history of the commits on the target.
    pub history: CommitHistory,
    /// The translation of the source offset, if it has been looked up.
    pub translation: Option<OffsetTranslation>,
    /// The records that the group would not read if it continued at the translated offset. Only a
    /// cutover counts them.
    pub losses: GroupLosses,
}

impl GroupPartition {
    /// Returns the translation that produced the target offset, or `None` if a consumer committed
    /// that offset.
    #[must_use]
    pub fn own_commit(&self) -> Option<TranslatedOffset> {
        let target = self.target.as_ref().filter(|commit| !commit.is_exceeded())?;
        let recorded = [self.history.pending, self.history.written].into_iter().flatten();
        TranslatedOffset::from_mark(target)
            .into_iter()
            .chain(recorded)
            .find(|translated| translated.target_offset == target.offset)
    }

    /// Returns the translation that was committed last, even if a consumer has committed since.
    #[must_use]
    pub fn last_translation(&self) -> Option<TranslatedOffset> {
        self.own_commit().or(self.history.written)
    }

    /// Returns the target offset if consumers committed it and failback has not rejected it.
    #[must_use]
    pub fn consumed(&self) -> Option<i64> {
        let target = self.target.as_ref().filter(|commit| commit.metadata != SUPERSEDED_MARK)?;
        (self.own_commit().is_none() && self.history.superseded != Some(target.offset))
            .then_some(target.offset)
    }

    /// Whether consumers have committed an offset among the task's copies.
    #[must_use]
    pub fn has_moved(&self) -> bool {
        // `replaces_until` applies only until the task's first commit. Any other offset found after
        // that commit cannot predate the copy.
        let has_committed = self.history.written.is_some() && !self.history.is_of_other_task;
        let replaces_until = if has_committed {
            None
        } else {
            self.translation.and_then(|translation| translation.replaces_until)
        };
        self.own_commit().is_none()
            && self.target.as_ref().is_some_and(|commit| Some(commit.offset) > replaces_until)
    }

    /// Whether the consumers that have moved continue where they had stopped on the source. An
    /// offset beyond the translated one counts only if the group is active on the target, because a
    /// trial run could have left it.
    #[must_use]
    pub fn has_moved_exactly(&self, on_target: GroupMembership) -> bool {
        let [source, target] =
            [&self.source, &self.target].map(|commit| Some(commit.as_ref()?.offset));
        let Some(translation) = self
            .translation
            .filter(|translation| translation.precision == TranslationPrecision::Exact)
        else {
            return false;
        };
        let has_continued = !self.history.is_of_other_task
            && self.history.written.is_some_and(|written| {
                written.is_exact
                    && Some(written.source_offset) == source
                    && Some(written.target_offset.max(translation.offset)) <= target
            });
        let is_exceeded = self.target.as_ref().is_some_and(OffsetCommit::is_exceeded);
        (Some(translation.offset) == target && !is_exceeded)
            || (has_continued && on_target == GroupMembership::Active)
    }

    /// Whether the task wrote the target offset, and the group no longer has an offset on the
    /// source.
    #[must_use]
    pub fn is_orphaned(&self) -> bool {
        self.source.is_none() && self.own_commit().is_some() && !self.history.is_of_other_task
    }

    /// Returns the translation and the commit that the group should have on the target, or `None`
    /// if the group has moved or has no translated offset.
    #[must_use]
    pub fn wanted(&self) -> Option<(TranslatedOffset, OffsetCommit)> {
        if self.has_moved() {
            return None;
        }
        let (source, translation) = self.source.as_ref().zip(self.translation)?;
        let is_exact = translation.precision == TranslationPrecision::Exact;
        // The translation that this task committed before also skips no unread record, so it may be
        // kept. It can be more precise than a new inexact translation, or lie after a transaction
        // marker or after records that the group has read on the target.
        let earlier = self.own_commit().filter(|earlier| {
            if self.history.is_of_other_task {
                false
            } else if is_exact {
                earlier.is_exact && earlier.source_offset == source.offset
            } else {
                earlier.source_offset <= source.offset
            }
        });
        let offset = earlier.map_or(0, |earlier| earlier.target_offset).max(translation.offset);
        // Metadata that a task has written describes a commit on the source, so it is not copied.
        let is_marked =
            source.metadata == SUPERSEDED_MARK || TranslatedOffset::from_mark(source).is_some();
        let metadata = if is_marked { String::new() } else { source.metadata.clone() };
        Some((
            TranslatedOffset { source_offset: source.offset, target_offset: offset, is_exact },
            OffsetCommit { offset, metadata, acknowledged: None },
        ))
    }

    /// Returns where the group would start in the target partition, or `None` if the group has no
    /// offset that concerns the task.
    #[must_use]
    pub fn state(&self, is_synchronized: bool) -> Option<OffsetState> {
        let precision = self.translation.map(|translation| translation.precision);
        Some(match &self.source {
            None => {
                return (is_synchronized && self.is_orphaned())
                    .then_some(OffsetState::Untranslatable);
            }
            Some(_) if self.has_moved() => OffsetState::Moved,
            Some(_) if !is_synchronized => OffsetState::NotSynchronized,
            Some(_)
                if precision == Some(TranslationPrecision::Inexact) || !self.losses.is_empty() =>
            {
                OffsetState::Untranslatable
            }
            Some(_)
                if precision == Some(TranslationPrecision::Exact) && self.is_wanted_written() =>
            {
                OffsetState::Translated
            }
            Some(_) => OffsetState::Outdated,
        })
    }

    /// Whether the task's own commit on the target is at the wanted offset.
    fn is_wanted_written(&self) -> bool {
        self.wanted().is_some_and(|(wanted, _)| self.own_commit() == Some(wanted))
    }
}

/// Whether a group has members, according to a cluster's list of groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GroupMembership {
    /// The group is not listed, or it has committed offsets but no consumer has ever joined it.
    #[default]
    Never,
    /// Consumers have joined it, but none is known to be a member now.
    Empty,
    /// It has members.
    Active,
    /// It is of a type that the client cannot describe, such as a streams group, or a broker
    /// before 2.6 has refused to describe it.
    Unknown,
}

/// A consumer group in both clusters.
#[derive(Clone, Debug, Default)]
pub struct ConsumerGroup {
    /// The group ID.
    pub name: String,
    /// Whether `syncGroups` selects it.
    pub is_synchronized: bool,
    /// Whether it is a share group. Its offsets are then start offsets, which have no metadata.
    pub is_share: bool,
    /// Its members on the source.
    pub on_source: GroupMembership,
    /// Its members on the target.
    pub on_target: GroupMembership,
    /// Its offsets in the partitions at hand.
    pub partitions: BTreeMap<PartitionKey, GroupPartition>,
    /// The other topics in which the group has offsets on the source. The value is whether the
    /// group also has offsets in a target topic of that name.
    pub other_topics: BTreeMap<String, bool>,
    /// Why its offsets could not be read, translated or written.
    pub fault: Option<Fault>,
}

impl ConsumerGroup {
    /// Returns the group's type: `share` or `consumer`.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        if self.is_share { "share" } else { "consumer" }
    }

    /// Returns a partition in which the group still reads the source, although its consumers
    /// have committed on the target, so that its offset there is stale. A group that has moved
    /// gets past the records that it has read on the source.
    #[must_use]
    pub fn stale_partition(&self) -> Option<&PartitionKey> {
        let mut moved = self.partitions.iter().filter(|(_, offsets)| offsets.has_moved());
        let stale = moved.find(|(_, offsets)| {
            let written = offsets.history.written.map(|written| written.source_offset);
            let has_advanced = offsets.source.as_ref().map(|commit| commit.offset) > written;
            // The translated offset can be beyond a marker, which a consumer need not commit.
            let read_end = offsets.translation.map(|at| at.offset.min(at.next_copy));
            has_advanced && offsets.target.as_ref().map(|commit| commit.offset) < read_end
        });
        stale.map(|(at, _)| at)
    }

    /// Whether consumers have used the group on the target. Its offsets there must then outlive
    /// those on the source, which expire after a move.
    #[must_use]
    pub fn has_used_target(&self) -> bool {
        self.on_target != GroupMembership::Never
            || self.partitions.values().any(GroupPartition::has_moved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_completed_commit_counts_as_a_translation() {
        let [old, new] = [1, 2].map(|offset| {
            Some(TranslatedOffset { source_offset: offset, target_offset: offset, is_exact: true })
        });
        let before = CommitHistory { written: old, ..CommitHistory::default() };
        let during = CommitHistory { pending: new, ..before };
        let after = CommitHistory { written: new, ..before };
        assert!(after.completes_translation(&during));
        assert!(!during.completes_translation(&before));
        assert!(!before.completes_translation(&during), "the commit has failed");
        assert!(!CommitHistory::default().completes_translation(&after));
    }

    fn commit(offset: i64, metadata: &str) -> Option<OffsetCommit> {
        Some(OffsetCommit { offset, metadata: metadata.to_owned(), acknowledged: None })
    }

    fn exact(source_offset: i64, target_offset: i64) -> Option<TranslatedOffset> {
        Some(TranslatedOffset { source_offset, target_offset, is_exact: true })
    }

    /// A group at source offset 60, which translates to 70.
    fn offsets(
        target: Option<OffsetCommit>,
        history: CommitHistory,
        precision: TranslationPrecision,
    ) -> GroupPartition {
        let translation = Some(OffsetTranslation {
            offset: 70,
            precision,
            replaces_until: Some(5),
            next_copy: 70,
        });
        GroupPartition {
            source: commit(60, "state"),
            target,
            history,
            translation,
            ..Default::default()
        }
    }

    #[test]
    fn interrupted_commit_is_recognized_whether_or_not_it_happened() {
        let history =
            CommitHistory { written: exact(30, 40), pending: exact(50, 55), ..Default::default() };
        let wanted =
            |target| offsets(target, history, TranslationPrecision::Exact).wanted().map(|it| it.1);
        for own in [None, commit(40, ""), commit(55, ""), commit(9, "tidewire +3")] {
            assert_eq!(wanted(own), commit(70, "state"));
        }
        assert_eq!(wanted(commit(56, "")), None);
    }

    #[test]
    fn later_offset_continues_the_translation_only_while_its_consumers_run() {
        let history = CommitHistory { written: exact(60, 70), ..Default::default() };
        let is_exact = |offset, members| {
            offsets(commit(offset, ""), history, TranslationPrecision::Exact)
                .has_moved_exactly(members)
        };
        assert!(is_exact(90, GroupMembership::Active));
        assert!(!is_exact(90, GroupMembership::Empty) && !is_exact(10, GroupMembership::Active));
    }

    #[test]
    fn share_group_is_judged_by_its_lag() {
        let progress = |lag| OffsetCommit::of_share_group(70, lag, Some(100));
        let parts = [None, Some(0), Some(10), Some(30), Some(35)]
            .map(progress)
            .map(|it| (it.offset, it.acknowledged));
        assert_eq!(
            parts,
            [(70, None), (100, Some(0)), (70, Some(20)), (70, Some(0)), (70, Some(0))]
        );

        let history = CommitHistory { written: exact(60, 70), ..Default::default() };
        let on_target =
            |lag| offsets(Some(progress(Some(lag))), history, TranslationPrecision::Exact);
        assert!(!on_target(30).has_moved());
        assert!(
            on_target(10).has_moved() && !on_target(10).has_moved_exactly(GroupMembership::Empty)
        );
    }

    #[test]
    fn offset_from_before_the_copy_is_replaced_only_once() {
        let has_moved = |written| {
            offsets(
                commit(5, ""),
                CommitHistory { written, ..Default::default() },
                TranslationPrecision::Exact,
            )
            .has_moved()
        };
        assert_eq!([None, exact(30, 40)].map(has_moved), [false, true]);
    }

    #[test]
    fn inexact_translation_keeps_an_earlier_offset_only_if_that_skips_nothing() {
        let wanted = |written, is_of_other_task| {
            let history = CommitHistory { written, is_of_other_task, ..Default::default() };
            offsets(commit(80, ""), history, TranslationPrecision::Inexact)
                .wanted()
                .unwrap()
                .1
                .offset
        };
        assert_eq!(wanted(exact(59, 80), false), 80);
        assert_eq!(wanted(exact(61, 80), false), 70);
        assert_eq!(wanted(exact(59, 80), true), 70);
    }
}
