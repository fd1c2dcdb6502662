//! The console's listener, with its limits on connections, time and header size.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tidewire_access::{TokenlessPolicy, is_loopback};
use tidewire_client::{AdminClient, CommandError};
use tidewire_tls::HttpsAcceptor;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::either::Either;

use crate::context::App;
use crate::guard::AllowedHosts;
use crate::routes;
use crate::session::Sessions;

/// The most connections that are served at once. Further connections wait in the listen queue.
const CONNECTIONS_MAX: usize = 512;
/// The largest request header, including the cookies of other applications on the same host.
const HEADER_BYTES_MAX: usize = 64 << 10;
/// Limits the lookup of the visitor, the TLS handshake, the request header, and the idle time
/// between requests.
const HEADER_TIMEOUT: Duration = Duration::from_secs(15);
/// Pause after a failed `accept`, which usually means that no file descriptor is free.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How the console accepts connections.
#[derive(Debug, Default)]
pub struct ConsoleSettings {
    /// `HOST:PORT`. `:PORT` means all IPv4 interfaces.
    pub listen: String,
    /// Host names under which users open the console, besides `localhost` and the one in `listen`.
    pub hosts: Vec<String>,
    /// Enables HTTPS.
    pub tls: Option<HttpsAcceptor>,
    /// Permits plain HTTP on an address other than loopback.
    pub allow_http: bool,
    /// Lets every visitor use a cluster that admits the console without a token.
    pub allow_anyone: bool,
}

/// A console that has bound its port.
#[derive(Debug)]
pub struct Console {
    socket: TcpListener,
    address: SocketAddr,
    tls: Option<Arc<HttpsAcceptor>>,
    tokenless: TokenlessPolicy,
    routes: Router,
}

impl Console {
    /// Binds the port. `client` must have no token, because every visitor could use it.
    ///
    /// # Errors
    /// If the address is unusable, or would expose plain HTTP without `allow_http`.
    pub async fn bind(
        settings: ConsoleSettings,
        client: AdminClient,
    ) -> Result<Self, CommandError> {
        let ConsoleSettings { listen, mut hosts, tls, allow_http, allow_anyone } = settings;
        let object = format!("console address {listen}");
        let unusable = |error| {
            CommandError::invalid(&object, format_args!("cannot listen: {error}"))
                .remedy("use HOST:PORT with an address of this machine and a free port")
        };
        let any = if listen.starts_with(':') { "0.0.0.0" } else { "" };
        let socket = TcpListener::bind(format!("{any}{listen}")).await.map_err(unusable)?;
        let address = socket.local_addr().map_err(unusable)?;
        if tls.is_none() && !allow_http && !is_loopback(address) {
            let reason = "is not a loopback address, so tokens would travel in plaintext";
            return Err(CommandError::invalid(object, reason).remedy(
                "add --tls-cert and --tls-key, or --allow-http behind a proxy that terminates TLS",
            ));
        }

        let tokenless = if allow_anyone {
            TokenlessPolicy::Anyone
        } else {
            TokenlessPolicy::trusted_users(address).unwrap_or_else(|error| {
                tracing::warn!(%error, "every visitor of the console needs a token");
                TokenlessPolicy::TokenRequired
            })
        };

        hosts.push(listen);
        let app = App { sessions: Sessions::new(client, address.port()), samples: <_>::default() };
        let routes = routes::router(app, AllowedHosts::new(&hosts));
        Ok(Self { socket, address, tls: tls.map(Arc::new), tokenless, routes })
    }

    /// Returns the URL of the listening address.
    #[must_use]
    pub fn url(&self) -> String {
        format!("{}://{}", if self.tls.is_some() { "https" } else { "http" }, self.address)
    }

    /// Serves requests until the future is dropped.
    pub async fn serve(self) -> ! {
        let mut connections = JoinSet::new();
        loop {
            while connections.try_join_next().is_some() {}
            if connections.len() >= CONNECTIONS_MAX {
                connections.join_next().await;
            }
            match self.socket.accept().await {
                Ok((tcp, _)) => {
                    let routes = self.routes.clone();
                    connections.spawn(connection(tcp, self.tls.clone(), self.tokenless, routes));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection to the console");
                    tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
                }
            }
        }
    }
}

async fn connection(
    tcp: TcpStream,
    tls: Option<Arc<HttpsAcceptor>>,
    tokenless: TokenlessPolicy,
    routes: Router,
) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    let verdict = timeout(HEADER_TIMEOUT, tokenless.judge(&tcp)).await?;
    let routes = TowerToHyperService::new(routes);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(verdict.clone());
        routes.call(request)
    });

    let stream = match tls {
        Some(tls) => timeout(HEADER_TIMEOUT, tls.accept(tcp)).await??,
        None => Either::Left(tcp),
    };
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    http.max_buf_size(HEADER_BYTES_MAX);
    let served = http.serve_connection(TokioIo::new(stream), service);
    served.await.map_err(io::Error::other)
}
