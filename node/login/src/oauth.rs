//! OAuth 2 access tokens, from the client credentials grant (RFC 6749, section 4.4) or from a
//! secret.

use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::Value;
use tidewire_secret::resolve;
use tidewire_shared::documents::spec::OAuth;
use tidewire_shared::{Fault, FaultKind, Remedy, Secret, SecretRef};

use crate::{CredentialCache, LoginToken, ResolvedCertificates, escaped, http};

const RESPONSE_BYTES_MAX: u64 = 1 << 20;
/// The assumed lifetime of a token for which the endpoint states none.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(300);
/// The longest lifetime of any token, and the assumed lifetime of an opaque token from a secret.
const LIFETIME_MAX: Duration = Duration::from_secs(365 * 86_400);
/// The error codes of RFC 6749, section 5.2, each with its remedy.
const ERRORS: [(&str, &str); 6] = [
    ("invalid_client", CHECK_CLIENT),
    ("invalid_grant", CHECK_CLIENT),
    ("invalid_request", "check oauth.tokenUrl and oauth.scope"),
    ("invalid_scope", "correct oauth.scope"),
    ("unauthorized_client", ALLOW_GRANT),
    ("unsupported_grant_type", ALLOW_GRANT),
];
const CHECK_CLIENT: &str = "correct oauth.clientId and oauth.clientSecret";
const ALLOW_GRANT: &str = "check oauth.clientId and oauth.clientSecret, and allow the client credentials grant for the client";

static TOKENS: CredentialCache<(OAuth, Secret), Secret> = CredentialCache::empty();

/// Returns a valid token.
///
/// # Errors
/// `TargetUnreachable` if the endpoint is unavailable, `TargetLogin` if it refuses or the token is
/// unusable, and `NodeState` if a secret is missing.
pub fn token(settings: &OAuth) -> Result<LoginToken, Fault> {
    match settings {
        OAuth { token: Some(reference), .. } => token_from_secret(reference),
        OAuth {
            token_url: Some(url), client_id: Some(id), client_secret: Some(secret), ..
        } if OAuth::is_private(url) => {
            let secret = resolve(secret)?;
            TOKENS.get((settings.clone(), secret.clone()), || request(settings, url, id, &secret))
        }
        _ => Err(Fault::new(FaultKind::Configuration, "oauth", "has no usable source of tokens")
            .remedy("set a tokenUrl with https://, clientId and clientSecret, or a token")),
    }
}

pub(crate) fn report_rejection(token: &Secret) {
    TOKENS.renew_early(|current| current == token);
}

fn token_from_secret(reference: &SecretRef) -> Result<LoginToken, Fault> {
    validate_token(resolve(reference)?.expose().trim(), None, LIFETIME_MAX).map_err(|problem| {
        Fault::new(FaultKind::TargetLogin, format!("the token in {reference:?}"), problem)
            .remedy("replace it, and check the program that renews it")
    })
}

fn request(settings: &OAuth, url: &str, id: &str, secret: &Secret) -> Result<LoginToken, Fault> {
    // Errors omit the URL's query, because it can hold an API key.
    let object = format!("token endpoint {}", url.split('?').next().unwrap_or(url));
    let unavailable = |message: String| {
        Fault::new(FaultKind::TargetUnreachable, &object, message).remedy(
            Remedy::from("restore the endpoint")
                .or("correct oauth.tokenUrl")
                .or("if the endpoint has a private certificate authority, set oauth.ca"),
        )
    };
    let refused = |message: String, remedy: &str| {
        Fault::new(FaultKind::TargetLogin, &object, message).remedy(remedy)
    };

    let mut config = http::client(&ResolvedCertificates::of_oauth(settings)?, "oauth")?;
    // `token` accepts `http:` only for this machine. A proxy would receive the client secret
    // unencrypted.
    if url.starts_with("http:") {
        config = config.proxy(None);
    }

    let login = STANDARD.encode(format!("{}:{}", escaped(id), escaped(secret.expose())));
    let scope = settings.scope.as_deref().map(|scope| ("scope", scope));
    let sent_at = SystemTime::now();
    let (status, body) = config
        .build()
        .new_agent()
        .post(url)
        .header("authorization", format!("Basic {login}"))
        .header("accept", "application/json")
        .send_form([("grant_type", "client_credentials")].into_iter().chain(scope))
        .and_then(|mut response| {
            let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec()?;
            Ok((
                response.status().as_u16(),
                serde_json::from_slice::<Value>(&body).unwrap_or_default(),
            ))
        })
        .map_err(|error| unavailable(format!("cannot be reached: {error}")))?;

    let known_error = ERRORS.iter().find(|(code, _)| body["error"] == *code);
    match (status, body["access_token"].as_str(), known_error) {
        (408 | 429 | 500.., ..) => Err(unavailable(format!("is unavailable with status {status}"))),
        (200, Some(token), _) => {
            let expires_at =
                seconds(&body["expires_in"]).map(|lifetime| sent_at + lifetime.min(LIFETIME_MAX));
            validate_token(token, expires_at, DEFAULT_LIFETIME).map_err(|problem| {
                refused(
                    format!("returned a token that {problem}"),
                    "check the clocks of the node and the endpoint, and oauth.tokenUrl",
                )
            })
        }
        (.., Some((code, remedy))) => Err(refused(format!("rejected client {id}: {code}"), remedy)),
        (400 | 401 | 403, ..) => {
            Err(refused(format!("rejected client {id} with status {status}"), CHECK_CLIENT))
        }
        _ => Err(refused(
            format!("answered with status {status} and no token"),
            "set oauth.tokenUrl to the provider's token_endpoint",
        )),
    }
}

/// Validates a token and determines its expiry: the earlier of `stated` and a JWT's `exp`, or else
/// `fallback` from now.
fn validate_token(
    token: &str,
    stated: Option<SystemTime>,
    fallback: Duration,
) -> Result<LoginToken, &'static str> {
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("is empty, or has characters that tokens cannot have");
    }
    let now = SystemTime::now();
    let expires_at =
        stated.into_iter().chain(claimed_expiry(token)).min().unwrap_or(now + fallback);
    if expires_at <= now {
        return Err("has expired");
    }
    Ok(LoginToken {
        value: Secret::new(token.to_owned()),
        expires_at: expires_at.min(now + LIFETIME_MAX),
    })
}

/// Returns the time in the `exp` claim, if the token is a JWT that has one.
fn claimed_expiry(token: &str) -> Option<SystemTime> {
    let payload = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: Value = serde_json::from_slice(&payload).ok()?;
    SystemTime::UNIX_EPOCH.checked_add(seconds(&claims["exp"])?)
}

/// Parses a number of seconds. Some endpoints send numbers as strings.
fn seconds(value: &Value) -> Option<Duration> {
    Duration::try_from_secs_f64(value.as_f64().or_else(|| value.as_str()?.parse().ok())?).ok()
}
