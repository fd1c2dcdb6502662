//! The HTTP listener behind `--http-listen`, with its limits on connections, time and header size.

use std::io::Write;
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tidewire_shared::{Fault, FaultKind};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

const CONNECTIONS_MAX: usize = 64;
const HEADER_BYTES_MAX: usize = 16 << 10;
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit of a connection, which carries one request. It disconnects a client that stops
/// reading.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause after a failed `accept`, which usually means that no file descriptor is free.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A running HTTP listener. Dropping it closes the port and all connections.
#[derive(Debug)]
#[must_use]
pub struct HttpListener(AbortHandle);

impl HttpListener {
    /// Serves `routes` on `HOST:PORT`. `:PORT` means all IPv4 interfaces.
    ///
    /// # Errors
    /// If the address is malformed, in use or not local.
    pub async fn start(address: &str, routes: Router) -> Result<Self, Fault> {
        let fault = |error| {
            let message = format!("cannot listen: {error}");
            Fault::new(FaultKind::Configuration, format!("--http-listen {address}"), message)
                .remedy("use HOST:PORT with an address of this machine and a free port")
        };
        let host = if address.starts_with(':') { "0.0.0.0" } else { "" };
        let socket = TcpListener::bind(format!("{host}{address}")).await.map_err(fault)?;
        let address = socket.local_addr().map_err(fault)?;
        tracing::info!(%address, "serving /metrics, /healthz and /readyz over HTTP");
        Ok(Self(tokio::spawn(accept(socket, routes, HEADER_TIMEOUT)).abort_handle()))
    }
}

impl Drop for HttpListener {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn accept(socket: TcpListener, routes: Router, header_timeout: Duration) {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(header_timeout)
        .max_buf_size(HEADER_BYTES_MAX)
        .half_close(true)
        .keep_alive(false);
    let mut connections = JoinSet::new();
    loop {
        let accepted = socket.accept().await;
        // Remove the connections that have ended, so that they do not count towards the limit.
        while connections.try_join_next().is_some() {}
        match accepted {
            Ok((stream, _)) if connections.len() >= CONNECTIONS_MAX => refuse(stream),
            Ok((stream, _)) => {
                let service = TowerToHyperService::new(routes.clone());
                let connection = http.serve_connection(TokioIo::new(stream), service);
                connections.spawn(tokio::time::timeout(CONNECTION_TIMEOUT, connection));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection");
                tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
            }
        }
    }
}

/// Answers without waiting for the request, so that a refused client holds no resources.
fn refuse(stream: TcpStream) {
    let body = format!("too many connections: the limit is {CONNECTIONS_MAX}\n");
    let response = format!(
        "HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    // The socket does not block, and its empty send buffer has space for the response.
    drop(stream.into_std().and_then(|mut stream| stream.write_all(response.as_bytes())));
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tidewire_tls::CertificateRole;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::{Scrape, StatusSource};

    struct Starting;

    impl StatusSource for Starting {
        fn readiness(&self) -> Result<String, String> {
            Err("starting".to_owned())
        }

        fn collect(&self, _: &mut Scrape) {}
    }

    async fn serve(header_timeout: Duration) -> SocketAddr {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(accept(
            socket,
            crate::routes(CertificateRole::Node, "n1", None, &Default::default(), Starting),
            header_timeout,
        ));
        address
    }

    /// Returns everything that the server sends until it closes or resets the connection.
    async fn exchange(address: SocketAddr, request: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        drop(stream.read_to_end(&mut response).await);
        String::from_utf8(response).unwrap()
    }

    async fn get(address: SocketAddr, path: &str) -> String {
        exchange(address, &format!("GET {path} HTTP/1.1\r\n\r\n")).await
    }

    #[tokio::test]
    async fn server_that_is_not_ready_is_healthy_and_says_why() {
        let address = serve(CONNECTION_TIMEOUT).await;
        for (path, status, text) in [
            ("/healthz", 200, "ok\n"),
            ("/readyz", 503, "not ready: starting\n"),
            ("/metrics", 200, "\ntidewire_ready 0\n"),
            ("/", 404, "try /metrics"),
        ] {
            let response = get(address, path).await;
            assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
            assert!(response.contains(text) && !response.contains("certificate"), "{response}");
        }
    }

    #[tokio::test]
    async fn connections_over_the_limit_are_refused_until_others_close() {
        let address = serve(CONNECTION_TIMEOUT).await;
        let mut idle = Vec::new();
        for _ in 0..CONNECTIONS_MAX {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        assert!(
            get(address, "/healthz").await.ends_with("too many connections: the limit is 64\n")
        );
        drop(idle);
        let served = async { while !get(address, "/healthz").await.ends_with("ok\n") {} };
        tokio::time::timeout(CONNECTION_TIMEOUT / 2, served).await.unwrap();
    }

    #[tokio::test]
    async fn unfinished_header_times_out() {
        let address = serve(Duration::from_millis(20)).await;
        for request in ["", "GET /healthz HTTP/1.1\r\n"] {
            let closed = tokio::time::timeout(CONNECTION_TIMEOUT / 2, exchange(address, request));
            assert_eq!(closed.await.unwrap(), "");
        }
    }

    #[tokio::test]
    async fn oversized_header_is_refused() {
        let request = format!("GET /healthz HTTP/1.1\r\nx: {}", "y".repeat(HEADER_BYTES_MAX));
        let response = exchange(serve(CONNECTION_TIMEOUT).await, &request).await;
        assert!(response.starts_with("HTTP/1.1 431"), "{response}");
    }

    #[tokio::test]
    async fn unusable_address_names_the_flag() {
        for address in [&serve(HEADER_TIMEOUT).await.to_string(), "127.0.0.1"] {
            let fault = HttpListener::start(address, Router::new()).await.unwrap_err();
            assert_eq!(fault.object, format!("--http-listen {address}"));
        }
    }
}
