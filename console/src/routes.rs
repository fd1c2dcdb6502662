//! The table of routes, and the steps that every page shares: reading parameters, identifying the
//! user and rendering errors.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{FromRequestParts, RawPathParams, Request, State};
use axum::http::Method;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{self, MethodFilter, MethodRouter};
use tidewire_access::TokenlessVerdict;
use tidewire_client::{AdminErrorCode, Callers, CommandError, ExitStatus};
use tidewire_proto::caller::v1::{Caller, GetCallerRequest};

use crate::context::{App, PageResult, RequestContext};
use crate::guard::{AllowedHosts, guard};
use crate::pages::{
    alerts, audit, cluster, connections, drills, editor, import, secrets, sign_in, task, tasks,
    tokens, wizard,
};
use crate::params::{Params, encode};

const BODY_BYTES_MAX: usize = 2 << 20;
/// The largest body of a request that needs no sign-in.
const PUBLIC_BODY_BYTES_MAX: usize = 16 << 10;
const FIELDS_MAX: usize = 20_000;
/// The error codes for a missing, invalid or revoked token.
const REFUSED_TOKEN: [AdminErrorCode; 2] =
    [AdminErrorCode::Unauthenticated, AdminErrorCode::TooManyFailedLogins];
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
const ASSETS: [(&str, &str, &str); 4] = [
    ("/assets/console.css", "text/css; charset=utf-8", include_str!("../assets/console.css")),
    ("/assets/console.js", "text/javascript; charset=utf-8", include_str!("../assets/console.js")),
    ("/assets/logo.svg", "image/svg+xml", include_str!("../assets/logo.svg")),
    ("/healthz", "text/plain", "ok\n"),
];

pub(crate) fn router(app: App, hosts: AllowedHosts) -> Router {
    let routes = [
        ("/", get(tasks::list)),
        (sign_in::PATH, form(sign_in::sign_in)),
        (sign_in::SIGN_OUT_PATH, post(sign_in::sign_out)),
        ("/new", form(wizard::create)),
        ("/import", form(import::import)),
        ("/drafts/{name}/{step}", form(wizard::step)),
        ("/drafts/{name}/{step}/{rule}", form(wizard::step)),
        ("/drafts/{name}/discard", post(wizard::discard)),
        ("/drafts/{name}/download", get(wizard::download)),
        ("/tasks/{name}", get(task::overview)),
        ("/tasks/{name}/records", get(task::records)),
        ("/tasks/{name}/tables", get(task::tables)),
        ("/tasks/{name}/topics", get(task::topics).merge(post(task::actions::hold_topic))),
        ("/tasks/{name}/groups", get(task::groups)),
        ("/tasks/{name}/partitions", get(task::partitions)),
        ("/tasks/{name}/shards", get(task::shards)),
        ("/tasks/{name}/logs", get(task::logs)),
        ("/tasks/{name}/history", get(task::history)),
        ("/tasks/{name}/precheck", form(task::precheck)),
        ("/tasks/{name}/yaml", get(task::yaml)),
        ("/tasks/{name}/download", get(task::download)),
        ("/tasks/{name}/verify", form(task::verify)),
        ("/tasks/{name}/compare", form(task::compare)),
        ("/tasks/{name}/cutover", form(task::cutover)),
        ("/tasks/{name}/translate", form(task::translate)),
        ("/tasks/{name}/modify", post(wizard::modify)),
        ("/tasks/{name}/snapshot", form(task::actions::snapshot)),
        ("/tasks/{name}/repair", form(task::actions::repair)),
        ("/tasks/{name}/rewind", form(task::actions::rewind)),
        ("/tasks/{name}/recover", form(task::actions::recover)),
        ("/tasks/{name}/release", form(task::actions::release)),
        ("/tasks/{name}/catch-up-and-release", form(task::catch_up::release)),
        ("/tasks/{name}/wait", post(task::catch_up::wait)),
        ("/tasks/{name}/rename", form(task::actions::rename)),
        ("/tasks/{name}/terminate", form(task::actions::terminate)),
        ("/tasks/{name}/delete", form(task::actions::delete)),
        ("/tasks/{name}/{action}", post(task::actions::request)),
        ("/cluster", get(cluster::overview)),
        ("/nodes/{name}/{action}", post(cluster::change_node)),
        ("/certificates", get(cluster::certificates)),
        ("/certificates/revoke", post(cluster::revoke)),
        ("/drills", form(drills::list)),
        ("/drills/{name}", get(drills::report)),
        ("/connections", form(connections::list)),
        ("/connections/{name}", form(editor::connection)),
        ("/connections/{name}/delete", form(connections::delete)),
        ("/new-connection/{kind}", form(editor::create)),
        ("/secrets", form(secrets::list)),
        ("/secrets/{name}/delete", form(secrets::delete)),
        ("/alerts", get(alerts::rules)),
        ("/alerts/rule", form(alerts::edit_rule)),
        ("/alerts/history", get(alerts::history)),
        ("/channels", form(alerts::channels)),
        ("/channels/{name}", form(editor::channel)),
        ("/channels/{name}/delete", form(alerts::delete_channel)),
        ("/new-channel/{kind}", form(editor::create)),
        ("/tokens", form(tokens::list)),
        ("/tokens/{name}/revoke", form(tokens::revoke)),
        ("/audit", get(audit::list)),
    ];

    let assets = ASSETS.map(|(path, media_type, text)| {
        (path, routing::get(async move || ([(CONTENT_TYPE, media_type)], text)))
    });
    let all = routes.into_iter().chain(assets);
    all.fold(Router::new(), |router, (path, route)| router.route(path, route))
        .fallback(form(not_found))
        .with_state(Arc::new(app))
        .layer(axum::middleware::from_fn_with_state(hosts, guard))
}

