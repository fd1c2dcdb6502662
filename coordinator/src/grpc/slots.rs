//! Counts connections against their limits.
//!
//! A connection is *pending* until one of its requests is admitted, and then counts in one
//! [`ConnectionClass`]. A new connection is never turned away before it can show that it is a
//! member's: when too many are pending, the oldest one from the address that has the most is closed
//! instead.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use tidewire_tls::CertificateRole;
use tokio_util::sync::CancellationToken;

/// Maximum number of pending connections.
pub(super) const PENDING_MAX: usize = 512;
/// Maximum number of connections in each pool of members.
const MEMBER_CONNECTIONS_MAX: usize = 4_096;

/// A group of connections with its own limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum ConnectionClass {
    Clients,
    /// Connections that need credentials and have sent none. They can only check health.
    HealthChecks,
    /// Connections with a member's certificate.
    Members(CertificateRole),
    /// Connections on which a follower with a certificate forwards a client's call.
    Relayed,
    /// Plaintext connections that call the Raft or node API.
    PlaintextMembers,
}

/// The connections of one listener.
#[derive(Debug)]
pub(super) struct ConnectionSlots {
    clients_max: usize,
    counts: Mutex<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    last_id: u64,
    pending: BTreeMap<u64, (IpAddr, CancellationToken)>,
    admitted: HashMap<ConnectionClass, usize>,
}

/// One connection's share of the limits. Dropping it releases the share.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    slots: Arc<ConnectionSlots>,
    id: u64,
    pool: OnceLock<ConnectionClass>,
    /// Cancelled when the connection has to close or has closed.
    pub(super) closed: CancellationToken,
}

impl ConnectionSlots {
    pub(super) fn new(clients_max: usize) -> Arc<Self> {
        Arc::new(Self { clients_max, counts: Mutex::default() })
    }

    /// Registers a pending connection.
    pub(super) fn open(self: &Arc<Self>, remote: IpAddr) -> ConnectionSlot {
        let mut counts = self.lock();
        if counts.pending.len() >= PENDING_MAX
            && let Some(id) = counts.eviction_candidate()
        {
            counts.close_pending(id);
        }
        counts.last_id += 1;
        let id = counts.last_id;
        let closed = CancellationToken::new();
        counts.pending.insert(id, (remote, closed.clone()));
        ConnectionSlot { slots: Arc::clone(self), id, pool: OnceLock::new(), closed }
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Counts {
    /// Returns the ID of the oldest pending connection of the address that has the most.
    fn eviction_candidate(&self) -> Option<u64> {
        let mut by_address = HashMap::new();
        for (id, (address, _)) in &self.pending {
            // IDs ascend, so the first connection of an address is its oldest.
            let (count, _oldest) = by_address.entry(address).or_insert((0_usize, Reverse(*id)));
            *count += 1;
        }
        by_address.into_values().max().map(|(_, Reverse(oldest))| oldest)
    }

    fn close_pending(&mut self, id: u64) {
        if let Some((_, closed)) = self.pending.remove(&id) {
            closed.cancel();
        }
    }
}

impl ConnectionSlot {
    /// Moves a pending connection to `pool`. An admitted connection stays in its pool.
    ///
    /// # Errors
    /// Returns the pool's limit if it is full.
    pub(super) fn admit(&self, pool: ConnectionClass) -> Result<(), usize> {
        let mut counts = self.slots.lock();
        if self.pool.get().is_some() {
            return Ok(());
        }
        let limit = match pool {
            ConnectionClass::Clients | ConnectionClass::HealthChecks => self.slots.clients_max,
            ConnectionClass::Members(_)
            | ConnectionClass::Relayed
            | ConnectionClass::PlaintextMembers => MEMBER_CONNECTIONS_MAX,
        };
        let count = counts.admitted.entry(pool).or_default();
        if *count >= limit {
            return Err(limit);
        }
        *count += 1;
        counts.pending.remove(&self.id);
        self.pool.get_or_init(|| pool);
        Ok(())
    }

    /// Closes the connection unless it has been admitted.
    pub(super) fn close_if_pending(&self) {
        self.slots.lock().close_pending(self.id);
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut counts = self.slots.lock();
        counts.pending.remove(&self.id);
        if let Some(pool) = self.pool.get() {
            counts.admitted.entry(*pool).and_modify(|count| *count -= 1);
        }
        self.closed.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(number: u8) -> IpAddr {
        [127, 0, 0, number].into()
    }

    #[test]
    fn a_full_pool_refuses_only_its_own_kind_until_a_connection_closes() {
        let slots = ConnectionSlots::new(1);
        let [first, second, node] = [1, 1, 1].map(|it| slots.open(host(it)));
        assert_eq!(
            (first.admit(ConnectionClass::Clients), first.admit(ConnectionClass::Clients)),
            (Ok(()), Ok(()))
        );
        assert_eq!(second.admit(ConnectionClass::Clients), Err(1));
        assert_eq!(node.admit(ConnectionClass::Members(CertificateRole::Node)), Ok(()));
        drop(first);
        assert_eq!(second.admit(ConnectionClass::Clients), Ok(()));
    }

    #[test]
    fn a_host_with_many_pending_connections_displaces_only_its_own() {
        let slots = ConnectionSlots::new(1);
        let (other_host, admitted) = (slots.open(host(1)), slots.open(host(2)));
        admitted.admit(ConnectionClass::Clients).unwrap();
        admitted.close_if_pending();
        let idle: Vec<_> = (0..PENDING_MAX + 9).map(|_| slots.open(host(2))).collect();
        assert!(!other_host.closed.is_cancelled() && !admitted.closed.is_cancelled());
        for (index, slot) in idle.iter().enumerate() {
            assert_eq!(slot.closed.is_cancelled(), index < 10);
        }
    }
}
