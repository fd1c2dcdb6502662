//! Settings and admin clients for the two clusters of a copy task.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidewire_kafka::KafkaSettings;
use tidewire_kafka::topics::{IdentifiedTopic, KafkaAdmin, TopicResults};
use tidewire_kafka_batch::ShareGroups;
use tidewire_shared::documents::spec::KafkaTask;
use tidewire_shared::{Fault, RetryClass, TopicId};

use crate::target::startup::REQUEST_TIMEOUT;

/// Admin clients for the source and target clusters.
#[derive(Clone)]
pub(super) struct CopyClients {
    pub(super) source: Arc<KafkaAdmin>,
    pub(super) target: Arc<KafkaAdmin>,
}

impl CopyClients {
    pub(super) fn new(source: &KafkaSettings, target: &KafkaSettings) -> Result<Self, Fault> {
        Ok(Self {
            source: Arc::new(KafkaAdmin::new(source)?),
            target: Arc::new(KafkaAdmin::new(target)?),
        })
    }
}

/// A client that is dropped on a separate thread. librdkafka joins threads that may be blocked in
/// DNS resolution, which would stall the supervision of all shards.
#[derive(Default)]
pub(super) struct DetachedClient(pub(super) Option<Arc<KafkaAdmin>>);

impl Drop for DetachedClient {
    fn drop(&mut self) {
        if let Some(topics) = self.0.take() {
            std::thread::spawn(move || drop(topics));
        }
    }
}

/// Client settings and admin clients for one cluster.
#[derive(Clone)]
pub(crate) struct ClusterClient {
    pub(crate) settings: KafkaSettings,
    pub(crate) topics: Arc<KafkaAdmin>,
    pub(crate) shares: Arc<ShareGroups>,
}

impl ClusterClient {
    pub(crate) fn new(settings: KafkaSettings) -> Result<Self, Fault> {
        Ok(Self::with(&settings, &Arc::new(KafkaAdmin::new(&settings)?)))
    }

    pub(crate) fn with(settings: &KafkaSettings, topics: &Arc<KafkaAdmin>) -> Self {
        let shares = Arc::new(ShareGroups::new(settings));
        Self { settings: settings.clone(), topics: Arc::clone(topics), shares }
    }
}

/// The current identities of some topics, by name. A topic that does not exist has `None`, and a
/// topic that cannot be described has the error.
pub(super) struct CurrentTopics(BTreeMap<String, Result<Option<IdentifiedTopic>, Fault>>);

impl CurrentTopics {
    pub(super) fn read<'n>(
        cluster: &KafkaAdmin,
        names: impl Iterator<Item = &'n str>,
    ) -> Result<Self, Fault> {
        let distinct: BTreeSet<_> = names.collect();
        let names: Vec<_> = distinct.into_iter().collect();
        if names.is_empty() {
            return Ok(Self(BTreeMap::new()));
        }
        Ok(Self(identify_confirmed(cluster, &names, REQUEST_TIMEOUT)?.into_iter().collect()))
    }

    /// Whether a topic is known to be deleted, or to have another ID. `TopicId::UNKNOWN` stands for
    /// any ID.
    pub(super) fn lacks(&self, name: &str, id: TopicId) -> bool {
        let Some(Ok(now)) = self.0.get(name) else { return false };
        now.as_ref().is_none_or(|now| now.id.differs_from(id))
    }

    /// Returns why a topic cannot be described, if so.
    pub(super) fn fault(&self, name: &str) -> Option<Fault> {
        self.0.get(name)?.as_ref().err().cloned()
    }
}

/// Identifies topics, and asks again if one is missing, because a broker's metadata may be stale.
pub(super) fn identify_confirmed(
    cluster: &KafkaAdmin,
    names: &[&str],
    timeout: Duration,
) -> Result<TopicResults<IdentifiedTopic>, Fault> {
    cluster.retry_if_stale(
        || cluster.identify(names, timeout),
        |responses| responses.iter().any(|(_, response)| matches!(response, Ok(None))),
    )
}

/// Returns the client settings for the task's source cluster.
pub(crate) fn source_settings(task: &KafkaTask) -> Result<KafkaSettings, Fault> {
    let from = &task.source;
    KafkaSettings::source(&from.brokers, &from.security, &from.properties, task.limits.record_bytes)
}

/// Converts a permanent error, such as a missing ACL, to `None`.
pub(super) fn unless_refused<T>(result: Result<T, Fault>) -> Result<Option<T>, Fault> {
    match result {
        Err(fault) if fault.retry_class() == RetryClass::Permanent => {
            tracing::debug!(%fault, "the brokers refuse an optional request");
            Ok(None)
        }
        result => result.map(Some),
    }
}
