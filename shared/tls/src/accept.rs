//! The coordinator's side of a new connection: detects TLS and identifies the client.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use crate::issue::MemberCertificate;
use crate::{MemberCredentials, PeerIdentity};

/// The first byte of a TLS connection. HTTP/2 in plaintext starts with `PRI`.
const HANDSHAKE_RECORD: u8 = 0x16;

/// An accepted connection, in plaintext or with TLS.
pub type ServerStream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// The connection that a request arrived on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionInfo {
    /// The client's address.
    pub remote: SocketAddr,
    /// Whether the connection is encrypted.
    pub tls: bool,
    /// The member that the client's verified certificate identifies.
    pub peer: Option<PeerIdentity>,
    /// The client's verified certificate.
    pub certificate: Option<Arc<MemberCertificate>>,
}

/// Completes the TLS handshake if the client starts one. The caller applies a timeout.
///
/// A plaintext connection is returned in every mode, so that the caller can refuse its requests
/// with an error that the client can read.
///
/// # Errors
/// If the connection breaks, or either side rejects the other's certificate.
pub async fn accept(
    tcp: TcpStream,
    credentials: Option<&MemberCredentials>,
) -> io::Result<(ServerStream, ConnectionInfo)> {
    tcp.set_nodelay(true)?;
    let remote = tcp.peer_addr()?;
    let mut first = [0];
    if let Some(credentials) = credentials
        && tcp.peek(&mut first).await? == 1
        && first == [HANDSHAKE_RECORD]
    {
        let acceptor = TlsAcceptor::from(Arc::clone(&credentials.current().server));
        let stream = Box::new(acceptor.accept(tcp).await?);
        let (_, session) = stream.get_ref();
        let leaf = session.peer_certificates().and_then(<[_]>::first);
        let certificate = leaf.and_then(|leaf| MemberCertificate::parse(leaf)).map(Arc::new);
        let peer = certificate.as_ref().map(|certificate| certificate.identity.clone());
        return Ok((
            Either::Right(stream),
            ConnectionInfo { remote, tls: true, peer, certificate },
        ));
    }
    Ok((Either::Left(tcp), ConnectionInfo { remote, tls: false, peer: None, certificate: None }))
}
