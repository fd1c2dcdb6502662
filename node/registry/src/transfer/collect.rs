//! Reads the schemas that a topic uses from the source's registry.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_copy::schemas::{SchemaName, SchemaReport};
use tidewire_shared::{Fault, FaultKind};

use super::{SampledTopic, topic_of};
use crate::RegistryClient;
use crate::subjects::{RegisteredSchema, SubjectVersion};

/// A schema that the target's registry must have.
pub(super) struct NeededSchema {
    pub(super) name: SchemaName,
    pub(super) schema: RegisteredSchema,
    /// The subject and version that the schema should have on the target, or `None` if the schema
    /// was found only through the ID or GUID in a record.
    pub(super) version: Option<SubjectVersion>,
    pub(super) is_deleted: bool,
}

impl NeededSchema {
    pub(super) fn id(&self) -> Option<u32> {
        if let SchemaName::Id(id) = self.name { Some(id) } else { None }
    }
}

pub(super) struct SchemaCollector<'a> {
    source: &'a RegistryClient,
    /// The target's versions that are known to equal the source's, with their IDs.
    confirmed: &'a BTreeMap<SubjectVersion, u32>,
    progress: &'a dyn Fn() -> Result<(), Fault>,
    visited: BTreeSet<SubjectVersion>,
    /// The versions of each subject that are not soft-deleted.
    live: BTreeMap<String, BTreeSet<i32>>,
    /// The schemas that are not confirmed yet. Each schema follows the schemas to which it refers.
    pub(super) entries: Vec<NeededSchema>,
    pub(super) referenced: BTreeSet<SubjectVersion>,
    /// The source's name for each subject of the target.
    pub(super) subjects: BTreeMap<String, String>,
    /// The report so far, with the schemas that are used and the schemas that the source does not
    /// know.
    pub(super) report: SchemaReport,
}

impl<'a> SchemaCollector<'a> {
    pub(super) fn new(
        source: &'a RegistryClient,
        confirmed: &'a BTreeMap<SubjectVersion, u32>,
        progress: &'a dyn Fn() -> Result<(), Fault>,
    ) -> Self {
        Self {
            source,
            confirmed,
            progress,
            visited: BTreeSet::new(),
            live: BTreeMap::new(),
            entries: Vec::new(),
            referenced: BTreeSet::new(),
            subjects: BTreeMap::new(),
            report: SchemaReport::default(),
        }
    }

    /// Adds the topic's subjects, and the schemas that its records refer to. With `needs_subjects`,
    /// also looks up a subject for each of those schemas, because a schema can be imported only
    /// into a subject.
    pub(super) fn add_topic(
        &mut self,
        topic: &SampledTopic,
        subjects: &BTreeSet<String>,
        needs_subjects: bool,
    ) -> Result<(), Fault> {
        for subject in subjects.iter().filter(|subject| topic_of(subject) == topic.source) {
            self.add_subject(subject, &subject.replacen(&topic.source, &topic.target, 1))?;
        }
        for name in topic.sample.names() {
            if self.report.used.contains(&name) {
                continue;
            }
            (self.progress)()?;
            let Some(schema) = self.source.find(name)? else {
                self.report.unknown.insert(name);
                continue;
            };
            if let (SchemaName::Id(id), true) = (name, needs_subjects)
                && let Some(SubjectVersion { subject, .. }) = self.source.uses_of(id)?.first()
            {
                self.add_subject(subject, subject)?;
            }
            // Add the schema without a version, unless its subject has just added it.
            if !self.report.used.contains(&name) {
                self.add(NeededSchema { name, schema, version: None, is_deleted: false })?;
            }
        }
        Ok(())
    }

    pub(super) fn add_subject(&mut self, subject: &str, target_subject: &str) -> Result<(), Fault> {
        for version in self.source.all_versions(subject)? {
            self.add_version(
                &SubjectVersion { subject: subject.to_owned(), version },
                target_subject,
            )?;
        }
        Ok(())
    }

    /// Adds the schema of a source version, which belongs in `target_subject` under the same
    /// number. A confirmed version is only reported as used.
    fn add_version(&mut self, version: &SubjectVersion, target_subject: &str) -> Result<(), Fault> {
        self.subjects.insert(target_subject.to_owned(), version.subject.clone());
        let on_target =
            SubjectVersion { subject: target_subject.to_owned(), version: version.version };
        if let Some(id) = self.confirmed.get(&on_target) {
            self.report.used.insert(SchemaName::Id(*id));
            return Ok(());
        }
        if !self.visited.insert(on_target.clone()) {
            return Ok(());
        }
        (self.progress)()?;
        let SubjectVersion { subject, version: number } = version;
        let unreadable = || {
            let message = format!("does not return version {number} of subject {subject}");
            Fault::new(FaultKind::SourceState, self.source.http.object(), message)
                .remedy("let the task's account read the subject, and try again")
        };
        let name = SchemaName::Id(self.source.id_of(version)?.ok_or_else(unreadable)?);
        let schema = self.source.find(name)?.ok_or_else(unreadable)?;
        // Refresh the cached list if it lacks the version. A newer version would otherwise count as
        // deleted.
        if !self.live.get(subject).is_some_and(|live| live.contains(number)) {
            self.live.insert(subject.clone(), self.source.live_versions(subject)?);
        }
        let is_deleted = !self.live[subject].contains(number);
        self.add(NeededSchema { name, schema, version: Some(on_target), is_deleted })
    }

    /// Adds a schema after the versions to which it refers. Those keep the names of their subjects.
    fn add(&mut self, entry: NeededSchema) -> Result<(), Fault> {
        for reference in entry.schema.references() {
            self.referenced.insert(reference.clone());
            self.add_version(reference, &reference.subject)?;
        }
        self.report.used.insert(entry.name);
        self.entries.push(entry);
        Ok(())
    }
}
