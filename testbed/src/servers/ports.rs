//! Hands out loopback ports that stay free while a server starts or restarts.
//!
//! Several test programs run at once, and the port of a stopped server looks free to all of them.
//! Each process therefore takes its ports from blocks that it has reserved with a file lock.

use std::fs::{self, File, TryLockError};
use std::net::TcpListener;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context as _, Result, bail, ensure};
use rand::seq::SliceRandom as _;

/// These ports lie below the ephemeral range, so no outgoing connection takes one.
const PORTS: Range<u16> = 15_000..32_000;
const BLOCK_PORTS: u16 = 100;

/// Returns a free loopback port, which no other test gets until this process exits.
pub fn free_port() -> Result<u16> {
    first_free_port(1)
}

/// Returns the first of `count` consecutive free ports, chosen as by [`free_port`].
pub fn first_free_port(count: usize) -> Result<u16> {
    let listeners = bind_consecutive(count)?;
    Ok(listeners.first().context("no ports were requested")?.local_addr()?.port())
}

/// Returns a listener on a free port, for an in-process server. Rebinding a port from [`free_port`]
/// can fail while a child forked by another thread still holds the inherited socket.
pub fn free_listener() -> Result<TcpListener> {
    bind_consecutive(1)?.pop().context("no ports were requested")
}

fn bind_consecutive(count: usize) -> Result<Vec<TcpListener>> {
    static RESERVED: Mutex<ReservedPorts> = Mutex::new(ReservedPorts::new());
    RESERVED.lock().unwrap_or_else(PoisonError::into_inner).bind(count)
}

/// The blocks of one process.
struct ReservedPorts {
    locks: Vec<File>,
    /// The rest of the newest block.
    unused: Range<u16>,
}

impl ReservedPorts {
    const fn new() -> Self {
        Self { locks: Vec::new(), unused: 0..0 }
    }

    /// Binds `count` consecutive ports. Skips the ports on which other programs listen.
    fn bind(&mut self, count: usize) -> Result<Vec<TcpListener>> {
        ensure!(
            count <= usize::from(BLOCK_PORTS),
            "at most {BLOCK_PORTS} ports can be consecutive"
        );
        loop {
            if self.unused.len() < count {
                self.reserve_block()?;
            }
            let ports = self.unused.by_ref().take(count);
            if let Ok(listeners) = ports.map(|it| TcpListener::bind(("127.0.0.1", it))).collect() {
                return Ok(listeners);
            }
        }
    }

    fn reserve_block(&mut self) -> Result<()> {
        let user = rustix::process::geteuid().as_raw();
        let folder = std::env::temp_dir().join(format!("tidewire-ports-{user}"));
        fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;

        let mut blocks: Vec<_> = PORTS.step_by(BLOCK_PORTS.into()).collect();
        blocks.shuffle(&mut rand::rng());
        for first in blocks {
            let lock = File::create(folder.join(first.to_string()))?;
            match lock.try_lock() {
                Ok(()) => {
                    self.locks.push(lock);
                    self.unused = first..first + BLOCK_PORTS;
                    return Ok(());
                }
                Err(TryLockError::WouldBlock) => {}
                Err(TryLockError::Error(error)) => return Err(error).context("reserve ports"),
            }
        }
        bail!("no free port on the loopback interface")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn port_without_a_listener_is_not_given_to_another_process() {
        // Locks belong to open files, so these exclude each other as processes do.
        let mut processes = [(); 50].map(|()| ReservedPorts::new());
        let mut ports = BTreeSet::new();
        for process in &mut processes {
            let port = process.bind(1).unwrap()[0].local_addr().unwrap().port();
            assert!(ports.insert(port), "{port} was given out twice");
        }
    }
}
