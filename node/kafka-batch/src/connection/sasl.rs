//! Logs in with PLAIN, SCRAM or OAUTHBEARER. A broker's error message can repeat a secret, so
//! errors quote only the messages of Amazon MSK.

mod scram;

use std::time::Duration;

use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
};
use scram::{Scram, ScramHash};
use tidewire_kafka::{Code, KafkaError, KafkaSettings};
use tidewire_shared::documents::spec::{Sasl, SaslMechanism, TokenSource};
use tidewire_shared::{Fault, FaultKind, Secret};

use super::BrokerConnection;

/// The pause that Amazon MSK requires after a login has exceeded its connection rate limit.
const RATE_LIMIT_BACKOFF: Duration = Duration::from_secs(1);

/// The credential with which one connection logs in.
pub(super) enum SaslCredential<'a> {
    Password { mechanism: SaslMechanism, user: &'a str, password: &'a Secret },
    Token { source: &'a TokenSource, token: Secret },
}

impl<'a> SaslCredential<'a> {
    /// Returns `None` if the listener needs no login.
    pub(super) async fn obtain(settings: &'a KafkaSettings) -> Result<Option<Self>, Fault> {
        match settings.sasl() {
            Some(Sasl::Password(login)) => Ok(settings.password().map(|password| Self::Password {
                mechanism: login.mechanism,
                user: &login.user,
                password,
            })),
            Some(Sasl::Token(source)) => {
                let owned = source.clone();
                let side = settings.side();
                let token =
                    tokio::task::spawn_blocking(move || tidewire_kafka::obtain_token(&owned, side))
                        .await;
                let token = token
                    .map_err(|error| Fault::new(FaultKind::Internal, "token request", error))??;
                Ok(Some(Self::Token { source, token: token.value }))
            }
            Some(Sasl::Kerberos(_)) | None => Ok(None),
        }
    }

    /// Returns the lifetime of the session, if the broker limits it.
    pub(super) async fn log_in(
        self,
        connection: &mut BrokerConnection,
    ) -> Result<Option<Duration>, Fault> {
        let accepted = match self {
            Self::Password { mechanism: SaslMechanism::ScramSha256, user, password } => {
                log_in_with_scram(connection, scram::SHA_256, user, password).await?
            }
            Self::Password { mechanism: SaslMechanism::ScramSha512, user, password } => {
                log_in_with_scram(connection, scram::SHA_512, user, password).await?
            }
            Self::Password { user, password, .. } => {
                select_mechanism(connection, "PLAIN").await?;
                send_message(connection, format!("\0{user}\0{}", password.expose())).await?
            }
            Self::Token { source, token } => log_in_with_token(connection, source, &token).await?,
        };
        let accepted = accepted.ok_or_else(|| {
            connection.peer().fault(Code::SaslAuthenticationFailed, "SASL authentication failed")
        })?;
        let millis = u64::try_from(accepted.session_lifetime_ms).unwrap_or(0);
        Ok((millis > 0).then(|| Duration::from_millis(millis)))
    }
}

/// The broker's response, or `None` if the login has failed.
type Reply = Result<Option<SaslAuthenticateResponse>, Fault>;

async fn select_mechanism(
    connection: &mut BrokerConnection,
    mechanism: &'static str,
) -> Result<(), Fault> {
    let request = SaslHandshakeRequest::default().with_mechanism(mechanism.into());
    let error_code = connection.call(&request, &[1]).await?.error_code;
    if error_code == 0 {
        return Ok(());
    }
    // A listener without SASL answers `IllegalSASLState`, which has a remedy of its own.
    let code = if error_code == Code::IllegalSASLState as i16 {
        Code::IllegalSASLState
    } else {
        Code::UnsupportedSASLMechanism
    };
    Err(connection
        .peer()
        .fault(code, format_args!("does not offer the SASL mechanism {mechanism}")))
}

/// Like [`authenticate`], but returns `None` if the broker rejects the message.
async fn send_message(connection: &mut BrokerConnection, message: String) -> Reply {
    let response = authenticate(connection, message).await?;
    Ok((response.error_code == 0).then_some(response))
}

/// Sends one message of the exchange. Fails if the broker refuses it for a transient reason.
async fn authenticate(
    connection: &mut BrokerConnection,
    message: String,
) -> Result<SaslAuthenticateResponse, Fault> {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    let response = connection.call(&request, &[1]).await?;
    if let Some(error) =
        response.error_message.as_deref().and_then(KafkaError::connection_rate_limit)
    {
        tokio::time::sleep(RATE_LIMIT_BACKOFF).await;
        return Err(connection.peer().fault(error.code, error.text));
    }
    Ok(response)
}

/// Logs in with SCRAM. The login also fails if the broker's last reply does not prove that the
/// broker knows the password.
async fn log_in_with_scram(
    connection: &mut BrokerConnection,
    hash: ScramHash,
    user: &str,
    password: &Secret,
) -> Reply {
    select_mechanism(connection, hash.mechanism).await?;
    let scram = Scram::new(hash, user, uuid::Uuid::new_v4().simple().to_string());
    let challenge = send_message(connection, scram.first_message()).await?;
    let Some(proof) =
        challenge.and_then(|challenge| scram.prove(&challenge.auth_bytes, password.expose()))
    else {
        return Ok(None);
    };
    Ok(send_message(connection, proof.message)
        .await?
        .filter(|response| response.auth_bytes == proof.expected_reply))
}

/// Logs in with OAUTHBEARER. In RFC 7628, any challenge from the server describes an error.
async fn log_in_with_token(
    connection: &mut BrokerConnection,
    source: &TokenSource,
    token: &Secret,
) -> Reply {
    select_mechanism(connection, "OAUTHBEARER").await?;
    let extensions = match source {
        TokenSource::OAuth(settings) => {
            settings.extensions.iter().map(|(name, value)| format!("{name}={value}\x01")).collect()
        }
        TokenSource::AwsIam(_) => String::new(),
    };
    let message = format!("n,,\x01auth=Bearer {}\x01{extensions}\x01", token.expose());
    let response = authenticate(connection, message).await?;
    if response.error_code == 0 && response.auth_bytes.is_empty() {
        return Ok(Some(response));
    }
    tidewire_login::report_rejection(token);
    match (source, response.error_message) {
        // Amazon MSK's message has the ID of the request, and distinguishes a missing permission
        // from an expired token.
        (TokenSource::AwsIam(_), Some(reason)) if !reason.is_empty() => {
            let reason = reason.replace(token.expose(), "TOKEN");
            let text = format_args!("SASL authentication failed: {}", reason.escape_debug());
            Err(connection.peer().fault(Code::SaslAuthenticationFailed, text))
        }
        _ => Ok(None),
    }
}
