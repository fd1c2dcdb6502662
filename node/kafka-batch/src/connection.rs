//! A connection to one broker: opening it, agreeing on versions, and exchanging requests.

mod api;
mod layout;
mod sasl;
mod socket;
mod tls;

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub(crate) use api::ApiRequest;
use bytes::{BufMut as _, Bytes};
use futures::FutureExt as _;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, RequestHeader};
use kafka_protocol::protocol::{Encodable as _, StrBytes};
pub(crate) use layout::varint;
pub(crate) use socket::BrokerAddress;
use tidewire_kafka::{
    Code, ConnectionProgress, KafkaError, KafkaSettings, ListenerMismatch, ProtocolEvidence,
};
use tidewire_shared::documents::spec::Sasl;
use tidewire_shared::{Fault, FaultKind};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::time::{Instant, sleep_until, timeout};

use crate::LibrdkafkaFallback;

/// How long a broker may be silent before a response that it has no reason to delay, or in the
/// middle of any response.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection may be idle. It is then replaced, before a load balancer would drop it
/// silently.
const IDLE_TIMEOUT: Duration = Duration::from_secs(180);
/// The lower bound of the idle timeout, which leaves time for the first request on a new
/// connection.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// How many TLS connections a server may close, without ever responding, before the task falls back
/// to librdkafka. Such a server may be refusing the handshake without an alert.
const TLS_ATTEMPTS: u64 = 8;
/// The most memory that is allocated ahead for a response. A larger response gets the rest as its
/// bytes arrive.
const PREALLOCATED_BYTES: usize = 8 << 20;
/// The property that a task may set, but that only librdkafka implements.
const LIBRDKAFKA_PROPERTY: &str = "compression.level";
/// The value of `client.dns.lookup` that replaces bootstrap hosts with their canonical names.
const CANONICAL_LOOKUP: &str = "resolve_canonical_bootstrap_servers_only";

trait BrokerStream: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {}
impl<T: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin> BrokerStream for T {}

/// Opens the connections of one client.
#[derive(Debug)]
pub(crate) struct BrokerConnector {
    pub(crate) settings: KafkaSettings,
    pub(crate) fallback: LibrdkafkaFallback,
    tls: Option<Arc<rustls::ClientConfig>>,
    client_id: StrBytes,
    /// The shortest response time so far, or `u64::MAX` before the first response.
    round_trip_micros: AtomicU64,
    /// How many connections the brokers have closed or reset.
    closed_connections: AtomicU64,
    protocol: ProtocolEvidence,
}

impl BrokerConnector {
    pub(crate) fn new(
        settings: &KafkaSettings,
        fallback: &LibrdkafkaFallback,
    ) -> Result<Arc<Self>, Fault> {
        if settings.property::<String>(LIBRDKAFKA_PROPERTY).is_some() {
            let key = settings.side().key("properties");
            return Err(fallback.unsupported(key, format_args!("sets {LIBRDKAFKA_PROPERTY}")));
        }
        Self::for_admin(settings, fallback)
    }

    /// Like [`Self::new`], for a client that neither reads nor writes records.
    pub(crate) fn for_admin(
        settings: &KafkaSettings,
        fallback: &LibrdkafkaFallback,
    ) -> Result<Arc<Self>, Fault> {
        let key = |name: &str| settings.side().key(name);
        if let Some(Sasl::Kerberos(_)) = settings.sasl() {
            return Err(fallback.unsupported(key("security"), "uses GSSAPI"));
        }
        let tls = settings.tls().map(|tls_settings| {
            tls::config(&tls_settings).ok_or_else(|| {
                fallback.unsupported(key("security"), "has a kind of certificate or key")
            })
        });
        Ok(Arc::new(Self {
            tls: tls.transpose()?,
            client_id: settings
                .property::<String>("client.id")
                .map_or_else(|| "tidewire".into(), Into::into),
            settings: settings.clone(),
            fallback: fallback.clone(),
            closed_connections: AtomicU64::new(0),
            protocol: ProtocolEvidence::new(settings.brokers(), settings.protocol()),
            round_trip_micros: AtomicU64::new(u64::MAX),
        }))
    }

    /// Returns the network round-trip time, or zero before the first response.
    pub(crate) fn round_trip(&self) -> Duration {
        let micros = self.round_trip_micros.load(Ordering::Relaxed);
        Duration::from_micros(if micros == u64::MAX { 0 } else { micros })
    }

    /// Returns how far the client has got, or `otherwise` if no broker has responded.
    fn progress_or(&self, otherwise: ConnectionProgress) -> ConnectionProgress {
        if self.round_trip_micros.load(Ordering::Relaxed) == u64::MAX {
            otherwise
        } else {
            ConnectionProgress::Answered
        }
    }

