//! Parses, validates and explains task, connection and channel documents, and provides their JSON
//! Schema.
//!
//! A key is declared by a field of a spec type in `tidewire-shared`. `yaml` parses text into a
//! tree, `defaults` completes a tree of `tidewire/v2`, `read` checks the tree against the schema of
//! those types and converts it to their stored JSON, and serde builds the spec. `explain` converts
//! in the other direction, and `shorten` then removes the defaults. `rules` holds what a schema
//! cannot express. A spec from another source is validated by explaining it and reading the result,
//! so both paths apply the same rules. `settings` reads server configuration and CLI profiles with
//! the same parser.

mod cursor;
mod defaults;
pub mod edit;
mod explain;
mod key;
mod kind;
mod node;
mod path;
mod problem;
mod read;
mod registry;
mod rules;
mod schema;
mod settings;
mod shorten;
mod yaml;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use cursor::{DocumentCursor, ParseReport};
pub use explain::{ExplainedChannel, ExplainedConnection, ExplainedDocument};
pub use key::{KeySchema, Variant};
pub use kind::{ApiVersion, KINDS};
use kind::{KindFamily, read_document};
pub use problem::{DocumentProblem, DocumentProblems};
pub use rules::parse_table_reference;
pub use schema::{schema, schema_of};
pub use settings::{SettingsError, SettingsMapping};
use tidewire_shared::documents::connection::REDACTED;
use tidewire_shared::documents::spec::RegexBudget;
pub use tidewire_shared::documents::spec::quote_identifier;
use tidewire_shared::{Channel, Connection, SecretRef, TaskSpec};
pub use yaml::MAX_BYTES;

/// What a document defines.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "a text holds few documents")]
pub enum DocumentResource {
    /// A registered connection.
    Connection(Connection),
    /// An alert channel.
    Channel(Channel),
    /// A task.
    Task(TaskSpec),
}

impl DocumentResource {
    fn family(&self) -> KindFamily {
        match self {
            Self::Connection(_) => KindFamily::Connection,
            Self::Channel(_) => KindFamily::Channel,
            Self::Task(_) => KindFamily::Task,
        }
    }

    /// Returns `connection`, `channel` or `task`.
    #[must_use]
    pub fn noun(&self) -> &'static str {
        self.family().into()
    }

    /// Returns a sort key that puts a resource after those that it may refer to.
    #[must_use]
    pub fn apply_order(&self) -> u8 {
        self.family() as u8
    }

    /// Returns the name, which is unique among resources with the same noun.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Connection(connection) => connection.name.as_str(),
            Self::Channel(channel) => channel.name.as_str(),
            Self::Task(task) => task.name().as_str(),
        }
    }
}

/// A valid document of any kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedDocument {
    /// What the document defines.
    pub resource: DocumentResource,
    /// Warnings for the user, one line each.
    pub warnings: Vec<String>,
    /// The line on which the document starts.
    pub line: u64,
}

/// Parses one or more YAML or JSON documents, and sorts them by [`DocumentResource::apply_order`].
///
/// # Errors
/// The problems of all documents.
pub fn parse_all(text: &str) -> Result<Vec<ParsedDocument>, DocumentProblems> {
    let report = ParseReport::default();
    let mut lines = BTreeMap::new();
    let documents = read::all(yaml::parse(text)?.iter().map(|node| {
        let at = DocumentCursor::root(node, &report);
        let resource = read_document(&at, None)?;
        let noun = resource.noun();
        let name = resource.name();
        let line = node.position.line;
        if let Some(earlier) = lines.insert((noun, name.to_owned()), line) {
            let problem = format!("{noun} {name} is already defined on line {earlier}");
            at.key("name").error(problem, "rename or remove one of them");
        }
        Some(ParsedDocument { resource, warnings: report.warnings.take(), line })
    }));
    let mut documents: Vec<ParsedDocument> = report.finish(documents)?;
    documents.sort_by_key(|document| document.resource.apply_order());
    Ok(documents)
}

/// Parses YAML or JSON documents of any structure, with the limits and messages of [`parse_all`].
///
/// # Errors
/// If the text is too large or has a syntax error.
pub fn parse_values(text: &str) -> Result<Vec<serde_json::Value>, DocumentProblem> {
    Ok(yaml::parse(text)?.iter().map(|node| serde_json::json!(node)).collect())
}

