//! Alert channels: webhook and email destinations for notifications.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::documents::connection::redact;
use crate::documents::schema::{Mailbox, Pem, WebhookUrl, needs, non_empty, only_with};
use crate::documents::secret::SecretRef;
use crate::id::ChannelName;

/// A named destination for alert notifications.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Channel {
    /// The name that alerts use.
    pub name: ChannelName,
    /// Free text.
    #[serde(default)]
    pub display_name: String,
    /// Transport and its settings.
    pub way: ChannelTransport,
}

/// The transport that delivers a channel's notifications.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ChannelTransport {
    /// HTTP POST.
    Webhook(Webhook),
    /// SMTP.
    Mail(Mail),
}

/// Settings of a webhook channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Webhook {
    /// The URL. Treated as a secret because most receivers authenticate by URL alone.
    #[schemars(with = "WebhookUrl")]
    pub url: SecretRef,
    /// Payload format.
    #[serde(default)]
    pub shape: Shape,
    /// Signing key, if the receiver verifies signatures.
    #[schemars(transform = only_with("shape", Shape::SIGNING))]
    pub sign: Option<SecretRef>,
    /// PEM CA for the receiver's certificate. Defaults to the system's and the public CAs.
    #[schemars(with = "Option<Pem>")]
    pub ca: Option<SecretRef>,
}

/// Payload format of a webhook.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::IntoStaticStr,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Shape {
    /// Tidewire's own JSON format (docs/guides/alerts.md).
    #[default]
    Plain,
    /// Slack incoming webhook.
    Slack,
    /// `DingTalk` robot.
    DingTalk,
    /// Feishu bot.
    Feishu,
    /// `WeCom` robot.
    WeCom,
}

impl Shape {
    const SIGNING: [Self; 3] = [Self::Plain, Self::DingTalk, Self::Feishu];

    /// Returns the keyword used in documents.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Whether this format supports signatures.
    #[must_use]
    pub fn signs(self) -> bool {
        Self::SIGNING.contains(&self)
    }
}

/// Settings of an email channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Mail {
    /// `host:port` of the server.
    pub server: String,
    /// Encryption of the connection.
    #[serde(default)]
    pub security: MailSecurity,
    /// SMTP user, if the server requires authentication.
    #[serde(default)]
    #[schemars(transform = needs("password"))]
    pub user: String,
    /// SMTP password.
    #[schemars(transform = needs("user"))]
    pub password: Option<SecretRef>,
    /// The sender: `name@host` or `Name <name@host>`.
    #[schemars(with = "Mailbox")]
    pub from: String,
    /// Recipients, in the same syntax as `from`.
    #[schemars(with = "Vec<Mailbox>", transform = non_empty())]
    pub to: Vec<String>,
    /// PEM CA for the server's certificate. Defaults to the system's and the public CAs.
    #[schemars(with = "Option<Pem>")]
    #[schemars(transform = only_with("security", [MailSecurity::StartTls, MailSecurity::Tls]))]
    pub ca: Option<SecretRef>,
}

/// How the connection to a mail server is encrypted.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::IntoStaticStr,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum MailSecurity {
    /// Requires STARTTLS before authenticating or sending mail.
    #[default]
    StartTls,
    /// Implicit TLS.
    Tls,
    /// No encryption: messages and the password are sent in plain text.
    None,
}

impl MailSecurity {
    /// Returns the keyword used in documents.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Returns the scheme, host and port of an HTTP(S) URL, omitting parts that may be secret. Returns
/// `None` if the URL is invalid or contains credentials.
#[must_use]
pub fn origin(url: &str) -> Option<&str> {
    let scheme = ["https://", "http://"].into_iter().find(|scheme| url.starts_with(scheme))?;
    let rest = url.strip_prefix(scheme)?;
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let (host, _) = rest.split_at_checked(end)?;
    let is_plain = host.chars().all(|c| c.is_ascii_graphic() && !matches!(c, '@' | '\\'));
    let valid_host = !host.is_empty() && !host.starts_with(':') && is_plain;
    let valid_chars = !url.chars().any(|c| c.is_whitespace() || c.is_control());
    if valid_host && valid_chars { url.get(..scheme.len() + end) } else { None }
}

impl Channel {
    /// `webhook` or `mail`.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self.way {
            ChannelTransport::Webhook(_) => "webhook",
            ChannelTransport::Mail(_) => "mail",
        }
    }

    /// Describes the destination without secrets, such as `https://hooks.slack.com`, `env HOOK` or
    /// `smtp:587`.
    #[must_use]
    pub fn destination(&self) -> String {
        match &self.way {
            ChannelTransport::Webhook(hook) => match &hook.url {
                SecretRef::Value(url) => origin(url).unwrap_or_default().to_owned(),
                SecretRef::Env(name) => format!("env {name}"),
                SecretRef::File(path) => format!("file {path}"),
                SecretRef::Stored(name) => format!("secret {name}"),
            },
            ChannelTransport::Mail(mail) => mail.server.clone(),
        }
    }

    /// Returns all secret fields, in a fixed order for each channel kind.
    pub fn secrets_mut(&mut self) -> [Option<&mut SecretRef>; 3] {
        match &mut self.way {
            ChannelTransport::Webhook(hook) => {
                [Some(&mut hook.url), hook.sign.as_mut(), hook.ca.as_mut()]
            }
            ChannelTransport::Mail(mail) => [mail.password.as_mut(), mail.ca.as_mut(), None],
        }
    }

    /// Redacts inline secrets for display.
    #[must_use]
    pub fn redacted(mut self) -> Self {
        self.secrets_mut().into_iter().flatten().for_each(redact);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::documents::connection::REDACTED;

    #[test]
    fn origin_omits_secrets() {
        for (url, expected) in [
            ("https://hooks.slack.com/services/T0/B0/secret", Some("https://hooks.slack.com")),
            ("http://127.0.0.1:8080?key=secret", Some("http://127.0.0.1:8080")),
            ("https://[::1]:8443/x", Some("https://[::1]:8443")),
            ("https://host", Some("https://host")),
            ("https://user:secret@host/x", None),
            ("https:///x", None),
            ("https://:80/", None),
            ("ftp://host/", None),
            ("https://ho st/", None),
            ("https://host/a\nb", None),
            ("***", None),
            ("", None),
        ] {
            assert_eq!(origin(url), expected, "{url}");
        }
    }

    #[test]
    fn webhook_url_is_redacted() {
        let channel = Channel {
            name: "ops".parse().expect("a name"),
            display_name: String::new(),
            way: ChannelTransport::Webhook(Webhook {
                url: SecretRef::Value("https://hooks.slack.com/services/secret".into()),
                shape: Shape::Slack,
                sign: Some(SecretRef::Value("secret".into())),
                ca: None,
            }),
        };
        assert_eq!(channel.destination(), "https://hooks.slack.com");
        assert!(!format!("{channel:?}").contains("secret"));
        let shown = serde_json::to_string(&channel.redacted()).expect("JSON");
        assert!(shown.contains(REDACTED) && !shown.contains("secret"), "{shown}");
    }
}
