//! An independent consumer that reads records with Kafka's Java client in `read_committed` mode.

use std::iter;
use std::process::Command;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

use crate::guard::Guard;
use crate::json_lines::JsonLines;
use crate::process::{self, ProcessHandle, Signal};
use crate::scratch::Scratch;
use crate::servers::Kafka;
use crate::servers::java::ClassPath;

/// One record of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The topic.
    pub topic: String,
    /// The partition, from 0.
    pub partition: u32,
    /// The offset in the partition.
    pub offset: u64,
    /// The record's own timestamp, in ms since 1970.
    pub timestamp: i64,
    /// When the reader got it, in µs since 1970.
    pub received_at_micros: i64,
    /// The key, if there is one.
    pub key: Option<Vec<u8>>,
    /// The value; none is a tombstone.
    pub value: Option<Vec<u8>>,
    /// Header names and values in the record's order.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
}

impl Record {
    /// The value as text.
    ///
    /// # Panics
    /// Panics if the record is a tombstone.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(self.value.as_deref().expect("the record has a value")).into_owned()
    }

    /// The value as JSON.
    ///
    /// # Panics
    /// Panics if the value is not JSON.
    #[must_use]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.text()).expect("the value is JSON")
    }

    /// The first header of this name, as text.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<String> {
        let (_, value) = self.headers.iter().find(|(other, _)| other == name)?;
        Some(String::from_utf8_lossy(value.as_deref()?).into_owned())
    }
}

/// A line that `Reader.java` prints.
#[derive(Deserialize)]
#[serde(untagged)]
enum Line {
    Record(Box<RawRecord>),
    End {
        #[serde(rename = "eof")]
        _eof: bool,
    },
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawRecord {
    topic: String,
    partition: u32,
    offset: u64,
    timestamp: i64,
    received_at_micros: i64,
    key: Option<String>,
    value: Option<String>,
    headers: Vec<(String, Option<String>)>,
}

impl TryFrom<RawRecord> for Record {
    type Error = anyhow::Error;

    fn try_from(raw: RawRecord) -> Result<Self> {
        let bytes = |text: Option<String>| text.map(|text| STANDARD.decode(text)).transpose();
        let headers = raw
            .headers
            .into_iter()
            .map(|(name, value)| Ok((String::from_utf8(STANDARD.decode(name)?)?, bytes(value)?)))
            .collect::<Result<_>>()?;
        Ok(Self {
            topic: raw.topic,
            partition: raw.partition,
            offset: raw.offset,
            timestamp: raw.timestamp,
            received_at_micros: raw.received_at_micros,
            key: bytes(raw.key)?,
            value: bytes(raw.value)?,
            headers,
        })
    }
}

/// Returns the command that runs the Java reader, without its arguments.
fn java(classes: &ClassPath, reset: &str) -> Command {
    let mut command = classes.java();
    // The heap must hold several base64 copies of the largest record.
    command.args(["-Xmx1500m", "-XX:TieredStopAtLevel=1", &format!("-Dreset={reset}"), "Reader"]);
    command
}

/// A running Java reader. Iteration stops at the end of the current request.
struct ReaderProcess {
    _guard: Guard,
    lines: JsonLines,
    directory: Scratch,
}

impl ReaderProcess {
    const LOG: &str = "reader.log";

    fn spawn(mut command: Command) -> Result<Self> {
        let directory = Scratch::new("tidewire-reader-")?;
        let lines = JsonLines::spawn(&mut command, Some(&directory.path().join(Self::LOG)))?;
        Ok(Self { _guard: Guard::kill(lines.pid())?, lines, directory })
    }
}

impl Iterator for ReaderProcess {
    type Item = Result<Record>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(match self.lines.next::<Line>() {
            Ok(Some(Line::Record(raw))) => Record::try_from(*raw),
            Ok(Some(Line::End { .. })) => return None,
            Ok(None) => {
                let log = process::tail(&self.directory.path().join(Self::LOG), 2_000);
                Err(anyhow!("the reader ended early: {log}"))
            }
            Err(error) => Err(error),
        })
    }
}

