//! A Kafka proxy that fails or rewrites requests, delays EndTxn, limits bandwidth and refuses new
//! connections.
//!
//! EndTxn commits or aborts a transaction. librdkafka resends it after a timeout or a lost
//! connection, and a delayed request could end the *next* transaction. The injected failures
//! provoke this. The proxy never forwards a request twice.

mod bandwidth;
mod error_reply;
mod request;
mod served;
mod tls;

use std::collections::HashMap;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};
use kafka_protocol::messages::{ApiKey, EndTxnRequest};

pub use self::bandwidth::Bandwidth;
use self::request::Header;
pub use self::served::Served;
use crate::request_faults::{Failure, Injector, Received};
use crate::servers::{Kafka, KafkaOptions, free_listener};
use crate::wait;

/// A failure to inject into an EndTxn request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndTxnFault {
    /// Delays the request.
    Hold(Duration),
    /// Forwards the request, then drops the response and closes the client's connection.
    DropResponse,
    /// Closes the client's connection immediately, and forwards the request after the delay.
    CutAndForwardLate(Duration),
}

/// Whether an EndTxn request commits or aborts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The request commits.
    Commit,
    /// The request aborts.
    Abort,
}

impl Ending {
    fn of(request: &EndTxnRequest) -> Self {
        if request.committed { Self::Commit } else { Self::Abort }
    }
}

/// An injected failure. Times are in microseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultEvent {
    /// The kind of failure.
    pub fault: EndTxnFault,
    /// Whether the request commits or aborts.
    pub ending: Ending,
    /// The producer's transactional ID.
    pub transactional_id: String,
    /// The producer's id.
    pub producer_id: i64,
    /// The producer's epoch.
    pub producer_epoch: i16,
    /// When the request came from the client.
    pub received_at_micros: u128,
    /// When the request was forwarded, or `None` while it is delayed.
    pub forwarded_at_micros: Option<u128>,
    /// How many times the client resent the request. Retries pass through unaffected.
    pub repeated: u32,
}

impl FaultEvent {
    fn matches(&self, end: &EndTxnRequest) -> bool {
        (&*self.transactional_id, self.producer_id, self.producer_epoch, self.ending)
            == (
                end.transactional_id.as_str(),
                *end.producer_id,
                end.producer_epoch,
                Ending::of(end),
            )
    }
}

#[derive(Debug, Default)]
struct Plan {
    max_request_bytes: Option<usize>,
    armed: Option<(EndTxnFault, Ending)>,
    events: Vec<FaultEvent>,
    rewrites: Vec<Rewrite>,
    request_rewrite: Option<Rewrite>,
    /// The number of requests by API key.
    requests: HashMap<i16, u64>,
    /// By broker. Empty until counting begins.
    served: Vec<Served>,
}

/// A replacement of bytes in the requests or responses of one API.
#[derive(Clone, Debug)]
struct Rewrite {
    api_key: i16,
    from: Vec<u8>,
    to: Vec<u8>,
}

impl Rewrite {
    fn apply(&self, frame: &mut [u8]) {
        for start in 0..frame.len() {
            if let Some(bytes) = frame.get_mut(start..start + self.from.len())
                && *bytes == self.from
            {
                bytes.copy_from_slice(&self.to);
            }
        }
    }
}

#[derive(Debug, Default)]
struct Shared {
    plan: Mutex<Plan>,
    injector: Injector,
    from_brokers: Bandwidth,
    tls: OnceLock<Arc<rustls::ServerConfig>>,
    refuses: AtomicBool,
    closed: AtomicBool,
}

impl Shared {
    fn holds(&self, request: &[u8]) -> bool {
        self.plan().max_request_bytes.is_some_and(|limit| request.len() > limit)
    }

    fn plan(&self) -> MutexGuard<'_, Plan> {
        self.plan.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One proxy port per broker.
#[derive(Debug)]
pub struct KafkaProxy {
    listeners: Vec<TcpListener>,
    shared: Arc<Shared>,
}

const END_TXN: i16 = 26;
const REWRITE_DELAY: Duration = Duration::from_millis(500);
/// Exceeds the brokers' default limits for requests and responses.
const LARGEST_FRAME: usize = 128 << 20;

impl KafkaProxy {
    /// Starts a Kafka cluster whose brokers advertise the ports of a new proxy.
    pub fn start_kafka(options: KafkaOptions) -> Result<(Self, Kafka)> {
        let proxy = Self::reserve(options.brokers)?;
        let kafka = Kafka::start(KafkaOptions { advertised: Some(proxy.ports()?), ..options })?;
        proxy.serve(&kafka.broker_ports())?;
        Ok((proxy, kafka))
    }

