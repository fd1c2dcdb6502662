//! A mock of an OAuth token endpoint and of AWS STS, and a real broker that validates its signed
//! tokens.

use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Result, anyhow};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jiff::Timestamp;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::json;

use super::free_port;
use super::kafka::{KafkaOptions, Listener};
use super::mock_http::{self, HttpRequest};

/// The only client that the endpoint knows.
pub const CLIENT_ID: &str = "carrier";
/// The secret of [`CLIENT_ID`].
pub const CLIENT_SECRET: &str = "swordfish~client+secret";
const ISSUER: &str = "testbed";
/// The only role that STS lets callers assume.
pub const ROLE: &str = "arn:aws:iam::123456789012:role/carrier";
/// The access key ID of a session of [`ROLE`].
pub const ROLE_KEY_ID: &str = "MADEUPROLEKEY";
/// The session token of [`ROLE`].
pub const ROLE_SESSION: &str = "swordfish-session";

/// What the token endpoint answers to its client.
#[derive(Clone, Debug, Default)]
pub enum Answer {
    /// A signed JWT.
    #[default]
    Jwt,
    /// This token.
    Opaque(String),
    /// Status 503.
    Unavailable,
}

/// The mock. It serves until the process ends.
#[derive(Clone, Debug)]
pub struct IdentityProvider {
    /// The URL of both services.
    pub url: String,
    key: Arc<EcdsaKeyPair>,
    lifetime: Duration,
    state: Arc<Mutex<State>>,
}

/// The mock's behaviour and history.
#[derive(Debug, Default)]
pub struct State {
    /// The next answer.
    pub answer: Answer,
    /// The tokens that were issued.
    pub issued: Vec<String>,
    /// The bodies of all requests.
    pub requests: Vec<String>,
}

impl IdentityProvider {
    /// Starts a provider whose tokens are valid for `lifetime`.
    pub fn start(lifetime: Duration) -> Result<Self> {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let key = EcdsaKeyPair::generate_pkcs8(algorithm, &random).map_err(|it| anyhow!("{it}"))?;
        let key = EcdsaKeyPair::from_pkcs8(algorithm, key.as_ref(), &random)
            .map_err(|it| anyhow!("{it}"))?;
        let server = Self { url: String::new(), key: key.into(), lifetime, state: Arc::default() };
        let provider = server.clone();
        let address = mock_http::serve(move |request| server.respond(request))?;
        Ok(Self { url: format!("http://{address}/token"), ..provider })
    }

    /// Locks the state.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the `oauth` section of a document, in YAML's flow style.
    #[must_use]
    pub fn oauth(&self) -> String {
        format!(
            "{{tokenUrl: '{}', clientId: {CLIENT_ID}, clientSecret: {{value: '{CLIENT_SECRET}'}}}}",
            self.url
        )
    }

