//! A redb database file with a dedicated writer thread.
//!
//! Writes run as closures on that thread and return after they commit, so an fsync never blocks the
//! threads that send heartbeats. Commits are two-phase, which makes redb report a corrupt page
//! instead of silently reverting to an older commit.

use std::fs::{File, Permissions};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use redb::{
    Database, DatabaseError, Durability, ReadTransaction, ReadableDatabase, WriteTransaction,
};
use tidewire_shared::{Fault, FaultKind, Remedy};
use tidewire_supervisor::fault_point;
use tokio::sync::{mpsc, oneshot};

use super::codec::CodecError;
use super::disk_health::DiskHealth;

/// Capacity of the write queue. openraft has at most one append and one snapshot in flight.
const JOBS_MAX: usize = 16;
/// How long to wait for a previous process to release the file lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
/// Size of redb's page cache, 1 GiB by default. Only recent log entries are read more than once.
const CACHE_BYTES: usize = 4 << 20;

type Job = Box<dyn FnOnce(&Database) + Send>;

/// An error from a database operation.
pub(crate) type DiskError = Box<dyn std::error::Error + Send + Sync>;

/// A shared handle to an open file. The writer thread closes it after the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Disk {
    /// The open database. This field is dropped before `jobs`, so that the writer thread holds the
    /// last reference.
    database: Arc<Database>,
    jobs: mpsc::Sender<Job>,
    health: DiskHealth,
}

impl std::fmt::Debug for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Disk")
    }
}

impl Disk {
    /// Opens or creates the file and verifies every page.
    ///
    /// # Errors
    /// Fails if the file is corrupt (the remedy explains how to rejoin), in use, or not writable.
    pub(crate) fn open(path: &Path) -> Result<Self, Fault> {
        let database = Arc::new(open_verified(path)?);
        let (jobs, mut queue) = mpsc::channel::<Job>(JOBS_MAX);
        let name = path.file_stem().map_or_else(String::new, |s| s.to_string_lossy().into_owned());
        let owned = Arc::clone(&database);
        let health = DiskHealth::new(path);
        let closed = health.closed.clone().drop_guard();
        std::thread::Builder::new()
            .name(format!("disk-{name}"))
            .spawn(move || {
                while let Some(job) = queue.blocking_recv() {
                    job(&owned);
                }
                // Closing the database commits once more, so the file is still written until this
                // `drop` returns.
                drop(owned);
                drop(closed);
            })
            .map_err(|error| Fault::new(FaultKind::Internal, object(path), error))?;
        Ok(Self { database, jobs, health })
    }

    /// Runs `change` in one transaction on the writer thread. Returns once the commit is durable.
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        change: impl FnOnce(&WriteTransaction) -> Result<T, DiskError> + Send + 'static,
    ) -> Result<T, DiskError> {
        self.commit(Durability::Immediate, change).await
    }

    /// Like [`Disk::write`], but the change becomes durable only with the next durable write.
    pub(crate) async fn write_lazily<T: Send + 'static>(
        &self,
        change: impl FnOnce(&WriteTransaction) -> Result<T, DiskError> + Send + 'static,
    ) -> Result<T, DiskError> {
        self.commit(Durability::None, change).await
    }

    async fn commit<T: Send + 'static>(
        &self,
        durability: Durability,
        change: impl FnOnce(&WriteTransaction) -> Result<T, DiskError> + Send + 'static,
    ) -> Result<T, DiskError> {
        let (done, result) = oneshot::channel();
        let health = self.health();
        let job: Job = Box::new(move |database| {
            // The write takes effect even if the caller has stopped waiting.
            drop(done.send(transact(database, durability, &health, change)));
        });
        let write = async {
            self.jobs.send(job).await.map_err(|_| "the database writer thread has stopped")?;
            result.await.map_err(|_| "the database writer thread has stopped")?
        };
        self.health.observe(write).await
    }

    /// Returns a view of failed and stalled writes that does not keep the file open.
    pub(super) fn health(&self) -> DiskHealth {
        self.health.clone()
    }

    /// Lets a test block the writer thread with a transaction of its own.
    #[cfg(test)]
    pub(super) fn downgrade(&self) -> std::sync::Weak<Database> {
        Arc::downgrade(&self.database)
    }

    /// A consistent view of the last commit.
    pub(crate) fn read(&self) -> Result<ReadTransaction, DiskError> {
        Ok(self.database.begin_read()?)
    }
}

