//! Size limits for tasks, connections, channels and secrets.
//!
//! A list response carries all documents of one kind and a snapshot carries all kinds, so the total
//! is limited as well as each document. The leader checks before it proposes; log replay never
//! does. A change that does not grow its object is always accepted, because release 0.1.0 stored
//! documents without limits.

use prost::Message;
use serde::Serialize;
use tidewire_coordinator_core::{ClusterState, CommandKind, RequestId, Task};
use tidewire_proto::{alert, connection, task};
use tidewire_shared::ByteSize;
use tokio::sync::MutexGuard;

use super::LeaderHandle;

/// Largest document in protobuf encoding. Leaves 1 MiB for status within gRPC's default limit of 4
/// MiB.
const DOCUMENT_BYTES_MAX: u64 = 3 << 20;
/// Largest total in the stored JSON encoding, which is larger than protobuf.
const TOTAL_BYTES_MAX: u64 = 32 << 20;
/// Minimum size with which an object is counted. This bounds the number of objects, and so the size
/// of their status.
const OBJECT_BYTES_MIN: u64 = 4 << 10;

/// The limit that a request exceeds.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SizeError {
    #[error("the document is {0} bytes in protobuf encoding; the limit is {max}", max = ByteSize(DOCUMENT_BYTES_MAX))]
    Document(u64),
    #[error("all stored documents and secrets would total {0} bytes; the limit is {max}", max = ByteSize(TOTAL_BYTES_MAX))]
    Total(u64),
}

impl SizeError {
    pub(crate) fn remedy(&self) -> &'static str {
        match self {
            Self::Document(_) => {
                "shorten it, for example by selecting tables or topics with patterns"
            }
            Self::Total(_) => "delete or shorten other tasks, connections, channels or secrets",
        }
    }
}

/// An upper bound of the total size, so that most requests need not measure every document.
#[derive(Debug, Default)]
pub(crate) struct UsedSpace {
    /// The Raft term in which the total was last measured. In a later term the total is measured
    /// again, because other leaders may have stored more documents.
    term: Option<u64>,
    bytes_max: u64,
}

impl UsedSpace {
    /// Checks a change and adds it to the bound. Calls `measure` only if the bound cannot decide.
    fn reserve(
        &mut self,
        change: &SizeChange,
        term: Option<u64>,
        measure: impl FnOnce() -> u64,
    ) -> Result<(), SizeError> {
        if term.is_none() || term != self.term || change.check(self.bytes_max).is_err() {
            *self = Self { term, bytes_max: measure() };
        }
        change.check(self.bytes_max)?;
        // Add the whole new size and not only the difference, because redacted secrets are restored
        // when the command is applied.
        self.bytes_max += change.stored_after;
        Ok(())
    }
}

impl LeaderHandle {
    /// Checks a command against the size limits. Hold the guard until the command is applied, so
    /// that concurrent requests cannot claim the same space.
    pub(crate) async fn reserve_space(
        &self,
        request_id: &RequestId,
        command: &CommandKind,
    ) -> Result<Option<MutexGuard<'_, UsedSpace>>, SizeError> {
        if SizeChange::of(&self.handle.state(), command).is_none() {
            return Ok(None);
        }
        let mut used = self.used_space.lock().await;
        let term = self.handle.leader_term();
        let state = self.handle.state();
        // A repeated request gets its recorded outcome and stores nothing.
        if state.outcome_of(request_id).is_none()
            && let Some(change) = SizeChange::of(&state, command)
        {
            used.reserve(&change, term, || total_bytes(&state))?;
        }
        Ok(Some(used))
    }
}

/// How a command changes the size of one object.
struct SizeChange {
    wire_bytes: u64,
    stored_before: u64,
    stored_after: u64,
}

