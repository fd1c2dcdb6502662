//! Opens gRPC channels to coordinators.
//!
//! A dialer that uses TLS does so for every address, even one that starts with `http://`. Neither a
//! redirect nor a failed handshake can downgrade a connection.

use std::error::Error;
use std::future::ready;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tidewire_shared::{Fault, FaultKind};
use tokio::io::AsyncBufReadExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};
use tower::util::BoxService;
use tower::{BoxError, ServiceExt, service_fn};

use crate::issue::MemberCertificate;
use crate::pem::PemFile;
use crate::resolver::RESOLVER;
use crate::verify::{ServerTrust, explain};
use crate::{CertificateRole, ClusterTlsMode, MemberCredentials, TlsConfig, insecure_warning};

/// Default time limit for the TCP and TLS handshakes together. It starts after the DNS lookup.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Default HTTP/2 keepalive interval and timeout. A dead host is detected after twice this time.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

type Stream = TokioIo<Either<TcpStream, TlsStream<TcpStream>>>;
type Connector = BoxService<Uri, Stream, BoxError>;

/// Creates channels to coordinators. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Dialer {
    tls: Option<ClientTls>,
    connect_timeout: Duration,
    keepalive: Duration,
}

#[derive(Clone, Debug)]
enum ClientTls {
    Member(MemberCredentials),
    Fixed(Arc<ClientConfig>),
}

impl Dialer {
    fn new(tls: Option<ClientTls>) -> Self {
        Self { tls, connect_timeout: CONNECT_TIMEOUT, keepalive: KEEPALIVE_INTERVAL }
    }

    /// Creates a dialer without TLS.
    #[must_use]
    pub fn plaintext() -> Self {
        Self::new(None)
    }

    /// Creates the dialer of a coordinator or node, and logs a warning unless it requires TLS.
    ///
    /// # Errors
    /// See [`MemberCredentials::load`].
    pub fn for_member(
        config: Option<&TlsConfig>,
        role: CertificateRole,
        name: &str,
    ) -> Result<Self, Fault> {
        Self::for_member_in(None, config, role, name)
    }

    /// Like [`Dialer::for_member`], for a member that may have a data directory.
    ///
    /// # Errors
    /// See [`MemberCredentials::load_in`].
    pub fn for_member_in(
        data_dir: Option<&Path>,
        config: Option<&TlsConfig>,
        role: CertificateRole,
        name: &str,
    ) -> Result<Self, Fault> {
        let credentials = config
            .map(|config| MemberCredentials::load_in(data_dir, config, role, name))
            .transpose()?;
        if let Some(warning) = insecure_warning(config.map(|config| config.mode)) {
            // One process can be both a coordinator and a node.
            static WARNED: Once = Once::new();
            WARNED.call_once(|| tracing::warn!("{warning}"));
        }
        Ok(Self::new(credentials.map(ClientTls::Member)))
    }

    /// Creates the dialer of an API client, which also verifies the coordinator's host name.
    ///
    /// # Errors
    /// If a file is unusable.
    pub fn client(ca: &Path, cert_and_key: Option<(&Path, &Path)>) -> Result<Self, Fault> {
        let trust = ServerTrust::CaAndHost(PemFile::read("CA file", ca)?.roots()?);
        let certificate = cert_and_key.map(|(cert, key)| {
            PemFile::read("certificate", cert)?.with_key(&PemFile::read("key", key)?)
        });
        Ok(Self::new(Some(ClientTls::Fixed(trust.client_config(certificate.transpose()?)))))
    }

    /// Creates a dialer that knows the cluster's CA only by its [`crate::fingerprint`].
    #[must_use]
    pub fn pinned(ca_fingerprint: [u8; 32]) -> Self {
        Self::new(Some(ClientTls::Fixed(ServerTrust::Pinned(ca_fingerprint).client_config(None))))
    }

    /// Sets the time limit for connecting and the HTTP/2 keepalive interval.
    #[must_use]
    pub fn with_timeouts(self, connect_timeout: Duration, keepalive: Duration) -> Self {
        Self { connect_timeout, keepalive, ..self }
    }

    /// Returns the member's credentials, if it has TLS settings.
    #[must_use]
    pub fn credentials(&self) -> Option<&MemberCredentials> {
        match self.tls.as_ref()? {
            ClientTls::Member(credentials) => Some(credentials),
            ClientTls::Fixed(_) => None,
        }
    }