    /// Starts a proxy for a running cluster that has none. Clients that use [`Self::bootstrap`]
    /// stay on the proxy, because it replaces the advertised addresses. Other clients are not
    /// affected.
    pub fn in_front_of(kafka: &Kafka) -> Result<Self> {
        let brokers = kafka.broker_ports();
        let proxy = Self::reserve(brokers.len())?;
        let address = |port: u16| [&b"127.0.0.1"[..], &u32::from(port).to_be_bytes()].concat();
        for (broker, own) in brokers.iter().zip(proxy.ports()?) {
            for api in [ApiKey::Metadata, ApiKey::FindCoordinator] {
                proxy.rewrite_responses(api as i16, &address(*broker), &address(own));
            }
        }
        proxy.serve(&brokers)?;
        Ok(proxy)
    }

    /// Returns the proxy's comma-separated addresses.
    pub fn bootstrap(&self) -> Result<String> {
        let addresses: Vec<_> =
            self.ports()?.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        Ok(addresses.join(","))
    }

    /// Returns the handle that records and fails requests.
    #[must_use]
    pub fn injector(&self) -> &Injector {
        &self.shared.injector
    }

    /// Returns the bandwidth that all responses share.
    #[must_use]
    pub fn response_bandwidth(&self) -> &Bandwidth {
        &self.shared.from_brokers
    }

    /// Reserves a port for each broker.
    fn reserve(brokers: usize) -> Result<Self> {
        let listeners = (0..brokers).map(|_| free_listener()).collect::<Result<_>>()?;
        Ok(Self { listeners, shared: Arc::default() })
    }

    /// Returns the proxy's ports in broker order.
    pub fn ports(&self) -> Result<Vec<u16>> {
        self.listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
    }

    /// Starts forwarding each proxy port to the corresponding broker port.
    fn serve(&self, brokers: &[u16]) -> Result<()> {
        ensure!(brokers.len() == self.listeners.len(), "one port per broker");
        for (index, (listener, port)) in self.listeners.iter().zip(brokers).enumerate() {
            let listener = listener.try_clone()?;
            let broker = SocketAddr::from(([127, 0, 0, 1], *port));
            let shared = Arc::clone(&self.shared);
            thread::spawn(move || accept(&listener, index, broker, &shared));
        }
        Ok(())
    }

    /// Injects `fault` into the next EndTxn request that matches `ending`.
    pub fn arm(&self, fault: EndTxnFault, ending: Ending) {
        self.shared.plan().armed = Some((fault, ending));
    }

    /// From now on, replaces `from` with `to` in all responses to requests with this API key.
    ///
    /// # Panics
    /// When the lengths differ, which would corrupt the response.
    pub fn rewrite_responses(&self, api_key: i16, from: &[u8], to: &[u8]) {
        assert_eq!(from.len(), to.len());
        self.shared.plan().rewrites.push(Rewrite { api_key, from: from.to_vec(), to: to.to_vec() });
    }

    /// Ends all of [`Self::rewrite_responses`] for this API key.
    pub fn stop_rewriting(&self, api_key: i16) {
        self.shared.plan().rewrites.retain(|rewrite| rewrite.api_key != api_key);
    }

    /// Requires TLS of new connections, and returns the `security` value for a document.
    pub fn require_tls(&self) -> Result<String> {
        let (config, ca) = tls::server()?;
        ensure!(self.shared.tls.set(config).is_ok(), "the proxy already requires TLS");
        Ok(format!("{{protocol: SSL, ca: {{value: {ca:?}}}}}"))
    }

    /// Replaces `from` with `to` in the next request with this API key. The request is delayed,
    /// so that the client can send further ones before it gets the response.
    ///
    /// # Panics
    /// When the lengths differ, which would corrupt the request.
    pub fn rewrite_next_request(&self, api_key: i16, from: &[u8], to: &[u8]) {
        assert_eq!(from.len(), to.len());
        let rewrite = Rewrite { api_key, from: from.to_vec(), to: to.to_vec() };
        self.shared.plan().request_rewrite = Some(rewrite);
    }