    /// Signs a new JWT.
    pub fn jwt(&self) -> Result<String> {
        let now = Timestamp::now();
        let claims = json!({
            "iss": ISSUER,
            "sub": CLIENT_ID,
            "aud": "kafka",
            "iat": now.as_second(),
            "exp": (now + self.lifetime).as_second(),
        });
        let parts = [json!({"alg": "ES256", "kid": "1"}), claims];
        let text = parts.map(|it| URL_SAFE_NO_PAD.encode(it.to_string())).join(".");
        let signature =
            self.key.sign(&SystemRandom::new(), text.as_bytes()).map_err(|it| anyhow!("{it}"))?;
        Ok(format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    /// Returns the options of a broker with a listener that accepts only this provider's JWTs, and
    /// ends each session after five seconds unless the client reauthenticates. `folder` must
    /// outlive the broker.
    pub fn broker(&self, folder: &Path) -> Result<(KafkaOptions, u16)> {
        let point = self.key.public_key().as_ref();
        let [x, y] = [&point[1..33], &point[33..]].map(|it| URL_SAFE_NO_PAD.encode(it));
        let keys = json!({"keys": [{"kty": "EC", "crv": "P-256", "alg": "ES256", "use": "sig", "kid": "1", "x": x, "y": y}]});
        let file = folder.join("jwks.json");
        fs::write(&file, keys.to_string())?;

        let url = format!("file://{}", file.display());
        let port = free_port()?;
        let package = "org.apache.kafka.common.security.oauthbearer";
        let settings = [
            ("sasl.enabled.mechanisms", "OAUTHBEARER".to_owned()),
            ("oauthbearer.connections.max.reauth.ms", "5000".to_owned()),
            ("oauthbearer.sasl.jaas.config", format!("{package}.OAuthBearerLoginModule required;")),
            (
                "oauthbearer.sasl.server.callback.handler.class",
                format!("{package}.OAuthBearerValidatorCallbackHandler"),
            ),
            // Not every release's default validator checks signatures.
            ("sasl.oauthbearer.jwt.validator.class", format!("{package}.BrokerJwtValidator")),
            ("sasl.oauthbearer.jwks.endpoint.url", url.clone()),
            ("sasl.oauthbearer.expected.audience", "kafka".to_owned()),
            ("sasl.oauthbearer.expected.issuer", ISSUER.to_owned()),
            ("sasl.oauthbearer.clock.skew.seconds", "0".to_owned()),
        ];

        let options = KafkaOptions {
            settings: settings
                .map(|(name, value)| (format!("listener.name.oauth.{name}"), value))
                .into(),
            listeners: vec![Listener { name: "OAUTH", protocol: "SASL_PLAINTEXT", port }],
            java: vec![format!("-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={url}")],
            ..KafkaOptions::default()
        };
        Ok((options, port))
    }

    fn respond(&self, request: &HttpRequest) -> Result<(u16, String)> {
        self.state().requests.push(request.body.clone());
        if request.body.contains("Action=AssumeRole") {
            Ok(assume_role(&request.body))
        } else {
            self.token(request.header("authorization"), &request.body)
        }
    }

    fn token(&self, authorization: &str, body: &str) -> Result<(u16, String)> {
        let login = STANDARD.encode(format!("{CLIENT_ID}:{}", CLIENT_SECRET.replace('+', "%2B")));
        if authorization != format!("Basic {login}")
            || !body.contains("grant_type=client_credentials")
        {
            // Like some real providers, it repeats what it was sent.
            let sent = STANDARD.decode(authorization.trim_start_matches("Basic "))?;
            let error =
                json!({"error": "invalid_client", "error_description": String::from_utf8(sent)?});
            return Ok((401, error.to_string()));
        }
        let mut state = self.state();
        let token = match &state.answer {
            Answer::Jwt => self.jwt()?,
            Answer::Opaque(token) => token.clone(),
            Answer::Unavailable => return Ok((503, String::new())),
        };
        state.issued.push(token.clone());
        Ok((200, json!({"access_token": token, "token_type": "Bearer", "expires_in": self.lifetime.as_secs()}).to_string()))
    }
}

fn assume_role(body: &str) -> (u16, String) {
    if !body.contains(&ROLE.replace(':', "%3A").replace('/', "%2F")) {
        let error = format!(
            "<Type>Sender</Type><Code>AccessDenied</Code><Message>{ROLE_SESSION}</Message>"
        );
        return (403, format!("<ErrorResponse><Error>{error}</Error></ErrorResponse>"));
    }
    let expiration = Timestamp::now() + Duration::from_secs(3_600);
    let credentials = format!(
        "<AccessKeyId>{ROLE_KEY_ID}</AccessKeyId><SecretAccessKey>swordfish-role</SecretAccessKey>\
         <SessionToken>{ROLE_SESSION}</SessionToken><Expiration>{expiration:.0}</Expiration>"
    );
    let result =
        format!("<AssumeRoleResult><Credentials>{credentials}</Credentials></AssumeRoleResult>");
    (200, format!("<AssumeRoleResponse>{result}</AssumeRoleResponse>"))
}
