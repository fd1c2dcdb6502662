//! Sends Produce requests to one broker, without waiting for the responses to earlier ones.
//!
//! A link serves one broker. Its window is the most requests that it may have in flight.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{ApiKey, ProduceRequest, ProduceResponse};
use tidewire_delivery::send_queue::ProducerPartition;
use tidewire_shared::{Fault, FaultKind};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use super::state::{ProducerState, QueuedBatch, SharedProducerState};
use crate::connection::{
    ApiRequest as _, BrokerAddress, BrokerConnection, RESPONSE_TIMEOUT, RequestSender,
    ResponseReceiver, is_transient, pause_until,
};

/// The number of requests in flight that Kafka's own clients never exceed.
const STANDARD_WINDOW: usize = 5;
/// The number of requests in flight to an Apache Kafka broker. The memory budget is usually the
/// lower limit.
const DEEP_WINDOW: usize = 256;
/// The APIs that identify Apache Kafka's broker, on which the deep window relies. Brokers do not
/// report their name or release. Every Apache Kafka release offers these APIs for its own
/// transaction coordinator and log directories, and other implementations have no use for them.
const APACHE_KAFKA_APIS: [ApiKey; 2] = [ApiKey::WriteTxnMarkers, ApiKey::AlterReplicaLogDirs];
/// How long a leader may wait for its followers. It is shorter than a commit's timeout, so that the
/// leader's error arrives before the commit gives up.
const REPLICATION_TIMEOUT_MS: i32 = 20_000;
/// The first Produce version that names topics by ID, so that a broker refuses a write to a
/// recreated topic.
const TOPIC_ID_VERSION: i16 = 13;
/// The value of `acks` that waits for all in-sync replicas.
const ALL_REPLICAS: i16 = -1;

type Batches = Vec<(ProducerPartition, QueuedBatch)>;

/// Runs until the producer is dropped. Connects whenever the broker has batches and no connection.
pub(super) async fn run(shared: Arc<SharedProducerState>, broker: i32) {
    loop {
        let address = shared
            .next_work(|state| {
                let address = state.metadata.brokers.get(&broker)?;
                state.queue.has_request(broker).then(|| address.clone())
            })
            .await;
        match shared.connector.open(&address).await {
            Ok(connection) => {
                if let Err(fault) = Link::serve(&shared, broker, address, connection).await {
                    shared.fail(fault);
                }
            }
            Err(fault) if is_transient(&fault) => {
                // The partitions may have a new leader, so the router must look them up again.
                let state = &mut *shared.lock();
                state.queue.unroute(broker);
                state.stale_topics.extend(0..state.topics.len());
                state.retry_after(fault);
                shared.work.notify_waiters();
            }
            Err(fault) => shared.fail(fault),
        }
    }
}

struct Link<'a> {
    shared: &'a SharedProducerState,
    broker: i32,
    address: BrokerAddress,
    version: i16,
    window: usize,
    throttled_until: watch::Sender<Instant>,
}

impl<'a> Link<'a> {
    /// Uses a connection until it expires or is closed. Fails if a request is left without a
    /// response.
    async fn serve(
        shared: &'a SharedProducerState,
        broker: i32,
        address: BrokerAddress,
        connection: BrokerConnection,
    ) -> Result<(), Fault> {
        // A leader infers the version of the transaction protocol from the version of the Produce
        // request.
        let is_v2 = shared.lock().session.is_v2;
        let version = connection.version::<ProduceRequest>(if is_v2 { &[13, 12] } else { &[8] })?;
        let is_apache_kafka = APACHE_KAFKA_APIS.iter().all(|key| connection.max_version(*key) >= 0);
        let window = if is_apache_kafka { DEEP_WINDOW } else { STANDARD_WINDOW };
        tracing::debug!(%address, version, window, "connected to a partition leader");
        let link = Self {
            shared,
            broker,
            address,
            version,
            window,
            throttled_until: watch::Sender::new(connection.throttled_until),
        };
        let (in_flight, awaited) = mpsc::channel(window);
        tokio::select! {
            Err(fault) = link.send(connection.requests, in_flight) => Err(fault),
            outcome = link.receive(connection.responses, awaited) => outcome,
        }
    }

    /// Sends requests, and passes the batches of each to [`Self::receive`] through `in_flight`.
    /// Returns once the connection must be replaced, because it has expired or the broker has a new
    /// address.
    async fn send(
        &self,
        mut requests: RequestSender,
        in_flight: mpsc::Sender<Batches>,
    ) -> Result<(), Fault> {
        while let Ok(permit) = in_flight.reserve().await {
            self.shared.next_work(|state| self.can_send(state).then_some(())).await;
            let throttled_until = *self.throttled_until.borrow();
            if throttled_until > Instant::now() {
                pause_until(throttled_until).await;
                continue;
            }
            let has_moved =
                self.shared.lock().metadata.brokers.get(&self.broker) != Some(&self.address);
            if has_moved || requests.is_expired_at(Instant::now()) {
                break;
            }
            let (request, batches) =
                self.shared.next_work(|state| Some(self.take_request(state))).await;
            permit.send(batches);
            requests.send(&request, self.version).await?;
        }
        Ok(())
    }

