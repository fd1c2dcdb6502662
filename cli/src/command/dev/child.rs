//! Starts and stops one child process of the development cluster.

use std::fs::OpenOptions;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Instant;

use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use tidewire_client::CommandError;

use super::plan::DevMember;

/// A coordinator or node process, which may have exited.
#[derive(Serialize)]
pub(super) struct DevProcess {
    pub(super) name: String,
    pub(super) pid: u32,
    pub(super) http: String,
    /// When to start the member again, after a drill has killed it.
    #[serde(skip)]
    pub(super) restart_at: Option<Instant>,
    #[serde(skip)]
    pub(super) log: PathBuf,
    #[serde(skip)]
    pub(super) is_node: bool,
    #[serde(skip)]
    process: tokio::process::Child,
    #[serde(skip)]
    ended: bool,
}

impl DevProcess {
    /// Starts `member` and stores the child's PID in `member`. The child exits when its stdin pipe
    /// closes, so it cannot outlive this process.
    pub(super) fn start(member: &mut DevMember) -> Result<Self, CommandError> {
        let spawn_error = |error: std::io::Error| {
            CommandError::failed(member.name.clone(), error)
                .remedy(format!("check {}", member.log.display()))
        };

        let log =
            OpenOptions::new().create(true).append(true).open(&member.log).map_err(spawn_error)?;
        let (program, arguments) = member
            .command
            .split_first()
            .ok_or_else(|| CommandError::failed(member.name.clone(), "has no command"))?;

        let process = tokio::process::Command::new(program)
            .args(arguments)
            .arg("--exit-with-parent")
            .stdin(Stdio::piped())
            .stdout(log.try_clone().map_err(spawn_error)?)
            .stderr(log)
            // With a separate process group, Ctrl-C reaches only the parent, which stops the
            // children in order.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(spawn_error)?;
        member.pid = process.id().unwrap_or_default();

        Ok(Self {
            name: member.name.clone(),
            pid: member.pid,
            http: member.http.clone(),
            restart_at: None,
            log: member.log.clone(),
            is_node: member.is_node,
            process,
            ended: false,
        })
    }

    /// Returns the exit status, but only on the first call after the child has exited.
    pub(super) fn take_exit_status(&mut self) -> Option<ExitStatus> {
        if self.ended {
            return None;
        }
        let status = self.process.try_wait().ok().flatten()?;
        self.ended = true;
        Some(status)
    }

    /// Returns an error with the last log lines if the child exited during cluster startup.
    pub(super) fn startup_failure(&mut self) -> Option<CommandError> {
        let status = self.take_exit_status()?;
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        let last = lines.get(lines.len().saturating_sub(3)..).unwrap_or_default().join("\n       ");
        let reason = format!("exited before the cluster was up: {status}\n       {last}");
        Some(
            CommandError::failed(self.name.clone(), reason)
                .remedy(format!("see {}", self.log.display())),
        )
    }

    /// Sends SIGTERM.
    pub(super) fn terminate(&self) {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        // Once `try_wait` has reaped the child, its PID may be reused.
        if let Some(pid) = pid
            && !self.ended
            && self.process.id().is_some()
            && let Err(error) = kill_process(pid, Signal::TERM)
        {
            tracing::warn!(name = self.name, %error, "failed to send SIGTERM");
        }
    }

    /// Waits for the child to exit, and kills it at `deadline`.
    pub(super) async fn wait_or_kill(&mut self, deadline: tokio::time::Instant) {
        if tokio::time::timeout_at(deadline, self.process.wait()).await.is_err() {
            tracing::warn!(name = self.name, "process did not stop in time; killing it");
            if let Err(error) = self.process.kill().await {
                tracing::warn!(name = self.name, %error, "failed to kill process");
            }
        }
    }
}
