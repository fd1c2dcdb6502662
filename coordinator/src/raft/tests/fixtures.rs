//! Reads the log entries, states and Raft messages that earlier releases wrote.
//!
//! Each fixture must decode to a value given by field name, which detects reordered fields. It must
//! also encode to the same bytes again, because older members read them during a rolling upgrade.
//! docs/development/stored-data.md explains how to add one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::path::{Path, PathBuf};

use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{CommittedLeaderId, EntryPayload, Membership};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tidewire_coordinator_core::{ClusterState, Command, CommandKind, apply, check};

use super::variants::variants;
use crate::raft::network::InstallResult;
use crate::raft::types::{
    Entry, LogId, MemberId, Proposal, SnapshotMeta, StoredMembership, TypeConfig, Vote,
};
use crate::raft::{Addressed, Identity, Member, codec};

/// The fixture directory of each release, oldest first.
pub(super) const RELEASES: [&str; 1] = ["0.1.0"];
const HEADER_BYTES: usize = 14;

fn path(release: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(release).join(name)
}

/// Reads a fixture. With `TIDEWIRE_WRITE_FIXTURES` set, generates it first if it is missing.
pub(super) fn fixture(release: &str, name: &str, generate: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
    let path = path(release, name);
    if !path.exists() && std::env::var_os("TIDEWIRE_WRITE_FIXTURES").is_some() {
        std::fs::write(&path, generate()).expect("write");
    }
    std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn commands(release: &str) -> Vec<Command> {
    let yaml = std::fs::read(path(release, "commands.yaml")).expect("read");
    serde_saphyr::from_slice(&yaml).unwrap_or_else(|error| panic!("{error}"))
}

fn log_id(index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(3, 2), index)
}

/// Splits concatenated envelopes.
fn envelopes(mut bytes: &[u8]) -> Vec<&[u8]> {
    let mut envelopes = Vec::new();
    while !bytes.is_empty() {
        let length = u32::from_le_bytes(bytes[6..10].try_into().expect("length")) as usize;
        envelopes.push(bytes.split_off(..HEADER_BYTES + length).expect("whole envelope"));
    }
    envelopes
}

/// Checks that a fixture holds exactly `values`, and that they are still written the same way.
fn assert_pinned<T: Serialize + DeserializeOwned + Debug>(release: &str, name: &str, values: &[T]) {
    let encode = |value: &T| codec::encode(value).expect("encode");
    let json = |value: &T| serde_json::to_value(value).expect("JSON");
    let bytes = fixture(release, name, || values.iter().flat_map(encode).collect());
    let stored = envelopes(&bytes);
    assert_eq!(stored.len(), values.len(), "{release}/{name}");
    for (stored, value) in stored.into_iter().zip(values) {
        let expected = json(value);
        let read = codec::decode(stored).unwrap_or_else(|error| panic!("{expected}: {error}"));
        assert_eq!(json(&read), expected, "{release}/{name}");
        assert!(encode(value) == stored, "{release} wrote this differently: {expected}");
    }
}

#[test]
fn released_commands_are_read_and_written_unchanged() {
    for release in RELEASES {
        let entries = commands(release).into_iter().zip(1..).map(|(command, index)| Entry {
            log_id: log_id(index),
            payload: EntryPayload::Normal(Proposal::Command(Box::new(command))),
        });
        assert_pinned(release, "log.bin", &entries.collect::<Vec<_>>());
    }
}

#[test]
fn every_command_variant_has_a_fixture() {
    let commands = RELEASES.into_iter().flat_map(commands);
    let kinds: Vec<_> = commands.map(|it| serde_json::to_value(it.kind).expect("JSON")).collect();
    for variant in variants::<CommandKind>() {
        assert!(
            kinds.iter().any(|kind| kind == variant || kind.get(variant).is_some()),
            "CommandKind::{variant} has no fixture; see docs/development/stored-data.md"
        );
    }
}

