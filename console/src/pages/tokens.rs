//! Lists, creates and revokes API tokens.

use std::sync::Arc;

use askama::Template;
use tidewire_client::{CommandError, Tokens, request_id};
use tidewire_proto::token::v1 as pb;

use super::confirm::Confirmation;
use crate::context::{PageResult, RequestContext, redirect};
use crate::format::{FormatText, FormatTime};
use crate::remedy::RenderRemedy;
use crate::sorting::{Headings, SortableColumns};

#[derive(Template)]
#[template(path = "tokens.html")]
struct List<'a> {
    cx: &'a RequestContext,
    tokens: Vec<pb::Token>,
    headings: Headings,
    /// The result of the form. The response is the only place where the new token's secret appears.
    created: Option<Result<pb::CreateTokenResponse, CommandError>>,
}

pub(crate) async fn list(cx: Arc<RequestContext>) -> PageResult {
    cx.require(if cx.is_post { "CreateToken" } else { "ListTokens" })?;
    // List the tokens before creating one, so that a failed listing cannot hide the new token's
    // secret.
    let mut tokens =
        cx.reader().call("tokens", pb::ListTokensRequest {}, Tokens::list_tokens).await?.tokens;
    let mut created = None;
    if cx.is_post {
        let [name, role, ttl] = ["name", "role", "ttl"].map(|name| cx.params.get(name).to_owned());
        let request = pb::CreateTokenRequest { name, role, ttl };
        let result = cx.worker().call_once("token", request, Tokens::create_token).await;
        tokens.splice(..0, result.iter().filter_map(|created| created.token.clone()));
        created = Some(result);
    }

    let headings = SortableColumns::new(&cx.uri, &mut tokens)
        .text("Name", |token| &token.name)
        .text("Role", |token| &token.role)
        .time("Created", |token| token.created_at_ms)
        .time("Expires", |token| token.expires_at_ms.unwrap_or(i64::MAX))
        .unseen("Actions")
        .headings();
    cx.render("Tokens", &List { cx: &cx, tokens, headings, created })
}

pub(crate) async fn revoke(cx: Arc<RequestContext>) -> PageResult {
    cx.require("RevokeToken")?;
    let confirmation = Confirmation::new(&cx, "Revoke token", "/tokens");
    if !confirmation.is_given() {
        return confirmation.ask([
            "Users and scripts with this token lose access at once. This cannot be undone.",
        ]);
    }
    let request = pb::RevokeTokenRequest { request_id: request_id(), name: cx.name() };
    cx.worker().call("token", request, Tokens::revoke_token).await?;
    redirect("/tokens?done=revoked")
}
