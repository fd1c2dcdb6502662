//! Registered connections: the addresses and credentials of a PostgreSQL server or Kafka cluster.
//!
//! Tasks reference a connection by name. Nodes never see the name, because coordinators fill in the
//! settings before sending a spec ([`PostgresEndpoint::fill`], [`KafkaEndpoint::fill`]).

mod report;

use std::collections::{BTreeMap, BTreeSet};

pub use report::{
    AccountPrivilege, ColumnRow, ConnectionTest, DatabaseRow, Discovery, HostTest, TableRow,
    TopicRow, Verdict,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::documents::schema::{Brokers, Database, Hosts, Property, RolePassword, allowed};
use crate::documents::secret::SecretRef;
use crate::documents::spec::{
    Flavor, KafkaSecurity, KafkaSource, KafkaTarget, PostgresSource, TaskSpec, Tls, TokenSource,
};
use crate::id::ConnectionName;

/// The text that replaces a redacted secret.
pub const REDACTED: &str = "***";

/// The default port of a PostgreSQL server.
pub const POSTGRES_PORT: u16 = 5432;
/// The default port of a Kafka broker.
pub const KAFKA_PORT: u16 = 9092;

/// Appends `port` to an address that has none.
#[must_use]
pub fn with_default_port(address: &str, port: u16) -> String {
    // An address that ends with `]` is an IPv6 address, whose colons do not introduce a port.
    let has_port = address.contains(':') && !address.ends_with(']');
    if has_port { address.to_owned() } else { format!("{address}:{port}") }
}

/// A connection that is registered under a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Connection {
    /// The name that tasks use.
    pub name: ConnectionName,
    /// Free text.
    #[serde(default)]
    pub display_name: String,
    /// Addresses and credentials.
    pub endpoint: Endpoint,
}

/// The server or cluster that a connection points to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Endpoint {
    /// A PostgreSQL server.
    Postgres(PostgresEndpoint),
    /// A Kafka cluster.
    Kafka(KafkaEndpoint),
}

/// Addresses and credentials of a PostgreSQL server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PostgresEndpoint {
    /// `host:port`, tried in order; the first that accepts writes is used.
    #[schemars(with = "Hosts")]
    pub hosts: Vec<String>,
    /// Default database for tasks that do not specify one.
    #[serde(default)]
    #[schemars(with = "Option<Database>")]
    pub database: Option<String>,
    /// Role with LOGIN and REPLICATION.
    pub user: String,
    /// The role's password, or the source of tokens that replace it.
    #[schemars(with = "Option<RolePassword>")]
    pub password: Option<SecretRef>,
    /// The source of tokens that replace the password. Documents write it as `password`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub password_token: Option<Box<TokenSource>>,
    /// Encryption of the connection.
    #[serde(default)]
    pub tls: Tls,
    /// Server product.
    #[serde(default)]
    pub flavor: Flavor,
}

/// Addresses and credentials of a Kafka cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KafkaEndpoint {
    /// Bootstrap brokers, as `host:port`.
    #[schemars(with = "Brokers")]
    pub brokers: Vec<String>,
    /// Encryption and login.
    #[serde(default)]
    pub security: KafkaSecurity,
    /// Default librdkafka properties, which tasks may override. Consumer-only and producer-only
    /// properties apply only to the matching side.
    #[serde(default)]
    #[schemars(with = "BTreeMap<String, Property>")]
    #[schemars(transform = allowed(KafkaEndpoint::allowed_properties()))]
    pub properties: BTreeMap<String, String>,
}

impl Connection {
    /// `postgres` or `kafka`.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self.endpoint {
            Endpoint::Postgres(_) => "postgres",
            Endpoint::Kafka(_) => "kafka",
        }
    }

    /// Returns the `host:port` of every host or broker.
    #[must_use]
    pub fn addresses(&self) -> &[String] {
        match &self.endpoint {
            Endpoint::Postgres(to) => &to.hosts,
            Endpoint::Kafka(to) => &to.brokers,
        }
    }

    /// Redacts inline secrets for display.
    #[must_use]
    pub fn redacted(mut self) -> Self {
        self.secrets_mut().into_iter().flatten().for_each(redact);
        self
    }
}

impl TaskSpec {
    /// Redacts inline secrets for display.
    #[must_use]
    pub fn redacted(mut self) -> Self {
        self.secrets_mut().into_iter().flatten().flatten().for_each(redact);
        self
    }
}

impl SecretRef {
    /// Whether this is the redaction marker rather than a real value.
    #[must_use]
    pub fn is_redacted(&self) -> bool {
        matches!(self, Self::Value(text) if text == REDACTED)
    }
}

/// Replaces an inline secret with [`REDACTED`].
pub(crate) fn redact(secret: &mut SecretRef) {
    if let SecretRef::Value(text) = secret {
        REDACTED.clone_into(text);
    }
}