/// Replays the commands and returns the last state that is written in this envelope version.
fn generate_state(release: &str, version: u16) -> Vec<u8> {
    let mut state = ClusterState::default();
    let mut newest = BTreeMap::new();
    for command in commands(release) {
        drop(apply(&mut state, &command));
        let bytes = codec::encode_state(&state).expect("encode");
        newest.insert(u16::from_le_bytes([bytes[4], bytes[5]]), bytes);
    }
    newest.remove(&version).expect("a state in this version")
}

fn read_state(release: &str, version: u16) -> ClusterState {
    let name = format!("state-v{version}.bin");
    let bytes = fixture(release, &name, || generate_state(release, version));
    assert_eq!(bytes[4..6], version.to_le_bytes());
    let state = codec::decode_state(&bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
    assert!(check(&state).is_empty(), "{name}: {:?}", check(&state));
    assert!(codec::encode_state(&state).expect("encode") == bytes, "{name} is written differently");
    state
}

#[test]
fn released_states_are_read_and_written_unchanged() {
    let [v5, v6, v7] = [5, 6, 7].map(|version| read_state("0.1.0", version));
    let yaml = || serde_saphyr::to_string(&v7).expect("YAML").into_bytes();
    let expected = serde_saphyr::from_slice(&fixture("0.1.0", "state-v7.yaml", yaml));
    let expected: ClusterState = expected.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(v7, expected);
    assert_eq!((v7.nodes().count(), v7.tasks().count(), v7.leftovers().count()), (2, 2, 1));

    // The older states precede the commands that store secrets and cluster IDs.
    for older in [&v5, &v6] {
        assert!(older.nodes().eq(v7.nodes()));
        assert!(older.tasks().eq(v7.tasks()));
        assert!(older.leftovers().eq(v7.leftovers()));
        assert_eq!(older.alerts(), v7.alerts());
        assert!(!older.has_cluster_ids());
    }
    assert_eq!(v5.secrets().count(), 0);
    assert!(v6.secrets().eq(v7.secrets()));
}

fn addressed<T>(message: T) -> Addressed<T> {
    Addressed { cluster: "c1".parse().expect("cluster ID"), to: 5, message }
}

#[test]
fn released_raft_records_and_messages_are_read_and_written_unchanged() {
    let member = |id| (id, Member { name: format!("c{id}"), address: format!("host{id}:7400") });
    let voters = vec![BTreeSet::from([1, 2]), BTreeSet::from([1, 2, 5])];
    let membership = Membership::new(voters, BTreeMap::from([1, 2, 5, 6].map(member)));
    let vote = Vote::new_committed(3, 2);
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(9)),
        last_membership: StoredMembership::new(Some(log_id(8)), membership.clone()),
        snapshot_id: "T3-N2-9".to_owned(),
    };
    let cluster = "c1".parse().expect("cluster ID");
    let identity = Identity { id: 5, name: "c5".to_owned(), cluster };
    assert_pinned("0.1.0", "identity.bin", &[identity]);

    // These requests contain the other stored types: entries, votes, log IDs and snapshot metadata.
    let append = AppendEntriesRequest::<TypeConfig> {
        vote,
        prev_log_id: Some(log_id(6)),
        leader_commit: Some(log_id(4)),
        entries: vec![
            Entry { log_id: log_id(7), payload: EntryPayload::Blank },
            Entry { log_id: log_id(8), payload: EntryPayload::Membership(membership) },
            Entry { log_id: log_id(9), payload: EntryPayload::Normal(Proposal::TakeMemberId) },
        ],
    };
    let install =
        InstallSnapshotRequest::<TypeConfig> { vote, meta, offset: 10, data: vec![1], done: true };
    let election = VoteRequest::new(vote, Some(log_id(9)));
    let requests = (addressed(append), addressed(install), addressed(election));
    assert_pinned("0.1.0", "requests.bin", &[requests]);

    let appended = [
        AppendEntriesResponse::<MemberId>::Success,
        AppendEntriesResponse::Conflict,
        AppendEntriesResponse::HigherVote(vote),
    ];
    let installed: InstallResult = Ok(InstallSnapshotResponse { vote });
    let voted = VoteResponse { vote, vote_granted: true, last_log_id: Some(log_id(9)) };
    assert_pinned("0.1.0", "responses.bin", &[(appended, installed, voted)]);
}
