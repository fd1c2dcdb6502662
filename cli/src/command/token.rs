//! Implements `tidewire token`.

use serde_json::json;
use tidewire_client::{AdminClient, AdminErrorCode, CommandError, Tokens, request_id};
use tidewire_coordinator::{generate_token, hash_token};
use tidewire_proto::token::v1 as pb;
use tidewire_shared::{Remedy, TokenName};

use super::for_each;
use crate::args::token::TokenSubcommand;
use crate::output::token::{NewTokenView, TokenView, token_list};
use crate::output::{OutputFormat, print, progress, warn};

pub(super) async fn run(
    client: &AdminClient,
    command: TokenSubcommand,
    format: OutputFormat,
) -> Result<(), CommandError> {
    match command {
        TokenSubcommand::Create { name, role, ttl } => {
            create(client, pb::CreateTokenRequest { name: name.into(), role, ttl }, format).await
        }
        TokenSubcommand::List => list(client, format).await,
        TokenSubcommand::Revoke { names } => {
            for_each(&names, format, async |name| revoke(client, name, format).await).await
        }
        TokenSubcommand::Generate => generate(format),
    }
}

async fn create(
    client: &AdminClient,
    request: pb::CreateTokenRequest,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let object = format!("token {}", request.name);
    let response = match client.call_once(&object, request, Tokens::create_token).await {
        Err(failure) if failure.has_code(AdminErrorCode::UnknownOutcome) => {
            let remedy = Remedy::run("check whether the token exists", "tidewire token list")
                .then("revoke it if it does, and create it again");
            return Err(failure.remedy(remedy));
        }
        response => response?,
    };
    if !response.enforced {
        warn(
            format,
            "the cluster does not require TLS, so it also accepts callers without a token",
        );
    }
    let details = TokenView::from(response.token.unwrap_or_default());
    let expiry = details.expiry();
    progress(format, &format!("{object} created (expires: {expiry}); it cannot be shown again"));
    let view = NewTokenView { details, token: response.secret };
    print(format, &view, |_| view.token.clone())
}

async fn list(client: &AdminClient, format: OutputFormat) -> Result<(), CommandError> {
    let response = client.call("tokens", pb::ListTokensRequest {}, Tokens::list_tokens).await?;
    let views: Vec<_> = response.tokens.into_iter().map(TokenView::from).collect();
    print(format, &views, |_| token_list(&views))
}

async fn revoke(
    client: &AdminClient,
    name: &TokenName,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let request = pb::RevokeTokenRequest { request_id: request_id(), name: name.to_string() };
    client.call(&format!("token {name}"), request, Tokens::revoke_token).await?;
    print(format, &json!({"name": name}), |_| format!("token {name} revoked"))
}

pub(super) fn generate(format: OutputFormat) -> Result<(), CommandError> {
    let token = generate_token();
    let hash = hash_token(&token);
    progress(format, "keep the token, and start every coordinator with this adminTokenHash");
    print(format, &json!({"token": token, "adminTokenHash": hash}), |_| {
        format!("token: {token}\nadminTokenHash: {hash}")
    })
}
