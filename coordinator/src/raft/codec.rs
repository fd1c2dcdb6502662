//! The coordinators' disk and network encoding: bincode in a versioned, checksummed envelope.
//!
//! ```text
//!   "TDWR" | version u16 LE | length u32 LE | crc32c u32 LE of (version, length, body) | body
//! ```
//!
//! Each cluster version has one format version, and a release rejects formats that it does not
//! know. Two things are written in the format of a cluster version: its snapshots, and the log
//! entry that raises the cluster to it. A coordinator of the previous release can therefore neither
//! receive that entry nor start from a directory that holds either. Everything else is in
//! [`OLDEST_FORMAT`].

use openraft::EntryPayload;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tidewire_coordinator_core::state::stored::{
    StateV5, StateV6, StateV7, StateV8, StateV10, StateV12, StateV13, StateV14,
};
use tidewire_coordinator_core::{ClusterState, CommandKind};
use tidewire_shared::version;

use super::types::{Proposal, RaftEntry};

const MAGIC: [u8; 4] = *b"TDWR";
const HEADER_BYTES: usize = 14;
/// The oldest supported format. Formats 1 to 4 predate the first release.
pub(super) const OLDEST_FORMAT: u16 = 5;
/// Maximum body size, so that a corrupt or malicious length cannot exhaust memory. The largest
/// tested state (2,000 shards) is a few MiB.
const BODY_BYTES_MAX: usize = 256 << 20;

/// An encoding or decoding error.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CodecError {
    /// The data is truncated or is not an envelope.
    #[error("the data is truncated or not in the coordinator format")]
    NotAnEnvelope,
    /// The data is corrupt.
    #[error("checksum does not match")]
    Checksum,
    /// The data was written by an incompatible release.
    #[error("written in format {0}; this release reads formats {OLDEST_FORMAT} to {newest}", newest = format_of(version::NEWEST))]
    OtherFormat(u16),
    /// The value exceeds the size limit or cannot be serialized.
    #[error("encoding failed: {0}")]
    Encode(#[from] bincode::error::EncodeError),
    /// The checksum is valid, but the body does not match the expected type.
    #[error("decoding failed: {0}")]
    Decode(#[from] bincode::error::DecodeError),
}

/// Returns the format that is written for a cluster version, which is 6 more than that version.
/// Versions below [`version::OLDEST`] share its format, which holds all their data.
fn format_of(cluster_version: u32) -> u16 {
    u16::try_from(cluster_version.max(version::OLDEST)).unwrap_or(u16::MAX).saturating_add(6)
}

/// Returns the format in which log entries must be stored and sent.
pub(super) fn format_of_entries<'e>(entries: impl IntoIterator<Item = &'e RaftEntry>) -> u16 {
    let raised = entries.into_iter().filter_map(|entry| {
        let EntryPayload::Normal(Proposal::Command(command)) = &entry.payload else { return None };
        let CommandKind::RaiseClusterVersion { version } = command.kind else { return None };
        Some(version)
    });
    raised.max().map_or(OLDEST_FORMAT, format_of)
}

/// Encodes a value in an envelope that every release can read.
///
/// # Errors
/// Fails if the value cannot be serialized or exceeds 256 MiB.
pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    encode_as(OLDEST_FORMAT, value)
}

/// Encodes the replicated state in the format of its cluster version.
///
/// # Errors
/// Same as [`encode`].
pub(crate) fn encode_state(state: &ClusterState) -> Result<Vec<u8>, CodecError> {
    match format_of(state.cluster_version()) {
        13 => encode_as(13, &StateV13::from(state.clone())),
        format => encode_as(format, &StateV14::from(state.clone())),
    }
}

/// Encodes a value in an envelope of the given format version.
pub(super) fn encode_as<T: Serialize>(version: u16, value: &T) -> Result<Vec<u8>, CodecError> {
    let body = &bincode::serde::encode_to_vec(value, bincode::config::standard())?;
    let length = match u32::try_from(body.len()) {
        Ok(length) if body.len() <= BODY_BYTES_MAX => length,
        _ => return Err(bincode::error::EncodeError::Other("value over 256 MiB").into()),
    };
    let mut envelope = Vec::with_capacity(HEADER_BYTES + body.len());
    envelope.extend_from_slice(&MAGIC);
    envelope.extend_from_slice(&version.to_le_bytes());
    envelope.extend_from_slice(&length.to_le_bytes());
    envelope.extend_from_slice(&checksum(version, length, body).to_le_bytes());
    envelope.extend_from_slice(body);
    Ok(envelope)
}

/// Decodes an envelope that fills `bytes` exactly.
///
/// # Errors
/// Fails if the data is corrupt, has an unsupported version, or holds a different type.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decode_body(read_envelope(bytes)?.1)
}