/// Runs one request with a new consumer. Starting a JVM takes a second of CPU time, so a process
/// that has finished its request is reused for the next one with the same `auto.offset.reset`.
fn request(
    kafka: &Kafka,
    reset: &'static str,
    arguments: &str,
) -> Result<impl Iterator<Item = Result<Record>> + use<>> {
    static IDLE: Mutex<Vec<(&str, ReaderProcess)>> = Mutex::new(Vec::new());
    let idle = || IDLE.lock().unwrap_or_else(PoisonError::into_inner);
    let reused = idle().extract_if(.., |(other, _)| *other == reset).next();
    let mut reader = match reused {
        Some((_, reader)) => reader,
        None => ReaderProcess::spawn(java(kafka.classes(), reset))?,
    };
    reader.lines.send(&format!("{} {arguments}", kafka.inner_bootstrap()))?;
    let mut running = Some(reader);
    Ok(iter::from_fn(move || {
        let next = running.as_mut()?.next();
        match next {
            Some(Ok(_)) => {}
            Some(Err(_)) => running = None,
            None => idle().extend(running.take().map(|reader| (reset, reader))),
        }
        next
    }))
}

/// Maximum number of records buffered between the Java process and the test.
const QUEUE_CAPACITY: usize = 8_192;

/// A consumer that reads topics from their beginning.
#[derive(Debug)]
pub struct Reader {
    records: Receiver<Result<Record>>,
    process: ProcessHandle,
    thread: Option<JoinHandle<()>>,
}

impl Reader {
    /// Consumes continuously until dropped.
    pub fn follow(kafka: &Kafka, topics: &[&str]) -> Result<Self> {
        Self::start(kafka.classes(), &kafka.inner_bootstrap(), topics, "follow")
    }

    /// Reads each topic in turn up to its current last stable offsets.
    pub fn until_end(
        kafka: &Kafka,
        topics: &[&str],
    ) -> Result<impl Iterator<Item = Result<Record>> + use<>> {
        request(kafka, "none", &format!("{} until-end", topics.join(",")))
    }

    /// All records of the topics up to their last stable offsets.
    pub fn all(kafka: &Kafka, topics: &[&str]) -> Result<Vec<Record>> {
        Self::until_end(kafka, topics)?.collect()
    }

    /// Reads the next `count` records as a consumer group and commits its offsets. A group without
    /// offsets starts at the earliest record if `new` is set, and fails otherwise.
    pub fn as_group(
        kafka: &Kafka,
        (group, new): (&str, bool),
        topic: &str,
        count: usize,
    ) -> Result<Vec<Record>> {
        let reset = if new { "earliest" } else { "none" };
        request(kafka, reset, &format!("{topic} next {group} {count}"))?.collect()
    }

    /// Starts a reader on any cluster; `mode` is `follow` or `until-end`.
    pub fn start(
        classes: &ClassPath,
        bootstrap: &str,
        topics: &[&str],
        mode: &str,
    ) -> Result<Self> {
        let mut command = java(classes, "none");
        command.args([bootstrap, &topics.join(","), mode]);
        let reader = ReaderProcess::spawn(command)?;
        let process = ProcessHandle::open(reader.lines.pid())?;
        let (sender, records) = sync_channel(QUEUE_CAPACITY);
        let thread = thread::spawn(move || {
            for next in reader {
                let last = next.is_err();
                if sender.send(next).is_err() || last {
                    return;
                }
            }
        });
        Ok(Self { records, process, thread: Some(thread) })
    }

    /// Returns the next record, or `None` if `limit` elapses first. Fails if the consumer has
    /// failed or finished.
    pub fn next_within(&mut self, limit: Duration) -> Result<Option<Record>> {
        match self.records.recv_timeout(limit) {
            Ok(record) => record.map(Some),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => bail!("the reader has ended"),
        }
    }

    /// The next `count` records. Fails if `limit` passes without a further record.
    pub fn take_within(&mut self, count: usize, limit: Duration) -> Result<Vec<Record>> {
        let mut taken = Vec::with_capacity(count);
        while taken.len() < count {
            let record = self
                .next_within(limit)?
                .with_context(|| format!("timed out after {} of {count} records", taken.len()))?;
            taken.push(record);
        }
        Ok(taken)
    }
}

impl Iterator for Reader {
    type Item = Result<Record>;

    fn next(&mut self) -> Option<Self::Item> {
        self.records.recv().ok()
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        // Unblock the thread: killing the process ends a read, and closing the channel ends a send.
        self.process.signal(Signal::KILL);
        let (_, closed) = sync_channel(0);
        self.records = closed;
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}
