//! A client for schema registries with Confluent's REST API. All calls block.
//!
//! * [`RegistryClient`] finds and registers the schemas that a task writes.
//! * [`AvroDecoder`] reads delivered keys and values back as JSON.
//! * [`Registries`] compares the schemas of copied topics in two registries, and copies them.

mod decoder;
mod difference;
mod http;
mod subjects;
mod transfer;

#[cfg(test)]
mod tests;

pub use decoder::AvroDecoder;
use http::{RegistryHttp, RegistryResponse};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};
use serde::Deserialize;
use serde_json::json;
pub use subjects::version_url;
use tidewire_copy::schemas::SchemaName;
use tidewire_shared::documents::spec::SchemaRegistry;
use tidewire_shared::{Fault, FaultKind};
pub use transfer::{MissingSchemaAction, Registries, SampledTopic, TransferProgress};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');
/// The registry's error code for a subject that exists, but has no such schema.
const SCHEMA_NOT_FOUND: u32 = 40_403;
/// The error code for a missing subject. Karapace also uses it if the account may not use the
/// subject.
const SUBJECT_NOT_FOUND: u32 = 40_401;
/// The error code for a subject or registry in the mode `READONLY` or `IMPORT`.
const OPERATION_NOT_PERMITTED: u32 = 42_205;
const SCHEMA_TOO_LARGE: u32 = 42_209;

/// A connection to one registry.
#[derive(Clone, Debug)]
pub struct RegistryClient {
    http: RegistryHttp,
    /// Whether [`Self::id`] registers a schema that the registry lacks.
    registers: bool,
}

/// The ID of a schema in a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SchemaId {
    /// The ID.
    pub id: u32,
    /// Whether the schema has just been added to a subject that already had other schemas.
    pub is_new_version: bool,
}

#[derive(Deserialize)]
struct SchemaWithId {
    id: u32,
}

#[derive(Deserialize)]
struct Stored {
    schema: String,
}

impl RegistryClient {
    /// Reads the credentials, without connecting.
    ///
    /// # Errors
    /// If a secret is unavailable or a certificate is invalid.
    pub fn new(settings: &SchemaRegistry) -> Result<Self, Fault> {
        Self::in_section(settings, "format.schemaRegistry")
    }

    fn in_section(settings: &SchemaRegistry, section: &'static str) -> Result<Self, Fault> {
        Ok(Self { http: RegistryHttp::new(settings, section)?, registers: settings.register })
    }

    /// Returns a client that registers nothing.
    #[must_use]
    pub fn read_only(self) -> Self {
        Self { registers: false, ..self }
    }

    /// Checks that the registry answers and accepts the credentials.
    ///
    /// # Errors
    /// `TargetUnreachable` or `TargetLogin`; `TargetState` if the URL is not that of a registry.
    pub fn check(&self) -> Result<(), Fault> {
        let response = self.http.send("/subjects?limit=1", None)?;
        // Status 403 counts as success, because an account may be allowed to use only its own
        // subjects.
        if response.status == 403 || response.json::<Vec<String>>().is_some() {
            Ok(())
        } else {
            Err(self.unexpected(&response))
        }
    }

    /// Returns the ID of `schema` in `subject`, registering it if the settings allow that.
    ///
    /// # Errors
    /// `Encode` if the registry rejects or lacks the schema, `TargetDenied` if it refuses access,
    /// and `TargetState` if it is read-only; otherwise as for [`Self::check`].
    pub fn id(&self, subject: &str, schema: &str) -> Result<SchemaId, Fault> {
        let path = format!("/subjects/{}", escaped(subject));
        let body = json!({"schema": schema, "schemaType": "AVRO"}).to_string();
        let mut response = self.http.send(&path, Some(&body))?;
        let is_new_version = response.error_code() == Some(SCHEMA_NOT_FOUND);
        if response.status == 404 && self.registers {
            response = self.http.send(&format!("{path}/versions"), Some(&body))?;
        }
        if let Some(SchemaWithId { id }) = response.json() {
            return Ok(SchemaId { id, is_new_version });
        }
        let Some((kind, problem, remedy)) = self.refusal(subject, &response) else {
            return Err(self.unexpected(&response));
        };
        let difference = (response.status == 409).then(|| self.difference(&path, schema)).flatten();
        let difference = difference.map(|text| format!(" (it {text})")).unwrap_or_default();
        let message = format!("the registry {problem}{difference}: {}", response.message());
        Err(Fault::new(kind, format!("subject {subject}"), message).remedy(remedy))
    }

    /// Returns the kind, the problem and the remedy of an error response, or `None` if it is not a
    /// known error of registries.
    fn refusal(
        &self,
        subject: &str,
        response: &RegistryResponse,
    ) -> Option<(FaultKind, &'static str, String)> {
        const REGISTER: &str = "register the schema, or set format.schemaRegistry.register: true";
        Some(match (response.status, response.error_code()) {
            (404, Some(SUBJECT_NOT_FOUND)) if !self.registers => (
                FaultKind::Encode,
                "does not have the schema, or hides the subject from this account",
                format!(
                    "let the task's account read the subject if it exists; otherwise {REGISTER}"
                ),
            ),
            (404, _) if !self.registers => {
                (FaultKind::Encode, "does not have the schema", REGISTER.to_owned())
            }
            // Registering would create a missing subject, so "subject not found" means that access
            // is denied.
            (403, _) | (404, Some(SUBJECT_NOT_FOUND)) => (
                FaultKind::TargetDenied,
                "refuses access",
                "let the task's account read and write the subject".to_owned(),
            ),
            (409, _) => (
                FaultKind::Encode,
                "rejects the schema as incompatible",
                format!(
                    "once consumers can read the new schema, relax the subject's compatibility \
                     level: PUT /config/{subject} with {{\"compatibility\": \"NONE\"}}"
                ),
            ),
            (_, Some(OPERATION_NOT_PERMITTED)) => (
                FaultKind::TargetState,
                "accepts no new schema in its current mode",
                format!(
                    "use the primary registry, or make the subject writable: \
                     PUT /mode/{subject} with {{\"mode\": \"READWRITE\"}}"
                ),
            ),
            (413, _) | (_, Some(SCHEMA_TOO_LARGE)) => (
                FaultKind::Encode,
                "rejects the schema as too large",
                "exclude columns, or raise the registry's limit on the size of a schema".to_owned(),
            ),
            (400 | 422, _) => (
                FaultKind::Encode,
                "rejects the schema as invalid",
                "rename or exclude the column that Avro does not accept, or create the task with \
                 format.fieldNames: avro and format.schemaNames: avro"
                    .to_owned(),
            ),
            _ => return None,
        })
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
        Ok(self.find(SchemaName::Id(id))?.map(|registered| registered.schema))
    }

    fn unexpected(&self, response: &RegistryResponse) -> Fault {
        let message = format!(
            "answered with status {} instead of a result: {}",
            response.status,
            response.message()
        );
        Fault::new(FaultKind::TargetState, self.http.object(), message).remedy(format!(
            "check {}.url and the account's permissions; for Apicurio Registry, the URL ends in /apis/ccompat/v7, or v6 before release 2.4",
            self.http.section
        ))
    }
}

fn escaped(subject: &str) -> PercentEncode<'_> {
    utf8_percent_encode(subject, ESCAPED)
}
