//! The state of a wizard, and its steps.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use tidewire_client::{Admin, CommandError};
use tidewire_document::DocumentProblem;
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::connection::v1::Discovery;
use tidewire_shared::documents::key_path::is_within;
use tidewire_shared::status::precheck::PrecheckReport;

use super::columns::ColumnList;
use super::masks::MaskSlots;
use super::selection::SelectionKeys;
use crate::context::RequestContext;
use crate::document::{EditableDocument, check_digest, digest, problem, shortened};
use crate::format::FormatText;
use crate::pages::connections::TestResult;
use crate::params::Params;

/// The source or the target of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TaskSide {
    Source,
    Target,
}

impl TaskSide {
    pub(super) const ALL: [Self; 2] = [Self::Source, Self::Target];

    /// Returns the side's key in a document, which is also its name in forms and URLs.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Source => "source",
            Self::Target => "target",
        }
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|side| side.name() == name)
    }
}

impl fmt::Display for TaskSide {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A page of the wizard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WizardStep {
    Connections,
    Objects,
    Mapping,
    Options,
    Precheck,
}

impl WizardStep {
    pub(super) const ALL: [Self; 5] =
        [Self::Connections, Self::Objects, Self::Mapping, Self::Options, Self::Precheck];

    pub(super) fn name(self) -> &'static str {
        ["connections", "objects", "mapping", "options", "precheck"][self as usize]
    }

    pub(super) fn title(self, draft: &WizardDraft) -> String {
        if self == Self::Objects {
            format!("{}s", draft.noun()).label()
        } else {
            self.name().label()
        }
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|step| step.name() == name)
    }

    pub(super) fn next(self) -> Option<Self> {
        Self::ALL.get(self as usize + 1).copied()
    }

    pub(super) fn previous(self) -> Option<Self> {
        Some(Self::ALL[(self as usize).checked_sub(1)?])
    }

    pub(super) fn path(self, draft: &str) -> String {
        format!("/drafts/{draft}/{}", self.name())
    }

    /// Returns the step on which the user can correct a key.
    pub(super) fn of_key(path: &str) -> Self {
        let is_in = |sections: &[&str]| sections.iter().any(|section| is_within(path, section));
        let is_selection = [".tables", ".match"].iter().any(|list| path.contains(list));
        match path {
            "source" | "target" => Self::Connections,
            "objects" | "topics" => Self::Objects,
            _ if is_in(&["objects", "topics"]) && is_selection => Self::Objects,
            _ if is_in(&["objects", "topics", "target.createTopics"]) => Self::Mapping,
            _ if is_in(&[
                "name",
                "displayName",
                "source.connection",
                "source.database",
                "target.connection",
            ]) =>
            {
                Self::Connections
            }
            _ => Self::Options,
        }
    }
}

/// A task that is being created or modified.
#[derive(Debug)]
pub(crate) struct WizardDraft {
    pub(super) document: EditableDocument,
    /// The ID and revision of the task that the draft modifies.
    pub(super) base: Option<(String, u64)>,
    /// The document with which the draft was opened.
    pub(super) original: EditableDocument,
    /// The steps from which the user has tried to continue.
    pub(super) validated: BTreeSet<WizardStep>,
    /// A name that another task was found to have.
    pub(super) taken_name: Option<String>,
    /// Whether the source connection has no default database.
    pub(super) needs_database: bool,
    /// Connection tests, until they have been shown.
    pub(super) tests: Vec<TestResult>,
    pub(super) search: String,
    /// The pages of the available and the selected objects.
    pub(super) pages: [Option<usize>; 2],
    pub(super) columns: Option<ColumnList>,
    pub(super) masks: MaskSlots,
    /// For each step, the view that last submitted it, and the step's digest afterwards.
    submissions: BTreeMap<WizardStep, (String, String)>,
    /// The keys that the task no longer lets users change.
    pub(super) immutable: Vec<String>,
    pub(super) waive: pb::Waive,
    /// The last precheck, with the document that it applies to.
    pub(super) precheck: Option<(EditableDocument, Result<PrecheckReport, CommandError>)>,
    /// The results of discovering the source and the target, by side. Failures are kept too, so
    /// that an unreachable server does not delay every request.
    discoveries: BTreeMap<TaskSide, (pb::DiscoverConnectionRequest, Discovered)>,
}

type Discovered = Result<Arc<Discovery>, CommandError>;

