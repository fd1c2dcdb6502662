//! Whether the brokers that a document names belong to one cluster. librdkafka does not ask: it goes on
//! with the brokers of whichever answers first.

use std::time::Duration;

use tidewire_node_core::facts::ClusterFacts;
use tidewire_shared::{Fault, FaultKind};

use crate::config::Settings;
use crate::topics::Topics;

/// Asks each named broker by itself, for `patience` at most, unless all stand among those of the cluster.
/// Who does not answer may be down, which says nothing.
///
/// # Errors
/// `Configuration`, naming two brokers of different clusters.
pub(crate) fn refuse(
    settings: &Settings,
    cluster: &ClusterFacts,
    patience: Duration,
) -> Result<(), Fault> {
    let named: Vec<&str> = settings.brokers().split(',').collect();
    if named.len() == 1 || named.iter().all(|broker| is_of(cluster, broker)) {
        return Ok(());
    }
    let found = std::thread::scope(|scope| {
        let ask = |broker| (broker, scope.spawn(move || id_of(settings, broker, patience)));
        let asked: Vec<_> = named.into_iter().map(ask).collect();
        let mut told =
            asked.into_iter().filter_map(|(broker, id)| Some((broker, id.join().ok()??)));
        let (first, id) = told.next()?;
        told.find(|(_, other)| *other != id).map(|(broker, _)| (broker, first))
    });
    let key = || format!("{}.brokers", settings.side().as_str());
    found.map_or(Ok(()), |(broker, first)| Err(fault(key(), broker, first)))
}

fn is_of(cluster: &ClusterFacts, broker: &str) -> bool {
    cluster.addresses.iter().any(|address| address.eq_ignore_ascii_case(broker))
}

/// None of a broker that does not answer, or is too old to have one.
fn id_of(settings: &Settings, broker: &str, patience: Duration) -> Option<String> {
    Topics::new(&settings.at(broker)).ok()?.cluster(patience).ok()?.id
}

/// Of two brokers under a document's `key`.
pub(crate) fn fault(key: impl Into<String>, broker: &str, first: &str) -> Fault {
    let what = format!("{broker} belongs to another cluster than {first}");
    Fault::new(FaultKind::Configuration, key, what).remedy("name the brokers of one cluster")
}
