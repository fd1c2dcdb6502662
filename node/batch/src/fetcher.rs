//! Reads the committed batches of a shard's partitions, with one request in flight per leader.
//!
//! The caller's thread owns all state, and the I/O thread only carries out requests. Every request names
//! the leader's epoch, so a new leader refuses it. The position is then compared with that leader's log
//! before reading continues.

mod partitions;
mod session;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::messages::{
    FetchRequest, FetchResponse, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
};
use tidewire_kafka::topics::Topics;
use tidewire_kafka::{Settings, SourceLimits, SourcePartition, Unreachable};
use tidewire_node_core::copy::batch_read::Steps;
use tidewire_shared::{Fault, FaultKind};
use tokio::task::JoinSet;

use crate::Fallback;
use crate::cluster::{Cluster, Metadata};
use crate::connection::{Connection, Connector, RESPONSE_TIMEOUT, is_transient, pause_until};
use crate::io_thread::IoThread;
use partitions::Partitions;
use session::{Fetch, FetchLimits, Session};

/// The minimum interval between Metadata requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The default interval between lookups of all leaders, which reveal a deposed one that still responds.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// A response that is this late may hide new records.
const FRESHNESS_TIMEOUT: Duration = Duration::from_millis(500);

/// A request that has ended.
enum Completion {
    Metadata(Cluster, Result<Metadata, Fault>),
    /// `late` is how long the response was overdue.
    Broker {
        id: i32,
        outcome: Result<(Connection, Response), Fault>,
        late: Duration,
    },
}

enum Request {
    Fetch(Fetch),
    Epochs(OffsetForLeaderEpochRequest),
}

enum Response {
    Fetch(FetchResponse),
    Epochs(OffsetForLeaderEpochResponse),
}

#[derive(Debug, Default)]
struct Broker {
    connection: Option<Connection>,
    session: Session,
    /// When the response to the request in flight is due.
    due: Option<Instant>,
}

/// A blocking reader for partitions of one cluster.
#[derive(Debug)]
pub struct Fetcher {
    requests: JoinSet<Completion>,
    io: IoThread,
    connector: Arc<Connector>,
    limits: FetchLimits,
    /// Absent during a Metadata request.
    cluster: Option<Cluster>,
    next_lookup: Instant,
    /// When the leaders of all partitions were last looked up.
    refreshed_at: Instant,
    refresh_interval: Duration,
    metadata_requests: u64,
    partitions: Partitions,
    brokers: BTreeMap<i32, Broker>,
    error: Option<Fault>,
}

impl Fetcher {
    /// Creates a fetcher, which connects on its first call. The slot of a partition is its index in
    /// `partitions`. `topics` is a client of the same cluster that explains errors.
    ///
    /// # Errors
    /// `Configuration` if the settings need librdkafka.
    pub fn open(
        settings: &Settings,
        limits: &SourceLimits,
        partitions: &[SourcePartition],
        topics: Arc<Topics>,
        fallback: &Fallback,
    ) -> Result<Self, Fault> {
        let connector = Connector::new(settings, fallback)?;
        Ok(Self {
            requests: JoinSet::new(),
            io: IoThread::start("kafka-fetch")?,
            limits: FetchLimits::new(settings, limits),
            cluster: Some(Cluster::new(&connector)?),
            connector,
            next_lookup: Instant::now(),
            refreshed_at: Instant::now(),
            refresh_interval: settings
                .duration("topic.metadata.refresh.interval.ms")
                .unwrap_or(REFRESH_INTERVAL),
            metadata_requests: 0,
            partitions: Partitions::new(partitions, topics, fallback.clone()),
            brokers: BTreeMap::new(),
            error: None,
        })
    }

    /// Returns the steps of the next response that has any, or none after `timeout`.
    ///
    /// # Errors
    /// Those of `tidewire_kafka::Consumer::next`. An error ends the fetcher, after the steps before it.
    pub fn next(&mut self, timeout: Duration) -> Result<Steps, Fault> {
        let (deadline, mut steps) = (Instant::now() + timeout, Steps::new());
        while steps.is_empty() {
            self.error.clone().map_or(Ok(()), Err)?;
            self.send_requests();
            let completion = self.io.handle.block_on(async {
                tokio::select! {
                    biased;
                    Some(completion) = self.requests.join_next() => Some(completion),
                    () = tokio::time::sleep_until(deadline.into()) => None,
                }
            });
            let Some(completion) = completion else { break };
            let completion =
                completion.map_err(|error| Fault::new(FaultKind::Internal, "fetch", error));
            self.error = completion.and_then(|it| self.complete(it, &mut steps)).err();
            if self.error.is_none() && Instant::now() >= deadline {
                break;
            }
        }
        Ok(steps)
    }

    /// Returns since when and why a leader has been unreachable. The fetcher retries indefinitely. A
    /// partition without a leader does not count, so that the others continue.
    #[must_use]
    pub fn unreachable(&self) -> Option<Unreachable> {
        let outages =
            self.partitions.outages().filter(|it| it.fault.kind == FaultKind::SourceUnreachable);
        let longest = outages.max_by_key(|it| it.duration)?;
        Some(Unreachable { since: Instant::now() - longest.duration, fault: longest.fault.clone() })
    }

