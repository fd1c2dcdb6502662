//! A Kafka Streams application that counts records by their first word, or a share consumer.

use anyhow::{Context, Result};

use crate::guard::Guard;
use crate::json_lines::JsonLines;
use crate::process;
use crate::scratch::Scratch;
use crate::servers::Kafka;
use crate::servers::cache::Cache;
use crate::servers::java::ClassPath;

const LOG: &str = "application.log";

/// A running application. It keeps no local state from one run to the next.
#[derive(Debug)]
pub struct Application {
    _guard: Guard,
    lines: JsonLines,
    directory: Scratch,
}

impl Application {
    /// Starts the application `group`. With the protocol `classic` or `streams`, it writes
    /// `WORD COUNT` to `output` for each record of `input`.
    pub fn start(
        kafka: &Kafka,
        group: &str,
        protocol: &str,
        input: &str,
        output: &str,
    ) -> Result<Self> {
        let directory = Scratch::new("tidewire-application-")?;
        let mut command = ClassPath::applications(&Cache::open()?)?.java();
        command.arg(format!("-Djava.io.tmpdir={}", directory.path().display()));
        command.args([
            "-Xmx256m",
            "Application",
            &kafka.inner_bootstrap(),
            group,
            protocol,
            input,
            output,
        ]);
        let lines = JsonLines::spawn(&mut command, Some(&directory.path().join(LOG)))?;
        Ok(Self { _guard: Guard::kill(lines.pid())?, lines, directory })
    }

    /// Reads as a share group until it has acknowledged the `wanted` values, and releases the
    /// others. Returns all that it has received.
    pub fn share(
        kafka: &Kafka,
        group: &str,
        topic: &str,
        wanted: &[String],
    ) -> Result<Vec<String>> {
        let mut application = Self::start(kafka, group, "share", topic, &wanted.join(","))?;
        let log = application.directory.path().join(LOG);
        application.lines.next()?.with_context(|| process::tail(&log, 3_000))
    }

    /// Commits, leaves the group and exits. Fails if the application has failed.
    pub fn stop(mut self) -> Result<()> {
        let stopped = self.lines.request::<serde_json::Value>("stop");
        stopped.map(drop).with_context(|| process::tail(&self.directory.path().join(LOG), 3_000))
    }
}
