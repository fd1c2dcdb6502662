//! Audits what the cluster does with secrets, sources and targets on a caller's behalf.
//!
//! Handlers take no part in this. The entry is committed in the three places that every such call
//! passes: before a work order goes to a node, before a notification goes to a channel, and before
//! a document is proposed.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use sha2::{Digest, Sha256};
use tidewire_coordinator_core::{AuditEntry, ClusterState, CommandKind, RaftCommand};
use tidewire_proto::node::v1::work_order::Work;
use tidewire_shared::{Channel, Connection, MonotonicTime, SecretRef, TaskSpec, WallTime};

use super::{LeaderHandle, WorkError};
use crate::clock;
use crate::raft::ProposeError;

/// A repeated access gets a new entry after this time. `task tail` repeats its call several times
/// a second, and must not push other entries out.
const ENTRY_INTERVAL: Duration = Duration::from_hours(1);
/// A repeated access gets a new line in the coordinator's log after this time.
const LOG_INTERVAL: Duration = Duration::from_mins(1);
/// Maximum number of accesses to remember. A forgotten access only causes a repeated audit entry.
const RECENT_MAX: usize = 4_096;
/// Maximum length of a replicated action, in characters. An action lists hosts, which the caller
/// chooses.
const ACTION_CHARS_MAX: usize = 1_000;
const READ_SOURCE_END: &str = "read end of source";
const READ_GROUPS: &str = "read groups";
/// The accesses that a viewer can cause. One audit entry of each covers all of a caller's tasks, so
/// that a viewer cannot push other entries out of the audit log.
const VIEWER_VERBS: [&str; 2] = [READ_SOURCE_END, READ_GROUPS];

/// A use of a document's hosts and secrets.
#[derive(Debug)]
pub(crate) struct DocumentAccess {
    object: String,
    verb: &'static str,
    hosts: Vec<String>,
    /// The secrets that the document refers to. Inline values have no name to show.
    secrets: BTreeSet<String>,
}

impl DocumentAccess {
    /// Describes a command that stores a reference to a secret, which the cluster will then send to
    /// the document's hosts.
    pub(crate) fn of_command(command: &CommandKind) -> Option<Self> {
        let access = match command {
            CommandKind::CreateTask { spec, .. } | CommandKind::ModifyTask { spec, .. } => {
                Self::of_task("store", spec.as_ref().clone())
            }
            CommandKind::ApplyConnection { connection } => {
                Self::of_connection("store", connection.as_ref().clone())
            }
            CommandKind::ApplyChannel { channel } => {
                Self::of_channel("store", channel.as_ref().clone())
            }
            _ => return None,
        };
        (!access.secrets.is_empty()).then_some(access)
    }

    /// Returns the access that a work order makes, or `None` if the order needs no audit entry. The
    /// match has no wildcard arm, so that a new type of order does not compile until it is listed
    /// here.
    fn of_work(work: &Work) -> Option<Self> {
        let (verb, spec) = match work {
            Work::Test(order) | Work::Discover(order) => {
                let verb = match (work, &order.table) {
                    (Work::Test(_), _) => "test",
                    (_, None) => "discover",
                    (_, Some(_)) => "discover columns",
                };
                return Some(Self::of_connection(verb, order.connection.clone()?.try_into().ok()?));
            }
            Work::Precheck(order) => ("precheck", &order.spec),
            Work::CleanUp(order) => ("clean up", &order.spec),
            Work::WeighWal(order) => ("measure WAL", &order.spec),
            Work::RewindLog(order) => ("access positions", &order.spec),
            Work::ReadStoredTables(order) => ("access positions", &order.spec),
            Work::Recover(order) => ("access positions", &order.spec),
            Work::CountBacklog(order) => ("count backlog", &order.spec),
            Work::ReleaseSlot(order) => ("release slot", &order.spec),
            Work::RewindCopy(order) => ("access positions", &order.spec),
            Work::ReadSourceEnd(order) => (READ_SOURCE_END, &order.spec),
            Work::Tail(order) => ("tail", &order.spec),
            Work::DefineConsumer(order) => ("describe tables", &order.spec),
            Work::Compare(order) => ("compare", &order.spec),
            // Only a verification's first order is audited. Later orders poll or cancel it.
            Work::Verify(order) => {
                ("verify", &order.start.as_ref().filter(|start| !start.is_scheduled)?.spec)
            }
            Work::Cutover(order) if order.is_survey => (READ_GROUPS, &order.task.as_ref()?.spec),
            Work::Cutover(order) => ("inspect for cutover", &order.task.as_ref()?.spec),
            Work::Translate(order) => ("look up offsets", &order.task.as_ref()?.spec),
            Work::Failback(order) => ("translate offsets", &order.reverse.as_ref()?.spec),
            // A drill's orders need no entry, because the command that starts the drill is audited.
            Work::Drill(_) => return None,
            Work::ProbeRoute(order) => ("probe", &order.spec),
        };
        Some(Self::of_task(verb, spec.clone()?.try_into().ok()?))
    }

