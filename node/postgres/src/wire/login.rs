//! Startup and authentication (PostgreSQL documentation, "Message Flow", "SASL Authentication").
//!
//! Every connection logs in here, and no other code sees the password.

use bytes::BytesMut;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{
    ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256,
};
use postgres_protocol::message::backend::{AuthenticationSaslBody, Message};
use postgres_protocol::message::frontend;
use tidewire_shared::{Fault, FaultKind, Secret};
use tokio_postgres::fallible_iterator::FallibleIterator;

use super::{BackendMessage, SessionPurpose, WireConnection};
use crate::fault::{ServerError, protocol_error};
use crate::session::{PINNED, PostgresHost, SessionLogin, TIMEOUT_OPTIONS};

pub(super) async fn send_startup(
    wire: &mut WireConnection,
    login: &SessionLogin,
    purpose: SessionPurpose,
) -> Result<(), Fault> {
    let mut message = BytesMut::new();
    let pinned = PINNED.map(|(name, value)| format!("-c {name}={value}")).join(" ");
    let options = match purpose {
        SessionPurpose::Sql => format!("{pinned} {TIMEOUT_OPTIONS}"),
        SessionPurpose::Rows | SessionPurpose::Replication => pinned,
    };
    let parameters = [
        ("user", login.user.as_str()),
        ("database", login.database.as_str()),
        ("application_name", login.application_name.as_str()),
        ("client_encoding", "UTF8"),
        ("options", options.as_str()),
    ];
    let replication =
        (purpose == SessionPurpose::Replication).then_some(("replication", "database"));
    let parameters = parameters.into_iter().chain(replication);
    frontend::startup_message(parameters, &mut message)
        .map_err(|error| protocol_error(&wire.host, error))?;
    wire.send(&message).await
}

/// Logs in and returns the backend's process ID.
pub(super) async fn log_in(
    wire: &mut WireConnection,
    login: &SessionLogin,
    host: &PostgresHost,
    purpose: SessionPurpose,
) -> Result<i32, Fault> {
    let password = login.password.get(host, &login.user).await?;
    send_startup(wire, login, purpose).await?;
    authenticate(wire, &login.user, password.as_ref())
        .await
        .map_err(|fault| login.password.rejected(password.as_ref(), fault))?;
    let mut pid = 0;
    loop {
        match next(wire).await? {
            Message::BackendKeyData(body) => pid = body.process_id(),
            Message::ReadyForQuery(_) => return Ok(pid),
            _ => return Err(unexpected(wire)),
        }
    }
}

async fn authenticate(
    wire: &mut WireConnection,
    user: &str,
    secret: Option<&Secret>,
) -> Result<(), Fault> {
    loop {
        match next(wire).await? {
            Message::AuthenticationOk => return Ok(()),
            Message::AuthenticationCleartextPassword => {
                if !wire.transport.is_private() {
                    return Err(denied(
                        wire,
                        "the server requested a cleartext password over an unencrypted connection",
                        "set tls.mode to require or stricter, or use scram-sha-256 in pg_hba.conf",
                    ));
                }
                let password = password(wire, secret)?;
                send_password(wire, password.as_bytes()).await?;
            }
            Message::AuthenticationMd5Password(body) => {
                let password = password(wire, secret)?;
                let hash = md5_hash(user.as_bytes(), password.as_bytes(), body.salt());
                send_password(wire, hash.as_bytes()).await?;
            }
            Message::AuthenticationSasl(body) => scram(wire, secret, &body).await?,
            _ => {
                return Err(denied(
                    wire,
                    "the server requested an unsupported authentication method",
                    "use scram-sha-256, md5, cert or trust in pg_hba.conf",
                ));
            }
        }
    }
}

async fn scram(
    wire: &mut WireConnection,
    secret: Option<&Secret>,
    offer: &AuthenticationSaslBody,
) -> Result<(), Fault> {
    let mechanisms = offer.mechanisms().map(|name| Ok(name.to_owned())).collect::<Vec<_>>();
    let mechanisms = mechanisms.map_err(|error| protocol_error(&wire.host, error))?;
    let offers = |name: &str| mechanisms.iter().any(|offered| offered == name);
    let end_point = wire.transport.end_point();
    let (mechanism, binding) = match end_point {
        Some(hash) if offers(SCRAM_SHA_256_PLUS) => {
            (SCRAM_SHA_256_PLUS, ChannelBinding::tls_server_end_point(hash))
        }
        // Advertise channel binding support, so that the server can detect a downgrade attack.
        Some(_) if offers(SCRAM_SHA_256) => (SCRAM_SHA_256, ChannelBinding::unrequested()),
        None if offers(SCRAM_SHA_256) => (SCRAM_SHA_256, ChannelBinding::unsupported()),
        _ => return Err(unexpected(wire)),
    };

    let mut exchange = ScramSha256::new(password(wire, secret)?.as_bytes(), binding);
    let mut message = BytesMut::new();
    frontend::sasl_initial_response(mechanism, exchange.message(), &mut message)
        .map_err(|error| protocol_error(&wire.host, error))?;
    wire.send(&message).await?;

    let Message::AuthenticationSaslContinue(challenge) = next(wire).await? else {
        return Err(unexpected(wire));
    };
    exchange.update(challenge.data()).map_err(|error| protocol_error(&wire.host, error))?;
    message.clear();
    frontend::sasl_response(exchange.message(), &mut message)
        .map_err(|error| protocol_error(&wire.host, error))?;
    wire.send(&message).await?;

    let Message::AuthenticationSaslFinal(proof) = next(wire).await? else {
        return Err(unexpected(wire));
    };
    exchange.finish(proof.data()).map_err(|_| {
        denied(
            wire,
            "SCRAM server verification failed: the server could not prove that it knows the \
             password",
            "check the host, and use tls.mode verify-full",
        )
    })
}

/// Returns the next message, converting an ErrorResponse to an error.
async fn next(wire: &mut WireConnection) -> Result<Message, Fault> {
    match wire.receive().await? {
        BackendMessage::Message(Message::ErrorResponse(body)) => {
            Err(ServerError::from_response(&body).fault(&wire.host, &wire.session))
        }
        BackendMessage::Message(message) => Ok(message),
        BackendMessage::CopyBoth => Err(unexpected(wire)),
    }
}

async fn send_password(wire: &mut WireConnection, password: &[u8]) -> Result<(), Fault> {
    let mut message = BytesMut::new();
    frontend::password_message(password, &mut message)
        .map_err(|error| protocol_error(&wire.host, error))?;
    wire.send(&message).await
}

fn password<'a>(wire: &WireConnection, secret: Option<&'a Secret>) -> Result<&'a str, Fault> {
    secret.map(Secret::expose).ok_or_else(|| {
        denied(
            wire,
            "the server requires a password, but none is configured",
            "set source.password",
        )
    })
}

fn denied(wire: &WireConnection, message: &str, remedy: &str) -> Fault {
    Fault::new(FaultKind::SourceLogin, wire.session.to_string(), message).remedy(remedy)
}

fn unexpected(wire: &WireConnection) -> Fault {
    protocol_error(&wire.host, "an unexpected message during login")
}
