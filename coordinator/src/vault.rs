//! Encrypts stored secrets, and decrypts them for nodes and alert channels.
//!
//! Every coordinator has the same key file. The Raft log contains neither a key nor a stored
//! secret's plaintext: the leader encrypts each secret before proposing it, with a random nonce and
//! the secret's name as associated data.
//!
//! During a rotation the file lists the new key first. Every key decrypts, but the key of the
//! existing secrets keeps encrypting until they are resealed, which requires that all coordinators
//! have the new one. The file can therefore be replaced on one coordinator at a time.

mod key;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tidewire_coordinator_core::state::vault::Resealed;
use tidewire_coordinator_core::{ClusterState, Sealed};
use tidewire_proto::task::v1 as pb;
use tidewire_secret::AllowList;
use tidewire_shared::{Fault, FaultKind, Remedy, SecretName, SecretRef, TaskSpec};

pub(crate) use self::key::SealKey;
pub use self::key::create_key_file;
use self::key::generate_key;
use crate::config::CoordinatorConfig;

/// A coordinator's access to secrets: the keys for stored ones, and the allow list for local ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Vault {
    key_file: Option<PathBuf>,
    keys: Arc<Mutex<Keys>>,
    writes: Arc<tokio::sync::Mutex<()>>,
    allow_list: Arc<AllowList>,
    /// The secrets that one API call has decrypted. `None` outside of a call.
    decrypted: Option<Arc<Mutex<BTreeSet<SecretName>>>>,
}

#[derive(Debug, Default)]
struct Keys {
    /// The keys in the file when it was last read.
    listed: Vec<SealKey>,
    /// Keys that have since left the file. They still decrypt, so that secrets can be resealed even
    /// if the file was overwritten with only the new key.
    removed: Vec<SealKey>,
}

impl Vault {
    /// Loads the key file and the allow list of a coordinator.
    ///
    /// # Errors
    /// Fails if either is invalid.
    pub(crate) fn for_config(config: &CoordinatorConfig) -> Result<Self, Fault> {
        let files = config.allow_files.as_deref();
        let variables = config.allow_env.as_deref();
        let allow_list = AllowList::new(files, variables, config.tls.is_some())?
            .excluding(config.private_files());
        Ok(Self {
            allow_list: Arc::new(allow_list),
            ..Self::new(config.secret_key_file.as_deref())?
        })
    }

    fn new(key_file: Option<&Path>) -> Result<Self, Fault> {
        let vault = Self { key_file: key_file.map(Path::to_owned), ..Self::default() };
        vault.keys().listed = key_file.map(SealKey::read_all).transpose()?.unwrap_or_default();
        Ok(vault)
    }

    /// Returns the files and variables that alert channels may name.
    pub(crate) fn allow_list(&self) -> &AllowList {
        &self.allow_list
    }

    /// Returns a clone for one API call. The clone remembers the names of the secrets that it
    /// decrypts, because a document no longer has those names once the secrets' values are filled
    /// in.
    pub(crate) fn for_call(&self) -> Self {
        Self { decrypted: Some(Arc::default()), ..self.clone() }
    }