impl WizardDraft {
    pub(super) fn new(mut document: EditableDocument, base: Option<(String, u64)>) -> Self {
        // With these keys present, validation reports what is missing at the right step.
        let rules = SelectionKeys::of(&document).rules;
        if base.is_none() {
            ["name", "source.connection", "target.connection"]
                .iter()
                .for_each(|path| document.set(path, ""));
            document.set(rules, serde_json::json!([]));
        }
        Self {
            original: document.clone(),
            document,
            base,
            validated: BTreeSet::new(),
            taken_name: None,
            needs_database: false,
            tests: Vec::new(),
            search: String::new(),
            pages: [None; 2],
            columns: None,
            masks: MaskSlots::default(),
            submissions: BTreeMap::new(),
            immutable: Vec::new(),
            waive: pb::Waive::default(),
            precheck: None,
            discoveries: BTreeMap::new(),
        }
    }

    pub(super) fn title(&self) -> String {
        match self.base {
            Some(_) => format!("Modify {}", self.document.text("name")),
            None => format!("New task: {}", self.document.kind().label()),
        }
    }

    /// Returns a version of the draft's document as the user reads it. That of an existing task has
    /// all defaults filled in, which are left out here.
    pub(super) fn shown(&self, document: &EditableDocument) -> EditableDocument {
        if self.base.is_some() { shortened(document) } else { document.clone() }
    }

    pub(super) fn is_copy(&self) -> bool {
        self.document.kind() == super::COPY
    }

    /// Returns `table` or `topic`.
    pub(super) fn noun(&self) -> &'static str {
        if self.is_copy() { "topic" } else { "table" }
    }

    /// Returns a digest of the settings that a step's form overwrites or applies.
    pub(super) fn digest(&self, step: WizardStep) -> String {
        let rules = SelectionKeys::of(&self.document).rules;
        let creation = "target.createTopics";
        match step {
            // Its buttons name their tables or topics, and change no others.
            WizardStep::Objects => String::new(),
            WizardStep::Mapping => {
                digest((self.document.get(rules), self.document.get(creation), &self.masks))
            }
            WizardStep::Connections | WizardStep::Options => {
                let mut others = self.document.clone();
                others.remove(rules);
                others.remove(creation);
                digest(others)
            }
            WizardStep::Precheck => digest(&self.document),
        }
    }

    /// Refuses a form if another page has changed its settings since they were shown. The form's
    /// own autosaves do not count, because the browser drops their responses while the user types.
    pub(super) fn check_current(
        &self,
        step: WizardStep,
        params: &Params,
    ) -> Result<(), CommandError> {
        let current = self.digest(step);
        match self.submissions.get(&step) {
            Some((view, after)) if view == params.get("view") && *after == current => Ok(()),
            _ => check_digest(params, &current),
        }
    }

    pub(super) fn record_submission(&mut self, step: WizardStep, params: &Params) {
        self.submissions.insert(step, (params.get("view").to_owned(), self.digest(step)));
    }

    /// Returns the problems of one step. The last step has the problems of all steps.
    pub(super) fn problems(&self, step: WizardStep) -> Vec<DocumentProblem> {
        let mut problems = self.document.parse().err().unwrap_or_default();
        if self.taken_name.as_deref() == Some(self.document.text("name")) {
            problems.push(problem("name", "a task with this name exists", "choose another name"));
        }
        if self.needs_database && self.document.text("source.database").is_empty() {
            let cause = "is required, because the connection has no database";
            problems.push(problem("source.database", cause, "enter the database to replicate"));
        }
        problems.retain(|problem| {
            step == WizardStep::Precheck || WizardStep::of_key(&problem.path) == step
        });
        problems
    }

    /// Lists what the connection of one side can see, or returns the earlier result.
    pub(super) async fn discover(&mut self, cx: &RequestContext, side: TaskSide) -> Discovered {
        let [name, database] = ["connection", "database"]
            .map(|key| self.document.text(&format!("{side}.{key}")).to_owned());
        if name.is_empty() {
            return Err(CommandError::invalid(
                format!("the {side}"),
                "has no registered connection to browse",
            )
            .remedy("add names or patterns below, or choose a connection in the first step"));
        }
        let request = pb::DiscoverConnectionRequest { name, database };
        if let Some((_, found)) = self.discoveries.get(&side).filter(|(old, _)| *old == request) {
            return found.clone();
        }
        let object = format!("connection {}", request.name);
        let response = cx.worker().call(&object, request.clone(), Admin::discover_connection).await;
        let found = response.map(|response| Arc::new(response.discovery.unwrap_or_default()));
        self.discoveries.insert(side, (request, found.clone()));
        found
    }

    pub(super) fn forget_discoveries(&mut self) {
        self.discoveries.clear();
        self.columns = None;
    }
}
