//! The periodic synchronization of consumer groups for the partitions of a running shard.
//!
//! A round reads the source offsets of all groups, a few at a time. It skips the groups whose
//! offsets have not changed. Each round checks some of the unchanged groups in turn, so that
//! changes on the target are noticed too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tidewire_copy::offset_map::{OffsetTranslation, TranslationPrecision};
use tidewire_copy::{ConsumerGroup, GroupMembership, GroupPartition, PartitionKey};
use tidewire_shared::documents::spec::SyncGroups;
use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::{Fault, FaultKind, MapPoint, Remedy};

use super::REQUEST_TIMEOUT;
use super::lookup::{OffsetLookup, TranslationClusters, distribute, lookups_for};
use super::offsets::{CommitMode, GroupOffsets, THREADS, outage_of};
use super::requests::GroupListing;
use crate::copy::clients::ClusterClient;
use crate::copy::maps::{MapStore, PartitionMaps};
use crate::runtime::telemetry::ShardTelemetry;
use crate::timing::TIMING;

/// How often unchanged offsets are committed again. Brokers expire the offsets of an empty group
/// after `offsets.retention.minutes`, usually a week.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3600);
/// The size of a batch. Groups are collected until they have this many offsets, and are then
/// translated and committed together.
const BATCH_OFFSETS: usize = 2_000;
/// How many groups a round checks on the target even if they have not changed on the source.
const GROUPS_PER_TURN: usize = 32;
/// How many translations a round keeps for the next.
const KEPT_TRANSLATIONS: usize = 10_000;

/// The values that must stay the same for a cached translation to be reused.
#[derive(Clone, Copy, PartialEq, Eq)]
struct TranslationBasis {
    /// The first point of the offset map, which identifies the map.
    first_point: Option<MapPoint>,
    /// The `pass` of the map's last point, which a backward rewind increases.
    last_pass: Option<i64>,
    /// The log start offset of the target partition.
    target_start: Option<i64>,
}

/// The cached translations of each source partition, by source offset.
type Translations = BTreeMap<PartitionKey, (TranslationBasis, BTreeMap<i64, OffsetTranslation>)>;
/// The task log message about each group, by group name.
type Messages = BTreeMap<String, String>;
/// The error of each group, by group name. The key `None` holds an error that is not specific to a
/// group.
type Faults = BTreeMap<Option<String>, Fault>;

/// The state between rounds.
pub(in crate::copy) struct GroupSync {
    sync: SyncGroups,
    source: ClusterClient,
    target: ClusterClient,
    telemetry: ShardTelemetry,
    offsets: Option<GroupOffsets>,
    /// The source's groups that only a full listing shows, and the time of that listing.
    other_types: Option<(Instant, GroupListing)>,
    /// The last group that the rotating check of unchanged groups has covered, or `None` if the
    /// next round starts a new rotation.
    last_turn: Option<String>,
    /// Whether unchanged offsets are committed again during the current rotation through the
    /// groups.
    renews: bool,
    renewed: Option<Instant>,
    /// The last round's translations. They are cached so that records are not read again for a
    /// group whose offset stays in a range where the offset map lacks detail.
    translated: Translations,
    logged: Messages,
    /// The errors of the last complete round.
    faults: Faults,
}

/// The state of one round. For each batch, it calls [`GroupSync::read`], [`GroupSync::translate`]
/// and [`GroupSync::commit`].
#[derive(Default)]
pub(in crate::copy) struct Round {
    unread: std::vec::IntoIter<ConsumerGroup>,
    /// The groups that this round checks on the target even if they have not changed on the source.
    turn: BTreeSet<String>,
    is_last_turn: bool,
    /// The groups that wait for a full batch.
    changed: Vec<ConsumerGroup>,
    translated: Translations,
    messages: Messages,
    faults: Faults,
}

impl GroupSync {
    pub(in crate::copy) fn new(
        sync: SyncGroups,
        source: ClusterClient,
        target: ClusterClient,
        telemetry: ShardTelemetry,
    ) -> Self {
        Self {
            sync,
            source,
            target,
            telemetry,
            offsets: None,
            other_types: None,
            last_turn: None,
            renews: true,
            renewed: None,
            translated: Translations::new(),
            logged: Messages::new(),
            faults: Faults::new(),
        }
    }

