//! The fields of each kind of connection and channel.

use crate::form::FormControl::{Checkbox, Fixed, List, Map, Pem, Secret, Select, Text};
use crate::form::{FieldGroup, FormField, field, group};

/// Returns the form of a kind of document, or `None` if it has none.
pub(super) fn groups(kind: &str, is_new: bool) -> Option<Vec<FieldGroup>> {
    let names = [
        field("name", "Name", if is_new { Text } else { Fixed }).required(),
        field("displayName", "Display name", Text),
    ];
    let mut groups = match kind {
        "postgres_connection" => postgres(),
        "kafka_connection" => kafka(),
        "webhook_channel" => webhook(),
        "mail_channel" => mail(),
        _ => return None,
    };
    groups.insert(0, group("", names));
    Some(groups)
}

fn postgres() -> Vec<FieldGroup> {
    let server = [
        field("hosts", "Hosts", List).required(),
        field("database", "Database", Text),
        field("user", "User", Text).required(),
        field("password", "Password", Secret),
    ];
    let tls = [
        field("tls.mode", "TLS mode", Select),
        field("flavor", "Server product", Select),
        field("tls.ca", "CA certificate", Pem),
        field("tls.cert", "Client certificate", Pem),
        field("tls.key", "Client key", Pem),
        field("tls.caPassword", "Trust store password", Secret),
        field("tls.keyPassword", "Key store password", Secret),
    ];
    let server = server.into_iter().chain(token_sources("password"));
    vec![group("Server", server), group("TLS and server product", tls).advanced()]
}

fn kafka() -> Vec<FieldGroup> {
    let cluster = [
        field("brokers", "Brokers", List).required(),
        field("security.protocol", "Security protocol", Select),
        field("security.mechanism", "SASL mechanism", Select).required(),
        field("security.user", "User", Text).required(),
        field("security.password", "Password", Secret).required(),
    ];
    let others = [
        field("security.oauth.extensions", "SASL extensions", Map),
        field("security.kerberos.principal", "Principal", Text).required(),
        field("security.kerberos.keytab", "Keytab", Text).required(),
        field("security.kerberos.serviceName", "Service name", Text),
        field("security.ca", "CA certificate", Pem),
    ];
    let cluster = cluster.into_iter().chain(token_sources("security")).chain(others);
    let advanced = [
        field("security.cert", "Client certificate", Pem),
        field("security.key", "Client key", Pem),
        field("security.caPassword", "Trust store password", Secret),
        field("security.keyPassword", "Key store password", Secret),
        field("security.skipHostnameVerification", "Skip host name verification", Checkbox),
        field("properties", "Client properties", Map),
    ];
    vec![group("Cluster", cluster), group("Advanced", advanced).advanced()]
}

fn token_sources(section: &str) -> [FormField; 11] {
    let field = |key: &str, label, control| field(format!("{section}.{key}"), label, control);
    [
        field("oauth.tokenUrl", "Token endpoint", Text),
        field("oauth.clientId", "Client ID", Text),
        field("oauth.clientSecret", "Client secret", Secret),
        field("oauth.scope", "Scope", Text),
        field("oauth.ca", "CA certificate of the endpoint", Pem),
        field("oauth.token", "Token, in place of an endpoint", Secret),
        field("awsIam.region", "Region", Text).required(),
        field("awsIam.role", "Role", Text),
        field("awsIam.accessKeyId", "Access key ID", Secret),
        field("awsIam.secretAccessKey", "Secret access key", Secret),
        field("awsIam.sessionToken", "Session token", Secret),
    ]
}

fn webhook() -> Vec<FieldGroup> {
    let receiver = [
        field("url", "URL", Secret).required(),
        field("shape", "Payload", Select),
        field("sign", "Signing key", Secret),
    ];
    let tls = [field("ca", "CA certificate", Pem)];
    vec![group("Receiver", receiver), group("Advanced", tls).advanced()]
}

fn mail() -> Vec<FieldGroup> {
    let addresses = [field("from", "From", Text).required(), field("to", "To", List).required()];
    let server = [
        field("server", "SMTP server", Text).required(),
        field("security", "Encryption", Select),
        field("user", "User", Text),
        field("password", "Password", Secret),
        field("ca", "CA certificate", Pem),
    ];
    vec![group("Message", addresses), group("Server", server)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::EditableDocument;
    use crate::form::tests::assert_hints;

    #[test]
    fn every_field_has_a_hint() {
        for kind in ["postgres_connection", "kafka_connection", "webhook_channel", "mail_channel"] {
            assert_hints(groups(kind, true).unwrap(), &EditableDocument::new(kind));
        }
    }
}
