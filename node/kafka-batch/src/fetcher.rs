//! Reads the committed batches of a shard's partitions, with one fetch in flight per session.
//!
//! The caller's thread owns all state, and the I/O thread only carries out requests. Every request
//! names the leader's epoch, so a new leader refuses it. The position is then compared with that
//! leader's log before reading continues.
//!
//! With `client.rack`, a leader may name a follower that serves the records. The leader still
//! decides where the partition ends and whether records are lost
//! (docs/adr/0038-write-whole-batches.md).
//!
//! A slot is the index of a partition among all that the fetcher was given. A step is an item of
//! the fetcher's output, such as a record batch or the end of a partition.

mod activity;
mod exchange;
mod follower;
mod partition;
mod partitions;
mod session;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use activity::SessionKind;
use exchange::{FetcherRequest, FetcherResponse};
use kafka_protocol::messages::FetchResponse;
use partitions::FetchedPartitions;
use session::{FetchLimits, FetchSession};
use tidewire_copy::batch_read::FetchSteps;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_kafka::{KafkaSettings, SourceLimits, SourceOutage, SourcePartition};
use tidewire_shared::{Fault, FaultKind};
use tokio::task::JoinSet;

use crate::LibrdkafkaFallback;
use crate::cluster::{AnyBrokerClient, ClusterMetadata};
use crate::connection::{BrokerConnection, BrokerConnector, is_transient, pause_until};
use crate::io_thread::IoThread;

/// The minimum interval between Metadata requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The default interval between lookups of all leaders. A lookup reveals a former leader that still
/// responds. After a follower has failed, its leader also serves the partitions itself for this
/// long.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum interval between requests for a leader's end offsets. If the fetch wait is longer,
/// it is the interval.
const ENDS_INTERVAL: Duration = Duration::from_millis(100);
/// How overdue a response may be before the fetcher assumes that there may be new records.
const FRESHNESS_TIMEOUT: Duration = Duration::from_millis(500);

/// A request that has ended.
enum Completion {
    Metadata(AnyBrokerClient, Result<ClusterMetadata, Fault>),
    /// A request to one broker. `late` is how long the response was overdue.
    Broker {
        id: LinkId,
        outcome: Result<(BrokerConnection, FetcherResponse), Fault>,
        late: Duration,
    },
}

/// What a connection is for. Requests for end offsets have their own connection, so that they do
/// not wait behind a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LinkPurpose {
    Records(SessionKind),
    Ends,
}

impl LinkPurpose {
    const ALL: [Self; 3] =
        [Self::Records(SessionKind::Main), Self::Records(SessionKind::Busy), Self::Ends];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LinkId {
    broker: i32,
    purpose: LinkPurpose,
}

/// A connection to a broker, with at most one request in flight.
#[derive(Debug, Default)]
struct Link {
    connection: Option<BrokerConnection>,
    session: FetchSession,
    /// When the response to the request in flight is due, or `None` if there is no such request.
    due: Option<Instant>,
}

impl Link {
    /// Whether the broker may have records that it has not sent, because a quota has emptied its
    /// latest response or the next response is overdue.
    fn is_late(&self) -> bool {
        self.session.is_withheld || self.due.is_some_and(|due| due.elapsed() > FRESHNESS_TIMEOUT)
    }
}

/// A blocking reader for partitions of one cluster.
#[derive(Debug)]
pub struct BatchFetcher {
    requests: JoinSet<Completion>,
    io: IoThread,
    connector: Arc<BrokerConnector>,
    limits: FetchLimits,
    /// The client for Metadata requests. `None` while a request in flight owns the client.
    cluster: Option<AnyBrokerClient>,
    next_lookup: Instant,
    /// When the leaders of all partitions were last looked up.
    refreshed_at: Instant,
    refresh_interval: Duration,
    metadata_requests: u64,
    partitions: FetchedPartitions,
    links: BTreeMap<LinkId, Link>,
    error: Option<Fault>,
}

impl BatchFetcher {
    /// Creates a fetcher, which connects on its first call. The slot of a partition is its index in
    /// `partitions`. `topics` is a client of the same cluster that explains errors.
    ///
    /// # Errors
    /// `Configuration` if the settings need librdkafka.
    pub fn open(
        settings: &KafkaSettings,
        limits: &SourceLimits,
        partitions: &[SourcePartition],
        topics: Arc<KafkaAdmin>,
        fallback: &LibrdkafkaFallback,
    ) -> Result<Self, Fault> {
        let connector = BrokerConnector::new(settings, fallback)?;
        let mut fetcher = Self {
            requests: JoinSet::new(),
            io: IoThread::start("kafka-fetch")?,
            limits: FetchLimits::new(settings, limits),
            cluster: Some(AnyBrokerClient::new(&connector)?),
            connector,
            next_lookup: Instant::now(),
            refreshed_at: Instant::now(),
            refresh_interval: settings
                .duration("topic.metadata.refresh.interval.ms")
                .unwrap_or(REFRESH_INTERVAL),
            metadata_requests: 0,
            partitions: FetchedPartitions::new(topics, fallback.clone()),
            links: BTreeMap::new(),
            error: None,
        };
        fetcher.add(partitions, limits);
        Ok(fetcher)
    }

