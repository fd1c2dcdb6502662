//! Tests of connection documents and of tasks that reference them.

use proptest::prelude::*;
use tidewire_samples::arbitrary;
use tidewire_shared::documents::connection::{
    Connection, Endpoint, KafkaEndpoint, PostgresEndpoint,
};
use tidewire_shared::documents::spec::Flavor;
use tidewire_shared::{SecretRef, TaskSpec};

use super::{PLAIN, spec};
use crate::{ConnectionDocument, Document, ExplainedConnection, ExplainedDocument};

const SHOP: &str = "\
apiVersion: tidewire/v1
kind: postgres_connection
name: shop-db
hosts: [db1]
user: tidewire
password: {value: hunter2}
";

fn refusal(text: &str) -> String {
    ConnectionDocument::parse(text).expect_err("refused").to_string()
}

/// Returns `PLAIN` with named connections for source and target.
fn named() -> String {
    PLAIN
        .replace("  hosts: [db1:5432, db2]\n  database: shop\n  user: tidewire\n  password: {env: PGPASSWORD}\n", "  connection: shop-db\n")
        .replace("  brokers: [k1:9092]\n", "  connection: bus\n")
}

#[test]
fn a_connection_gets_the_defaults() {
    let document = ConnectionDocument::parse(SHOP).expect("it parses");
    let Endpoint::Postgres(to) = document.connection.endpoint else { panic!("not PostgreSQL") };
    assert_eq!(to.hosts, ["db1:5432"]);
    assert_eq!((to.database, to.flavor), (None, Flavor::Auto));
    assert_eq!(to.password, Some(SecretRef::Value("hunter2".into())));
    assert_eq!(document.warnings.len(), 1);
    assert!(!document.warnings[0].contains("hunter2"));
}

#[test]
fn invalid_connections_report_exact_errors() {
    for (old, new, expected) in [
        (
            "shop-db",
            "Shop",
            "3:7: name: `Shop` is not a connection name; use 1 to 64 characters from a-z, 0-9 \
             and -, not starting or ending with -",
        ),
        ("hosts: [db1]", "hosts: []", "4:8: hosts: is empty; add at least one entry"),
        ("hosts", "host", "4:1: host: unknown key; did you mean `hosts`?"),
        (
            "user: tidewire\n",
            "",
            "1:1: the key `user` is missing; add `user:`; `tidewire task explain --help` shows a whole document",
        ),
        (
            "postgres_connection",
            "postgres_to_kafka",
            "2:7: kind: is a task, not a connection; use `tidewire task apply`",
        ),
        (
            "postgres_connection",
            "mysql",
            "2:7: kind: unknown value `mysql`; expected one of: postgres_connection, \
             kafka_connection",
        ),
    ] {
        assert_eq!(refusal(&SHOP.replacen(old, new, 1)), expected);
    }
    let error = Document::parse(SHOP).expect_err("no task").to_string();
    assert_eq!(error, "2:7: kind: is a connection, not a task; use `tidewire connection apply`");
}

#[test]
fn task_with_connections_keeps_its_own_settings() {
    let text = named()
        .replace("  connection: shop-db\n", "  connection: shop-db\n  database: shop\n")
        .replace("  connection: bus\n", "  connection: bus\n  properties: {linger.ms: 5}\n");
    let spec = spec(&text);
    assert_eq!(spec.source.connection, Some("shop-db".parse().expect("a name")));
    assert_eq!((spec.source.database.as_str(), spec.source.hosts.len()), ("shop", 0));
    assert_eq!(spec.target.connection, Some("bus".parse().expect("a name")));
    assert_eq!(spec.target.properties["linger.ms"], "5");
    let yaml = ExplainedDocument::new(&TaskSpec::from(spec)).yaml().expect("it writes");
    assert!(yaml.contains("connection: shop-db"), "{yaml}");
    for absent in ["hosts:", "user:", "tls:", "flavor:", "brokers:", "security:"] {
        assert!(!yaml.contains(absent), "{absent} in {yaml}");
    }
}

#[test]
fn connection_name_conflicts_with_inline_fields() {
    for (line, key) in [("password: {env: P}", "password"), ("tls: {mode: require}", "tls")] {
        let text =
            named().replace("connection: shop-db", &format!("connection: shop-db\n  {line}"));
        let error = Document::parse(&text).expect_err("refused").to_string();
        assert!(
            error.contains(&format!("source.{key}: cannot be combined with a connection")),
            "{error}"
        );
    }
    let text = named().replace("connection: bus", "connection: bus\n  brokers: [k1]");
    let error = Document::parse(&text).expect_err("refused").to_string();
    assert!(error.contains("target.brokers: cannot be combined with a connection"), "{error}");
}

#[test]
fn connection_accepts_consumer_and_producer_properties() {
    let bus = |properties: &str| {
        ConnectionDocument::parse(&format!(
            "apiVersion: tidewire/v1\nkind: kafka_connection\nname: bus\nbrokers: [k1]\nproperties: {properties}\n"
        ))
    };
    assert!(bus("{fetch.max.bytes: 1048576, linger.ms: 5, client.id: x}").is_ok());
    let refused = bus("{acks: 1}").expect_err("acks is not an allowed property").to_string();
    assert!(refused.contains("properties.acks: may not be set"), "{refused}");
    assert!(refused.contains("fetch.max.bytes") && refused.contains("linger.ms"), "{refused}");
}

fn connections() -> impl Strategy<Value = Connection> {
    let database = proptest::option::of(arbitrary::text());
    let postgres = (arbitrary::source(), database).prop_map(|(source, database)| {
        Endpoint::Postgres(PostgresEndpoint {
            hosts: source.hosts,
            database,
            user: source.user,
            password: source.password,
            password_token: source.password_token,
            tls: source.tls,
            flavor: source.flavor,
        })
    });
    let kafka = arbitrary::target().prop_map(|target| {
        Endpoint::Kafka(KafkaEndpoint {
            brokers: target.brokers,
            security: target.security,
            properties: target.properties,
        })
    });
    (prop_oneof![postgres, kafka], arbitrary::text()).prop_map(|(endpoint, display_name)| {
        Connection { name: "shop-db".parse().expect("a name"), display_name, endpoint }
    })
}

proptest! {
    #[test]
    fn explained_connections_round_trip(connection in connections()) {
        let yaml = serde_saphyr::to_string(&ExplainedConnection::new(&connection)).expect("YAML");
        let read = ConnectionDocument::parse(&yaml).map(|document| document.connection);
        prop_assert_eq!(read, Ok(connection.clone()), "{}", yaml);
        prop_assert_eq!(crate::validate_connection(&connection), Ok(()));
        let json = serde_json::to_string(&ExplainedConnection::new(&connection)).expect("JSON");
        let read = ConnectionDocument::parse(&json).map(|document| document.connection);
        prop_assert_eq!(read, Ok(connection));
    }
}
