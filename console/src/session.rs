//! Sign-in sessions. The token stays in the console's memory, and the cookie holds only a random
//! ID.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::HeaderMap;
use axum::http::header::COOKIE;
use cookie::{Cookie, SameSite};
use tidewire_client::AdminClient;

use crate::guard::header;
use crate::lru::Lru;
use crate::pages::{ConsoleVerification, WizardDraft};

const SESSION_TIMEOUT: Duration = Duration::from_hours(12);
const SESSIONS_MAX: usize = 1_000;
const DRAFTS_MAX: usize = 20;
const VERIFICATIONS_MAX: usize = 20;

/// What the console keeps for one signed-in browser, or for all admitted visitors of a cluster
/// without tokens.
#[derive(Debug)]
pub(crate) struct BrowserSession {
    pub(crate) client: AdminClient,
    /// Unfinished wizards, by ID.
    pub(crate) drafts: Lru<Arc<tokio::sync::Mutex<WizardDraft>>, DRAFTS_MAX>,
    /// The latest verification of each task, by task ID.
    pub(crate) verifications: Lru<Arc<ConsoleVerification>, VERIFICATIONS_MAX>,
    created: Instant,
}

impl BrowserSession {
    fn new(client: AdminClient) -> Arc<Self> {
        Arc::new(Self {
            client,
            drafts: Lru::default(),
            verifications: Lru::default(),
            created: Instant::now(),
        })
    }
}

/// All sessions.
#[derive(Debug)]
pub(crate) struct Sessions {
    /// The session of requests without a valid cookie. It has no token.
    pub(crate) anonymous: Arc<BrowserSession>,
    signed_in: Lru<Arc<BrowserSession>, SESSIONS_MAX>,
    /// The name of the session cookie. It includes the port, because browsers share cookies between
    /// the ports of a host.
    cookie_name: String,
}

impl Sessions {
    pub(crate) fn new(client: AdminClient, port: u16) -> Self {
        let cookie_name = format!("tidewire-{port}");
        Self { anonymous: BrowserSession::new(client), signed_in: Lru::default(), cookie_name }
    }

    /// Returns the session that a request's cookie names.
    pub(crate) fn find(&self, headers: &HeaderMap) -> Arc<BrowserSession> {
        let session = self.id(headers).and_then(|id| self.signed_in.get(&id));
        let session = session.filter(|session| session.created.elapsed() < SESSION_TIMEOUT);
        session.unwrap_or_else(|| Arc::clone(&self.anonymous))
    }

    /// Replaces a request's session with a new one, and returns the `Set-Cookie` value.
    pub(crate) fn open(&self, headers: &HeaderMap, client: AdminClient) -> String {
        self.close(headers);
        let id = random_id();
        self.signed_in.insert(&id, BrowserSession::new(client));
        self.cookie(headers, id).to_string()
    }

    /// Ends a request's session, and returns the `Set-Cookie` value.
    pub(crate) fn close(&self, headers: &HeaderMap) -> String {
        if let Some(id) = self.id(headers) {
            self.signed_in.remove(&id);
        }
        let mut cookie = self.cookie(headers, String::new());
        cookie.make_removal();
        cookie.to_string()
    }

    fn id(&self, headers: &HeaderMap) -> Option<String> {
        let lines =
            headers.get_all(COOKIE).iter().map(|header| String::from_utf8_lossy(header.as_bytes()));
        let mut cookies = lines.flat_map(Cookie::split_parse).flatten();
        cookies
            .find(|cookie| cookie.name() == self.cookie_name)
            .map(|cookie| cookie.value().to_owned())
    }

    fn cookie(&self, headers: &HeaderMap, id: String) -> Cookie<'_> {
        // Detect HTTPS from the `Origin` header, which also works behind a proxy that terminates
        // TLS.
        let secure = header(headers, "origin").is_some_and(|origin| origin.starts_with("https:"));
        let cookie = Cookie::build((&self.cookie_name, id)).path("/").http_only(true);
        // `Lax` keeps links from chats and mail working. No GET request changes anything.
        cookie.same_site(SameSite::Lax).secure(secure).build()
    }
}

/// Returns 122 bits from the operating system's random number generator.
pub(crate) fn random_id() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}
