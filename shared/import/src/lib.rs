//! Translates the configuration of a Debezium connector or of MirrorMaker 2 into task documents. It
//! does no I/O.
//!
//! `file` reads the formats in which configurations are saved, and `debezium` and `mirror`
//! translate them. A translation removes each property that it reads, so whatever is left must be
//! known to have no effect, or the import fails.

mod client;
mod debezium;
mod document;
mod environment;
mod file;
mod login;
mod mirror;
mod reference;
mod rehearsal;
mod script;
mod strimzi;
mod translation;
mod worker;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub use client::{ClientSecurity, client_security};
pub use document::TaskDocument;
use file::ImportedConfiguration;
pub use reference::{ReferenceResolver, VariableReference};
use serde::Serialize;
use tidewire_document::DocumentProblem;
use tidewire_shared::Secret;
use tidewire_shared::documents::spec::RegexBudget;

/// The most problems that an import reports.
const PROBLEMS_MAX: usize = 200;

/// The end of the name of a task that [`ImportPurpose::Rehearsal`] yields.
pub const REHEARSAL_SUFFIX: &str = "-rehearsal";

/// What the imported tasks are for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ImportPurpose {
    /// The tasks write to the old tool's topics, without its position.
    #[default]
    NewTask,
    /// The tasks run beside the old tool, with their own names and topics.
    Rehearsal,
    /// The tasks continue at the old tool's position, which the caller adds.
    Takeover,
}

/// What to import.
#[derive(Clone, Copy, Default)]
pub struct ImportInput<'a> {
    /// The text of the configuration.
    pub configuration: &'a str,
    /// The text of the Kafka Connect worker's settings.
    pub worker: Option<&'a str>,
    /// The release of Debezium, or of Kafka for MirrorMaker 2.
    pub version: Option<&'a str>,
    /// Finds the values of references. Without it, only secrets may have references.
    pub resolver: Option<ReferenceResolver<'a>>,
    /// What the tasks are for.
    pub purpose: ImportPurpose,
}

impl std::fmt::Debug for ImportInput<'_> {
    /// Omits the texts, which contain passwords.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Request").field("version", &self.version).finish_non_exhaustive()
    }
}

/// The result of an import.
#[derive(Debug, Default)]
pub struct Import {
    /// One task for each connector, or for each direction of MirrorMaker 2.
    pub tasks: Vec<ImportedTask>,
    /// The stored secrets that the documents refer to, by name.
    pub secrets: BTreeMap<String, NewSecret>,
    /// The properties that have no effect on the records, by reason.
    pub unused: BTreeMap<&'static str, BTreeSet<String>>,
    /// What the user should know before switching.
    pub warnings: Vec<String>,
    problems: Vec<DocumentProblem>,
    /// The budget for the regular expressions that the translation compiles.
    property_expressions: RegexBudget,
    /// The budget for the regular expressions of the documents, which are applied as one text.
    document_expressions: RegexBudget,
}

/// A task and the connector that it replaces.
#[derive(Debug)]
pub struct ImportedTask {
    /// The task.
    pub document: TaskDocument,
    /// The connector.
    pub connector: ConnectorIdentity,
    /// The worker that ran the connector.
    pub worker: ConnectWorker,
}

/// What identifies a connector's position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectorIdentity {
    /// Debezium's PostgreSQL connector.
    Debezium {
        /// The connector's name, if the configuration has one.
        name: Option<String>,
        /// The replication slot.
        slot: String,
        /// The publication.
        publication: String,
        /// Whether the connector drops the slot when it stops.
        drops_slot: bool,
    },
    /// MirrorMaker 2's source connector.
    Mirror {
        /// The connector's name, if the configuration has one.
        name: Option<String>,
        /// The alias of the source cluster.
        alias: String,
    },
}

/// Where a Kafka Connect worker keeps its state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectWorker {
    /// The brokers that hold its topics, if they are not the task's target.
    pub brokers: Option<Vec<String>>,
    /// The topics with offsets. A later topic has priority over an earlier one.
    pub offset_topics: Vec<String>,
    /// The file with the offsets of a standalone worker.
    pub offset_file: Option<String>,
    /// The group of distributed workers.
    pub group: Option<String>,
    /// The topic with the states of connectors. If it is unknown, the connector is assumed to run
    /// whenever its worker does.
    pub status_topic: Option<String>,
}

