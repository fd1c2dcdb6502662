//! The parts of a delivery attempt that webhooks and mail share: secrets, the time limit and
//! errors.

use std::time::Duration;

use tidewire_secret::{AllowList, SecretReader, resolve_by};
use tidewire_shared::documents::channel::ChannelTransport;
use tidewire_shared::{Channel, Fault, Secret, SecretRef};

/// Time limit for one delivery attempt.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum length of a failure reason, in characters.
const MAX_REASON_CHARS: usize = 300;
/// A shorter part of a URL is not redacted from a failure reason, because it is rarely a secret and
/// often a common word.
const MIN_REDACTED_BYTES: usize = 6;

/// Whether another attempt can succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NotificationRetry {
    /// The receiver would reject the notification again.
    Permanent,
    /// The receiver is unavailable.
    Transient,
    /// The receiver works, and will accept the notification when its rate limit resets.
    RateLimited,
}

/// A failed delivery attempt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub(crate) struct DeliveryError {
    /// The failure reason, with secrets redacted.
    pub(crate) why: String,
    /// Whether trying again can help.
    pub(super) class: NotificationRetry,
}

impl DeliveryError {
    /// An error that retrying cannot fix.
    pub(super) fn permanent(why: impl Into<String>) -> Self {
        Self { why: why.into(), class: NotificationRetry::Permanent }
    }

    /// A secret could not be read. This is transient: an operator may provide it, or the next
    /// leader may have it.
    pub(super) fn secret_unavailable(fault: Fault) -> Self {
        Self::transient(format!("{fault}: {}", fault.remedy))
    }

    /// An error that may not recur on a later attempt.
    pub(super) fn transient(why: impl Into<String>) -> Self {
        Self { why: why.into(), class: NotificationRetry::Transient }
    }

    /// The receiver's rate limit was exceeded.
    pub(super) fn rate_limited(why: impl Into<String>) -> Self {
        Self { why: why.into(), class: NotificationRetry::RateLimited }
    }

    /// Redacts `secrets` from the reason and reduces it to one line of bounded length.
    pub(super) fn redact(mut self, secrets: &ChannelSecrets) -> Self {
        for secret in secrets.sensitive_strings() {
            self.why = self.why.replace(secret, "***");
        }
        self.why = self
            .why
            .chars()
            .map(|c| if c.is_control() { ' ' } else { c })
            .take(MAX_REASON_CHARS)
            .collect();
        self
    }
}

/// A channel's secrets, resolved on this machine.
#[derive(Clone, Debug, Default)]
pub(super) struct ChannelSecrets {
    /// The webhook URL.
    pub(super) url: Option<Secret>,
    pub(super) sign: Option<Secret>,
    /// The SMTP password.
    pub(super) password: Option<Secret>,
    pub(super) ca: Option<Secret>,
}

impl ChannelSecrets {
    pub(super) fn read(channel: &Channel, allowed: &AllowList) -> Result<Self, DeliveryError> {
        let find = |reference: Option<&SecretRef>| {
            let found = reference
                .map(|reference| resolve_by(SecretReader::Coordinator, allowed, reference))
                .transpose();
            found.map_err(DeliveryError::secret_unavailable)
        };
        Ok(match &channel.way {
            ChannelTransport::Webhook(hook) => Self {
                url: find(Some(&hook.url))?,
                sign: find(hook.sign.as_ref())?,
                ca: find(hook.ca.as_ref())?,
                password: None,
            },
            ChannelTransport::Mail(mail) => Self {
                password: find(mail.password.as_ref())?,
                ca: find(mail.ca.as_ref())?,
                url: None,
                sign: None,
            },
        })
    }

    /// Returns the strings to redact: each secret, the part of the URL after the host, and each
    /// component of that part that has at least [`MIN_REDACTED_BYTES`].
    fn sensitive_strings(&self) -> Vec<&str> {
        let url = self.url.as_ref().map_or("", |url| url.expose());
        let after_host = tidewire_shared::documents::channel::origin(url)
            .and_then(|host| url.strip_prefix(host));
        let parts = after_host.unwrap_or(url).split(['/', '?', '&', '=', '#']);
        let of_url = after_host.into_iter().chain(parts);
        let mut strings: Vec<&str> = [Some(url), exposed(&self.sign), exposed(&self.password)]
            .into_iter()
            .flatten()
            .filter(|secret| !secret.is_empty())
            .chain(of_url.filter(|part| part.len() >= MIN_REDACTED_BYTES))
            .collect();
        // Redact the longest first so that no fragment of a secret remains.
        strings.sort_by_key(|text| std::cmp::Reverse(text.len()));
        strings
    }
}

fn exposed(secret: &Option<Secret>) -> Option<&str> {
    secret.as_ref().map(Secret::expose)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_password_is_redacted() {
        let secrets =
            ChannelSecrets { password: Some(Secret::new("pw1".to_owned())), ..Default::default() };
        assert_eq!(DeliveryError::transient("pw1 is wrong").redact(&secrets).why, "*** is wrong");
    }

    #[test]
    fn failure_reason_redacts_secrets() {
        let secret = |text: &str| Some(Secret::new(text.to_owned()));
        let secrets = ChannelSecrets {
            url: secret("https://oapi.example.com/robot/send?access_token=abcdef123456"),
            sign: secret("SECxyz000"),
            ..ChannelSecrets::default()
        };
        let error = |why: &str| DeliveryError::transient(why).redact(&secrets).why;
        assert_eq!(error("token abcdef123456 is not known"), "token *** is not known");
        assert_eq!(error("POST /robot/send?access_token=abcdef123456: no"), "POST ***: no");
        assert_eq!(error("bad sign SECxyz000\nhere"), "bad sign *** here");
        assert_eq!(
            error("https://oapi.example.com answered 500"),
            "https://oapi.example.com answered 500"
        );
    }
}
