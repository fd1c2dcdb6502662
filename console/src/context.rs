//! What a handler receives, and how it renders a page or an error.

use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{Html, IntoResponse, Redirect, Response};
use tidewire_client::{AdminClient, CommandError, ExitStatus};
use tidewire_proto::caller::v1::Caller;

use crate::format::FormatText;
use crate::params::Params;
use crate::remedy::RenderRemedy;
use crate::samples::TaskSamples;
use crate::session::{BrowserSession, Sessions};

/// The timeout for reading the cluster's state, which outlasts a leader election. An open page is
/// marked as stale earlier, by its script.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for changes, and for calls that contact a source or a target.
const WORK_TIMEOUT: Duration = Duration::from_secs(120);

/// The confirmations that the query parameter `done` selects.
const NOTICES: [(&str, &str); 9] = [
    ("requested", "The request was recorded."),
    ("started", "The task was created and is starting."),
    ("caught-up", "The task has caught up with what was committed before your request."),
    ("released", "The task has caught up, and its slot is released. Recover the task to continue."),
    ("saved", "Saved."),
    ("modified", "The change was submitted. It takes effect when its precheck has passed."),
    ("deleted", "Deleted."),
    ("revoked", "The token was revoked."),
    ("member-revoked", "The member's certificates were revoked."),
];

/// The result of a handler.
pub(crate) type PageResult = Result<Response, CommandError>;

/// The state that all requests share.
#[derive(Debug)]
pub(crate) struct App {
    pub(crate) sessions: Sessions,
    pub(crate) samples: TaskSamples,
}

/// One request, with its user.
pub(crate) struct RequestContext {
    pub(crate) app: Arc<App>,
    pub(crate) session: Arc<BrowserSession>,
    /// The user's identity and permitted RPCs. No RPC is permitted if the user is not signed in or
    /// the cluster did not answer.
    pub(crate) caller: Caller,
    pub(crate) uri: Uri,
    pub(crate) headers: HeaderMap,
    /// The variable segments of the path.
    pub(crate) path: Params,
    /// The form fields, followed by the query string.
    pub(crate) params: Params,
    pub(crate) is_post: bool,
}

#[derive(Template)]
#[template(path = "layout.html")]
struct Layout<'a> {
    cx: &'a RequestContext,
    title: &'a str,
    notice: Option<&'static str>,
    body: String,
}

#[derive(Template)]
#[template(path = "error.html")]
struct ErrorPage<'a> {
    title: &'a str,
    failure: &'a CommandError,
    /// Whether the page reloads itself until the cluster answers.
    retries: bool,
}

impl RequestContext {
    /// Returns the client for reading the cluster's state.
    pub(crate) fn reader(&self) -> AdminClient {
        self.session.client.with_timeout(READ_TIMEOUT)
    }

    /// Returns the client for changes and other slow calls.
    pub(crate) fn worker(&self) -> AdminClient {
        self.session.client.with_timeout(WORK_TIMEOUT)
    }

    /// Returns the name of the object in the path.
    pub(crate) fn name(&self) -> String {
        self.path.raw("name").to_owned()
    }

    /// Whether the user may call an RPC, such as `PauseTask`.
    pub(crate) fn may(&self, method: &str) -> bool {
        self.caller.methods.iter().any(|allowed| allowed == method)
    }

    /// Refuses a page whose only purpose is an RPC that the user may not call.
    pub(crate) fn require(&self, method: &str) -> Result<(), CommandError> {
        let Caller { token, role, .. } = &self.caller;
        match (self.may(method), token.is_empty()) {
            (true, _) => Ok(()),
            (false, true) => Err(CommandError::not_allowed("this action", "needs an admin token")
                .remedy("secure the cluster, then sign in; see docs/guides/tls.md")),
            (false, false) => {
                let reason = format!("has the role {role}, which does not permit this action");
                Err(CommandError::not_allowed(format!("token {token}"), reason)
                    .remedy("sign in with a token that has a higher role"))
            }
        }
    }

    /// Returns a link to this page with one query parameter changed.
    pub(crate) fn link_with(&self, name: &str, value: impl ToString) -> String {
        format!("?{}", self.params.encode_with(name, &value.to_string()))
    }

    /// Returns the entry of the main navigation to which this page belongs.
    pub(crate) fn section(&self) -> &str {
        match self.uri.path().split('/').nth(1).unwrap_or_default() {
            "tasks" | "drafts" | "new" => "",
            "nodes" | "certificates" | "drills" => "cluster",
            "new-connection" => "connections",
            "channels" | "new-channel" => "alerts",
            section => section,
        }
    }

    pub(crate) fn render(&self, title: &str, body: &impl Template) -> PageResult {
        let done = NOTICES.iter().find(|(key, _)| !self.is_post && *key == self.params.get("done"));
        let page = body.render().and_then(|body| {
            Layout { cx: self, title, notice: done.map(|(_, text)| *text), body }.render()
        });
        let page = page.map_err(|error| CommandError::failed(format!("page {title}"), error))?;
        Ok(Html(page).into_response())
    }

    pub(crate) fn render_error(&self, failure: &CommandError) -> Response {
        let (status, title) = match failure.exit {
            ExitStatus::Usage => (StatusCode::BAD_REQUEST, "Invalid request"),
            ExitStatus::NotFound => (StatusCode::NOT_FOUND, "Not found"),
            ExitStatus::Refused | ExitStatus::PrecheckFailed => (StatusCode::CONFLICT, "Refused"),
            ExitStatus::NotAllowed => (StatusCode::FORBIDDEN, "Not allowed"),
            ExitStatus::Unreachable => (StatusCode::SERVICE_UNAVAILABLE, "Unavailable"),
            ExitStatus::Failed | ExitStatus::Removed => (StatusCode::BAD_GATEWAY, "Request failed"),
        };
        let retries = failure.exit == ExitStatus::Unreachable && !self.is_post;
        match self.render(title, &ErrorPage { title, failure, retries }) {
            Ok(page) => (status, page).into_response(),
            Err(_) => (status, failure.lines()).into_response(),
        }
    }
}

pub(crate) fn redirect(path: &str) -> PageResult {
    Ok(Redirect::to(path).into_response())
}