    fn of_task(verb: &'static str, mut spec: TaskSpec) -> Self {
        let hosts = spec.destinations();
        let mut secrets = references(spec.secrets_mut().into_iter().flatten());
        secrets.extend(spec.node_credentials());
        Self { object: format!("task {}", spec.name()), verb, hosts, secrets }
    }

    fn of_connection(verb: &'static str, mut connection: Connection) -> Self {
        let hosts = connection.destinations();
        let mut secrets = references(connection.secrets_mut());
        secrets.extend(connection.node_credential());
        Self { object: format!("connection {}", connection.name), verb, hosts, secrets }
    }

    /// Describes a use of an alert channel. The path of a webhook's URL is secret, and is left out.
    pub(crate) fn of_channel(verb: &'static str, mut channel: Channel) -> Self {
        let hosts = vec![channel.destination()];
        let secrets = references(channel.secrets_mut());
        Self { object: format!("channel {}", channel.name), verb, hosts, secrets }
    }

    /// Returns the text of the entry, such as `test with secret shop: db1:5432`.
    fn action(&self) -> String {
        // Drop the query of a URL, because it can hold an API key.
        let hosts: Vec<_> = self.hosts.iter().filter_map(|host| host.split('?').next()).collect();
        let hosts = hosts.join(", ");
        let secrets: Vec<_> = self.secrets.iter().map(String::as_str).collect();
        let verb = self.verb;
        match secrets.as_slice() {
            [] => format!("{verb}: {hosts}"),
            secrets => format!("{verb} with {}: {hosts}", secrets.join(", ")),
        }
    }
}

/// Returns a description of each secret that is given by reference instead of inline.
fn references<'d>(fields: impl IntoIterator<Item = Option<&'d mut SecretRef>>) -> BTreeSet<String> {
    let named = fields.into_iter().flatten().filter(|field| !matches!(field, SecretRef::Value(_)));
    named.map(|field| format!("{field:?}")).collect()
}

/// When each access was last recorded, keyed by a digest of its caller, object and action.
#[derive(Debug)]
pub(super) struct RecentAccesses {
    entries: Throttle,
    log_lines: Throttle,
}

impl Default for RecentAccesses {
    fn default() -> Self {
        Self { entries: Throttle::new(ENTRY_INTERVAL), log_lines: Throttle::new(LOG_INTERVAL) }
    }
}

#[derive(Debug)]
struct Throttle {
    interval: Duration,
    times: Mutex<HashMap<String, MonotonicTime>>,
}

impl Throttle {
    fn new(interval: Duration) -> Self {
        Self { interval, times: Mutex::default() }
    }

    fn is_due(&self, key: &str, now: MonotonicTime) -> bool {
        self.times().get(key).is_none_or(|last| now >= *last + self.interval)
    }

    fn record(&self, key: &str, now: MonotonicTime) {
        let mut times = self.times();
        if times.len() >= RECENT_MAX {
            times.clear();
        }
        times.insert(key.to_owned(), now);
    }

