//! Channel documents: `kind: webhook_channel` and `kind: mail_channel`.

use serde::Serialize;
use tidewire_shared::SecretRef;
use tidewire_shared::channel::{
    Channel, ChannelTransport, Mail, MailSecurity, Shape, Webhook, origin,
};
use tidewire_shared::connection::REDACTED;

use super::cursor::{Cursor, Keys, ParseResult};
use super::explain::SecretEntry as Secret;
use super::secret::{pem, secret};
use super::{DocumentError, node};

/// A parsed and validated channel document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChannelDocument {
    /// The parsed channel.
    pub channel: Channel,
    /// Warnings for the user, one line each.
    pub warnings: Vec<String>,
}

#[derive(Clone, Copy)]
enum Kind {
    Webhook,
    Mail,
}

const KINDS: [(&str, Kind); 2] = [("webhook_channel", Kind::Webhook), ("mail_channel", Kind::Mail)];

const WEBHOOK_KEYS: &[&str] =
    &["apiVersion", "kind", "name", "displayName", "url", "shape", "sign", "ca"];

const MAIL_KEYS: &[&str] = &[
    "apiVersion",
    "kind",
    "name",
    "displayName",
    "server",
    "security",
    "user",
    "password",
    "from",
    "to",
    "ca",
];

const SHAPES: [(&str, Shape); 5] = [
    ("plain", Shape::Plain),
    ("slack", Shape::Slack),
    ("dingtalk", Shape::DingTalk),
    ("feishu", Shape::Feishu),
    ("wecom", Shape::WeCom),
];

const SECURITIES: [(&str, MailSecurity); 3] = [
    ("starttls", MailSecurity::StartTls),
    ("tls", MailSecurity::Tls),
    ("none", MailSecurity::None),
];

impl ChannelDocument {
    /// Parses YAML or JSON text.
    ///
    /// # Errors
    /// The first problem found, with its line, column and path.
    pub fn parse(text: &str) -> Result<Self, DocumentError> {
        let node = node::read(text)?;
        let mut warnings = Vec::new();
        let channel = channel(&Cursor::root(&node), &mut warnings)?;
        Ok(Self { channel, warnings })
    }
}

fn channel(top: &Cursor<'_>, warnings: &mut Vec<String>) -> ParseResult<Channel> {
    let heading = top.unchecked_keys()?;
    heading.require("apiVersion")?.keyword(&[("tidewire/v1", ())])?;
    let kind = heading.require("kind")?;
    match kind.as_text() {
        Some("postgres_to_kafka" | "kafka_to_kafka") => {
            return kind.error("is a task, not a channel", "use `tidewire task apply`");
        }
        Some("postgres_connection" | "kafka_connection") => {
            let remedy = "use `tidewire connection apply`";
            return kind.error("is a connection, not a channel", remedy);
        }
        _ => {}
    }
    let (keys, way) = match kind.keyword(&KINDS)? {
        Kind::Webhook => {
            let keys = top.keys(WEBHOOK_KEYS)?;
            let hook = webhook(&keys, warnings)?;
            (keys, ChannelTransport::Webhook(hook))
        }
        Kind::Mail => {
            let keys = top.keys(MAIL_KEYS)?;
            let mail = mail(&keys, warnings)?;
            (keys, ChannelTransport::Mail(mail))
        }
    };
    Ok(Channel {
        name: keys.require("name")?.parsed()?,
        display_name: keys.get_or("displayName", "", Cursor::text)?.to_owned(),
        way,
    })
}

fn webhook(keys: &Keys<'_>, warnings: &mut Vec<String>) -> ParseResult<Webhook> {
    let shape = keys.get_or("shape", Shape::Plain, |at| at.keyword(&SHAPES))?;
    let sign = keys.get("sign").map(|at| secret(&at, warnings)).transpose()?;
    if let (Some(at), false) = (keys.get("sign"), shape.signs()) {
        return at.error(
            format_args!("has no effect: {} does not verify signatures", shape.as_str()),
            "remove it, or choose another `shape`",
        );
    }
    Ok(Webhook {
        url: url(&keys.require("url")?, warnings)?,
        shape,
        sign,
        ca: keys.get("ca").map(|at| pem(&at)).transpose()?,
    })
}

/// Parses a webhook URL. Unlike other secrets, it may be a plain string.
fn url(cursor: &Cursor<'_>, warnings: &mut Vec<String>) -> ParseResult<SecretRef> {
    let url = match cursor.as_text() {
        Some(_) => {
            warnings.push(format!(
                "{}: the URL is a secret, but is stored in plain text in the document and the \
                 coordinators' log; use {{secret: NAME}}, {{env: NAME}} or {{file: PATH}}",
                cursor.path()
            ));
            SecretRef::Value(cursor.non_empty_text()?.to_owned())
        }
        None => secret(cursor, warnings)?,
    };
    if let SecretRef::Value(text) = &url
        && text != REDACTED
    {
        let Some(host) = origin(text) else {
            // Do not echo the URL: even a mistyped one may contain a valid token.
            return cursor.error("is not a valid URL", "use the form https://host/path");
        };
        if host.starts_with("http://") {
            warnings.push(format!("{}: {host} is not encrypted", cursor.path()));
        }
    }
    Ok(url)
}