    /// Starts a round: lists the synchronized groups, and chooses the next [`GROUPS_PER_TURN`] by
    /// name to be checked even if they have not changed.
    pub(in crate::copy) fn begin(
        &mut self,
        store: &MapStore,
        maps: &PartitionMaps,
    ) -> Result<Round, Fault> {
        if maps.is_empty() {
            return Ok(Round::default());
        }
        let mut listed = self.list()?;
        listed.members.retain(|name, _| self.sync.selects(name));
        let offsets = match self.offsets.take() {
            Some(offsets) => offsets.with_partitions(store, maps),
            None => GroupOffsets::new(&self.sync, &self.target, store, maps).without_other_topics(),
        };
        let offsets = self.offsets.insert(offsets);
        let groups = offsets.groups(&listed)?;
        let names = groups.iter().map(|group| &group.name);
        let mut waiting = names.filter(|name| Some(*name) > self.last_turn.as_ref());
        let turn = waiting.by_ref().take(GROUPS_PER_TURN).cloned().collect();
        let is_last_turn = waiting.next().is_none();
        Ok(Round { unread: groups.into_iter(), turn, is_last_turn, ..Round::default() })
    }

    /// Lists the source's groups. Consumer groups are listed every time, and the other types of
    /// group only once per interval.
    fn list(&mut self) -> Result<GroupListing, Fault> {
        let interval = TIMING.group_listing;
        if let Some((_, others)) =
            self.other_types.as_ref().filter(|(at, _)| at.elapsed() < interval)
        {
            let consumer_groups = self.source.topics.group_membership(REQUEST_TIMEOUT)?;
            let mut listed = others.clone();
            listed.shares.retain(|name| !consumer_groups.contains_key(name));
            listed.members.extend(consumer_groups);
            return Ok(listed);
        }
        let listed = self.source.list_groups()?;
        let mut others = listed.clone();
        others.members.retain(|name, membership| {
            *membership == GroupMembership::Unknown || listed.shares.contains(name)
        });
        self.other_types = Some((Instant::now(), others));
        Ok(listed)
    }

    /// Reads the offsets of the round's next few groups. Returns a batch of groups to translate,
    /// which is empty until enough groups have changed, or `None` once all groups have been read.
    pub(in crate::copy) fn read(
        &mut self,
        round: &mut Round,
        maps: &PartitionMaps,
    ) -> Result<Option<Vec<ConsumerGroup>>, Fault> {
        // Read enough groups to fill a batch if each reads all partitions, and the same number in
        // each thread.
        let count = (BATCH_OFFSETS / maps.len().max(1)).next_multiple_of(THREADS).max(THREADS);
        let mut groups: Vec<_> = round.unread.by_ref().take(count).collect();
        if groups.is_empty() {
            return Ok(None);
        }
        let Some(offsets) = self.offsets.as_mut() else {
            return Ok(None);
        };

        offsets.read_sources(&self.source, &mut groups);
        // End the round if none of the groups could be read because of a connection error.
        let mut outages: Vec<_> = groups.iter().filter_map(outage_of).collect();
        if outages.len() == groups.len()
            && let Some(fault) = outages.pop()
        {
            return Err(fault);
        }

        for group in groups {
            let has_failed = self.faults.contains_key(&Some(group.name.clone()));
            if has_failed || round.turn.contains(&group.name) || !offsets.is_current(&group) {
                round.changed.push(group);
            } else if let Some(text) = self.logged.get(&group.name) {
                round.messages.insert(group.name, text.clone());
            }
        }

        let size: usize = round.changed.iter().map(|group| group.partitions.len()).sum();
        if round.changed.is_empty() || (size < BATCH_OFFSETS && round.unread.len() > 0) {
            return Ok(Some(Vec::new()));
        }
        offsets.read_targets(std::mem::take(&mut round.changed)).map(Some)
    }

    /// Translates the source offsets of a batch of groups, and reuses the last round's translations
    /// that are still valid.
    pub(in crate::copy) fn translate(
        &self,
        round: &mut Round,
        groups: &mut [ConsumerGroup],
        maps: &PartitionMaps,
        is_cancelled: &(dyn Fn() -> bool + Sync),
    ) -> Result<(), Fault> {
        let clusters = TranslationClusters { from: Some(&self.source), to: &self.target };
        let mut lookups = lookups_for(groups, maps);
        clusters.fetch_bounds(&mut lookups)?;
        for lookup in &mut lookups {
            let earlier = self
                .translated
                .get(&lookup.from)
                .filter(|(cached_basis, _)| *cached_basis == basis(lookup));
            if let (Some((_, earlier)), Ok(results)) = (earlier, &mut lookup.results) {
                results.extend(
                    lookup.offsets.iter().filter_map(|offset| earlier.get_key_value(offset)),
                );
            }
        }
        clusters
            .run(&mut lookups, is_cancelled, |translator, _, offset| translator.translate(offset));
        let fault =
            distribute(groups, &lookups, |offsets, result| offsets.translation = Some(*result));
        round.faults.extend(fault.map(|fault| (None, fault)));
        round.keep(lookups);
        Ok(())
    }

