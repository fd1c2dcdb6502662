//! Runs one test program, and reads libtest's events from it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::mpsc::SyncSender;
use std::thread;

use anyhow::{Context, Result};
use serde::Deserialize;
use tidewire_testbed::scratch::{LOGS_VARIABLE, SHARED_LOGS};
use tidewire_testbed::{admission, process, wait};

use super::plan::Suite;
use super::reason::Reason;
use crate::build::TestProgram;
use crate::cargo;

/// The threads of a program whose tests do not wait for admission. Many of them wait for their servers.
pub(super) const THREADS: usize = 4;

/// What all programs of a run get.
pub(super) struct Environment {
    /// The `tidewire` binary with fault points.
    pub(super) binary: PathBuf,
    pub(super) logs: PathBuf,
}

/// A line of libtest's JSON output about one test.
#[derive(Debug, Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
pub(super) enum Event {
    Discovered {
        name: String,
        ignore: bool,
        ignore_message: String,
    },
    Started {
        name: String,
    },
    #[serde(rename = "ok")]
    Passed {
        name: String,
    },
    Failed {
        name: String,
        /// What the test and its threads printed, including the panic or the error.
        #[serde(default)]
        stdout: String,
    },
    /// A test has run for a minute, which includes the wait for its admission.
    Timeout,
    /// The program has closed its output.
    #[serde(skip)]
    Ended,
}

pub(super) struct ListedTest {
    pub(super) name: String,
    pub(super) ignore_reason: Option<String>,
}

impl ListedTest {
    pub(super) fn reason(&self) -> Result<Reason> {
        match &self.ignore_reason {
            Some(text) => Reason::parse(text).with_context(|| self.name.clone()),
            None => Ok(Reason::default()),
        }
    }
}

