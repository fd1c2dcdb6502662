//! The periodic synchronization of consumer groups for the partitions of a running shard.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidewire_node_core::copy::offset_map::{Precision, Translation};
use tidewire_node_core::copy::{Group, Membership, PartitionKey, PartitionOffsets};
use tidewire_shared::remedy::shell_word;
use tidewire_shared::spec::SyncGroups;
use tidewire_shared::{Fault, MapPoint, RetryClass};

use super::REQUEST_TIMEOUT;
use super::lookup::{Clusters, Lookup, distribute, lookups_for};
use super::offsets::{CommitMode, GroupOffsets};
use crate::copy::clients::ClusterClient;
use crate::copy::maps::{MapStore, Maps};
use crate::runtime::meter::Meter;
use crate::{fault_point, task_log};

/// How often unchanged offsets are committed again. Brokers expire the offsets of an empty group
/// after `offsets.retention.minutes`, usually a week.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3600);
/// How often streams groups are searched for, which takes a description of every group.
const FULL_LISTING_INTERVAL: Duration = Duration::from_secs(60);

/// What a translation behind the end of a map depends on: the map's first point, its last pass, and the
/// start of the target.
type Basis = (Option<MapPoint>, Option<i64>, Option<i64>);

/// The state between rounds. A round calls [`Self::read`], [`Self::translate`] and [`Self::commit`].
pub(in crate::copy) struct GroupSync {
    sync: SyncGroups,
    source: ClusterClient,
    target: ClusterClient,
    meter: Meter,
    offsets: Option<GroupOffsets>,
    /// The source's groups that only a full listing shows, and the time of that listing.
    other_types: Option<(Instant, Vec<String>)>,
    renewed: Option<Instant>,
    /// The last round's translations, so that a group that stays in a thinned span causes no more reads.
    translated: BTreeMap<PartitionKey, (Basis, BTreeMap<i64, Translation>)>,
    /// The message about the partitions that the round could not translate.
    untranslated: Option<String>,
    /// The last message about each group, and under `None` the last error that concerned all.
    logged: BTreeMap<Option<String>, String>,
}

impl GroupSync {
    pub(in crate::copy) fn new(
        sync: SyncGroups,
        source: ClusterClient,
        target: ClusterClient,
        meter: Meter,
    ) -> Self {
        let (translated, logged) = Default::default();
        Self {
            sync,
            source,
            target,
            meter,
            offsets: None,
            other_types: None,
            renewed: None,
            translated,
            untranslated: None,
            logged,
        }
    }

    pub(in crate::copy) fn read(
        &mut self,
        store: &MapStore,
        maps: &Maps,
    ) -> Result<Vec<Group>, Fault> {
        if maps.is_empty() {
            return Ok(Vec::new());
        }
        let mut listed = self.list()?;
        listed.retain(|name, _| self.sync.selects(name));
        let offsets = self
            .offsets
            .get_or_insert_with(|| GroupOffsets::new(&self.sync, &self.target, store, maps));
        offsets.read(&self.source, &listed)
    }

    fn list(&mut self) -> Result<BTreeMap<String, Membership>, Fault> {
        let interval = fault_point::interval(FULL_LISTING_INTERVAL);
        if let Some((_, names)) =
            self.other_types.as_ref().filter(|(at, _)| at.elapsed() < interval)
        {
            let others = names.iter().map(|name| (name.clone(), Membership::Unknown));
            return Ok(others
                .chain(self.source.topics.group_membership(REQUEST_TIMEOUT)?)
                .collect());
        }
        let listed = self.source.topics.groups_of_any_type(REQUEST_TIMEOUT)?;
        let others = listed
            .iter()
            .filter(|(_, it)| **it == Membership::Unknown)
            .map(|(name, _)| name.clone());
        self.other_types = Some((Instant::now(), others.collect()));
        Ok(listed)
    }

