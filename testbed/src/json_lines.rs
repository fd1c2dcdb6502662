//! Communicates with a child process that prints one JSON value per line.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use anyhow::{Context, Result, anyhow, bail};
use serde::de::DeserializeOwned;

/// A child process with piped input and output. Killed on drop.
#[derive(Debug)]
pub(crate) struct JsonLines {
    child: Child,
    stdin: Option<ChildStdin>,
    stdout: BufReader<ChildStdout>,
}

impl JsonLines {
    /// Starts `command` with its standard error appended to `log`.
    pub(crate) fn spawn(command: &mut Command, log: Option<&Path>) -> Result<Self> {
        let stderr = match log {
            Some(log) => Stdio::from(File::options().create(true).append(true).open(log)?),
            None => Stdio::null(),
        };
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(stderr)
            .spawn()
            .context("start java")?;
        let stdin = child.stdin.take();
        let stdout = child.stdout.take().ok_or_else(|| anyhow!("no standard output"))?;
        Ok(Self { child, stdin, stdout: BufReader::with_capacity(1 << 16, stdout) })
    }

    /// Sends one line and parses the response line.
    pub(crate) fn request<A: DeserializeOwned>(&mut self, line: &str) -> Result<A> {
        self.send(line)?;
        self.next()?.ok_or_else(|| anyhow!("the process exited without responding"))
    }

    /// Sends one line.
    pub(crate) fn send(&mut self, line: &str) -> Result<()> {
        let pipe = self.stdin.as_mut().ok_or_else(|| anyhow!("standard input is closed"))?;
        writeln!(pipe, "{line}").and_then(|()| pipe.flush()).context("the process ended")
    }

    /// Parses the next line. Returns `None` at EOF.
    pub(crate) fn next<A: DeserializeOwned>(&mut self) -> Result<Option<A>> {
        let mut line = String::new();
        if self.stdout.read_line(&mut line)? == 0 {
            return Ok(None);
        }
        match serde_json::from_str(&line) {
            Ok(response) => Ok(Some(response)),
            Err(error) => bail!("unexpected response ({error}): {}", line.trim_end()),
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for JsonLines {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
