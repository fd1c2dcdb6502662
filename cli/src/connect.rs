//! Creates clients: chooses TLS or plaintext for each endpoint, and attaches the token.

use std::rc::Rc;
use std::time::Duration;

use tidewire_proto::convert::CALLER_METADATA;
use tidewire_tls::Dialer;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::transport::Channel;

use super::{CALL_TIMEOUT, Client};
use crate::args::Common;
use crate::failure::Failure;
use crate::join_token::{self, JoinToken};
use crate::profile;
use crate::target::{Target, Token};

impl Client {
    /// Creates the client that the flags, the environment and the profile select.
    pub(crate) fn connect(common: &Common) -> Result<Self, Failure> {
        Self::new(&profile::resolve(&common.target, common.profile.as_deref())?, common.timeout())
    }

    /// Creates a client whose calls time out after `timeout`, including retries.
    pub(crate) fn new(target: &Target, timeout: Option<Duration>) -> Result<Self, Failure> {
        let channels = target.urls().into_iter().map(|url| {
            let channel = dialer(target, &url)?.channel(&url)?;
            Ok((url, channel))
        });
        let channels = channels.collect::<Result<_, Failure>>()?;
        let token = Token::read(target.token.as_ref(), target.token_file.as_deref())?;
        Self::with_channels(channels, token.as_ref(), timeout)
    }

    /// Creates a client that trusts only the CA that `token` pins.
    pub(crate) fn for_enrollment(addresses: &[String], token: &JoinToken) -> Result<Self, Failure> {
        let dialer = Dialer::pinned(token.ca_fingerprint);
        let channels = addresses.iter().map(|it| Ok((it.clone(), dialer.channel(it)?)));
        let channels = channels.collect::<Result<_, Failure>>()?;
        Ok(Self::with_channels(channels, Some(&token.secret), None)?.without_endpoint_check())
    }

    fn with_channels(
        coordinators: Vec<(String, Channel)>,
        token: Option<&Token>,
        timeout: Option<Duration>,
    ) -> Result<Self, Failure> {
        let mut metadata = MetadataMap::new();
        if let Ok(caller) = caller().parse() {
            metadata.insert(CALLER_METADATA, caller);
        }
        if let Some(token) = token {
            metadata.insert("authorization", bearer(token.expose())?);
        }
        let names: Vec<_> = coordinators.iter().map(|(url, _)| url.as_str()).collect();
        Ok(Self {
            names: names.join(", "),
            coordinators,
            routing: Rc::default(),
            timeout: timeout.unwrap_or(CALL_TIMEOUT),
            timeout_is_explicit: timeout.is_some(),
            metadata,
        })
    }
}

fn dialer(target: &Target, url: &str) -> Result<Dialer, Failure> {
    let invalid = |reason| Failure::invalid(format!("endpoint {url}"), reason);
    if !url.starts_with("https://") {
        if target.has_token() && !target.insecure {
            return Err(invalid("is not encrypted, so the token was not sent").remedy(
                "use https:// with --ca, remove the token (--token, TIDEWIRE_TOKEN), or add --insecure",
            ));
        }
        return Ok(Dialer::plaintext());
    }
    let ca = target.ca.as_deref().ok_or_else(|| {
        invalid("cannot be verified without the cluster's CA certificate")
            .remedy("point --ca or TIDEWIRE_CA at ca.crt, or choose a --profile")
    })?;
    if target.cert.is_some() != target.key.is_some() {
        return Err(Failure::invalid("client certificate", "needs both --cert and --key")
            .remedy("add the missing flag, or omit both"));
    }
    Ok(Dialer::client(ca, target.cert.as_deref().zip(target.key.as_deref()))?)
}

fn bearer(token: &str) -> Result<AsciiMetadataValue, Failure> {
    if token.starts_with(join_token::PREFIX) {
        let reason = "is a join token, which only enrolls a server with --join-token";
        return Err(Failure::not_allowed("token", reason).remedy("use an API token"));
    }
    let mut value = AsciiMetadataValue::try_from(format!("Bearer {token}")).map_err(|_| {
        Failure::invalid("token", "contains control characters")
            .remedy("copy the token as one line")
    })?;
    value.set_sensitive(true);
    Ok(value)
}

/// Returns `user@host`, which a cluster without tokens records in its audit log.
fn caller() -> String {
    let user = ["USER", "LOGNAME"].into_iter().find_map(|name| std::env::var(name).ok());
    let user = user.unwrap_or_else(|| format!("uid{}", rustix::process::geteuid().as_raw()));
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("{user}@{}", host.trim())
}