impl SizeChange {
    /// Returns the size change that a command causes, or `None` if the command stores no document.
    fn of(state: &ClusterState, command: &CommandKind) -> Option<Self> {
        let (wire_bytes, before, stored_after) = match command {
            CommandKind::CreateTask { spec, .. } | CommandKind::ModifyTask { spec, .. } => (
                task::v1::TaskSpec::from(spec.as_ref().clone()).encoded_len(),
                state.task_named(spec.name()).map(task_bytes),
                stored_bytes(spec.as_ref()),
            ),
            CommandKind::ApplyConnection { connection } => (
                connection::v1::Connection::from(connection.as_ref().clone()).encoded_len(),
                state
                    .connection(&connection.name)
                    .map(|stored| stored_bytes(stored.document().as_ref())),
                stored_bytes(connection.as_ref()),
            ),
            CommandKind::ApplyChannel { channel } => (
                alert::v1::Channel::from(channel.as_ref().clone()).encoded_len(),
                state
                    .alerts()
                    .channel(&channel.name)
                    .map(|stored| stored_bytes(stored.document().as_ref())),
                stored_bytes(channel.as_ref()),
            ),
            CommandKind::SetSecret { name, sealed } => (
                sealed.text.len(),
                state.secret(name).map(|stored| stored_bytes(stored.document().as_ref())),
                stored_bytes(sealed.as_ref()),
            ),
            _ => return None,
        };
        Some(Self {
            wire_bytes: wire_bytes as u64,
            stored_before: before.unwrap_or(0),
            stored_after,
        })
    }

    fn check(&self, total_before: u64) -> Result<(), SizeError> {
        let growth = self.stored_after.saturating_sub(self.stored_before);
        if growth == 0 {
            Ok(())
        } else if self.wire_bytes > DOCUMENT_BYTES_MAX {
            Err(SizeError::Document(self.wire_bytes))
        } else if total_before + growth > TOTAL_BYTES_MAX {
            Err(SizeError::Total(total_before + growth))
        } else {
            Ok(())
        }
    }
}

fn total_bytes(state: &ClusterState) -> u64 {
    let tasks = state.tasks().map(task_bytes);
    tasks
        .chain(
            state.leftovers().map(|(_, leftovers)| stored_bytes(leftovers.document.spec.as_ref())),
        )
        .chain(state.connections().map(|connection| stored_bytes(connection.document().as_ref())))
        .chain(state.alerts().channels().map(|channel| stored_bytes(channel.document().as_ref())))
        .chain(state.secrets().map(|(_, secret)| stored_bytes(secret.document().as_ref())))
        .sum()
}

/// Returns the stored size of the task's spec or draft, whichever is larger, because a draft can
/// replace the spec without another check.
fn task_bytes(task: &Task) -> u64 {
    let draft = task.draft().map_or(0, |draft| stored_bytes(draft.document.spec.as_ref()));
    draft.max(stored_bytes(task.spec().as_ref()))
}

fn stored_bytes(document: &impl Serialize) -> u64 {
    // A document that does not serialize cannot be stored either; proposing it reports that.
    let bytes = serde_json::to_vec(document).map_or(0, |json| json.len() as u64);
    bytes.max(OBJECT_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_is_measured_only_in_a_new_term_or_near_the_limit() {
        let mut used = UsedSpace::default();
        let change = SizeChange { wire_bytes: 1, stored_before: 0, stored_after: 1 << 20 };
        let mut reserve = |term, total_mib: Option<u64>| {
            used.reserve(&change, Some(term), || total_mib.expect("no measurement") << 20)
        };
        assert_eq!(reserve(1, Some(0)), Ok(()));
        assert!((1..32).all(|_| reserve(1, None).is_ok()));
        assert_eq!(reserve(1, Some(32)), Err(SizeError::Total(33 << 20)));
        assert_eq!(reserve(1, Some(5)), Ok(()), "deleted documents free their space");
        assert_eq!(reserve(2, Some(32)), Err(SizeError::Total(33 << 20)));
    }

    #[test]
    fn documents_stored_before_the_limits_may_change_but_not_grow() {
        let size = DOCUMENT_BYTES_MAX + 10;
        let check = |after| {
            SizeChange { wire_bytes: after, stored_before: size, stored_after: after }
                .check(2 * TOTAL_BYTES_MAX)
        };
        assert_eq!(check(size), Ok(()));
        assert_eq!(check(size - 1), Ok(()));
        assert_eq!(check(size + 1), Err(SizeError::Document(size + 1)));
    }
}
