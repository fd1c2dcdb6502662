//! The settings of a consumer's Kafka client. The user must fill in the credentials, because the
//! task's own credentials allow writing.

use tidewire_shared::documents::spec::{KafkaTarget, Sasl, SaslMechanism, SecurityProtocol};

/// Returns a comment line about the placeholders, if the target needs any.
pub(super) fn note(target: &KafkaTarget, comment: &str) -> String {
    if target.security.protocol == SecurityProtocol::Plaintext {
        return String::new();
    }
    format!("{comment} Replace any <PLACEHOLDER> with the consumer's own credentials.\n")
}

/// Returns the properties of Kafka's Java consumer. `shading` precedes the names of Kafka's
/// classes.
pub(super) fn java_properties(target: &KafkaTarget, shading: &str) -> Vec<(&'static str, String)> {
    let security = &target.security;
    let mut properties = vec![
        ("bootstrap.servers", target.brokers.join(",")),
        ("isolation.level", "read_committed".to_owned()),
    ];
    if security.protocol != SecurityProtocol::Plaintext {
        properties.push(("security.protocol", <&str>::from(security.protocol).to_uppercase()));
    }
    if security.ca.is_some() {
        properties.push(("ssl.truststore.type", "PEM".to_owned()));
        properties.push(("ssl.truststore.location", "<CA_FILE>".to_owned()));
    }
    if security.cert.is_some() || security.key.is_some() {
        properties.push(("ssl.keystore.type", "PEM".to_owned()));
        properties.push(("ssl.keystore.location", "<KEY_AND_CERTIFICATE_FILE>".to_owned()));
    }
    if security.skip_hostname_verification {
        properties.push(("ssl.endpoint.identification.algorithm", String::new()));
    }
    if let Some(sasl) = &security.sasl {
        properties.extend(java_login(sasl, shading));
    }
    properties
}

fn java_login(sasl: &Sasl, shading: &str) -> Vec<(&'static str, String)> {
    const PASSWORD: &str = r#"required username="<USER>" password="<PASSWORD>";"#;
    const CLIENT: &str = r#"required clientId="<CLIENT_ID>" clientSecret="<CLIENT_SECRET>";"#;
    const KEYTAB: &str = r#"required useKeyTab=true keyTab="<KEYTAB>" principal="<PRINCIPAL>";"#;
    const AWS: &str = "software.amazon.msk.auth.iam";

    let kafka = format!("{shading}org.apache.kafka.common.security");
    let mut properties = vec![("sasl.mechanism", mechanism(sasl).to_owned())];
    let module = match sasl.mechanism() {
        SaslMechanism::Plain => format!("{kafka}.plain.PlainLoginModule {PASSWORD}"),
        SaslMechanism::ScramSha256 | SaslMechanism::ScramSha512 => {
            format!("{kafka}.scram.ScramLoginModule {PASSWORD}")
        }
        SaslMechanism::OauthBearer => {
            let handler = format!("{kafka}.oauthbearer.OAuthBearerLoginCallbackHandler");
            properties.push(("sasl.login.callback.handler.class", handler));
            properties.push(("sasl.oauthbearer.token.endpoint.url", "<TOKEN_URL>".to_owned()));
            format!("{kafka}.oauthbearer.OAuthBearerLoginModule {CLIENT}")
        }
        SaslMechanism::AwsMskIam => {
            let handler = format!("{AWS}.IAMClientCallbackHandler");
            properties.push(("sasl.client.callback.handler.class", handler));
            format!("{AWS}.IAMLoginModule required;")
        }
        SaslMechanism::Gssapi => format!("com.sun.security.auth.module.Krb5LoginModule {KEYTAB}"),
    };
    properties.push(("sasl.jaas.config", module));
    if let Sasl::Kerberos(kerberos) = sasl {
        properties.push(("sasl.kerberos.service.name", kerberos.service_name.clone()));
    }
    properties
}

pub(super) fn mechanism(sasl: &Sasl) -> &'static str {
    match sasl.mechanism() {
        SaslMechanism::Plain => "PLAIN",
        SaslMechanism::ScramSha256 => "SCRAM-SHA-256",
        SaslMechanism::ScramSha512 => "SCRAM-SHA-512",
        SaslMechanism::OauthBearer => "OAUTHBEARER",
        SaslMechanism::AwsMskIam => "AWS_MSK_IAM",
        SaslMechanism::Gssapi => "GSSAPI",
    }
}
