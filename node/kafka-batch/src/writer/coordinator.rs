//! The requests to the transaction coordinator, under both versions of the transaction protocol.

use std::sync::Arc;

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, ApiVersionsRequest, EndTxnRequest, FindCoordinatorRequest,
    InitProducerIdRequest,
};
use tidewire_delivery::record_batch::ProducerEpoch;
use tidewire_delivery::transaction::EndKind;
use tidewire_kafka::config::TRANSACTION_TIMEOUT;
use tidewire_kafka::producer::rejected_record;
use tidewire_kafka::{ClusterSide, Code, KafkaError};
use tidewire_shared::Fault;

use super::state::SharedProducerState;
use crate::cluster::AnyBrokerClient;
use crate::connection::{BrokerAddress, BrokerConnection, is_retriable, is_transient};

/// The key type of FindCoordinator for a transactional ID.
const TRANSACTION_KEY: i8 = 1;

/// The producer's identity in one transaction.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ProducerSession {
    pub(super) producer: ProducerEpoch,
    /// Whether the cluster uses transactions v2. Leaders then add their partitions to the
    /// transaction themselves, and each commit or abort starts a new producer epoch.
    pub(super) is_v2: bool,
}

/// Why an attempt has failed.
pub(super) enum AttemptError {
    Retry(Fault),
    Fail(Fault),
}

impl From<Fault> for AttemptError {
    fn from(fault: Fault) -> Self {
        if is_transient(&fault) { Self::Retry(fault) } else { Self::Fail(fault) }
    }
}

#[derive(Debug)]
pub(super) struct TransactionCoordinator {
    shared: Arc<SharedProducerState>,
    pub(super) cluster: AnyBrokerClient,
    /// The connection to the transaction coordinator. It is dropped after an error that may mean
    /// that the coordinator has moved.
    connection: Option<BrokerConnection>,
}

impl TransactionCoordinator {
    pub(super) fn new(shared: &Arc<SharedProducerState>) -> Result<Self, Fault> {
        Ok(Self {
            cluster: AnyBrokerClient::new(&shared.connector)?,
            shared: Arc::clone(shared),
            connection: None,
        })
    }

    /// Fences earlier producers and ends their transaction. Retries until it is cancelled.
    pub(super) async fn init_producer(&mut self) -> Result<ProducerSession, Fault> {
        loop {
            match self.try_init().await {
                Ok(session) => return Ok(session),
                Err(error) => self.back_off_or_fail(error).await?,
            }
        }
    }

    /// Commits or aborts, and returns the session of the next transaction. Repeats only a request
    /// that the coordinator has refused, because under transactions v1 a late request would end the
    /// next transaction.
    pub(super) async fn end_transaction(
        &mut self,
        session: ProducerSession,
        kind: EndKind,
    ) -> Result<ProducerSession, Fault> {
        loop {
            match self.try_end(session, kind).await {
                Ok(next) => return Ok(next),
                Err(error) => self.back_off_or_fail(error).await?,
            }
        }
    }

    /// Adds partitions to the transaction, as transactions v1 requires before their first batch.
    pub(super) async fn add_partitions(
        &mut self,
        producer: ProducerEpoch,
        topics: Vec<AddPartitionsToTxnTopic>,
    ) -> Result<(), AttemptError> {
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.shared.transactional_id.clone())
            .with_v3_and_below_producer_id(producer.id.into())
            .with_v3_and_below_producer_epoch(producer.epoch)
            .with_v3_and_below_topics(topics);
        let mut connection = self.connect().await?;
        let response = connection.call(&request, &[1]).await?;

        let results = response.results_by_topic_v3_and_below.iter().flat_map(|topic| {
            topic.results_by_partition.iter().map(move |result| {
                (result.partition_error_code, &topic.name, result.partition_index)
            })
        });
        // If the coordinator refuses one partition, it answers `OperationNotAttempted` for the
        // other partitions. Report the error of the refused partition.
        let cause = results
            .filter(|(code, ..)| *code != 0)
            .min_by_key(|(code, ..)| *code == Code::OperationNotAttempted as i16);
        let Some((error_code, topic, partition)) = cause else {
            return self.conclude(connection, 0);
        };

