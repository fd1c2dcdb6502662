//! Translates the offsets that consumers have committed in target topics back to the source topics, so
//! that a group can return to the source cluster.
//!
//! A source offset only moves forward. Once a group has no members on the target, its commits there are
//! marked, so that they are never translated back again, which would undo a reset on the source. Where
//! both offsets agree, the mark is that of a translation, and the forward task resumes synchronizing.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use tidewire_kafka::topics::GroupOffset;
use tidewire_node_core::copy::{Layout, TranslationBounds};
use tidewire_proto::node::v1 as pb;
use tidewire_shared::{ClusterId, Epoch, Fault, FaultKind, ShardId};

use super::commit::{SUPERSEDED_METADATA, parse_translated, translated_commit};
use super::search::{Durable, OffsetSearch, SearchOutcome, SearchRequest};
use super::sync::warning_text;
use super::{PartitionPair, REQUEST_TIMEOUT};
use crate::copy::clients::ClusterClient;
use crate::copy::inspection::{
    InspectedTask, Selection, TopicPositions, copied_offset, copy_spec, target_client,
};
use crate::runtime::work_order::first_shard;
use crate::task_log::TaskLog;

/// Runs one round for all groups that the reverse task selects. Blocks.
pub(crate) fn run(
    cluster: &ClusterId,
    log: &TaskLog,
    order: pb::Failback,
) -> Result<pb::FailbackDone, Fault> {
    let forward = InspectedTask::new(cluster, order.forward)?;
    let pb::CopyTask { spec, task_id, shards } = order.reverse.unwrap_or_default();
    let reverse = copy_spec(spec)?;
    let mut groups = forward.target.topics.groups(REQUEST_TIMEOUT)?;
    groups.retain(|group| reverse.sync_groups.selects(group));
    if groups.is_empty() {
        return Ok(pb::FailbackDone::default());
    }
    let failback = Failback {
        search: OffsetSearch::new(forward.source.clone(), forward.target.clone()),
        layout: forward.layout(&Selection::default())?,
        origin: target_client(&reverse)?,
        forward: &forward,
        copied: OnceCell::new(),
    };
    let results = groups.iter().map(|group| failback.translate(group));
    let warnings: Vec<String> = results.filter_map(warning_text).collect();
    let index = shards.first().map_or(0, |shard| shard.shard);
    let log = log.for_shard(&ShardId { index, ..first_shard(&task_id)? }, Epoch::default());
    warnings
        .iter()
        .filter(|it| !order.warnings.contains(it))
        .for_each(|it| log.notice(it.as_str()));
    Ok(pb::FailbackDone { warnings })
}

/// In this module, *source* and *target* are those of the forward task.
struct Failback<'a> {
    forward: &'a InspectedTask,
    /// The source cluster with the reverse task's credentials, which may commit offsets there.
    origin: ClusterClient,
    search: OffsetSearch,
    layout: Layout,
    copied: OnceCell<Result<TopicPositions, Fault>>,
}

/// One offset for each partition.
type Offsets<'l> = BTreeMap<PartitionPair<'l>, i64>;

