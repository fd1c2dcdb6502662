//! The requests that read the subjects of a registry, and import versions into them.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidewire_copy::schemas::SchemaName;
use tidewire_shared::{Fault, FaultKind};

use crate::http::RegistryResponse;
use crate::{RegistryClient, SchemaWithId, escaped};

/// A list of at least this length may be only the first page.
const PAGE_LENGTH: usize = 1_000;

/// The mode in which a subject accepts only versions that specify their ID.
pub(crate) const IMPORT: &str = "IMPORT";
pub(crate) const READWRITE: &str = "READWRITE";

/// A version of a subject.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(crate) struct SubjectVersion {
    pub(crate) subject: String,
    pub(crate) version: i32,
}

/// What a registry stores under an ID.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RegisteredSchema {
    pub(crate) schema: String,
    /// The schema's type, which is absent for Avro.
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    references: Option<Vec<Reference>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rule_set: Option<Value>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
struct Reference {
    name: String,
    #[serde(flatten)]
    target: SubjectVersion,
}

#[derive(Deserialize)]
struct Mode {
    mode: String,
}

#[derive(Deserialize)]
struct Config {
    #[serde(rename = "compatibilityLevel")]
    level: Option<String>,
}

impl RegisteredSchema {
    pub(crate) fn references(&self) -> impl Iterator<Item = &SubjectVersion> {
        self.references.iter().flatten().map(|reference| &reference.target)
    }

    /// Whether two schemas decode a record alike, as far as a comparison without parsing the
    /// schemas can tell.
    pub(crate) fn equals(&self, other: &Self) -> bool {
        let [one, other] = [self, other].map(|side| {
            let text =
                serde_json::from_str(&side.schema).unwrap_or_else(|_| json!(side.schema.trim()));
            let references = side.references.as_deref().unwrap_or_default();
            (side.schema_type.as_deref().unwrap_or("AVRO"), text, references, &side.rule_set)
        });
        one == other
    }
}

impl RegistryClient {
    /// Lists the subjects, including those whose versions are all soft-deleted.
    pub(crate) fn subjects(&self) -> Result<BTreeSet<String>, Fault> {
        let mut subjects = BTreeSet::new();
        loop {
            let known = subjects.len();
            let response =
                self.http.send(&format!("/subjects?deleted=true&offset={known}"), None)?;
            let page: Vec<String> = response.json().ok_or_else(|| self.unexpected(&response))?;
            let is_full = page.len() >= PAGE_LENGTH;
            subjects.extend(page);
            // Also stop if a page adds no subject, because some registries ignore the offset.
            if !is_full || subjects.len() == known {
                return Ok(subjects);
            }
        }
    }

    /// Returns the version numbers of a subject, including the soft-deleted ones.
    pub(crate) fn all_versions(&self, subject: &str) -> Result<BTreeSet<i32>, Fault> {
        self.versions(subject, true)
    }

    /// Returns the version numbers of a subject that are not soft-deleted.
    pub(crate) fn live_versions(&self, subject: &str) -> Result<BTreeSet<i32>, Fault> {
        self.versions(subject, false)
    }

    fn versions(&self, subject: &str, deleted: bool) -> Result<BTreeSet<i32>, Fault> {
        let path = format!("/subjects/{}/versions?deleted={deleted}", escaped(subject));
        Ok(self.get(&path)?.unwrap_or_default())
    }

    /// Returns the ID of a version, even if it is soft-deleted.
    pub(crate) fn id_of(&self, version: &SubjectVersion) -> Result<Option<u32>, Fault> {
        let found: Option<SchemaWithId> =
            self.get(&format!("{}?deleted=true", path_of(version)))?;
        Ok(found.map(|found| found.id))
    }

    pub(crate) fn find(&self, name: SchemaName) -> Result<Option<RegisteredSchema>, Fault> {
        match name {
            SchemaName::Id(_) => self.get(&format!("/schemas/ids/{name}")),
            SchemaName::Guid(_) => self.get(&format!("/schemas/guids/{name}")),
        }
    }

    /// Returns the versions that use the schema with this ID.
    pub(crate) fn uses_of(&self, id: u32) -> Result<Vec<SubjectVersion>, Fault> {
        Ok(self.get(&format!("/schemas/ids/{id}/versions?deleted=true"))?.unwrap_or_default())
    }

    /// Returns the ID under which a subject has a schema, by the registry's own notion of equality.
    pub(crate) fn look_up(
        &self,
        subject: &str,
        schema: &RegisteredSchema,
    ) -> Result<Option<u32>, Fault> {
        let path = format!("/subjects/{}?deleted=true", escaped(subject));
        let response = self.http.send(&path, Some(&json!(schema).to_string()))?;
        // The schema is invalid in this registry, for example because a referenced schema is
        // missing.
        if [400, 422].contains(&response.status) {
            return Ok(None);
        }
        Ok(self.parse_if_found::<SchemaWithId>(&response)?.map(|found| found.id))
    }