    /// Returns for how long and why brokers that respond have refused to serve a partition.
    #[must_use]
    pub fn refusal(&self) -> Option<(Duration, &Fault)> {
        let outages = self.partitions.outages().filter(|it| it.fault.kind == FaultKind::SourceBusy);
        outages.min_by_key(|it| it.since).map(|it| (it.duration, &it.fault))
    }

    /// Returns whether all leaders respond promptly, so that a lack of records means that there are none.
    #[must_use]
    pub fn is_responsive(&self) -> bool {
        let is_late = |broker: &Broker| {
            broker.session.is_withheld
                || broker.due.is_some_and(|due| due.elapsed() > FRESHNESS_TIMEOUT)
        };
        self.partitions.outages().next().is_none()
            && !self.partitions.leaders().iter().filter_map(|id| self.brokers.get(id)).any(is_late)
    }

    /// Returns the high watermark of a slot's partition, from the latest response.
    #[must_use]
    pub fn end_offset(&self, slot: usize) -> Option<i64> {
        self.partitions.high_watermark(slot)
    }

    /// Returns the number of Metadata requests. Only after one can records come from a recreated topic.
    #[must_use]
    pub fn metadata_requests(&self) -> u64 {
        self.metadata_requests
    }

    fn send_requests(&mut self) {
        let is_refresh_due =
            self.cluster.is_some() && self.refreshed_at.elapsed() > self.refresh_interval;
        if is_refresh_due {
            self.refreshed_at = Instant::now();
        }
        let topics = self.partitions.topics(is_refresh_due);
        if let Some(mut cluster) = self.cluster.take_if(|_| !topics.is_empty()) {
            let start = self.next_lookup.into();
            let lookup = async move {
                pause_until(start).await;
                let metadata = cluster.metadata(topics).await;
                Completion::Metadata(cluster, metadata)
            };
            self.requests.spawn_on(lookup, &self.io.handle);
        }
        for id in self.partitions.leaders() {
            let broker = self.brokers.entry(id).or_default();
            let Some(address) =
                self.partitions.address(id).filter(|_| broker.due.is_none()).cloned()
            else {
                continue;
            };
            let (connector, cached, wait) =
                (Arc::clone(&self.connector), broker.connection.take(), self.limits.wait);
            let due = *broker.due.insert(Instant::now() + wait);
            let request = match self.partitions.validation_request(id) {
                Some(request) => Request::Epochs(request),
                None => Request::Fetch(
                    broker.session.request(self.partitions.start_fetch(id), &self.limits),
                ),
            };
            let exchange = async move {
                let mut connection = connector.reuse(cached, &address).await?;
                let response = match request {
                    Request::Epochs(request) => {
                        Response::Epochs(connection.call(&request, &[3]).await?)
                    }
                    Request::Fetch(Fetch { request, versions }) => {
                        let version = connection.version::<FetchRequest>(versions)?;
                        Response::Fetch(
                            connection.exchange(&request, version, wait + RESPONSE_TIMEOUT).await?,
                        )
                    }
                };
                Ok((connection, response))
            };
            let completion = async move {
                Completion::Broker { id, outcome: exchange.await, late: due.elapsed() }
            };
            self.requests.spawn_on(completion, &self.io.handle);
        }
    }

    fn complete(&mut self, completion: Completion, steps: &mut Steps) -> Result<(), Fault> {
        match completion {
            Completion::Metadata(cluster, metadata) => {
                (self.cluster, self.next_lookup) = (Some(cluster), Instant::now() + RETRY_INTERVAL);
                self.metadata_requests += 1;
                match metadata {
                    Ok(metadata) => self.partitions.find_leaders(metadata),
                    Err(fault) => self.interrupt(None, fault, Duration::ZERO),
                }
            }
            Completion::Broker { id, outcome: Err(fault), late } => {
                self.interrupt(Some(id), fault, late)
            }
            Completion::Broker { id, outcome: Ok((connection, response)), late } => {
                let broker = self.brokers.entry(id).or_default();
                (broker.connection, broker.due) = (Some(connection), None);
                match response {
                    Response::Epochs(response) => self.partitions.validate(id, &response),
                    Response::Fetch(response) => match broker.session.advance(&response) {
                        Ok(true) => self.partitions.read(id, response, steps),
                        Ok(false) => Ok(()),
                        Err(error) => {
                            let fault = Fault::new(
                                FaultKind::SourceBusy,
                                format!("source broker {id}"),
                                error.text,
                            );
                            self.interrupt(Some(id), fault, late)
                        }
                    },
                }
            }
        }
    }

    /// Handles a failed request to a leader, or for the partitions that have none.
    fn interrupt(
        &mut self,
        leader: Option<i32>,
        fault: Fault,
        late: Duration,
    ) -> Result<(), Fault> {
        self.brokers.retain(|id, _| Some(*id) != leader);
        self.partitions.interrupt(leader, &fault, late);
        if is_transient(&fault) { Ok(()) } else { Err(fault) }
    }
}
