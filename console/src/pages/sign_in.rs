//! Signing in with an API token, and signing out.

use std::sync::Arc;

use askama::Template;
use axum::http::header::SET_COOKIE;
use axum::response::{IntoResponse, Redirect};
use tidewire_client::{AdminClient, AdminErrorCode, CALL_TIMEOUT, Callers, CommandError};
use tidewire_proto::caller::v1::GetCallerRequest;

use crate::context::{PageResult, RequestContext};
use crate::format::FormatText;
use crate::remedy::RenderRemedy;

pub(crate) const PATH: &str = "/sign-in";
pub(crate) const SIGN_OUT_PATH: &str = "/sign-out";

#[derive(Template)]
#[template(path = "sign_in.html")]
struct SignIn<'a> {
    next: &'a str,
    failure: Option<CommandError>,
}

pub(crate) async fn sign_in(cx: Arc<RequestContext>) -> PageResult {
    let next = local_path(cx.params.get("next"));
    let mut failure = None;
    if cx.is_post {
        match authenticate(&cx).await {
            Ok(client) => {
                let cookie = cx.app.sessions.open(&cx.headers, client);
                return Ok(([(SET_COOKIE, cookie)], Redirect::to(next)).into_response());
            }
            Err(error) => failure = Some(error),
        }
    }
    cx.render("Sign in", &SignIn { next, failure })
}

pub(crate) async fn sign_out(cx: Arc<RequestContext>) -> PageResult {
    Ok(([(SET_COOKIE, cx.app.sessions.close(&cx.headers))], Redirect::to(PATH)).into_response())
}

async fn authenticate(cx: &RequestContext) -> Result<AdminClient, CommandError> {
    let anonymous = &cx.app.sessions.anonymous.client;
    if !anonymous.is_encrypted() {
        let reason = "was not sent, because the console reaches the coordinators without TLS";
        return Err(CommandError::invalid("the token", reason)
            .remedy("start the console with --ca and https:// endpoints"));
    }
    let client = anonymous.with_token(cx.params.get("token"))?.with_timeout(CALL_TIMEOUT);
    match client.call("cluster", GetCallerRequest {}, Callers::get_caller).await {
        Ok(_) => Ok(client),
        Err(failure) if failure.has_code(AdminErrorCode::Unauthenticated) => {
            Err(failure.remedy("paste the whole token, or ask an administrator for a new one"))
        }
        Err(failure) => Err(failure),
    }
}

/// Returns `next` if it stays on this site, and otherwise the start page.
fn local_path(next: &str) -> &str {
    let is_plain = next.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if is_plain && next.starts_with('/') && !next.starts_with("//") { next } else { "/" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sign_in_never_leads_to_another_site() {
        assert_eq!(local_path("/tasks/orders?minutes=60"), "/tasks/orders?minutes=60");
        for next in [
            "",
            "//other.example",
            "/\\other.example",
            "/\t/other.example",
            "https://other.example",
        ] {
            assert_eq!(local_path(next), "/");
        }
    }
}