    /// Withholds each request of more than this size, and all later ones of its connection. With
    /// `None`, those connections are closed, and requests pass again.
    pub fn hold_requests_over(&self, bytes: Option<usize>) {
        self.shared.plan().max_request_bytes = bytes;
    }

    /// Sets whether new connections are closed immediately. Existing connections stay open.
    pub fn refuse(&self, refuses: bool) {
        self.shared.refuses.store(refuses, Ordering::Relaxed);
    }

    /// Returns the failures injected so far.
    #[must_use]
    pub fn events(&self) -> Vec<FaultEvent> {
        self.shared.plan().events.clone()
    }

    /// Returns the number of requests received with this API key.
    #[must_use]
    pub fn requests(&self, api_key: i16) -> u64 {
        self.shared.plan().requests.get(&api_key).copied().unwrap_or(0)
    }

    /// Runs `action`, and returns what each broker's Fetch responses contained meanwhile.
    pub fn served_during(&self, action: impl FnOnce()) -> Vec<Served> {
        self.shared.plan().served = vec![Served::default(); self.listeners.len()];
        action();
        std::mem::take(&mut self.shared.plan().served)
    }

    /// Waits until `count` failures have been injected and their requests forwarded.
    pub fn wait_events(&self, count: usize, limit: Duration) -> Result<Vec<FaultEvent>> {
        wait::within(limit, &format!("{count} failures are injected"), || {
            let events = self.events();
            let done = events.iter().filter(|event| event.forwarded_at_micros.is_some()).count();
            (done >= count).then_some(events)
        })
    }
}

impl Drop for KafkaProxy {
    fn drop(&mut self) {
        self.shared.closed.store(true, Ordering::Relaxed);
        for listener in &self.listeners {
            // Wake the accept thread so that it sees the `closed` flag.
            if let Ok(address) = listener.local_addr() {
                drop(TcpStream::connect(address));
            }
        }
    }
}

fn accept(listener: &TcpListener, index: usize, broker: SocketAddr, shared: &Arc<Shared>) {
    for client in listener.incoming() {
        if shared.closed.load(Ordering::Relaxed) {
            return;
        }
        let Ok(client) = client else { continue };
        if shared.refuses.load(Ordering::Relaxed) {
            continue;
        }
        let Ok(client) = tls::decrypted(client, shared.tls.get()) else { continue };
        // If the broker is down, close the client's connection immediately.
        let Ok(broker) = TcpStream::connect(broker) else { continue };
        let shared = Arc::clone(shared);
        thread::spawn(move || {
            // An error means that one side has closed. Close both.
            drop(Link::run(index, &client, &broker, &shared));
            drop(broker.shutdown(Shutdown::Both));
            drop(client.shutdown(Shutdown::Both));
        });
    }
}

/// A request whose response is outstanding.
#[derive(Debug)]
struct Pending {
    header: Header,
    received: Received,
    rewrites: Vec<Rewrite>,
    drops_response: bool,
}

impl Pending {
    /// Changes the response as planned. Returns whether the client gets it.
    fn apply(&self, response: &mut Vec<u8>, injector: &Injector) -> bool {
        self.rewrites.iter().for_each(|rewrite| rewrite.apply(response));
        let error = injector.inject(&self.received, Failure::Error, || {
            let convert = error_reply::for_api(self.header.api()?)?;
            convert(response, self.header.version)
                .inspect_err(|error| eprintln!("no error reply for {:?}: {error}", self.header))
                .ok()?
        });
        if let Some(error) = error {
            *response = error;
        }
        !self.drops_response && !injector.injects(&self.received, Failure::LostReply)
    }
}

/// State shared by both directions of a connection.
#[derive(Debug, Default)]
struct Link {
    /// The number of the broker.
    index: usize,
    responses: AtomicU64,
    /// By correlation ID.
    pending: Mutex<HashMap<[u8; 4], Pending>>,
}

impl Link {
    fn run(
        index: usize,
        client: &TcpStream,
        broker: &TcpStream,
        shared: &Arc<Shared>,
    ) -> Result<()> {
        client.set_nodelay(true)?;
        broker.set_nodelay(true)?;
        let link = Arc::new(Self { index, ..Self::default() });
        let (from, to) = (broker.try_clone()?, client.try_clone()?);
        let back = Arc::clone(&link);
        let of_proxy = Arc::clone(shared);
        thread::spawn(move || back.forward_responses(from, &to, &of_proxy));
        link.forward_requests(client, broker, shared)
    }

