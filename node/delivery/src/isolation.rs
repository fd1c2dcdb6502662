//! The servers from which a drill has isolated this process. The PostgreSQL and Kafka clients
//! consult this list and break their connections to them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, Weak};

static ISOLATIONS: RwLock<Vec<Weak<NetworkIsolation>>> = RwLock::new(Vec::new());

/// Cuts the process off from some servers until it is dropped.
#[derive(Debug)]
pub struct NetworkIsolation {
    addresses: Vec<String>,
    cut_connections: AtomicU64,
}

impl NetworkIsolation {
    /// Starts to cut the connections to these `host:port` addresses.
    #[must_use]
    pub fn begin(addresses: Vec<String>) -> Arc<Self> {
        let isolation = Arc::new(Self { addresses, cut_connections: AtomicU64::new(0) });
        let mut all = ISOLATIONS.write().unwrap_or_else(PoisonError::into_inner);
        all.retain(|earlier| earlier.strong_count() > 0);
        all.push(Arc::downgrade(&isolation));
        isolation
    }

    /// Returns the number of connections that were broken or refused so far.
    #[must_use]
    pub fn cut_connections(&self) -> u64 {
        self.cut_connections.load(Ordering::Relaxed)
    }

    /// Returns whether the caller must break a connection to the server or cluster with these
    /// comma-separated addresses, and counts it if so.
    #[must_use]
    pub fn cuts(addresses: &str) -> bool {
        let all = ISOLATIONS.read().unwrap_or_else(PoisonError::into_inner);
        let mut active = all.iter().rev().filter_map(Weak::upgrade);
        let cause =
            active.find(|isolation| addresses.split(',').any(|address| isolation.covers(address)));
        let Some(isolation) = cause else { return false };
        isolation.cut_connections.fetch_add(1, Ordering::Relaxed);
        true
    }

    fn covers(&self, address: &str) -> bool {
        self.addresses.iter().any(|own| own == address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_servers_are_cut_until_the_isolation_is_dropped() {
        let isolation = NetworkIsolation::begin(vec!["db:5432".to_owned(), "k2:9092".to_owned()]);
        assert!(NetworkIsolation::cuts("db:5432") && NetworkIsolation::cuts("k1:9092,k2:9092"));
        assert!(!NetworkIsolation::cuts("db:54321"));
        assert_eq!(isolation.cut_connections(), 2);
        drop(isolation);
        assert!(!NetworkIsolation::cuts("db:5432"));
    }
}
