//! Creates the data directory of a restored cluster from a backup file or a surviving directory.
//!
//! The cluster keeps its ID, from which position keys and transactional IDs derive. Its members get
//! new IDs, so they reject the Raft messages of any old coordinator that comes back.

use std::fmt::Display;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use tempfile::TempDir;
pub use tidewire_coordinator_core::apply::restore::{RestoreNotice, RestoreOptions};
use tidewire_coordinator_core::state::task::revision::output_settings;
use tidewire_coordinator_core::state::token::{TokenCommand, TokenHash};
use tidewire_coordinator_core::{ClusterState, CommandKind, RaftCommand, apply};
use tidewire_proto::transport::MESSAGE_BYTES_MAX;
use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::{
    ClusterId, Fault, FaultKind, NodeName, Predecessor, Remedy, Secret, TaskSpec, WallTime,
};

use crate::raft::CoordinatorIdentity;
use crate::raft::restore::{DATA_FILES, read_state, write_sole_voter};
use crate::vault::{SealKey, unreadable_secrets};
use crate::{backup, clock, generate_token, hash_token};

/// The source that stands for a backup on standard input.
pub const STDIN: &str = "-";

/// The coordinator that starts the restored cluster: the keys of its [`crate::CoordinatorConfig`]
/// that matter here.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreTarget {
    /// The coordinator's name.
    pub name: NodeName,
    /// The coordinator's data directory, which must hold no cluster data.
    pub data_dir: PathBuf,
    /// The coordinator's key file. Required to restore from a backup file.
    pub secret_key_file: Option<PathBuf>,
    /// The hash of the configured admin token, which is revoked together with the stored tokens.
    pub admin_token_hash: Option<TokenHash>,
}

/// The result of a restore.
#[derive(Debug)]
pub struct RestoreReport {
    /// The cluster ID, which is unchanged.
    pub cluster_id: ClusterId,
    /// The time of the last change that was restored.
    pub state_at: WallTime,
    /// Number of restored tasks.
    pub tasks: usize,
    /// Tasks that were held back.
    pub notices: Vec<RestoreNotice>,
    /// Stored secrets that the key file does not decrypt.
    pub unreadable_secrets: Vec<String>,
    /// Whether the cluster uses tokens, and therefore needs coordinators with certificates.
    pub has_tokens: bool,
    /// The admin token that replaces the revoked tokens, if there were any.
    pub admin_token: Option<Secret>,
}

/// Restores `source`, which it leaves unchanged. Contacts no server, and blocks on file I/O.
///
/// # Errors
/// Fails if the source cannot be read or is in use, or the target holds data or is not writable.
pub async fn restore(
    source: &Path,
    target: &RestoreTarget,
    options: RestoreOptions,
) -> Result<RestoreReport, Fault> {
    let directory = target.data_dir.as_path();
    if DATA_FILES.iter().any(|name| directory.join(name).exists()) {
        return Err(fault(directory, "already holds a coordinator's data")
            .remedy("stop that coordinator and move the directory aside, or choose an empty one"));
    }

    let keys = target.secret_key_file.as_deref().map(SealKey::read_all).transpose();
    let keys =
        keys.map_err(|fault| fault.remedy("pass the lost cluster's key file"))?.unwrap_or_default();
    let mut state = if source == Path::new(STDIN) {
        read_backup(Path::new("stdin"), io::stdin(), &keys)?
    } else if source.is_dir() {
        read_directory(source, staging_in(directory)?.path()).await?
    } else {
        read_backup(source, open_backup(source)?, &keys)?
    };
    let cluster = state.cluster_id().cloned().ok_or_else(|| {
        fault(source, "holds no cluster state").remedy("use another coordinator's data directory")
    })?;

    let has_tokens = state.tokens().have_existed() || target.admin_token_hash.is_some();
    let replaces_tokens = has_tokens && !options.keep_tokens;
    // Block the import of the configured admin token, because the lost cluster may have imported
    // and revoked that token after the backup.
    if replaces_tokens && let Some(hash) = target.admin_token_hash.as_ref() {
        state.block_token_import(hash);
    }
    let notices = state.restore(clock::wall_now(), options);
    let admin_token = replaces_tokens.then(|| add_admin_token(&mut state)).transpose()?;

    write_directory(directory, target.name.as_str(), &cluster, &state).await?;
    Ok(RestoreReport {
        cluster_id: cluster,
        state_at: WallTime::from_millis(state.restored().unwrap_or_default().backup_at_ms),
        tasks: state.tasks().count(),
        notices,
        unreadable_secrets: unreadable_secrets(&state, &keys),
        has_tokens,
        admin_token,
    })
}

