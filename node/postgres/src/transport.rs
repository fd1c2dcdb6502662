//! The TCP or TLS socket underlying SQL and replication connections.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use rustls::CertificateError;
use rustls::pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use tidewire_delivery::isolation::NetworkIsolation;
use tidewire_shared::documents::spec::TlsMode;
use tidewire_shared::{Fault, FaultKind};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::fault::{connection_error, io_error, protocol_error};
use crate::session::PostgresHost;
use crate::tls::{TlsPolicy, server_end_point};

/// How long sent data may remain unacknowledged before the kernel closes the connection.
#[cfg(target_os = "linux")]
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(20);

/// Idle time before TCP keepalive probes begin.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// A connected socket.
#[derive(Debug)]
pub(crate) enum Transport {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Transport {
    /// Connects to `host` and negotiates TLS according to `tls`. The caller must apply a timeout.
    pub(crate) async fn open(host: &PostgresHost, tls: &TlsPolicy) -> Result<Self, Fault> {
        match tls.mode {
            TlsMode::Disable => Self::open_plain(host).await,
            _ => encrypt(connect(host).await?, host, tls).await,
        }
    }

    /// Connects to `host` without TLS. The caller must apply a timeout.
    pub(crate) async fn open_plain(host: &PostgresHost) -> Result<Self, Fault> {
        connect(host).await.map(Self::Plain)
    }

    /// Whether the connection is encrypted.
    pub(crate) fn is_encrypted(&self) -> bool {
        matches!(self, Self::Tls(_))
    }

    /// Whether the connection is unencrypted and has the same address at both ends.
    pub(crate) fn is_local_plaintext(&self) -> bool {
        matches!(self, Self::Plain(socket) if is_on_this_machine(&SockRef::from(socket)))
    }

    /// Whether the connection is encrypted or uses the loopback interface.
    pub(crate) fn is_private(&self) -> bool {
        match self {
            Self::Tls(_) => true,
            Self::Plain(socket) => socket.peer_addr().is_ok_and(|peer| is_loopback(peer.ip())),
        }
    }

    /// The `tls-server-end-point` channel binding, on TLS.
    pub(crate) fn end_point(&self) -> Option<Vec<u8>> {
        match self {
            Self::Plain(_) => None,
            Self::Tls(stream) => {
                let (_, session) = stream.get_ref();
                server_end_point(session.peer_certificates()?.first()?)
            }
        }
    }
}

fn is_loopback(ip: IpAddr) -> bool {
    #[cfg(test)]
    if ip == tests::REMOTE {
        return false;
    }
    ip.to_canonical().is_loopback()
}

/// Whether the peer has the same IP address as the local endpoint.
pub(crate) fn is_on_this_machine(socket: &socket2::Socket) -> bool {
    ip_address(socket.local_addr())
        .is_some_and(|local| Some(local) == ip_address(socket.peer_addr()))
}

fn ip_address(address: io::Result<socket2::SockAddr>) -> Option<IpAddr> {
    Some(address.ok()?.as_socket()?.ip())
}

/// Fails while a drill isolates this process from the server.
pub(crate) fn check_isolation(address: &str) -> Result<(), Fault> {
    if NetworkIsolation::cuts(address) {
        return Err(connection_error(address, "the connection was cut by a drill"));
    }
    Ok(())
}

async fn connect(host: &PostgresHost) -> Result<TcpStream, Fault> {
    let address = host.to_string();
    check_isolation(&address)?;
    let socket = TcpStream::connect((host.name.as_str(), host.port))
        .await
        .map_err(|error| io_error(&error, &address))?;
    tune(&socket).map_err(|error| io_error(&error, &address))?;
    Ok(socket)
}

fn tune(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let socket = SockRef::from(socket);
    // Enable keepalives, because slot creation can leave the connection idle for hours.
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT))?;
    Ok(())
}

async fn encrypt(
    mut socket: TcpStream,
    host: &PostgresHost,
    tls: &TlsPolicy,
) -> Result<Transport, Fault> {
    let address = host.to_string();
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    socket.write_all(&request).await.map_err(|error| io_error(&error, &address))?;
    // Read exactly one byte, so that any injected plaintext after it is rejected by the TLS layer.
    match socket.read_u8().await.map_err(|error| io_error(&error, &address))? {
        b'S' => {}
        b'N' if tls.mode == TlsMode::Prefer => return Ok(Transport::Plain(socket)),
        b'N' => {
            let message = "the server does not offer TLS";
            return Err(Fault::new(FaultKind::Configuration, address, message)
                .remedy("turn ssl on at the server, or set tls.mode to prefer or disable"));
        }
        _ => return Err(protocol_error(&address, "invalid response to SSLRequest")),
    }
    let name = ServerName::try_from(host.name.clone())
        .map_err(|_| protocol_error(&address, "the host name is not valid in TLS"))?;
    let connector = TlsConnector::from(std::sync::Arc::clone(&tls.config));
    match connector.connect(name, socket).await {
        Ok(stream) => Ok(Transport::Tls(Box::new(stream))),
        Err(error) => Err(handshake_error(&error, &address)),
    }
}

fn handshake_error(error: &io::Error, address: &str) -> Fault {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match inner {
        Some(rustls::Error::InvalidCertificate(reason)) => {
            let (why, remedy) = describe_certificate_error(reason);
            Fault::new(
                FaultKind::Configuration,
                address,
                format!("the server certificate was rejected: {why}"),
            )
            .remedy(remedy)
        }
        _ => io_error(error, address),
    }
}

/// Returns the description and remedy for a server certificate error.
fn describe_certificate_error(reason: &CertificateError) -> (String, &'static str) {
    let is = |known: webpki::Error| matches!(reason, CertificateError::Other(other) if other.0.downcast_ref() == Some(&known));
    match reason {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            ("it has expired".to_owned(), "renew the certificate of the server")
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => (
            "it was issued for another host".to_owned(),
            "use the host name in the certificate, or set tls.mode to verify-ca",
        ),
        CertificateError::UnknownIssuer => (
            "its certificate authority is not trusted".to_owned(),
            "set tls.ca to the authority that signed it",
        ),
        _ if is(webpki::Error::UnsupportedCertVersion) => (
            "it uses X.509 version 1, so its issuer and host name cannot be verified".to_owned(),
            "issue it again with a subjectAltName, or set tls.ca to that certificate itself and tls.mode to verify-ca",
        ),
        _ if is(webpki::Error::CaUsedAsEndEntity) => (
            "it is a CA certificate that is not in tls.ca".to_owned(),
            "set tls.ca to the certificate of the server",
        ),
        other => (other.to_string(), "install a valid certificate on the server"),
    }
}

impl AsyncRead for Transport {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_read(cx, buf),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Transport {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_write(cx, buf),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_write(cx, buf),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_shutdown(cx),
        }
    }
}

#[cfg(test)]
mod tests;
