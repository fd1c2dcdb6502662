//! The backup file format.
//!
//! ```text
//!   {"tidewireBackup":1,"clusterId":…,"takenAt":…,"keyId":…}\n | nonce | ciphertext | SHA-256
//! ```
//!
//! The ciphertext holds a state snapshot, which has its own format version, with the header as
//! associated data. All of it is sealed, because documents can hold inline passwords and errors can
//! quote data. The checksum covers everything before it and tells damage apart from a wrong key.

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use serde::{Deserialize, Serialize};
use tidewire_coordinator_core::ClusterState;
use tidewire_shared::ClusterId;

use crate::raft::codec::{self, CodecError};
use crate::vault::SealKey;

/// How a backup of any version begins.
pub const MAGIC: &[u8] = br#"{"tidewireBackup":"#;
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Header {
    tidewire_backup: u32,
    cluster_id: Option<ClusterId>,
    taken_at: String,
    key_id: String,
}

/// Why a backup cannot be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BackupError {
    #[error("is not a Tidewire backup")]
    NotABackup,
    #[error("is truncated or damaged")]
    Damaged,
    #[error("was written by a newer release")]
    TooNew,
    #[error("is sealed with key {0}, which was not provided")]
    MissingKey(String),
}

impl BackupError {
    pub(crate) fn remedy(&self) -> &'static str {
        match self {
            Self::NotABackup => "name a file from `tidewire cluster backup`, or a data directory",
            Self::Damaged => "copy the file again in binary mode, or use another backup",
            Self::TooNew => "restore it with the release that wrote it",
            Self::MissingKey(_) => {
                "pass a --secret-key-file that contains the key in use when the backup was taken"
            }
        }
    }
}

/// Builds a backup file.
pub(crate) fn encode(
    state: &ClusterState,
    taken_at_ms: i64,
    key: &SealKey,
) -> Result<Vec<u8>, String> {
    let header = Header {
        tidewire_backup: VERSION,
        cluster_id: state.cluster_id().cloned(),
        taken_at: jiff::Timestamp::from_millisecond(taken_at_ms).unwrap_or_default().to_string(),
        key_id: key.id().to_owned(),
    };
    let header = serde_json::to_vec(&header).map_err(|error| error.to_string())?;
    let snapshot = codec::encode_state(state).map_err(|error| error.to_string())?;
    let sealed = key.seal(&header, snapshot).map_err(|_| "encryption failed")?;
    let mut file = [header, sealed].join(&b'\n');
    file.extend_from_slice(digest(&SHA256, &file).as_ref());
    Ok(file)
}

/// Verifies and decrypts a backup file.
pub(crate) fn decode(file: &[u8], keys: &[SealKey]) -> Result<ClusterState, BackupError> {
    if !file.starts_with(MAGIC) {
        return Err(BackupError::NotABackup);
    }
    let (line, sealed) = split_verified(file).ok_or(BackupError::Damaged)?;
    let header = serde_json::from_slice::<Header>(line).ok();
    let header =
        header.filter(|header| header.tidewire_backup == VERSION).ok_or(BackupError::TooNew)?;
    let key = keys.iter().find(|key| key.id() == header.key_id);
    let snapshot = key.ok_or(BackupError::MissingKey(header.key_id))?.open(line, sealed);
    codec::decode_state(&snapshot.ok_or(BackupError::Damaged)?).map_err(|error| match error {
        CodecError::OtherFormat(_) => BackupError::TooNew,
        _ => BackupError::Damaged,
    })
}

/// Returns the header and the sealed state if the checksum matches.
fn split_verified(file: &[u8]) -> Option<(&[u8], &[u8])> {
    let (content, checksum) = file.split_last_chunk::<SHA256_OUTPUT_LEN>()?;
    if digest(&SHA256, content).as_ref() != checksum {
        return None;
    }
    let mut parts = content.splitn(2, |byte| *byte == b'\n');
    parts.next().zip(parts.next())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn keys() -> Vec<SealKey> {
        SealKey::parse_all(&format!("{}=\n{}=", "A".repeat(43), "E".repeat(43))).unwrap()
    }

    fn state() -> ClusterState {
        codec::decode_state(include_bytes!("../fixtures/0.1.0/state-v7.bin")).unwrap()
    }

    #[test]
    fn fixture_opens_with_a_previous_key() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/0.2.0/backup-v1.bin");
        if !path.exists() && std::env::var_os("TIDEWIRE_WRITE_FIXTURES").is_some() {
            std::fs::write(&path, encode(&state(), 1_790_000_000_000, &keys()[1]).unwrap())
                .unwrap();
        }
        let file = std::fs::read(path).unwrap();
        assert_eq!(decode(&file, &keys()), Ok(state()));
        assert_eq!(
            decode(&file, &keys()[..1]),
            Err(BackupError::MissingKey(keys()[1].id().into()))
        );
    }

    #[test]
    fn every_truncation_and_changed_byte_is_detected() {
        let (keys, state) = (keys(), ClusterState::default());
        let file = encode(&state, 0, &keys[0]).unwrap();
        assert_eq!(decode(&file, &keys), Ok(state));
        for at in 0..file.len() {
            let error =
                if at < MAGIC.len() { BackupError::NotABackup } else { BackupError::Damaged };
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert_eq!(decode(&changed, &keys).unwrap_err(), error);
            assert_eq!(decode(&file[..at], &keys).unwrap_err(), error);
        }
    }

    #[test]
    fn header_is_versioned_and_authenticated() {
        let edited = |old: &str, new: &str| {
            let file = encode(&state(), 0, &keys()[0]).unwrap();
            let (header, sealed) = split_verified(&file).unwrap();
            let header = String::from_utf8_lossy(header).replace(old, new);
            let content = [header.as_bytes(), sealed].join(&b'\n');
            decode(&[&content, digest(&SHA256, &content).as_ref()].concat(), &keys())
        };
        assert_eq!(edited(":1,", ":2,"), Err(BackupError::TooNew));
        assert_eq!(edited("1970", "2030"), Err(BackupError::Damaged));
    }
}