/// Lists a program's tests, including the ignored ones.
pub(super) fn list(program: &TestProgram) -> Result<Vec<ListedTest>> {
    let output = process::run(command(program).arg("--list"))?;
    let mut tests = Vec::new();
    // The other lines are about the whole program.
    for line in output.lines().filter(|line| !line.contains(r#""type": "suite""#)) {
        let event =
            serde_json::from_str(line).with_context(|| format!("parse libtest's {line}"))?;
        if let Event::Discovered { name, ignore, ignore_message } = event {
            tests.push(ListedTest { name, ignore_reason: ignore.then_some(ignore_message) });
        }
    }
    Ok(tests)
}

/// Starts the program as `cargo test` would.
fn command(program: &TestProgram) -> Command {
    let mut command = Command::new(&program.path);
    let directory = cargo::repo_root().join(&program.package);
    command.current_dir(&directory).env("CARGO_MANIFEST_DIR", directory).stdin(Stdio::null());
    // libtest prints JSON only with an unstable option, which the variable enables.
    command.env("RUSTC_BOOTSTRAP", "1").args(["-Zunstable-options", "--format=json"]);
    command
}

/// A running program. Dropping it kills the process, whose guards then stop its servers.
pub(super) struct Program {
    child: Child,
    /// Has the output that libtest did not capture.
    pub(super) log: PathBuf,
    /// The connections of the cluster tests, by name.
    connections: BTreeMap<String, BufReader<UnixStream>>,
}

impl Program {
    /// Starts a suite, whose events are sent with `index`. Waits until all cluster tests ask for admission.
    pub(super) fn start(
        suite: &Suite,
        index: usize,
        environment: &Environment,
        events: SyncSender<(usize, Event)>,
    ) -> Result<Self> {
        let TestProgram { package, target, .. } = &suite.program;
        let name = format!("{package}-{target}.log").replace('/', "-");
        let log = environment.logs.join(SHARED_LOGS).join(name);
        let output = File::options().create(true).append(true).open(&log)?;

        let socket_folder = tempfile::tempdir()?;
        let socket = socket_folder.path().join("runner");
        let listener = UnixListener::bind(&socket)?;

        // With one thread, libtest would not name it after the test.
        let threads = if suite.is_cluster() { suite.tests.len() + 1 } else { THREADS };
        let mut command = command(&suite.program);
        command.args(["--include-ignored", "--exact"]).args(suite.tests.keys());
        command.arg(format!("--test-threads={threads}"));
        command.env("TIDEWIRE_BIN", &environment.binary).env("JDK_JAVA_OPTIONS", quick_java());
        command.env(LOGS_VARIABLE, &environment.logs).env(admission::SOCKET_VARIABLE, socket);
        command.stdout(Stdio::piped()).stderr(output.try_clone()?);
        let mut child = command.spawn().with_context(|| format!("start {}", suite.name()))?;

        let stdout = child.stdout.take().context("read the events of the tests")?;
        thread::spawn(move || forward(stdout, &output, |event| drop(events.send((index, event)))));

        let mut program = Self { child, log, connections: BTreeMap::new() };
        if suite.is_cluster() {
            program.accept(&listener, suite.tests.len())?;
        }
        Ok(program)
    }

    fn accept(&mut self, listener: &UnixListener, tests: usize) -> Result<()> {
        listener.set_nonblocking(true)?;
        while self.connections.len() < tests {
            let accepted = wait::until("all tests connect", || Ok(Some(listener.accept()?.0)));
            let stream = accepted.with_context(|| process::tail(&self.log, 2_000))?;
            stream.set_nonblocking(false)?;

            let mut connection = BufReader::new(stream);
            self.connections.insert(read_line(&mut connection)?, connection);
        }
        Ok(())
    }

    /// Lets a cluster test begin.
    pub(super) fn admit(&mut self, test: &str) -> Result<()> {
        // If the program has crashed, `Event::Ended` follows.
        drop(self.connection(test)?.get_mut().write_all(b"\n"));
        Ok(())
    }

    /// Returns the weight that a cluster test has declared at its end.
    pub(super) fn weight_of(&mut self, test: &str) -> Result<u32> {
        read_line(self.connection(test)?)?.parse().with_context(|| format!("the weight of {test}"))
    }

    fn connection(&mut self, test: &str) -> Result<&mut BufReader<UnixStream>> {
        self.connections.get_mut(test).with_context(|| format!("{test} has not connected"))
    }

    pub(super) fn kill(&mut self) {
        // An error means that the process has already exited.
        drop(self.child.kill());
    }

    pub(super) fn wait(&mut self) -> io::Result<ExitStatus> {
        self.child.wait()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.kill();
        drop(self.wait());
    }
}

fn read_line(connection: &mut impl BufRead) -> Result<String> {
    Ok(connection.lines().next().context("a test closed its connection")??)
}

/// Passes on the events in a program's output, and writes its other lines to `log`.
fn forward(stdout: ChildStdout, mut log: &File, send: impl Fn(Event)) {
    for line in BufReader::new(stdout).split(b'\n').map_while(Result::ok) {
        match serde_json::from_slice(&line) {
            Ok(event) => send(event),
            Err(_) => drop(writeln!(log, "{}", String::from_utf8_lossy(&line))),
        }
    }
    send(Event::Ended);
}

/// Returns options for JVMs that live for seconds: less JIT compilation, no bytecode verification and,
/// where the kernel offers huge pages, fewer page faults. They affect every JVM, so bench, demo and chaos
/// omit them.
fn quick_java() -> String {
    let modes = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
    let has_huge_pages = modes.is_ok_and(|modes| modes.contains("[madvise]"));
    let huge_pages = if has_huge_pages { "-XX:+UseTransparentHugePages" } else { "" };
    format!(
        "-XX:TieredStopAtLevel=1 -XX:MetaspaceSize=128m -Xmn32m -XX:+UnlockDiagnosticVMOptions \
         -XX:CompileThresholdScaling=4 -XX:ArchiveRelocationMode=0 \
         -XX:-PrintWarnings -XX:-UsePerfData -XX:-BytecodeVerificationRemote {huge_pages}"
    )
}
