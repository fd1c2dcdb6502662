//! Starts servers from a copy of a data directory, because `initdb` takes longer than most client
//! tests.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use anyhow::Result;

use super::{Postgres, PostgresOptions, initialize, major, programs};
use crate::process;
use crate::scratch::Scratch;

impl Postgres {
    /// Like [`Self::start`], but all such servers of one version have the same system identifier.
    pub fn start_from_template(options: PostgresOptions) -> Result<Self> {
        let folder = Scratch::new("tidewire-postgres-")?;
        let (template, programs) = template(&options.version)?;
        copy_data(&template, folder.path())?;
        Self::start_in(folder, programs, options)
    }
}

/// Returns the directory of a server that never runs, and that of its programs.
fn template(version: &str) -> Result<(PathBuf, PathBuf)> {
    static TEMPLATES: Mutex<BTreeMap<String, (Scratch, PathBuf)>> = Mutex::new(BTreeMap::new());
    let mut templates = TEMPLATES.lock().unwrap_or_else(PoisonError::into_inner);
    if !templates.contains_key(version) {
        let folder = Scratch::new("tidewire-template-")?;
        let programs = programs(version, folder.path())?;
        initialize(&programs, folder.path(), major(version), &[])?;
        templates.insert(version.to_owned(), (folder, programs));
    }

    let (folder, programs) = &templates[version];
    Ok((folder.path().to_owned(), programs.clone()))
}

fn copy_data(from: &Path, to: &Path) -> Result<()> {
    fs::set_permissions(to, from.metadata()?.permissions())?;
    process::run(Command::new("cp").arg("-a").arg(from.join("home")).arg(to)).map(drop)
}
