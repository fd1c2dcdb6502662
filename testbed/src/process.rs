//! Starts child processes with their output in a log file, and signals or stops them by PID.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use crate::guard::Guard;
use anyhow::{Context, Result, anyhow, bail};
use rustix::process::{
    Pid, PidfdFlags, kill_process, pidfd_open, pidfd_send_signal, test_kill_process,
};

pub use rustix::process::Signal;

/// A child process that is stopped on drop.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Option<Child>,
    pid: u32,
    log: PathBuf,
    stop_signal: Signal,
    guard: Option<Guard>,
}

impl Process {
    /// Starts `command` with standard output and error appended to `log`.
    pub fn spawn(name: &str, command: &mut Command, log: &Path) -> Result<Self> {
        let output = File::options()
            .create(true)
            .append(true)
            .open(log)
            .with_context(|| format!("open the log {}", log.display()))?;
        let child = command
            // Keep stdin open, because some children exit when their parent's pipe closes.
            .stdin(Stdio::piped())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()
            .with_context(|| format!("start {name}"))?;
        let pid = child.id();
        let guard = Some(Guard::kill(pid)?);
        Ok(Self {
            name: name.to_owned(),
            child: Some(child),
            pid,
            log: log.to_path_buf(),
            stop_signal: Signal::KILL,
            guard,
        })
    }

    /// Sets the signal that is sent on drop. SIGKILL follows after five seconds.
    #[must_use]
    pub fn with_stop_signal(mut self, signal: Signal) -> Self {
        self.stop_signal = signal;
        self
    }

    /// The process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns whether the process is still running.
    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Sends `first`, waits up to `grace`, then sends SIGKILL; returns once the process is gone.
    pub fn stop(&mut self, first: Signal, grace: Duration) {
        let Some(mut child) = self.child.take() else { return };
        if matches!(child.try_wait(), Ok(None)) && signal(self.pid, first).is_ok() {
            let end = Instant::now() + grace;
            while Instant::now() < end && matches!(child.try_wait(), Ok(None)) {
                thread::sleep(Duration::from_millis(10));
            }
        }
        // An error means that the process has already exited.
        drop(child.kill());
        drop(child.wait());
        // Cancel the guard, because the PID may now be reused.
        self.guard = None;
    }

    /// Waits until the process exits by itself, and returns its exit code.
    pub fn exit_code(&mut self) -> Result<Option<i32>> {
        let child = self.child.as_mut().context("the process was stopped")?;
        let what = format!("{} exits", self.name);
        Ok(crate::wait::until(&what, || anyhow::Ok(child.try_wait()?))?.code())
    }

    /// Leaves the process running and returns its PID.
    #[must_use]
    pub fn detach(mut self) -> u32 {
        self.child = None;
        self.guard = None;
        self.pid
    }

    /// Polls until `ready` returns true. Fails with the tail of the log if the process exits or
    /// `limit` elapses first.
    pub fn wait_ready(&mut self, limit: Duration, mut ready: impl FnMut() -> bool) -> Result<()> {
        let end = Instant::now() + limit;
        while !ready() {
            if !self.is_running() {
                bail!("{} exited during startup\n{}", self.name, tail(&self.log, 3_000));
            }
            if Instant::now() > end {
                bail!("{} not ready in {limit:?}\n{}", self.name, tail(&self.log, 3_000));
            }
            thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.stop(self.stop_signal, Duration::from_secs(5));
    }
}

fn pid_of(pid: u32) -> Result<Pid> {
    i32::try_from(pid)
        .ok()
        .and_then(Pid::from_raw)
        .ok_or_else(|| anyhow!("{pid} is not a valid process ID"))
}

/// Sends a signal to a process.
pub fn signal(pid: u32, signal: Signal) -> Result<()> {
    kill_process(pid_of(pid)?, signal).with_context(|| format!("signal process {pid}"))
}

/// Refers to a process that may exit at any time. Unlike its PID, which Linux gives to another
/// process or thread later, a handle never reaches anything else.
#[derive(Debug)]
pub(crate) struct ProcessHandle {
    pid: u32,
    descriptor: OwnedFd,
}

impl ProcessHandle {
    /// Refers to the process that has `pid` now.
    pub(crate) fn open(pid: u32) -> Result<Self> {
        let descriptor = pidfd_open(pid_of(pid)?, PidfdFlags::empty())
            .with_context(|| format!("open process {pid}"))?;
        Ok(Self { pid, descriptor })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.pid
    }

