//! Tests against newly started brokers, which respond before they know the cluster's brokers and
//! topics.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use tidewire_delivery::startup::PinPolicy;
use tidewire_kafka::TopicIdentityChecker;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_shared::RetryClass;
use tidewire_shared::documents::spec::TopicChange;
use tidewire_testbed::servers::kafka::{Kafka, KafkaOptions, V2_8};

use crate::broker::{REQUEST_TIMEOUT, settings, settings_at};
use crate::target::pins;
use crate::{wait_for, wait_until};

const API_VERSIONS: i16 = 18;
const METADATA: i16 = 3;
/// APIs that the mock broker supports, as (key, minimum version, maximum version).
const APIS: [(i16, i16, i16); 5] =
    [(0, 0, 9), (1, 0, 11), (2, 0, 5), (METADATA, 0, 1), (API_VERSIONS, 0, 0)];
const UNSUPPORTED_VERSION: i16 = 35;

fn text(text: &str) -> Vec<u8> {
    let length = i16::try_from(text.len()).expect("short").to_be_bytes();
    [&length, text.as_bytes()].concat()
}

fn apis(version: i16) -> Vec<u8> {
    let error = if version == 0 { 0 } else { UNSUPPORTED_VERSION };
    let all = APIS.iter().flat_map(|(key, from, to)| [*key, *from, *to]);
    let count = i32::try_from(APIS.len()).expect("in range").to_be_bytes();
    let all: Vec<u8> = all.flat_map(i16::to_be_bytes).collect();
    [&error.to_be_bytes()[..], &count, &all].concat()
}

/// Encodes a Metadata v1 response with no topics and either one broker or none.
fn metadata(port: u16, knows_itself: bool) -> Vec<u8> {
    let number = |number: i32| number.to_be_bytes().to_vec();
    let rack = (-1_i16).to_be_bytes().to_vec();
    let itself = [number(1), number(1), text("127.0.0.1"), number(port.into()), rack].concat();
    let brokers = if knows_itself { itself } else { number(0) };
    [brokers, number(1), number(0)].concat()
}

/// Decides the answer to each Metadata request: none, or whether the broker lists itself.
type Answer = fn() -> Option<bool>;

/// Starts a mock broker and returns a client of it.
fn mock_broker(answer: Answer) -> KafkaAdmin {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let port = listener.local_addr().expect("an address").port();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || serve(stream, port, answer));
        }
    });
    KafkaAdmin::new(&settings_at(&format!("127.0.0.1:{port}"), 1 << 20)).expect("client")
}

fn serve(mut stream: TcpStream, port: u16, answer: Answer) -> std::io::Result<()> {
    loop {
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        let mut request = vec![0; usize::try_from(u32::from_be_bytes(length)).expect("a length")];
        stream.read_exact(&mut request)?;
        let word = |at: usize| i16::from_be_bytes([request[at], request[at + 1]]);
        let response = match word(0) {
            API_VERSIONS => apis(word(2)),
            METADATA => match answer() {
                Some(knows_itself) => metadata(port, knows_itself),
                None => continue,
            },
            _ => return Ok(()),
        };
        let length = u32::try_from(response.len() + 4).expect("short").to_be_bytes();
        stream.write_all(&[&length, &request[4..8], &response].concat())?;
    }
}

#[test]
fn empty_broker_list_is_retried_without_crashing() {
    static REQUESTS: AtomicU32 = AtomicU32::new(0);
    let topics = mock_broker(|| Some(REQUESTS.fetch_add(1, Ordering::Relaxed).is_multiple_of(2)));
    for _ in 0..6 {
        assert_eq!(topics.count_brokers(Duration::from_secs(10)), Ok(1));
    }
    assert!(REQUESTS.load(Ordering::Relaxed) > 6, "some responses were empty");
}

#[test]
fn slow_broker_is_not_flooded_when_a_timeout_expires() {
    static REQUESTS: AtomicU32 = AtomicU32::new(0);
    let topics = mock_broker(|| {
        REQUESTS.fetch_add(1, Ordering::Relaxed);
        None
    });
    wait_until("the client is connected", || REQUESTS.load(Ordering::Relaxed) > 0);
    for _ in 0..20 {
        topics.count_brokers(Duration::from_micros(20_900)).expect_err("no response");
    }
    let requests = REQUESTS.load(Ordering::Relaxed);
    assert!((10..=60).contains(&requests), "{requests} requests for 20 calls");
}

#[test]
#[ignore = "long"]
fn topics_are_not_reported_deleted_during_broker_startup() {
    let kafka = Kafka::start(KafkaOptions::of(V2_8)).expect("a broker");
    // A restarted broker takes seconds to load this many partitions.
    kafka.create_topic("wide", 600, &[]).expect("topic");
    let identity = TopicIdentityChecker::new(&settings(&kafka)).expect("identity");
    let pins = pins(&settings(&kafka), &["wide"]);
    kafka.stop_broker(0);
    kafka.restart_broker(0).expect("again");
    wait_for("the restarted broker", 3 * REQUEST_TIMEOUT, || {
        identity
            .check(&pins, PinPolicy::Keyed(TopicChange::Stop), REQUEST_TIMEOUT)
            .inspect_err(|fault| {
                assert_ne!(fault.retry_class(), RetryClass::Permanent, "{fault:?}")
            })
            .ok()
    });
}
