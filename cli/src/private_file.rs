//! Writes files that only their owner can read. A reader never sees a partly written file.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, fchown};
use std::path::Path;

use tempfile::NamedTempFile;
use tidewire_client::{CommandError, ExitStatus};

/// Creates a file and its missing parent directories. Fails if the file exists.
pub(crate) fn create(path: &Path, contents: impl AsRef<[u8]>) -> Result<(), CommandError> {
    write(path, contents.as_ref(), |staged| Ok(staged.persist_noclobber(path)?))
}

/// Creates or replaces a file. Follows symbolic links, and keeps the owner so that a server can
/// still read a file that root has replaced.
pub(crate) fn replace(path: &Path, contents: impl AsRef<[u8]>) -> Result<(), CommandError> {
    let Ok(old) = fs::metadata(path) else { return create(path, contents) };
    if !old.is_file() {
        return Err(unwritable(path, &io::Error::other("is not a regular file")));
    }
    let path = path.canonicalize().map_err(|error| unwritable(path, &error))?;
    write(&path, contents.as_ref(), |staged| {
        if rustix::process::geteuid().is_root() {
            fchown(&staged, Some(old.uid()), Some(old.gid()))?;
        }
        Ok(staged.persist(&path)?)
    })
}

/// Creates a directory and its missing parents, accessible only to their owner.
pub(crate) fn create_dir(dir: &Path) -> Result<(), CommandError> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(|error| unwritable(dir, &error))
}

fn write(
    path: &Path,
    contents: &[u8],
    persist: impl FnOnce(NamedTempFile) -> io::Result<File>,
) -> Result<(), CommandError> {
    let dir = path.parent().filter(|dir| *dir != Path::new("")).unwrap_or_else(|| Path::new("."));
    create_dir(dir)?;
    let written = NamedTempFile::new_in(dir).and_then(|mut staged| {
        staged.write_all(contents)?;
        staged.as_file().sync_all()?;
        persist(staged)?;
        File::open(dir)?.sync_all()
    });
    written.map_err(|error| unwritable(path, &error))
}

pub(crate) fn unwritable(path: &Path, error: &io::Error) -> CommandError {
    let object = path.display().to_string();
    if error.kind() == ErrorKind::AlreadyExists {
        return CommandError::new(ExitStatus::Refused, "already_exists", object, "already exists")
            .remedy("choose another path, or move the existing file away");
    }
    CommandError::failed(object, error).remedy("choose a path that this user can write to")
}
