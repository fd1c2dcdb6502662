//! The part that holds the detailed offset maps of a running shard, saves them, and synchronizes
//! consumer groups with them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidewire_copy::PartitionKey;
use tidewire_copy::offset_map::{MapDetail, add_details, append, trim};
use tidewire_kafka::topics::OffsetSpec;
use tidewire_shared::documents::spec::KafkaTask;
use tidewire_shared::status::job::JobName;
use tidewire_shared::{ClusterId, Fault, MapPoint, OffsetMap, TaskId};

use super::clients::ClusterClient;
use super::groups::REQUEST_TIMEOUT;
use super::groups::sync::GroupSync;
use super::maps::{MapStore, MappedPartition, PartitionMaps};
use crate::runtime::exit::PartResult;
use crate::runtime::jobs::{JobReporter, PeriodicJob};
use crate::runtime::kill::KillSwitch;
use crate::runtime::periodic::BlockingPart;
use crate::runtime::telemetry::ShardTelemetry;
use crate::timing::TIMING;

static GROUP_SYNC: PeriodicJob =
    PeriodicJob::new(JobName::GroupSync, "consumer group offsets are not being synchronized");

/// The newest points of each partition's offset map, indexed by slot (the partition's index in the
/// shard). A point pairs a source offset with a target offset. The produce actor adds the points
/// of each commit.
#[derive(Clone, Default)]
pub(crate) struct RecentMaps {
    maps: Arc<Mutex<Vec<(PartitionKey, MappedPartition)>>>,
    is_in_doubt: Arc<AtomicBool>,
}

impl RecentMaps {
    /// Adds the map of the next slot.
    pub(super) fn push(&self, at: PartitionKey, mapped: MappedPartition) {
        self.lock().push((at, mapped));
    }

