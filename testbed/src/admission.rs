//! Lets `cargo x test` decide when each cluster test starts.
//!
//! The tests share servers, so they are threads of one process, and libtest starts them all at
//! once. Each connects to the runner's socket, sends its name in a line, and waits for one byte. At
//! its end it sends a [`TestReport`], and closes the connection. Without a runner, tests start at
//! once.

use std::any::Any;
use std::cell::Cell;
use std::ffi::OsStr;
use std::fmt::Debug;
use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;
use std::{env, process, thread};

use serde::{Deserialize, Serialize};

/// The environment variable with the path of the runner's socket.
pub const SOCKET_VARIABLE: &str = "TIDEWIRE_TEST_RUNNER";

/// The total weight of the tests that keep one core busy.
pub const CORE_WEIGHT: u32 = 26;
/// The weight of a test that has a [`Fixture::Heavy`]. All others weigh less.
pub const HEAVY_WEIGHT: u32 = 16;
/// The weight of a test that uses only shared servers.
const BASE_WEIGHT: u32 = 5;

static LOG_PANICS: Once = Once::new();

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

/// What a test tells the runner at its end, as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub enum TestReport {
    /// The test has passed.
    Passed {
        /// The weight that its fixtures have declared.
        weight: u32,
    },
    /// The test has panicked or returned an error.
    Failed {
        /// The panic's message, or the error.
        message: String,
    },
}

/// What a test function may return.
pub trait TestResult {
    /// Describes the error, if the test has failed.
    fn failure(&self) -> Option<String>;
}

impl TestResult for () {
    fn failure(&self) -> Option<String> {
        None
    }
}

impl<E: Debug> TestResult for Result<(), E> {
    fn failure(&self) -> Option<String> {
        self.as_ref().err().map(|error| format!("{error:?}"))
    }
}

/// Waits until the runner admits the current test, runs it, and reports its result.
pub fn run<T: TestResult>(test: impl FnOnce() -> T) -> T {
    let Some(socket) = env::var_os(SOCKET_VARIABLE) else { return test() };
    let runner = wait_for_admission(&socket).unwrap_or_else(|error| {
        // `eprintln!` would be captured, and lost with the process.
        drop(writeln!(io::stderr(), "the test runner has ended: {error}"));
        process::exit(1)
    });

    LOG_PANICS.call_once(log_panics);
    let outcome = panic::catch_unwind(AssertUnwindSafe(test));
    let failure = match &outcome {
        Ok(result) => result.failure(),
        Err(payload) => Some(panic_message(payload.as_ref()).to_owned()),
    };
    let report = match failure {
        Some(message) => TestReport::Failed { message },
        None => TestReport::Passed { weight: WEIGHT.get() },
    };
    // If the runner has ended, nobody needs the report.
    drop(serde_json::to_writer(runner, &report));
    outcome.unwrap_or_else(|payload| panic::resume_unwind(payload))
}

fn wait_for_admission(socket: &OsStr) -> io::Result<UnixStream> {
    let mut runner = UnixStream::connect(socket)?;
    writeln!(runner, "{}", thread::current().name().unwrap_or_default())?;
    runner.read_exact(&mut [0])?;
    Ok(runner)
}

/// Also writes each panic to the program's log. libtest prints the captured copy only at its end,
/// which it does not reach if another test hangs.
fn log_panics() {
    let capture = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        let thread = thread::current();
        drop(writeln!(io::stderr(), "{} {panic}", thread.name().unwrap_or("a thread")));
        capture(panic);
    }));
}

fn panic_message(payload: &(dyn Any + Send)) -> &str {
    match payload.downcast_ref::<String>() {
        Some(message) => message,
        None => payload.downcast_ref().copied().unwrap_or("a thread of the test has panicked"),
    }
}
