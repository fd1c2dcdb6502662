//! Rejects bootstrap brokers that report different cluster IDs. librdkafka does not check this and
//! uses the cluster of whichever broker responds first.

use std::time::Duration;

use tidewire_delivery::facts::ClusterFacts;
use tidewire_shared::{Fault, FaultKind};

use crate::config::KafkaSettings;
use crate::topics::KafkaAdmin;

/// Queries each bootstrap broker for its cluster ID, unless `cluster` advertises them all. Ignores
/// brokers that do not respond within `timeout`.
///
/// # Errors
/// `Configuration`, naming two brokers of different clusters.
pub(crate) fn check_same_cluster(
    settings: &KafkaSettings,
    cluster: &ClusterFacts,
    timeout: Duration,
) -> Result<(), Fault> {
    let bootstrap: Vec<&str> = settings.brokers().split(',').collect();
    if bootstrap.len() == 1 || bootstrap.iter().all(|broker| is_advertised(cluster, broker)) {
        return Ok(());
    }
    let mismatch = std::thread::scope(|scope| {
        let queries: Vec<_> = bootstrap
            .into_iter()
            .map(|broker| (broker, scope.spawn(move || cluster_id(settings, broker, timeout))))
            .collect();
        let mut cluster_ids = queries.into_iter().filter_map(|(broker, query)| {
            let cluster_id = query.join().ok().flatten()?;
            Some((broker, cluster_id))
        });
        let (first, first_id) = cluster_ids.next()?;
        let (broker, _) = cluster_ids.find(|(_, id)| *id != first_id)?;
        Some((broker, first))
    });
    match mismatch {
        Some((broker, first)) => Err(fault(settings.side().key("brokers"), broker, first)),
        None => Ok(()),
    }
}

fn is_advertised(cluster: &ClusterFacts, broker: &str) -> bool {
    cluster.addresses.iter().any(|address| address.eq_ignore_ascii_case(broker))
}

/// Returns a broker's cluster ID, or `None` if it is unreachable or too old to have one.
fn cluster_id(settings: &KafkaSettings, broker: &str, timeout: Duration) -> Option<String> {
    KafkaAdmin::new(&settings.with_broker(broker)).ok()?.cluster(timeout).ok()?.id
}

/// Returns the error for two brokers of different clusters listed under the document key `key`.
pub(crate) fn fault(key: impl Into<String>, broker: &str, first: &str) -> Fault {
    let message = format!("{broker} belongs to a different cluster than {first}");
    Fault::new(FaultKind::Configuration, key, message)
        .remedy("list only brokers of the same cluster")
}