/// Writes the data directory of a new cluster that continues `tasks`, with the coordinator `name`
/// as its only member. `directory` must hold no cluster.
pub(crate) async fn succeed(
    directory: &Path,
    name: &str,
    tasks: &[(TaskSpec, Predecessor)],
) -> Result<(), Fault> {
    for (spec, earlier) in tasks {
        // The position records of releases before 0.4.0 have the digest 0, which means unknown.
        if earlier.output_digest != 0 && earlier.output_digest != output_digest(spec) {
            let message = "has another `format`, `partition` or `partitionedTables` than the records \
                           that it has delivered, and these keys cannot change";
            return Err(Fault::new(
                FaultKind::Configuration,
                format!("task {}", spec.name()),
                message,
            )
            .remedy(
                Remedy::from("restore the earlier values of these keys")
                    .then("if you want to start over, delete the task and its topics"),
            ));
        }
    }
    let state = ClusterState::succeeding(tasks, clock::wall_now()).map_err(|rejection| {
        Fault::new(FaultKind::Configuration, rejection.object, rejection.message)
            .remedy(rejection.advice)
    })?;
    match state.cluster_id() {
        Some(cluster) => write_directory(directory, name, cluster, &state).await,
        None => Ok(()),
    }
}

/// Returns a hash of the settings that decide how a task writes records. Position records store it.
/// Its lowest bit is always set, because 0 stands for an unknown digest.
pub(crate) fn output_digest(spec: &TaskSpec) -> u32 {
    crc32c::crc32c(output_settings(spec).as_bytes()) | 1
}

async fn write_directory(
    directory: &Path,
    name: &str,
    cluster: &ClusterId,
    state: &ClusterState,
) -> Result<(), Fault> {
    let id = state.restored().unwrap_or_default().counter_floor();
    let identity = CoordinatorIdentity { id, name: name.to_owned(), cluster: cluster.clone() };
    let staging = staging_in(directory)?;
    let written = write_sole_voter(staging.path(), &identity, state).await;
    written.map_err(|error| unwritable(directory, error))?;
    install(staging.path(), directory).map_err(|error| unwritable(directory, error))
}

fn open_backup(path: &Path) -> Result<File, Fault> {
    File::open(path).map_err(|error| match error.kind() {
        // Suggest a redirect rather than another user, because restoring as the file's owner would
        // create data that the coordinator cannot open.
        io::ErrorKind::PermissionDenied => fault(path, error).remedy(Remedy::run(
            "keep running the command as the coordinator's user, and redirect the file to it \
             from the shell of a user who can read the file",
            format!("tidewire cluster restore - < {}", shell_word(&path.to_string_lossy())),
        )),
        _ => unreadable(path, error),
    })
}

fn read_backup(path: &Path, file: impl Read, keys: &[SealKey]) -> Result<ClusterState, Fault> {
    let mut bytes = Vec::new();
    file.take(MESSAGE_BYTES_MAX as u64)
        .read_to_end(&mut bytes)
        .map_err(|error| unreadable(path, error))?;
    backup::decode(&bytes, keys).map_err(|error| fault(path, &error).remedy(error.remedy()))
}

async fn read_directory(source: &Path, staging: &Path) -> Result<ClusterState, Fault> {
    let mut locked = Vec::new();
    for name in DATA_FILES {
        let path = source.join(name);
        let mut file = File::open(&path).map_err(|error| unreadable(&path, error))?;
        if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
            return Err(fault(source, "is in use by a running coordinator").remedy("stop it first"));
        }
        // Unlike `fs::copy`, this gives a read-only file a writable copy.
        File::create(staging.join(name))
            .and_then(|mut copy| io::copy(&mut file, &mut copy))
            .map_err(|error| unwritable(staging, format!("cannot copy {name}: {error}")))?;
        locked.push(file);
    }
    drop(locked);
    read_state(staging).await.map_err(|error| {
        fault(source, error).remedy("use another coordinator's data directory, or a backup file")
    })
}

fn add_admin_token(state: &mut ClusterState) -> Result<Secret, Fault> {
    let token = generate_token();
    let kind = CommandKind::Token { command: TokenCommand::Import { hash: hash_token(&token) } };
    apply(state, &RaftCommand::internal(clock::wall_now(), kind))
        .map_err(|rejection| Fault::new(FaultKind::Internal, "admin token", rejection))?;
    Ok(Secret::new(token))
}

/// Creates a temporary directory inside the data directory, which may be the only writable mount.
fn staging_in(directory: &Path) -> Result<TempDir, Fault> {
    fs::create_dir_all(directory)
        .and_then(|()| TempDir::with_prefix_in(".restore-", directory))
        .map_err(|error| unwritable(directory, error))
}

/// Moves the files into place. A coordinator refuses to start if a crash leaves only one of them.
fn install(staging: &Path, directory: &Path) -> io::Result<()> {
    for name in DATA_FILES {
        fs::rename(staging.join(name), directory.join(name))?;
    }
    File::open(directory)?.sync_all()
}

fn fault(path: &Path, message: impl Display) -> Fault {
    Fault::new(FaultKind::Configuration, path.display().to_string(), message)
}

fn unreadable(path: &Path, error: io::Error) -> Fault {
    fault(path, error).remedy("name a backup file or a data directory that this user can read")
}

fn unwritable(directory: &Path, error: impl Display) -> Fault {
    fault(directory, error).remedy("check that the data directory is writable and has free space")
}