    pub(in crate::copy) fn translate(
        &mut self,
        groups: &mut [Group],
        maps: &Maps,
        is_cancelled: &(dyn Fn() -> bool + Sync),
    ) -> Result<(), Fault> {
        let (clusters, mut lookups) =
            (Clusters { from: Some(&self.source), to: &self.target }, lookups_for(groups, maps));
        clusters.fetch_bounds(&mut lookups)?;
        for lookup in &mut lookups {
            let earlier = self
                .translated
                .remove(&lookup.from)
                .filter(|(earlier, _)| *earlier == basis(lookup));
            if let (Some((_, earlier)), Ok(results)) = (earlier, &mut lookup.results) {
                results.extend(
                    earlier.into_iter().filter(|(offset, _)| lookup.offsets.contains(offset)),
                );
            }
        }
        clusters
            .run(&mut lookups, is_cancelled, |translator, _, offset| translator.translate(offset));
        let fault =
            distribute(groups, &lookups, |offsets, result| offsets.translation = Some(*result));
        self.untranslated = fault.as_ref().and_then(error_text);
        let settled = lookups.into_iter().filter_map(|lookup| {
            let (basis, end) = (basis(&lookup), lookup.map.points.last()?.source);
            let results = lookup.results.ok()?.into_iter().filter(|(offset, _)| *offset < end);
            Some((lookup.from, (basis, results.collect())))
        });
        self.translated = settled.collect();
        Ok(())
    }

    /// Returns a message for each group that has a problem.
    pub(in crate::copy) fn commit(
        &mut self,
        groups: &mut [Group],
        maps: &Maps,
    ) -> Result<BTreeMap<String, String>, Fault> {
        let Some(offsets) = &mut self.offsets else { return Ok(BTreeMap::new()) };
        let renews = self.renewed.is_none_or(|renewed| renewed.elapsed() >= RENEWAL_INTERVAL);
        offsets.commit(
            groups,
            if renews { CommitMode::Renewal } else { CommitMode::Periodic },
            |_| true,
        )?;
        if renews {
            self.renewed = Some(Instant::now());
        }
        Ok(groups
            .iter()
            .filter_map(|group| Some((group.name.clone(), self.problem(group, maps)?)))
            .collect())
    }

    fn problem(&self, group: &Group, maps: &Maps) -> Option<String> {
        let copy_where = |has: fn(&PartitionOffsets) -> bool| {
            let (at, _) = group
                .partitions
                .iter()
                .find(|(_, offsets)| offsets.source.is_some() && has(offsets))?;
            Some(&maps.get(at)?.target_topic)
        };
        let name = group.name.escape_debug();
        if let Some(copy) = copy_where(PartitionOffsets::has_moved) {
            return Some(format!(
                "consumer group {name} is in use on the target, so its offsets are not synchronized; to synchronize \
                 them again, stop its consumers on the target and run: kafka-consumer-groups.sh --bootstrap-server {} \
                 --group {} --delete-offsets --topic {copy}",
                self.target.settings.brokers(),
                shell_word(&group.name)
            ));
        }
        let inexact = copy_where(|offsets| {
            offsets.translation.is_some_and(|it| it.precision == Precision::Inexact)
        });
        group.fault.as_ref().and_then(error_text).or_else(|| {
            let copy = inexact?;
            Some(format!("cannot translate the offset of consumer group {name} for topic {copy} exactly, so it may read records again"))
        })
    }

    /// Logs the messages of a round that the previous round did not have.
    pub(in crate::copy) fn report(&mut self, result: Result<BTreeMap<String, String>, Fault>) {
        let messages: BTreeMap<_, _> = match result {
            Ok(messages) => {
                let of_groups = messages.into_iter().map(|(group, text)| (Some(group), text));
                of_groups.chain(self.untranslated.take().map(|text| (None, text))).collect()
            }
            Err(fault) => self
                .logged
                .clone()
                .into_iter()
                .chain(error_text(&fault).map(|it| (None, it)))
                .collect(),
        };
        for (_, text) in
            messages.iter().filter(|(subject, text)| self.logged.get(subject) != Some(text))
        {
            self.meter.log().notice(text.as_str());
        }
        self.logged = messages;
    }
}

fn basis<T>(lookup: &Lookup<'_, T>) -> Basis {
    let points = &lookup.map.points;
    (
        points.first().copied(),
        points.last().map(|it| it.pass),
        lookup.bounds[1].as_ref().map(|it| it.start),
    )
}

/// Returns the line for the task log, if any. Transient errors are retried without one.
pub(super) fn error_text(fault: &Fault) -> Option<String> {
    tracing::debug!(%fault, "could not synchronize consumer groups");
    let context = "consumer group offsets are not being synchronized";
    (fault.retry_class() == RetryClass::Permanent).then(|| task_log::format_fault(fault, context))
}
