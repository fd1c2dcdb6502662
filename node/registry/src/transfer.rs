//! Compares the schemas of copied topics in two registries, and copies the schemas that the
//! target's registry lacks.
//!
//! A version is imported only if both its ID and its number are free. A subject is in the mode
//! `IMPORT` only during the import. A version is deleted only if it has just been imported and the
//! source has soft-deleted it.
//!
//! A version is confirmed once the target is known to have it, with the source's ID and an equal
//! schema.

mod collect;
mod levels;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use collect::{NeededSchema, SchemaCollector};
use tidewire_copy::schemas::{SchemaName, SchemaReport, SchemaSample};
use tidewire_shared::documents::spec::Schemas;
use tidewire_shared::{Fault, FaultKind, Remedy, RetryClass};

use crate::RegistryClient;
use crate::subjects::{IMPORT, READWRITE, SubjectVersion};

const READ_BACK_ATTEMPTS: usize = 15;
const READ_BACK_INTERVAL: Duration = Duration::from_millis(200);
const OTHER_REGISTRY: &str = "use a target registry with an import mode, such as Confluent's or Redpanda's, or \
                              keep the clients on the source's registry and name it as schemas.target";

/// Receives a description of the current work. Returning an error ends the work.
pub type TransferProgress<'a> = &'a dyn Fn(String) -> Result<(), Fault>;

/// Adds the schemas to compare or copy to a collector.
type Selection<'a> = &'a dyn Fn(&mut SchemaCollector<'_>) -> Result<(), Fault>;

/// What to do about a schema that the target's registry lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingSchemaAction {
    /// Report it as missing.
    Compare,
    /// Report it as pending if it could be copied.
    Plan,
    /// Copy it.
    Copy,
}

/// A copied topic.
#[derive(Clone, Debug, Default)]
pub struct SampledTopic {
    /// Its name on the source.
    pub source: String,
    /// Its name on the target, from which the names of its subjects on the target are derived.
    pub target: String,
    /// The schemas that a sample of its records refers to.
    pub sample: SchemaSample,
}

/// The two registries of a copy task.
#[derive(Debug)]
pub struct Registries {
    source: RegistryClient,
    target: RegistryClient,
    /// The target's versions that were seen to equal the source's, with their IDs. They are not
    /// read again.
    confirmed: BTreeMap<SubjectVersion, u32>,
    /// The error to return once the target has ignored the ID of an import. Every further import
    /// would add another wrong version.
    ignores_ids: Option<Fault>,
    /// The subjects that still have to leave the mode `IMPORT`.
    in_import_mode: BTreeSet<String>,
    /// The imported versions that still have to be soft-deleted. Each version follows the versions
    /// to which it refers.
    to_soft_delete: Vec<SubjectVersion>,
    /// The versions that the source has soft-deleted, and whose import has an unknown outcome.
    /// Each moves to `to_soft_delete` once the target returns it.
    deleted_if_imported: BTreeSet<SubjectVersion>,
    /// Whether reports have [`SchemaReport::undeleted`], which takes further requests.
    finds_undeleted: bool,
}

/// The result of looking up a source schema in the target's registry.
struct Found {
    /// Whether the target's schema with the same ID or GUID is equal, or `None` if the target has
    /// no such schema.
    is_equal: Option<bool>,
    /// The schema ID of the target's version with the same subject and number.
    version_id: Option<u32>,
}

/// The outcome of [`Registries::import`].
enum SchemaImport {
    /// The target's subject already has the schema with this ID.
    Skipped,
    /// The version could be imported, but the action is not [`MissingSchemaAction::Copy`].
    Possible,
    /// The version was imported.
    Done,
}

/// The state of one pass that compares or copies the selected schemas.
struct Examination {
    report: SchemaReport,
    /// The versions to which other schemas refer.
    referenced: BTreeSet<SubjectVersion>,
    /// The versions that are missing or different on the target, so that no imported schema may
    /// refer to them.
    unusable: BTreeSet<SubjectVersion>,
    /// The subjects for which an import was refused. Their later versions are not imported in this
    /// pass.
    refused: BTreeSet<String>,
}

