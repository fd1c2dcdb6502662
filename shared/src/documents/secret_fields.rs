//! Lists the secrets of a task, connection or channel, and the servers that receive them.

use crate::documents::channel::{Channel, ChannelTransport};
use crate::documents::connection::{Connection, Endpoint};
use crate::documents::secret::SecretRef;
use crate::documents::spec::{KafkaSecurity, OAuth, Sasl, SchemaRegistry, TaskSpec, TokenSource};
use crate::id::SecretName;

/// Defines the lists once for shared and for mutable references. A field always has the same
/// position in its list, so that the secrets of two revisions can be paired.
macro_rules! lists {
    ($module:ident, $borrow:ident, $iter:ident $(, $mutable:tt)?) => {
        mod $module {
            use super::{Endpoint, KafkaSecurity, OAuth, Sasl, SecretRef, TaskSpec, TokenSource};
            use crate::documents::connection::PostgresEndpoint;
            use crate::documents::spec::{AwsIam, KafkaTask, MaskHash, PostgresSource, PostgresTask};
            use crate::documents::spec::{SaslPassword, SchemaRegistry, Schemas, Tls};

            type Ref<'d, T> = &'d $($mutable)? T;
            type Fields<'d> = Vec<Option<Ref<'d, SecretRef>>>;

            pub(super) fn task(spec: Ref<'_, TaskSpec>) -> [Fields<'_>; 4] {
                match spec {
                    TaskSpec::PostgresToKafka(PostgresTask { source, target, format, objects, .. }) => {
                        let PostgresSource { password, password_token, tls, .. } = source;
                        let masks = objects.$iter().flat_map(|rule| rule.masks.$iter());
                        let salts = masks.map(|mask| mask.hash.$borrow().map(|MaskHash { salt, .. }| salt));
                        [
                            postgres(password, password_token, tls),
                            kafka(& $($mutable)? target.security),
                            format.debezium.schema_registry.$iter().flat_map(|settings| registry(settings)).collect(),
                            salts.collect(),
                        ]
                    }
                    TaskSpec::KafkaToKafka(KafkaTask { source, target, schemas, .. }) => [
                        kafka(& $($mutable)? source.security),
                        kafka(& $($mutable)? target.security),
                        schemas.$iter().flat_map(|schemas| registries(schemas)).collect(),
                        Vec::new(),
                    ],
                }
            }

            pub(super) fn connection(endpoint: Ref<'_, Endpoint>) -> Fields<'_> {
                match endpoint {
                    Endpoint::Postgres(PostgresEndpoint { password, password_token, tls, .. }) => {
                        postgres(password, password_token, tls)
                    }
                    Endpoint::Kafka(to) => kafka(& $($mutable)? to.security),
                }
            }

            fn postgres<'d>(
                password: Ref<'d, Option<SecretRef>>,
                source: Ref<'d, Option<Box<TokenSource>>>,
                Tls { ca, cert, key, ca_password, key_password, .. }: Ref<'d, Tls>,
            ) -> Fields<'d> {
                let fields =
                    [password, ca, cert, key, ca_password, key_password].map(Option::$borrow);
                fields.into_iter().chain(source.$iter().flat_map(|source| token(source))).collect()
            }

            fn kafka(security: Ref<'_, KafkaSecurity>) -> Fields<'_> {
                let KafkaSecurity { sasl, ca, cert, key, ca_password, key_password, .. } = security;
                let (password, source) = match sasl {
                    Some(Sasl::Password(SaslPassword { password, .. })) => (Some(password), Vec::new()),
                    Some(Sasl::Token(source)) => (None, token(source)),
                    Some(Sasl::Kerberos(_)) | None => (None, Vec::new()),
                };
                let fields = [ca, cert, key, ca_password, key_password].map(Option::$borrow);
                [password].into_iter().chain(fields).chain(source).collect()
            }

            fn registry(registry: Ref<'_, SchemaRegistry>) -> Fields<'_> {
                let SchemaRegistry {
                    password, token, oauth: source, ca, cert, key, ca_password, key_password, ..
                } = registry;
                let fields = [password, token, ca, cert, key, ca_password, key_password];
                // Without OAuth, keep the four positions of `oauth` empty.
                let tokens = source.$borrow().map_or_else(|| vec![None, None, None, None], oauth);
                fields.map(Option::$borrow).into_iter().chain(tokens).collect()
            }

            fn registries(Schemas { source, target, .. }: Ref<'_, Schemas>) -> Fields<'_> {
                registry(source).into_iter().chain(registry(target)).collect()
            }

            fn token(source: Ref<'_, TokenSource>) -> Fields<'_> {
                match source {
                    TokenSource::AwsIam(AwsIam { access_key_id, secret_access_key, session_token, .. }) => {
                        [access_key_id, secret_access_key, session_token].map(Option::$borrow).into()
                    }
                    TokenSource::OAuth(source) => {
                        // The first three positions are those of `AwsIam`.
                        [None, None, None].into_iter().chain(oauth(source)).collect()
                    }
                }
            }

            fn oauth(OAuth { client_secret, token, ca, ca_password, .. }: Ref<'_, OAuth>) -> Fields<'_> {
                [client_secret, token, ca, ca_password].map(Option::$borrow).into()
            }
        }
    };
}

lists!(shared, as_ref, iter);
lists!(mutable, as_mut, iter_mut, mut);

impl TaskSpec {
    /// Returns the secret fields of the source, the target, the schema registries and the masks.
    pub fn secrets_mut(&mut self) -> [Vec<Option<&mut SecretRef>>; 4] {
        mutable::task(self)
    }

    /// Returns the stored secrets that the task references directly, excluding those of its
    /// connections.
    pub fn stored_secrets(&self) -> impl Iterator<Item = &SecretName> {
        stored_names(shared::task(self).into_iter().flatten())
    }

    /// Returns the hosts, brokers and URLs to which the task sends credentials.
    #[must_use]
    pub fn destinations(&self) -> Vec<String> {
        let target = self.target();
        let target = with_token_url(&target.brokers, target.security.token_source());
        let source = match self {
            Self::PostgresToKafka(task) => {
                with_token_url(&task.source.hosts, task.source.password_token.as_deref())
            }
            Self::KafkaToKafka(task) => {
                with_token_url(&task.source.brokers, task.source.security.token_source())
            }
        };
        let registries = self.registries().into_iter().flat_map(|registry| {
            [&registry.url]
                .into_iter()
                .chain(registry.oauth.iter().flat_map(|oauth| &oauth.token_url))
        });
        source.chain(target).chain(registries).cloned().collect()
    }

    /// Returns the schema registries that the task uses.
    #[must_use]
    pub fn registries(&self) -> Vec<&SchemaRegistry> {
        match self {
            Self::PostgresToKafka(task) => {
                Vec::from_iter(task.format.debezium.schema_registry.as_deref())
            }
            Self::KafkaToKafka(task) => {
                task.schemas.iter().flat_map(|schemas| [&schemas.source, &schemas.target]).collect()
            }
        }
    }

    /// Describes the node's own credentials that the task uses without a secret reference: its AWS
    /// identity and its keytabs.
    #[must_use]
    pub fn node_credentials(&self) -> Vec<String> {
        let source = match self {
            Self::PostgresToKafka(task) => {
                task.source.password_token.as_ref().and_then(|token| token.node_credential())
            }
            Self::KafkaToKafka(task) => task.source.security.node_credential(),
        };
        source.into_iter().chain(self.target().security.node_credential()).collect()
    }
}

impl Connection {
    /// See [`TaskSpec::node_credentials`].
    #[must_use]
    pub fn node_credential(&self) -> Option<String> {
        match &self.endpoint {
            Endpoint::Postgres(to) => to.password_token.as_ref()?.node_credential(),
            Endpoint::Kafka(to) => to.security.node_credential(),
        }
    }

    /// Returns all secret fields.
    pub fn secrets_mut(&mut self) -> Vec<Option<&mut SecretRef>> {
        mutable::connection(&mut self.endpoint)
    }

    /// Returns the stored secrets that the connection references.
    pub fn stored_secrets(&self) -> impl Iterator<Item = &SecretName> {
        stored_names(shared::connection(&self.endpoint))
    }

    /// Returns the hosts, brokers and URLs to which the connection sends credentials.
    #[must_use]
    pub fn destinations(&self) -> Vec<String> {
        let source = match &self.endpoint {
            Endpoint::Postgres(to) => to.password_token.as_deref(),
            Endpoint::Kafka(to) => to.security.token_source(),
        };
        with_token_url(self.addresses(), source).cloned().collect()
    }
}

impl Channel {
    /// Returns the stored secrets that the channel references.
    pub fn stored_secrets(&self) -> impl Iterator<Item = &SecretName> {
        stored_names(match &self.way {
            ChannelTransport::Webhook(hook) => {
                [Some(&hook.url), hook.sign.as_ref(), hook.ca.as_ref(), None]
            }
            ChannelTransport::Mail(mail) => [mail.password.as_ref(), mail.ca.as_ref(), None, None],
        })
    }
}

impl TokenSource {
    fn node_credential(&self) -> Option<String> {
        let Self::AwsIam(aws) = self else { return None };
        let role = aws.role.as_ref().map(|role| format!(" as {role}")).unwrap_or_default();
        aws.access_key_id.is_none().then(|| format!("the node's AWS identity{role}"))
    }
}

impl KafkaSecurity {
    fn node_credential(&self) -> Option<String> {
        match self.sasl.as_ref()? {
            Sasl::Kerberos(login) => Some(format!("file {}", login.keytab)),
            Sasl::Token(source) => source.node_credential(),
            Sasl::Password(_) => None,
        }
    }

    fn token_source(&self) -> Option<&TokenSource> {
        if let Some(Sasl::Token(source)) = &self.sasl { Some(source) } else { None }
    }
}

/// Returns `addresses`, followed by the OAuth token endpoint if `source` has one.
fn with_token_url<'d>(
    addresses: &'d [String],
    source: Option<&'d TokenSource>,
) -> impl Iterator<Item = &'d String> {
    addresses.iter().chain(match source {
        Some(TokenSource::OAuth(oauth)) => oauth.token_url.as_ref(),
        Some(TokenSource::AwsIam(_)) | None => None,
    })
}

/// Returns the names of the secrets among `fields` that the coordinators store.
fn stored_names<'d>(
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
                "schemas": {{"source": {{"url": "https://r1", {PEMS}}},
                            "target": {{"url": "https://r2", "token": {{"env": "T"}}}}}},
                "topics": [{{"topics": [], "exclude": [], "rename": "{{topic}}"}}],
                "syncConfigs": {{"enabled": true, "exclude": []}}, "shards": {{"count": 1}},
                "retry": {{"connection": "720m", "other": "10m"}}, "limits": {{"recordBytes": "1MiB"}}}}"#
        );
        let mut spec = TaskSpec::KafkaToKafka(serde_json::from_str(&text).expect("a task"));
        let expected = renamed(spec.secrets_mut().into_iter().flatten().flatten());
        assert_eq!((names(spec.stored_secrets()), expected.len()), (expected, 12));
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
