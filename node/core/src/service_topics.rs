//! The topics in which other services keep their own state. Each Kafka cluster has its own, so appending
//! to one or deleting it damages that service.

use tidewire_shared::Remedy;
use tidewire_shared::spec::glob_matches;

/// Each service, with globs for the usual names of its topics.
pub const SERVICES: &[(&str, &[&str])] = &[
    ("a schema registry", &["_schemas*", "_schema_encoders", "_dek_registry_keys", "kafkasql-*"]),
    (
        "Kafka Connect",
        &[
            "*connect?configs",
            "*connect?offsets",
            "*connect?status",
            "*connect?statuses",
            "*connect-cluster-*",
        ],
    ),
    (MIRROR_MAKER, &["mm2-*.internal", "*.checkpoints.internal"]),
    ("the platform", &["_confluent*", "confluent-audit-log-events", "_redpanda*", "strimzi.*"]),
];

/// Its heartbeat topics have names that applications use too, so [`SERVICES`] omits them.
pub const MIRROR_MAKER: &str = "MirrorMaker";

/// Returns the service to which a topic of this name usually belongs.
#[must_use]
pub fn service_of(topic: &str) -> Option<&'static str> {
    let found = SERVICES.iter().find(|(_, globs)| globs.iter().any(|it| glob_matches(it, topic)));
    found.map(|(service, _)| *service)
}

/// Returns what to advise instead of appending to a target topic or deleting it, if it belongs to a service.
pub(crate) fn exclusion(topic: &str) -> Option<Remedy> {
    let service = service_of(topic)?;
    Some(Remedy::apply(format!(
        "{topic} holds the state of {service} in the target; add its source topic to topics.exclude"
    )))
}
