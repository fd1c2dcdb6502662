//! Runs Apicurio Registry, which has Confluent's API, and decodes the records that refer to it.

use std::collections::HashMap;
use std::process::Command;

use anyhow::{Context, Result};
use apache_avro::Schema;
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::types::Value as Avro;
use serde_json::Value;

use super::cache::Cache;
use super::{free_port, http, maven};
use crate::admission::Fixture;
use crate::process::Process;
use crate::scratch::Scratch;
use crate::wait;

/// A schema registry that keeps its schemas in memory. Stops on drop.
#[derive(Debug)]
pub struct Registry {
    process: Process,
    port: u16,
    schemas: HashMap<u32, Schema>,
    _folder: Scratch,
}

impl Registry {
    /// Starts the registry on 127.0.0.1.
    pub fn start() -> Result<Self> {
        Fixture::JavaServers(2).declare();
        let (folder, port) = (Scratch::new("tidewire-registry-")?, free_port()?);
        let mut command = Command::new("java");
        command
            .current_dir(folder.path())
            .args(["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xmx256m"])
            .args(["-Dquarkus.http.host=127.0.0.1", "-Dquarkus.oidc.tenant-enabled=false"])
            .arg(format!("-Dquarkus.http.port={port}"))
            // Its database fails on concurrent writes.
            .arg("-Dquarkus.thread-pool.max-threads=1")
            .arg("-jar")
            .arg(maven::registry(&Cache::open()?)?);
        let mut process =
            Process::spawn("the registry", &mut command, &folder.path().join("registry.log"))?;
        let subjects = format!("http://127.0.0.1:{port}/apis/ccompat/v6/subjects");
        process.wait_ready(wait::TIMEOUT, || {
            std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()
                && http("GET", &subjects, "").is_ok()
        })?;
        Ok(Self { process, port, schemas: HashMap::new(), _folder: folder })
    }

    /// Returns the process ID.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Returns the base URL of Confluent's API.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}/apis/ccompat/v6", self.port)
    }

    /// Returns the properties with which a connector writes and reads Avro in Confluent's framing.
    #[must_use]
    pub fn converters(&self) -> String {
        let url = format!("url=http://127.0.0.1:{}/apis/registry/v2", self.port);
        let settings = [
            &url,
            "auto-register=true",
            "as-confluent=true",
            "headers.enabled=false",
            "use-id=contentId",
        ];
        let side = |side: &str| {
            let lines =
                settings.map(|it| format!("{side}.converter.apicurio.registry.{it}\n")).concat();
            format!("{side}.converter=io.apicurio.registry.utils.converter.AvroConverter\n{lines}")
        };
        ["key", "value"].map(side).concat()
    }

    /// Returns the schema and the value of a key or value as JSON, or `None` if it is not framed.
    pub fn decode(&mut self, bytes: &[u8]) -> Result<Option<(Value, Value)>> {
        let Some((id, body)) = split(bytes) else { return Ok(None) };
        if !self.schemas.contains_key(&id) {
            self.schemas.insert(id, Schema::parse(&without_annotations(self.schema(id)?))?);
        }
        Ok(Some((id.into(), read_datum(self.schemas.get(&id).context("schema")?, body)?)))
    }

    /// Returns the schema with this ID.
    pub fn schema(&self, id: u32) -> Result<Value> {
        let url = format!("http://127.0.0.1:{}/apis/registry/v2/ids/contentIds/{id}/", self.port);
        Ok(serde_json::from_str(&http("GET", &url, "")?)?)
    }
}

/// Registers an Avro schema at a registry with Confluent's API, and returns its ID.
pub fn register(url: &str, subject: &str, schema: &Value) -> Result<u32> {
    let body = serde_json::json!({"schema": schema.to_string()}).to_string();
    let response = http("POST", &format!("{url}/subjects/{subject}/versions"), &body)?;
    Ok(serde_json::from_value(serde_json::from_str::<Value>(&response)?["id"].take())?)
}

/// Decodes a key or value as a consumer of the registry at `url` does.
pub fn decode_with(url: &str, bytes: &[u8]) -> Result<Value> {
    let (id, body) = split(bytes).context("the bytes are not framed")?;
    let response: Value =
        serde_json::from_str(&http("GET", &format!("{url}/schemas/ids/{id}"), "")?)?;
    read_datum(&Schema::parse_str(response["schema"].as_str().context("no schema")?)?, body)
}

fn split(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let (id, body) = bytes.strip_prefix(&[0])?.split_first_chunk()?;
    Some((u32::from_be_bytes(*id), body))
}

fn read_datum(schema: &Schema, mut body: &[u8]) -> Result<Value> {
    let value = GenericDatumReader::builder(schema).build()?.read_value(&mut body)?;
    anyhow::ensure!(body.is_empty(), "{} bytes follow the value", body.len());
    Ok(json(value))
}

/// Removes what does not affect the binary encoding. The Rust library rejects defaults that Java's
/// accepts.
fn without_annotations(schema: Value) -> Value {
    match schema {
        Value::Array(items) => items.into_iter().map(without_annotations).collect(),
        Value::Object(members) => {
            let kept = members
                .into_iter()
                .filter(|(name, _)| !["default", "logicalType"].contains(&name.as_str()));
            kept.map(|(name, value)| (name, without_annotations(value))).collect()
        }
        other => other,
    }
}

fn json(value: Avro) -> Value {
    match value {
        Avro::Union(_, value) => json(*value),
        Avro::Record(fields) => {
            fields.into_iter().map(|(name, value)| (name, json(value))).collect()
        }
        Avro::Array(items) => items.into_iter().map(json).collect(),
        // JSON has no NaN.
        other => Value::try_from(other.clone()).unwrap_or_else(|_| format!("{other:?}").into()),
    }
}
