//! Posts notifications over HTTP. Redirects are not followed, because the URL is a secret intended
//! for one receiver.

use tidewire_shared::Secret;
use tidewire_shared::documents::channel::{Shape, origin};
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::{Agent, Error};

use super::attempt::{ATTEMPT_TIMEOUT, ChannelSecrets, DeliveryError};
use super::{Notification, payload};
use crate::clock;

/// Maximum size of a response body to read.
const MAX_RESPONSE_BYTES: u64 = 16 << 10;

/// Posts a notification in the receiver's format.
///
/// # Errors
/// Fails if the receiver is unreachable or rejects the notification.
pub(super) async fn post(
    shape: Shape,
    secrets: &ChannelSecrets,
    notification: Notification,
) -> Result<(), DeliveryError> {
    let url = secrets.url.as_ref().map_or("", Secret::expose).trim();
    let Some(endpoint) = origin(url).map(str::to_owned) else {
        return Err(DeliveryError::permanent("`url` must be a URL such as https://host/path"));
    };
    let sign = secrets.sign.as_ref().map(Secret::expose);
    let post = payload::post(shape, url, sign, &notification, clock::wall_now());
    let agent = agent(secrets.ca.as_ref())?;
    let posted = tokio::task::spawn_blocking(move || send_request(&agent, &post));
    let response = posted.await.map_err(|_| DeliveryError::transient("the request was aborted"))?;
    let (status, body) = response.map_err(|error| classify_error(&error, &endpoint))?;
    payload::check_response(shape, status, &body)
        .map_err(|refused| DeliveryError { why: format!("{endpoint} {}", refused.why), ..refused })
}

fn agent(ca: Option<&Secret>) -> Result<Agent, DeliveryError> {
    let roots = match ca {
        None => {
            let roots = tidewire_tls::roots::system_and_public();
            RootCerts::from(roots.iter().map(|der| Certificate::from_der(der).to_owned()))
        }
        Some(pem) => {
            let items = parse_pem(pem.expose().as_bytes());
            let certificates = items.filter_map(|item| match item {
                Ok(PemItem::Certificate(certificate)) => Some(certificate),
                _ => None,
            });
            let certificates: Vec<_> = certificates.collect();
            if certificates.is_empty() {
                return Err(DeliveryError::permanent("`ca` contains no valid PEM certificate"));
            }
            RootCerts::new_with_certs(&certificates)
        }
    };
    let config = Agent::config_builder()
        .tls_config(TlsConfig::builder().root_certs(roots).build())
        .http_status_as_error(false)
        .max_redirects(0)
        .max_redirects_will_error(false)
        .timeout_global(Some(ATTEMPT_TIMEOUT))
        .user_agent(concat!("tidewire/", env!("CARGO_PKG_VERSION")));
    Ok(config.build().new_agent())
}

fn send_request(agent: &Agent, post: &payload::HttpPost) -> Result<(u16, String), Error> {
    let mut request = agent.post(&post.url).header("content-type", "application/json");
    for (name, value) in &post.headers {
        request = request.header(*name, value);
    }
    let mut response = request.send(post.body.as_bytes())?;
    let status = response.status().as_u16();
    // If the body is missing or unreadable, only the status is used.
    let body = response.body_mut().with_config().limit(MAX_RESPONSE_BYTES).read_to_string();
    Ok((status, body.unwrap_or_default()))
}

/// Classifies a transport error. Avoids the HTTP client's own message, which may contain the secret
/// URL.
fn classify_error(error: &Error, endpoint: &str) -> DeliveryError {
    match error {
        Error::Timeout(_) => DeliveryError::transient(format!(
            "{endpoint} did not respond within {} s",
            ATTEMPT_TIMEOUT.as_secs()
        )),
        Error::HostNotFound => {
            DeliveryError::transient(format!("could not resolve the host of {endpoint}"))
        }
        Error::Io(error) if error.kind() == std::io::ErrorKind::InvalidData => {
            DeliveryError::permanent(format!("{endpoint} is not trusted: {error}"))
        }
        Error::Io(error) => {
            DeliveryError::transient(format!("could not connect to {endpoint}: {error}"))
        }
        Error::Rustls(error) => {
            DeliveryError::permanent(format!("{endpoint} is not trusted: {error}"))
        }
        Error::Tls(reason) => {
            DeliveryError::permanent(format!("could not set up TLS for {endpoint}: {reason}"))
        }
        Error::InvalidProxyUrl => {
            DeliveryError::permanent("the proxy URL set in the environment is invalid")
        }
        _ => DeliveryError::transient(format!("the request to {endpoint} failed")),
    }
}