    /// Gives the next slots to partitions that the fetcher does not read yet. `limits` replace the
    /// earlier ones.
    pub fn add(&mut self, partitions: &[SourcePartition], limits: &SourceLimits) {
        self.limits = FetchLimits::new(&self.connector.settings, limits);
        self.partitions.add(partitions);
    }

    /// Waits for the next response that yields steps, such as record batches or the end of a
    /// partition, and returns those steps. Returns an empty list after `timeout`.
    ///
    /// # Errors
    /// The errors of `tidewire_kafka::SourceConsumer::next`. An error ends the fetcher. The steps
    /// that precede it are returned first.
    pub fn next(&mut self, timeout: Duration) -> Result<FetchSteps, Fault> {
        let deadline = Instant::now() + timeout;
        let mut steps = FetchSteps::new();
        while steps.is_empty() {
            if let Some(fault) = &self.error {
                return Err(fault.clone());
            }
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
            self.error =
                completion.and_then(|completion| self.complete(completion, &mut steps)).err();
            if self.error.is_none() && Instant::now() >= deadline {
                break;
            }
        }
        Ok(steps)
    }

    /// Returns since when and why a leader has been unreachable. The fetcher retries indefinitely.
    /// A partition without a leader does not count, so that the other partitions continue.
    #[must_use]
    pub fn unreachable(&self) -> Option<SourceOutage> {
        let outages = self
            .partitions
            .outages()
            .filter(|outage| outage.fault.kind == FaultKind::SourceUnreachable);
        let longest = outages.max_by_key(|outage| outage.duration)?;
        Some(SourceOutage {
            since: Instant::now() - longest.duration,
            fault: longest.fault.clone(),
        })
    }

    /// Returns for how long and why brokers that respond have refused to serve a partition.
    #[must_use]
    pub fn refusal(&self) -> Option<(Duration, &Fault)> {
        let outages =
            self.partitions.outages().filter(|outage| outage.fault.kind == FaultKind::SourceBusy);
        outages.min_by_key(|outage| outage.since).map(|oldest| (oldest.duration, &oldest.fault))
    }

    /// Returns whether all brokers respond promptly and no follower withholds records, so that a
    /// lack of records means that there are none.
    #[must_use]
    pub fn is_responsive(&self) -> bool {
        let mut needed =
            LinkPurpose::ALL.into_iter().flat_map(|purpose| self.needed_links(purpose));
        self.partitions.outages().next().is_none()
            && !self.partitions.has_outdated_end()
            && !needed.any(|id| self.links.get(&id).is_some_and(Link::is_late))
    }

    /// Returns the high watermark of a slot's partition, from the latest response.
    #[must_use]
    pub fn end_offset(&self, slot: usize) -> Option<i64> {
        self.partitions.high_watermark(slot)
    }

    /// Returns the number of Metadata requests. Records can come from a recreated topic only after
    /// such a request.
    #[must_use]
    pub fn metadata_requests(&self) -> u64 {
        self.metadata_requests
    }

    /// Starts a Metadata request if a partition has no leader or a refresh is due. Also starts the
    /// next request on each needed link that has none in flight.
    fn send_requests(&mut self) {
        let is_refresh_due =
            self.cluster.is_some() && self.refreshed_at.elapsed() > self.refresh_interval;
        if is_refresh_due {
            self.refreshed_at = Instant::now();
        }
        let topics = self.partitions.topics(is_refresh_due);
        if !topics.is_empty()
            && let Some(mut cluster) = self.cluster.take()
        {
            let start = self.next_lookup.into();
            let lookup = async move {
                pause_until(start).await;
                let metadata = cluster.metadata(topics).await;
                Completion::Metadata(cluster, metadata)
            };
            self.requests.spawn_on(lookup, &self.io.handle);
        }
        // Starting a fetch of the main session decides which partitions are busy, so it goes first.
        for purpose in LinkPurpose::ALL {
            for id in self.needed_links(purpose) {
                self.send_request(id);
            }
        }
    }

    fn needed_links(&self, purpose: LinkPurpose) -> Vec<LinkId> {
        let brokers = match purpose {
            LinkPurpose::Records(SessionKind::Main) => self.partitions.brokers(),
            LinkPurpose::Records(SessionKind::Busy) => self.partitions.busy_brokers(),
            LinkPurpose::Ends => self.partitions.delegating_leaders(),
        };
        brokers.into_iter().map(|broker| LinkId { broker, purpose }).collect()
    }

