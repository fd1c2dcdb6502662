//! Translates consumer group offsets from the source to the target, so that consumers can migrate.
//!
//! Groups in use on the target are not modified. Kafka rejects commits for a group with active
//! members, and offsets that consumers committed earlier are recognized by their commit metadata.

mod search;
mod tail;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError};
use std::time::{Duration, Instant};

use tidewire_kafka::Isolation;
use tidewire_kafka::topics::{GroupOffset, OffsetSpec};
use tidewire_node_core::copy::{Layout, TranslatedOffset, TranslationBounds};
use tidewire_shared::spec::SyncGroups;
use tidewire_shared::{Fault, RetryClass};

use crate::runtime::kill::KillSwitch;
use crate::runtime::meter::Meter;
use crate::task_log;
use search::{SearchOutcome, SearchProgress, SearchRequest};

pub(crate) use search::{ClusterClient, OffsetSearch};

/// How often groups are synchronized.
const SYNC_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout of one broker request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How often unchanged offsets are committed again. Brokers expire the offsets of an empty group
/// after `offsets.retention.minutes`, usually a week.
const RECOMMIT_INTERVAL: Duration = Duration::from_secs(3600);
/// Prefix of the commit metadata that Tidewire writes. The group's source offset follows it.
const METADATA_PREFIX: &str = "tidewire ";

/// The source offset recorded for a group that has consumed nothing.
const BEGINNING: i64 = -1;

/// Synchronizes consumer group offsets for the partitions of one shard.
pub(crate) struct GroupSync {
    pub(crate) sync: SyncGroups,
    pub(crate) search: OffsetSearch,
    pub(crate) layout: Layout,
    pub(crate) meter: Meter,
    pub(crate) kill: KillSwitch,
    /// Closed when the pipeline has ended.
    pub(crate) ended: Receiver<()>,
}

/// A source partition and its target topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PartitionPair<'l> {
    topic: &'l str,
    partition: u32,
    target_topic: &'l str,
}

/// Per-group state kept between polls.
#[derive(Default)]
struct GroupState {
    /// Unfinished searches, by source topic and partition.
    searched: BTreeMap<(String, u32), SearchProgress>,
    /// When all of the group's offsets were last committed again.
    renewed: Option<Instant>,
    /// The last message logged for the group.
    last_warning: String,
}

/// A group's committed offsets, by topic and partition.
type GroupOffsets = BTreeMap<(String, u32), GroupOffset>;

/// The offset bounds of each partition in which some group has a committed offset.
type PartitionBounds<'l> = BTreeMap<PartitionPair<'l>, TranslationBounds>;

impl GroupSync {
    /// Polls until the pipeline has ended. Blocks, so it needs a dedicated thread. Errors do not
    /// stop replication.
    pub(crate) fn run(self) {
        let _guard = self.kill.guard("watch-groups");
        let mut groups = BTreeMap::new();
        let mut warning = String::new();
        while matches!(self.ended.recv_timeout(SYNC_INTERVAL), Err(RecvTimeoutError::Timeout)) {
            let result = self.sync_all(&mut groups);
            self.log_if_changed(&mut warning, result.map(|()| None));
        }
    }

    fn is_stopped(&self) -> bool {
        self.kill.is_tripped() || self.ended.try_recv() == Err(TryRecvError::Disconnected)
    }

    fn sync_all(&self, states: &mut BTreeMap<String, GroupState>) -> Result<(), Fault> {
        let source = &self.search.source.topics;
        let mut groups = source.groups(REQUEST_TIMEOUT)?;
        groups.retain(|group| self.sync.selects(group));
        states.retain(|group, _| groups.contains(group));
        let mut source_offsets = Vec::new();
        for group in groups.into_iter().take_while(|_| !self.is_stopped()) {
            match source.group_offsets(&group, REQUEST_TIMEOUT) {
                Ok(offsets) => source_offsets.push((group, shard_offsets(&self.layout, offsets))),
                Err(fault) => self
                    .log_if_changed(&mut states.entry(group).or_default().last_warning, Err(fault)),
            }
        }
        let partitions = source_offsets.iter().flat_map(|(_, offsets)| offsets.keys().copied());
        let bounds = self.fetch_bounds(partitions.collect())?;
        for (group, offsets) in source_offsets.into_iter().take_while(|_| !self.is_stopped()) {
            let state = states.entry(group.clone()).or_default();
            let warning = self.sync_group(&group, &offsets, &bounds, state);
            self.log_if_changed(&mut state.last_warning, warning);
        }
        Ok(())
    }