/// A secret that must be stored before a document is applied.
#[derive(Clone, Debug, Serialize)]
pub struct NewSecret {
    /// The property that contained the secret.
    pub property: String,
    /// Its value, if the configuration or the resolver has it.
    #[serde(skip)]
    pub value: Option<Secret>,
}

impl Import {
    /// Returns all documents as YAML.
    #[must_use]
    pub fn yaml(&self) -> String {
        self.tasks.iter().map(|task| task.document.yaml()).collect::<Vec<_>>().join("---\n")
    }

    fn warn(&mut self, warning: impl Into<String>) {
        let warning = warning.into();
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    fn refuse(&mut self, problem: DocumentProblem) {
        if self.problems.len() < PROBLEMS_MAX && !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
    }
}

/// Translates a configuration.
///
/// # Errors
/// Each property that no task can reproduce, as the path of a problem, with the nearest
/// alternative.
pub fn import(request: ImportInput<'_>) -> Result<Import, Vec<DocumentProblem>> {
    let mut found = file::read(request.configuration).map_err(|problem| vec![problem])?;
    if let Some(text) = request.worker {
        found.splice(0..0, [worker::read(text).map_err(|problem| vec![problem])?]);
    }

    let mut workers = found.iter().filter_map(|configuration| match configuration {
        ImportedConfiguration::Worker(properties) => Some(properties.clone()),
        _ => None,
    });
    let worker = workers.next();
    if request.worker.is_none() && workers.next().is_some() {
        return Err(vec![problem(
            "",
            "defines several workers",
            "provide the connector's with --worker FILE",
        )]);
    }

    let mut import = Import::default();
    let mut other_kinds = BTreeSet::new();
    for configuration in found {
        match configuration {
            ImportedConfiguration::Worker(_) => {}
            ImportedConfiguration::Other(kind) => drop(other_kinds.insert(kind)),
            ImportedConfiguration::Resource(properties) => {
                import.warn("an operator restarts a connector that is stopped through the REST API; stop it in its resource");
                connector(properties, worker.as_ref(), request, &mut import);
            }
            ImportedConfiguration::Mirrors(properties, deployment) => {
                mirror::flows(&properties, &deployment, request, &mut import);
            }
            ImportedConfiguration::Connector(properties) => {
                connector(properties, worker.as_ref(), request, &mut import);
            }
        }
    }

    if import.tasks.is_empty() && import.problems.is_empty() {
        let what = match other_kinds.into_iter().collect::<Vec<_>>().join(", ").as_str() {
            "" => "defines no connector that writes records".to_owned(),
            kinds => format!("defines no connector, but only resources of the kind {kinds}"),
        };
        import.refuse(problem("", what, file::FORMATS));
    }
    if request.purpose == ImportPurpose::NewTask {
        import.warn(
            "these tasks use the old tool's topics but not its position, so beside it they would write every record \
             a second time; use `tidewire import --rehearse` to run beside it, or `--take-over` to continue where it \
             stopped",
        );
    }
    if import.problems.is_empty() { Ok(import) } else { Err(import.problems) }
}

fn connector(
    properties: translation::ConnectorProperties,
    worker: Option<&translation::ConnectorProperties>,
    request: ImportInput<'_>,
    import: &mut Import,
) {
    let mut translation = translation::ConnectorTranslation::new(properties, request, import);
    let class = translation.text("connector.class").unwrap_or_default();
    match class.rsplit('.').next().unwrap_or_default().trim_end_matches("Connector") {
        "Postgres" => debezium::translate(translation, worker),
        "MirrorSource" => mirror::connector(translation, worker),
        "MirrorHeartbeat" | "MirrorCheckpoint" => import.warn(format!(
            "{class} is not imported, because tasks need no heartbeat or checkpoint topics; to synchronize consumer groups, set syncGroups"
        )),
        kind if kind.ends_with("Sink") => import.warn(format!("{class} is not imported, because it only reads topics")),
        _ => translation.refuse(
            "connector.class",
            format!("`{class}` is not supported"),
            "remove that connector from the file; only Debezium's PostgresConnector and MirrorSourceConnector are imported",
        ),
    }
}

fn problem(
    property: &str,
    problem: impl Into<String>,
    remedy: impl Into<String>,
) -> DocumentProblem {
    let path = property.to_owned();
    let problem = problem.into();
    let remedy = remedy.into();
    DocumentProblem { line: 0, column: 0, path, problem, remedy }
}
