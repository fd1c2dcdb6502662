//! Tests failed logins with OAuth and Amazon MSK tokens against a mock, on both data paths.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, SaslAuthenticateResponse, SaslHandshakeResponse,
};
use kafka_protocol::protocol::Encodable as _;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_kafka::{KafkaSettings, TransactionalClient, TransactionalProducer};
use tidewire_kafka_batch::{BatchProducer, LibrdkafkaFallback};
use tidewire_shared::documents::spec::{
    AwsIam, KafkaSecurity, KafkaTarget, OAuth, Sasl, SecurityProtocol, TokenSource,
};
use tidewire_shared::{ByteSize, Fault, FaultKind, SecretRef};
use tidewire_testbed::servers::identity_provider::{CLIENT_ID, CLIENT_SECRET, IdentityProvider};
use tidewire_testbed::wait;

type Create = fn(&KafkaSettings) -> Box<dyn TransactionalClient>;

const SASL_AUTHENTICATION_FAILED: i16 = 58;
const PRODUCERS: [Create; 2] = [
    |it| Box::new(TransactionalProducer::create(it, "id").expect("a producer")),
    |it| {
        Box::new(
            BatchProducer::create(it, "id", &LibrdkafkaFallback::default()).expect("a producer"),
        )
    },
];

/// Answers the requests that precede a login, and refuses the login.
fn serve(mut client: TcpStream, reason: &'static str, logins: &AtomicU32) -> io::Result<()> {
    use ApiKey::{ApiVersions, InitProducerId, Metadata, SaslAuthenticate, SaslHandshake};
    loop {
        let mut size = [0; 4];
        client.read_exact(&mut size)?;
        let mut request = vec![0; u32::from_be_bytes(size) as usize];
        client.read_exact(&mut request)?;
        let [key, version] = [0, 2].map(|at| i16::from_be_bytes([request[at], request[at + 1]]));
        let mut response = request[4..8].to_vec();
        let encoded = match ApiKey::try_from(key).expect("an API") {
            ApiVersions => {
                let apis = [
                    (ApiVersions, 3),
                    (InitProducerId, 3),
                    (Metadata, 9),
                    (SaslHandshake, 1),
                    (SaslAuthenticate, 1),
                ];
                let apis = apis.map(|(key, newest)| {
                    ApiVersion::default().with_api_key(key as i16).with_max_version(newest)
                });
                ApiVersionsResponse::default()
                    .with_api_keys(apis.into())
                    .encode(&mut response, version)
            }
            SaslHandshake => SaslHandshakeResponse::default()
                .with_mechanisms(vec!["OAUTHBEARER".into()])
                .encode(&mut response, version),
            _ => {
                logins.fetch_add(1, Ordering::Relaxed);
                SaslAuthenticateResponse::default()
                    .with_error_code(SASL_AUTHENTICATION_FAILED)
                    .with_error_message(Some(reason.into()))
                    .encode(&mut response, version)
            }
        };
        encoded.expect("encoded");
        let size = u32::try_from(response.len()).expect("a size").to_be_bytes();
        client.write_all(&[&size[..], &response].concat())?;
    }
}

/// Starts a broker that refuses each login. Returns the settings for it, and its count of logins.
fn refusing_broker(reason: &'static str, tokens: TokenSource) -> (KafkaSettings, Arc<AtomicU32>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let brokers = vec![listener.local_addr().expect("an address").to_string()];
    let logins = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&logins);
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let counter = Arc::clone(&counter);
            thread::spawn(move || serve(client, reason, &counter));
        }
    });
    let security = KafkaSecurity {
        protocol: SecurityProtocol::SaslPlaintext,
        sasl: Some(Sasl::Token(Box::new(tokens))),
        ..KafkaSecurity::default()
    };
    let target = KafkaTarget { brokers, security, ..KafkaTarget::default() };
    (KafkaSettings::new(&target, ByteSize(1 << 20)).expect("settings"), logins)
}

/// Returns the error of each path's producer, and how many logins it tried per second.
fn msk_refusals(reason: &'static str) -> [(Fault, f64); 2] {
    let identity = AwsIam {
        region: "eu-west-1".to_owned(),
        role: None,
        access_key_id: Some(SecretRef::Value("MADEUPKEY".to_owned())),
        secret_access_key: Some(SecretRef::Value("made-up-secret".to_owned())),
        session_token: None,
    };
    PRODUCERS.map(|producer| {
        let (settings, logins) = refusing_broker(reason, TokenSource::AwsIam(identity.clone()));
        let started = Instant::now();
        let fault = producer(&settings).init(Duration::from_secs(10)).expect_err("refused");
        let logins = f64::from(logins.load(Ordering::Relaxed));
        (fault, logins / started.elapsed().as_secs_f64())
    })
}

#[test]
fn connection_rate_limit_is_no_wrong_login_and_is_retried_slowly() {
    for (fault, logins_per_second) in msk_refusals("[c4c1210b]: Too many connects") {
        assert_eq!(fault.kind, FaultKind::TargetUnreachable, "{fault:?}");
        assert!(fault.message.contains("Too many connects"), "{fault:?}");
        assert!(logins_per_second < 1.5, "{logins_per_second}");
    }
}

#[test]
fn refused_login_has_the_reason_of_the_broker() {
    for (fault, _) in msk_refusals("[7d0ab893]: Access denied") {
        assert_eq!(fault.kind, FaultKind::TargetLogin, "{fault:?}");
        assert!(fault.message.contains("[7d0ab893]: Access denied"), "{fault:?}");
    }
}

/// Starts a broker that refuses each token of the provider.
fn refused_provider() -> (KafkaSettings, IdentityProvider) {
    let provider = IdentityProvider::start(Duration::from_secs(3_600)).expect("a provider");
    let oauth = OAuth {
        token_url: Some(provider.url.clone()),
        client_id: Some(CLIENT_ID.to_owned()),
        client_secret: Some(SecretRef::Value(CLIENT_SECRET.to_owned())),
        ..OAuth::default()
    };
    (refusing_broker("invalid_token", TokenSource::OAuth(oauth)).0, provider)
}

#[test]
fn the_token_of_a_refused_producer_is_replaced() {
    for producer in PRODUCERS {
        let (settings, provider) = refused_provider();
        wait::until("a second token", || {
            producer(&settings).init(Duration::from_secs(10)).expect_err("refused");
            provider.state().issued.len() >= 2
        })
        .expect("a second token");
    }
}

#[test]
fn a_client_also_reports_the_rejection_of_a_later_token() {
    let (settings, provider) = refused_provider();
    let admin = KafkaAdmin::new(&settings).expect("a client");
    wait::until("a third token", || {
        admin.count_brokers(Duration::from_secs(1)).expect_err("refused");
        provider.state().issued.len() >= 3
    })
    .expect("a third token");
}