    /// Fetches the offset bounds of partitions, omitting those for which either cluster returns
    /// none.
    fn fetch_bounds<'l>(
        &self,
        partitions: BTreeSet<PartitionPair<'l>>,
    ) -> Result<PartitionBounds<'l>, Fault> {
        let progress = self.meter.report().partitions.into_iter();
        let durable: BTreeMap<(String, u32), i64> =
            progress.map(|it| ((it.topic, it.partition), it.durable)).collect();
        let committed = OffsetSpec::Latest(Isolation::Committed);
        let names = |name: fn(&PartitionPair<'l>) -> &'l str| -> Vec<(&str, u32)> {
            partitions.iter().map(|at| (name(at), at.partition)).collect()
        };
        let (source, target) = (&self.search.source.topics, &self.search.target.topics);
        let on_target = |spec| target.offsets(&names(|at| at.target_topic), spec, REQUEST_TIMEOUT);
        let (lows, target_offsets) = (on_target(OffsetSpec::Earliest)?, on_target(committed)?);
        let highs = on_target(OffsetSpec::Latest(Isolation::Uncommitted))?;
        let source_offsets = source.offsets(&names(|at| at.topic), committed, REQUEST_TIMEOUT)?;
        let target_offsets = lows.into_iter().zip(target_offsets).zip(highs);
        let bounds = partitions.iter().zip(target_offsets.zip(source_offsets));
        let bounds = bounds.filter_map(|(at, (((low, copy), high), source))| {
            let durable = *durable.get(&at.key())?;
            let (low, copy, high, source) = (low.ok()??, copy.ok()??, high.ok()??, source.ok()??);
            Some((
                *at,
                TranslationBounds { durable, low, target_end: copy, high, source_end: source },
            ))
        });
        Ok(bounds.collect())
    }

    /// Translates a group's offsets and commits them on the target. Returns a warning for the task
    /// log, if any.
    fn sync_group(
        &self,
        group: &str,
        offsets: &BTreeMap<PartitionPair<'_>, i64>,
        bounds: &PartitionBounds<'_>,
        state: &mut GroupState,
    ) -> Result<Option<String>, Fault> {
        let on_target = self.fetch_target_offsets(group)?;
        let (mut commits, mut pending, mut warning) = (Vec::new(), Vec::new(), None);
        for (at, offset) in offsets {
            let Some(bounds) = bounds.get(at) else { continue };
            let on_target = on_target.get(&at.target_key());
            let translated = on_target.and_then(parse_translated);
            if on_target.is_some() && translated.is_none() {
                warning = warning.or_else(|| Some(self.in_use_warning(group, at.target_topic)));
                continue;
            }
            // The group reads uncommitted records, and its offset is inside an open transaction.
            if *offset > bounds.source_end {
                continue;
            }
            if let Some(position) = bounds.translate(*offset, translated) {
                commits.push(translated_commit(at, *offset, position));
                continue;
            }
            // The group was rewound past the offset last translated. Reset it; the next poll finds
            // the new offset.
            if translated.is_some_and(|translated| translated.source_offset > *offset) {
                commits.push(translated_commit(at, BEGINNING, bounds.low));
                continue;
            }
            // Finish the search for an earlier offset first. Its result is the lower bound of the
            // next search.
            let unfinished =
                state.searched.get(&at.key()).filter(|unfinished| unfinished.group <= *offset);
            let group = unfinished.map_or(*offset, |unfinished| unfinished.group);
            let floor = bounds.floor(group, translated);
            let searched = unfinished.map_or(floor, |unfinished| unfinished.until);
            pending.push(SearchRequest { at: *at, group, bounds: *bounds, floor, searched });
        }
        let found = self.search.run(&pending, &|| self.is_stopped())?;
        state.searched.clear();
        for (pending, found) in found {
            match found {
                SearchOutcome::Found(position) => {
                    commits.push(translated_commit(&pending.at, pending.group, position))
                }
                SearchOutcome::Pending(progress) => {
                    state.searched.insert(pending.at.key(), progress);
                }
                SearchOutcome::Untranslatable(reason) if offsets[&pending.at] == pending.group => {
                    let copy = pending.at.target_topic;
                    let text = || {
                        format!(
                            "cannot translate the offset of consumer group {group} for topic \
                             {copy}: {reason}"
                        )
                    };
                    warning = warning.or_else(|| Some(text()));
                }
                SearchOutcome::Untranslatable(_) => {}
            }
        }
        let renews = state.renewed.is_none_or(|renewed| renewed.elapsed() >= RECOMMIT_INTERVAL);
        commits.retain(|position| renews || on_target.get(&key_of(position)) != Some(position));
        self.commit_offsets(group, commits, &on_target)?;
        if renews {
            state.renewed = Some(Instant::now());
        }
        Ok(warning)
    }

    /// Fetches a group's committed offsets from the target.
    fn fetch_target_offsets(&self, group: &str) -> Result<GroupOffsets, Fault> {
        let offsets = self.search.target.topics.group_offsets(group, REQUEST_TIMEOUT)?;
        Ok(offsets.into_iter().map(|position| (key_of(&position), position)).collect())
    }

    /// Commits offsets on the target, except those that another client has changed since `before`
    /// was read.
    fn commit_offsets(
        &self,
        group: &str,
        mut offsets: Vec<GroupOffset>,
        before: &GroupOffsets,
    ) -> Result<(), Fault> {
        if offsets.is_empty() {
            return Ok(());
        }
        let now = self.fetch_target_offsets(group)?;
        offsets.retain(|position| now.get(&key_of(position)) == before.get(&key_of(position)));
        match self.is_stopped() {
            true => Ok(()),
            false => {
                self.search.target.topics.alter_group_offsets(group, &offsets, REQUEST_TIMEOUT)
            }
        }
    }

    fn in_use_warning(&self, group: &str, copy: &str) -> String {
        let brokers = self.search.target.settings.brokers();
        format!(
            "consumer group {group} is in use on the target, so its offsets are not \
             synchronized; to synchronize them again, stop its consumers on the target and run: \
             kafka-consumer-groups.sh --bootstrap-server {brokers} --group {group} \
             --delete-offsets --topic {copy}"
        )
    }

    /// Writes a warning to the task log unless it repeats the previous one. Transient errors are
    /// retried without a warning.
    fn log_if_changed(&self, before: &mut String, result: Result<Option<String>, Fault>) {
        let text = match result {
            Ok(text) => text.unwrap_or_default(),
            Err(fault) if fault.retry_class() == RetryClass::Permanent => task_log::format_fault(
                &fault,
                "consumer group offsets are not being synchronized to the target",
            ),
            Err(fault) => return tracing::debug!(%fault, "could not synchronize consumer groups"),
        };
        if !text.is_empty() && *before != text {
            self.meter.log().notice(text.as_str());
            *before = text;
        }
    }
}