impl Registries {
    /// Reads the credentials, without connecting.
    ///
    /// # Errors
    /// See [`RegistryClient::new`].
    pub fn new(settings: &Schemas) -> Result<Self, Fault> {
        Ok(Self {
            source: RegistryClient::in_section(&settings.source, "schemas.source")?,
            target: RegistryClient::in_section(&settings.target, "schemas.target")?,
            confirmed: BTreeMap::new(),
            ignores_ids: None,
            in_import_mode: BTreeSet::new(),
            to_soft_delete: Vec::new(),
            deleted_if_imported: BTreeSet::new(),
            finds_undeleted: false,
        })
    }

    /// Makes the reports list the versions that only the source has soft-deleted.
    #[must_use]
    pub fn finding_undeleted(self) -> Self {
        Self { finds_undeleted: true, ..self }
    }

    /// Returns the report of each topic, or the permanent error that concerns it.
    ///
    /// # Errors
    /// If a registry cannot be reached, or `progress` fails.
    pub fn examine(
        &mut self,
        topics: &[SampledTopic],
        action: MissingSchemaAction,
        progress: TransferProgress<'_>,
    ) -> Result<Vec<Result<SchemaReport, Fault>>, Fault> {
        let subjects = self.source.subjects()?;
        // Check the target first, because with a wrong URL path every schema would seem to be
        // missing.
        self.target.check()?;
        let mut reports = Vec::new();
        for topic in topics {
            let activity = format!("comparing the schemas of {}", topic.source);
            let select: Selection<'_> = &|collector| {
                collector.add_topic(topic, &subjects, action != MissingSchemaAction::Compare)
            };
            match self.examine_selection(select, action, &|| progress(activity.clone())) {
                Err(fault) if fault.retry_class() != RetryClass::Permanent => return Err(fault),
                report => reports.push(report),
            }
        }
        Ok(reports)
    }

    /// Returns the report of the subjects that the records of any topic can use, such as those
    /// named after a record type. `topics` are all topics of the source.
    ///
    /// # Errors
    /// If a registry cannot be read, or `progress` fails.
    pub fn examine_shared(
        &mut self,
        topics: &BTreeSet<String>,
        action: MissingSchemaAction,
        progress: TransferProgress<'_>,
    ) -> Result<SchemaReport, Fault> {
        let mut subjects = self.source.subjects()?;
        subjects.retain(|subject| is_shared(subject, topics));
        let select: Selection<'_> =
            &|collector| subjects.iter().try_for_each(|name| collector.add_subject(name, name));
        let activity = "comparing the schemas of shared subjects";
        self.examine_selection(select, action, &|| progress(activity.to_owned()))
    }

    /// Returns the subjects that are named after other topics than the `examined` ones. `topics`
    /// are all topics of the source.
    ///
    /// # Errors
    /// If the source's registry cannot be read.
    pub fn foreign_subjects(
        &self,
        topics: &BTreeSet<String>,
        examined: &[SampledTopic],
    ) -> Result<BTreeSet<String>, Fault> {
        let examined: BTreeSet<_> = examined.iter().map(|topic| topic.source.as_str()).collect();
        let mut subjects = self.source.subjects()?;
        subjects.retain(|subject| {
            is_in_default_context(subject)
                && !is_shared(subject, topics)
                && !examined.contains(topic_of(subject))
        });
        Ok(subjects)
    }

    /// Returns the first of `subjects` with a schema that is missing or different on the target,
    /// apart from the `examined` schemas. Copies nothing.
    ///
    /// # Errors
    /// If a registry cannot be read, or `progress` fails.
    pub fn first_undecodable<'s>(
        &mut self,
        subjects: &'s BTreeSet<String>,
        examined: &BTreeSet<SchemaName>,
        progress: TransferProgress<'_>,
    ) -> Result<Option<&'s str>, Fault> {
        for subject in subjects {
            let activity = format!("comparing the schemas of {subject}");
            let select: Selection<'_> = &|collector| collector.add_subject(subject, subject);

            // Keep these subjects out of `confirmed`. They are not the task's, and `make_writable`
            // changes the mode of confirmed subjects.
            let confirmed = std::mem::take(&mut self.confirmed);
            let report = self
                .examine_once(select, MissingSchemaAction::Compare, &|| progress(activity.clone()));
            self.confirmed = confirmed;

            let SchemaReport { missing, different, .. } = report?;
            if !missing.is_subset(examined) || !different.is_subset(examined) {
                return Ok(Some(subject));
            }
        }
        Ok(None)
    }

    /// Ends the mode `IMPORT` for the subjects of these target topics and of the schemas that were
    /// examined, so that producers can register schemas. Does not contact the source's registry.
    ///
    /// # Errors
    /// If the target's registry cannot be reached or refuses.
    pub fn make_writable(&self, topics: &[&str]) -> Result<(), Fault> {
        let mut subjects = self.target.subjects()?;
        let examined: BTreeSet<_> = self.confirmed.keys().map(|version| &version.subject).collect();
        subjects
            .retain(|subject| examined.contains(subject) || topics.contains(&topic_of(subject)));
        // Also check each topic's default subjects. An interrupted import may have set the mode of
        // a subject that has no version yet.
        let usual =
            topics.iter().flat_map(|topic| [format!("{topic}-key"), format!("{topic}-value")]);
        subjects.extend(usual);
        for subject in subjects {
            if self.target.mode(&subject)?.as_deref() == Some(IMPORT) {
                self.target.set_mode(&subject, READWRITE)?;
            }
        }
        Ok(())
    }

    fn examine_selection(
        &mut self,
        select: Selection<'_>,
        action: MissingSchemaAction,
        progress: &dyn Fn() -> Result<(), Fault>,
    ) -> Result<SchemaReport, Fault> {
        let report = self.examine_once(select, action, progress)?;
        // Try once more after a refusal, because another node that copies the same subject may have
        // changed its mode.
        if action == MissingSchemaAction::Copy && report.refusal.is_some() {
            return self.examine_once(select, action, progress);
        }
        Ok(report)
    }

    /// Collects the selected schemas from the source, applies `action` to each, and then examines
    /// the compatibility levels of their subjects.
    fn examine_once(
        &mut self,
        select: Selection<'_>,
        action: MissingSchemaAction,
        progress: &dyn Fn() -> Result<(), Fault>,
    ) -> Result<SchemaReport, Fault> {
        let mut collector = SchemaCollector::new(&self.source, &self.confirmed, progress);
        select(&mut collector)?;
        let SchemaCollector { entries, referenced, subjects, report, .. } = collector;
        let mut state =
            Examination { report, referenced, unusable: BTreeSet::new(), refused: BTreeSet::new() };
        let examined = entries.iter().try_for_each(|entry| {
            progress()?;
            self.examine_entry(entry, action, &mut state)
        });
        // Finish even after an error, so that no subject stays in the mode `IMPORT`.
        let finished = self.finish_imports();
        examined.and(finished)?;

        for (copy, subject) in &subjects {
            progress()?;
            state.report.levels.extend(self.examine_level(subject, copy, action)?);
            if self.finds_undeleted {
                let versions = self.undeleted_versions(subject, copy)?;
                if !versions.is_empty() {
                    state.report.undeleted.insert(copy.clone(), versions);
                }
            }
        }

        // Do not report a GUID as missing if an equal schema is due to be copied under its ID.
        let mut report = state.report;
        for entry in entries.iter().filter(|entry| entry.id().is_none()) {
            let has_pending_equal = entries.iter().any(|other| {
                report.pending.contains(&other.name) && other.schema.equals(&entry.schema)
            });
            if has_pending_equal {
                report.missing.remove(&entry.name);
            }
        }
        Ok(report)
    }

    /// Returns the versions that the source's `subject` has soft-deleted, and that are live in its
    /// `copy` under the same ID.
    fn undeleted_versions(&self, subject: &str, copy: &str) -> Result<BTreeSet<i32>, Fault> {
        let deleted = &self.source.all_versions(subject)? - &self.source.live_versions(subject)?;
        let mut undeleted = BTreeSet::new();
        if deleted.is_empty() {
            return Ok(undeleted);
        }
        for &version in deleted.intersection(&self.target.live_versions(copy)?) {
            let [original, copied] =
                [subject, copy].map(|name| SubjectVersion { subject: name.to_owned(), version });
            if self.source.id_of(&original)? == self.target.id_of(&copied)? {
                undeleted.insert(version);
            }
        }
        Ok(undeleted)
    }

    /// Soft-deletes the imported versions that the source has soft-deleted, and ends the mode
    /// `IMPORT`. A step that fails with a transient error is tried again after the next topic.
    fn finish_imports(&mut self) -> Result<(), Fault> {
        let mut result = Ok(());
        // Delete in reverse order, because a version cannot be deleted while a live version refers
        // to it.
        while result.is_ok()
            && let Some(version) = self.to_soft_delete.last()
        {
            result = self.target.soft_delete(version);
            if !is_transient(&result) {
                self.to_soft_delete.pop();
            }
        }
        for subject in std::mem::take(&mut self.in_import_mode) {
            let restored = self.target.set_mode(&subject, READWRITE);
            if is_transient(&restored) {
                self.in_import_mode.insert(subject);
            }
            result = result.and(restored);
        }
        result
    }

    /// Looks up one schema on the target, and imports it if `action` and its references allow that.
    /// Then reports the schema if it is pending, missing or different, and notes whether its
    /// version is confirmed or unusable.
    fn examine_entry(
        &mut self,
        entry: &NeededSchema,
        action: MissingSchemaAction,
        state: &mut Examination,
    ) -> Result<(), Fault> {
        let mut found = self.find(entry)?;
        let has_usable_references =
            entry.schema.references().all(|reference| !state.unusable.contains(reference));
        let may_import = action != MissingSchemaAction::Compare
            && has_usable_references
            && found.is_equal != Some(false);
        if let Some((version, id)) = entry.version.as_ref().zip(entry.id())
            && may_import
            && !state.refused.contains(&version.subject)
        {
            match self.import(entry, version, id, &found, action) {
                Ok(SchemaImport::Possible) => {
                    if found.is_equal.is_none() {
                        state.report.pending.insert(entry.name);
                    }
                    return Ok(());
                }
                Ok(SchemaImport::Done) => found = self.find(entry)?,
                Ok(SchemaImport::Skipped) => {}
                Err(fault) if fault.retry_class() != RetryClass::Permanent => return Err(fault),
                Err(fault) => {
                    // If the target has the schema, only its version numbers differ, and the
                    // subject can still take later versions.
                    if found.is_equal.is_none() {
                        state.refused.insert(version.subject.clone());
                    }
                    state.report.refusal.get_or_insert(fault);
                }
            }
        }

        let has_version = entry.id().is_some() && found.version_id == entry.id();
        let is_referenced =
            entry.version.as_ref().is_some_and(|version| state.referenced.contains(version));
        // A reference names a subject and a version number, so a referenced schema must have that
        // very version on the target. For any other schema, the same ID or GUID suffices.
        let breaks_reference = is_referenced && !has_version;
        if found.is_equal == Some(false) || (breaks_reference && found.version_id.is_some()) {
            state.report.different.insert(entry.name);
        } else if found.is_equal.is_none() || breaks_reference {
            state.report.missing.insert(entry.name);
        }

        if !has_version || found.is_equal != Some(true) {
            state.unusable.extend(entry.version.clone());
        } else if entry.schema.references().all(|reference| self.confirmed.contains_key(reference))
        {
            // Later examinations skip a confirmed version together with its references.
            self.confirmed.extend(entry.version.clone().zip(entry.id()));
        }
        Ok(())
    }

    fn find(&self, entry: &NeededSchema) -> Result<Found, Fault> {
        let mut is_equal = self.target.find(entry.name)?.map(|found| found.equals(&entry.schema));
        let Some(version) = &entry.version else { return Ok(Found { is_equal, version_id: None }) };
        // A registry may store an equal schema with different text, so ask the registry to compare.
        if is_equal == Some(false) {
            is_equal = Some(self.target.look_up(&version.subject, &entry.schema)? == entry.id());
        }
        Ok(Found { is_equal, version_id: self.target.id_of(version)? })
    }

    /// Imports a version if `action` is [`MissingSchemaAction::Copy`]. With any other action, only
    /// checks that the import is possible.
    fn import(
        &mut self,
        entry: &NeededSchema,
        version: &SubjectVersion,
        id: u32,
        found: &Found,
        action: MissingSchemaAction,
    ) -> Result<SchemaImport, Fault> {
        if found.version_id == Some(id) {
            if action == MissingSchemaAction::Copy {
                self.to_soft_delete.extend(self.deleted_if_imported.take(version));
            }
            return Ok(SchemaImport::Skipped);
        }
        // Importing a schema that the subject has under another version number could delete that
        // version permanently.
        if found.is_equal.is_some()
            && self.target.look_up(&version.subject, &entry.schema)? == Some(id)
        {
            return Ok(SchemaImport::Skipped);
        }
        if let Some(fault) = &self.ignores_ids {
            return Err(fault.clone());
        }

        let object = self.target.http.object();
        let subject = &version.subject;
        let refusal = |message: String| Fault::new(FaultKind::TargetState, &object, message);
        if let Some(other) = found.version_id {
            let message =
                format!("has ID {other} as version {} of subject {subject}", version.version);
            return Err(refusal(message).remedy(
                Remedy::from("if nothing uses that version, delete it permanently")
                    .or("use another target registry"),
            ));
        }

        let mode = self.target.mode(subject)?;
        match mode.as_deref() {
            Some(IMPORT | READWRITE) => {}
            Some(mode) => {
                let message = format!("has subject {subject} in the mode {}", mode.escape_debug());
                return Err(refusal(message).remedy("put the subject into the mode READWRITE"));
            }
            None => return Err(refusal("has no import mode".to_owned()).remedy(OTHER_REGISTRY)),
        }
        if action != MissingSchemaAction::Copy {
            return Ok(SchemaImport::Possible);
        }

        if mode.as_deref() == Some(READWRITE) {
            let switched = self.target.set_mode(subject, IMPORT);
            // After a transient error, the registry may have changed the mode nevertheless.
            if switched.is_ok() || is_transient(&switched) {
                self.in_import_mode.insert(subject.clone());
            }
            switched?;
        }

        if entry.is_deleted {
            self.deleted_if_imported.insert(version.clone());
        }
        let reported_id = self.target.import(version, id, &entry.schema)?;
        let has_kept_id = reported_id == id && self.read_back(version)? == id;
        if !has_kept_id {
            let fault =
                refusal(format!("has ignored the ID {id} of an import into subject {subject}"));
            let fault = fault.remedy(OTHER_REGISTRY);
            self.ignores_ids = Some(fault.clone());
            return Err(fault);
        }
        self.to_soft_delete.extend(self.deleted_if_imported.take(version));
        Ok(SchemaImport::Done)
    }

    /// Returns the ID of an imported version. A secondary server of the registry may not have it at
    /// once.
    fn read_back(&self, version: &SubjectVersion) -> Result<u32, Fault> {
        for _ in 0..READ_BACK_ATTEMPTS {
            match self.target.id_of(version)? {
                Some(id) => return Ok(id),
                None => std::thread::sleep(READ_BACK_INTERVAL),
            }
        }
        let SubjectVersion { subject, version } = version;
        let message =
            format!("has accepted version {version} of subject {subject}, but does not return it");
        Err(Fault::new(FaultKind::TargetState, self.target.http.object(), message)
            .remedy(OTHER_REGISTRY))
    }
}

fn is_transient(result: &Result<(), Fault>) -> bool {
    result.as_ref().is_err_and(|fault| fault.retry_class() != RetryClass::Permanent)
}

/// Whether a subject is in the default context, and is not named after a topic.
fn is_shared(subject: &str, topics: &BTreeSet<String>) -> bool {
    let is_of_topic = subject.ends_with("-key")
        || subject.ends_with("-value")
        || topics.contains(topic_of(subject));
    !is_of_topic && is_in_default_context(subject)
}

/// Whether a subject lacks the prefix `:.CONTEXT:`, which names another schema context.
fn is_in_default_context(subject: &str) -> bool {
    !subject.starts_with(":.")
}

/// Returns the topic after which a subject is named: the part before the last hyphen. The suffix is
/// `key`, `value` or a record name, none of which contains a hyphen.
fn topic_of(subject: &str) -> &str {
    subject.rsplit_once('-').map_or("", |(topic, _)| topic)
}
