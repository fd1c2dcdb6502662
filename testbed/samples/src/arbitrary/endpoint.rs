//! Strategies for PostgreSQL sources and Kafka targets.

use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use tidewire_shared::documents::spec::{
    AtLimit, AwsIam, CatchUpMode, Compression, CreateTopics, FilterOn, Flavor, Heartbeat,
    HeartbeatMode, KafkaSecurity, KafkaTarget, Kerberos, Managed, OAuth, OnSlotLoss,
    PostgresSource, ReadFrom, Sasl, SaslMechanism, SaslPassword, SecurityProtocol, SlotFailover,
    TableName, Tls, TlsMode, TokenSource, TopicChange, UnchangedValues, WalBudget,
};
use tidewire_shared::{ByteSize, Period};

use super::{one_of, secret, text};

fn addresses() -> impl Strategy<Value = Vec<String>> {
    let host = prop_oneof!["[a-z0-9.-]{1,9}", "\\[[0-9a-f:]{2,9}\\]"];
    vec((host, 1..u16::MAX).prop_map(|(host, port)| format!("{host}:{port}")), 1..3)
}

fn tls() -> impl Strategy<Value = Tls> {
    let pair = || option::of((secret(), secret()));
    let mode = one_of(&[TlsMode::Require, TlsMode::VerifyCa, TlsMode::VerifyFull]);
    let verified = (mode, option::of(secret()), pair());
    let unverified = (Just(TlsMode::Prefer), Just(None), pair());
    let none = (Just(TlsMode::Disable), Just(None), Just(None));
    prop_oneof![verified, unverified, none].prop_map(|(mode, ca, pair)| {
        let (cert, key) = pair.unzip();
        Tls { mode, ca, cert, key, ..Tls::default() }
    })
}

prop_compose! {
    fn heartbeat()(
        mode in one_of(&[
            HeartbeatMode::Auto, HeartbeatMode::Message, HeartbeatMode::Table, HeartbeatMode::Off,
        ]),
        interval in (1..3600_u64).prop_map(Period::from_secs),
        table in option::of(("[a-z]{1,9}", "[a-z]{1,9}")),
    ) -> Heartbeat {
        let table = table.map(|(schema, table)| TableName { schema, table });
        Heartbeat { mode, interval, table: table.filter(|_| mode == HeartbeatMode::Table) }
    }
}

prop_compose! {
    /// Generates a source with inline credentials.
    pub fn source()(
        hosts in addresses(),
        (database, user, password) in (text(), text(), option::of(secret())), token in option::weighted(0.3, token_source()),
        tls in tls().boxed(),
        flavor in one_of(&[Flavor::Auto, Flavor::Postgresql, Flavor::Polardb]),
        (slot, publication) in (option::of("[a-z0-9_]{1,20}"), option::of(text())),
        slot_failover in one_of(&[SlotFailover::Auto, SlotFailover::On, SlotFailover::Off]),
        (heartbeat, recovers, hypertables) in (heartbeat(), any::<bool>(), any::<bool>()),
        (unchanged_values, catch_up, read_from, filter_on) in (
            one_of(&[UnchangedValues::Placeholder, UnchangedValues::Fetch]),
            one_of(&[CatchUpMode::Auto, CatchUpMode::Stream]),
            one_of(&[ReadFrom::Primary, ReadFrom::Standby]),
            one_of(&[FilterOn::Node, FilterOn::Server]),
        ),
        (warn, margin, drop_slot) in (0..1_u64 << 50, 1..1_u64 << 50, any::<bool>()),
    ) -> PostgresSource {
        // `drop_slot` requires a managed slot.
        let at_limit = if drop_slot && slot.is_none() { AtLimit::DropSlot } else { AtLimit::Alert };
        PostgresSource {
            connection: None,
            password: password.filter(|_| token.is_none()), password_token: token.map(Box::new),
            hosts, database, user, tls, flavor, slot_failover, heartbeat, unchanged_values, catch_up,
            hypertables,
            read_from: if slot_failover == SlotFailover::On { ReadFrom::Primary } else { read_from },
            filter_on: if publication.is_none() { filter_on } else { FilterOn::Node },
            on_slot_loss: if recovers && slot.is_none() { OnSlotLoss::Repair } else { OnSlotLoss::Stop },
            slot: slot.map_or(Managed::Managed, Managed::Existing),
            publication: publication.map_or(Managed::Managed, Managed::Existing),
            wal_budget: WalBudget { warn: ByteSize(warn), limit: ByteSize(warn + margin), at_limit },
        }
    }
}

/// Generates a source with inline credentials, or with a named connection and an optional database.
pub(super) fn maybe_named_source() -> impl Strategy<Value = PostgresSource> {
    let named = (source(), any::<bool>()).prop_map(|(source, own_database)| PostgresSource {
        connection: Some("shop-db".parse().expect("a connection name")),
        hosts: Vec::new(),
        database: if own_database { source.database } else { String::new() },
        user: String::new(),
        password: None,
        password_token: None,
        tls: Tls::default(),
        flavor: Flavor::default(),
        ..source
    });
    prop_oneof![3 => source(), 1 => named].boxed()
}

