//! Finds the schema IDs and GUIDs that records refer to, and reports those that the target's
//! registry does not resolve like the source's.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use tidewire_delivery::precheck::listed;
use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::{Fault, FaultKind, Remedy};

use super::cutover::CutoverFinding;

/// The headers in which newer serializers name the schemas of the key and of the value.
const HEADERS: [&[u8]; 2] = [b"__key_schema_id", b"__value_schema_id"];
/// The most schema names kept for the keys or the values of a topic. It bounds the registry lookups
/// if binary data only resembles schema IDs. The lowest names are kept, because registries assign
/// IDs in ascending order, and arbitrary bytes mostly parse as large numbers.
const NAMES_MAX: usize = 1_000;

/// The identifier by which a record refers to its schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SchemaName {
    /// The ID that a registry has assigned to the schema.
    Id(u32),
    /// The schema's GUID, which is a hash of its content.
    Guid(u128),
}

impl SchemaName {
    /// Parses the schema ID at the beginning of a key or value: the magic byte 0, and four bytes.
    /// Rejects the ID 0, which no registry assigns, but which the leading zero bytes of a small
    /// integer would produce.
    fn in_payload(bytes: &[u8]) -> Option<Self> {
        let id = i32::from_be_bytes(*bytes.strip_prefix(&[0])?.first_chunk()?);
        (id > 0).then(|| Self::Id(id.unsigned_abs()))
    }

    /// Parses the value of a header: the magic byte 1 and a GUID, or else a schema ID as in a
    /// payload.
    fn in_header(bytes: &[u8]) -> Option<Self> {
        let guid = bytes.strip_prefix(&[1]).and_then(<[u8]>::first_chunk);
        guid.map(|bytes| Self::Guid(u128::from_be_bytes(*bytes)))
            .or_else(|| Self::in_payload(bytes))
    }
}

impl fmt::Display for SchemaName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Id(id) => write!(f, "{id}"),
            Self::Guid(guid) => write!(f, "{}", uuid::Uuid::from_u128(guid)),
        }
    }
}

/// The schemas that some or all records of a topic name.
#[derive(Clone, Debug, Default)]
pub struct SchemaSample {
    keys: Names,
    values: Names,
}

/// The schemas that the keys, or the values, of a sample name.
#[derive(Clone, Debug, Default)]
struct Names {
    all: BTreeSet<SchemaName>,
    /// The number of keys or values that name a schema, less the number that do not.
    balance: i64,
    /// Whether a key or value that names a schema cannot be a 64-bit number. Such numbers often
    /// begin like a schema ID.
    has_non_number: bool,
    is_truncated: bool,
}

impl Names {
    /// Adds a key or value. A schema that its header names takes precedence. A null without such a
    /// header is not counted.
    fn add(&mut self, bytes: Option<&[u8]>, in_header: Option<SchemaName>) {
        let Some(name) = in_header.or_else(|| SchemaName::in_payload(bytes?)) else {
            self.balance -= i64::from(bytes.is_some());
            return;
        };
        self.balance += 1;
        self.has_non_number |=
            in_header.is_some() || bytes.is_some_and(|bytes| bytes.len() != size_of::<i64>());
        self.all.insert(name);
        if self.all.len() > NAMES_MAX {
            self.all.pop_last();
            self.is_truncated = true;
        }
    }

    /// Whether real schema names may have been dropped from the sample: it was truncated, and the
    /// source's registry has even the highest name that was kept.
    fn is_incomplete(&self, unknown: &BTreeSet<SchemaName>) -> bool {
        self.is_truncated
            && self.has_non_number
            && self.all.last().is_some_and(|id| !unknown.contains(id))
    }

    /// Whether most keys or values name a schema, and not all of those could be 64-bit numbers.
    fn looks_framed(&self) -> bool {
        self.has_non_number && self.balance > 0
    }
}