async fn not_found(cx: Arc<RequestContext>) -> PageResult {
    Err(CommandError::not_found(format!("page {}", cx.uri.path()), "does not exist")
        .remedy("check the address, or choose a page from the navigation"))
}

type Route = MethodRouter<Arc<App>>;
type Handler = Arc<
    dyn Fn(Arc<RequestContext>) -> Pin<Box<dyn Future<Output = PageResult> + Send>> + Send + Sync,
>;

fn get<F: Future<Output = PageResult> + Send + 'static>(
    handler: fn(Arc<RequestContext>) -> F,
) -> Route {
    on(MethodFilter::GET, Arc::new(move |cx| Box::pin(handler(cx))))
}

fn post<F: Future<Output = PageResult> + Send + 'static>(
    handler: fn(Arc<RequestContext>) -> F,
) -> Route {
    on(MethodFilter::POST, Arc::new(move |cx| Box::pin(handler(cx))))
}

/// A page that also receives its own form. It may change something only if `is_post` is set.
fn form<F: Future<Output = PageResult> + Send + 'static>(
    handler: fn(Arc<RequestContext>) -> F,
) -> Route {
    on(MethodFilter::GET.or(MethodFilter::POST), Arc::new(move |cx| Box::pin(handler(cx))))
}

fn on(methods: MethodFilter, handler: Handler) -> Route {
    routing::on(methods, move |State(app), request| serve(app, request, handler))
}

async fn serve(app: Arc<App>, request: Request, handler: Handler) -> Response {
    let (mut parts, body) = request.into_parts();
    let mut path = Params::default();
    if let Ok(segments) = RawPathParams::from_request_parts(&mut parts, &()).await {
        segments.iter().for_each(|(name, value)| path.add(name, value));
    }

    let mut cx = RequestContext {
        session: app.sessions.find(&parts.headers),
        app,
        caller: Caller::default(),
        is_post: parts.method == Method::POST,
        uri: parts.uri,
        headers: parts.headers,
        path,
        params: Params::default(),
    };

    let is_public = [sign_in::PATH, sign_in::SIGN_OUT_PATH].contains(&cx.uri.path());
    if !is_public {
        match identify(&cx, parts.extensions.get()).await {
            Ok(caller) => cx.caller = caller,
            Err(failure) if REFUSED_TOKEN.iter().any(|code| failure.has_code(*code)) => {
                return to_sign_in(&cx);
            }
            Err(failure) => return cx.render_error(&failure),
        }
    }

    let limit = if is_public { PUBLIC_BODY_BYTES_MAX } else { BODY_BYTES_MAX };
    let body = tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, limit)).await;
    let body = body.ok().and_then(Result::ok);
    let Some(body) = body.filter(|body| body.split(|byte| *byte == b'&').count() <= FIELDS_MAX)
    else {
        let failure = CommandError::invalid("form", "is incomplete or too large");
        return cx.render_error(&failure.remedy("send it again with less text"));
    };
    cx.params.add_encoded(&body);
    cx.params.add_query(cx.uri.query().unwrap_or_default(), cx.is_post);

    let cx = Arc::new(cx);
    handler(Arc::clone(&cx)).await.unwrap_or_else(|failure| cx.render_error(&failure))
}

/// Asks the cluster who the caller is. This happens for every request, so that a revoked token ends
/// its sessions at once.
///
/// If the cluster names no token, it has admitted the console's own user or address. The visitor
/// must then be one whom the console admits without a token.
async fn identify(
    cx: &RequestContext,
    visitor: Option<&TokenlessVerdict>,
) -> Result<Caller, CommandError> {
    let caller = cx.reader().call("cluster", GetCallerRequest {}, Callers::get_caller).await?;
    if !caller.token.is_empty() {
        return Ok(caller);
    }

    let visitor = visitor.ok_or_else(|| CommandError::failed("visitor", "has no connection"))?;
    let Some(refusal) = visitor.refusal() else { return Ok(caller) };
    // A cluster that is moving to TLS accepts tokens too, so its visitors can sign in.
    let code = if cx.session.client.is_encrypted() { "unauthenticated" } else { "not_allowed" };
    Err(CommandError::new(ExitStatus::NotAllowed, code, &refusal.object, &refusal.message)
        .remedy(&refusal.remedy))
}

fn to_sign_in(cx: &RequestContext) -> Response {
    // End the session, because polling with a revoked token would count towards the coordinator's
    // limit of failed logins.
    cx.app.sessions.close(&cx.headers);
    let next = match cx.uri.path_and_query() {
        Some(page) if !cx.is_post => page.as_str(),
        _ => "/",
    };
    Redirect::to(&format!("{}?next={}", sign_in::PATH, encode(next))).into_response()
}