    fn forward_requests(
        &self,
        mut client: &TcpStream,
        mut broker: &TcpStream,
        shared: &Shared,
    ) -> Result<()> {
        let mut frame = Vec::new();
        loop {
            read_frame(&mut client, &mut frame)?;
            let header = Header::of(&frame)?;
            *shared.plan().requests.entry(header.api_key).or_default() += 1;

            let received = shared.injector.receive(header.describe(&frame));
            if shared.injector.injects(&received, Failure::LostRequest) {
                return Ok(());
            }
            if shared.holds(&frame) {
                return wait::until("the request is released", || !shared.holds(&frame));
            }

            let mut rewrites = shared.plan().rewrites.clone();
            rewrites.retain(|rewrite| rewrite.api_key == header.api_key);
            rewrite_request(&mut frame, shared);
            let due = match header.api_key {
                END_TXN => take_fault(shared, &header.body(&frame)?),
                _ => None,
            };

            let drops_response = matches!(due, Some((EndTxnFault::DropResponse, _)));
            let pending = Pending { header, received, rewrites, drops_response };
            self.pending().insert(header.correlation_id, pending);
            let Some((fault, event)) = due else {
                broker.write_all(&frame)?;
                continue;
            };

            match fault {
                EndTxnFault::Hold(time) => thread::sleep(time),
                EndTxnFault::DropResponse => {}
                EndTxnFault::CutAndForwardLate(time) => {
                    client.shutdown(Shutdown::Both)?;
                    thread::sleep(time);
                }
            }

            let answered = self.responses.load(Ordering::Acquire);
            broker.write_all(&frame)?;
            if let Some(event) = shared.plan().events.get_mut(event) {
                event.forwarded_at_micros = Some(now_micros());
            }

            if matches!(fault, EndTxnFault::CutAndForwardLate(_)) {
                // Wait for the response, because the broker may discard unread data when the
                // connection closes.
                let end = Instant::now() + Duration::from_secs(5);
                while self.responses.load(Ordering::Acquire) == answered && Instant::now() < end {
                    thread::sleep(Duration::from_millis(10));
                }
                return Ok(());
            }
        }
    }

    fn pending(&self) -> MutexGuard<'_, HashMap<[u8; 4], Pending>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forwards responses until the broker disconnects. Keeps reading after the client has gone, so
    /// that the broker still processes a delayed request.
    fn forward_responses(&self, mut broker: TcpStream, client: &TcpStream, shared: &Shared) {
        let mut frame = Vec::new();
        while read_frame(&mut broker, &mut frame).is_ok() {
            self.responses.fetch_add(1, Ordering::Release);
            let pending = frame.get(4..8).and_then(|id| self.pending().remove(id));
            if let Some(Pending { header, .. }) = &pending
                && header.api() == Some(ApiKey::Fetch)
                && let Some(served) = shared.plan().served.get_mut(self.index)
                && let Err(error) = served.add(&frame, header.version)
            {
                eprintln!("cannot count the response to {header:?}: {error}");
            }
            if pending.is_none_or(|pending| pending.apply(&mut frame, &shared.injector)) {
                // A client that has gone uses no more bandwidth.
                drop(shared.from_brokers.write(client, &frame));
            } else {
                drop(client.shutdown(Shutdown::Both));
            }
        }
        drop(client.shutdown(Shutdown::Both));
    }
}

fn rewrite_request(request: &mut [u8], shared: &Shared) {
    let is_due = |rewrite: &mut Rewrite| request.get(4..6) == Some(&rewrite.api_key.to_be_bytes());
    let due = shared.plan().request_rewrite.take_if(is_due);
    if let Some(rewrite) = due {
        rewrite.apply(request);
        thread::sleep(REWRITE_DELAY);
    }
}

fn take_fault(shared: &Shared, end: &EndTxnRequest) -> Option<(EndTxnFault, usize)> {
    let mut plan = shared.plan();
    // The producer must not reuse its epoch after such a failure, so a matching request is a retry.
    for event in plan.events.iter_mut().filter(|event| event.matches(end)) {
        event.repeated += 1;
    }
    let (fault, ending) = plan.armed?;
    if ending != Ending::of(end) {
        return None;
    }
    plan.armed = None;
    plan.events.push(FaultEvent {
        fault,
        ending,
        transactional_id: end.transactional_id.to_string(),
        producer_id: *end.producer_id,
        producer_epoch: end.producer_epoch,
        received_at_micros: now_micros(),
        forwarded_at_micros: None,
        repeated: 0,
    });
    Some((fault, plan.events.len() - 1))
}

fn now_micros() -> u128 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_micros()
}

