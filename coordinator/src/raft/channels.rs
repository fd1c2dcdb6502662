//! Cached gRPC channels for probes and pre-votes.
//!
//! A group without a leader sends many probes and pre-votes. If it lost its leader because the
//! machines are overloaded, a TLS handshake for each request would keep it from electing another.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tidewire_shared::Fault;
use tidewire_tls::Dialer;
use tonic::transport::Channel;

/// Age at which a channel is replaced, because a peer's certificate is checked only when
/// connecting.
const MAX_AGE: Duration = Duration::from_secs(10);

/// Recently created channels, by address. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct PeerChannels(Arc<Mutex<BTreeMap<String, (Channel, Instant)>>>);

impl PeerChannels {
    /// Returns a channel to `address`, which reconnects by itself.
    pub(super) fn get(&self, dialer: &Dialer, address: &str) -> Result<Channel, Fault> {
        let mut channels = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        channels.retain(|_, (_, created)| created.elapsed() < MAX_AGE);
        if let Some((channel, _)) = channels.get(address) {
            return Ok(channel.clone());
        }
        let channel = dialer.channel(address)?;
        channels.insert(address.to_owned(), (channel.clone(), Instant::now()));
        Ok(channel)
    }
}
