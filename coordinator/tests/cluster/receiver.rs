//! An HTTP or HTTPS server that records the webhook requests it receives.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::routing::post;
use axum::serve::Listener;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tidewire_testbed::authority::Identity;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// A received request.
#[derive(Clone, Debug)]
pub(crate) struct ReceivedRequest {
    pub(crate) uri: Uri,
    pub(crate) headers: HeaderMap,
    pub(crate) body: String,
}

impl ReceivedRequest {
    /// Returns a header's value, or an empty string if it is absent.
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.body).expect("JSON")
    }
}

#[derive(Debug, Default)]
struct ReceiverState {
    posted: Mutex<Vec<ReceivedRequest>>,
    /// Queued responses. Once they are used up, the server returns 200 with `default_body`.
    responses: Mutex<VecDeque<(u16, &'static str)>>,
    default_body: Mutex<&'static str>,
}

/// The server, which stops with the test's runtime.
#[derive(Clone, Debug)]
pub(crate) struct Receiver {
    pub(crate) address: SocketAddr,
    state: Arc<ReceiverState>,
}

impl Receiver {
    pub(crate) async fn http() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        Self::serve(listener, address)
    }

    pub(crate) async fn https(identity: &Identity) -> Self {
        let certificates = CertificateDer::pem_slice_iter(identity.cert.as_bytes());
        let certificates = certificates.collect::<Result<Vec<_>, _>>().expect("certificates");
        let key = PrivateKeyDer::from_pem_slice(identity.key.as_bytes()).expect("a key");
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_no_client_auth()
            .with_single_cert(certificates, key)
            .expect("an identity");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        Self::serve(Encrypted { listener, acceptor: TlsAcceptor::from(Arc::new(config)) }, address)
    }

    fn serve(listener: impl Listener<Addr = SocketAddr>, address: SocketAddr) -> Self {
        let state = Arc::new(ReceiverState::default());
        let router =
            Router::new().route("/{*path}", post(handle_request)).with_state(Arc::clone(&state));
        tokio::spawn(async move { axum::serve(listener, router).await });
        Self { address, state }
    }

    /// Sets the next responses and the body of the default 200 response.
    pub(crate) fn respond_with(&self, next: &[(u16, &'static str)], default_body: &'static str) {
        *self.state.responses.lock().expect("lock") = next.iter().copied().collect();
        *self.state.default_body.lock().expect("lock") = default_body;
    }

    /// Returns all received requests.
    pub(crate) fn posted(&self) -> Vec<ReceivedRequest> {
        self.state.posted.lock().expect("lock").clone()
    }

    /// Returns the latest request.
    pub(crate) fn last(&self) -> ReceivedRequest {
        self.posted().pop().expect("a request was received")
    }
}

async fn handle_request(
    State(state): State<Arc<ReceiverState>>,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> (StatusCode, [(&'static str, &'static str); 1], &'static str) {
    let body = String::from_utf8(body.to_vec()).expect("UTF-8");
    state.posted.lock().expect("lock").push(ReceivedRequest { uri, headers, body });
    let default_body = *state.default_body.lock().expect("lock");
    let (status, text) =
        state.responses.lock().expect("lock").pop_front().unwrap_or((200, default_body));
    let status = StatusCode::from_u16(status).expect("a status");
    // The redirect target is served too, so following it would record another request.
    (status, [("location", "/followed")], text)
}

struct Encrypted {
    listener: TcpListener,
    acceptor: TlsAcceptor,
}

impl Listener for Encrypted {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        loop {
            let Ok((stream, address)) = self.listener.accept().await else { continue };
            // The handshake fails if the client does not trust the certificate.
            if let Ok(stream) = self.acceptor.accept(stream).await {
                return (stream, address);
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<Self::Addr> {
        self.listener.local_addr()
    }
}
