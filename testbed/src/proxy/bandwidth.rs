//! Limits the rate at which all connections of a proxy together carry data in one direction.

use std::io::{self, Write as _};
use std::net::TcpStream;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// Connections take turns with this much data.
const CHUNK_BYTES: usize = 4_096;

/// One direction of a link. It has no limit at first.
#[derive(Debug, Default)]
pub struct Bandwidth(Mutex<Option<Limit>>);

#[derive(Debug)]
struct Limit {
    bytes_per_second: u32,
    /// When the chunks that have their turn will have been sent.
    free_at: Instant,
}

impl Bandwidth {
    /// Sets or removes the limit.
    pub fn limit(&self, bytes_per_second: Option<u32>) {
        let free_at = Instant::now();
        *self.lock() = bytes_per_second.map(|bytes_per_second| Limit { bytes_per_second, free_at });
    }

    pub(super) fn write(&self, mut to: &TcpStream, mut data: &[u8]) -> io::Result<()> {
        while !data.is_empty() {
            let (chunk, rest) = data.split_at(data.len().min(CHUNK_BYTES));
            let Some(sent_at) = self.reserve(chunk.len()) else { break };
            thread::sleep(sent_at.saturating_duration_since(Instant::now()));
            to.write_all(chunk)?;
            data = rest;
        }
        to.write_all(data)
    }

    /// Returns when a chunk will have been sent, or `None` without a limit.
    fn reserve(&self, bytes: usize) -> Option<Instant> {
        let mut limit = self.lock();
        let Limit { bytes_per_second, free_at } = limit.as_mut()?;
        *free_at =
            Instant::now().max(*free_at) + Duration::from_secs(bytes as u64) / *bytes_per_second;
        Some(*free_at)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Limit>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
