//! Sends requests to the first URL of a registry that answers, with its credentials.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tidewire_shared::spec::SchemaRegistry;
use tidewire_shared::{Fault, FaultKind, Secret, SecretRef};
use ureq::Agent;
use ureq::tls::{Certificate, ClientCert, PemItem, PrivateKey, RootCerts, TlsConfig, parse_pem};

const TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: u64 = 16 << 20;
const MESSAGE_CHARS_MAX: usize = 600;
const CONTENT_TYPE: &str = "application/vnd.schemaregistry.v1+json";

#[derive(Clone, Debug)]
pub(crate) struct Http {
    agent: Agent,
    settings: SchemaRegistry,
}

pub(crate) struct Response {
    pub(crate) status: u16,
    body: Value,
}

impl Response {
    /// Parses the body of a successful response.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Option<T> {
        T::deserialize(&self.body).ok().filter(|_| self.status == 200)
    }

    pub(crate) fn error_code(&self) -> Option<u32> {
        self.body["error_code"].as_u64()?.try_into().ok()
    }

    /// The registry's explanation of an error. Any other body could be a page of another server.
    pub(crate) fn message(&self) -> String {
        let message = self.body["message"].as_str().unwrap_or("no explanation");
        message
            .chars()
            .map(|it| if it.is_control() { ' ' } else { it })
            .take(MESSAGE_CHARS_MAX)
            .collect()
    }
}

impl Http {
    pub(crate) fn new(settings: &SchemaRegistry) -> Result<Self, Fault> {
        let roots = settings.ca.as_ref().map(|ca| certificates(ca, "ca")).transpose()?;
        let mut tls = TlsConfig::builder()
            .root_certs(roots.map_or(RootCerts::WebPki, |it| RootCerts::new_with_certs(&it)));
        if let Some((cert, key)) = settings.cert.as_ref().zip(settings.key.as_ref()) {
            let key = PrivateKey::from_pem(tidewire_secret::resolve(key)?.expose().as_bytes())
                .map_err(|_| invalid_pem("key"))?;
            tls = tls
                .client_cert(Some(ClientCert::new_with_certs(&certificates(cert, "cert")?, key)));
        }
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .http_status_as_error(false)
            .max_redirects(0)
            .max_redirects_will_error(false)
            .timeout_global(Some(TIMEOUT))
            .user_agent(concat!("tidewire/", env!("CARGO_PKG_VERSION")));
        Ok(Self { agent: config.build().new_agent(), settings: settings.clone() })
    }

    pub(crate) fn object(&self) -> String {
        format!("schema registry {}", self.settings.url)
    }

    /// Sends a GET request, or a POST request if there is a `body`.
    pub(crate) fn send(&self, path: &str, body: Option<&str>) -> Result<Response, Fault> {
        let (authorization, mut problem) = (self.authorization()?, String::new());
        for base in self.settings.url.split(',') {
            let url = format!("{}{path}", base.trim().trim_end_matches('/'));
            problem = match self.send_to(&url, body, authorization.as_ref()) {
                Ok(Response { status: 401, .. }) => {
                    return Err(Fault::new(
                        FaultKind::TargetLogin,
                        self.object(),
                        "rejected the credentials",
                    )
                    .remedy(
                        "correct the user and password, or the token, in format.schemaRegistry",
                    ));
                }
                Ok(response @ Response { status: 408 | 429 | 500.., .. }) => format!(
                    "is unavailable with status {}: {}",
                    response.status,
                    response.message()
                ),
                Ok(response) => return Ok(response),
                Err(error) => format!("cannot be reached: {error}"),
            };
        }
        Err(Fault::new(FaultKind::TargetUnreachable, self.object(), problem)
            .remedy("restore the registry, or correct format.schemaRegistry"))
    }

    /// Reads the secret for each request, so that a rotated token is used at once.
    fn authorization(&self) -> Result<Option<Secret>, Fault> {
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
        url: &str,
        body: Option<&str>,
        authorization: Option<&Secret>,
    ) -> Result<Response, ureq::Error> {
        let mut request = ureq::http::Request::builder().uri(url);
        if let Some(authorization) = authorization {
            request = request.header("authorization", authorization.expose());
        }
        let mut response = match body {
            Some(body) => self
                .agent
                .run(request.method("POST").header("content-type", CONTENT_TYPE).body(body)?)?,
            None => self.agent.run(request.body(())?)?,
        };
        let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec()?;
        Ok(Response {
            status: response.status().as_u16(),
            body: serde_json::from_slice(&body).unwrap_or_default(),
        })
    }
}

fn certificates(pem: &SecretRef, key: &str) -> Result<Vec<Certificate<'static>>, Fault> {
    let pem = tidewire_secret::resolve(pem)?;
    let certificates = parse_pem(pem.expose().as_bytes()).filter_map(|item| match item {
        Ok(PemItem::Certificate(certificate)) => Some(certificate),
        _ => None,
    });
    Some(certificates.collect::<Vec<_>>())
        .filter(|it| !it.is_empty())
        .ok_or_else(|| invalid_pem(key))
}

fn invalid_pem(key: &str) -> Fault {
    Fault::new(FaultKind::Configuration, format!("format.schemaRegistry.{key}"), "is not valid PEM")
        .remedy("provide it in PEM format, without a passphrase")
}