impl SchemaSample {
    /// Adds a record.
    pub fn add<'r>(
        &mut self,
        [key, value]: [Option<&[u8]>; 2],
        headers: impl IntoIterator<Item = (&'r [u8], Option<&'r [u8]>)>,
    ) {
        let mut in_headers = [None; 2];
        for (header, bytes) in headers {
            if let Some(side) = HEADERS.iter().position(|known| *known == header) {
                in_headers[side] = bytes.and_then(SchemaName::in_header);
            }
        }
        self.keys.add(key, in_headers[0]);
        self.values.add(value, in_headers[1]);
    }

    /// Returns the schemas. Some may be bytes that only look like an ID.
    pub fn names(&self) -> impl Iterator<Item = SchemaName> {
        let sides = [&self.keys, &self.values].into_iter().filter(|side| side.has_non_number);
        sides.flat_map(|side| side.all.iter().copied())
    }

    /// Whether most keys or most values seem to name a schema.
    #[must_use]
    pub fn looks_framed(&self) -> bool {
        self.keys.looks_framed() || self.values.looks_framed()
    }

    /// Returns a warning about the names that the source's registry does not have, if they matter.
    ///
    /// # Errors
    /// If the source's registry has none of the schemas that the values name, and so may be the
    /// wrong registry, or if the records name too many schemas.
    pub fn check_unknown(
        &self,
        topic: &str,
        unknown: &BTreeSet<SchemaName>,
    ) -> Result<Option<String>, Fault> {
        if self.keys.is_incomplete(unknown) || self.values.is_incomplete(unknown) {
            let message = format!("uses more than {NAMES_MAX} schemas, so not all were compared");
            return Err(Fault::new(FaultKind::SourceState, format!("topic {topic}"), message)
                .remedy("check yourself that the target's registry has them under the same IDs"));
        }

        let framed = [&self.keys, &self.values].into_iter().filter(|side| side.looks_framed());
        let names: BTreeSet<_> =
            framed.flat_map(|side| side.all.intersection(unknown)).copied().collect();
        let message =
            format!("seems to use {}, which the source's registry does not have", ids(&names));
        let fault = Fault::new(FaultKind::SourceState, format!("topic {topic}"), message)
            .remedy("check that schemas.source is the registry of its producers");
        if self.values.looks_framed() && self.values.all.is_subset(unknown) {
            Err(fault)
        } else {
            Ok((!names.is_empty()).then(|| fault.to_string()))
        }
    }
}

/// How the target's registry resolves the schemas of one topic, or those of the shared subjects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SchemaReport {
    /// The schemas of the source's registry that the topic's subjects and sampled records use.
    pub used: BTreeSet<SchemaName>,
    /// The used schemas that the target's registry lacks.
    pub missing: BTreeSet<SchemaName>,
    /// The used schemas for which the target's registry has another schema, under the same name or
    /// under the same subject and version as a reference.
    pub different: BTreeSet<SchemaName>,
    /// The used schemas that the target's registry lacks, but that a cutover will copy.
    pub pending: BTreeSet<SchemaName>,
    /// The schema names that sampled records seem to contain, but that the source's registry does
    /// not have.
    pub unknown: BTreeSet<SchemaName>,
    /// Why missing schemas cannot be copied.
    pub refusal: Option<Fault>,
    /// Describes each subject whose compatibility level differs, or could not be compared.
    pub levels: Vec<String>,
    /// The versions of each target subject that are live there, and soft-deleted on the source.
    /// Only a cutover looks for them.
    pub undeleted: BTreeMap<String, BTreeSet<i32>>,
}

impl SchemaReport {
    /// Returns why consumers cannot decode the copy of a topic, if so. `syncs` is `schemas.sync`.
    #[must_use]
    pub fn problem(&self, topic: &str, syncs: bool) -> Option<Fault> {
        self.problem_of(format!("topic {topic}"), "uses", syncs)
    }

    /// Like [`Self::problem`], for the subjects that are not named after a topic.
    #[must_use]
    pub fn shared_problem(&self, syncs: bool) -> Option<Fault> {
        self.problem_of("any copied topic".to_owned(), "may use", syncs)
    }

