//! The openraft type configuration.

use std::io::Cursor;

use serde::{Deserialize, Serialize};
use tidewire_coordinator_core::{CommandOutcome, CommandRejection, RaftCommand};

/// A Raft member ID. Never reused, even after a coordinator loses its disk.
pub(crate) type MemberId = u64;

/// A coordinator's entry in the Raft membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RaftMember {
    /// The configured name.
    pub(crate) name: String,
    /// The advertised `host:port`.
    pub(crate) address: String,
}

/// The payload of a log entry. Only append variants, because old entries are replayed after an
/// upgrade.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Proposal {
    /// A change of the replicated state.
    Command(Box<RaftCommand>),
    /// A no-op whose log index becomes the ID of a new member.
    TakeMemberId,
}

/// The result of applying a log entry.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum AppliedEntry {
    /// An internal Raft entry or [`Proposal::TakeMemberId`], which has no result.
    Nothing,
    /// The result of a command.
    Command(Result<CommandOutcome, CommandRejection>),
}

openraft::declare_raft_types!(
    /// The types that Tidewire uses with openraft.
    pub(crate) TypeConfig:
        D = Proposal,
        R = AppliedEntry,
        NodeId = MemberId,
        Node = RaftMember,
        SnapshotData = Cursor<Vec<u8>>,
);

pub(crate) type Raft = openraft::Raft<TypeConfig>;
pub(crate) type RaftEntry = openraft::Entry<TypeConfig>;
pub(crate) type LogId = openraft::LogId<MemberId>;
pub(crate) type Vote = openraft::Vote<MemberId>;
pub(crate) type StorageError = openraft::StorageError<MemberId>;
pub(crate) type StorageIOError = openraft::StorageIOError<MemberId>;
pub(crate) type RaftMembership = openraft::Membership<MemberId, RaftMember>;
pub(crate) type StoredMembership = openraft::StoredMembership<MemberId, RaftMember>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<MemberId, RaftMember>;
pub(crate) type RaftSnapshot = openraft::Snapshot<TypeConfig>;
pub(crate) type RaftMetrics = openraft::RaftMetrics<MemberId, RaftMember>;
