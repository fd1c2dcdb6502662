//! The thread that holds the detailed offset maps of a running shard, saves them, checks the target
//! against them, and synchronizes consumer groups with them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidewire_copy::PartitionKey;
use tidewire_copy::offset_map::{Detail, add_details, append, trim};
use tidewire_kafka::topics::OffsetSpec;
use tidewire_shared::documents::spec::KafkaTask;
use tidewire_shared::{ClusterId, Fault, MapPoint, OffsetMap, TaskId};

use super::clients::ClusterClient;
use super::groups::REQUEST_TIMEOUT;
use super::groups::sync::GroupSync;
use super::maps::{MapStore, Maps};
use super::truncation::target_ends;
use crate::runtime::kill::KillSwitch;
use crate::timing::TIMING;

/// The newest points of each partition's offset map, indexed by slot (the partition's index in the
/// shard). A point pairs a source offset with a target offset. The delivery thread adds the points
/// of each commit.
#[derive(Clone)]
pub(crate) struct RecentMaps {
    maps: Arc<Mutex<Vec<OffsetMap>>>,
    detail: Detail,
    is_in_doubt: Arc<AtomicBool>,
}

impl RecentMaps {
    pub(super) fn new(maps: Vec<OffsetMap>) -> Self {
        Self {
            detail: Detail::for_partitions(maps.len()),
            maps: Arc::new(Mutex::new(maps)),
            is_in_doubt: Arc::default(),
        }
    }

    /// Whether a target partition was seen to end before its last copy.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.is_in_doubt.load(Ordering::Relaxed)
    }

    /// Adds the points of a commit. `committed` is the map in its position record.
    pub(super) fn add(&self, slot: usize, points: &[MapPoint], committed: &OffsetMap) {
        let recent = &mut self.lock()[slot];
        if recent.points.first() == committed.points.first() {
            append(recent, points, self.detail.for_recent());
            recent.has_pending_marker = committed.has_pending_marker;
        } else {
            recent.clone_from(committed);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<OffsetMap>> {
        self.maps.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The inputs of the thread.
pub(crate) struct MapKeeper {
    pub(super) spec: KafkaTask,
    pub(super) ids: (ClusterId, TaskId),
    pub(super) target: ClusterClient,
    /// The offset map of each partition, initially as of the start of the pipeline. The partitions
    /// have the same order as in `recent`.
    pub(super) maps: Maps,
    pub(super) recent: RecentMaps,
    pub(super) groups: Option<GroupSync>,
    pub(super) kill: KillSwitch,
    /// Closed when the pipeline has ended.
    pub(super) ended: Receiver<()>,
}

/// What the thread has read and written so far.
struct Stored {
    /// `None` until the saved points of the offset maps have been loaded from the store.
    store: Option<MapStore>,
    /// The last point of each map when it was last saved, or else when the pipeline started.
    saved: BTreeMap<PartitionKey, MapPoint>,
}

impl MapKeeper {
    /// Runs until the pipeline has ended. Blocks, so it needs a dedicated thread. Errors do not
    /// stop replication.
    pub(crate) fn run(mut self) {
        let kill = self.kill.clone();
        let _guard = kill.guard("watch-offsets");
        let last_points =
            self.maps.iter().filter_map(|(at, it)| Some((at.clone(), *it.map.points.last()?)));
        let mut stored = Stored { store: None, saved: last_points.collect() };
        let interval = TIMING.offset_map_round;
        loop {
            let is_last = self.ended.recv_timeout(interval) != Err(RecvTimeoutError::Timeout);
            if let Err(fault) = self.save(&mut stored, is_last) {
                tracing::debug!(%fault, "could not save the offset maps");
            }
            if is_last {
                return;
            }
            if let Err(fault) = self.check_target_ends() {
                tracing::debug!(%fault, "could not check the target's end offsets");
            }
            if let Some(mut groups) = self.groups.take() {
                if let Err(fault) = self.synchronize(&mut groups, &mut stored) {
                    groups.fail(&fault);
                }
                self.groups = Some(groups);
            }
        }
    }

    /// Requests a restart if a target partition ends before its last copied record. Nothing else
    /// reveals the truncation of an idle partition. The startup confirms and reports the loss.
    fn check_target_ends(&self) -> Result<(), Fault> {
        let ends = target_ends(&self.target.topics, &self.maps)?;
        if ends.iter().any(|(at, end)| *end < self.maps[at].target_end()) {
            tracing::info!("a target partition ends before its last copy");
            self.recent.is_in_doubt.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    fn synchronize(&mut self, sync: &mut GroupSync, stored: &mut Stored) -> Result<(), Fault> {
        let mut round = sync.begin(self.store(stored)?, &self.maps)?;
        while let Some(mut groups) = sync.read(&mut round, &self.maps)? {
            if !groups.is_empty() {
                // Update the maps after reading the groups' offsets. Otherwise, a group's offset
                // could lie beyond the end of its map although the records have been copied.
                self.catch_up();
                let kill = &self.kill;
                sync.translate(&mut round, &mut groups, &self.maps, &|| kill.is_tripped())?;
            }
            if self.kill.is_tripped() || self.ended.try_recv() == Err(TryRecvError::Disconnected) {
                return Ok(());
            }
            sync.commit(&mut round, &mut groups, &self.maps)?;
        }
        sync.finish(round);
        Ok(())
    }

    /// Adds the recent points to the detailed maps.
    fn catch_up(&mut self) {
        let recent = self.recent.lock().clone();
        for (partition, mut map) in self.maps.values_mut().zip(recent) {
            if map.points.last() != partition.map.points.last() {
                add_details(&mut map, &partition.map);
                append(&mut map, &[], self.recent.detail);
                partition.map = map;
            }
        }
    }

    fn store<'s>(&mut self, stored: &'s mut Stored) -> Result<&'s MapStore, Fault> {
        let store = match stored.store.take() {
            Some(store) => store,
            None => {
                let store = MapStore::open(&self.spec, &self.ids.0, &self.ids.1)?;
                store.load(&mut self.maps)?;
                store
            }
        };
        Ok(stored.store.insert(store))
    }

    /// Saves the maps that have changed enough to be worth saving. If `is_last` is set, saves every
    /// map that has changed.
    fn save(&mut self, stored: &mut Stored, is_last: bool) -> Result<(), Fault> {
        self.catch_up();
        let changed = self.maps.iter().filter_map(|(at, partition)| {
            let saved = *stored.saved.get(at)?;
            let last = *partition.map.points.last()?;
            (saved != last && (is_last || Detail::is_worth_saving(saved, last)))
                .then(|| (at.clone(), last))
        });
        let mut changed: BTreeMap<_, _> = changed.collect();
        if changed.is_empty() {
            return Ok(());
        }
        let store = self.store(stored)?;
        let mut due: Vec<_> =
            self.maps.iter_mut().filter(|(at, _)| changed.contains_key(at)).collect();
        let names: Vec<_> = due.iter().map(|(at, it)| (it.target_topic.as_str(), at.1)).collect();
        let starts = self.target.topics.offsets(&names, OffsetSpec::Earliest, REQUEST_TIMEOUT)?;
        for ((_, partition), start) in due.iter_mut().zip(starts) {
            // Drop the points of records that the target has deleted. If the target's log start
            // offset is unknown, keep all points.
            trim(&mut partition.map, start.unwrap_or(0));
        }
        store.save(due.iter().map(|(at, partition)| (*at, &partition.map)))?;
        stored.saved.append(&mut changed);
        Ok(())
    }
}
