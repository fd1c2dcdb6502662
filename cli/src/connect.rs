//! Creates clients: chooses TLS or plaintext for each endpoint, and attaches the token.

use std::time::Duration;

use tidewire_client::{AdminClient, CommandError};
use tidewire_shared::Remedy;
use tidewire_tls::Dialer;

use crate::args::CommonArgs;
use crate::join_token::{self, JoinToken};
use crate::profile;
use crate::target::{ClusterTarget, TokenText};

/// Creates the client that the flags, the environment and the profile select.
pub(crate) fn client(common: &CommonArgs) -> Result<AdminClient, CommandError> {
    to_target(&profile::resolve(&common.target, common.profile.as_deref())?, common.timeout())
}

/// Creates a client whose calls time out after `timeout`, including retries.
pub(crate) fn to_target(
    target: &ClusterTarget,
    timeout: Option<Duration>,
) -> Result<AdminClient, CommandError> {
    let client = without_token(target, &caller(), timeout)?;
    match TokenText::read(target.token.as_ref(), target.token_file.as_deref())? {
        Some(token) => with_token(&client, &token),
        None => Ok(client),
    }
}

/// Like [`to_target`], but does not send the target's token.
pub(crate) fn without_token(
    target: &ClusterTarget,
    caller: &str,
    timeout: Option<Duration>,
) -> Result<AdminClient, CommandError> {
    let channels = target.urls().into_iter().map(|url| {
        let channel = dialer(target, &url)?.channel(&url)?;
        Ok((url, channel))
    });
    Ok(AdminClient::new(channels.collect::<Result<_, CommandError>>()?, caller, timeout))
}

/// Creates a client that trusts only the CA that `token` pins.
pub(crate) fn for_enrollment(
    addresses: &[String],
    token: &JoinToken,
) -> Result<AdminClient, CommandError> {
    let dialer = Dialer::pinned(token.ca_fingerprint);
    let channels = addresses.iter().map(|address| Ok((address.clone(), dialer.channel(address)?)));
    let client = AdminClient::new(channels.collect::<Result<_, CommandError>>()?, &caller(), None);
    Ok(with_token(&client, &token.secret)?.without_endpoint_check())
}

fn dialer(target: &ClusterTarget, url: &str) -> Result<Dialer, CommandError> {
    let invalid = |reason| CommandError::invalid(format!("endpoint {url}"), reason);
    if !url.starts_with("https://") {
        if target.has_token() && !target.insecure {
            return Err(invalid("is not encrypted, so the token was not sent").remedy(
                Remedy::from("use https:// with --ca")
                    .or("remove the token (--token, TIDEWIRE_TOKEN)")
                    .or("add --insecure to send the token unencrypted"),
            ));
        }
        return Ok(Dialer::plaintext());
    }
    let ca = target.ca.as_deref().ok_or_else(|| {
        invalid("cannot be verified without the cluster's CA certificate")
            .remedy("point --ca or TIDEWIRE_CA at ca.crt, or choose a --profile")
    })?;
    if target.cert.is_some() != target.key.is_some() {
        return Err(CommandError::invalid("client certificate", "needs both --cert and --key")
            .remedy("add the missing flag, or omit both"));
    }
    Ok(Dialer::client(ca, target.cert.as_deref().zip(target.key.as_deref()))?)
}

fn with_token(client: &AdminClient, token: &TokenText) -> Result<AdminClient, CommandError> {
    if token.expose().starts_with(join_token::PREFIX) {
        let reason = "is a join token, which only enrolls a server with --join-token";
        return Err(CommandError::not_allowed("token", reason).remedy("use an API token"));
    }
    client.with_token(token.expose())
}

/// Returns `user@host`, which a cluster without tokens records in its audit log.
fn caller() -> String {
    let user = ["USER", "LOGNAME"].into_iter().find_map(|name| std::env::var(name).ok());
    let user = user.unwrap_or_else(|| format!("uid{}", rustix::process::geteuid().as_raw()));
    format!("{user}@{}", rustix::system::uname().nodename().to_string_lossy())
}
