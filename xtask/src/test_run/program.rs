//! Runs one test program, and keeps its output in files.

use std::fs::{self, File};
use std::io;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::process::{Child, ExitStatus};

use anyhow::{Context, Result};
use tidewire_testbed::scratch::{LOGS_VARIABLE, SHARED_LOGS};
use tidewire_testbed::{admission, process, wait};

use super::connections::TestConnections;
use super::libtest;
use super::plan::Suite;
use crate::build::TestProgram;

/// The threads of a program whose tests do not wait for admission. Many of them wait for their
/// servers.
const THREADS: usize = 4;
/// How much of each log a message about the whole program quotes.
const TAIL_BYTES: u64 = 2_000;

/// What all programs of a run get.
pub(super) struct Environment {
    /// The `tidewire` binary with fault points.
    pub(super) binary: PathBuf,
    pub(super) logs: PathBuf,
}

/// A running program. Dropping it kills the process, whose guards then stop its servers.
pub(super) struct Program {
    child: Child,
    /// The file with libtest's output.
    stdout: PathBuf,
    /// The file with the output that libtest did not capture.
    stderr: PathBuf,
    pub(super) connections: TestConnections,
}

impl Program {
    /// Starts a suite. Waits until all cluster tests ask for admission.
    pub(super) fn start(suite: &Suite, environment: &Environment) -> Result<Self> {
        let TestProgram { package, target, .. } = &suite.program;
        let name = format!("{package}-{target}").replace('/', "-");
        let logs = environment.logs.join(SHARED_LOGS);
        let stdout = logs.join(format!("{name}.stdout.log"));
        let stderr = logs.join(format!("{name}.stderr.log"));

        let socket_folder = tempfile::tempdir()?;
        let socket = socket_folder.path().join("runner");
        let listener = UnixListener::bind(&socket)?;

        // With one thread, libtest would not name it after the test.
        let threads = if suite.is_cluster() { suite.tests.len() + 1 } else { THREADS };
        let mut command = libtest::command(&suite.program);
        command.args(["--include-ignored", "--exact"]).args(suite.tests.keys());
        command.arg(format!("--test-threads={threads}"));
        command.env("TIDEWIRE_BIN", &environment.binary).env("JDK_JAVA_OPTIONS", quick_java());
        command.env(LOGS_VARIABLE, &environment.logs).env(admission::SOCKET_VARIABLE, socket);
        command.stdout(File::create(&stdout)?).stderr(File::create(&stderr)?);
        let child = command.spawn().with_context(|| format!("start {}", suite.name()))?;

        let mut program = Self { child, stdout, stderr, connections: TestConnections::default() };
        if suite.is_cluster() {
            program.accept(&listener, suite.tests.len())?;
        }
        Ok(program)
    }

    fn accept(&mut self, listener: &UnixListener, tests: usize) -> Result<()> {
        listener.set_nonblocking(true)?;
        for _ in 0..tests {
            let accepted = wait::until("all tests connect", || Ok(Some(listener.accept()?.0)));
            let connection = accepted.with_context(|| self.log_tails())?;
            self.connections.add(connection)?;
        }
        Ok(())
    }

    /// Returns the exit status, or `None` while the program runs.
    pub(super) fn exit_status(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.try_wait()
    }

    /// Returns what libtest has printed.
    pub(super) fn output(&self) -> io::Result<String> {
        Ok(String::from_utf8_lossy(&fs::read(&self.stdout)?).into_owned())
    }

    pub(super) fn log_tails(&self) -> String {
        [&self.stdout, &self.stderr].map(|log| process::tail(log, TAIL_BYTES)).join("\n")
    }

    pub(super) fn kill(&mut self) {
        // An error means that the process has already exited.
        drop(self.child.kill());
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.kill();
        drop(self.child.wait());
    }
}

/// Returns options for JVMs that live for seconds: less JIT compilation, no bytecode verification
/// and, where the kernel offers huge pages, fewer page faults. They affect every JVM, so bench,
/// demo and chaos omit them.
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
