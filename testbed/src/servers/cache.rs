//! Caches downloaded servers so that later runs need no network.

use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result, anyhow};

/// The cache directory: `TIDEWIRE_CACHE` if set, otherwise `tidewire` in the user's cache
/// directory.
#[derive(Clone, Debug)]
pub struct Cache {
    root: PathBuf,
}

impl Cache {
    /// Opens the cache, creating its directory if necessary.
    pub fn open() -> Result<Self> {
        let root = match (env::var_os("TIDEWIRE_CACHE"), env::var_os("XDG_CACHE_HOME")) {
            (Some(root), _) => PathBuf::from(root),
            (None, Some(caches)) => PathBuf::from(caches).join("tidewire"),
            (None, None) => {
                let home = env::home_dir()
                    .ok_or_else(|| anyhow!("no home folder: set TIDEWIRE_CACHE to a folder"))?;
                home.join(".cache/tidewire")
            }
        };
        fs::create_dir_all(&root)
            .with_context(|| format!("create the cache folder {}", root.display()))?;
        Ok(Self { root })
    }

    /// Returns the cache directory.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the path of entry `name`. If it is missing, `fill` builds it in a temporary
    /// directory that is then renamed atomically, so an interrupted run leaves no partial entry.
    pub fn entry(&self, name: &str, fill: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
        let entry = self.root.join(name);
        // Tests that need the same entry at once wait for one download.
        static LOCKS: Mutex<BTreeMap<PathBuf, Arc<Mutex<()>>>> = Mutex::new(BTreeMap::new());
        let lock = Arc::clone(
            LOCKS.lock().unwrap_or_else(PoisonError::into_inner).entry(entry.clone()).or_default(),
        );
        let _filling = lock.lock().unwrap_or_else(PoisonError::into_inner);
        if entry.is_dir() {
            return Ok(entry);
        }
        let staging = tempfile::Builder::new().prefix(".filling-").tempdir_in(&self.root)?;
        let content = staging.path().join("content");
        fs::create_dir(&content)?;
        fill(&content).with_context(|| format!("prepare {name}"))?;
        match fs::rename(&content, &entry) {
            // A concurrent run created the same entry first.
            Err(_) if entry.is_dir() => Ok(entry),
            renamed => {
                renamed.map(|()| entry).with_context(|| format!("store {name} in the cache"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    #[test]
    fn entry_is_created_once_and_atomically() {
        let folder = tempfile::tempdir().unwrap();
        let cache = Cache { root: folder.path().to_path_buf() };
        assert!(cache.entry("a", |_| bail!("no network")).is_err());
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
        let entry = cache.entry("a", |into| Ok(fs::write(into.join("f"), "1")?)).unwrap();
        assert_eq!(cache.entry("a", |_| bail!("filled twice")).unwrap(), entry);
        assert_eq!(fs::read_to_string(entry.join("f")).unwrap(), "1");
    }
}
