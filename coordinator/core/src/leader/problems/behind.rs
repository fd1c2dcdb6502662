//! Describes why a task is behind, and how to make it faster.

use std::time::Duration;

use tidewire_shared::documents::spec::KafkaSecurity;
use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::{
    Bottleneck, DelayCause, Fault, FaultKind, Period, Problem, ProblemKind, Remedy, TaskSpec,
};

pub(super) fn problem(spec: &TaskSpec, delay: Duration, cause: DelayCause) -> Problem {
    let DelayCause { bottleneck, percent, is_growing, remaining_ms } = cause;
    let delay = Period::from(delay).rounded();
    let outlook = match remaining_ms {
        Some(ms) => format!("should catch up in {}", Period(ms.max(1_000)).rounded()),
        None if is_growing => "is falling further behind".to_owned(),
        None => "its backlog has not begun to shrink".to_owned(),
    };

    let awaited = describe(bottleneck);
    let message = if bottleneck == Bottleneck::Unknown {
        format!("is {delay} behind, and waits for {awaited}")
    } else {
        format!("waits for {awaited} {percent}% of the time; it is {delay} behind, and {outlook}")
    };
    let fault =
        Fault::new(FaultKind::SourceBusy, "stream", message).remedy(remedy(bottleneck, spec));
    Problem::new(ProblemKind::Behind, fault).caused_by(bottleneck.as_str())
}

/// Returns the name of a bottleneck, for use after "waits for" in a message.
pub(super) fn describe(bottleneck: Bottleneck) -> &'static str {
    match bottleneck {
        Bottleneck::Unknown => "something that its node has not measured yet",
        Bottleneck::Source => "data from the source",
        Bottleneck::SourceQuota => "a quota of the source brokers",
        Bottleneck::ValueLookups => "lookups of TOASTed values",
        Bottleneck::Processing => "its node's CPU",
        Bottleneck::Truncate => "a truncated table's topic to be read",
        Bottleneck::SchemaRegistry => "the schema registry",
        Bottleneck::Target => "the target brokers",
        Bottleneck::TargetQuota => "a quota of the target brokers",
        Bottleneck::RateLimit => "its own rate limit",
    }
}

pub(super) fn remedy(bottleneck: Bottleneck, spec: &TaskSpec) -> Remedy {
    match (bottleneck, spec.as_copy()) {
        (Bottleneck::Unknown, _) => "look again in a few seconds".into(),
        (Bottleneck::Source | Bottleneck::SourceQuota, None) => {
            "check the network to the source, and the CPU and disk use of its walsender; a \
             very large transaction delays all later ones".into()
        }
        (Bottleneck::Source, Some(_)) => "check the load of the source brokers, and the network to them".into(),
        (Bottleneck::SourceQuota, Some(copy)) => {
            raise_quota("consumer_byte_rate", &copy.source.brokers, &copy.source.security, copy.source.properties.get("client.id"))
        }
        (Bottleneck::ValueLookups, _) => {
            "set REPLICA IDENTITY FULL on the often updated tables that have large values, so \
             that the WAL carries those values".into()
        }
        (Bottleneck::Processing, _) => Remedy::run("check whether other tasks share its node", "tidewire top")
            .then("give the node more cores, or add a node"),
        (Bottleneck::Truncate, _) => "wait, because the task continues once it has deleted the table's rows".into(),
        (Bottleneck::SchemaRegistry, _) => "check the load of the registry, and the network to it".into(),
        (Bottleneck::Target, _) => {
            "check the load of the target brokers, the lag of their replicas, and the network to them".into()
        }
        (Bottleneck::TargetQuota, _) => {
            let target = spec.target();
            raise_quota("producer_byte_rate", &target.brokers, &target.security, target.properties.get("client.id"))
        }
        (Bottleneck::RateLimit, _) => {
            let limits = spec.limits();
            let keys = match (limits.rows_per_second, limits.bytes_per_second.0) {
                (0, _) => "limits.bytesPerSecond",
                (_, 0) => "limits.rowsPerSecond",
                _ => "limits.rowsPerSecond and limits.bytesPerSecond",
            };
            Remedy::apply(format!("raise or remove {keys}"))
        }
    }
}

/// Returns the remedy for a throttled Kafka client. A response does not say which quota has
/// throttled it, so the command sets the quota of the user and client ID together, which the
/// brokers rank above all others.
fn raise_quota(
    quota: &str,
    brokers: &[String],
    security: &KafkaSecurity,
    client_id: Option<&String>,
) -> Remedy {
    let principal = security.principal();
    let (text, user) = match principal.as_deref().and_then(|name| name.strip_prefix("User:")) {
        Some(user) => ("give the task's user and client ID a higher quota", shell_word(user)),
        None => (
            "give the task's user and client ID a higher quota, where USER is the task's principal without `User:`",
            "USER".to_owned(),
        ),
    };
    let alter = format!(
        "kafka-configs.sh --bootstrap-server {} --alter --entity-type users --entity-name {user} \
         --entity-type clients --entity-name {} --add-config",
        shell_word(&brokers.join(",")),
        shell_word(client_id.map_or("tidewire", String::as_str))
    );
    Remedy::run(text, format!("{alter} {quota}=BYTES")).or(Remedy::run(
        "if the brokers limit the time of requests, raise that quota",
        format!("{alter} request_percentage=PERCENT"),
    ))
}
