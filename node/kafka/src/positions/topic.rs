//! Creates the positions topic and checks that its configuration cannot lose records.

use std::time::{Duration, Instant};

use tidewire_copy::facts::AclOperation;
use tidewire_delivery::facts::TopicFacts;
use tidewire_shared::{Fault, FaultKind, Remedy};

use super::TOPIC;
use crate::config::KafkaSettings;
use crate::ffi::TopicConfig;
use crate::topics::{KafkaAdmin, NewTopic};

/// Replication factor, if the cluster has enough brokers.
const REPLICAS: u32 = 3;

/// Returns the partition of the shard with the given ordinal. Shards share partitions only once the
/// ordinals exceed the partition count.
#[must_use]
pub fn partition_of(ordinal: u64, partitions: u32) -> u32 {
    // The remainder fits in a u32. A partition count of zero yields partition 0.
    u32::try_from(ordinal.checked_rem(u64::from(partitions)).unwrap_or(0)).unwrap_or(0)
}

pub(super) fn ensure(
    settings: &KafkaSettings,
    partitions: u32,
    timeout: Duration,
) -> Result<TopicFacts, Fault> {
    let topics = KafkaAdmin::new(settings)?;
    if let Some(facts) = describe(&topics, timeout)? {
        return Ok(facts);
    }
    let replicas = topics.count_brokers(timeout)?.clamp(1, REPLICAS);
    let created = topics.create_all(&[new_positions_topic(partitions, replicas)], timeout)?;
    // `false` means that another client has created the topic meanwhile.
    if created.contains(&true) {
        tracing::info!(topic = TOPIC, partitions, replicas, "created topic");
    }
    // The new topic's metadata may take a moment to propagate from the controller.
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(facts) = describe(&topics, timeout)? {
            return Ok(facts);
        }
        if Instant::now() >= deadline {
            return Err(Fault::new(
                FaultKind::TargetBusy,
                format!("topic {TOPIC}"),
                "was created but is not yet in the brokers' metadata",
            ));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Describes the topic if it exists. Fails if its configuration can lose records.
pub(super) fn describe(
    topics: &KafkaAdmin,
    timeout: Duration,
) -> Result<Option<TopicFacts>, Fault> {
    Ok(describe_with_operations(topics, timeout)?.map(|(facts, _)| facts))
}

/// Like [`describe`], but also returns the authorized operations, which are empty if the brokers do
/// not report them.
fn describe_with_operations(
    topics: &KafkaAdmin,
    timeout: Duration,
) -> Result<Option<(TopicFacts, Vec<AclOperation>)>, Fault> {
    let result = topics.inspect(&[TOPIC], timeout)?.pop().map_or(Ok(None), |(_, result)| result)?;
    let Some(topic) = result else { return Ok(None) };
    let (facts, config) = topic.configured?;
    validate_config(&config, topics.settings().brokers())?;
    Ok(Some((facts, topic.described.operations)))
}

/// Describes the topic if it exists, without creating it. Fails if it can lose records or the user
/// is not authorized to create, read or write it.
pub(crate) fn probe(topics: &KafkaAdmin, timeout: Duration) -> Result<Option<TopicFacts>, Fault> {
    let Some((facts, authorized)) = describe_with_operations(topics, timeout)? else {
        let replicas = topics.count_brokers(timeout)?.clamp(1, REPLICAS);
        let results =
            topics.validate_create(&[new_positions_topic(super::PARTITIONS, replicas)], timeout)?;
        let error = results.into_iter().find_map(|(_, result)| result.err());
        return error.map_or(Ok(None), Err);
    };
    let needed = [AclOperation::Read, AclOperation::Write];
    // An empty list means that the brokers do not report the authorized operations.
    let missing = needed
        .into_iter()
        .find(|operation| !authorized.is_empty() && !authorized.contains(operation));
    match missing {
        None => Ok(Some(facts)),
        Some(operation) => Err(Fault::new(
            FaultKind::TargetDenied,
            format!("topic {TOPIC}"),
            format!("the task's user is missing the {} ACL", operation.as_str()),
        )
        .remedy(
            topics
                .settings()
                .grant_remedy(&["Read", "Write", "Describe", "DescribeConfigs"], TOPIC),
        )),
    }
}

fn new_positions_topic(partitions: u32, replicas: u32) -> NewTopic {
    let in_sync = if replicas >= REPLICAS { "2" } else { "1" };
    let configs = [
        ("cleanup.policy", "compact"),
        ("segment.bytes", "16777216"),
        ("min.cleanable.dirty.ratio", "0.1"),
        ("min.insync.replicas", in_sync),
        ("unclean.leader.election.enable", "false"),
    ];
    NewTopic {
        name: TOPIC.to_owned(),
        partitions,
        replicas: Some(replicas),
        configs: TopicConfig::from(configs.map(|(key, value)| (key.to_owned(), value.to_owned())))
            .into(),
    }
}

/// Rejects a configuration that can lose records. Settings that the brokers do not report are
/// accepted.
fn validate_config(config: &TopicConfig, brokers: &str) -> Result<(), Fault> {
    for (key, required, risk) in [
        ("cleanup.policy", "compact", "retention would delete positions"),
        ("unclean.leader.election.enable", "false", "committed positions could be lost"),
    ] {
        if let Some(found) = config.get(key).filter(|found| *found != required) {
            return Err(Fault::new(
                FaultKind::TargetState,
                format!("topic {TOPIC}"),
                format!("{key} is `{found}`: {risk}"),
            )
            .remedy(Remedy::run(
                "correct the setting",
                format!(
                    "kafka-configs.sh --bootstrap-server {brokers} --alter --entity-type topics \
                     --entity-name {TOPIC} --add-config {key}={required}"
                ),
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assigns_partitions_round_robin() {
        let partitions: Vec<u32> = (0..5).map(|ordinal| partition_of(ordinal, 4)).collect();
        assert_eq!(partitions, [0, 1, 2, 3, 0]);
        assert_eq!(partition_of(u64::MAX, 64), 63);
        assert_eq!(partition_of(7, 0), 0);
    }

    #[test]
    fn rejects_lossy_config_with_repair_command() {
        let config = |policy: &str, unclean: &str| -> TopicConfig {
            [("cleanup.policy", policy), ("unclean.leader.election.enable", unclean)]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into()
        };
        let validate = |config: &TopicConfig| validate_config(config, "kafka1:9092");
        assert!(validate(&config("compact", "false")).is_ok());
        assert!(validate(&TopicConfig::new()).is_ok(), "old brokers report no settings");
        for bad in [config("compact,delete", "false"), config("compact", "true")] {
            let fault = validate(&bad).expect_err("refused");
            assert_eq!(fault.kind, FaultKind::TargetState);
            assert!(fault.remedy.text().contains("--add-config"), "{fault:?}");
        }
    }
}
