//! Tracks the accepted and durable source offsets of a copy shard.
//!
//! A position is durable once its record is committed in the same transaction as the records that
//! it covers. A restart resumes exactly there.

use tidewire_delivery::startup::{PositionEntry, SourcePartition, TopicPin};
use tidewire_shared::{Epoch, Fault, FaultKind, KafkaPosition, PartitionPosition, TopicId};

use super::layout::Layout;

/// The progress of one shard under one owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyProgress {
    epoch: Epoch,
    /// Serial of the latest position record written.
    serial: u64,
    pins: Vec<TopicPin>,
    /// The durable position, including every partition that the shard has ever copied.
    durable: KafkaPosition,
    /// The partitions being consumed, indexed by slot.
    slots: Vec<Slot>,
    /// Whether the position has changed since the latest position record.
    dirty: bool,
    sealed: Option<PositionEntry<KafkaPosition>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Slot {
    topic: String,
    id: TopicId,
    /// Name of the target topic.
    target: String,
    partition: u32,
    at: PartitionPosition,
}

impl CopyProgress {
    /// Resumes from a claim. Slot numbers are indexes into `starts`.
    #[must_use]
    pub fn resume(
        claim: &PositionEntry<KafkaPosition>,
        layout: &Layout,
        starts: &[SourcePartition],
    ) -> Self {
        let slot = |start: &SourcePartition| {
            let copied = layout.find(&start.topic);
            Slot {
                topic: start.topic.clone(),
                id: copied.map_or(TopicId::UNKNOWN, |copied| copied.source.id),
                target: copied.map(|copied| copied.target.clone()).unwrap_or_default(),
                partition: start.partition,
                at: PartitionPosition { next: start.offset, leader_epoch: start.leader_epoch },
            }
        };

        let mut durable = claim.position.clone();
        // Pending deletions complete before copying starts.
        durable.clearing.retain(|clearing| layout.defers(clearing));
        let cleared = durable.clearing.len() < claim.position.clearing.len();
        // A position record is due if the claim lacks a target name, which earlier releases did not
        // record, or the current cluster ID.
        let unrecorded =
            starts.iter().any(|start| {
                durable.topics.get(&start.topic).is_some_and(|known| known.target.is_none())
            }) || layout.cluster().is_some_and(|now| durable.cluster.as_ref() != Some(now));
        durable.cluster = layout.cluster().cloned().or(durable.cluster);

        Self {
            epoch: claim.epoch,
            serial: claim.serial,
            pins: claim.topics.clone(),
            durable,
            slots: starts.iter().map(slot).collect(),
            dirty: cleared || unrecorded,
            sealed: None,
        }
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
        *at = at.advanced_to(PartitionPosition { next, leader_epoch });
        Ok(())
    }

    /// Returns the offset below which all of the slot's records are durable.
    #[must_use]
    pub fn durable(&self, slot: usize) -> Option<i64> {
        let slot = self.slots.get(slot)?;
        let durable = self.durable.of(&slot.topic, slot.partition);
        durable.map(|position| position.next)
    }

    /// Returns the position record to commit, or `None` if nothing has changed.
    ///
    /// # Errors
    /// [`FaultKind::Internal`] if the previous record is not committed yet.
    pub fn seal(&mut self) -> Result<Option<PositionEntry<KafkaPosition>>, Fault> {
        if self.sealed.is_some() {
            return Err(internal("sealed a position before the previous one was committed"));
        }
        if !self.dirty {
            return Ok(None);
        }

        let serial =
            self.serial.checked_add(1).ok_or_else(|| internal("position serial overflowed"))?;
        let mut position = self.durable.clone();
        for slot in &self.slots {
            let topic = match position.topics.get_mut(&slot.topic) {
                Some(topic) => topic,
                None => position.topics.entry(slot.topic.clone()).or_default(),
            };
            if slot.id.is_known() {
                topic.id = slot.id;
            }
            topic.target.get_or_insert_with(|| slot.target.clone());
            topic.partitions.insert(slot.partition, slot.at);
        }

        let entry = PositionEntry {
            serial,
            epoch: self.epoch,
            claim: false,
            position,
            topics: self.pins.clone(),
        };
        self.sealed = Some(entry.clone());
        Ok(Some(entry))
    }

    /// Gives the sealed position the next serial, so that it can be written again in its
    /// transaction.
    ///
    /// # Errors
    /// [`FaultKind::Internal`] if nothing was sealed.
    pub fn reseal(&mut self) -> Result<u64, Fault> {
        let entry = self.sealed.as_mut().ok_or_else(|| internal("has no sealed position"))?;
        entry.serial =
            entry.serial.checked_add(1).ok_or_else(|| internal("position serial overflowed"))?;
        Ok(entry.serial)
    }

    /// Marks the sealed position as durable.
    ///
    /// # Errors
    /// [`FaultKind::Internal`] if nothing was sealed.
    pub fn committed(&mut self) -> Result<&KafkaPosition, Fault> {
        let entry =
            self.sealed.take().ok_or_else(|| internal("committed without a sealed position"))?;
        self.serial = entry.serial;
        self.durable = entry.position;
        self.dirty = false;
        Ok(&self.durable)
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
