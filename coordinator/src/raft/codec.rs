//! The coordinators' disk and network encoding: bincode in a versioned, checksummed envelope.
//!
//! ```text
//!   "TDWR" | version u16 LE | length u32 LE | crc32c u32 LE of (version, length, body) | body
//! ```
//!
//! bincode cannot read a value with added fields, so a format change needs a new version and a
//! reader for the old one. Readers and writers are at most one release apart.
//!
//! The replicated state evolves by appending collections, and bincode encodes an empty collection
//! as one zero byte. Decoding adds a zero for each missing collection. Encoding omits trailing
//! empty ones so that the previous release can still read the state.

use serde::Serialize;
use serde::de::DeserializeOwned;
use tidewire_coordinator_core::ClusterState;

const MAGIC: [u8; 4] = *b"TDWR";
const HEADER_BYTES: usize = 14;
/// The format version that this release reads and writes. Versions 1 to 4 predate the first release
/// and are not supported.
const VERSION: u16 = 5;
/// Version of a state that has secrets but no later collections. Without secrets, [`VERSION`] is
/// used.
const VERSION_WITH_SECRETS: u16 = 6;
/// Version of a state that records the Kafka cluster IDs of tasks.
const VERSION_WITH_CLUSTERS: u16 = 7;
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
    #[error("written in format {0}; this release reads format {VERSION}")]
    OtherFormat(u16),
    /// The value exceeds the size limit or cannot be serialized.
    #[error("encoding failed: {0}")]
    Encode(#[from] bincode::error::EncodeError),
    /// The checksum is valid, but the body does not match the expected type.
    #[error("decoding failed: {0}")]
    Decode(#[from] bincode::error::DecodeError),
}

/// Encodes a value in an envelope.
///
/// # Errors
/// Fails if the value cannot be serialized or exceeds 256 MiB.
pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    let body = bincode::serde::encode_to_vec(value, bincode::config::standard())?;
    write_envelope(VERSION, &body)
}

/// Encodes the replicated state in an envelope.
///
/// # Errors
/// Same as [`encode`].
pub(crate) fn encode_state(state: &ClusterState) -> Result<Vec<u8>, CodecError> {
    let mut body = bincode::serde::encode_to_vec(state, bincode::config::standard())?;
    let version = match (state.has_cluster_ids(), state.secrets().next()) {
        (true, _) => VERSION_WITH_CLUSTERS,
        (false, Some(_)) => VERSION_WITH_SECRETS,
        (false, None) => VERSION,
    };
    body.truncate(body.len() - omitted_collections(version));
    write_envelope(version, &body)
}

/// How many collections were appended to the state after this version.
fn omitted_collections(version: u16) -> usize {
    usize::from(VERSION_WITH_CLUSTERS.saturating_sub(version))
}

fn write_envelope(version: u16, body: &[u8]) -> Result<Vec<u8>, CodecError> {
    let length = u32::try_from(body.len()).ok().filter(|_| body.len() <= BODY_BYTES_MAX);
    let length = length.ok_or(bincode::error::EncodeError::Other("value over 256 MiB"))?;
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
    match read_envelope(bytes)? {
        (VERSION, body) => decode_body(body),
        (other, _) => Err(CodecError::OtherFormat(other)),
    }
}

/// Decodes the replicated state from an envelope.
///
/// # Errors
/// Same as [`decode`].
pub(crate) fn decode_state(bytes: &[u8]) -> Result<ClusterState, CodecError> {
    match read_envelope(bytes)? {
        (version @ VERSION..=VERSION_WITH_CLUSTERS, body) => {
            decode_body(&[body, &vec![0; omitted_collections(version)]].concat())
        }
        (other, _) => Err(CodecError::OtherFormat(other)),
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
    use std::sync::Arc;

    use tidewire_coordinator_core::{Command, CommandKind, Sealed, apply};
    use tidewire_shared::precheck::ClusterIds;
    use tidewire_shared::spec::KafkaTask;
    use tidewire_shared::{TaskId, TaskSpec};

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
    fn state_uses_oldest_sufficient_format() {
        let mut state = ClusterState::default();
        let cluster = "c1".parse().expect("a cluster id");
        let bootstrap = Command::internal(0, CommandKind::Bootstrap { cluster });
        apply(&mut state, &bootstrap).expect("done");
        // The encoding used by releases without stored secrets.
        let body = b"\x01\x02c1\x01\0\0\0\0\0\0\0\x01\0\0\0\x0acluster c1\x09bootstrap\0\0\0\0\0\0";
        let before = write_envelope(VERSION, body).expect("an envelope");
        assert_eq!(decode_state(&before).expect("a state"), state);
        assert_eq!(encode_state(&state).expect("an envelope"), before);

        let sealed = Arc::new(Sealed { text: "sealed".to_owned() });
        let name = "shop".parse().expect("a secret name");
        let set = Command::internal(0, CommandKind::SetSecret { name, sealed });
        apply(&mut state, &set).expect("set");
        let bytes = encode_state(&state).expect("an envelope");
        assert_eq!(decode_state(&bytes).expect("a state"), state);
        let refused = decode::<ClusterState>(&bytes).expect_err("another format");
        assert!(matches!(refused, CodecError::OtherFormat(VERSION_WITH_SECRETS)), "{refused}");

        let spec = r#"{
            "name": "dr", "source": {"brokers": ["w:1"], "properties": {}},
            "target": {"brokers": ["e:1"], "compression": "keep", "properties": {}},
            "start": "earliest", "existingData": "stop",
            "topics": [{"topics": [], "exclude": [], "rename": "{topic}"}],
            "syncConfigs": {"enabled": true, "exclude": []}, "shards": {"count": 1},
            "retry": {"connection": "720m", "other": "10m"}, "limits": {"recordBytes": "1MiB"}
        }"#;
        let spec: KafkaTask = serde_json::from_str(spec).expect("a document");
        let task: TaskId = "t1".parse().expect("a task id");
        let spec = Arc::new(TaskSpec::KafkaToKafka(spec));
        let clusters = ClusterIds { source: Some("w".to_owned()), target: None };
        for kind in [
            CommandKind::CreateTask { task: task.clone(), spec },
            CommandKind::RecordClusters { task, clusters },
        ] {
            apply(&mut state, &Command::internal(0, kind)).expect("done");
        }
        let bytes = encode_state(&state).expect("an envelope");
        assert_eq!(decode_state(&bytes).expect("a state"), state);
    }

    #[test]
    fn unsupported_version_is_reported() {
        let body = [0_u8];
        for other in [VERSION - 1, VERSION + 1] {
            let mut bytes = MAGIC.to_vec();
            bytes.extend_from_slice(&other.to_le_bytes());
            bytes.extend_from_slice(&1_u32.to_le_bytes());
            bytes.extend_from_slice(&checksum(other, 1, &body).to_le_bytes());
            bytes.extend_from_slice(&body);
            let named =
                matches!(decode::<u8>(&bytes), Err(CodecError::OtherFormat(it)) if it == other);
            assert!(named, "{other}");
        }
    }
}
