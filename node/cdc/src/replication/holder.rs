//! Identifies the session that holds a replication slot and decides whether to terminate it.
//!
//! A slot provides mutual exclusion but not fencing: any session of the role can acquire it. Each
//! owner puts its epoch in `application_name`, so that a new owner can distinguish predecessors
//! from successors.

use tidewire_shared::{ClusterId, Epoch, Fault, FaultKind, Remedy, ShardId};

use crate::values::facts::SlotFacts;
use crate::values::remedy::terminate_remedy;

/// A shard owner, as identified in its PostgreSQL sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionOwner {
    /// The Tidewire cluster.
    pub cluster: ClusterId,
    /// The shard.
    pub shard: ShardId,
    /// The ownership epoch.
    pub epoch: Epoch,
}

impl SessionOwner {
    /// Returns the owner's `application_name`, with the shard and epoch in hexadecimal.
    ///
    /// The name has at most 60 bytes. PostgreSQL truncates at 63, and a truncated epoch would parse
    /// as a lower one.
    #[must_use]
    pub fn application_name(&self) -> String {
        format!("{}{:x}", self.prefix(), self.epoch.0)
    }

    fn prefix(&self) -> String {
        format!("tidewire/{}/{}/{:x}/", self.cluster, self.shard.task, self.shard.index)
    }

    /// The epoch in an `application_name` of this shard.
    fn epoch_of(&self, application: &str) -> Option<Epoch> {
        u64::from_str_radix(application.strip_prefix(&self.prefix())?, 16).ok().map(Epoch)
    }

    /// Whether a session belongs to an earlier owner of the shard. Work orders use epoch 0.
    #[must_use]
    pub fn succeeds(&self, application: &str) -> bool {
        self.epoch_of(application).is_some_and(|epoch| Epoch(0) < epoch && epoch < self.epoch)
    }

    /// Whether a session with this `application_name` belongs to a later owner of the shard.
    #[must_use]
    pub fn precedes(&self, application: &str) -> bool {
        self.epoch_of(application).is_some_and(|epoch| epoch > self.epoch)
    }

    /// Classifies the session that holds `slot`. Call this only after the owner's claim is
    /// committed.
    #[must_use]
    pub fn classify_holder(&self, slot: &SlotFacts) -> SlotHolder {
        let Some(pid) = slot.active_pid else { return SlotHolder::Free };
        let name = slot.active_application.as_deref().unwrap_or_default();
        let object = format!("slot {}", slot.name);

        match self.epoch_of(name) {
            Some(epoch) if epoch <= self.epoch => SlotHolder::Terminate(pid),
            Some(epoch) => SlotHolder::Other(
                Fault::new(
                    FaultKind::Fenced,
                    object,
                    format!("is held by a newer owner ({epoch}); this node has {}", self.epoch),
                )
                .remedy(
                    Remedy::from(
                        "wait while the node rechecks its ownership with the coordinators, which \
                     usually ends this error",
                    )
                    .then(
                        "if the error persists, stop the task in the other Tidewire cluster, \
                     which has kept running it since these coordinators were restored from a \
                     backup",
                    ),
                ),
            ),
            None => SlotHolder::Other(
                Fault::new(
                    FaultKind::SourceBusy,
                    object,
                    format!("is held by another client, backend {pid}"),
                )
                .remedy(Remedy::from("stop that client").or(terminate_remedy(pid))),
            ),
        }
    }
}

/// What to do about the session that holds a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotHolder {
    /// The slot is not in use.
    Free,
    /// An older owner, or an earlier session of this owner. Call `pg_terminate_backend(pid)` and
    /// check again.
    Terminate(i32),
    /// A newer owner or another client. The error's kind determines whether to stop or retry.
    Other(Fault),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::facts::SlotFacts;

    fn held_by(name: Option<&str>) -> SlotFacts {
        SlotFacts {
            name: "tidewire_k3v9".into(),
            plugin: "pgoutput".into(),
            database: "shop".into(),
            temporary: false,
            two_phase: false,
            restart_lsn: None,
            confirmed_flush: None,
            wal_status: "reserved".into(),
            invalidation: None,
            active_pid: name.map(|_| 42),
            active_application: name.map(str::to_owned),
            failover: false,
            synced: false,
        }
    }

    #[test]
    fn only_older_sessions_of_the_same_shard_are_terminated() {
        let shard = ShardId { task: "k3v9".parse().expect("id"), index: 0 };
        let owner = SessionOwner { cluster: "c1".parse().expect("id"), shard, epoch: Epoch(26) };
        let classify = |name: Option<&str>| owner.classify_holder(&held_by(name));
        assert_eq!(owner.application_name(), "tidewire/c1/k3v9/0/1a");
        assert_eq!(classify(None), SlotHolder::Free);
        assert_eq!(classify(Some("tidewire/c1/k3v9/0/19")), SlotHolder::Terminate(42));
        assert_eq!(classify(Some("tidewire/c1/k3v9/0/1a")), SlotHolder::Terminate(42));
        assert!(
            matches!(classify(Some("tidewire/c1/k3v9/0/1b")), SlotHolder::Other(f) if f.kind == FaultKind::Fenced)
        );
        for other in
            ["tidewire/c2/k3v9/0/1", "tidewire/c1/k3v9/1/1", "psql", "", "tidewire/c1/k3v9/0/zz"]
        {
            assert!(
                matches!(classify(Some(other)), SlotHolder::Other(f) if f.kind == FaultKind::SourceBusy)
            );
        }
    }

    #[test]
    fn application_name_is_never_truncated() {
        let shard = ShardId { task: "t".repeat(12).parse().expect("id"), index: u32::MAX };
        let cluster = "c".repeat(12).parse().expect("id");
        let owner = SessionOwner { cluster, shard, epoch: Epoch(u64::MAX) };
        assert!(owner.application_name().len() <= 60, "{}", owner.application_name());
    }
}
