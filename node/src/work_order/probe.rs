//! The work order that tests whether this node can reach a task's source and target. It only logs
//! in, so it cannot disturb the shard's owner.

use std::time::Duration;

use futures::future::join_all;
use tidewire_kafka::KafkaSettings;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_postgres::SourceConnector;
use tidewire_proto::node::v1::{ProbeRoute, RouteProbed};
use tidewire_shared::documents::spec::PostgresSource;
use tidewire_shared::{Fault, FaultKind, HostPort, TaskSpec};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::copy::clients::source_settings;
use crate::runtime::blocking::blocking;
use crate::runtime::work_order::parse;

/// The timeout of one login. A failover waits for two logins, so this is shorter than the timeouts
/// of a running shard.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout of the metadata request. It is shorter than [`LOGIN_TIMEOUT`], so that the probe
/// reports librdkafka's error, which names the cause.
const METADATA_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for opening a TCP connection to one broker.
const BROKER_TIMEOUT: Duration = Duration::from_secs(2);
const APPLICATION_NAME: &str = "tidewire-probe";

pub(super) async fn run(order: ProbeRoute) -> Result<RouteProbed, Fault> {
    let spec = parse(order.spec)?;
    let source = async {
        match &spec {
            TaskSpec::PostgresToKafka(task) => {
                probe_postgres(&task.source).await.map(|()| Vec::new())
            }
            TaskSpec::KafkaToKafka(task) => {
                probe_kafka(source_settings(task)?, FaultKind::SourceUnreachable).await
            }
        }
    };
    let target = KafkaSettings::new(spec.target(), spec.limits().record_bytes)?;
    match tokio::join!(source, probe_kafka(target, FaultKind::TargetUnreachable)) {
        (Ok(source), Ok(target)) => {
            Ok(RouteProbed { unreachable_brokers: [source, target].concat() })
        }
        // Report an unreachable target even if the source has failed too.
        (_, Err(fault)) if fault.kind == FaultKind::TargetUnreachable => Err(fault),
        (Err(fault), _) | (_, Err(fault)) => Err(fault),
    }
}

async fn probe_postgres(spec: &PostgresSource) -> Result<(), Fault> {
    let source = SourceConnector::new(spec, APPLICATION_NAME)?;
    timeout(LOGIN_TIMEOUT, source.writable())
        .await
        .map_err(|_| no_response(FaultKind::SourceUnreachable, &spec.hosts.join(",")))?
        .map(drop)
}

/// Returns the advertised brokers that accept no connection.
async fn probe_kafka(
    settings: KafkaSettings,
    unreachable: FaultKind,
) -> Result<Vec<String>, Fault> {
    let no_response = no_response(unreachable, settings.brokers());
    let brokers = blocking(move || KafkaAdmin::new(&settings)?.broker_addresses(METADATA_TIMEOUT));
    let brokers = timeout(LOGIN_TIMEOUT, brokers).await.map_err(|_| no_response)??;
    let attempts = brokers.into_iter().map(|broker| async move {
        // Metadata has IPv6 addresses without brackets.
        let HostPort { host, port } = HostPort::parse(&broker)?;
        let connection = timeout(BROKER_TIMEOUT, TcpStream::connect((host, port))).await;
        let is_reachable = matches!(connection, Ok(Ok(_)));
        (!is_reachable).then_some(broker)
    });
    Ok(join_all(attempts).await.into_iter().flatten().collect())
}

fn no_response(kind: FaultKind, addresses: &str) -> Fault {
    Fault::new(kind, addresses, format!("no response within {LOGIN_TIMEOUT:?}"))
}