    /// Returns the member's mode, if it has TLS settings.
    #[must_use]
    pub fn mode(&self) -> Option<ClusterTlsMode> {
        self.credentials().map(MemberCredentials::mode)
    }

    /// Whether every channel of this dialer is encrypted.
    #[must_use]
    pub fn uses_tls(&self) -> bool {
        self.tls.is_some() && self.mode() != Some(ClusterTlsMode::Allow)
    }

    /// Returns a channel that connects on first use. Each reconnect uses the current certificates.
    ///
    /// # Errors
    /// If `address` is neither `host:port` nor a URL that this dialer can connect to.
    pub fn channel(&self, address: &str) -> Result<Channel, Fault> {
        let (endpoint, connector) = self.endpoint(address)?;
        Ok(endpoint.connect_with_connector_lazy(connector))
    }

    /// Returns a connected channel.
    ///
    /// # Errors
    /// If `address` is invalid, the coordinator is unreachable or the handshake fails.
    pub async fn connect(&self, address: &str) -> Result<Channel, Fault> {
        Ok(self.connect_with_local_address(address).await?.0)
    }

    /// Like [`Self::connect`], but also returns the local address of the channel's first
    /// connection.
    ///
    /// # Errors
    /// See [`Self::connect`].
    pub async fn connect_with_local_address(
        &self,
        address: &str,
    ) -> Result<(Channel, Option<SocketAddr>), Fault> {
        let (endpoint, connector) = self.endpoint(address)?;
        let first_address = Arc::new(OnceLock::new());
        let recorded = Arc::clone(&first_address);
        let connector = connector.map_response(move |stream: Stream| {
            recorded.get_or_init(|| local_address(&stream));
            stream
        });
        let channel = endpoint.connect_with_connector(connector).await.map_err(|error| {
            let cause = causes(&error).last().unwrap_or(&error);
            // The connector reports a TLS error as a `Fault`. Any other cause becomes one here.
            cause.downcast_ref().cloned().unwrap_or_else(|| {
                let message = format!("cannot connect: {cause}");
                Fault::new(FaultKind::Coordination, format!("coordinator {address}"), message)
                    .remedy("check the address, and that the coordinator is running")
            })
        })?;
        Ok((channel, first_address.get().copied().flatten()))
    }

    fn endpoint(&self, address: &str) -> Result<(Endpoint, Connector), Fault> {
        let fault = |message: &str| {
            Fault::new(FaultKind::Configuration, format!("endpoint {address}"), message)
        };
        let invalid = || {
            fault("is not a valid address")
                .remedy("use the form https://HOST:PORT, or http://HOST:PORT without TLS")
        };
        let (scheme, rest) = address.split_once("://").unwrap_or(("http", address));
        let tls = if scheme.eq_ignore_ascii_case("https") {
            Some(self.tls.clone().ok_or_else(|| {
                fault("uses TLS, but no CA certificate is configured").remedy(
                    "pass the cluster's CA file with --ca; a node also needs --cert and --key",
                )
            })?)
        } else if self.uses_tls() {
            self.tls.clone()
        } else {
            None
        };
        // With an https URI, tonic would add its own TLS, whose certificates cannot be replaced.
        let mut endpoint = Endpoint::from_shared(format!("http://{rest}"))
            .map_err(|_| invalid())?
            .http2_keep_alive_interval(self.keepalive)
            .keep_alive_timeout(self.keepalive)
            .keep_alive_while_idle(true);
        if tls.is_some() {
            endpoint = endpoint.origin(format!("https://{rest}").parse().map_err(|_| invalid())?);
        }

        let timeout = self.connect_timeout;
        let connector = service_fn(move |uri| connect(uri, tls.clone(), timeout));
        Ok((endpoint, BoxService::new(connector)))
    }
}

async fn connect(uri: Uri, tls: Option<ClientTls>, timeout: Duration) -> Result<Stream, BoxError> {
    let addresses = RESOLVER.resolve(host_of(&uri)).await?;
    let resolved = service_fn(move |_: Name| ready(io::Result::Ok(addresses.clone().into_iter())));
    let mut connector = HttpConnector::new_with_resolver(resolved);
    connector.set_nodelay(true);
    // The connector divides this time among the addresses.
    connector.set_connect_timeout(Some(timeout));

    let handshakes = async {
        let tcp = connector.oneshot(uri.clone()).await?.into_inner();
        Ok(TokioIo::new(match tls {
            None => Either::Left(tcp),
            Some(tls) => Either::Right(tls.connect(&uri, tcp).await?),
        }))
    };
    tokio::time::timeout(timeout, handshakes)
        .await
        .map_err(|_| io::Error::from(ErrorKind::TimedOut))?
}

