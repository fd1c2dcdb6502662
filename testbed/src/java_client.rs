//! A Kafka client in a Java process. Starting a JVM takes seconds of CPU time, so the process of a
//! dropped client serves the next one.

use std::fs;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context as _, Result, bail};
use serde_json::{Value, json};

use crate::json_lines::JsonLines;

/// Returns the processes without a client, each with its command line and network namespace.
fn idle() -> MutexGuard<'static, Vec<(String, JsonLines)>> {
    static IDLE: Mutex<Vec<(String, JsonLines)>> = Mutex::new(Vec::new());
    IDLE.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Debug)]
pub(crate) struct JavaClient {
    kind: String,
    /// `None` only during the drop.
    process: Option<JsonLines>,
    /// Whether dropping kills the process instead of closing the client.
    pub(crate) kills_on_drop: bool,
}

impl JavaClient {
    /// Creates a client with `arguments` in a process of `command`.
    pub(crate) fn open(mut command: Command, arguments: &[&str]) -> Result<Self> {
        let kind = format!("{command:?} {:?}", fs::read_link("/proc/thread-self/ns/net").ok());
        let reused = idle().extract_if(.., |(other, _)| *other == kind).next();
        let process = match reused {
            Some((_, process)) => process,
            None => JsonLines::spawn(&mut command, None)?,
        };
        let mut client = Self { kind, process: Some(process), kills_on_drop: true };
        client.request(&json!({"do": "open", "arguments": arguments}))?;
        client.kills_on_drop = false;
        Ok(client)
    }

    pub(crate) fn request(&mut self, command: &Value) -> Result<Value> {
        let response: Value =
            self.process.as_mut().context("the client is closed")?.request(&command.to_string())?;
        if let Some(error) = response.get("error") {
            bail!(
                "Kafka refused {} {}: {error}",
                command["do"],
                command["topic"].as_str().unwrap_or_default()
            );
        }
        Ok(response)
    }
}

impl Drop for JavaClient {
    fn drop(&mut self) {
        if !self.kills_on_drop && self.request(&json!({"do": "close"})).is_ok() {
            idle().extend(
                self.process.take().map(|process| (std::mem::take(&mut self.kind), process)),
            );
        }
    }
}