    /// Returns the mode that applies to a subject, or `None` if the registry has no modes.
    pub(crate) fn mode(&self, subject: &str) -> Result<Option<String>, Fault> {
        let path = format!("/mode/{}?defaultToGlobal=true", escaped(subject));
        let response = self.http.send(&path, None)?;
        match response.json() {
            Some(Mode { mode }) => Ok(Some(mode)),
            None if [404, 405, 501].contains(&response.status) => Ok(None),
            None => Err(self.unexpected(&response)),
        }
    }

    /// Sets a subject's mode. Without `force`, the mode [`IMPORT`] would permanently delete the
    /// subject's soft-deleted versions.
    pub(crate) fn set_mode(&self, subject: &str, mode: &str) -> Result<(), Fault> {
        let path = format!("/mode/{}?force=true", escaped(subject));
        let response = self.http.request("PUT", &path, Some(&json!({"mode": mode}).to_string()))?;
        self.check_accepted(&response, &format!("put subject {subject} into the mode {mode}"))
    }

    /// Returns the compatibility level that applies to a subject: its own, or else the registry's.
    pub(crate) fn level(&self, subject: &str) -> Result<String, Fault> {
        let path = format!("/config/{}?defaultToGlobal=true", escaped(subject));
        if let Some(Config { level: Some(level) }) = self.get(&path)? {
            return Ok(level);
        }
        // Some registries ignore `defaultToGlobal`.
        let response = self.http.send("/config", None)?;
        response.json().and_then(|Config { level }| level).ok_or_else(|| self.unexpected(&response))
    }

    pub(crate) fn set_level(&self, subject: &str, level: &str) -> Result<(), Fault> {
        let path = format!("/config/{}", escaped(subject));
        let body = json!({"compatibility": level}).to_string();
        let response = self.http.request("PUT", &path, Some(&body))?;
        self.check_accepted(&response, "set the level")
    }

    /// Imports a schema with this version number and ID. Returns the ID that the registry reports.
    pub(crate) fn import(
        &self,
        version: &SubjectVersion,
        id: u32,
        schema: &RegisteredSchema,
    ) -> Result<u32, Fault> {
        let mut body = json!(schema);
        body["id"] = id.into();
        body["version"] = version.version.into();
        let path = format!("/subjects/{}/versions", escaped(&version.subject));
        let response = self.http.send(&path, Some(&body.to_string()))?;
        self.check_accepted(
            &response,
            &format!("import ID {id} into subject {}", version.subject),
        )?;
        response.json().map(|SchemaWithId { id }| id).ok_or_else(|| self.unexpected(&response))
    }

    pub(crate) fn soft_delete(&self, version: &SubjectVersion) -> Result<(), Fault> {
        let response = self.http.request("DELETE", &path_of(version), None)?;
        // Another node may have imported and deleted the version at the same time.
        if response.status == 404 {
            return Ok(());
        }
        self.check_accepted(
            &response,
            &format!("soft-delete a version of subject {}", version.subject),
        )
    }

    fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, Fault> {
        self.parse_if_found(&self.http.send(path, None)?)
    }

    fn parse_if_found<T: DeserializeOwned>(
        &self,
        response: &RegistryResponse,
    ) -> Result<Option<T>, Fault> {
        match response.json() {
            Some(found) => Ok(Some(found)),
            // A 404 means "not found" only if it has an error code. Otherwise it comes from a proxy
            // or another server.
            None if response.status == 404 && response.error_code().is_some() => Ok(None),
            None => Err(self.unexpected(response)),
        }
    }

    fn check_accepted(&self, response: &RegistryResponse, action: &str) -> Result<(), Fault> {
        if response.status == 200 {
            return Ok(());
        }
        let message = format!("refuses to {action}: {}", response.message());
        Err(Fault::new(FaultKind::TargetState, self.http.object(), message).remedy(
            "let the task's account write the subject and change its mode, and set mode.mutability=true",
        ))
    }
}

/// Returns the URL of a subject's version in the registry at `registry_url`.
#[must_use]
pub fn version_url(registry_url: &str, subject: &str, version: i32) -> String {
    let path = path_of(&SubjectVersion { subject: subject.to_owned(), version });
    format!("{}{path}", registry_url.trim_end_matches('/'))
}

fn path_of(SubjectVersion { subject, version }: &SubjectVersion) -> String {
    format!("/subjects/{}/versions/{version}", escaped(subject))
}