    /// Sends the next request of a link, unless one is in flight.
    fn send_request(&mut self, id: LinkId) {
        let link = self.links.entry(id).or_default();
        if link.due.is_some() {
            return;
        }
        let Some(address) = self.partitions.address(id.broker).cloned() else {
            return;
        };

        let now = Instant::now();
        let wait = self.limits.wait;
        // The request is sent at `start`, and its response is expected by `due`.
        let (request, start, due) = match id.purpose {
            LinkPurpose::Ends => {
                // A leader answers ListOffsets at once, so every request but the first on a
                // connection is delayed.
                let start =
                    if link.connection.is_some() { now + wait.max(ENDS_INTERVAL) } else { now };
                (FetcherRequest::Ends(self.partitions.ends_request(id.broker)), start, start)
            }
            LinkPurpose::Records(SessionKind::Main)
                if let Some(request) = self.partitions.validation_request(id.broker) =>
            {
                (FetcherRequest::Epochs(request), now, now + wait)
            }
            LinkPurpose::Records(session) => {
                // Omit the rack after a follower has failed. Otherwise the leader would name the
                // same follower again, and return no records.
                let mut rack = self.connector.settings.rack();
                if rack.is_some()
                    && self.partitions.avoids_followers(id.broker, self.refresh_interval)
                {
                    rack = None;
                }
                let limits = self.limits.of_session(session);
                let wanted = self.partitions.start_fetch(id.broker, session);
                (
                    FetcherRequest::Fetch(session, link.session.request(wanted, &limits, rack)),
                    now,
                    now + limits.wait,
                )
            }
        };

        link.due = Some(due);
        let connector = Arc::clone(&self.connector);
        let cached = link.connection.take();
        let exchange = async move {
            pause_until(start.into()).await;
            let mut connection = connector.reuse(cached, &address).await?;
            let response = request.send(&mut connection, wait).await?;
            Ok((connection, response))
        };
        let completion =
            async move { Completion::Broker { id, outcome: exchange.await, late: due.elapsed() } };
        self.requests.spawn_on(completion, &self.io.handle);
    }

    /// Applies the outcome of a request, and appends the steps that it yields.
    fn complete(&mut self, completion: Completion, steps: &mut FetchSteps) -> Result<(), Fault> {
        match completion {
            Completion::Metadata(cluster, metadata) => {
                self.cluster = Some(cluster);
                self.next_lookup = Instant::now() + RETRY_INTERVAL;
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
                let link = self.links.entry(id).or_default();
                link.connection = Some(connection);
                link.due = None;
                match response {
                    FetcherResponse::Epochs(response) => {
                        self.partitions.validate(id.broker, &response)
                    }
                    FetcherResponse::Ends(response) => {
                        self.partitions.compare_ends(id.broker, &response, steps);
                        Ok(())
                    }
                    FetcherResponse::Fetch(session, response) => {
                        self.read_fetch_response(id.broker, session, response, late, steps)
                    }
                }
            }
        }
    }

    fn read_fetch_response(
        &mut self,
        broker: i32,
        session: SessionKind,
        response: FetchResponse,
        late: Duration,
        steps: &mut FetchSteps,
    ) -> Result<(), Fault> {
        let id = LinkId { broker, purpose: LinkPurpose::Records(session) };
        let link = self.links.entry(id).or_default();
        match link.session.advance(&response) {
            Ok(true) => self.partitions.read(id.broker, session, response, steps),
            // The session was evicted, or a quota has emptied the response.
            Ok(false) => Ok(()),
            Err(error) => {
                let object = format!("source broker {}", id.broker);
                self.interrupt(
                    Some(id),
                    Fault::new(FaultKind::SourceBusy, object, error.text),
                    late,
                )
            }
        }
    }

    /// Handles a failed request on `link`, or a failed Metadata request if `link` is `None`.
    /// Drops the link and its fetch session. Returns `fault` unless it is transient.
    fn interrupt(
        &mut self,
        link: Option<LinkId>,
        fault: Fault,
        late: Duration,
    ) -> Result<(), Fault> {
        self.links.retain(|id, _| Some(*id) != link);
        match link {
            Some(LinkId { broker, purpose: LinkPurpose::Ends }) => {
                self.partitions.interrupt_ends(broker, &fault, late);
            }
            Some(LinkId { broker, purpose: LinkPurpose::Records(SessionKind::Busy) }) => {
                tracing::info!(broker, %fault, "returning the busy partitions to the main session");
                self.partitions.leave_busy_session(broker);
            }
            _ => self.partitions.interrupt(link.map(|link| link.broker), &fault, late),
        }
        if is_transient(&fault) { Ok(()) } else { Err(fault) }
    }
}