impl Failback<'_> {
    /// Returns a warning, if any.
    fn translate(&self, group: &str) -> Result<Option<String>, Fault> {
        let on_target = self.forward.target.group_offsets(group)?;
        let by_consumers = on_target
            .values()
            .filter(|it| parse_translated(it).is_none() && it.metadata != SUPERSEDED_METADATA);
        let consumed: Offsets<'_> = (by_consumers.filter_map(|it| {
            let copied = self.layout.find_by_target(&it.topic)?;
            let (topic, target_topic) = (&copied.source.name, &copied.target);
            Some((PartitionPair { topic, partition: it.partition, target_topic }, it.offset))
        }))
        .collect();
        if consumed.is_empty() {
            return Ok(None);
        }
        let on_source = self.origin.group_offsets(group)?;
        let earlier = consumed.iter().filter_map(|(at, offset)| {
            let earlier = on_source.get(&at.key()).and_then(parse_translated)?;
            (earlier.source_offset == *offset).then_some((*at, earlier.target_offset))
        });
        let mut translated: Offsets<'_> = earlier.collect();
        let mut unknown = consumed.clone();
        // The second search covers records that were copied after the first.
        for search in [Self::find_unread, Self::find_drained, Self::find_unread] {
            unknown.retain(|at, _| !translated.contains_key(at));
            translated.append(&mut search(self, &unknown)?);
        }
        let current = |at: &PartitionPair<'_>| on_source.get(&at.key()).map(|it| it.offset);
        let advanced = translated.iter().filter(|(at, offset)| current(at) < Some(**offset));
        let commits =
            advanced.map(|(at, offset)| translated_commit(&at.reversed(), consumed[at], *offset));
        self.origin.commit_unless_changed(group, commits.collect(), &on_source)?;
        let marks = translated.iter().map(|(at, offset)| {
            let agreed = translated_commit(at, *offset, consumed[at]);
            match current(at) > Some(*offset) {
                true => GroupOffset { metadata: SUPERSEDED_METADATA.to_owned(), ..agreed },
                false => agreed,
            }
        });
        match self.forward.target.commit_unless_changed(group, marks.collect(), &on_target) {
            // The group still has members on the target.
            Err(fault) if fault.kind == FaultKind::TargetState => return Ok(None),
            result => result?,
        }
        Ok(unknown.keys().find(|at| !translated.contains_key(*at)).map(|at| {
            format!(
                "cannot translate the offset of consumer group {group} in topic {} back to {}: its next \
                 record is not in both clusters with the same timestamp, so it may read records again",
                at.target_topic, at.topic
            )
        }))
    }

    /// Finds the source offset of the record at each target offset.
    fn find_unread<'l>(&self, consumed: &Offsets<'l>) -> Result<Offsets<'l>, Fault> {
        let search = self.search.reversed();
        // Nothing counts as copied in this direction, so the search yields only exact matches.
        let durable: Durable = consumed.keys().map(|at| (at.target_key(), -1)).collect();
        let bounds =
            search.fetch_bounds(&consumed.keys().map(|at| at.reversed()).collect(), &durable)?;
        let requests =
            bounds.into_iter().map(|(at, bounds)| request(at, consumed[&at.reversed()], bounds));
        let requests: Vec<_> = requests.filter(|it| it.group < it.bounds.source_end).collect();
        let found =
            search.run(&requests, &|| false)?.into_iter().filter_map(|(request, outcome)| {
                let SearchOutcome::Found(offset) = outcome else { return None };
                Some((request.at.reversed(), offset))
            });
        Ok(found.collect())
    }

    /// Returns the forward task's position in the partitions whose copied records are all consumed.
    fn find_drained<'l>(&self, consumed: &Offsets<'l>) -> Result<Offsets<'l>, Fault> {
        if consumed.is_empty() {
            return Ok(Offsets::new());
        }
        let copied =
            self.copied.get_or_init(|| self.forward.copied()).as_ref().map_err(Clone::clone)?;
        let position = |at: &PartitionPair<'_>| {
            Some((at.key(), copied_offset(copied, at.topic, at.partition)?))
        };
        let durable: Durable = consumed.keys().filter_map(position).collect();
        let bounds = self.search.fetch_bounds(&consumed.keys().copied().collect(), &durable)?;
        let requests: Vec<_> = (bounds.into_iter())
            .filter(|(_, bounds)| bounds.durable <= bounds.source_end)
            .map(|(at, it)| {
                request(at, it.durable, TranslationBounds { source_end: it.durable, ..it })
            })
            .collect();
        let tails = self.search.search_tails(&requests.iter().collect::<Vec<_>>(), &|| false)?;
        let drained = requests.iter().zip(tails).filter(|(request, tail)| {
            // With an open transaction, the last copied records may not have been visible.
            let is_complete = request.bounds.target_end >= request.bounds.high;
            is_complete
                && tail.as_ref().is_some_and(|tail| tail.is_consumed_at(consumed[&request.at]))
        });
        Ok(drained.map(|(request, _)| (request.at, request.group)).collect())
    }
}

fn request(at: PartitionPair<'_>, group: i64, bounds: TranslationBounds) -> SearchRequest<'_> {
    SearchRequest { at, group, bounds, floor: bounds.low, searched: bounds.low }
}
