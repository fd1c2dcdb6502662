//! Lists a task's source topics once for all of its empty shards on this node.
//!
//! The listing borrows the client of a shard that copies. It has a client of its own only while
//! this node runs no such shard of the task.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use tidewire_copy::SourceTopic;
use tidewire_kafka::KafkaSettings;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_shared::{Fault, TaskId};

use super::clients::DetachedClient;
use crate::runtime::blocking::blocking;
use crate::timing::TIMING;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

type Listed = Result<Arc<[SourceTopic]>, Fault>;

/// The listings of the tasks that have a shard on this node.
#[derive(Clone, Default)]
pub(crate) struct TopicListings(Arc<Mutex<BTreeMap<TaskId, Weak<Mutex<State>>>>>);

impl TopicListings {
    pub(crate) fn of_task(&self, task: &TaskId) -> TopicListing {
        let mut listings = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        listings.retain(|_, listing| listing.strong_count() > 0);

        let state = listings.get(task).and_then(Weak::upgrade).unwrap_or_default();
        listings.insert(task.clone(), Arc::downgrade(&state));
        TopicListing(state)
    }
}

/// A shared handle to the listing of one task.
#[derive(Clone, Default)]
pub(crate) struct TopicListing(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    borrowed: Weak<KafkaAdmin>,
    own: DetachedClient,
    latest: Option<Listed>,
    /// The number of requests that have ended.
    version: u64,
    requested_at: Option<Instant>,
    is_requesting: bool,
}

impl TopicListing {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets the listing use a pipeline's client for as long as the pipeline has it.
    pub(super) fn lend(&self, client: &Arc<KafkaAdmin>) {
        self.lock().borrowed = Arc::downgrade(client);
        self.close_own_client();
    }

    /// Makes the next request use a new client, because the task's settings may have changed.
    pub(super) fn close_own_client(&self) {
        self.lock().own = DetachedClient::default();
    }

    pub(super) fn version(&self) -> u64 {
        self.lock().version
    }

    /// Returns the latest listing if it is newer than `version`, and updates `version`. Starts the
    /// next request if one is due.
    pub(super) fn newer_than(&self, version: &mut u64, source: &KafkaSettings) -> Option<Listed> {
        let mut state = self.lock();
        let age = state.requested_at.get_or_insert_with(Instant::now).elapsed();
        if age >= TIMING.topic_discovery && !state.is_requesting {
            state.requested_at = Some(Instant::now());
            state.is_requesting = true;
            actix_rt::spawn(self.clone().refresh(source.clone()));
        }

        let is_newer = std::mem::replace(version, state.version) != state.version;
        if is_newer { state.latest.clone() } else { None }
    }

    async fn refresh(self, source: KafkaSettings) {
        let listing = self.clone();
        let listed = blocking(move || {
            Ok(listing.client(&source)?.list_basic(REQUEST_TIMEOUT)?.described().into())
        })
        .await;
        if listed.is_err() {
            self.close_own_client();
        }

        let mut state = self.lock();
        state.latest = Some(listed);
        state.version += 1;
        state.is_requesting = false;
    }

    fn client(&self, source: &KafkaSettings) -> Result<Arc<KafkaAdmin>, Fault> {
        let state = self.lock();
        if let Some(client) = state.borrowed.upgrade().or_else(|| state.own.0.clone()) {
            return Ok(client);
        }
        drop(state);

        let client = Arc::new(KafkaAdmin::new(source)?);
        self.lock().own = DetachedClient(Some(Arc::clone(&client)));
        Ok(client)
    }
}