fn token_source() -> impl Strategy<Value = TokenSource> {
    let extensions = || proptest::collection::btree_map("[b-z]{1,9}", "[a-z=]{1,9}", 0..3);
    let client = (
        text(),
        secret(),
        option::of(text()),
        option::of((secret(), option::of(secret()))),
        extensions(),
    )
        .prop_map(|(id, secret, scope, ca, extensions)| {
            let (ca, ca_password) = ca.unzip();
            OAuth {
                token_url: Some("https://id.example/token".to_owned()),
                client_id: Some(id),
                client_secret: Some(secret),
                scope,
                token: None,
                extensions,
                ca,
                ca_password: ca_password.flatten(),
            }
        });

    let provided = secret().prop_map(|token| OAuth { token: Some(token), ..OAuth::default() });

    let aws = (
        option::of("arn:aws:iam::1:role/[a-z]{1,9}"),
        option::of((secret(), secret())),
        option::of(secret()),
    )
        .prop_map(|(role, key, session)| {
            let session_token = session.filter(|_| key.is_some());
            let (access_key_id, secret_access_key) = key.unzip();
            AwsIam {
                region: "eu-west-1".to_owned(),
                role,
                access_key_id,
                secret_access_key,
                session_token,
            }
        });

    prop_oneof![
        client.prop_map(TokenSource::OAuth),
        provided.prop_map(TokenSource::OAuth),
        aws.prop_map(TokenSource::AwsIam)
    ]
    .boxed()
}

fn sasl() -> impl Strategy<Value = Sasl> {
    let mechanism =
        one_of(&[SaslMechanism::Plain, SaslMechanism::ScramSha256, SaslMechanism::ScramSha512]);
    let password = (mechanism, text(), secret()).prop_map(|(mechanism, user, password)| {
        Sasl::Password(SaslPassword { mechanism, user, password })
    });
    let kerberos =
        (text(), "/[a-z]{1,9}", "[a-z]{1,9}").prop_map(|(principal, keytab, service_name)| {
            Sasl::Kerberos(Kerberos { principal, keytab, service_name })
        });
    prop_oneof![password, token_source().prop_map(|source| Sasl::Token(source.into())), kerberos]
        .boxed()
}

prop_compose! {
    fn security()(
        sasl in option::of(sasl()),
        encryption in option::of((option::of(secret()), option::of((secret(), secret())))),
        (skip, password) in (any::<bool>(), option::of(secret())),
    ) -> KafkaSecurity {
        let protocol = match (&sasl, &encryption) {
            (None, None) => SecurityProtocol::Plaintext,
            (None, Some(_)) => SecurityProtocol::Ssl,
            (Some(_), None) => SecurityProtocol::SaslPlaintext,
            (Some(_), Some(_)) => SecurityProtocol::SaslSsl,
        };
        let (ca, pair) = encryption.unwrap_or_default();
        let (cert, key) = pair.unzip();
        let skip_hostname_verification = skip && ca.is_some();
        let [ca_password, key_password] = [&ca, &key].map(|it| password.clone().filter(|_| it.is_some()));
        KafkaSecurity {
            protocol, sasl, ca, cert, key, ca_password, key_password, skip_hostname_verification,
        }
    }
}

prop_compose! {
    /// Generates the target of a CDC task, with inline credentials.
    pub fn target()(
        brokers in addresses(),
        security in security().boxed(),
        compression in one_of(&[
            Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4,
            Compression::Zstd,
        ]),
        properties in btree_map("linger\\.ms|client\\.id|batch\\.size", text(), 0..3),
        create_topics in option::of((1..=10_000, 1..=100)),
        compact_after in option::of((1..100_000_u64).prop_map(Period::from_secs)),
        raise_size_limit in any::<bool>(),
        on_topic_change in
            one_of(&[TopicChange::Stop, TopicChange::AcceptGrowth, TopicChange::Accept]),
    ) -> KafkaTarget {
        let create_topics = create_topics.map(|(partitions, replication_factor)| CreateTopics {
            partitions, replication_factor, compact_after, raise_size_limit,
            ..CreateTopics::default()
        });
        KafkaTarget {
            connection: None,
            brokers, security, compression, properties, create_topics, on_topic_change,
        }
    }
}

/// Generates a target with inline credentials or with a named connection.
pub(super) fn maybe_named_target() -> impl Strategy<Value = KafkaTarget> {
    let named = target().prop_map(|target| KafkaTarget {
        connection: Some("bus".parse().expect("a connection name")),
        brokers: Vec::new(),
        security: KafkaSecurity::default(),
        ..target
    });
    prop_oneof![3 => target(), 1 => named].boxed()
}
