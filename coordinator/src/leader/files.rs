//! Keeps what the files of `tidewire run` declare from one term to the next.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidewire_coordinator_core::leader::files::DeclaredFiles;
use tidewire_shared::MonotonicTime;

use super::{LeaderHandle, LeaderTerm};
use crate::clock;

/// Time after which a declaration expires. `tidewire run` repeats its declaration every few
/// seconds.
const EXPIRY: Duration = Duration::from_mins(2);

/// The latest declaration, with its arrival time on the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct LatestFiles(Mutex<Option<(DeclaredFiles, MonotonicTime)>>);

impl LatestFiles {
    fn lock(&self) -> MutexGuard<'_, Option<(DeclaredFiles, MonotonicTime)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LeaderHandle {
    /// Replaces what the files of `tidewire run` declare. After this call, no reconcile round
    /// assigns a task that the new declaration keeps from running.
    pub(crate) fn declare(&self, mut files: DeclaredFiles) {
        // Compare before taking the lock, so that large documents do not hold up heartbeats.
        files.compare(&self.handle.state());
        let mut term = self.lock();
        *self.files.lock() = Some((files.clone(), clock::monotonic_now()));
        if let Some(term) = term.as_mut() {
            term.observed.declare(files);
        }
        self.wake();
    }

    pub(super) fn inherit_files(&self, term: &mut LeaderTerm) {
        if let Some((files, _)) = self.files.lock().as_ref() {
            term.observed.declare(files.clone());
        }
    }

    /// Expires the declaration of a `tidewire run` process that has stopped repeating it. A sole
    /// coordinator runs inside that process, so its declaration never expires.
    pub(super) fn expire_files(&self, term: &mut LeaderTerm, now: MonotonicTime) {
        if let Some((files, arrived_at)) = self.files.lock().as_mut()
            && now > *arrived_at + EXPIRY
            && self.handle.status().members.len() > 1
        {
            files.expire();
            *arrived_at = now;
            term.observed.declare(files.clone());
        }
    }
}
