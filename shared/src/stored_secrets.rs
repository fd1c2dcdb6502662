//! Lists the stored secrets that a task, connection or channel references.

use crate::channel::{Channel, ChannelTransport};
use crate::connection::{Connection, Endpoint};
use crate::id::SecretName;
use crate::secret::SecretRef;
use crate::spec::{KafkaSecurity, Sasl, TaskSpec, Tls};

type SecretFields<'d> = [Option<&'d SecretRef>; 4];

impl TaskSpec {
    /// Returns the stored secrets that the task references directly, excluding those of its
    /// connections.
    pub fn stored_secrets(&self) -> impl Iterator<Item = &SecretName> {
        let source = match self {
            Self::PostgresToKafka(task) => {
                of_postgres(task.source.password.as_ref(), &task.source.tls)
            }
            Self::KafkaToKafka(task) => of_kafka(&task.source.security),
        };
        let cdc = self.as_postgres().into_iter();
        let registry =
            cdc.clone().flat_map(|task| &task.format.debezium.schema_registry).flat_map(|it| {
                [&it.password, &it.token, &it.ca, &it.cert, &it.key].map(Option::as_ref)
            });
        let masks = cdc.flat_map(|task| &task.objects).flat_map(|rule| &rule.masks);
        let salts = masks.map(|mask| mask.hash.as_ref().map(|it| &it.salt));
        stored(
            source
                .into_iter()
                .chain(of_kafka(&self.target().security))
                .chain(registry)
                .chain(salts),
        )
    }
}

impl Connection {
    /// Returns the stored secrets that the connection references.
    pub fn stored_secrets(&self) -> impl Iterator<Item = &SecretName> {
        stored(match &self.endpoint {
            Endpoint::Postgres(to) => of_postgres(to.password.as_ref(), &to.tls),
            Endpoint::Kafka(to) => of_kafka(&to.security),
        })
    }
}

impl Channel {
    /// Returns the stored secrets that the channel references.
    pub fn stored_secrets(&self) -> impl Iterator<Item = &SecretName> {
        stored(match &self.way {
            ChannelTransport::Webhook(hook) => {
                [Some(&hook.url), hook.sign.as_ref(), hook.ca.as_ref(), None]
            }
            ChannelTransport::Mail(mail) => [mail.password.as_ref(), mail.ca.as_ref(), None, None],
        })
    }
}

fn of_postgres<'d>(password: Option<&'d SecretRef>, tls: &'d Tls) -> SecretFields<'d> {
    [password, tls.ca.as_ref(), tls.cert.as_ref(), tls.key.as_ref()]
}

fn of_kafka(security: &KafkaSecurity) -> SecretFields<'_> {
    let KafkaSecurity { sasl, ca, cert, key, .. } = security;
    let password = sasl.as_ref().map(|Sasl::Password(login)| &login.password);
    [password, ca.as_ref(), cert.as_ref(), key.as_ref()]
}

fn stored<'d>(
    fields: impl IntoIterator<Item = Option<&'d SecretRef>>,
) -> impl Iterator<Item = &'d SecretName> {
    fields.into_iter().flatten().filter_map(|field| match field {
        SecretRef::Stored(name) => Some(name),
        SecretRef::Env(_) | SecretRef::File(_) | SecretRef::Value(_) => None,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Points each field at a distinct stored secret and returns the names.
    fn renamed<'d>(fields: impl Iterator<Item = &'d mut SecretRef>) -> BTreeSet<String> {
        let name = |(number, field): (usize, &mut SecretRef)| {
            let name: SecretName = format!("s{number}").parse().expect("a name");
            *field = SecretRef::Stored(name.clone());
            name.to_string()
        };
        fields.enumerate().map(name).collect()
    }

    fn names<'d>(stored: impl Iterator<Item = &'d SecretName>) -> BTreeSet<String> {
        stored.map(ToString::to_string).collect()
    }

    const PEMS: &str = r#""ca": {"file": "ca"}, "cert": {"file": "cert"}, "key": {"file": "key"}"#;

    fn security() -> String {
        let sasl = r#"{"mechanism": "PLAIN", "user": "u", "password": {"env": "P"}}"#;
        format!(r#"{{"protocol": "sasl_ssl", "sasl": {sasl}, {PEMS}}}"#)
    }

    #[test]
    fn lists_every_secret_field_of_a_task() {
        let security = security();
        let text = format!(
            r#"{{"name": "mirror",
                "source": {{"brokers": ["k1:9092"], "security": {security}, "properties": {{}}}},
                "target": {{"brokers": ["k2:9092"], "security": {security}, "compression": "keep",
                            "properties": {{}}}},
                "start": "earliest", "existingData": "stop",
                "topics": [{{"topics": [], "exclude": [], "rename": "{{topic}}"}}],
                "syncConfigs": {{"enabled": true, "exclude": []}}, "shards": {{"count": 1}},
                "retry": {{"connection": "720m", "other": "10m"}}, "limits": {{"recordBytes": "1MiB"}}}}"#
        );
        let mut spec = TaskSpec::KafkaToKafka(serde_json::from_str(&text).expect("a task"));
        let expected = renamed(spec.secrets_mut().into_iter().flatten().flatten());
        assert_eq!((names(spec.stored_secrets()), expected.len()), (expected, 8));
    }

    #[test]
    fn lists_every_secret_field_of_connections_and_channels() {
        let account = r#""hosts": ["db1:5432"], "user": "u", "password": {"env": "P"}"#;
        let tls = format!(r#"{{"mode": "verify-full", {PEMS}}}"#);
        for endpoint in [
            format!(r#"{{"postgres": {{{account}, "tls": {tls}}}}}"#),
            format!(r#"{{"kafka": {{"brokers": ["k1:9092"], "security": {}}}}}"#, security()),
        ] {
            let text = format!(r#"{{"name": "shop-db", "endpoint": {endpoint}}}"#);
            let mut connection: Connection = serde_json::from_str(&text).expect("a connection");
            let expected = renamed(connection.secrets_mut().into_iter().flatten());
            assert_eq!((names(connection.stored_secrets()), expected.len()), (expected, 4));
        }
        let hook =
            r#"{"url": {"env": "U"}, "shape": "plain", "sign": {"env": "S"}, "ca": {"env": "C"}}"#;
        let text = format!(r#"{{"name": "ops", "way": {{"webhook": {hook}}}}}"#);
        let mut channel: Channel = serde_json::from_str(&text).expect("a channel");
        let expected = renamed(channel.secrets_mut().into_iter().flatten());
        assert_eq!((names(channel.stored_secrets()), expected.len()), (expected, 3));
    }
}
