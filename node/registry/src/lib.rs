//! A client for schema registries with Confluent's REST API. All calls block.
//!
//! * [`Registry`] finds and registers the schemas that a task writes.
//! * [`AvroDecoder`] reads delivered keys and values back as JSON.

mod decoder;
mod difference;
mod http;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::json;
use tidewire_shared::spec::SchemaRegistry;
use tidewire_shared::{Fault, FaultKind};

pub use decoder::AvroDecoder;
use http::{Http, Response};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');
/// The registry's error code for a subject that exists, but has no such schema.
const SCHEMA_NOT_FOUND: u32 = 40_403;

/// A connection to one registry.
#[derive(Clone, Debug)]
pub struct Registry {
    http: Http,
    registers: bool,
}

/// The ID of a schema in a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SchemaId {
    /// The ID.
    pub id: u32,
    /// Whether the schema has just been added to a subject that had others.
    pub is_new_version: bool,
}

#[derive(Deserialize)]
struct Identified {
    id: u32,
}

#[derive(Deserialize)]
struct Stored {
    schema: String,
}

impl Registry {
    /// Reads the credentials, without connecting.
    ///
    /// # Errors
    /// If a secret is unavailable or a certificate is invalid.
    pub fn new(settings: &SchemaRegistry) -> Result<Self, Fault> {
        Ok(Self { http: Http::new(settings)?, registers: settings.register })
    }

    /// Checks that the registry answers and accepts the credentials.
    ///
    /// # Errors
    /// `TargetUnreachable` or `TargetLogin`; `TargetState` if the URL is not that of a registry.
    pub fn check(&self) -> Result<(), Fault> {
        let response = self.http.send("/subjects?limit=1", None)?;
        // An account may be allowed to use only its own subjects.
        if response.status == 403 || response.json::<Vec<String>>().is_some() {
            Ok(())
        } else {
            Err(self.unexpected(&response))
        }
    }

    /// Returns the ID of `schema` in `subject`, registering it if the settings allow that.
    ///
    /// # Errors
    /// `Encode` if the registry rejects or lacks the schema; otherwise as for [`Self::check`].
    pub fn id(&self, subject: &str, schema: &str) -> Result<SchemaId, Fault> {
        let path = format!("/subjects/{}", utf8_percent_encode(subject, ESCAPED));
        let body = json!({"schema": schema, "schemaType": "AVRO"}).to_string();
        let mut response = self.http.send(&path, Some(&body))?;
        let is_new_version = response.error_code() == Some(SCHEMA_NOT_FOUND);
        if response.status == 404 && self.registers {
            response = self.http.send(&format!("{path}/versions"), Some(&body))?;
        }
        if let Some(Identified { id }) = response.json() {
            return Ok(SchemaId { id, is_new_version });
        }
        let (kind, problem, remedy) = match response.status {
            404 if !self.registers => (FaultKind::Encode, "does not have the schema", "register it, or set format.schemaRegistry.register: true".to_owned()),
            409 => (
                FaultKind::Encode,
                "rejects the schema as incompatible",
                format!("once consumers can read the new schema, relax the subject's compatibility level: PUT /config/{subject} with {{\"compatibility\": \"NONE\"}}"),
            ),
            400 | 422 => (
                FaultKind::Encode,
                "rejects the schema as invalid",
                "rename or exclude the column that Avro does not accept, or create the task with format.fieldNames: avro and format.schemaNames: avro".to_owned(),
            ),
            403 => (FaultKind::TargetDenied, "refuses access", "let the task's account read and write the subject".to_owned()),
            _ => return Err(self.unexpected(&response)),
        };
        let difference = (response.status == 409).then(|| self.difference(&path, schema)).flatten();
        let difference = difference.map(|it| format!(" (it {it})")).unwrap_or_default();
        let message = format!("the registry {problem}{difference}: {}", response.message());
        Err(Fault::new(kind, format!("subject {subject}"), message).remedy(remedy))
    }

    /// Compares `schema` with the latest version of the subject at `path`.
    fn difference(&self, path: &str, schema: &str) -> Option<String> {
        let latest: Stored =
            self.http.send(&format!("{path}/versions/latest"), None).ok()?.json()?;
        difference::describe(&latest.schema, schema)
    }

    /// Returns the schema with this ID, if there is one.
    ///
    /// # Errors
    /// As for [`Self::check`].
    pub fn schema(&self, id: u32) -> Result<Option<String>, Fault> {
        let response = self.http.send(&format!("/schemas/ids/{id}"), None)?;
        match response.json() {
            Some(Stored { schema }) => Ok(Some(schema)),
            None if response.status == 404 => Ok(None),
            None => Err(self.unexpected(&response)),
        }
    }

    fn unexpected(&self, response: &Response) -> Fault {
        let message = format!(
            "answered with status {} instead of a result: {}",
            response.status,
            response.message()
        );
        Fault::new(FaultKind::TargetState, self.http.object(), message).remedy(
            "check format.schemaRegistry.url; for Apicurio Registry, it ends in /apis/ccompat/v7",
        )
    }
}