fn mail(keys: &Keys<'_>, warnings: &mut Vec<String>) -> ParseResult<Mail> {
    let cursor = keys.require("server")?;
    let server = cursor.non_empty_text()?;
    let parts = server
        .rsplit_once(':')
        .filter(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0));
    if parts.is_none() {
        return cursor.error("is not HOST:PORT", "use the form smtp.example.com:587");
    }
    let security = keys.get_or("security", MailSecurity::StartTls, |at| at.keyword(&SECURITIES))?;
    let user = keys.get_or("user", "", Cursor::non_empty_text)?;
    let password = keys.get("password").map(|at| secret(&at, warnings)).transpose()?;
    match (keys.get("user"), keys.get("password")) {
        (Some(at), None) => return at.error("has no password", "add `password`"),
        (None, Some(at)) => return at.error("has no user", "add `user`"),
        _ => {}
    }
    let ca = keys.get("ca").map(|at| pem(&at)).transpose()?;
    if security == MailSecurity::None {
        if let Some(at) = keys.get("ca") {
            let remedy = "remove it, or choose another `security`";
            return at.error("has no effect with security: none", remedy);
        }
        let what = if user.is_empty() { "messages go" } else { "messages and the password go" };
        warnings.push(format!("security: none: {what} to {server} in the clear"));
    }
    let mut to = Vec::new();
    for at in keys.require("to")?.non_empty_list()? {
        to.push(mailbox(&at)?);
    }
    Ok(Mail {
        server: server.to_owned(),
        security,
        user: user.to_owned(),
        password,
        from: mailbox(&keys.require("from")?)?,
        to,
        ca,
    })
}

/// Checks for `name@host` or `Name <name@host>`. The mail library validates fully when sending.
fn mailbox(cursor: &Cursor<'_>) -> ParseResult<String> {
    let text = cursor.non_empty_text()?;
    let address = match text.split_once('<') {
        Some((_, rest)) => rest.strip_suffix('>').unwrap_or_default(),
        None => text,
    };
    let valid = address
        .split_once('@')
        .is_some_and(|(name, host)| !name.is_empty() && !host.is_empty() && !host.contains('@'));
    if !valid || address.chars().any(char::is_whitespace) {
        return cursor.error(
            "is not a valid email address",
            "use the form ops@example.com or Name <ops@example.com>",
        );
    }
    Ok(text.to_owned())
}

/// A channel document with all defaults filled in, which parses back to the same channel.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ExplainedChannel<'a> {
    api_version: &'static str,
    kind: &'static str,
    name: &'a str,
    display_name: &'a str,
    #[serde(flatten)]
    way: Explained<'a>,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Explained<'a> {
    Webhook(ExplainedWebhook<'a>),
    Mail(ExplainedMail<'a>),
}

#[derive(Debug, Serialize)]
struct ExplainedWebhook<'a> {
    url: Secret<'a>,
    shape: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    sign: Option<Secret<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ca: Option<Secret<'a>>,
}

#[derive(Debug, Serialize)]
struct ExplainedMail<'a> {
    server: &'a str,
    security: &'static str,
    #[serde(skip_serializing_if = "str::is_empty")]
    user: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    password: Option<Secret<'a>>,
    from: &'a str,
    to: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    ca: Option<Secret<'a>>,
}

impl<'a> ExplainedChannel<'a> {
    /// Builds the document for `channel`.
    #[must_use]
    pub fn new(channel: &'a Channel) -> Self {
        let (kind, way) = match &channel.way {
            ChannelTransport::Webhook(hook) => (
                "webhook_channel",
                Explained::Webhook(ExplainedWebhook {
                    url: Secret(&hook.url),
                    shape: hook.shape.as_str(),
                    sign: hook.sign.as_ref().map(Secret),
                    ca: hook.ca.as_ref().map(Secret),
                }),
            ),
            ChannelTransport::Mail(mail) => (
                "mail_channel",
                Explained::Mail(ExplainedMail {
                    server: &mail.server,
                    security: mail.security.as_str(),
                    user: &mail.user,
                    password: mail.password.as_ref().map(Secret),
                    from: &mail.from,
                    to: &mail.to,
                    ca: mail.ca.as_ref().map(Secret),
                }),
            ),
        };
        Self {
            api_version: "tidewire/v1",
            kind,
            name: channel.name.as_str(),
            display_name: &channel.display_name,
            way,
        }
    }
}
