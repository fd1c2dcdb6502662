//! Decodes records with Canal's client library and Flink's formats.

use anyhow::{Result, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::Value;

use crate::json_lines::JsonLines;
use crate::servers::cache::Cache;
use crate::servers::java::ClassPath;

/// A Java process that runs the decoders.
#[derive(Debug)]
pub struct FormatReader(JsonLines);

#[derive(Deserialize)]
struct Response {
    seen: Option<Value>,
    exception: Option<String>,
}

impl FormatReader {
    /// Starts a reader that decodes each record to a JSON object with the fields of Canal's
    /// `FlatMessage`.
    pub fn canal() -> Result<Self> {
        Self::start("canal", &[])
    }

    /// Starts a reader for Flink's `canal-json` or `debezium-json` format with STRING columns. Each
    /// record decodes to an array of rows: `{"kind": "+I", "row": {…}}`.
    pub fn flink(format: &str, columns: &[&str]) -> Result<Self> {
        Self::start(format, columns)
    }

    fn start(format: &str, columns: &[&str]) -> Result<Self> {
        let mut command = ClassPath::formats(&Cache::open()?)?.program("FormatReader");
        command.arg(format).args(columns);
        JsonLines::spawn(&mut command, None).map(Self)
    }

    /// Decodes one record value. Fails if the library throws an exception.
    pub fn read(&mut self, value: &[u8]) -> Result<Value> {
        let Response { seen, exception } = self.0.request(&STANDARD.encode(value))?;
        match exception {
            None => Ok(seen.unwrap_or(Value::Null)),
            Some(trace) => {
                Err(anyhow!("{}", trace.lines().take(6).collect::<Vec<_>>().join(" | ")))
            }
        }
    }
}