impl PostgresEndpoint {
    /// Copies the connection's settings into `source` and clears its connection name.
    ///
    /// The source's own database takes precedence. If neither has one, it stays empty.
    pub fn fill(&self, source: &mut PostgresSource) {
        source.connection = None;
        source.hosts.clone_from(&self.hosts);
        if source.database.is_empty()
            && let Some(database) = &self.database
        {
            source.database.clone_from(database);
        }
        source.user.clone_from(&self.user);
        source.password.clone_from(&self.password);
        source.password_token.clone_from(&self.password_token);
        source.tls.clone_from(&self.tls);
        source.flavor = self.flavor;
    }
}

impl KafkaEndpoint {
    const SOURCE: &[&str] = KafkaSource::ALLOWED_PROPERTIES;
    const TARGET: &[&str] = KafkaTarget::ALLOWED_PROPERTIES;

    /// Copies the connection's settings into `target` and clears its connection name.
    ///
    /// The target's own properties take precedence.
    pub fn fill(&self, target: &mut KafkaTarget) {
        target.connection = None;
        target.brokers.clone_from(&self.brokers);
        target.security.clone_from(&self.security);
        self.fill_properties(&mut target.properties, Self::TARGET);
    }

    /// Like [`Self::fill`], for a Kafka source.
    pub fn fill_source(&self, source: &mut KafkaSource) {
        source.connection = None;
        source.brokers.clone_from(&self.brokers);
        source.security.clone_from(&self.security);
        self.fill_properties(&mut source.properties, Self::SOURCE);
    }

    fn allowed_properties() -> BTreeSet<&'static str> {
        Self::SOURCE.iter().chain(Self::TARGET).copied().collect()
    }

    /// Whether a property is allowed on a source or on a target.
    #[must_use]
    pub fn may_set(property: &str) -> bool {
        Self::SOURCE.contains(&property) || Self::TARGET.contains(&property)
    }

    /// Adds the connection's properties that `properties` does not set. `allowed` lists those of
    /// this side (source or target). Skips properties that apply only to the other side, but
    /// copies unknown properties, so that they are later rejected by name.
    fn fill_properties(&self, properties: &mut BTreeMap<String, String>, allowed: &[&str]) {
        for (name, value) in &self.properties {
            if allowed.contains(&name.as_str()) || !Self::may_set(name) {
                properties.entry(name.clone()).or_insert_with(|| value.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn postgres() -> PostgresEndpoint {
        PostgresEndpoint {
            hosts: vec!["db1:5432".into()],
            database: Some("shop".into()),
            user: "tidewire".into(),
            password: Some(SecretRef::Value("secret".into())),
            password_token: None,
            tls: Tls::default(),
            flavor: Flavor::Auto,
        }
    }

    #[test]
    fn source_database_overrides_connection() {
        let named = |database: &str| PostgresSource {
            connection: Some("shop-db".parse().expect("a name")),
            database: database.into(),
            ..PostgresSource::default()
        };
        for (own, filled) in [("", "shop"), ("warehouse", "warehouse")] {
            let mut source = named(own);
            postgres().fill(&mut source);
            assert_eq!(source.database, filled);
            assert_eq!((source.connection, source.user.as_str()), (None, "tidewire"));
            assert_eq!(source.password, postgres().password);
        }
    }

    #[test]
    fn properties_of_the_task_win() {
        let to = KafkaEndpoint {
            brokers: vec!["k1:9092".into()],
            security: KafkaSecurity::default(),
            properties: [("a", "1"), ("b", "1")].map(|(k, v)| (k.into(), v.into())).into(),
        };
        let mut target =
            KafkaTarget { properties: [("b".into(), "2".into())].into(), ..KafkaTarget::default() };
        to.fill(&mut target);
        let expected = [("a", "1"), ("b", "2")].map(|(k, v)| (k.into(), v.into()));
        assert_eq!(target.properties, expected.into());
        assert_eq!(target.brokers, ["k1:9092"]);
    }

    #[test]
    fn properties_of_the_other_side_are_skipped() {
        let all =
            [("client.id", "us"), ("fetch.max.bytes", "9"), ("linger.ms", "3"), ("acks", "1")];
        let to = KafkaEndpoint {
            brokers: vec!["k1:9092".into()],
            security: KafkaSecurity::default(),
            properties: all.map(|(k, v)| (k.into(), v.into())).into(),
        };
        let (mut source, mut target) = (KafkaSource::default(), KafkaTarget::default());
        to.fill_source(&mut source);
        to.fill(&mut target);
        let names = |properties: &BTreeMap<String, String>| {
            properties.keys().cloned().collect::<Vec<_>>().join(" ")
        };
        assert_eq!(names(&source.properties), "acks client.id fetch.max.bytes");
        assert_eq!(names(&target.properties), "acks client.id linger.ms");
    }

    #[test]
    fn inline_secrets_are_redacted() {
        let connection = Connection {
            name: "shop-db".parse().expect("a name"),
            display_name: String::new(),
            endpoint: Endpoint::Postgres(postgres()),
        };
        let shown = serde_json::to_string(&connection.redacted()).expect("JSON");
        assert!(shown.contains(REDACTED) && !shown.contains("secret\""), "{shown}");
    }
}
