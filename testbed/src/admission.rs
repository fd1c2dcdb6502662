//! Lets `cargo x test` decide when each cluster test starts.
//!
//! The tests share servers, so they are threads of one process, and libtest starts them all at once.
//! Each connects to the runner's socket, sends its name in a line, and waits for one byte. At its end it
//! sends the weight that its fixtures have declared. Without a runner, tests start at once.

use std::cell::Cell;
use std::ffi::OsStr;
use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::{env, process, thread};

/// The environment variable with the path of the runner's socket.
pub const SOCKET_VARIABLE: &str = "TIDEWIRE_TEST_RUNNER";

/// The total weight of the tests that keep one core busy.
pub const CORE_WEIGHT: u32 = 26;
/// The weight of a test that has a [`Fixture::Heavy`]. All others weigh less.
pub const HEAVY_WEIGHT: u32 = 16;
/// The weight of a test that uses only shared servers.
const BASE_WEIGHT: u32 = 5;

thread_local! {
    static WEIGHT: Cell<u32> = const { Cell::new(BASE_WEIGHT) };
}

/// Something that takes CPU time for as long as a test has it.
#[derive(Clone, Copy, Debug)]
pub enum Fixture {
    /// This many coordinators, nodes, PostgreSQL servers or leased brokers.
    Servers(usize),
    /// This many servers that start a JVM.
    JavaServers(usize),
    /// Continuous writes.
    Load,
    /// A browser, a Kafka Connect worker, a network of hosts, or several scenarios at once.
    Heavy,
}

impl Fixture {
    /// Adds the fixture to the weight of the current test.
    pub fn declare(self) {
        let added = match self {
            Self::Servers(count) => count,
            Self::JavaServers(count) => 3 * count,
            Self::Load => 1,
            Self::Heavy => return WEIGHT.set(HEAVY_WEIGHT),
        };
        if WEIGHT.get() < HEAVY_WEIGHT {
            let total = WEIGHT.get().saturating_add(added.try_into().unwrap_or(u32::MAX));
            WEIGHT.set(total.min(HEAVY_WEIGHT - 1));
        }
    }
}

/// Starts a server that outlives the current test, without adding to that test's weight.
pub fn shared<T>(start: impl FnOnce() -> T) -> T {
    let weight = WEIGHT.get();
    let server = start();
    WEIGHT.set(weight);
    server
}

/// A test's connection to the runner, for as long as the test runs.
#[derive(Debug)]
pub struct Admission(UnixStream);

/// Blocks until the runner admits the current test. Returns `None` if there is no runner.
#[must_use]
pub fn wait() -> Option<Admission> {
    let socket = env::var_os(SOCKET_VARIABLE)?;
    match ask(&socket) {
        Ok(admission) => Some(admission),
        Err(error) => {
            // `eprintln!` would be captured, and lost with the process.
            drop(writeln!(io::stderr(), "the test runner has ended: {error}"));
            process::exit(1)
        }
    }
}

fn ask(socket: &OsStr) -> io::Result<Admission> {
    let mut runner = UnixStream::connect(socket)?;
    writeln!(runner, "{}", thread::current().name().unwrap_or_default())?;
    runner.read_exact(&mut [0])?;
    Ok(Admission(runner))
}

impl Drop for Admission {
    fn drop(&mut self) {
        // The runner no longer listens to a test that has missed its deadline.
        drop(writeln!(self.0, "{}", WEIGHT.get()));
    }
}
