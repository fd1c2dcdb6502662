//! A real mail server, with and without encryption.

use std::fs;

use anyhow::{Context, Result, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

use super::cache::Cache;
use super::java::ClassPath;
use crate::authority::Identity;
use crate::guard::Guard;
use crate::json_lines::JsonLines;
use crate::scratch::Scratch;

/// The SMTP user name.
pub const USER: &str = "tidewire";
/// The user's password.
pub const PASSWORD: &str = "swordfish";

/// The server's TLS mode.
#[derive(Clone, Debug)]
pub enum Encryption {
    /// No encryption.
    None,
    /// Requires `STARTTLS`.
    StartTls(Identity),
    /// Implicit TLS.
    Tls(Identity),
}

/// A received email. There is one per recipient.
#[derive(Clone, Debug)]
pub struct ReceivedMail {
    /// The envelope sender.
    pub from: String,
    /// The envelope recipient.
    pub to: String,
    /// The headers and body.
    pub text: String,
}

#[derive(Deserialize)]
struct Line {
    from: String,
    to: String,
    data: String,
}

/// A running SMTP server. Stops on drop.
#[derive(Debug)]
pub struct MailServer {
    lines: JsonLines,
    port: u16,
    _guard: Guard,
    _folder: Scratch,
}

impl MailServer {
    /// Starts the server on 127.0.0.1.
    pub fn start(encryption: &Encryption) -> Result<Self> {
        let folder = Scratch::new("tidewire-mail-")?;
        let (mode, identity) = match encryption {
            Encryption::None => ("none", None),
            Encryption::StartTls(identity) => ("starttls", Some(identity)),
            Encryption::Tls(identity) => ("tls", Some(identity)),
        };
        let mut command = ClassPath::mail(&Cache::open()?)?.program("MailServer");
        command.args([mode, USER, PASSWORD]);
        if let Some(identity) = identity {
            for (name, pem) in [("cert.pem", &identity.cert), ("key.pem", &identity.key)] {
                let path = folder.path().join(name);
                fs::write(&path, pem)?;
                command.arg(path);
            }
        }
        let mut lines = JsonLines::spawn(&mut command, None)?;
        let guard = Guard::kill(lines.pid())?;
        let port = lines.next()?.ok_or_else(|| anyhow!("the mail server did not start"))?;
        Ok(Self { lines, port, _guard: guard, _folder: folder })
    }

    /// `host:port`.
    #[must_use]
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns all emails received so far.
    pub fn received(&mut self) -> Result<Vec<ReceivedMail>> {
        let received: Vec<Line> = self.lines.request("mails")?;
        let read = |line: Line| {
            let bytes = STANDARD.decode(line.data).context("a mail in base64")?;
            let text = String::from_utf8(bytes).context("a mail in UTF-8")?;
            Ok(ReceivedMail { from: line.from, to: line.to, text })
        };
        received.into_iter().map(read).collect()
    }
}
