//! Reports how a task connects and authenticates to a Kafka cluster.

use tidewire_shared::documents::spec::{KafkaSecurity, Sasl, SaslMechanism, SecurityProtocol};
use tidewire_shared::status::precheck::CheckItem;
use tidewire_shared::{Fault, FaultKind, counted};

use super::PrecheckFinding;

/// Describes a successful login and warns if a password or token is sent unencrypted.
fn login(side: &str, security: &KafkaSecurity) -> PrecheckFinding {
    let found = match (&security.sasl, &security.cert) {
        (Some(Sasl::Password(login)), _) => format!("user {}", login.user),
        (Some(Sasl::Kerberos(login)), _) => format!("principal {}", login.principal),
        (Some(sasl @ Sasl::Token(_)), _) => sasl
            .account()
            .map_or_else(|| "a token".to_owned(), |account| format!("a token of {account}")),
        (None, Some(_)) => "a client certificate".to_owned(),
        (None, None) => "no authentication".to_owned(),
    };
    if security.protocol != SecurityProtocol::SaslPlaintext {
        return PrecheckFinding::pass(found);
    }
    match security.sasl.as_ref() {
        Some(Sasl::Password(login)) if login.mechanism == SaslMechanism::Plain => {
            PrecheckFinding::warn(
                format!("{found}, PLAIN without TLS"),
                "the password is sent unencrypted",
                format!("set {side}.security.protocol: sasl_ssl, or mechanism: SCRAM-SHA-512"),
            )
        }
        Some(Sasl::Token(_)) => PrecheckFinding::warn(
            format!("{found}, without TLS"),
            "the token is sent unencrypted",
            format!("set {side}.security.protocol: sasl_ssl"),
        ),
        _ => PrecheckFinding::pass(found),
    }
}

/// Checks connectivity and authentication for one cluster. Omits the authentication item if the
/// connection failed.
pub fn connection(
    side: &str,
    brokers: Result<usize, &Fault>,
    security: &KafkaSecurity,
) -> Vec<CheckItem> {
    use FaultKind::{SourceDenied, SourceLogin, TargetDenied, TargetLogin};
    let connect = format!("{side}_connect");
    let auth = format!("{side}_auth");
    match brokers {
        Ok(brokers) => {
            let brokers = counted(brokers, "broker");
            let login = login(side, security);
            vec![PrecheckFinding::pass(brokers).item(&connect), login.item(&auth)]
        }
        Err(fault)
            if matches!(fault.kind, SourceDenied | SourceLogin | TargetDenied | TargetLogin) =>
        {
            vec![
                PrecheckFinding::pass(&fault.object).item(&connect),
                PrecheckFinding::from_fault(fault).item(&auth),
            ]
        }
        Err(fault) => vec![PrecheckFinding::from_fault(fault).item(&connect)],
    }
}