    pub(in crate::copy) fn commit(
        &mut self,
        round: &mut Round,
        groups: &mut [ConsumerGroup],
        maps: &PartitionMaps,
    ) -> Result<(), Fault> {
        let Some(offsets) = &mut self.offsets else { return Ok(()) };
        let mode = if self.renews { CommitMode::Renewal } else { CommitMode::Periodic };
        offsets.commit(groups, mode, |_| true)?;
        for group in groups {
            round.messages.extend(self.notice(group, maps).map(|text| (group.name.clone(), text)));
            let fault = group.fault.clone().or_else(|| self.stale_offset(group, maps));
            round.faults.extend(fault.map(|fault| (Some(group.name.clone()), fault)));
        }
        Ok(())
    }

    /// Ends a round whose batches were all committed.
    pub(in crate::copy) fn finish(&mut self, mut round: Round) {
        let last_turn = round.turn.pop_last();
        self.last_turn = if round.is_last_turn { None } else { last_turn };
        if round.is_last_turn {
            self.renewed = self.renews.then(Instant::now).or(self.renewed);
            self.renews = self.renewed.is_none_or(|time| time.elapsed() >= RENEWAL_INTERVAL);
        }
        self.translated = round.translated;
        self.faults = round.faults;
        self.log(round.messages);
    }

    /// Returns the errors of the last complete round.
    pub(in crate::copy) fn faults(&self) -> impl Iterator<Item = Fault> {
        self.faults.values().cloned()
    }

    /// Returns the error of a group that is still in use on the source, but that consumers have
    /// committed for on the target.
    fn stale_offset(&self, group: &ConsumerGroup, maps: &PartitionMaps) -> Option<Fault> {
        let copy = &maps.get(group.stale_partition()?)?.target_topic;
        let object = format!("{} group {}", group.kind(), group.name);
        let message = format!(
            "is in use on the source, but consumers have committed for it in target topic {copy}, \
             so its offsets there are stale"
        );
        let action = "stop its consumers on the target, and delete the offsets there";
        let remedy = Remedy::run(action, self.deletion_command(group, copy))
            .or("leave the group out of syncGroups");
        Some(Fault::new(FaultKind::TargetState, object, message).remedy(remedy))
    }

    fn deletion_command(&self, group: &ConsumerGroup, copy: &str) -> String {
        let kind = group.kind();
        format!(
            "kafka-{kind}-groups.sh --bootstrap-server {} --group {} --delete-offsets --topic {copy}",
            self.target.settings.brokers(),
            shell_word(&group.name)
        )
    }

    /// Returns what the task log has to say about a group, apart from a failure.
    fn notice(&self, group: &ConsumerGroup, maps: &PartitionMaps) -> Option<String> {
        let copy_where = |has: fn(&GroupPartition) -> bool| {
            let (at, _) = group
                .partitions
                .iter()
                .find(|(_, offsets)| offsets.source.is_some() && has(offsets))?;
            Some(&maps.get(at)?.target_topic)
        };
        let kind = group.kind();
        let name = group.name.escape_debug();
        if let Some(copy) = copy_where(GroupPartition::has_moved) {
            return Some(format!(
                "{kind} group {name} is in use on the target, so its offsets are not synchronized; to synchronize \
                 them again, stop its consumers on the target and run: {}",
                self.deletion_command(group, copy)
            ));
        }
        let inexact = copy_where(|offsets| {
            offsets
                .translation
                .is_some_and(|translation| translation.precision == TranslationPrecision::Inexact)
        });
        let copy = inexact?;
        Some(format!(
            "cannot translate the offset of {kind} group {name} for topic {copy} exactly, so it may read records again"
        ))
    }

    /// Logs the messages of a round that the previous round did not have.
    fn log(&mut self, messages: Messages) {
        for (_, text) in
            messages.iter().filter(|(subject, text)| self.logged.get(*subject) != Some(text))
        {
            self.telemetry.log.notice(text.as_str());
        }
        self.logged = messages;
    }
}

impl Round {
    /// Keeps the translations that the growth of their map cannot change.
    fn keep(&mut self, lookups: Vec<OffsetLookup<'_, OffsetTranslation>>) {
        if self.translated.values().map(|(_, results)| results.len()).sum::<usize>()
            >= KEPT_TRANSLATIONS
        {
            return;
        }
        for lookup in lookups {
            let basis = basis(&lookup);
            let end = lookup.map.points.last().map(|point| point.source);
            let (kept_basis, kept) =
                self.translated.entry(lookup.from).or_insert((basis, BTreeMap::new()));
            if *kept_basis == basis {
                let results = lookup.results.into_iter().flatten();
                kept.extend(results.filter(|(offset, _)| Some(*offset) < end));
            }
        }
    }
}

fn basis<T>(lookup: &OffsetLookup<'_, T>) -> TranslationBasis {
    let points = &lookup.map.points;
    TranslationBasis {
        first_point: points.first().copied(),
        last_pass: points.last().map(|point| point.pass),
        target_start: lookup.to_bounds.as_ref().map(|bounds| bounds.start),
    }
}
