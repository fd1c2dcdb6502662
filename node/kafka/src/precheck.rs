//! Gathers precheck facts about a Kafka target, or about both clusters of a copy task. It does not
//! evaluate them.

mod copy;

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

pub use copy::inspect as inspect_copy;
use tidewire_copy::facts::AclOperation;
use tidewire_delivery::facts::{ClusterFacts, PartitionHealth, TargetPrecheck, TopicFacts};
use tidewire_shared::{Fault, FaultKind, Remedy};

use crate::config::KafkaSettings;
use crate::ffi::DescribedTopic;
use crate::producer::{TransactionalClient as _, TransactionalProducer};
use crate::topics::{KafkaAdmin, TopicDetails, TopicResults};
use crate::{bootstrap_check, positions};

/// Timeout for the first response of a cluster, so that a wrong address is reported soon.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Total timeout for gathering the facts. They take dozens of round trips, and a cluster that has
/// never run a transaction first has to create its transaction log.
const TIMEOUT: Duration = Duration::from_secs(40);

/// Inspects the target cluster and the named topics within `TIMEOUT`. Each fact that cannot be
/// read holds its error.
#[must_use]
pub fn inspect(settings: &KafkaSettings, names: &[&str]) -> TargetPrecheck {
    let deadline = Instant::now() + TIMEOUT;
    let inspected = inspect_until(settings, names, deadline);
    if inspected.brokers.is_err() {
        return inspected;
    }
    let positions_topic =
        KafkaAdmin::new(settings).and_then(|topics| positions::probe(&topics, remaining(deadline)));
    TargetPrecheck {
        transactions: transactions(settings, remaining(deadline)),
        positions_topic,
        ..inspected
    }
}

/// Like [`inspect`], but skips transactions and the positions topic, which `at_least_once` does not
/// need and old brokers do not support.
#[must_use]
pub fn inspect_topics(settings: &KafkaSettings, names: &[&str]) -> TargetPrecheck {
    inspect_until(settings, names, Instant::now() + TIMEOUT)
}

fn remaining(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now()).max(Duration::from_millis(1))
}

/// Gathers the facts about the cluster and the named topics. The facts about transactions and the
/// positions topic are not checked, and hold no error.
fn inspect_until(settings: &KafkaSettings, names: &[&str], deadline: Instant) -> TargetPrecheck {
    let topics = match KafkaAdmin::new(settings) {
        Ok(topics) => topics,
        Err(fault) => return unavailable(names, &fault),
    };
    let cluster = match describe_cluster(settings, &topics) {
        Ok(cluster) => cluster,
        Err(fault) => return unavailable(names, &fault),
    };
    let inspected = topics.inspect(names, remaining(deadline));
    TargetPrecheck {
        brokers: Ok(u32::try_from(cluster.addresses.len()).unwrap_or(u32::MAX)),
        cluster,
        release: topics.release(),
        health: inspected.as_ref().map(health).unwrap_or_default(),
        unreadable: inspected.iter().flat_map(|topics| read_denials(settings, topics)).collect(),
        writable: check_all_writable(settings, names, inspected.as_ref()),
        topics: match inspected {
            Ok(inspected) => {
                inspected.into_iter().map(|(name, result)| (name, facts(result))).collect()
            }
            Err(fault) => error_per_topic(names, &fault),
        },
        transactions: Ok(()),
        positions_topic: Ok(None),
    }
}

/// Describes the cluster and checks that all bootstrap brokers belong to it.
fn describe_cluster(settings: &KafkaSettings, topics: &KafkaAdmin) -> Result<ClusterFacts, Fault> {
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    let cluster = topics.cluster(remaining(deadline))?;
    // An unreachable broker must not use up the time for the other checks.
    bootstrap_check::check_same_cluster(settings, &cluster, remaining(deadline) / 4)?;
    Ok(ClusterFacts { link: topics.distant_link(CONNECT_TIMEOUT / 4), ..cluster })
}

/// Returns facts that all hold the same error.
fn unavailable(names: &[&str], fault: &Fault) -> TargetPrecheck {
    TargetPrecheck {
        brokers: Err(fault.clone()),
        cluster: ClusterFacts::default(),
        release: None,
        health: Vec::new(),
        topics: error_per_topic(names, fault),
        unreadable: Vec::new(),
        writable: error_per_topic(names, fault),
        transactions: Err(fault.clone()),
        positions_topic: Err(fault.clone()),
    }
}

fn health(inspected: &TopicResults<TopicDetails>) -> Vec<PartitionHealth> {
    let existing = inspected.iter().filter_map(|(_, result)| result.as_ref().ok()?.as_ref());
    existing.map(TopicDetails::health).collect()
}

fn error_per_topic<T>(names: &[&str], fault: &Fault) -> Vec<(String, Result<T, Fault>)> {
    names.iter().map(|name| ((*name).to_owned(), Err(fault.clone()))).collect()
}

fn facts(result: Result<Option<TopicDetails>, Fault>) -> Result<Option<TopicFacts>, Fault> {
    result.and_then(|topic| topic.map(TopicDetails::facts).transpose())
}

fn check_all_writable(
    settings: &KafkaSettings,
    names: &[&str],
    inspected: Result<&TopicResults<TopicDetails>, &Fault>,
) -> Vec<(String, Result<(), Fault>)> {
    let inspected = match inspected {
        Ok(inspected) => inspected,
        Err(fault) => return error_per_topic(names, fault),
    };
    inspected
        .iter()
        .map(|(name, result)| (name.clone(), check_writable(settings, name, result)))
        .collect()
}

fn check_writable(
    settings: &KafkaSettings,
    name: &str,
    inspected: &Result<Option<TopicDetails>, Fault>,
) -> Result<(), Fault> {
    match inspected {
        Ok(Some(topic)) => check_write_acl(settings, &topic.described),
        Ok(None) => {
            let fault =
                Fault::new(FaultKind::TargetState, format!("topic {name}"), "does not exist");
            Err(fault.remedy("create the topic"))
        }
        Err(fault) => Err(fault.clone()),
    }
}

/// Returns the topics that the user may not read, each with the remedy. Omits a topic if the
/// brokers do not report its authorized operations.
fn read_denials(
    settings: &KafkaSettings,
    inspected: &TopicResults<TopicDetails>,
) -> Vec<(String, Remedy)> {
    let existing =
        inspected.iter().flat_map(|(_, result)| result).flatten().map(|topic| &topic.described);
    let denied = existing.filter(|topic| {
        !topic.operations.is_empty() && !topic.operations.contains(&AclOperation::Read)
    });
    denied
        .map(|topic| (topic.name.clone(), settings.grant_remedy(&["Read"], &topic.name)))
        .collect()
}

/// Checks the Write ACL. If the brokers do not report authorized operations, the first write
/// reveals a denial.
fn check_write_acl(settings: &KafkaSettings, topic: &DescribedTopic) -> Result<(), Fault> {
    if topic.operations.is_empty() || topic.operations.contains(&AclOperation::Write) {
        return Ok(());
    }
    Err(Fault::new(
        FaultKind::TargetDenied,
        format!("topic {}", topic.name),
        "the task's user is missing the Write ACL",
    )
    .remedy(settings.grant_remedy(&["Write", "Describe"], &topic.name)))
}

/// Initialises a producer with a unique transactional ID, so that the probe fences no task.
pub(crate) fn transactions(settings: &KafkaSettings, timeout: Duration) -> Result<(), Fault> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let id = format!("tidewire-precheck-{}-{}", std::process::id(), now.as_nanos());
    TransactionalProducer::create(settings, &id)?.init(timeout)
}