/// Reads a frame, including its four-byte length prefix.
fn read_frame(from: &mut impl std::io::Read, frame: &mut Vec<u8>) -> Result<()> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let size = usize::try_from(i32::from_be_bytes(length)).context("a negative length")?;
    ensure!(size <= LARGEST_FRAME, "frame too large: {size} bytes");
    frame.clear();
    frame.extend_from_slice(&length);
    let read = from.take(u64::try_from(size)?).read_to_end(frame)?;
    ensure!(read == size, "the connection ended inside a frame");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a fake broker that responds to each request with its correlation ID.
    fn broker() -> (u16, std::sync::mpsc::Receiver<Vec<u8>>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let (sender, received) = std::sync::mpsc::sync_channel(16);
        thread::spawn(move || {
            for stream in listener.incoming() {
                let (mut stream, sender) = (stream.unwrap(), sender.clone());
                thread::spawn(move || {
                    let mut frame = Vec::new();
                    while read_frame(&mut stream, &mut frame).is_ok() {
                        sender.send(frame.clone()).unwrap();
                        let response = [&[0, 0, 0, 4], &frame[8..12]].concat();
                        drop(stream.write_all(&response));
                    }
                });
            }
        });
        (port, received)
    }

    fn request(ending: u8) -> Vec<u8> {
        let mut request = vec![0, 0, 0, 0, 0, 26, 0, 1, 0, 0, 0, 9, 0, 2, b'r', b'd'];
        request.extend([0, 2, b't', b'w', 0, 0, 0, 0, 0, 0, 0, 5, 0, 3, ending]);
        let length = u32::try_from(request.len() - 4).unwrap();
        request[..4].copy_from_slice(&length.to_be_bytes());
        request
    }

    #[test]
    fn each_fault_happens_once_and_forwards_the_request_once() {
        let (port, received) = broker();
        let proxy = KafkaProxy::reserve(1).unwrap();
        proxy.serve(&[port]).unwrap();
        let address = ("127.0.0.1", proxy.ports().unwrap()[0]);
        let delay = Duration::from_millis(300);
        let faults = [
            EndTxnFault::Hold(delay),
            EndTxnFault::DropResponse,
            EndTxnFault::CutAndForwardLate(delay),
        ];
        for (round, fault) in faults.into_iter().enumerate() {
            proxy.arm(fault, Ending::Abort);
            let mut client = TcpStream::connect(address).unwrap();
            let mut response = Vec::new();
            client.write_all(&request(1)).unwrap();
            read_frame(&mut client, &mut response).unwrap();
            client.write_all(&request(0)).unwrap();
            let answered = read_frame(&mut client, &mut response).is_ok();
            assert_eq!(answered, matches!(fault, EndTxnFault::Hold(_)), "{fault:?}");
            let events = proxy.wait_events(round + 1, Duration::from_secs(5)).unwrap();
            let event = &events[round];
            assert_eq!((event.fault, event.ending), (fault, Ending::Abort));
            let producer = (&*event.transactional_id, event.producer_id, event.producer_epoch);
            assert_eq!(producer, ("tw", 5, 3));
            let held = event.forwarded_at_micros.unwrap() - event.received_at_micros;
            assert_eq!(held >= delay.as_micros(), fault != EndTxnFault::DropResponse);
            for ending in [1, 0] {
                let forwarded = received.recv_timeout(Duration::from_secs(5)).unwrap();
                assert_eq!(forwarded, request(ending));
            }
        }
        assert!(received.recv_timeout(Duration::from_millis(100)).is_err());
        assert_eq!(proxy.requests(END_TXN), 6);
    }
}
