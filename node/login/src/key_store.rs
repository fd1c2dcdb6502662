//! Extracts certificates and keys, in DER, from JKS and PKCS#12 stores.

use jks::common::{MAGIC, PRIVATE_KEY_TAG, TRUSTED_CERT_TAG, VERSION_01, password_bytes};
use jks::decoder::Decoder;
use jks::{KeyStoreError, keyprotector};
use p12_keystore::error::Error as Pkcs12Error;
use p12_keystore::{KeyStoreEntry, Pkcs12Archive, Pkcs12ImportPolicy};

#[derive(Clone, Copy)]
pub(crate) enum JavaKeyStore<'a> {
    Jks(&'a [u8]),
    Pkcs12(&'a [u8]),
}

/// A private key with its certificate chain.
pub(crate) struct Identity {
    pub(crate) key: Vec<u8>,
    pub(crate) chain: Vec<Vec<u8>>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum KeyStoreProblem {
    Unreadable,
    /// A PKCS#12 store that is not in DER.
    Encoding,
    /// A PKCS#12 store with an unsupported MAC or cipher.
    Algorithm,
    NoCertificate,
    /// The store does not have exactly one private key, but this many.
    Keys(usize),
}

impl From<Pkcs12Error> for KeyStoreProblem {
    fn from(error: Pkcs12Error) -> Self {
        match error {
            Pkcs12Error::DerError(_) => Self::Encoding,
            Pkcs12Error::InvalidParameters
            | Pkcs12Error::UnsupportedContentType
            | Pkcs12Error::UnsupportedEncryptionScheme
            | Pkcs12Error::UnsupportedMacAlgorithm => Self::Algorithm,
            _ => Self::Unreadable,
        }
    }
}

/// The entries of a JKS store. Only its keys are encrypted.
#[derive(Default)]
struct JksEntries {
    trusted: Vec<Vec<u8>>,
    encrypted: Vec<Identity>,
}

impl<'a> JavaKeyStore<'a> {
    pub(crate) fn detect(bytes: &'a [u8]) -> Option<Self> {
        match bytes {
            _ if bytes.starts_with(&MAGIC.to_be_bytes()) => Some(Self::Jks(bytes)),
            // An ASN.1 sequence with a long length, which no UTF-8 text starts with.
            [0x30, 0x80..=0x84, ..] => Some(Self::Pkcs12(bytes)),
            _ => None,
        }
    }

    /// Returns the certificates that Java trusts with this store, which include the certificates of
    /// the store's own keys.
    pub(crate) fn trusted(self, password: &str) -> Result<Vec<Vec<u8>>, KeyStoreProblem> {
        let trusted: Vec<_> = match self {
            Self::Jks(bytes) => {
                let JksEntries { trusted, encrypted } =
                    jks_entries(bytes).map_err(|_| KeyStoreProblem::Unreadable)?;
                let key_certificates =
                    encrypted.into_iter().filter_map(|key| key.chain.into_iter().next());
                trusted.into_iter().chain(key_certificates).collect()
            }
            Self::Pkcs12(bytes) => {
                let Pkcs12Archive { certs, keys, .. } =
                    Pkcs12Archive::from_pkcs12(bytes, password)?;
                // Trust all certificates of a store without keys, because OpenSSL does not mark the
                // certificates of a trust store as trusted.
                let trusted = certs.iter().filter(|certificate| {
                    certificate.trusted || certificate.local_key_id.is_some() || keys.is_empty()
                });
                trusted.map(|certificate| certificate.cert.as_der().to_vec()).collect()
            }
        };
        if trusted.is_empty() { Err(KeyStoreProblem::NoCertificate) } else { Ok(trusted) }
    }

    /// Returns the store's only private key.
    pub(crate) fn identity(self, password: &str) -> Result<Identity, KeyStoreProblem> {
        match self {
            Self::Jks(bytes) => {
                let entries = jks_entries(bytes).map_err(|_| KeyStoreProblem::Unreadable)?;
                let Identity { key, chain } = only_identity(entries.encrypted)?;
                // Catch the panic of the `jks` crate, which indexes past the end of a truncated
                // key.
                let key = std::panic::catch_unwind(|| {
                    keyprotector::decrypt(&key, password.as_bytes(), password_bytes).ok()
                });
                Ok(Identity { key: key.ok().flatten().ok_or(KeyStoreProblem::Unreadable)?, chain })
            }
            Self::Pkcs12(bytes) => {
                let store = p12_keystore::KeyStore::from_pkcs12(
                    bytes,
                    password,
                    Pkcs12ImportPolicy::Strict,
                )?;
                let identities = store.entries().filter_map(|(_, entry)| match entry {
                    KeyStoreEntry::PrivateKeyChain(entry) => Some(Identity {
                        key: entry.key().as_der().to_vec(),
                        chain: entry.certs().iter().map(|cert| cert.as_der().to_vec()).collect(),
                    }),
                    _ => None,
                });
                only_identity(identities.collect())
            }
        }
    }
}

fn only_identity(identities: Vec<Identity>) -> Result<Identity, KeyStoreProblem> {
    match <[_; 1]>::try_from(identities) {
        Ok([identity]) => Ok(identity),
        Err(identities) => Err(KeyStoreProblem::Keys(identities.len())),
    }
}

/// Reads the entries of a JKS store. It replaces `jks::KeyStore::load`, which needs the store's
/// password as well as the key's, and aborts the process on a damaged chain length.
fn jks_entries(mut bytes: &[u8]) -> Result<JksEntries, KeyStoreError> {
    let mut decoder = Decoder::new(&mut bytes);
    let mut entries = JksEntries::default();
    let _magic = decoder.read_u32()?;
    let version = decoder.read_u32()?;
    let count = decoder.read_u32()?;
    for _ in 0..count {
        let tag = decoder.read_u32()?;
        let _alias = decoder.read_string()?;
        let _created = decoder.read_u64()?;
        match tag {
            TRUSTED_CERT_TAG => entries.trusted.push(decoder.read_certificate(version)?.content),
            PRIVATE_KEY_TAG => {
                // A key has the layout of a certificate in version 1: a length and the bytes.
                let key = decoder.read_certificate(VERSION_01)?.content;
                let chain = (0..decoder.read_u32()?).map(|_| {
                    decoder.read_certificate(version).map(|certificate| certificate.content)
                });
                entries.encrypted.push(Identity { key, chain: chain.collect::<Result<_, _>>()? });
            }
            _ => return Err(KeyStoreError::UnknownEntryTag(tag)),
        }
    }
    Ok(entries)
}
