//! Opens the byte stream to a broker, with the task's socket properties.

use std::net::SocketAddr;
use std::time::Duration;
use std::{fmt, io};

use futures::future::select_ok;
use rustls::pki_types::ServerName;
use tidewire_kafka::{KafkaSettings, host_name};
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use super::{BrokerPeer, BrokerStream, RESPONSE_TIMEOUT, pause_until};

/// The delay between the attempts for the addresses of one host name.
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);

/// The host and port of a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BrokerAddress {
    host: String,
    port: u16,
}

impl BrokerAddress {
    /// Takes an address from a response. An invalid port becomes 0, which refuses connections.
    pub(crate) fn new(host: &str, port: i32) -> Self {
        Self {
            host: host.trim_matches(['[', ']']).to_owned(),
            port: u16::try_from(port).unwrap_or(0),
        }
    }

    /// Parses `host:port`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if text.contains('/') {
            return None;
        }
        let (host, port) = text.rsplit_once(':')?;
        Some(Self::new(host, port.parse().ok()?))
    }
}

impl fmt::Display for BrokerAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') {
            write!(out, "[{host}]:{port}")
        } else {
            write!(out, "{host}:{port}")
        }
    }
}

pub(super) async fn connect(
    BrokerPeer { connector, address }: &BrokerPeer,
) -> io::Result<Box<dyn BrokerStream>> {
    let settings = &connector.settings;
    let set_up = async {
        let stream = connect_to_host(address, settings).await?;
        let Some(config) = connector.tls.clone() else {
            return Ok(Box::new(stream) as Box<dyn BrokerStream>);
        };
        let name = ServerName::try_from(address.host.clone());
        let name = name.map_err(|_| io::Error::other(rustls::Error::UnsupportedNameType))?;
        Ok(Box::new(tokio_rustls::TlsConnector::from(config).connect(name, stream).await?))
    };
    within_setup_timeout(settings, set_up).await
}

/// Returns the IP addresses of a host that `broker.address.family` allows.
async fn resolve(address: &BrokerAddress, settings: &KafkaSettings) -> io::Result<Vec<SocketAddr>> {
    let family = settings.property::<String>("broker.address.family");
    let resolved: Vec<_> = lookup_host((address.host.as_str(), address.port))
        .await?
        .filter(|ip| match family.as_deref() {
            Some("v4") => ip.is_ipv4(),
            Some("v6") => ip.is_ipv6(),
            _ => true,
        })
        .collect();
    if resolved.is_empty() {
        return Err(io::Error::other("has no address of the family in broker.address.family"));
    }
    Ok(resolved)
}

/// Returns the name that a reverse lookup gives for each IP address of a host.
pub(super) async fn canonical_names(
    address: &BrokerAddress,
    settings: &KafkaSettings,
) -> io::Result<Vec<BrokerAddress>> {
    let look_up = async {
        let resolved = resolve(address, settings).await?;
        spawn_blocking(move || resolved.into_iter().map(reverse_lookup).collect::<io::Result<_>>())
            .await?
    };
    within_setup_timeout(settings, look_up).await
}

fn reverse_lookup(ip: SocketAddr) -> io::Result<BrokerAddress> {
    Ok(BrokerAddress { host: host_name(ip)?, port: ip.port() })
}

async fn within_setup_timeout<T>(
    settings: &KafkaSettings,
    step: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let limit = settings.duration("socket.connection.setup.timeout.ms");
    timeout(limit.unwrap_or(RESPONSE_TIMEOUT), step)
        .await
        .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "connection setup timed out"))?
}

/// Tries all IP addresses of the host, as `client.dns.lookup: use_all_dns_ips` demands.
async fn connect_to_host(
    address: &BrokerAddress,
    settings: &KafkaSettings,
) -> io::Result<TcpStream> {
    let resolved = resolve(address, settings).await?.into_iter();
    let now = Instant::now();
    let attempts: Vec<_> = resolved
        .zip(0..)
        .map(|(resolved, index)| {
            Box::pin(async move {
                pause_until(now + ATTEMPT_DELAY * index).await;
                new_socket(resolved, settings)?.connect(resolved).await
            })
        })
        .collect();
    let (stream, _) = select_ok(attempts).await?;
    Ok(stream)
}

fn new_socket(address: SocketAddr, settings: &KafkaSettings) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_nodelay(settings.property("socket.nagle.disable").unwrap_or(true))?;
    socket.set_keepalive(settings.property("socket.keepalive.enable").unwrap_or(true))?;
    if let Some(bytes @ 1..) = settings.property("socket.send.buffer.bytes") {
        socket.set_send_buffer_size(bytes)?;
    }
    if let Some(bytes @ 1..) = settings.property("socket.receive.buffer.bytes") {
        socket.set_recv_buffer_size(bytes)?;
    }
    Ok(socket)
}