impl PartitionPair<'_> {
    fn key(&self) -> (String, u32) {
        (self.topic.to_owned(), self.partition)
    }

    fn target_key(&self) -> (String, u32) {
        (self.target_topic.to_owned(), self.partition)
    }
}

fn key_of(position: &GroupOffset) -> (String, u32) {
    (position.topic.clone(), position.partition)
}

/// Parses an offset that Tidewire committed. Returns `None` if a consumer committed it.
fn parse_translated(position: &GroupOffset) -> Option<TranslatedOffset> {
    let group = position.metadata.strip_prefix(METADATA_PREFIX)?.parse().ok()?;
    Some(TranslatedOffset { source_offset: group, target_offset: position.offset })
}

/// Builds the commit of target offset `offset`, with the source offset `group` in its metadata.
fn translated_commit(at: &PartitionPair<'_>, group: i64, offset: i64) -> GroupOffset {
    let metadata = format!("{METADATA_PREFIX}{group}");
    GroupOffset { topic: at.target_topic.to_owned(), partition: at.partition, offset, metadata }
}

/// Returns a group's offsets in the partitions of this shard.
fn shard_offsets(layout: &Layout, offsets: Vec<GroupOffset>) -> BTreeMap<PartitionPair<'_>, i64> {
    let copied = offsets.into_iter().filter_map(|position| {
        let topic = layout.find(&position.topic)?;
        let at = PartitionPair {
            topic: &topic.source.name,
            partition: position.partition,
            target_topic: &topic.target,
        };
        layout.copies(at.topic, at.partition).then_some((at, position.offset))
    });
    copied.collect()
}
