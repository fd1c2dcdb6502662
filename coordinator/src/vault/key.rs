//! Seal keys and their file, which holds one base64 key per line.

use std::fmt::Display;
use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use ring::error::Unspecified;
use ring::hmac::{self, HMAC_SHA256};
use ring::rand::{SecureRandom, SystemRandom};
use tidewire_shared::{Fault, FaultKind, Remedy};

/// Key length in bytes.
const KEY_LEN: usize = 32;

/// Returns the steps that give a cluster its first key. `text` describes the first step.
pub(super) fn generate_key(text: &str) -> Remedy {
    Remedy::run(text, "head -c 32 /dev/urandom | base64 > secret.key")
        .then("copy it to every coordinator, and make it readable only by the coordinator's user")
        .then("start each with --secret-key-file secret.key")
}

/// A ChaCha20-Poly1305 key. Its `Debug` output omits the key material.
#[derive(Clone, Debug)]
pub(crate) struct SealKey {
    id: String,
    key: LessSafeKey,
    /// Derived from the same bytes as `key`.
    digest_key: hmac::Key,
}

impl SealKey {
    /// Parses the text of a key file, skipping blank lines and `#` comments.
    ///
    /// # Errors
    /// If a line is not a key, or there is no key. The message never quotes the text.
    pub(crate) fn parse_all(text: &str) -> Result<Vec<Self>, String> {
        let expected = format!("invalid key: expected {KEY_LEN} bytes in base64");
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            let line = line.split('#').next().unwrap_or_default().trim();
            if !line.is_empty() {
                keys.push(Self::parse(line).ok_or_else(|| format!("{expected} on line {number}"))?);
            }
        }
        if keys.is_empty() { Err(expected) } else { Ok(keys) }
    }

    fn parse(text: &str) -> Option<Self> {
        let bytes = STANDARD.decode(text).ok()?;
        let key = LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &bytes).ok()?);
        let prefix = u64::from_be_bytes(*digest(&SHA256, &bytes).as_ref().first_chunk()?);
        let derived = hmac::sign(&hmac::Key::new(HMAC_SHA256, &bytes), b"tidewire keyed digest");
        let digest_key = hmac::Key::new(HMAC_SHA256, derived.as_ref());
        Some(Self { id: format!("{prefix:016x}"), key, digest_key })
    }

    /// Reads a key file. See [`Self::parse_all`].
    pub(crate) fn read_all(path: &Path) -> Result<Vec<Self>, Fault> {
        let text = fs::read_to_string(path).map_err(|error| error.to_string());
        text.and_then(|text| Self::parse_all(&text)).map_err(|reason| {
            let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
            Fault::new(FaultKind::Configuration, format!("file {}", path.display()), reason).remedy(
                generate_key(
                    "use a copy of the cluster's key file; only if it has none, generate a key",
                ),
            )
        })
    }

    /// Returns the first 16 hexadecimal digits of the key's SHA-256, which are not secret.
    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    /// Returns a digest of `data` that nobody can compute without this key.
    pub(crate) fn keyed_digest(&self, data: &[u8]) -> hmac::Tag {
        hmac::sign(&self.digest_key, data)
    }

    /// Returns a random nonce followed by the ciphertext, which opens only with the same `context`.
    pub(crate) fn seal(&self, context: &[u8], mut data: Vec<u8>) -> Result<Vec<u8>, Unspecified> {
        let nonce = random::<NONCE_LEN>()?;
        let unique = Nonce::assume_unique_for_key(nonce);
        self.key.seal_in_place_append_tag(unique, Aad::from(context), &mut data)?;
        Ok([nonce.as_slice(), &data].concat())
    }

    /// Reverses [`Self::seal`]. Returns `None` if the key, the context or the data differs.
    pub(crate) fn open(&self, context: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, ciphertext) = sealed.split_first_chunk::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let mut data = ciphertext.to_vec();
        let length = self.key.open_in_place(nonce, Aad::from(context), &mut data).ok()?.len();
        data.truncate(length);
        Some(data)
    }
}

/// Creates a key file that only its owner can read. Leaves an existing file unchanged.
///
/// # Errors
/// Fails if the file cannot be written or the system random number generator fails.
pub fn create_key_file(path: &Path) -> Result<(), Fault> {
    let failed = |reason: &dyn Display| {
        let message = format!("could not create the key file: {reason}");
        Fault::new(FaultKind::Configuration, format!("file {}", path.display()), message)
            .remedy("choose a directory that this user can write to")
    };
    let key = random::<KEY_LEN>().map_err(|error| failed(&error))?;
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| {
        writeln!(file, "{}", STANDARD.encode(key))?;
        file.sync_all()
    });
    match written {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(failed(&error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn random<const N: usize>() -> Result<[u8; N], Unspecified> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes)?;
    Ok(bytes)
}