    /// Whether a request for the broker is ready, and the window has room for it.
    fn can_send(&self, state: &ProducerState) -> bool {
        state.queue.has_request(self.broker)
            && state.unanswered.get(&self.broker).is_none_or(|count| *count < self.window)
    }

    fn take_request(&self, state: &mut ProducerState) -> (ProduceRequest, Batches) {
        let batches = state.queue.next_request(self.broker);
        *state.unanswered.entry(self.broker).or_default() += 1;
        let topics = batches.chunk_by(|(a, _), (b, _)| a.topic == b.topic).map(|of_topic| {
            let partitions = of_topic.iter().map(|(to, batch)| {
                PartitionProduceData::default()
                    .with_index(to.partition)
                    .with_records(Some(batch.bytes.clone()))
            });
            let (first, _) = &of_topic[0];
            let name = &state.topics[first.topic];
            TopicProduceData::default()
                .with_name(name.clone())
                .with_topic_id(state.metadata.topic_id(name))
                .with_partition_data(partitions.collect())
        });
        let request = ProduceRequest::default()
            .with_transactional_id(Some(self.shared.transactional_id.clone()))
            .with_acks(ALL_REPLICAS)
            .with_timeout_ms(REPLICATION_TIMEOUT_MS)
            .with_topic_data(topics.collect());
        (request, batches)
    }

    /// Applies the response to each request in `awaited`. Returns once [`Self::send`] has returned
    /// and all requests are answered, or if the broker closes the connection while no request is in
    /// flight.
    async fn receive(
        &self,
        mut responses: ResponseReceiver,
        mut awaited: mpsc::Receiver<Batches>,
    ) -> Result<(), Fault> {
        loop {
            let next = tokio::select! {
                next = awaited.recv() => next,
                () = responses.readable() => awaited.try_recv().ok(),
            };
            let Some(batches) = next else { return Ok(()) };
            let response = self.response(&mut responses).await?;
            let throttle_time = ProduceRequest::throttle_time(&response);
            if throttle_time > Duration::ZERO {
                self.throttled_until.send_replace(Instant::now() + throttle_time);
            }
            // After a failure, responses are not applied. They are still counted, because an abort
            // under transactions v1 must wait until every request is answered.
            if let Err(fault) = self.shared.check().and_then(|()| self.apply(&batches, &response)) {
                self.shared.fail(fault);
            }
            self.shared.lock().unanswered.entry(self.broker).and_modify(|count| *count -= 1);
            self.shared.progress.notify_all();
            self.shared.work.notify_waiters();
        }
    }

    /// Waits for the next response without a time limit. If the broker is silent, records that as
    /// the cause to report when the producer's caller times out.
    async fn response(&self, responses: &mut ResponseReceiver) -> Result<ProduceResponse, Fault> {
        let throttle_time = self.throttled_until.borrow().duration_since(Instant::now());
        if timeout(throttle_time + RESPONSE_TIMEOUT, responses.readable()).await.is_err() {
            self.shared.lock().retry_after(self.shared.connector.no_response(&self.address));
            responses.readable().await;
        }
        responses.receive::<ProduceRequest>(self.version).await
    }

    /// Passes the result for each batch of a request to the producer's state.
    fn apply(&self, batches: &Batches, response: &ProduceResponse) -> Result<(), Fault> {
        let mut answers = BTreeMap::new();
        for topic in &response.responses {
            for partition in &topic.partition_responses {
                let answer = if partition.error_code == 0 {
                    Ok(partition.base_offset)
                } else {
                    Err(partition.error_code)
                };
                answers.insert((topic.topic_id, topic.name.clone(), partition.index), answer);
            }
        }
        let state = &mut *self.shared.lock();
        for (to, batch) in batches {
            let name = state.topics[to.topic].clone();
            // A response has either the ID or the name of a topic. The other field has its default
            // value.
            let key = if self.version >= TOPIC_ID_VERSION {
                (state.metadata.topic_id(&name), Default::default(), to.partition)
            } else {
                (Default::default(), name, to.partition)
            };
            let Some(answer) = answers.remove(&key) else {
                return Err(Fault::new(
                    FaultKind::TargetBusy,
                    format!("target broker {}", self.address),
                    "omitted a partition from its response",
                ));
            };
            self.shared.answer(state, *to, batch, answer)?;
        }
        Ok(())
    }
}
