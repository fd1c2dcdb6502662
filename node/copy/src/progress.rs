//! Tracks the accepted and durable source offsets of a copy shard.
//!
//! A position is durable once its record is committed in the same transaction as the records that
//! it covers. A restart resumes exactly there. A position is *sealed* from when its record is built
//! until that commit. A *slot* is the index of a partition among those that the shard reads.

use std::collections::BTreeSet;

use tidewire_delivery::startup::{PositionEntry, SourcePartition, TopicPin};
use tidewire_shared::{Fault, FaultKind, KafkaPosition, PartitionPosition, TopicId};

use super::layout::CopyLayout;

/// The progress of one shard under one owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyProgress {
    /// The sealed position, or else the durable one. It includes every partition that the shard has
    /// ever copied.
    entry: PositionEntry<KafkaPosition>,
    is_sealed: bool,
    /// The partitions being consumed, indexed by slot.
    slots: Vec<Slot>,
    /// The slots that the next position record updates. These include all new slots.
    changed_slots: BTreeSet<usize>,
    /// Whether the position has changed since the latest position record.
    dirty: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Slot {
    topic: String,
    id: TopicId,
    /// Name of the target topic.
    target: String,
    partition: u32,
    at: PartitionPosition,
    /// The offset below which all records are durable, if the position has the partition.
    durable: Option<i64>,
}

impl Slot {
    fn new(start: &SourcePartition, layout: &CopyLayout, claimed: &KafkaPosition) -> Self {
        let copied = layout.find(&start.topic);
        Self {
            topic: start.topic.clone(),
            id: copied.map_or(TopicId::UNKNOWN, |copied| copied.source.id),
            target: copied.map(|copied| copied.target.clone()).unwrap_or_default(),
            partition: start.partition,
            at: PartitionPosition { next: start.offset, leader_epoch: start.leader_epoch },
            durable: claimed.of(&start.topic, start.partition).map(|at| at.next),
        }
    }
}

impl CopyProgress {
    /// Resumes from a claim, without any slots.
    #[must_use]
    pub fn new(claim: &PositionEntry<KafkaPosition>) -> Self {
        let mut entry = PositionEntry { claim: false, ..claim.clone() };
        // An inherited claim has its predecessors' pins after its own.
        entry.topics.sort_by(|one, other| one.name.cmp(&other.name));
        Self {
            entry,
            is_sealed: false,
            slots: Vec::new(),
            changed_slots: BTreeSet::new(),
            dirty: false,
        }
    }

    /// Appends a slot for each of `starts`. Their pending deletions must be complete.
    pub fn add_slots(&mut self, layout: &CopyLayout, starts: &[SourcePartition]) {
        let position = &mut self.entry.position;
        let pending_deletions = position.clearing.len();
        position.clearing.retain(|clearing| layout.defers(clearing));
        let cleared = position.clearing.len() < pending_deletions;
        // A position record is due if the claim lacks a target name, which earlier releases did not
        // record, or the current cluster ID.
        let unrecorded =
            starts.iter().any(|start| {
                position.topics.get(&start.topic).is_some_and(|known| known.target.is_none())
            }) || layout.cluster().is_some_and(|now| position.cluster.as_ref() != Some(now));
        position.cluster = layout.cluster().cloned().or_else(|| position.cluster.take());

        self.changed_slots.extend(self.slots.len()..self.slots.len() + starts.len());
        self.slots.extend(starts.iter().map(|start| Slot::new(start, layout, position)));
        self.dirty |= cleared || unrecorded;
    }

    /// Takes over what `prepared` says about the partitions that have no slot. Its offsets of the
    /// other partitions are outdated. Returns the source topics that have changed.
    pub fn adopt(&mut self, prepared: &KafkaPosition) -> BTreeSet<String> {
        let position = &mut self.entry.position;
        let read: BTreeSet<_> =
            self.slots.iter().map(|slot| (slot.topic.as_str(), slot.partition)).collect();
        let mut changed = BTreeSet::new();
        for (name, prepared) in &prepared.topics {
            let before = position.topics.get(name).cloned();
            let topic = position.topics.entry(name.clone()).or_insert_with(|| prepared.clone());
            if !topic.id.is_known() {
                topic.id = prepared.id;
            }
            topic.target = topic.target.take().or_else(|| prepared.target.clone());
            topic.diverged.extend(&prepared.diverged);
            for (&partition, at) in &prepared.partitions {
                if !read.contains(&(name.as_str(), partition)) {
                    topic.partitions.insert(partition, *at);
                    topic
                        .maps
                        .extend(prepared.maps.get(&partition).map(|map| (partition, map.clone())));
                }
            }
            if before.as_ref() != Some(topic) {
                changed.insert(name.clone());
            }
        }

        self.dirty |= !changed.is_empty() || position.clearing != prepared.clearing;
        position.clearing.clone_from(&prepared.clearing);
        changed
    }