    /// Returns the secrets that this call has filled in so far.
    pub(crate) fn decrypted(&self) -> BTreeSet<SecretName> {
        let Some(names) = &self.decrypted else { return BTreeSet::new() };
        names.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn keys(&self) -> MutexGuard<'_, Keys> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Rereads the key file and returns its keys, or none if no file is configured.
    ///
    /// # Errors
    /// Fails if the file is missing or invalid. The keys in memory are then unchanged.
    pub(crate) fn reload(&self) -> Result<Vec<SealKey>, Fault> {
        // A pipe can be read only once.
        let Some(path) = self.key_file.as_ref().filter(|path| path.is_file() || !path.exists())
        else {
            return Ok(self.keys().listed.clone());
        };
        let listed = SealKey::read_all(path)?;
        let mut keys = self.keys();
        let previous = std::mem::replace(&mut keys.listed, listed.clone());
        keys.removed.extend(previous);
        keys.removed.retain(|old| listed.iter().all(|key| key.id() != old.id()));
        Ok(listed)
    }

    /// Returns the key for new secrets and backups: the first key in the file that decrypts an
    /// existing secret, or else the file's first key.
    pub(crate) fn key_in_use(&self, state: &ClusterState) -> Option<SealKey> {
        let listed = self.reload().unwrap_or_else(|fault| {
            tracing::warn!(%fault, "could not reread the key file; using the keys in memory");
            self.keys().listed.clone()
        });
        let used = listed.iter().find(|key| {
            state.secrets().any(|(name, stored)| open_with(key, name, stored.document()).is_some())
        });
        used.or_else(|| listed.first()).cloned()
    }

    /// Returns every key in memory, beginning with [`Self::key_in_use`].
    pub(crate) fn known_keys(&self, state: &ClusterState) -> Vec<SealKey> {
        let in_use = self.key_in_use(state);
        let keys = self.keys();
        in_use.iter().chain(&keys.listed).chain(&keys.removed).cloned().collect()
    }

    /// Locks out other writers of secrets, so that no secret is sealed with the old key during a
    /// reseal.
    pub(crate) async fn lock_writes(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.writes.lock().await
    }

    /// Encrypts a secret so that it can be decrypted only under the same name.
    ///
    /// # Errors
    /// Fails if no key is configured. The remedy explains how to generate one.
    pub(crate) fn seal(
        &self,
        state: &ClusterState,
        name: &SecretName,
        secret: &str,
    ) -> Result<Sealed, Fault> {
        let key = self.key_in_use(state).ok_or_else(|| {
            fault(name, "cannot be stored because no encryption key is configured")
                .remedy(generate_key("generate a key"))
        })?;
        seal_with(&key, name, secret)
    }

    /// Encrypts with `key` every secret that does not use it yet.
    ///
    /// # Errors
    /// Fails on the first secret that cannot be decrypted.
    pub(crate) fn reseal(
        &self,
        state: &ClusterState,
        key: &SealKey,
    ) -> Result<Vec<Resealed>, Fault> {
        let mut resealed = Vec::new();
        for (name, stored) in state.secrets() {
            if open_with(key, name, stored.document()).is_none() {
                let sealed = Arc::new(seal_with(key, name, &self.open(name, stored.document())?)?);
                resealed.push(Resealed { name: name.clone(), revision: stored.revision(), sealed });
            }
        }
        Ok(resealed)
    }

    /// Decrypts a stored secret with any key in memory. If none fits, rereads the key file and
    /// tries again, because the file may have got a new key since it was last read.
    fn open(&self, name: &SecretName, sealed: &Sealed) -> Result<String, Fault> {
        const REMEDY: &str =
            "start every coordinator with the --secret-key-file that was used to set the secret";
        if self.key_file.is_none() {
            let reason = "cannot be decrypted because this coordinator has no key";
            return Err(fault(name, reason).remedy(REMEDY));
        }
        let attempt = || {
            let keys = self.keys();
            keys.listed.iter().chain(&keys.removed).find_map(|key| open_with(key, name, sealed))
        };
        attempt().or_else(|| self.reload().ok().and_then(|_| attempt())).ok_or_else(|| {
            let set = Remedy::run("set it again", format!("tidewire secret set {name}"));
            fault(name, "cannot be decrypted with this coordinator's key")
                .remedy(Remedy::from(REMEDY).or(set))
        })
    }

    /// Replaces references to stored secrets with their decrypted values.
    ///
    /// # Errors
    /// Fails on the first secret that is missing or cannot be decrypted.
    pub(crate) fn fill<'p>(
        &self,
        state: &ClusterState,
        references: impl IntoIterator<Item = Option<&'p mut SecretRef>>,
    ) -> Result<(), Fault> {
        for reference in references.into_iter().flatten() {
            let SecretRef::Stored(name) = reference else { continue };
            let sealed = state.secret(name).ok_or_else(|| fault(name, "it was deleted"))?;
            if let Some(names) = &self.decrypted {
                names.lock().unwrap_or_else(PoisonError::into_inner).insert(name.clone());
            }
            *reference = SecretRef::Value(self.open(name, sealed.document())?);
        }
        Ok(())
    }

    /// Converts a resolved spec to the form sent to nodes, with stored secrets decrypted.
    ///
    /// # Errors
    /// Same as [`Self::fill`].
    pub(crate) fn for_node(
        &self,
        state: &ClusterState,
        spec: &TaskSpec,
    ) -> Result<pb::TaskSpec, Fault> {
        let mut spec = spec.clone();
        self.fill(state, spec.secrets_mut().into_iter().flatten())?;
        Ok(spec.into())
    }
}

/// Returns the names of the stored secrets that none of `keys` decrypts.
pub(crate) fn unreadable_secrets(state: &ClusterState, keys: &[SealKey]) -> Vec<String> {
    let unreadable = state.secrets().filter(|(name, stored)| {
        keys.iter().all(|key| open_with(key, name, stored.document()).is_none())
    });
    unreadable.map(|(name, _)| name.to_string()).collect()
}

fn seal_with(key: &SealKey, name: &SecretName, secret: &str) -> Result<Sealed, Fault> {
    let sealed = key.seal(name.as_str().as_bytes(), secret.into());
    Ok(Sealed { text: STANDARD.encode(sealed.map_err(|_| fault(name, "encryption failed"))?) })
}