    /// Sends a signal, unless the process has exited.
    pub(crate) fn signal(&self, signal: Signal) {
        // An error means that the process has already exited.
        pidfd_send_signal(&self.descriptor, signal).unwrap_or_default();
    }
}

/// Suspends a process until dropped, so that a failing test does not leave it suspended.
#[derive(Debug)]
pub struct Frozen(u32);

impl Frozen {
    /// Sends SIGSTOP.
    pub fn new(pid: u32) -> Result<Self> {
        signal(pid, Signal::STOP).map(|()| Self(pid))
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // It may have been killed meanwhile.
        drop(signal(self.0, Signal::CONT));
    }
}

/// Returns whether the process has a thread that has not exited. Its state is that of the main
/// thread, which becomes a zombie while the others still hold the process's files and locks.
#[must_use]
pub fn alive(pid: u32) -> bool {
    if pid_of(pid).and_then(|pid| Ok(test_kill_process(pid)?)).is_err() {
        return false;
    }
    let threads = || fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    state_of(pid).is_none_or(|state| state != 'Z') || threads() > 1
}

/// Returns the Linux process state, such as `R`, `S`, `T` (stopped) or `Z` (zombie).
#[must_use]
pub fn state_of(pid: u32) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The state follows the parenthesized command name, which may itself contain parentheses.
    stat.rsplit_once(") ")?.1.chars().next()
}

/// Sends SIGTERM, waits up to `grace`, then SIGKILL, to a process that is not our child.
pub fn stop_pid(pid: u32, grace: Duration) {
    if signal(pid, Signal::TERM).is_err() {
        return;
    }
    let end = Instant::now() + grace;
    while alive(pid) && Instant::now() < end {
        thread::sleep(Duration::from_millis(20));
    }
    if alive(pid) {
        drop(signal(pid, Signal::KILL));
    }
}

/// The last `bytes` of a file as text, for error messages.
#[must_use]
pub fn tail(path: &Path, bytes: u64) -> String {
    let read = || -> std::io::Result<String> {
        let mut file = File::open(path)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(bytes)))?;
        let mut end = Vec::new();
        file.read_to_end(&mut end)?;
        Ok(String::from_utf8_lossy(&end).into_owned())
    };
    read().unwrap_or_default()
}

/// Runs a command to completion and returns its standard output. If it exits unsuccessfully, the
/// error has the tail of its output.
pub fn run(command: &mut Command) -> Result<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output =
        command.stdin(Stdio::null()).output().with_context(|| format!("start {program}"))?;
    if !output.status.success() {
        let combined = [output.stdout, output.stderr].concat();
        let from = combined.len().saturating_sub(2_000);
        let end = String::from_utf8_lossy(combined.get(from..).unwrap_or_default()).into_owned();
        bail!("{program} failed ({}): {end}", output.status);
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns a number of `/proc/PID/status`, such as `Threads`, or `VmHWM` in KiB.
pub fn status_number(pid: u32, name: &str) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let value = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let value = value.with_context(|| format!("process {pid} has no {name}"))?;
    Ok(value.trim_end_matches("kB").trim().parse()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAIN_THREAD_EXITS: &str = "
        #include <pthread.h>
        #include <unistd.h>
        static void *idle(void *unused) { pause(); return unused; }
        int main(void) { pthread_t other; pthread_create(&other, 0, idle, 0); pthread_exit(0); }
    ";

    #[test]
    fn process_is_alive_until_its_last_thread_exits() -> Result<()> {
        let directory = crate::scratch::Scratch::new("tidewire-process-")?;
        let path = |name| directory.path().join(name);
        fs::write(path("main.c"), MAIN_THREAD_EXITS)?;
        run(Command::new("cc").arg("-pthread").arg(path("main.c")).arg("-o").arg(path("main")))?;
        let mut process = Process::spawn("main", &mut Command::new(path("main")), &path("log"))?;
        let (pid, timeout) = (process.pid(), Duration::from_secs(30));
        process.wait_ready(timeout, || state_of(pid) == Some('Z'))?;
        assert!(alive(pid));
        stop_pid(pid, timeout);
        assert!(!alive(pid));
        Ok(())
    }

    #[test]
    fn handle_signals_its_process() -> Result<()> {
        let mut child = Command::new("sleep").arg("600").spawn()?;
        ProcessHandle::open(child.id())?.signal(Signal::TERM);
        let status = std::os::unix::process::ExitStatusExt::signal(&child.wait()?);
        assert_eq!(status, Some(Signal::TERM.as_raw()));
        Ok(())
    }
}