    fn times(&self) -> MutexGuard<'_, HashMap<String, MonotonicTime>> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The loop that writes new audit entries to the log of the process.
pub(crate) struct AuditLogger {
    pub(crate) leader: LeaderHandle,
}

impl AuditLogger {
    /// Copies every new audit entry to this coordinator's log, where it outlives the audit log's
    /// limit. Followers do so too, because a leader may fail between committing and logging.
    pub(crate) async fn run(self) {
        let started_at = clock::wall_now();
        let mut states = self.leader.handle.watch_state();
        let mut last = None;
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            // Skip entries from before this process started, which come from replaying the Raft
            // log.
            for entry in entries_after(&state, last.as_ref())
                .filter(|entry| WallTime::from_millis(entry.at_ms) >= started_at)
            {
                let AuditEntry { object, action, refused, .. } = entry;
                let by = if entry.by.is_empty() { "cluster" } else { &entry.by };
                tracing::info!(by, object, action, refused, "audit");
            }
            last = state.audit().last().cloned();
            drop(state);
            if states.changed().await.is_err() {
                return;
            }
        }
    }
}

impl LeaderHandle {
    /// Audits a work order, if it runs on a caller's behalf.
    pub(super) async fn audit_work(&self, work: &Work) -> Result<(), WorkError> {
        let access = (!self.caller.is_empty()).then(|| DocumentAccess::of_work(work)).flatten();
        let Some(access) = access else { return Ok(()) };
        // Either error means that no quorum follows this coordinator. Nothing has been sent.
        Box::pin(self.audit(access)).await.map_err(|_| WorkError::NotLeader)
    }

    /// Records an access by the caller, with the stored secrets that its call has decrypted. Does
    /// nothing without a caller.
    ///
    /// # Errors
    /// Fails if the entry is not known to be committed. The access must then not happen.
    pub(crate) async fn audit(&self, mut access: DocumentAccess) -> Result<(), ProposeError> {
        if self.caller.is_empty() {
            return Ok(());
        }
        access.secrets.extend(self.vault.decrypted().iter().map(|name| format!("secret {name}")));
        let by = self.caller();
        let object = access.object.as_str();
        let action = access.action();
        let key = BASE64_STANDARD.encode(Sha256::digest(format!("{by}\n{object}\n{action}")));
        let RecentAccesses { entries, log_lines } = self.recent_accesses.as_ref();
        let now = clock::monotonic_now();
        if log_lines.is_due(&key, now) {
            tracing::info!(by, object, action, "access");
            log_lines.record(&key, now);
        }
        let verb = access.verb;
        let entry_key = if VIEWER_VERBS.contains(&verb) { format!("{by}\n{verb}") } else { key };
        if entries.is_due(&entry_key, now) {
            self.record_action(object, &action).await?;
            entries.record(&entry_key, now);
        }
        Ok(())
    }

    /// Commits an audit entry for the caller.
    ///
    /// # Errors
    /// Fails if the entry is not known to be committed.
    pub(crate) async fn record_action(
        &self,
        object: &str,
        action: &str,
    ) -> Result<(), ProposeError> {
        let action = match action.char_indices().nth(ACTION_CHARS_MAX) {
            Some((end, _)) => {
                format!("{}… (the rest is in the leader's log)", action.split_at(end).0)
            }
            None => action.to_owned(),
        };
        let kind = CommandKind::RecordAction { object: object.to_owned(), action, refused: None };
        let command = RaftCommand::internal(clock::wall_now(), kind).requested_by(self.caller());
        self.handle.propose(command).await.map(drop)
    }
}

/// Returns the entries that follow `last`, or all of them if it has been evicted.
fn entries_after<'s>(
    state: &'s ClusterState,
    last: Option<&AuditEntry>,
) -> impl Iterator<Item = &'s AuditEntry> + use<'s> {
    let mut logged_entries = 0;
    for (index, entry) in state.audit().enumerate() {
        if Some(entry) == last {
            logged_entries = index + 1;
        }
    }
    state.audit().skip(logged_entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: i64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    #[test]
    fn repeat_is_due_after_its_interval_and_memory_is_bounded() {
        let throttle = Throttle::new(Duration::from_millis(100));
        throttle.record("tail", at(5));
        assert!(!throttle.is_due("tail", at(104)) && throttle.is_due("tail", at(105)));
        assert!(throttle.is_due("verify", at(6)));
        (0..5_000).for_each(|number| throttle.record(&number.to_string(), at(6)));
        assert!(throttle.times().len() <= RECENT_MAX);
    }
}
