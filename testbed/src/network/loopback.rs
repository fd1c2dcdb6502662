//! A loopback interface whose packets can be delayed. Unlike a proxy's delay, this one is visible
//! to TCP.

use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use super::namespace::Namespace;
use crate::{process, tools};

/// The size that the token bucket charges for every packet.
const PACKET_BYTES: u128 = 60_000;

/// The only interface of a new network namespace.
#[derive(Debug)]
pub struct Loopback {
    namespace: Namespace,
}

impl Loopback {
    /// Runs `work` in a new namespace, as will the threads and servers that it starts. Needs root.
    pub fn with_own<T: Send>(work: impl FnOnce(&Self) -> T + Send) -> Result<T> {
        tools::require("tc", "apt install iproute2")?;
        let loopback = Self { namespace: Namespace::new()? };
        loopback.namespace.ip("link set lo up")?;
        Ok(loopback.namespace.enter(|| Ok(work(&loopback)))?)
    }

    /// Passes one packet per `interval`, so that no reply arrives sooner. A token bucket does this,
    /// because not every kernel has netem.
    pub fn delay(&self, interval: Duration) -> Result<()> {
        let bytes_per_second = PACKET_BYTES * 1_000_000 / interval.as_micros();
        let burst = PACKET_BYTES + 1_000;
        let bucket = format!("tbf rate {bytes_per_second}bps mpu {PACKET_BYTES} burst {burst}");
        let mut tc = Command::new("tc");
        tc.args(["-n", self.namespace.name(), "qdisc", "add", "dev", "lo", "root"]);
        process::run(tc.args(bucket.split(' ')).args(["limit", "10mb"])).map(drop)
    }
}