/// Decodes the replicated state from an envelope, migrating it from an older format.
///
/// # Errors
/// Same as [`decode`].
pub(crate) fn decode_state(bytes: &[u8]) -> Result<ClusterState, CodecError> {
    match read_envelope(bytes)? {
        (5, body) => decode_body::<StateV5>(body).map(Into::into),
        (6, body) => decode_body::<StateV6>(body).map(Into::into),
        (7, body) => decode_body::<StateV7>(body).map(Into::into),
        (8, body) => decode_body::<StateV8>(body).map(Into::into),
        (9, body) => decode_body(body),
        (10 | 11, body) => decode_body::<StateV10>(body).map(Into::into),
        (12, body) => decode_body::<StateV12>(body).map(Into::into),
        (13, body) => decode_body::<StateV13>(body).map(Into::into),
        (_, body) => decode_body::<StateV14>(body).map(Into::into),
    }
}

/// Verifies an envelope and returns its version and body.
fn read_envelope(bytes: &[u8]) -> Result<(u16, &[u8]), CodecError> {
    let (header, body) =
        bytes.split_first_chunk::<HEADER_BYTES>().ok_or(CodecError::NotAnEnvelope)?;
    let [m0, m1, m2, m3, v0, v1, l0, l1, l2, l3, c0, c1, c2, c3] = *header;
    if [m0, m1, m2, m3] != MAGIC {
        return Err(CodecError::NotAnEnvelope);
    }
    let version = u16::from_le_bytes([v0, v1]);
    let length = u32::from_le_bytes([l0, l1, l2, l3]);
    if checksum(version, length, body) != u32::from_le_bytes([c0, c1, c2, c3])
        || u32::try_from(body.len()) != Ok(length)
    {
        return Err(CodecError::Checksum);
    }
    if !(OLDEST_FORMAT..=format_of(version::NEWEST)).contains(&version) {
        return Err(CodecError::OtherFormat(version));
    }
    Ok((version, body))
}

fn decode_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, CodecError> {
    let config = bincode::config::standard().with_limit::<BODY_BYTES_MAX>();
    let (value, read) = bincode::serde::decode_from_slice(body, config)?;
    if read == body.len() { Ok(value) } else { Err(CodecError::NotAnEnvelope) }
}

fn checksum(version: u16, length: u32, body: &[u8]) -> u32 {
    let head = crc32c::crc32c_append(crc32c::crc32c(&version.to_le_bytes()), &length.to_le_bytes());
    crc32c::crc32c_append(head, body)
}

#[cfg(test)]
mod tests {
    use tidewire_coordinator_core::{RaftCommand, apply};
    use tidewire_shared::WallTime;

    use super::*;

    #[test]
    fn round_trips_and_detects_corruption() {
        let value = (7_u64, "orders".to_owned(), vec![Some(1_u32), None]);
        let bytes = encode(&value).expect("encode");
        assert_eq!(decode::<(u64, String, Vec<Option<u32>>)>(&bytes).expect("decode"), value);
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(decode::<(u64, String, Vec<Option<u32>>)>(&damaged).is_err(), "bit {bit}");
        }
        for length in 0..bytes.len() {
            assert!(decode::<(u64, String, Vec<Option<u32>>)>(&bytes[..length]).is_err());
        }
    }

    #[test]
    fn huge_length_is_rejected_without_allocating() {
        // The body claims a vector of 2^60 elements and has a valid checksum.
        let bytes = encode(&(1_u64 << 60)).expect("encode");
        assert!(decode::<Vec<u64>>(&bytes).is_err());
    }

    #[test]
    fn state_format_follows_the_cluster_version() {
        let mut state = ClusterState::default();
        for (kind, format) in [
            (CommandKind::Bootstrap { cluster: "c1".parse().expect("a cluster ID") }, 13),
            (CommandKind::RaiseClusterVersion { version: 6 }, 13),
            (CommandKind::RaiseClusterVersion { version: 7 }, 13),
            (CommandKind::RaiseClusterVersion { version: 8 }, 14),
        ] {
            apply(&mut state, &RaftCommand::internal(WallTime::default(), kind)).expect("done");
            let bytes = encode_state(&state).expect("encode");
            assert_eq!(read_envelope(&bytes).expect("an envelope").0, format);
            assert_eq!(decode_state(&bytes).expect("decode"), state);
        }
    }

    #[test]
    fn unsupported_version_is_reported() {
        for other in [OLDEST_FORMAT - 1, format_of(version::NEWEST + 1)] {
            let bytes = encode_as(other, &0_u8).expect("encode");
            let named =
                matches!(decode::<u8>(&bytes), Err(CodecError::OtherFormat(it)) if it == other);
            assert!(named, "{other}");
        }
    }
}