    /// Removes what another report already says.
    pub fn omit(&mut self, other: &Self) {
        self.missing.retain(|name| !other.missing.contains(name));
        self.different.retain(|name| !other.different.contains(name));
        self.pending.retain(|name| !other.pending.contains(name));
        self.levels.retain(|level| !other.levels.contains(level));
        self.undeleted.retain(|subject, _| !other.undeleted.contains_key(subject));
    }

    /// Returns the warning about [`Self::levels`]. They decide which schemas producers can
    /// register.
    #[must_use]
    pub fn level_warning(&self) -> Option<String> {
        (!self.levels.is_empty()).then(|| {
            format!(
                "the target's registry may accept other new schemas than the source's ({}). \
                 Unless schemas.sync copies these compatibility levels, set them on the \
                 target",
                listed(&self.levels, "; ")
            )
        })
    }

    fn problem_of(&self, object: String, verb: &str, syncs: bool) -> Option<Fault> {
        let conflict = "use a target registry in which these IDs and versions are free, or keep the clients on \
                        the source's registry and name it as schemas.target";
        let (message, remedy): (_, Remedy) = if !self.different.is_empty() {
            let ids = ids(&self.different);
            let message = format!(
                "{verb} {ids}, for which the target's registry has other content or references, so consumers \
                 would decode its records wrongly"
            );
            (message, conflict.into())
        } else if self.missing.is_empty() {
            return None;
        } else {
            let message =
                format!("{verb} {}, which the target's registry lacks", ids(&self.missing));
            match &self.refusal {
                Some(cause) => (format!("{message}: {cause}"), cause.remedy.clone()),
                None if syncs => (
                    message,
                    "wait a minute for the task to copy them, or import them under the same IDs"
                        .into(),
                ),
                None => {
                    (message, "set schemas.sync: true, or import them under the same IDs".into())
                }
            }
        };
        Some(Fault::new(FaultKind::TargetState, object, message).remedy(remedy))
    }
}

impl CutoverFinding {
    /// Returns the finding for the [`SchemaReport::problem`] of a topic.
    #[must_use]
    pub fn schemas(topic: &str, fault: Fault) -> Self {
        Self { name: format!("schemas:{topic}"), fault, records: None }
    }

    /// Returns the finding for a [`SchemaReport::shared_problem`].
    #[must_use]
    pub fn shared_schemas(fault: Fault) -> Self {
        let verify = Remedy::run("check that no record uses them", "tidewire task verify <task>");
        let remedy = fault.remedy.clone().or(verify);
        Self { name: "shared:schemas".to_owned(), fault: fault.remedy(remedy), records: None }
    }

    /// Returns the finding for `topics` of which not all records were read, while the target's
    /// registry cannot decode a `subject` of another topic.
    #[must_use]
    pub fn foreign_schemas(topics: &[String], subject: &str) -> Self {
        let message = format!(
            "may use schemas of other topics that are missing or different in the target's registry, such as \
             those of subject {}; the cutover could not read all of these records",
            subject.escape_debug()
        );
        let remedy = Remedy::from("import the subjects of the other topics under the same IDs")
            .or(Remedy::run("check that no record uses them", "tidewire task verify <task>"));
        let object = format!("the records of {}", listed(topics, ", "));
        let fault = Fault::new(FaultKind::TargetState, object, message).remedy(remedy);
        Self { name: "foreign:schemas".to_owned(), fault, records: None }
    }

    /// Returns the finding for `versions` of a subject that only the source has soft-deleted.
    /// `urls` are those of the versions in the target's registry.
    #[must_use]
    pub fn undeleted_schemas(
        subject: &str,
        versions: &BTreeSet<i32>,
        urls: impl Iterator<Item = String>,
    ) -> Self {
        let numbers: Vec<_> = versions.iter().map(ToString::to_string).collect();
        let message = format!(
            "still has version {}, which the source has soft-deleted, so producers may use it",
            listed(&numbers, ", ")
        );
        let commands = urls.map(|url| format!("curl -X DELETE {}", shell_word(&url)));
        let remedy = Remedy::from("soft-delete it in the target's registry too").commands(commands);
        let object = format!("target subject {}", subject.escape_debug());
        let fault = Fault::new(FaultKind::TargetState, object, message).remedy(remedy);
        Self { name: format!("undeleted:{subject}"), fault, records: None }
    }