        let error = KafkaError::from_code(error_code);
        if error.code == Code::TopicAuthorizationFailed || error.is_unknown_topic() {
            self.connection = Some(connection);
            return Err(rejected_record(topic, partition.cast_unsigned(), 0, &error).into());
        }
        self.conclude(connection, error_code)
    }

    async fn try_init(&mut self) -> Result<ProducerSession, AttemptError> {
        let mut connection = self.connect().await?;
        let request = ApiVersionsRequest::default()
            .with_client_software_name("tidewire".into())
            .with_client_software_version(env!("CARGO_PKG_VERSION").into());
        let features = connection.call(&request, &[3]).await?.finalized_features;
        let is_v2 = features.iter().any(|feature| {
            feature.name.as_str() == "transaction.version" && feature.max_version_level >= 2
        });
        let timeout_ms = i32::try_from(TRANSACTION_TIMEOUT.as_millis()).unwrap_or(i32::MAX);
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(self.shared.transactional_id.clone()))
            .with_transaction_timeout_ms(timeout_ms);
        let response = connection.call(&request, &[3]).await?;
        self.conclude(connection, response.error_code)?;
        Ok(ProducerSession {
            producer: ProducerEpoch { id: response.producer_id.0, epoch: response.producer_epoch },
            is_v2,
        })
    }

    async fn try_end(
        &mut self,
        session: ProducerSession,
        kind: EndKind,
    ) -> Result<ProducerSession, AttemptError> {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.shared.transactional_id.clone())
            .with_producer_id(session.producer.id.into())
            .with_producer_epoch(session.producer.epoch)
            .with_committed(kind == EndKind::Commit);
        let mut connection = self.connect().await?;
        // EndTxn version 5 belongs to transactions v2. Its response has the next producer epoch.
        let version = connection.version::<EndTxnRequest>(&[if session.is_v2 { 5 } else { 1 }])?;
        // Without a response, the request is not repeated even if the error is transient. See
        // `end_transaction`.
        let response = connection
            .exchange(&request, version, TRANSACTION_TIMEOUT)
            .await
            .map_err(AttemptError::Fail)?;
        self.conclude(connection, response.error_code)?;
        let next = ProducerEpoch { id: response.producer_id.0, epoch: response.producer_epoch };
        Ok(if session.is_v2 { ProducerSession { producer: next, ..session } } else { session })
    }

    /// Takes the connection to the transaction coordinator, or finds the coordinator and opens one.
    /// [`Self::conclude`] puts the connection back.
    async fn connect(&mut self) -> Result<BrokerConnection, AttemptError> {
        if let Some(connection) = self.connection.take().take_if(BrokerConnection::is_usable) {
            return Ok(connection);
        }
        let request = FindCoordinatorRequest::default()
            .with_key(self.shared.transactional_id.0.clone())
            .with_key_type(TRANSACTION_KEY);
        let response = self.cluster.call(&request, &[2]).await?;
        self.check(response.error_code)?;
        Ok(self
            .shared
            .connector
            .reuse(None, &BrokerAddress::new(&response.host, response.port))
            .await?)
    }

    /// Checks a response, and keeps the connection if its broker is still the coordinator.
    fn conclude(
        &mut self,
        connection: BrokerConnection,
        error_code: i16,
    ) -> Result<(), AttemptError> {
        let has_moved = [Code::NotCoordinator as i16, Code::CoordinatorNotAvailable as i16]
            .contains(&error_code);
        self.connection = (!has_moved).then_some(connection);
        self.check(error_code)
    }

    fn check(&self, error_code: i16) -> Result<(), AttemptError> {
        let classify =
            if is_retriable(error_code) { AttemptError::Retry } else { AttemptError::Fail };
        KafkaError::check(error_code)
            .map_err(|error| classify(error.fault_at(ClusterSide::Target, self.shared.object())))
    }

    /// Sleeps before the next attempt, or returns the error if it must not be retried.
    async fn back_off_or_fail(&self, error: AttemptError) -> Result<(), Fault> {
        match error {
            AttemptError::Retry(fault) => self.shared.lock().retry_after(fault),
            AttemptError::Fail(fault) => return Err(fault),
        }
        let pause = self.shared.lock().take_pause();
        tokio::time::sleep(pause.unwrap_or_default()).await;
        Ok(())
    }
}