    /// Connects and logs in.
    pub(crate) async fn open(
        self: &Arc<Self>,
        address: &BrokerAddress,
    ) -> Result<BrokerConnection, Fault> {
        let peer = BrokerPeer { connector: Arc::clone(self), address: address.clone() };
        let credential = sasl::SaslCredential::obtain(&self.settings).await?;
        let stream = socket::connect(&peer).await.map_err(|error| peer.setup_fault(&error))?;

        let (reader, writer) = tokio::io::split(stream);
        let now = Instant::now();
        let mut connection = BrokerConnection {
            requests: RequestSender {
                writer,
                peer: peer.clone(),
                correlation: 0,
                used_at: now,
                expires_at: None,
            },
            responses: ResponseReceiver { reader: BufReader::new(reader), peer, correlation: 0 },
            versions: BTreeMap::new(),
            throttled_until: now,
        };

        // Every Kafka release that has ApiVersions answers version 0.
        let response =
            connection.exchange(&ApiVersionsRequest::default(), 0, RESPONSE_TIMEOUT).await?;
        connection.versions = response
            .api_keys
            .iter()
            .map(|api| (api.api_key, (api.min_version, api.max_version)))
            .collect();
        if connection.max_version(ApiKey::InitProducerId) < 3 {
            return Err(connection.peer().unsupported("has the protocol of Kafka before 2.5"));
        }

        if let Some(credential) = credential {
            // The client does not reauthenticate. It opens a new connection when half of the
            // session has passed.
            let lifetime = Box::pin(credential.log_in(&mut connection)).await?;
            connection.requests.expires_at =
                lifetime.and_then(|lifetime| now.checked_add(lifetime / 2));
        }
        Ok(connection)
    }

    /// Returns the addresses that a bootstrap address stands for under `client.dns.lookup`.
    pub(crate) async fn expand(
        self: &Arc<Self>,
        address: &BrokerAddress,
    ) -> Result<Vec<BrokerAddress>, Fault> {
        let lookup = self.settings.property::<String>("client.dns.lookup");
        if !lookup.is_some_and(|lookup| lookup.eq_ignore_ascii_case(CANONICAL_LOOKUP)) {
            return Ok(vec![address.clone()]);
        }
        let peer = BrokerPeer { connector: Arc::clone(self), address: address.clone() };
        socket::canonical_names(address, &self.settings)
            .await
            .map_err(|error| peer.io_fault(&error))
    }

    /// Returns `cached` if it is still usable for this address, and otherwise a new connection.
    pub(crate) async fn reuse(
        self: &Arc<Self>,
        mut cached: Option<BrokerConnection>,
        address: &BrokerAddress,
    ) -> Result<BrokerConnection, Fault> {
        match cached
            .take_if(|connection| connection.peer().address == *address && connection.is_usable())
        {
            Some(connection) => Ok(connection),
            None => Box::pin(self.open(address)).await,
        }
    }

    /// Converts an error that concerns a broker.
    pub(crate) fn fault(&self, address: &BrokerAddress, code: Code, text: impl Display) -> Fault {
        let side = self.settings.side();
        KafkaError { code, text: text.to_string() }
            .fault_at(side, format!("{} broker {address}", side.as_str()))
    }

    pub(crate) fn no_response(&self, address: &BrokerAddress) -> Fault {
        self.fault(address, Code::BrokerTransportFailure, "is not responding to requests")
    }
}

/// Whether the same client may succeed later, possibly with another broker.
pub(crate) fn is_transient(fault: &Fault) -> bool {
    use FaultKind::{SourceBusy, SourceUnreachable, TargetBusy, TargetUnreachable};
    matches!(fault.kind, SourceBusy | SourceUnreachable | TargetBusy | TargetUnreachable)
}

/// Whether a request may be sent again after a broker has answered it with this error.
pub(crate) fn is_retriable(error_code: i16) -> bool {
    ResponseError::try_from_code(error_code).is_some_and(|error| match error {
        ResponseError::ConcurrentTransactions => true,
        // The same bytes would be refused again.
        ResponseError::CorruptMessage => false,
        _ => error.is_retriable(),
    })
}

/// The broker at the other end of a connection.
#[derive(Clone, Debug)]
struct BrokerPeer {
    connector: Arc<BrokerConnector>,
    address: BrokerAddress,
}

impl BrokerPeer {
    fn fault(&self, code: Code, text: impl Display) -> Fault {
        self.connector.fault(&self.address, code, text)
    }

    fn no_response(&self) -> Fault {
        self.connector.no_response(&self.address)
    }

