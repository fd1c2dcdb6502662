//! The handlers of `/metrics`, `/healthz` and `/readyz`.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tidewire_supervisor::MemberSupervisor;
use tidewire_tls::{CertificateRole, MemberCredentials};
use tokio::sync::Semaphore;

use crate::catalog::server;
use crate::process;
use crate::scrape::Scrape;

/// A server's view of its own state. The methods read memory only.
pub trait StatusSource: Send + Sync + 'static {
    /// Says why the server is ready.
    ///
    /// # Errors
    /// The reason why it is not.
    fn readiness(&self) -> Result<String, String>;

    /// Returns a summary for `/healthz/tasks` if no task needs attention.
    ///
    /// # Errors
    /// A line for each task that needs attention, or the reason why the server cannot tell.
    fn task_health(&self) -> Result<String, String> {
        Err("unknown: only the leading coordinator knows the health of tasks".to_owned())
    }

    /// Adds the metrics that are specific to this kind of server.
    fn collect(&self, scrape: &mut Scrape);
}

struct Server {
    role: CertificateRole,
    name: String,
    credentials: Option<MemberCredentials>,
    started: Option<Duration>,
    supervisor: MemberSupervisor,
    source: Box<dyn StatusSource>,
    /// Scrapes are collected one at a time, which bounds their memory and CPU use.
    collecting: Arc<Semaphore>,
}

/// Returns the routes that every server has. A server can merge more into them.
pub fn routes(
    role: CertificateRole,
    name: &str,
    credentials: Option<&MemberCredentials>,
    supervisor: &MemberSupervisor,
    source: impl StatusSource,
) -> Router {
    let server = Server {
        role,
        name: name.to_owned(),
        credentials: credentials.cloned(),
        started: UNIX_EPOCH.elapsed().ok(),
        supervisor: supervisor.clone(),
        source: Box::new(source),
        collecting: Arc::new(Semaphore::new(1)),
    };
    Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(liveness))
        .route("/healthz/tasks", get(task_health))
        .route("/readyz", get(readiness))
        .fallback((StatusCode::NOT_FOUND, "not found: try /metrics, /healthz or /readyz\n"))
        .with_state(Arc::new(server))
}

async fn liveness(State(server): State<Arc<Server>>) -> (StatusCode, String) {
    match server.supervisor.problems().as_slice() {
        [] => (StatusCode::OK, "ok\n".to_owned()),
        problems => (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", problems.join("\n"))),
    }
}

async fn readiness(State(server): State<Arc<Server>>) -> (StatusCode, String) {
    match server.source.readiness() {
        Ok(reason) => (StatusCode::OK, format!("ready: {reason}\n")),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")),
    }
}

async fn task_health(State(server): State<Arc<Server>>) -> (StatusCode, String) {
    match server.source.task_health() {
        Ok(summary) => (StatusCode::OK, format!("{summary}\n")),
        Err(problems) => (StatusCode::SERVICE_UNAVAILABLE, format!("{problems}\n")),
    }
}

async fn metrics(State(server): State<Arc<Server>>) -> Response {
    let permit = Arc::clone(&server.collecting).acquire_owned().await;
    let encoded = tokio::task::spawn_blocking(move || {
        // The permit must outlive the request, which ends early if the client disconnects.
        let _permit = permit;
        server.scrape().encode().map_err(|error| error.to_string())
    });
    match encoded.await.unwrap_or_else(|error| Err(error.to_string())) {
        Ok(text) => ([(CONTENT_TYPE, prometheus::TEXT_FORMAT)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error).into_response(),
    }
}

impl Server {
    fn scrape(&self) -> Scrape {
        let mut scrape = Scrape::default();
        let role = self.role.to_string();
        scrape.add(server::BUILD_INFO, [&role, &self.name, env!("CARGO_PKG_VERSION")], true);
        scrape.add(server::START_TIME, [], self.started);
        scrape.add(server::READY, [], self.source.readiness().is_ok());
        process::collect(&mut scrape);
        if let Some(expiry) = self.credentials.as_ref().map(MemberCredentials::expiry) {
            scrape.add(server::CERTIFICATE_EXPIRY, ["member"], expiry.certificate);
            scrape.add(server::CERTIFICATE_EXPIRY, ["ca"], expiry.ca);
        }
        self.source.collect(&mut scrape);
        scrape
    }
}