    /// Replaces the pins, which must be sorted by name. Returns those that are new or have changed.
    pub fn set_pins<'p>(&mut self, pins: &'p [TopicPin]) -> Vec<&'p TopicPin> {
        let before = std::mem::replace(&mut self.entry.topics, pins.to_vec());
        let is_known = |pin: &TopicPin| {
            let found = before.binary_search_by(|known| known.name.cmp(&pin.name));
            found.is_ok_and(|index| before[index] == *pin)
        };
        let changed: Vec<_> = pins.iter().filter(|pin| !is_known(pin)).collect();
        self.dirty |= !changed.is_empty();
        changed
    }

    /// Returns the latest position record, with the changes of [`Self::adopt`] and
    /// [`Self::set_pins`].
    #[must_use]
    pub fn entry(&self) -> &PositionEntry<KafkaPosition> {
        &self.entry
    }

    /// Whether there is progress to commit.
    #[must_use]
    pub fn is_dirty(&self) -> bool {
        self.dirty
    }

    /// Causes a position record even though no offset has changed.
    pub fn mark_dirty(&mut self) {
        self.dirty = true;
    }

    /// Returns the offset of the slot's next record.
    #[must_use]
    pub fn next(&self, slot: usize) -> Option<i64> {
        self.slots.get(slot).map(|slot| slot.at.next)
    }

    /// Checks that the record at `offset` may be passed to the producer.
    ///
    /// # Errors
    /// [`FaultKind::Internal`] if the slot is unknown, or if the record was already accepted and
    /// would be duplicated.
    pub fn admit(&self, slot: usize, offset: i64) -> Result<(), Fault> {
        let next = self.slots.get(slot).ok_or_else(unknown_slot)?.at.next;
        if offset < next { Err(backward_error(next, offset)) } else { Ok(()) }
    }

    /// Records that all offsets below `next` were passed to the producer or need no copying.
    /// `leader_epoch` is that of the record at `next - 1`, or `None` if that offset is not a data
    /// record.
    ///
    /// # Errors
    /// [`FaultKind::Internal`] if the slot is unknown or the offset would move backward.
    pub fn accept(
        &mut self,
        slot: usize,
        next: i64,
        leader_epoch: Option<i32>,
    ) -> Result<(), Fault> {
        let at = &mut self.slots.get_mut(slot).ok_or_else(unknown_slot)?.at;
        if next < at.next {
            return Err(backward_error(at.next, next));
        }
        self.dirty |= next > at.next;
        let advanced = at.advanced_to(PartitionPosition { next, leader_epoch });
        if *at != advanced {
            *at = advanced;
            self.changed_slots.insert(slot);
        }
        Ok(())
    }

    /// Returns the offset below which all of the slot's records are durable.
    #[must_use]
    pub fn durable(&self, slot: usize) -> Option<i64> {
        self.slots.get(slot)?.durable
    }

    /// Returns the slots that the sealed position has updated, or that the next one will update.
    #[must_use]
    pub fn changed_slots(&self) -> &BTreeSet<usize> {
        &self.changed_slots
    }

    /// Seals the position record to commit, and returns it for additions. Returns `None` if nothing
    /// has changed.
    ///
    /// # Errors
    /// [`FaultKind::Internal`] if the previous record is not committed yet.
    pub fn seal(&mut self) -> Result<Option<&mut PositionEntry<KafkaPosition>>, Fault> {
        if self.is_sealed {
            return Err(internal("sealed a position before the previous one was committed"));
        }
        if !self.dirty {
            return Ok(None);
        }

        for slot in self.changed_slots.iter().map(|number| &self.slots[*number]) {
            let topic = self.entry.position.topics.entry(slot.topic.clone()).or_default();
            if slot.id.is_known() {
                topic.id = slot.id;
            }
            topic.target.get_or_insert_with(|| slot.target.clone());
            topic.partitions.insert(slot.partition, slot.at);
        }
        self.is_sealed = true;
        self.reseal().map(Some)
    }

    /// Returns the position record that is sealed, and not committed yet.
    #[must_use]
    pub fn sealed(&self) -> Option<&PositionEntry<KafkaPosition>> {
        self.is_sealed.then_some(&self.entry)
    }

    /// Gives the sealed position the next serial, so that it can be changed and written again in
    /// its transaction.
    ///
    /// # Errors
    /// [`FaultKind::Internal`] if nothing was sealed.
    pub fn reseal(&mut self) -> Result<&mut PositionEntry<KafkaPosition>, Fault> {
        if !self.is_sealed {
            return Err(internal("has no sealed position"));
        }
        let serial = self.entry.serial.checked_add(1);
        self.entry.serial = serial.ok_or_else(|| internal("position serial overflowed"))?;
        Ok(&mut self.entry)
    }

    /// Marks the sealed position as durable. Nothing may have been accepted since it was sealed.
    ///
    /// # Errors
    /// [`FaultKind::Internal`] if nothing was sealed.
    pub fn committed(&mut self) -> Result<&KafkaPosition, Fault> {
        if !self.is_sealed {
            return Err(internal("committed without a sealed position"));
        }
        self.is_sealed = false;
        for number in std::mem::take(&mut self.changed_slots) {
            let slot = &mut self.slots[number];
            slot.durable = Some(slot.at.next);
        }
        self.dirty = false;
        Ok(&self.entry.position)
    }
}

fn unknown_slot() -> Fault {
    internal("unknown partition slot")
}

fn backward_error(next: i64, received: i64) -> Fault {
    internal(&format!("offset moved backward from {next} to {received}"))
}

fn internal(message: &str) -> Fault {
    Fault::new(FaultKind::Internal, "copy progress", message)
}