    fn unsupported(&self, message: impl Display) -> Fault {
        let object = format!("{} broker {}", self.connector.settings.side().as_str(), self.address);
        self.connector.fallback.unsupported(object, message)
    }

    /// Converts an error of opening the byte stream, which includes the TLS handshake.
    fn setup_fault(&self, error: &io::Error) -> Fault {
        self.io_fault_at(ConnectionProgress::TlsHandshake, error)
    }

    fn io_fault(&self, error: &io::Error) -> Fault {
        self.io_fault_at(ConnectionProgress::Unanswered, error)
    }

    /// Converts an I/O error. `stage` applies if no broker has responded yet. If TLS may be the
    /// cause, also records the error as a reason to use librdkafka.
    fn io_fault_at(&self, stage: ConnectionProgress, error: &io::Error) -> Fault {
        match error.kind() {
            // OpenSSL accepts more than rustls, such as a host name that is only in the common
            // name.
            _ if error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>()) => self
                .connector
                .fallback
                .note(self.fault(Code::SSL, format_args!("TLS failed: {error}"))),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
                let connector = &self.connector;
                let mismatch = connector.protocol.mismatch(connector.progress_or(stage));
                let cause = mismatch.map_or("closed the connection", ListenerMismatch::message);
                let fault = self.fault(Code::BrokerTransportFailure, cause);
                let is_repeated =
                    connector.closed_connections.fetch_add(1, Ordering::Relaxed) >= TLS_ATTEMPTS;
                let has_never_responded = connector.round_trip().is_zero();
                if is_repeated && connector.tls.is_some() && has_never_responded {
                    connector.fallback.note(fault)
                } else {
                    fault
                }
            }
            kind if error.raw_os_error().is_some() => {
                self.fault(Code::BrokerTransportFailure, kind)
            }
            _ => self.fault(Code::BrokerTransportFailure, error),
        }
    }
}

/// An open connection. It must be dropped after an error or a cancelled call.
#[derive(Debug)]
pub(crate) struct BrokerConnection {
    pub(crate) requests: RequestSender,
    pub(crate) responses: ResponseReceiver,
    /// The oldest and newest version of each API.
    versions: BTreeMap<i16, (i16, i16)>,
    /// The end of the pause that a quota has imposed.
    pub(crate) throttled_until: Instant,
}

impl BrokerConnection {
    /// Returns the broker's newest version of an API, or -1.
    pub(crate) fn max_version(&self, key: ApiKey) -> i16 {
        self.versions.get(&(key as i16)).map_or(-1, |(_, max)| *max)
    }

    /// Returns the first of `preferred` that the broker supports.
    pub(crate) fn version<R: ApiRequest>(&self, preferred: &[i16]) -> Result<i16, Fault> {
        let (min, max) = self.versions.get(&(R::KEY as i16)).copied().unwrap_or((-1, -1));
        let version = preferred.iter().copied().find(|version| (min..=max).contains(version));
        version.ok_or_else(|| {
            self.peer().unsupported(format_args!("has versions {min} to {max} of {:?}", R::KEY))
        })
    }

    /// Sends a request in the first of `versions` that the broker supports, and returns the
    /// response.
    pub(crate) async fn call<R: ApiRequest>(
        &mut self,
        request: &R,
        versions: &[i16],
    ) -> Result<R::Response, Fault> {
        self.exchange(request, self.version::<R>(versions)?, RESPONSE_TIMEOUT).await
    }

    /// Sends a request once the broker's throttle time has passed. The response must begin within
    /// `limit`.
    pub(crate) async fn exchange<R: ApiRequest>(
        &mut self,
        request: &R,
        version: i16,
        limit: Duration,
    ) -> Result<R::Response, Fault> {
        pause_until(self.throttled_until).await;
        let sent_at = Instant::now();
        let begun = timeout(limit, async {
            self.requests.send(request, version).await?;
            self.responses.readable().await;
            Ok::<_, Fault>(())
        });
        begun.await.map_err(|_| self.peer().no_response())??;
        let response = self.responses.receive::<R>(version).await?;
        let micros = u64::try_from(sent_at.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.peer().connector.round_trip_micros.fetch_min(micros, Ordering::Relaxed);
        self.throttled_until = Instant::now() + R::throttle_time(&response);
        Ok(response)
    }

    /// Whether an idle connection can take another request. No response is due on an idle
    /// connection, so it is readable only if the broker has closed it or has sent unexpected bytes.
    pub(crate) fn is_usable(&mut self) -> bool {
        !self.requests.is_expired_at(self.throttled_until.max(Instant::now()))
            && self.responses.readable().now_or_never().is_none()
    }

    fn peer(&self) -> &BrokerPeer {
        &self.requests.peer
    }
}

/// Like `sleep_until`, but returns at once if `time` has passed. The timer would take another
/// millisecond.
pub(crate) async fn pause_until(time: Instant) {
    if time > Instant::now() {
        sleep_until(time).await;
    }
}

/// The sending half of a connection.
#[derive(Debug)]
pub(crate) struct RequestSender {
    writer: tokio::io::WriteHalf<Box<dyn BrokerStream>>,
    peer: BrokerPeer,
    correlation: i32,
    used_at: Instant,
    /// When half of the SASL session's lifetime has passed, and the connection must be replaced.
    expires_at: Option<Instant>,
}

impl RequestSender {
    /// Whether a request at this time needs a new connection.
    pub(crate) fn is_expired_at(&self, time: Instant) -> bool {
        let idle_timeout = self
            .peer
            .connector
            .settings
            .duration("connections.max.idle.ms")
            .unwrap_or(IDLE_TIMEOUT);
        time > self.used_at + idle_timeout.max(MIN_IDLE_TIMEOUT)
            || self.expires_at.is_some_and(|end| time > end)
    }

