//! In-memory form of the records in the positions topic. The wire format is `tidewire.position.v1`.

use tidewire_shared::{Epoch, Fault, FaultKind};

use super::pins::TopicPin;

/// A committed record in the positions topic, which is the authoritative record of a shard's
/// progress.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PositionEntry<P> {
    /// Strictly increasing per shard, from 1.
    pub serial: u64,
    /// Epoch of the owner that wrote it.
    pub epoch: Epoch,
    /// Whether this record is a claim, which a new owner commits without any output.
    pub claim: bool,
    /// The source position.
    pub position: P,
    /// Identities of the target topics, pinned when the shard first wrote to them.
    pub topics: Vec<TopicPin>,
}

impl<P> PositionEntry<P> {
    /// Fails if an owner later than `epoch` wrote this record, because the task is then running.
    pub fn check_rewindable(&self, epoch: Epoch) -> Result<(), Fault> {
        if self.epoch <= epoch {
            return Ok(());
        }
        let text = format!("was claimed by a newer owner ({})", self.epoch);
        Err(Fault::new(FaultKind::Fenced, "shard", text)
            .remedy("pause the task and wait until it is Paused"))
    }
}
