//! Tests SASL and TLS on a secured broker. Each error must name its cause and the broker.

use std::time::Duration;

use tidewire_kafka::topics::KafkaAdmin;
use tidewire_kafka::{
    KafkaSettings, PositionsTopic, TransactionalClient as _, positions, precheck,
};
use tidewire_kafka_batch::{BatchProducer, LibrdkafkaFallback};
use tidewire_shared::documents::spec::{
    Compression, KafkaSecurity, KafkaTarget, SaslMechanism, SecurityProtocol,
};
use tidewire_shared::status::precheck::CheckResult;
use tidewire_shared::{ByteSize, Fault, FaultKind, SecretRef};
use tidewire_testbed::authority::Authority;
use tidewire_testbed::reader::Reader;
use tidewire_testbed::servers::kafka_security::{PASSWORD, SecuredKafka, USER};

use crate::broker::{PRODUCERS, REQUEST_TIMEOUT, unique_name};
use crate::precheck::{non_passing, only_finding, task_at};

fn settings(broker: String, security: KafkaSecurity) -> KafkaSettings {
    let target = KafkaTarget {
        brokers: vec![broker],
        compression: Compression::Lz4,
        security,
        ..KafkaTarget::default()
    };
    KafkaSettings::new(&target, ByteSize(1 << 20)).expect("settings")
}

