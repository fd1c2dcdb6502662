//! Settings and admin clients for the two clusters of a copy task.

use std::sync::Arc;

use tidewire_kafka::Settings;
use tidewire_kafka::topics::Topics;
use tidewire_shared::spec::KafkaTask;
use tidewire_shared::{Fault, RetryClass};

/// Admin clients for the source and target clusters.
#[derive(Clone)]
pub(super) struct Clients {
    pub(super) source: Arc<Topics>,
    pub(super) target: Arc<Topics>,
}

impl Clients {
    pub(super) fn new(source: &Settings, target: &Settings) -> Result<Self, Fault> {
        Ok(Self { source: Arc::new(Topics::new(source)?), target: Arc::new(Topics::new(target)?) })
    }
}

/// Client settings and an admin client for one cluster.
#[derive(Clone)]
pub(crate) struct ClusterClient {
    pub(crate) settings: Settings,
    pub(crate) topics: Arc<Topics>,
}

impl ClusterClient {
    pub(crate) fn new(settings: Settings) -> Result<Self, Fault> {
        Ok(Self { topics: Arc::new(Topics::new(&settings)?), settings })
    }
}

/// Returns the client settings for the task's source cluster.
pub(crate) fn source_settings(task: &KafkaTask) -> Result<Settings, Fault> {
    let from = &task.source;
    Settings::source(&from.brokers, &from.security, &from.properties, task.limits.record_bytes)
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