fn open_with(key: &SealKey, name: &SecretName, sealed: &Sealed) -> Option<String> {
    let bytes = STANDARD.decode(&sealed.text).ok()?;
    String::from_utf8(key.open(name.as_str().as_bytes(), &bytes)?).ok()
}

fn fault(name: &SecretName, reason: &str) -> Fault {
    Fault::new(FaultKind::Configuration, format!("secret {name}"), reason)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use tempfile::TempDir;

    use super::*;

    fn vault(directory: &TempDir, key: &str) -> Vault {
        let path = directory.path().join(key);
        create_key_file(&path).expect("a key");
        Vault::new(Some(&path)).expect("a vault")
    }

    fn name(text: &str) -> SecretName {
        text.parse().expect("a name")
    }

    #[test]
    fn decryption_requires_same_key_and_name() {
        let directory = TempDir::new().expect("directory");
        let ours = vault(&directory, "ours");
        let shop = name("shop");
        let sealed = ours.seal(&ClusterState::default(), &shop, "hunter2").expect("sealed");
        assert_eq!(vault(&directory, "ours").open(&shop, &sealed).expect("opened"), "hunter2");
        assert_ne!(
            ours.seal(&ClusterState::default(), &shop, "hunter2").expect("sealed"),
            sealed,
            "nonces must differ"
        );

        let cut = |length: usize| Sealed { text: sealed.text.chars().take(length).collect() };
        let refusals = [
            ours.open(&name("other"), &sealed),
            vault(&directory, "theirs").open(&shop, &sealed),
            Vault::default().open(&shop, &sealed),
            ours.open(&shop, &cut(8)),
            ours.open(&shop, &cut(sealed.text.len() - 4)),
        ];
        for refusal in refusals {
            let fault = refusal.expect_err("refused");
            assert!(fault.object.starts_with("secret "), "{fault:?}");
            assert!(fault.remedy.text().contains("--secret-key-file"), "{fault:?}");
        }
    }

    #[test]
    fn overwritten_key_decrypts_until_the_coordinator_restarts() {
        let directory = TempDir::new().expect("directory");
        let (running, shop) = (vault(&directory, "key"), name("shop"));
        let sealed = running.seal(&ClusterState::default(), &shop, "hunter2").expect("sealed");
        fs::remove_file(directory.path().join("key")).expect("removed");
        running.reload().expect_err("no file");
        let restarted = vault(&directory, "key");
        assert_eq!(running.reload().expect("the new key").len(), 1);
        assert_eq!(running.open(&shop, &sealed).expect("opened"), "hunter2");
        restarted.open(&shop, &sealed).expect_err("the old key is gone");
    }

    #[test]
    fn key_file_allows_comments_and_names_an_invalid_line() {
        let [new, old] = [0, 1].map(|byte| STANDARD.encode([byte; 32]));
        let text = format!("\u{feff}# March\r\n {new} # current\r\n\r\n{old}");
        let keys = SealKey::parse_all(&text).expect("keys");
        assert_eq!((keys.len(), keys[0].id()), (2, "66687aadf862bd77"));
        let error = SealKey::parse_all(&format!("{new}\n{old}{old}")).expect_err("joined lines");
        assert!(error.ends_with("on line 2"), "{error}");
    }

    #[test]
    fn key_file_is_private_and_never_overwritten() {
        let directory = TempDir::new().expect("directory");
        let path = directory.path().join("key");
        create_key_file(&path).expect("create");
        let created = fs::read(&path).expect("a file");
        create_key_file(&path).expect("existing file");
        assert_eq!(fs::read(&path).expect("a file"), created);
        let mode = fs::metadata(&path).expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        create_key_file(&directory.path().join("nowhere/key")).expect_err("no such directory");
    }

    #[test]
    fn invalid_key_is_rejected_with_remedy() {
        let directory = TempDir::new().expect("directory");
        let path = directory.path().join("key");
        for text in ["", "hunter2", "c2hvcnQ="] {
            fs::write(&path, text).expect("written");
            let fault = Vault::new(Some(&path)).expect_err("no key");
            assert!(fault.remedy.text().contains("/dev/urandom"), "{fault:?}");
            assert!(text.is_empty() || !format!("{fault:?}").contains(text), "{fault:?}");
        }
        Vault::new(Some(&directory.path().join("absent"))).expect_err("no file");
        let fault = Vault::default()
            .seal(&ClusterState::default(), &name("shop"), "hunter2")
            .expect_err("no key");
        assert!(fault.remedy.text().contains("/dev/urandom"), "{fault:?}");
    }
}