    /// Whether a target partition was seen to end before its last copy.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.is_in_doubt.load(Ordering::Relaxed)
    }

    pub(super) fn mark_in_doubt(&self) {
        self.is_in_doubt.store(true, Ordering::Relaxed);
    }

    /// Returns the current maps.
    pub(super) fn current(&self) -> PartitionMaps {
        self.lock().iter().cloned().collect()
    }

    /// Adds the points of a commit. `committed` is the map in its position record.
    pub(super) fn add(&self, slot: usize, points: &[MapPoint], committed: &OffsetMap) {
        let maps = &mut *self.lock();
        let detail = MapDetail::for_partitions(maps.len());
        let (_, MappedPartition { map: recent, .. }) = &mut maps[slot];
        // The first point identifies a map. If it differs, the recorder has begun a new map.
        if recent.points.first() == committed.points.first() {
            append(recent, points, detail.for_recent());
            recent.has_pending_marker = committed.has_pending_marker;
        } else {
            recent.clone_from(committed);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(PartitionKey, MappedPartition)>> {
        self.maps.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The offset maps of a shard, and where they are saved.
pub(super) struct DetailedMaps {
    spec: Arc<KafkaTask>,
    ids: (ClusterId, TaskId),
    target: ClusterClient,
    /// The offset map of each partition, initially as of when it was first seen in `recent`.
    maps: PartitionMaps,
    recent: RecentMaps,
    /// `None` until the saved points of the offset maps have been loaded from the store.
    store: Option<MapStore>,
    /// The last point of each map when it was last saved, or else a point from before the
    /// pipeline copied its partition.
    saved: BTreeMap<PartitionKey, MapPoint>,
}

/// The part that keeps the maps. Its errors do not stop replication.
pub(crate) struct MapKeeper {
    maps: DetailedMaps,
    groups: Option<(GroupSync, JobReporter)>,
    kill: KillSwitch,
}

impl MapKeeper {
    pub(super) fn new(
        maps: DetailedMaps,
        groups: Option<GroupSync>,
        telemetry: &ShardTelemetry,
        kill: KillSwitch,
    ) -> Self {
        let groups = groups.map(|sync| (sync, telemetry.jobs.register(&GROUP_SYNC)));
        Self { maps, groups, kill }
    }
}

impl BlockingPart for MapKeeper {
    const JOB: &'static PeriodicJob = &PeriodicJob::new(
        JobName::OffsetMaps,
        "offset maps are not being saved, so translating offsets may have to read more records",
    );

    fn pause(&self) -> Duration {
        TIMING.offset_map_round
    }

    fn round(&mut self) -> PartResult {
        let saved = self.maps.save(false);
        if let Some((sync, reporter)) = &mut self.groups {
            reporter.run_blocking(|| match self.maps.synchronize(sync, &self.kill) {
                Ok(()) => sync.faults().collect(),
                Err(fault) => vec![fault],
            });
        }
        saved.map(|()| None)
    }

    fn close(&mut self) {
        // The position records have the maps too, with less detail.
        if let Err(fault) = self.maps.save(true) {
            tracing::debug!(%fault, "could not save the last points of the offset maps");
        }
    }
}

impl DetailedMaps {
    pub(super) fn new(
        spec: Arc<KafkaTask>,
        ids: (ClusterId, TaskId),
        target: ClusterClient,
        recent: RecentMaps,
    ) -> Self {
        let maps = recent.current();
        let saved = maps
            .iter()
            .filter_map(|(key, partition)| Some((key.clone(), *partition.map.points.last()?)))
            .collect();
        Self { spec, ids, target, maps, recent, store: None, saved }
    }

    /// Adopts the maps of the partitions that have joined, with their saved points.
    fn adopt_joined(&mut self) -> Result<(), Fault> {
        let mut joined = self.recent.current();
        joined.retain(|at, _| !self.maps.contains_key(at));
        if joined.is_empty() {
            return Ok(());
        }
        if let Some(store) = &self.store {
            store.load(&mut joined)?;
        }
        // The points since the join are not saved yet, so count from the start of each map.
        for (at, partition) in &joined {
            self.saved.extend(partition.map.points.first().map(|first| (at.clone(), *first)));
        }
        self.maps.append(&mut joined);
        Ok(())
    }

    fn synchronize(&mut self, sync: &mut GroupSync, kill: &KillSwitch) -> Result<(), Fault> {
        let store = open_store(&mut self.store, &self.spec, &self.ids, &mut self.maps)?;
        let mut round = sync.begin(store, &self.maps)?;
        while let Some(mut groups) = sync.read(&mut round, &self.maps)? {
            if !groups.is_empty() {
                // Update the maps after reading the groups' offsets. Otherwise, a group's offset
                // could lie beyond the end of its map although the records have been copied.
                self.catch_up();
                sync.translate(&mut round, &mut groups, &self.maps, &|| kill.is_tripped())?;
            }
            if kill.is_tripped() {
                return Ok(());
            }
            sync.commit(&mut round, &mut groups, &self.maps)?;
        }
        sync.finish(round);
        Ok(())
    }

    /// Adds the recent points to the detailed maps.
    fn catch_up(&mut self) {
        let detail = MapDetail::for_partitions(self.maps.len());
        for (at, MappedPartition { mut map, .. }) in self.recent.current() {
            let Some(partition) = self.maps.get_mut(&at) else { continue };
            if map.points.last() != partition.map.points.last() {
                add_details(&mut map, &partition.map);
                // Appending no points only thins the map.
                append(&mut map, &[], detail);
                partition.map = map;
            }
        }
    }

    /// Saves the maps that have changed enough to be worth saving. If `is_last` is set, saves every
    /// map that has changed.
    fn save(&mut self, is_last: bool) -> Result<(), Fault> {
        self.adopt_joined()?;
        self.catch_up();
        let changed = self.maps.iter().filter_map(|(at, partition)| {
            let saved = *self.saved.get(at)?;
            let last = *partition.map.points.last()?;
            (saved != last && (is_last || MapDetail::is_worth_saving(saved, last)))
                .then(|| (at.clone(), last))
        });
        let mut changed: BTreeMap<_, _> = changed.collect();
        if changed.is_empty() {
            return Ok(());
        }
        let store = open_store(&mut self.store, &self.spec, &self.ids, &mut self.maps)?;
        let mut due: Vec<_> =
            self.maps.iter_mut().filter(|(at, _)| changed.contains_key(at)).collect();
        let names: Vec<_> = due
            .iter()
            .map(|((_, number), mapped)| (mapped.target_topic.as_str(), *number))
            .collect();
        let starts = self.target.topics.offsets(&names, OffsetSpec::Earliest, REQUEST_TIMEOUT)?;
        for ((_, partition), start) in due.iter_mut().zip(starts) {
            // Drop the points of records that the target has deleted. If the target's log start
            // offset is unknown, keep all points.
            trim(&mut partition.map, start.unwrap_or(0));
        }
        store.save(due.iter().map(|(at, partition)| (*at, &partition.map)))?;
        self.saved.append(&mut changed);
        Ok(())
    }
}

/// Returns the store in `open`. The first call opens it, and adds its saved points to `maps`.
fn open_store<'s>(
    open: &'s mut Option<MapStore>,
    spec: &KafkaTask,
    ids: &(ClusterId, TaskId),
    maps: &mut PartitionMaps,
) -> Result<&'s MapStore, Fault> {
    let store = match open.take() {
        Some(store) => store,
        None => {
            let (cluster, task) = ids;
            let store = MapStore::open(spec, cluster, task)?;
            store.load(maps)?;
            store
        }
    };
    Ok(open.insert(store))
}