fn local_address(stream: &Stream) -> Option<SocketAddr> {
    match stream.inner() {
        Either::Left(tcp) => tcp.local_addr().ok(),
        Either::Right(tls) => tls.get_ref().0.local_addr().ok(),
    }
}

fn host_of(uri: &Uri) -> &str {
    uri.host().unwrap_or_default().trim_matches(['[', ']'])
}

/// Describes the failed or pending DNS lookup that keeps a dialer from connecting to `address`, if
/// any.
#[must_use]
pub fn dns_problem(address: &str) -> Option<String> {
    RESOLVER.problem(host_of(&address.parse().ok()?))
}

impl ClientTls {
    async fn connect(self, uri: &Uri, tcp: TcpStream) -> Result<TlsStream<TcpStream>, BoxError> {
        let config = match &self {
            Self::Member(credentials) => Arc::clone(&credentials.current().client),
            Self::Fixed(config) => Arc::clone(config),
        };
        let host = ServerName::try_from(host_of(uri).to_owned())?;
        let stream = handshake(config, host, tcp).await.map_err(|error| describe(uri, error))?;
        if let Self::Member(credentials) = &self
            && let Some([leaf, ..]) = stream.get_ref().1.peer_certificates()
            && MemberCertificate::parse(leaf)
                .is_some_and(|certificate| credentials.is_revoked(&certificate))
        {
            let remedy = "stop it, or give it a certificate that was issued after the revocation";
            return Err(coordinator_fault(uri, "its TLS certificate was revoked", remedy));
        }
        Ok(stream)
    }
}

async fn handshake(
    config: Arc<ClientConfig>,
    host: ServerName<'static>,
    tcp: TcpStream,
) -> io::Result<TlsStream<TcpStream>> {
    let has_certificate = config.client_auth_cert_resolver.has_certs();
    let mut stream = TlsConnector::from(config).connect(host, tcp).await?;
    // In TLS 1.3 the client finishes before the server has checked its certificate. Waiting for the
    // server's HTTP/2 settings makes a rejection a connect error instead of a broken request.
    if has_certificate {
        stream.fill_buf().await?;
    }
    Ok(stream)
}

/// Converts a TLS error to a [`Fault`]. I/O errors may be temporary and remain I/O errors.
fn describe(uri: &Uri, error: io::Error) -> BoxError {
    let (message, remedy) = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(error @ rustls::Error::InvalidCertificate(_)) => {
            let (problem, remedy) = explain(error);
            (format!("its TLS certificate {problem}"), remedy)
        }
        Some(rustls::Error::InvalidMessage(_)) => (
            "does not use TLS: it answered in plaintext".to_owned(),
            "start the coordinator with --ca, --cert and --key, or connect with http:// and \
             without --ca; see docs/guides/tls.md to secure a running cluster",
        ),
        Some(rustls::Error::AlertReceived(alert)) => (
            format!("rejected the TLS handshake ({alert:?})"),
            "check that the certificate in --cert has not expired and that the coordinator trusts \
             its CA",
        ),
        Some(other) => (
            format!("the TLS handshake failed: {other}"),
            "check that the address is a coordinator's",
        ),
        None if error.kind() == ErrorKind::UnexpectedEof => {
            let message = "the connection was closed during the TLS handshake";
            return io::Error::new(error.kind(), message).into();
        }
        None => return error.into(),
    };
    coordinator_fault(uri, &message, remedy)
}

fn coordinator_fault(uri: &Uri, message: &str, remedy: &str) -> BoxError {
    let object =
        format!("coordinator {}", uri.authority().map_or("", |authority| authority.as_str()));
    Fault::new(FaultKind::Configuration, object, message).remedy(remedy).into()
}

/// Returns the TLS error that prevented a call from being sent. An immediate retry will not help.
#[must_use]
pub fn handshake_fault(status: &Status) -> Option<&Fault> {
    causes(status).find_map(|cause| cause.downcast_ref())
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&cause| cause.source())
}
