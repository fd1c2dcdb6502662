//! Discovers the partition leaders for one consumer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_shared::Fault;

use super::{SourcePartition, error_object, slots};
use crate::fault::{KafkaError, is_unknown, metadata_not_propagated};
use crate::ffi::{MetadataScope, NativeClient};
use crate::side::ClusterSide;

/// Time allowed for a newly listed topic's metadata to reach the queried broker.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between metadata requests while a topic has no leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Looks up partition leaders.
#[derive(Debug)]
pub(super) struct LeaderLookup {
    pub(super) client: Arc<NativeClient>,
    pub(super) side: ClusterSide,
    /// The object name used in cluster-wide errors.
    pub(super) cluster: String,
}

impl LeaderLookup {
    /// Fetches the partition leaders so that positions can be validated before consuming. Fails if
    /// a partition is missing.
    pub(super) fn discover(
        &self,
        partitions: &[SourcePartition],
        deadline: Instant,
    ) -> Result<(), Fault> {
        let retry_deadline = deadline.min(Instant::now() + PROPAGATION_TIMEOUT);
        loop {
            let reported = self.client.topic_metadata(MetadataScope::Known, remaining(deadline));
            self.client.poll(Duration::ZERO);
            let reported = reported.map_err(|error| self.request_error(&error))?;
            let Some((partition, code)) = slots::missing(partitions, &reported) else {
                return Ok(());
            };
            if !may_appear(code) || Instant::now() >= retry_deadline {
                let error = KafkaError { code, text: code.to_string() };
                return Err(if is_unknown(code) {
                    metadata_not_propagated(self.side, error_object(partition))
                } else {
                    error.partition_fault(self.side, &partition.topic, partition.partition)
                });
            }
            std::thread::sleep(RETRY_INTERVAL.min(remaining(retry_deadline)));
        }
    }

    /// Converts a request error, replacing a timeout with the connection error if there is one.
    pub(super) fn request_error(&self, error: &KafkaError) -> Fault {
        self.client.poll(Duration::ZERO);
        let no_response = matches!(
            error.code,
            Code::OperationTimedOut | Code::RequestTimedOut | Code::BrokerTransportFailure
        );
        let reported = match self.client.last_error() {
            Some(cause) if no_response => cause,
            _ if no_response => {
                KafkaError { code: Code::BrokerTransportFailure, text: error.text.clone() }
            }
            _ => return error.fault_at(self.side, self.cluster.clone()),
        };
        reported.fault_at(self.side, self.cluster.clone())
    }
}

/// Returns whether the error may clear once metadata has propagated.
fn may_appear(code: Code) -> bool {
    is_unknown(code) || code == Code::LeaderNotAvailable
}

/// Returns the time remaining until `deadline`.
pub(super) fn remaining(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}