    pub(crate) async fn send<R: ApiRequest>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<(), Fault> {
        self.correlation = next_correlation(self.correlation);
        self.used_at = Instant::now();
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY as i16)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation)
            .with_client_id(Some(self.peer.connector.client_id.clone()));
        let header_version = R::header_version(version);
        let frame = request.compute_size(version).and_then(|size| {
            let size = size + header.compute_size(header_version)?;
            let mut frame = Vec::with_capacity(size_of::<i32>() + size);
            frame.put_i32(i32::try_from(size)?);
            header.encode(&mut frame, header_version)?;
            request.encode(&mut frame, version)?;
            Ok(frame)
        });
        let frame = frame.map_err(|error| {
            Fault::new(FaultKind::Internal, format!("{:?} request", R::KEY), error)
        })?;
        self.writer.write_all(&frame).await.map_err(|error| self.peer.io_fault(&error))?;
        self.writer.flush().await.map_err(|error| self.peer.io_fault(&error))
    }
}

/// Returns the next correlation ID, which wraps to 0 instead of becoming negative.
fn next_correlation(previous: i32) -> i32 {
    previous.wrapping_add(1) & i32::MAX
}

/// The receiving half of a connection. Responses arrive in the order of their requests.
#[derive(Debug)]
pub(crate) struct ResponseReceiver {
    reader: BufReader<tokio::io::ReadHalf<Box<dyn BrokerStream>>>,
    peer: BrokerPeer,
    correlation: i32,
}

impl ResponseReceiver {
    /// Completes when a response begins or the connection closes. Can be cancelled.
    pub(crate) async fn readable(&mut self) {
        drop(self.reader.fill_buf().await);
    }

    /// Reads a response that has begun. It may take any time, as long as its bytes keep arriving.
    pub(crate) async fn receive<R: ApiRequest>(
        &mut self,
        version: i16,
    ) -> Result<R::Response, Fault> {
        self.correlation = next_correlation(self.correlation);
        let io_fault = |error| self.peer.io_fault(&error);
        let silence = |_| self.peer.no_response();
        let size = timeout(RESPONSE_TIMEOUT, self.reader.read_u32()).await;
        let size = size.map_err(silence)?.map_err(io_fault)?;
        if R::KEY == ApiKey::ApiVersions && ListenerMismatch::is_tls_alert(size) {
            let cause = ListenerMismatch::RequiresTls.message();
            return Err(self.peer.fault(Code::BrokerTransportFailure, cause));
        }
        if u64::from(size) > self.peer.connector.settings.max_response_bytes() {
            return Err(self
                .peer
                .unsupported(format_args!("announced a response of {size} bytes")));
        }
        let mut frame = Vec::with_capacity(PREALLOCATED_BYTES.min(size as usize));
        let mut rest = (&mut self.reader).take(size.into());
        while rest.limit() > 0 {
            let read = timeout(RESPONSE_TIMEOUT, rest.read_buf(&mut frame)).await;
            if read.map_err(silence)?.map_err(io_fault)? == 0 {
                return Err(io_fault(io::ErrorKind::UnexpectedEof.into()));
            }
        }
        let response = api::decode::<R>(Bytes::from(frame), version, self.correlation);
        let response = response.ok_or_else(|| {
            self.peer.unsupported(format_args!("sent an irregular {:?} response", R::KEY))
        })?;

        if !matches!(R::KEY, ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)
        {
            self.peer.connector.protocol.record_served();
        }
        self.peer.connector.settings.throttling.record(R::throttle_time(&response));
        Ok(response)
    }
}
