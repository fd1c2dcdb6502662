//! The text form of a join token: `twjoin_`, the CA's fingerprint in base64url, `.` and the secret.
//!
//! The fingerprint lets a new member authenticate the cluster before it reveals the secret.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use tidewire_client::CommandError;

use crate::target::TokenText;

pub(crate) const PREFIX: &str = "twjoin_";

#[derive(Debug)]
pub(crate) struct JoinToken {
    pub(crate) ca_fingerprint: [u8; 32],
    pub(crate) secret: TokenText,
}

pub(crate) fn encode(ca_fingerprint: &[u8], secret: &str) -> String {
    format!("{PREFIX}{}.{secret}", URL_SAFE_NO_PAD.encode(ca_fingerprint))
}

pub(crate) fn decode(token: &TokenText) -> Result<JoinToken, CommandError> {
    parse(token.expose()).ok_or_else(|| {
        CommandError::invalid(
            "join token",
            format_args!("is incomplete or does not start with {PREFIX}"),
        )
        .remedy("use the whole line that `tidewire cluster join-token` prints")
    })
}

fn parse(text: &str) -> Option<JoinToken> {
    let (fingerprint, secret) = text.strip_prefix(PREFIX)?.split_once('.')?;
    let ca_fingerprint = URL_SAFE_NO_PAD.decode(fingerprint).ok()?.try_into().ok()?;
    Some(JoinToken { ca_fingerprint, secret: secret.to_owned().into() })
}