    /// Returns the finding for schemas that cannot be compared.
    #[must_use]
    pub fn unchecked_schemas(cause: &Fault) -> Self {
        let message = format!("cannot be compared: {cause}");
        let fault = Fault::new(FaultKind::TargetState, "schemas", message);
        let fault = fault.remedy(cause.remedy.clone());
        Self { name: "unchecked:schemas".to_owned(), fault, records: None }
    }
}

/// Returns the warning for a task without `schemas`, whose records in `topics` seem to carry schema
/// IDs.
#[must_use]
pub fn framing_warning(topics: &[String]) -> Option<String> {
    (!topics.is_empty()).then(|| {
        format!(
            "the records of {} seem to name their schemas in a registry; if the target has another \
             registry, name both under `schemas`, so that they are compared",
            listed(topics, ", ")
        )
    })
}

fn ids(names: &BTreeSet<SchemaName>) -> String {
    let plural = if names.len() == 1 { "" } else { "s" };
    let names: Vec<_> = names.iter().map(ToString::to_string).collect();
    format!("the schema ID{plural} {}", listed(&names, ", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(values: &[&[u8]]) -> SchemaSample {
        let mut sample = SchemaSample::default();
        values.iter().for_each(|value| sample.add([Some(b"key"), Some(value)], []));
        sample
    }

    #[test]
    fn only_an_id_after_a_zero_byte_names_a_schema() {
        let framed = sample(&[&[0, 0, 0, 1, 2, 9], &[0, 0, 0, 0, 7], b"text"]);
        assert_eq!(framed.names().collect::<Vec<_>>(), [7, 258].map(SchemaName::Id));
        assert!(framed.looks_framed());
        let others =
            sample(&[&50_000_000_i64.to_be_bytes(), &7_i32.to_be_bytes(), &[0, 255, 0, 0, 1], &[]]);
        assert!(others.names().next().is_none() && !others.looks_framed());
        assert!(!sample(&[&[0, 0, 0, 0, 7], b"one", b"two"]).looks_framed());
    }

    #[test]
    fn registry_without_any_id_of_the_values_proves_nothing() {
        let framed = sample(&[&[0, 0, 0, 0, 7], &[0, 0, 0, 0, 8]]);
        let check = |ids: &[u32]| {
            framed.check_unknown("t", &ids.iter().copied().map(SchemaName::Id).collect())
        };
        assert_eq!(check(&[]), Ok(None));
        assert!(check(&[7]).unwrap().is_some() && check(&[7, 8]).is_err());
    }

    #[test]
    fn too_many_names_are_inconclusive_unless_the_highest_are_no_schemas() {
        let mut sample = SchemaSample::default();
        for id in (1..=2_000_u64).rev() {
            sample.add([None, Some(&id.to_be_bytes()[3..])], []);
        }
        assert_eq!(sample.names().next(), Some(SchemaName::Id(1)));
        assert!(sample.check_unknown("t", &BTreeSet::new()).is_err());
        assert!(sample.check_unknown("t", &sample.names().skip(1).collect()).is_ok());
    }

    #[test]
    fn header_takes_the_place_of_the_prefix() {
        let (mut sample, guid) = (SchemaSample::default(), [1; 17]);
        sample.add([None, Some(&[0, 0, 0, 0, 7])], [(HEADERS[1], Some(&guid[..]))]);
        let names: Vec<_> = sample.names().map(|it| it.to_string()).collect();
        assert_eq!(names, ["01010101-0101-0101-0101-010101010101"]);
    }
}