fn transact<T>(
    database: &Database,
    durability: Durability,
    health: &DiskHealth,
    change: impl FnOnce(&WriteTransaction) -> Result<T, DiskError>,
) -> Result<T, DiskError> {
    let mut transaction = database.begin_write()?;
    transaction.set_durability(durability)?;
    transaction.set_two_phase_commit(true);
    let value = change(&transaction)?;
    let start = Instant::now();
    transaction.commit()?;
    if matches!(durability, Durability::Immediate) {
        fault_point::delay("fsync");
        health.record_commit(start.elapsed());
    }
    Ok(value)
}

/// Opens the database and checks its integrity. redb panics on some corrupt files, so a panic
/// counts as corruption.
fn open_verified(path: &Path) -> Result<Database, Fault> {
    let attempt = catch_unwind(AssertUnwindSafe(|| -> Result<Option<Database>, DatabaseError> {
        let mut database = open_when_free(path)?;
        // A damaged database is closed here, because closing it can panic too.
        Ok(database.check_integrity()?.then_some(database))
    }));
    match attempt {
        Ok(Ok(Some(database))) => Ok(database),
        Ok(Ok(None)) => Err(damaged(path, "the integrity check failed")),
        Ok(Err(DatabaseError::DatabaseAlreadyOpen)) => {
            Err(Fault::new(FaultKind::Configuration, object(path), "in use by another process")
                .remedy(
                    "stop the other coordinator, or use a separate data directory for this one",
                ))
        }
        Ok(Err(DatabaseError::Storage(redb::StorageError::Io(error))))
            if error.kind() != std::io::ErrorKind::InvalidData
                && error.kind() != std::io::ErrorKind::UnexpectedEof =>
        {
            Err(Fault::new(FaultKind::Configuration, object(path), error)
                .remedy("check that the directory exists, is writable and has free space"))
        }
        Ok(Err(error)) => Err(damaged(path, error)),
        Err(_) => Err(damaged(path, "the database structure is invalid")),
    }
}

fn open_when_free(path: &Path) -> Result<Database, DatabaseError> {
    let start = Instant::now();
    loop {
        match Database::builder().set_cache_size(CACHE_BYTES).create_file(open_private(path)?) {
            Err(DatabaseError::DatabaseAlreadyOpen) if start.elapsed() < LOCK_TIMEOUT => {
                std::thread::sleep(Duration::from_millis(20));
            }
            result => return result,
        }
    }
}

/// Opens or creates a file that only its owner can access, because documents can hold passwords.
fn open_private(path: &Path) -> std::io::Result<File> {
    const MODE: u32 = 0o600;
    let file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(MODE)
        .open(path)?;
    // Restrict an existing file too, because earlier releases left its permissions to the umask.
    if let Err(error) = file.set_permissions(Permissions::from_mode(MODE)) {
        let file = path.display();
        tracing::warn!(%file, %error, "cannot make the file private; make this user its owner");
    }
    Ok(file)
}

/// Returns the error for a file that is corrupt or was written by an incompatible release.
pub(super) fn unreadable(path: &Path, error: &DiskError) -> Fault {
    match error.downcast_ref() {
        Some(CodecError::OtherFormat(_)) => {
            Fault::new(FaultKind::Configuration, object(path), error).remedy(
                "start the release that wrote it: a finalized upgrade cannot be rolled back",
            )
        }
        _ => damaged(path, error),
    }
}

/// Returns the error for a corrupt file.
pub(crate) fn damaged(path: &Path, reason: impl std::fmt::Display) -> Fault {
    let directory = path.parent().map_or_else(PathBuf::new, Path::to_path_buf);
    Fault::new(FaultKind::Internal, object(path), format!("damaged: {reason}")).remedy(
        Remedy::from(format!(
            "move {} aside, and never restore an old copy of the directory",
            directory.display()
        ))
        .then(
            "restart this coordinator with --join ADDRESS of a running one, so that it rejoins \
         with a new member ID and receives the full state",
        ),
    )
}

fn object(path: &Path) -> String {
    format!("file {}", path.display())
}
