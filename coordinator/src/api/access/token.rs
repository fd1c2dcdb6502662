//! `TokenService` and `TokenLookupService`, and the redemption of join tokens.

use tidewire_coordinator_core::CommandKind;
use tidewire_coordinator_core::state::token::{StoredToken, TokenCommand, TokenRole};
use tidewire_proto::convert::parsed;
use tidewire_proto::token::v1 as pb;
use tidewire_proto::token::v1::token_lookup_service_client::TokenLookupServiceClient;
use tidewire_proto::token::v1::token_lookup_service_server::TokenLookupService;
use tidewire_proto::token::v1::token_service_client::TokenServiceClient;
use tidewire_proto::token::v1::token_service_server::TokenService;
use tidewire_shared::{NodeName, Period, Remedy, TokenName};
use tonic::Status;

use crate::api::context::{propose, request_id};
use crate::api::relay::leader_service;
use crate::auth::{Caller, generate_token, hash_token, is_enforced};
use crate::leader::LeaderHandle;
use crate::startup::ApiContext;
use crate::{clock, error};

const API_TOKEN_TTL: Period = Period::from_mins(90 * 24 * 60);
const TTL_DAYS_MAX: u64 = 3_650;

/// The implementation of both services.
#[derive(Debug)]
pub(crate) struct TokenApi(pub(crate) ApiContext);

leader_service! {
    TokenService for TokenApi via TokenServiceClient;
    unary {
        Write create_token(pb::CreateTokenRequest) -> pb::CreateTokenResponse = create;
        Read list_tokens(pb::ListTokensRequest) -> pb::ListTokensResponse = list;
        Keyed revoke_token(pb::RevokeTokenRequest) -> pb::RevokeTokenResponse = revoke;
    }
}

leader_service! {
    TokenLookupService for TokenApi via TokenLookupServiceClient;
    unary {
        Read lookup_token(pb::LookupTokenRequest) -> pb::LookupTokenResponse = lookup;
    }
}

async fn create(
    leader: LeaderHandle,
    request: pb::CreateTokenRequest,
) -> Result<pb::CreateTokenResponse, Status> {
    let role: TokenRole = parsed("role", &request.role)?;
    if role.is_join() {
        let remedy = Remedy::from("use viewer, operator or admin").or(Remedy::run(
            "create a join token",
            format!("tidewire cluster join-token --role {role}"),
        ));
        return Err(error::invalid("role", "is not the role of an API token", remedy));
    }
    let name = parsed("name", &request.name)?;
    let ttl = match request.ttl.trim() {
        "" => Some(API_TOKEN_TTL),
        ttl if ttl.eq_ignore_ascii_case("never") => None,
        ttl => Some(parsed("ttl", ttl)?),
    };
    let (secret, token) = issue(&leader, Some(name), role, ttl).await?;
    let enforced = is_enforced(leader.handle());
    Ok(pb::CreateTokenResponse { token: Some(view(&token)), secret, enforced })
}

/// Stores a new token and returns its secret. Without `ttl` it does not expire. A join token may
/// omit `name`.
pub(crate) async fn issue(
    leader: &LeaderHandle,
    name: Option<TokenName>,
    role: TokenRole,
    ttl: Option<Period>,
) -> Result<(String, StoredToken), Status> {
    let allowed = Period(1)..=Period::from_mins(TTL_DAYS_MAX * 24 * 60);
    if ttl.is_some_and(|ttl| !allowed.contains(&ttl)) {
        let message = format!("must be more than 0 and at most {TTL_DAYS_MAX}d");
        let remedy = "use a duration such as 12h or 30d";
        return Err(error::invalid("ttl", &message, remedy));
    }

    let name = match name {
        Some(name) => name,
        None => parsed("name", &format!("join-{:08x}", rand::random::<u32>()))?,
    };
    let object = format!("token {name}");
    let now = clock::wall_now();
    let token = StoredToken {
        name,
        role,
        created_at_ms: now.as_millis(),
        created_by: leader.caller().to_owned(),
        expires_at_ms: ttl.map(|ttl| (now + ttl.duration()).as_millis()),
    };

    let secret = generate_token();
    let command = TokenCommand::Create { hash: hash_token(&secret), token: token.clone() };
    propose(leader, request_id(String::new())?, CommandKind::Token { command }, &object).await?;
    Ok((secret, token))
}

/// Checks that the caller's join token may enroll `member` in `role`, and audits the enrollment.
pub(crate) async fn redeem(
    leader: &LeaderHandle,
    caller: &Caller,
    role: TokenRole,
    member: &NodeName,
) -> Result<(), Status> {
    let object = format!("{role} {member}");
    let hash = match caller {
        Caller::Bearer(bearer) if bearer.token.role == role => bearer.hash.clone(),
        _ => {
            let message = format!("the join token is not valid for a {role}");
            let remedy =
                Remedy::run("create one", format!("tidewire cluster join-token --role {role}"));
            return Err(error::not_allowed(&object, &message, remedy));
        }
    };
    let command = TokenCommand::Redeem { hash, role, member: member.clone() };
    propose(leader, request_id(String::new())?, CommandKind::Token { command }, &object).await?;
    Ok(())
}

async fn list(
    leader: LeaderHandle,
    _: pb::ListTokensRequest,
) -> Result<pb::ListTokensResponse, Status> {
    let mut tokens: Vec<_> = leader.handle().state().tokens().iter().map(view).collect();
    tokens.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(pb::ListTokensResponse { tokens })
}

async fn revoke(
    leader: LeaderHandle,
    request: pb::RevokeTokenRequest,
) -> Result<pb::RevokeTokenResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let name: TokenName = parsed("name", &request.name)?;
    let object = format!("token {name}");
    let command = TokenCommand::Revoke { name };
    propose(&leader, request_id, CommandKind::Token { command }, &object).await?;
    Ok(pb::RevokeTokenResponse {})
}

async fn lookup(
    leader: LeaderHandle,
    request: pb::LookupTokenRequest,
) -> Result<pb::LookupTokenResponse, Status> {
    let hash = parsed("hash", &request.hash)?;
    Ok(pb::LookupTokenResponse { exists: leader.handle().state().tokens().get(&hash).is_some() })
}

fn view(token: &StoredToken) -> pb::Token {
    pb::Token {
        name: token.name.to_string(),
        role: token.role.to_string(),
        created_at_ms: token.created_at_ms,
        created_by: token.created_by.clone(),
        expires_at_ms: token.expires_at_ms,
        expired: token.is_expired(clock::wall_now()),
    }
}
