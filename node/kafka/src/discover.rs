//! Tests the brokers of a Kafka connection and lists its topics and permissions.

use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_shared::documents::connection::{
    AccountPrivilege, Discovery, HostTest, KafkaEndpoint, TopicRow, Verdict,
};
use tidewire_shared::documents::spec::{KafkaTarget, SecurityProtocol, is_internal};
use tidewire_shared::{ByteSize, Fault};

use crate::config::KafkaSettings;
use crate::ffi::{ClientKind, DescribedTopic};
use crate::side::ClusterSide;
use crate::topics::{KafkaAdmin, count};
use crate::{bootstrap_check, precheck};

/// Timeout for testing one broker.
const BROKER_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of topics listed, to keep the response small.
pub const MAX_LISTED_TOPICS: usize = 10_000;

const TOPICS_PER_REQUEST: usize = 500;

/// Creates the client settings for a connection.
///
/// # Errors
/// `Configuration`, naming the invalid property, broker or secret.
pub fn settings(endpoint: &KafkaEndpoint) -> Result<KafkaSettings, Fault> {
    let mut target = KafkaTarget::default();
    endpoint.fill(&mut target);
    KafkaSettings::for_writing(ClusterSide::Connection, &target, ByteSize(1 << 20))
}

/// Tests each bootstrap broker separately and concurrently. Returns the results in configured
/// order.
#[must_use]
pub fn try_brokers(endpoint: &KafkaEndpoint) -> Vec<HostTest> {
    std::thread::scope(|scope| {
        let probes: Vec<_> = endpoint
            .brokers
            .iter()
            .map(|broker| {
                let single_broker =
                    KafkaEndpoint { brokers: vec![broker.clone()], ..endpoint.clone() };
                scope.spawn(move || try_broker(&single_broker))
            })
            .collect();

        // The first broker that has responded, and its cluster ID. All others must have that ID.
        let mut first = None;
        let mut tests = Vec::new();
        for (probe, broker) in probes.into_iter().zip(&endpoint.brokers) {
            let Ok(reported) = probe.join() else { continue };
            let took = reported.and_then(|(took_ms, id)| {
                let (first_broker, first_id) =
                    first.get_or_insert_with(|| (broker.clone(), id.clone()));
                if *first_id == id {
                    Ok(took_ms)
                } else {
                    Err(bootstrap_check::fault("brokers", broker, first_broker))
                }
            });
            tests.push(host_test(broker, endpoint, took));
        }
        tests
    })
}

/// Returns the time to connect and authenticate, in milliseconds, and the broker's cluster ID.
fn try_broker(single_broker: &KafkaEndpoint) -> Result<(u64, Option<String>), Fault> {
    let settings = settings(single_broker)?;
    let started = Instant::now();
    let cluster = KafkaAdmin::new(&settings)?.cluster(BROKER_TIMEOUT)?;
    let took = started.elapsed().as_millis();
    Ok((u64::try_from(took).unwrap_or(u64::MAX), cluster.id))
}

fn host_test(broker: &str, endpoint: &KafkaEndpoint, result: Result<u64, Fault>) -> HostTest {
    let encrypts =
        matches!(endpoint.security.protocol, SecurityProtocol::Ssl | SecurityProtocol::SaslSsl);
    HostTest {
        address: broker.to_owned(),
        verdict: if result.is_ok() { Verdict::Usable } else { Verdict::Failed },
        // Brokers report their API versions but not their release.
        version: String::new(),
        encrypted: encrypts && result.is_ok(),
        took_ms: result.as_ref().copied().unwrap_or_default(),
        fault: result.err(),
    }
}

/// Checks those permissions required by tasks that can be tested without writing data.
///
/// # Errors
/// `Configuration` if the connection settings are invalid.
pub fn permissions(endpoint: &KafkaEndpoint) -> Result<Vec<AccountPrivilege>, Fault> {
    let transactions = precheck::transactions(&settings(endpoint)?, BROKER_TIMEOUT);
    let required_by = "exactly_once tasks";
    Ok(vec![AccountPrivilege {
        name: "transactions".to_owned(),
        granted: transactions.is_ok(),
        remark: match transactions {
            Ok(()) => required_by.to_owned(),
            Err(fault) => format!("{required_by}: {fault}; {}", fault.remedy),
        },
    }])
}

/// Lists the cluster's topics. `timeout` applies to each request.
///
/// # Errors
/// `TargetUnreachable`, `TargetDenied` or `Configuration`.
pub fn discover(endpoint: &KafkaEndpoint, timeout: Duration) -> Result<Discovery, Fault> {
    let settings = settings(endpoint)?;
    // Fail fast if the brokers are unreachable.
    let admin = KafkaAdmin::new(&settings)?;
    admin.count_brokers(BROKER_TIMEOUT)?;
    let (mut topics, truncated) = list(&admin, timeout)?;
    let client = settings.client(ClientKind::Producer, &settings.admin())?;
    for rows in topics.chunks_mut(TOPICS_PER_REQUEST) {
        let names: Vec<&str> = rows.iter().map(|row| row.name.as_str()).collect();
        let described = match client.describe_topics(&names, timeout) {
            Ok(described) => described,
            // Older brokers cannot report authorized operations.
            Err(error) if error.code == Code::UnsupportedFeature => break,
            Err(error) => return Err(error.fault(format!("brokers {}", settings.brokers()))),
        };
        for row in rows {
            if let Some((_, Ok(topic))) = described.iter().find(|(name, _)| *name == row.name) {
                add_operations(row, topic);
            }
        }
    }
    Ok(Discovery { topics, truncated, ..Discovery::default() })
}

/// Sets the user's rights on a topic. An empty list means that the brokers do not report them.
fn add_operations(row: &mut TopicRow, topic: &DescribedTopic) {
    if !topic.operations.is_empty() {
        let names = topic.operations.iter().map(|operation| operation.as_str().to_owned());
        row.rights = Some(names.collect());
    }
}

/// Returns the topics visible to the user, sorted by name, and whether the list was truncated.
fn list(admin: &KafkaAdmin, timeout: Duration) -> Result<(Vec<TopicRow>, bool), Fault> {
    let mut rows: Vec<TopicRow> = admin
        .metadata(timeout)?
        .into_iter()
        .map(|topic| TopicRow {
            partitions: count(topic.partitions),
            replicas: count(topic.replicas_of_first),
            internal: is_internal(&topic.name),
            name: topic.name,
            rights: None,
        })
        .collect();
    rows.sort_by(|one, other| one.name.cmp(&other.name));
    let truncated = rows.len() > MAX_LISTED_TOPICS;
    rows.truncate(MAX_LISTED_TOPICS);
    Ok((rows, truncated))
}