fn parse_one(
    text: &str,
    family: KindFamily,
    report: &ParseReport,
) -> Result<Option<DocumentResource>, DocumentProblem> {
    let documents = yaml::parse(text)?;
    if let Some(second) = documents.get(1) {
        let problem =
            DocumentProblem::new("contains more than one document", "use `tidewire apply`");
        return Err(problem.at(second.position));
    }
    Ok(documents
        .first()
        .and_then(|node| read_document(&DocumentCursor::root(node, report), Some(family))))
}

macro_rules! single_document {
    ($name:ident { $field:ident: $spec:ty }, $family:ident) => {
        #[doc = concat!("A valid document that defines a [`", stringify!($spec), "`].")]
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct $name {
            /// What the document defines.
            pub $field: $spec,
            /// Warnings for the user, one line each.
            pub warnings: Vec<String>,
        }

        impl $name {
            /// Parses YAML or JSON text that holds exactly one document.
            ///
            /// # Errors
            /// All problems, each with its line, column and path.
            pub fn parse(text: &str) -> Result<Self, DocumentProblems> {
                Self::parse_within(text, &mut RegexBudget::default())
            }

            /// Like [`Self::parse`], for one of several documents that share a budget.
            ///
            /// # Errors
            /// Same as [`Self::parse`].
            pub fn parse_within(
                text: &str,
                budget: &mut RegexBudget,
            ) -> Result<Self, DocumentProblems> {
                let report =
                    ParseReport { expressions: (*budget).into(), ..ParseReport::default() };
                let document = match parse_one(text, KindFamily::$family, &report)? {
                    Some(DocumentResource::$family($field)) => {
                        Some(Self { $field, warnings: report.warnings.take() })
                    }
                    _ => None,
                };
                *budget = report.expressions.take();
                report.finish(document)
            }
        }
    };
}

single_document!(Document { spec: TaskSpec }, Task);
single_document!(ConnectionDocument { connection: Connection }, Connection);
single_document!(ChannelDocument { channel: Channel }, Channel);

impl Document {
    /// Like [`Document::parse`], but redacts a password that came from `source.url`. Explicit
    /// inline values are kept, because scripts apply the output of `task explain`.
    ///
    /// # Errors
    /// Same as [`Document::parse`].
    pub fn parse_for_display(text: &str) -> Result<Self, DocumentProblems> {
        let mut document = Self::parse(text)?;
        let roots = yaml::parse(text)?;
        let explicit = roots.first().and_then(|root| root.get("source")?.get("password"));
        if let (None, TaskSpec::PostgresToKafka(task)) = (explicit, &mut document.spec)
            && let Some(SecretRef::Value(password)) = &mut task.source.password
        {
            REDACTED.clone_into(password);
        }
        Ok(document)
    }
}

/// Returns the version of the first document in a text, if it has a valid one.
#[must_use]
pub fn api_version(text: &str) -> Option<ApiVersion> {
    ApiVersion::named(yaml::parse(text).ok()?.first()?.get("apiVersion")?.text()?)
}

/// Validates a task that was not parsed from text, before its connections are filled in.
///
/// # Errors
/// The problems of the task's document, with paths but without positions.
pub fn validate_task(spec: &TaskSpec) -> Result<(), DocumentProblems> {
    validate(&spec.into(), |at| rules::check_unwritable(at, spec))
}

/// Validates a connection that was not parsed from text.
///
/// # Errors
/// As for [`validate_task`].
pub fn validate_connection(connection: &Connection) -> Result<(), DocumentProblems> {
    validate(&connection.into(), |_| ())
}

/// Validates a channel that was not parsed from text.
///
/// # Errors
/// As for [`validate_task`].
pub fn validate_channel(channel: &Channel) -> Result<(), DocumentProblems> {
    validate(&channel.into(), |_| ())
}

fn validate(
    document: &ExplainedDocument,
    check: impl FnOnce(&DocumentCursor<'_>),
) -> Result<(), DocumentProblems> {
    let report = ParseReport { from_spec: true, ..ParseReport::default() };
    let at = DocumentCursor::root(&document.0, &report);
    let resource = read_document(&at, None);
    check(&at);
    report.finish(resource).map(drop)
}
