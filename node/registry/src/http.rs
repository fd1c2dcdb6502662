//! Sends requests to the first URL of a registry that answers, with its credentials.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tidewire_login::{LoginToken, ResolvedCertificates, http, oauth};
use tidewire_shared::documents::spec::SchemaRegistry;
use tidewire_shared::{Fault, FaultKind, Secret};
use ureq::Agent;

const RESPONSE_BYTES_MAX: u64 = 16 << 20;
const MESSAGE_CHARS_MAX: usize = 600;
/// The headers in which Confluent Cloud's registry expects the extensions of an OAuth login.
const EXTENSION_HEADERS: [(&str, &str); 2] =
    [("logicalCluster", "target-sr-cluster"), ("identityPoolId", "confluent-identity-pool-id")];
const CONTENT_TYPE: &str = "application/vnd.schemaregistry.v1+json";

#[derive(Clone, Debug)]
pub(crate) struct RegistryHttp {
    agent: Agent,
    settings: SchemaRegistry,
    /// The document key of the settings.
    pub(crate) section: &'static str,
}

pub(crate) struct RegistryResponse {
    pub(crate) status: u16,
    body: Value,
}

impl RegistryResponse {
    /// Parses the body of a successful response.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Option<T> {
        if self.status != 200 {
            return None;
        }
        T::deserialize(&self.body).ok()
    }

    pub(crate) fn error_code(&self) -> Option<u32> {
        self.body["error_code"].as_u64()?.try_into().ok()
    }

    /// Returns the registry's explanation of an error. The rest of the body is never quoted,
    /// because it could be a page of another server.
    pub(crate) fn message(&self) -> String {
        let message = self.body["message"].as_str().unwrap_or("no explanation");
        message
            .chars()
            .map(|character| if character.is_control() { ' ' } else { character })
            .take(MESSAGE_CHARS_MAX)
            .collect()
    }
}

impl RegistryHttp {
    pub(crate) fn new(settings: &SchemaRegistry, section: &'static str) -> Result<Self, Fault> {
        let config = http::client(&ResolvedCertificates::of_registry(settings, section)?, section)?;
        Ok(Self { agent: config.build().new_agent(), settings: settings.clone(), section })
    }

    pub(crate) fn object(&self) -> String {
        format!("schema registry {}", self.settings.url)
    }

    /// Sends a GET request, or a POST request if there is a `body`.
    pub(crate) fn send(&self, path: &str, body: Option<&str>) -> Result<RegistryResponse, Fault> {
        self.request(if body.is_some() { "POST" } else { "GET" }, path, body)
    }

    /// Tries the registry's URLs in order, and returns the first response that is not a temporary
    /// failure. Status 501 is returned too, because it means that the registry lacks a feature.
    /// Status 401 fails at once.
    pub(crate) fn request(
        &self,
        method: &str,
        path: &str,
        body: Option<&str>,
    ) -> Result<RegistryResponse, Fault> {
        let oauth_token = self.settings.oauth.as_ref().map(oauth::token).transpose()?;
        let authorization = self.authorization(oauth_token.as_ref())?;
        let mut problem = String::new();
        for base in self.settings.url.split(',') {
            let url = format!("{}{path}", base.trim().trim_end_matches('/'));
            problem = match self.send_to(method, &url, body, authorization.as_ref()) {
                Ok(RegistryResponse { status: 401, .. }) => {
                    if let Some(token) = &oauth_token {
                        tidewire_login::report_rejection(&token.value);
                    }
                    return Err(Fault::new(
                        FaultKind::TargetLogin,
                        self.object(),
                        "rejected the credentials",
                    )
                    .remedy(format!(
                        "correct the user and password, the token or oauth in {}",
                        self.section
                    )));
                }
                Ok(response @ RegistryResponse { status: 408 | 429 | 500 | 502.., .. }) => format!(
                    "is unavailable with status {}: {}",
                    response.status,
                    response.message()
                ),
                Ok(response) => return Ok(response),
                Err(error) => format!("cannot be reached: {error}"),
            };
        }

        Err(Fault::new(FaultKind::TargetUnreachable, self.object(), problem)
            .remedy(format!("restore the registry, or correct {}", self.section)))
    }

    /// Returns the Authorization header. The secret is read for each request, so that a rotated
    /// token is used at once.
    fn authorization(&self, oauth_token: Option<&LoginToken>) -> Result<Option<Secret>, Fault> {
        if let Some(token) = oauth_token {
            return Ok(Some(Secret::new(format!("Bearer {}", token.value.expose()))));
        }
        let SchemaRegistry { user, password, token, .. } = &self.settings;
        let Some(secret) = password.as_ref().or(token.as_ref()) else { return Ok(None) };
        let secret = tidewire_secret::resolve(secret)?;
        Ok(Some(Secret::new(match user {
            Some(user) => {
                format!("Basic {}", STANDARD.encode(format!("{user}:{}", secret.expose())))
            }
            None => format!("Bearer {}", secret.expose()),
        })))
    }

    fn send_to(
        &self,
        method: &str,
        url: &str,
        body: Option<&str>,
        authorization: Option<&Secret>,
    ) -> Result<RegistryResponse, ureq::Error> {
        let mut request = ureq::http::Request::builder().method(method).uri(url);
        if let Some(authorization) = authorization {
            request = request.header("authorization", authorization.expose());
        }
        for (extension, header) in EXTENSION_HEADERS {
            if let Some(value) =
                self.settings.oauth.as_ref().and_then(|oauth| oauth.extensions.get(extension))
            {
                request = request.header(header, value);
            }
        }

        let mut response = match body {
            Some(body) => {
                self.agent.run(request.header("content-type", CONTENT_TYPE).body(body)?)?
            }
            None => self.agent.run(request.body(())?)?,
        };
        let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec()?;
        Ok(RegistryResponse {
            status: response.status().as_u16(),
            body: serde_json::from_slice(&body).unwrap_or_default(),
        })
    }
}
