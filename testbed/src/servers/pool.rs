//! Lends servers to one test at a time, because starting a broker takes several seconds of CPU
//! time.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;

use crate::admission::{self, Fixture};

/// Servers of one kind, which are started on demand and run until the process ends.
#[derive(Debug)]
pub struct Pool<T> {
    max_leases: usize,
    start: fn() -> T,
    state: Mutex<State<T>>,
    lease_ended: Condvar,
}

#[derive(Debug)]
struct State<T> {
    idle: VecDeque<T>,
    leases: usize,
}

impl<T> Pool<T> {
    /// Creates an empty pool. Tests wait while it has lent `max_leases` servers.
    pub const fn new(max_leases: usize, start: fn() -> T) -> Self {
        let state = Mutex::new(State { idle: VecDeque::new(), leases: 0 });
        Self { max_leases, start, state, lease_ended: Condvar::new() }
    }

    /// Lends an idle server, or else a new one.
    pub fn lease(&'static self) -> Lease<T> {
        self.lease_if(|_| true)
    }

    /// Like [`Self::lease`], but leaves the idle servers that are not usable for a later test.
    pub fn lease_if(&'static self, is_usable: impl Fn(&T) -> bool) -> Lease<T> {
        Fixture::Servers(1).declare();
        let waited = self.lease_ended.wait_while(self.state(), |it| it.leases >= self.max_leases);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        state.leases += 1;
        let candidates = state.idle.len();
        drop(state);

        // The lease also ends if one of the steps below panics.
        let mut lease = Lease { pool: self, server: None };
        for _ in 0..candidates {
            let Some(server) = self.state().idle.pop_front() else { break };
            if is_usable(&server) {
                lease.server = Some(server);
                return lease;
            }
            self.state().idle.push_back(server);
        }
        lease.server = Some(admission::shared(self.start));
        lease
    }

    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A server that returns to its pool on drop, unless the test panics and so may have broken it.
#[derive(Debug)]
pub struct Lease<T: 'static> {
    pool: &'static Pool<T>,
    server: Option<T>,
}

impl<T> Deref for Lease<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.server.as_ref().expect("a lease is returned with its server")
    }
}

impl<T> Drop for Lease<T> {
    fn drop(&mut self) {
        let mut state = self.pool.state();
        state.leases -= 1;
        if !thread::panicking() {
            state.idle.extend(self.server.take());
        }
        self.pool.lease_ended.notify_one();
    }
}