fn at(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

fn value(text: &str) -> SecretRef {
    SecretRef::Value(text.to_owned())
}

fn sasl(mechanism: SaslMechanism, password: &str) -> KafkaSecurity {
    KafkaSecurity {
        protocol: SecurityProtocol::SaslPlaintext,
        sasl: Some(tidewire_samples::sasl(mechanism, USER, password)),
        ..KafkaSecurity::default()
    }
}

fn over_tls(plain: KafkaSecurity, authority: &Authority) -> KafkaSecurity {
    let protocol = match plain.sasl {
        Some(_) => SecurityProtocol::SaslSsl,
        None => SecurityProtocol::Ssl,
    };
    KafkaSecurity { protocol, ca: Some(value(&authority.pem())), ..plain }
}

fn mutual(secured: &SecuredKafka, clients: &Authority) -> KafkaSecurity {
    let client = clients.client("carrier").expect("client");
    KafkaSecurity {
        cert: Some(value(&client.cert)),
        key: Some(value(&client.key)),
        ..over_tls(KafkaSecurity::default(), &secured.authority)
    }
}

/// Exercises each client type (admin, producer, topic identity and positions). Returns a topic
/// containing one record of each producer.
fn exercise_clients(secured: &SecuredKafka, settings: &KafkaSettings) -> String {
    let topic = unique_name("secured");
    secured.kafka.create_topic(&topic, 1, &[]).expect("topic");
    assert_eq!(KafkaAdmin::new(settings).expect("topics").count_brokers(REQUEST_TIMEOUT), Ok(1));
    for producer in PRODUCERS {
        let mut producer = producer(settings, &unique_name("id"));
        let handle = producer.topic(&topic);
        producer.begin().expect("begin");
        producer.send(&handle, 0, None, b"carried", &[]).expect("queued");
        let end = producer.commit(REQUEST_TIMEOUT);
        assert!(end.clean, "{end:?}");
    }
    let pins = crate::target::pins(settings, &[&topic]);
    assert_eq!(pins.len(), 1);
    let positions = PositionsTopic::ensure(settings, 2, REQUEST_TIMEOUT).expect("positions topic");
    assert_eq!(positions.read("c/t/0", 0, None, REQUEST_TIMEOUT).expect("read").record, None);
    assert_eq!(positions::show(settings, None, REQUEST_TIMEOUT).expect("shown"), []);
    topic
}

/// Asserts that the precheck and producer initialisation fail without revealing the
/// password. Returns the producer's error.
fn expect_rejection(settings: &KafkaSettings) -> Fault {
    let precheck = precheck::inspect(settings, &["orders"]).brokers.expect_err("refused");
    let producer = tidewire_kafka::TransactionalProducer::create(settings, &unique_name("id"));
    let fault = producer.expect("producer").init(REQUEST_TIMEOUT).expect_err("refused");
    assert_eq!(precheck.kind, fault.kind, "{precheck:?}, {fault:?}");
    let fallback = LibrdkafkaFallback::default();
    let producer = BatchProducer::create(settings, &unique_name("id"), &fallback);
    let of_batch_path = producer.expect("producer").init(REQUEST_TIMEOUT).expect_err("refused");
    assert_eq!(
        (of_batch_path.kind, fallback.reason().is_some()),
        (fault.kind, settings.tls().is_some()),
        "{of_batch_path:?}"
    );
    for fault in [&precheck, &fault, &of_batch_path] {
        assert!(!format!("{fault:?}").contains(PASSWORD) && !fault.remedy.is_empty(), "{fault:?}");
    }
    assert!(!format!("{settings:?}").contains(PASSWORD));
    fault
}

#[test]
fn sasl_and_tls_accept_only_valid_credentials() {
    let secured = SecuredKafka::start().expect("a broker");
    let (plain, tls) = (at(secured.sasl_plaintext), at(secured.sasl_ssl));
    let (trusted_ca, untrusted_ca) =
        (&secured.authority, Authority::new("somebody else").expect("ca"));
    let mechanisms = [SaslMechanism::Plain, SaslMechanism::ScramSha256, SaslMechanism::ScramSha512];
    let mut clients = vec![settings(at(secured.mutual), mutual(&secured, trusted_ca))];
    for mechanism in mechanisms {
        let login = sasl(mechanism, PASSWORD);
        clients.push(settings(plain.clone(), login.clone()));
        clients.push(settings(tls.clone(), over_tls(login, trusted_ca)));
    }
    let topics: Vec<_> = clients.iter().map(|client| exercise_clients(&secured, client)).collect();
    let topics: Vec<_> = topics.iter().map(String::as_str).collect();
    crate::wait_until("one committed record per producer", || {
        Reader::all(&secured.kafka, &topics).expect("reader").len() == 2 * clients.len()
    });
    let facts = precheck::inspect(clients.first().expect("client"), &topics);
    assert_eq!((facts.brokers, facts.transactions), (Ok(1), Ok(())));

    for mechanism in mechanisms {
        let fault = expect_rejection(&settings(plain.clone(), sasl(mechanism, "wrong")));
        assert_eq!(fault.kind, FaultKind::TargetLogin, "{fault:?}");
        assert!(fault.message.contains(&plain), "{fault:?}");
        assert!(fault.remedy.text().contains("password"), "{fault:?}");
    }
    let good = sasl(SaslMechanism::ScramSha256, PASSWORD);
    let by_name = format!("localhost:{}", secured.sasl_ssl);
    let no_client = over_tls(KafkaSecurity::default(), trusted_ca);
    let system = KafkaSecurity { ca: None, ..over_tls(good.clone(), trusted_ca) };
    for (broker, security, expected) in [
        (tls.clone(), over_tls(good.clone(), &untrusted_ca), "authority is not trusted"),
        (tls, system, "authority is not trusted"),
        (by_name, over_tls(good, trusted_ca), "issued for another host"),
        (at(secured.expired), no_client.clone(), "it has expired"),
        (at(secured.mutual), no_client, "client certificate"),
        (at(secured.mutual), mutual(&secured, &untrusted_ca), "client certificate"),
    ] {
        let fault = expect_rejection(&settings(broker.clone(), security));
        assert_eq!(fault.kind, FaultKind::TargetLogin, "{expected}: {fault:?}");
        assert!(fault.message.contains(expected), "{expected}: {fault:?}");
        assert!(fault.message.contains(&broker), "{expected}: {fault:?}");
    }
    check_protocol_mismatch(&secured);
    check_auth_precheck(&secured, topics[0]);
    skipping_the_hostname_still_verifies_the_certificate(&secured, &untrusted_ca);
}

/// The broker's certificate names 127.0.0.1, but not localhost.
fn skipping_the_hostname_still_verifies_the_certificate(secured: &SecuredKafka, other: &Authority) {
    let login = sasl(SaslMechanism::Plain, PASSWORD);
    let skipping = |port: u16, security, authority| {
        let security =
            KafkaSecurity { skip_hostname_verification: true, ..over_tls(security, authority) };
        settings(format!("localhost:{port}"), security)
    };
    exercise_clients(secured, &skipping(secured.sasl_ssl, login.clone(), &secured.authority));
    let fault = expect_rejection(&skipping(secured.sasl_ssl, login, other));
    assert!(fault.message.contains("authority is not trusted"), "{fault:?}");
    let fault =
        expect_rejection(&skipping(secured.expired, KafkaSecurity::default(), &secured.authority));
    assert!(fault.message.contains("it has expired"), "{fault:?}");
}

/// Checks the `target_auth` item with a wrong password, PLAIN without TLS, and PLAIN over TLS.
fn check_auth_precheck(secured: &SecuredKafka, topic: &str) {
    let task = |port: u16, security: KafkaSecurity| {
        let target = KafkaTarget { brokers: vec![at(port)], security, ..KafkaTarget::default() };
        task_at(target, topic)
    };
    let wrong_password = sasl(SaslMechanism::ScramSha512, "wrong");
    let item = only_finding(&task(secured.sasl_plaintext, wrong_password), "target_auth");
    assert_eq!(item.result, CheckResult::Fail);
    assert!(item.remedy.text().contains("password") && !item.overridable, "{item:?}");
    let plain = sasl(SaslMechanism::Plain, PASSWORD);
    let item = only_finding(&task(secured.sasl_plaintext, plain.clone()), "target_auth");
    let found = format!("user {USER}, PLAIN without TLS");
    assert_eq!((item.result, &item.found), (CheckResult::Warn, &found));
    assert_eq!(non_passing(&task(secured.sasl_ssl, over_tls(plain, &secured.authority))), []);
}

/// A wrong protocol looks like a broken connection, so it is retryable. Both kinds of client name
/// the likely cause and the value to set.
fn check_protocol_mismatch(secured: &SecuredKafka) {
    let (plaintext, login) = (KafkaSecurity::default(), sasl(SaslMechanism::Plain, PASSWORD));
    let tls = over_tls(KafkaSecurity::default(), &secured.authority);
    let cases = [
        (at(secured.sasl_plaintext), &plaintext, "requires SASL", "sasl_plaintext"),
        (at(secured.mutual), &plaintext, "requires TLS", "ssl"),
        (at(secured.sasl_ssl), &plaintext, "requires TLS", "ssl"),
        (at(secured.sasl_ssl), &login, "requires TLS", "ssl"),
        (at(secured.sasl_ssl), &tls, "requires SASL", "sasl_ssl"),
        (secured.kafka.bootstrap(), &tls, "has no TLS", "plaintext"),
    ];
    // Each client retries until its timeout, so the cases run at the same time.
    std::thread::scope(|scope| {
        for (broker, security, cause, protocol) in cases {
            scope.spawn(move || {
                let remedy = format!("set target.security.protocol to {protocol},");
                for fault in connection_faults(&settings(broker.clone(), security.clone())) {
                    assert_eq!(fault.kind, FaultKind::TargetUnreachable, "{fault:?}");
                    assert!(fault.to_string().contains(&broker), "{fault:?}");
                    assert!(fault.message.ends_with(cause), "{cause}: {fault:?}");
                    assert!(fault.remedy.text().contains(&remedy), "{remedy}: {fault:?}");
                }
            });
        }
    });
    for fault in connection_faults(&settings(secured.kafka.bootstrap(), login)) {
        assert!(fault.remedy.text().contains("this listener has no SASL"), "{fault:?}");
    }
}

/// Returns the errors of a librdkafka client and of a client of the batch path.
fn connection_faults(settings: &KafkaSettings) -> [Fault; 2] {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let admin = KafkaAdmin::new(settings).expect("topics");
    let fallback = LibrdkafkaFallback::default();
    let producer = BatchProducer::create(settings, &unique_name("id"), &fallback);
    [
        admin.count_brokers(TIMEOUT).expect_err("no answer"),
        producer.expect("producer").init(TIMEOUT).expect_err("no answer"),
    ]
}
