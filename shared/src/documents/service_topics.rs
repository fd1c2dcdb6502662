//! The topics in which other services keep their own state. That state is specific to one Kafka
//! cluster, so appending to such a topic or deleting it damages the service.

use std::collections::BTreeMap;

use crate::Remedy;
use crate::documents::spec::glob_matches;

/// Each service, with globs for the default names of its topics. The globs also exclude topics that
/// are created later from a copy, so no glob may match a name that an application would choose.
/// `tidewire/v2` stores the globs in tasks, so changing them changes the meaning of existing
/// documents.
const SERVICES: &[(&str, &[&str])] = &[
    (
        "a schema registry",
        &[
            "_schemas*",
            "_schema_encoders",
            "_dek_registry_keys",
            "kafkasql-journal*",
            "kafkasql-snapshots",
        ],
    ),
    (
        CONNECT,
        &[
            "connect-configs",
            "connect-offsets",
            "connect-status",
            "connect-cluster-configs",
            "connect-cluster-offsets",
            "connect-cluster-status",
        ],
    ),
    (MIRROR_MAKER, &["mm2-*.internal", "*.checkpoints.internal"]),
    (
        "the platform",
        &["_confluent*", "confluent-audit-log-events", "_redpanda*", "strimzi.cruisecontrol.*"],
    ),
];

const CONNECT: &str = "Kafka Connect";
const MIRROR_MAKER: &str = "MirrorMaker";
/// A Kafka Connect cluster has a config, an offset and a status topic.
const TOPICS_PER_CONNECT_CLUSTER: usize = 3;
const SEPARATORS: [char; 3] = ['-', '_', '.'];

/// Returns the globs for the default names of all services, except those that match one of
/// `wanted`.
#[must_use]
pub fn globs_without(wanted: &[&str]) -> Vec<&'static str> {
    let globs = SERVICES.iter().flat_map(|(_, globs)| *globs).copied();
    globs.filter(|glob| !wanted.iter().any(|name| glob_matches(glob, name))).collect()
}

/// Returns those of a cluster's `topics` that belong to a service, but do not have a default name.
#[must_use]
pub fn renamed(topics: &[String]) -> Vec<&str> {
    find(topics).into_keys().filter(|topic| service_of(topic).is_none()).collect()
}

/// Returns the service to which a topic of this name usually belongs.
fn service_of(topic: &str) -> Option<&'static str> {
    let found =
        SERVICES.iter().find(|(_, globs)| globs.iter().any(|glob| glob_matches(glob, topic)));
    found.map(|(service, _)| *service)
}

/// Maps each of a cluster's `topics` that belongs to a service to that service. A name that an
/// application could use too, such as `heartbeats`, counts only if the service's other topics
/// exist.
#[must_use]
pub fn find(topics: &[String]) -> BTreeMap<&str, &'static str> {
    let has_mirror = topics.iter().any(|topic| service_of(topic) == Some(MIRROR_MAKER));
    let connect_prefixes: Vec<_> =
        topics.iter().filter_map(|topic| connect_prefix(topic)).collect();
    let mut services = BTreeMap::new();
    for topic in topics {
        let is_heartbeat = has_mirror && topic.rsplit('.').next() == Some("heartbeats");
        let is_of_connect = connect_prefix(topic).is_some_and(|prefix| {
            let with_prefix = connect_prefixes.iter().filter(|other| **other == prefix);
            with_prefix.count() >= TOPICS_PER_CONNECT_CLUSTER
        });
        let service = if is_of_connect {
            Some(CONNECT)
        } else if is_heartbeat {
            Some(MIRROR_MAKER)
        } else {
            service_of(topic)
        };
        if let Some(service) = service {
            services.insert(topic.as_str(), service);
        }
    }
    services
}

/// If `topic` is named like the config, offset or status topic of a Kafka Connect cluster, returns
/// the prefix that those three topics share.
fn connect_prefix(topic: &str) -> Option<&str> {
    let (prefix, role) = topic.rsplit_once(SEPARATORS)?;
    let has_role =
        matches!(role, "config" | "configs" | "offset" | "offsets" | "status" | "statuses");
    let names_connect =
        prefix.split(SEPARATORS).any(|word| matches!(word, "connect" | "kafkaconnect"));
    (has_role && names_connect).then_some(prefix)
}

/// Returns what to advise instead of appending to a target topic or deleting it, if it belongs to a
/// service.
#[must_use]
pub fn exclusion(topic: &str) -> Option<Remedy> {
    let service = match connect_prefix(topic) {
        Some(_) => CONNECT,
        None => service_of(topic)?,
    };
    Some(Remedy::apply(format!(
        "{topic} holds the state of {service} in the target; add its source topic to topics.exclude"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_of_applications_belong_to_no_service() {
        let topics = [
            "device-disconnect-status",
            "vpn-connect-status",
            "vpn-connect-configs",
            "reconnect_offsets",
            "interconnect-cluster-events",
            "connect-cluster-alerts",
            "strimzi.orders",
            "kafkasql-queries",
            "heartbeats",
        ];
        assert_eq!(find(&topics.map(str::to_owned)), BTreeMap::new());
    }

    #[test]
    fn renamed_topics_of_a_service_are_found_together() {
        let topics = [
            "my_connect_configs",
            "my_connect_offsets",
            "my_connect_statuses",
            "west.checkpoints.internal",
            "west.heartbeats",
        ];
        assert_eq!(find(&topics.map(str::to_owned)).into_keys().collect::<Vec<_>>(), topics);
    }
}
