//! Sends notifications by email over SMTP.

use lettre::message::Mailbox;
use lettre::message::header::{ContentType, HeaderName, HeaderValue, MIME_VERSION_1_0};
use lettre::transport::smtp::Error;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, CertificateStore, Tls, TlsParameters};
use lettre::{AsyncSmtpTransport, AsyncTransport, Message, Tokio1Executor};
use tidewire_shared::documents::channel::{Mail, MailSecurity};
use tidewire_shared::{HostPort, Secret, WallTime};

use super::attempt::{ATTEMPT_TIMEOUT, ChannelSecrets, DeliveryError};
use super::{Notification, ehlo};

/// Sends a notification to all recipients.
///
/// # Errors
/// Fails if the server is unreachable or rejects the email.
pub(super) async fn send(
    to: &Mail,
    secrets: &ChannelSecrets,
    notification: &Notification,
) -> Result<(), DeliveryError> {
    let mail = build_email(to, notification)?;
    let Some((host, port)) = host_and_port(&to.server) else {
        return Err(DeliveryError::permanent("`server` must be host:port"));
    };
    let mut transport = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(host)
        .port(port)
        .hello_name(ehlo::client_id(host, port).await)
        .timeout(Some(ATTEMPT_TIMEOUT))
        .tls(encryption(to.security, host, secrets.ca.as_ref())?);
    if let Some(password) = &secrets.password {
        let password = password.expose().to_owned();
        transport = transport.credentials(Credentials::new(to.user.clone(), password));
    }
    let transport = transport.build::<Tokio1Executor>();
    let sent = transport.send(mail).await;
    sent.map(drop).map_err(|error| classify_error(&error, &to.server))
}

fn host_and_port(server: &str) -> Option<(&str, u16)> {
    let HostPort { host, port } = HostPort::parse(server)?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    (!host.is_empty()).then_some((host, port))
}

fn encryption(
    security: MailSecurity,
    host: &str,
    ca: Option<&Secret>,
) -> Result<Tls, DeliveryError> {
    if security == MailSecurity::None {
        return Ok(Tls::None);
    }
    let mut parameters = TlsParameters::builder(host.to_owned());
    parameters = match ca {
        None => {
            for der in tidewire_tls::roots::system_and_public() {
                let certificate = Certificate::from_der(der.to_vec()).map_err(invalid_ca)?;
                parameters = parameters.add_root_certificate(certificate);
            }
            parameters.certificate_store(CertificateStore::None)
        }
        Some(pem) => {
            let certificate = Certificate::from_pem(pem.expose().as_bytes()).map_err(invalid_ca)?;
            parameters.certificate_store(CertificateStore::None).add_root_certificate(certificate)
        }
    };
    let parameters = parameters.build_rustls().map_err(invalid_ca)?;
    Ok(match security {
        MailSecurity::StartTls => Tls::Required(parameters),
        MailSecurity::Tls | MailSecurity::None => Tls::Wrapper(parameters),
    })
}

fn invalid_ca(_: Error) -> DeliveryError {
    DeliveryError::permanent("`ca` contains no valid PEM certificate")
}

fn build_email(to: &Mail, notification: &Notification) -> Result<Message, DeliveryError> {
    let from: Mailbox = mailbox("from", &to.from)?;
    // The Message-ID is stable across retries, so mail clients can hide duplicates.
    let id = format!("<tidewire-{}@{}>", notification.id, from.email.domain());
    let mut mail = Message::builder()
        .from(from)
        .subject(notification.subject.clone())
        .message_id(Some(id))
        .date(date(notification.at))
        .header(MIME_VERSION_1_0)
        .header(ContentType::TEXT_PLAIN);
    for recipient in &to.to {
        mail = mail.to(mailbox("to", recipient)?);
    }
    // The `Auto-Submitted` header suppresses out-of-office replies.
    let mut mail = mail
        .body(notification.text.clone())
        .map_err(|error| DeliveryError::permanent(format!("could not build the email: {error}")))?;
    let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
    mail.headers_mut().insert_raw(HeaderValue::new(automatic, "auto-generated".to_owned()));
    Ok(mail)
}

fn date(at: WallTime) -> std::time::SystemTime {
    std::time::SystemTime::UNIX_EPOCH + at.since(WallTime::from_millis(0))
}

fn mailbox(key: &str, text: &str) -> Result<Mailbox, DeliveryError> {
    text.parse().map_err(|_| {
        DeliveryError::permanent(format!(
            "`{key}`: {text} is not an email address such as ops@example.com"
        ))
    })
}

/// Classifies an SMTP error. Includes the server's reply, since only the login command contains a
/// secret.
fn classify_error(error: &Error, server: &str) -> DeliveryError {
    let reason = format!("{server}: {error}");
    // Retrying cannot fix a 5xx reply, missing TLS support or an untrusted certificate.
    if error.is_permanent() || error.is_tls() || error.is_client() {
        DeliveryError::permanent(reason)
    } else {
        DeliveryError::transient(reason)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

    use super::super::notification::tests::notification;
    use super::*;

    fn mail() -> Mail {
        Mail {
            server: "smtp.example.com:587".to_owned(),
            security: MailSecurity::StartTls,
            user: String::new(),
            password: None,
            from: "Tidewire <tidewire@example.com>".to_owned(),
            to: vec!["ops@example.com".to_owned(), "Ö <o@example.com>".to_owned()],
            ca: None,
        }
    }

    #[test]
    fn email_has_required_headers() {
        let text =
            String::from_utf8(build_email(&mail(), &notification()).expect("a mail").formatted());
        let text = text.expect("UTF-8");
        for line in [
            "From: Tidewire <tidewire@example.com>",
            "Subject: [FIRED] task orders: late (delay above 30s for 1m)",
            "Message-ID: <tidewire-c1-42@example.com>",
            "Date: Mon, 21 Sep 2026 14:14:20 +0000",
            "MIME-Version: 1.0",
            "Content-Type: text/plain; charset=utf-8",
            "Auto-Submitted: auto-generated",
        ] {
            assert!(text.lines().any(|it| it == line), "{line} in {text}");
        }
        let wrong = Mail { to: vec!["nobody".to_owned()], ..mail() };
        assert!(build_email(&wrong, &notification()).expect_err("refused").why.contains("nobody"));
    }

    #[tokio::test]
    async fn ehlo_names_this_machine() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let address = listener.local_addr().expect("address");
        let server = tokio::spawn(async move {
            let (mut client, _) = listener.accept().await.expect("accept");
            client.write_all(b"220 ready\r\n").await.expect("greeting");
            BufReader::new(client).lines().next_line().await.expect("read")
        });
        let to = Mail { server: address.to_string(), security: MailSecurity::None, ..mail() };
        send(&to, &ChannelSecrets::default(), &notification())
            .await
            .expect_err("the server hangs up");
        let name = ehlo::client_id("127.0.0.1", address.port()).await;
        assert_eq!(server.await.expect("server"), Some(format!("EHLO {name}")));
    }

    #[test]
    fn parses_host_and_port() {
        assert_eq!(host_and_port("[::1]:25"), Some(("::1", 25)));
        assert_eq!(host_and_port("smtp.example.com:587"), Some(("smtp.example.com", 587)));
        for bad in ["smtp", ":25", "smtp:x"] {
            assert_eq!(host_and_port(bad), None, "{bad}");
        }
    }
}
