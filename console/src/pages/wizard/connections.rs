//! The first step: the task's name, and its source and target.

use std::collections::BTreeSet;

use askama::Template;
use tidewire_client::{Admin, CommandError};
use tidewire_proto::admin::v1::ListNodesRequest;
use tidewire_proto::admin::v1::test_connection_request::Subject;
use tidewire_shared::TaskName;
use tidewire_shared::documents::connection::Endpoint;

use super::{TaskSide, WizardDraft, WizardFrame, WizardStep};
use crate::context::{PageResult, RequestContext};
use crate::form::{self, FieldGroup, FormControl, FormView, field, group};
use crate::format::FormatText;
use crate::pages::connections::{self, RegisteredConnection, TestResult};
use crate::pages::found;
use crate::pages::task::ReportedTask;

#[derive(Template)]
#[template(path = "wizard/connections.html")]
struct View<'a> {
    wizard: &'a WizardFrame<'a>,
    names: FormView,
    sides: [Side; 2],
    tests: Vec<TestResult>,
    node_addresses: Vec<String>,
    is_copy: bool,
}

struct Side {
    name: &'static str,
    kind: &'static str,
    /// Absent if the task has its own addresses and credentials.
    form: Option<FormView>,
}

/// The kind of server that a connection points to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConnectionKind {
    Postgres,
    Kafka,
}

impl ConnectionKind {
    fn of(endpoint: &Endpoint) -> Self {
        match endpoint {
            Endpoint::Postgres(_) => Self::Postgres,
            Endpoint::Kafka(_) => Self::Kafka,
        }
    }

    /// Returns the kind of connection that a draft needs on one side.
    fn needed(draft: &WizardDraft, side: TaskSide) -> Self {
        if side == TaskSide::Source && !draft.is_copy() { Self::Postgres } else { Self::Kafka }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Kafka => "kafka",
        }
    }
}

fn name_fields(draft: &WizardDraft) -> Vec<FieldGroup> {
    let control = if draft.base.is_some() { FormControl::Fixed } else { FormControl::Text };
    let display_name = field("displayName", "Display name", FormControl::Text);
    let name = field("name", "Task name", control);
    vec![group("", [name.required(), display_name])]
}

/// Returns the fields that choose one side's connection, or `None` if the task has its own
/// addresses and credentials on that side.
fn side_fields(
    draft: &WizardDraft,
    side: TaskSide,
    registered: &[RegisteredConnection],
) -> Option<Vec<FieldGroup>> {
    let path = format!("{side}.connection");
    let kind = ConnectionKind::needed(draft, side);
    draft.document.get(&path)?;
    let usable = registered
        .iter()
        .map(|entry| &entry.connection)
        .filter(|connection| ConnectionKind::of(&connection.endpoint) == kind);
    let choices = usable.map(|connection| {
        (
            connection.name.to_string(),
            format!("{} ({})", connection.name, connection.addresses().join(", ")),
        )
    });
    let label = match side {
        TaskSide::Source => "Source connection",
        TaskSide::Target => "Target connection",
    };
    let connection = field(path, label, FormControl::OneOf(choices.collect())).required();
    let database = (kind == ConnectionKind::Postgres)
        .then(|| field("source.database", "Database", FormControl::Text));
    Some(form::lock(vec![group("", [connection].into_iter().chain(database))], &draft.immutable))
}

pub(super) async fn show(cx: &RequestContext, draft: &mut WizardDraft) -> PageResult {
    let registered = connections::fetch(cx).await?;
    let node_addresses = node_addresses(cx).await?;
    let tests = std::mem::take(&mut draft.tests);
    let wizard = &WizardFrame::new(cx, draft, WizardStep::Connections);
    // Each form gets the problems of its side. `None` selects the problems of neither side.
    let form = |groups, side: Option<TaskSide>| {
        let mut problems = wizard.problems.clone();
        problems.retain(|problem| {
            TaskSide::ALL.into_iter().find(|side| problem.path.starts_with(side.name())) == side
        });
        FormView::new(groups, &draft.document, &cx.params, &problems)
    };
    let sides = TaskSide::ALL.map(|side| {
        let form = side_fields(draft, side, &registered).map(|groups| form(groups, Some(side)));
        Side { name: side.name(), kind: ConnectionKind::needed(draft, side).name(), form }
    });
    let names = form(name_fields(draft), None);
    wizard.render(&View { wizard, names, sides, tests, node_addresses, is_copy: draft.is_copy() })
}

/// Returns the IP addresses of all nodes.
async fn node_addresses(cx: &RequestContext) -> Result<Vec<String>, CommandError> {
    let nodes = cx.reader().call("nodes", ListNodesRequest {}, Admin::list_nodes).await?.nodes;
    let addresses: BTreeSet<_> = nodes.into_iter().flat_map(|node| node.ip_addresses).collect();
    Ok(addresses.into_iter().collect())
}

pub(super) async fn submit(
    cx: &RequestContext,
    draft: &mut WizardDraft,
) -> Result<Option<String>, CommandError> {
    let sides =
        TaskSide::ALL.into_iter().filter_map(|side| side_fields(draft, side, &[])).flatten();
    let groups: Vec<_> = name_fields(draft).into_iter().chain(sides).collect();
    form::apply(&groups, &mut draft.document, &cx.params);
    // Discard the cached lists of tables and topics, because the user may have repaired a
    // connection, or created a table or topic.
    draft.forget_discoveries();

    if let Some(side) = TaskSide::named(cx.params.get("create")) {
        let kind = ConnectionKind::needed(draft, side).name();
        let id = cx.name();
        return Ok(Some(format!("/new-connection/{kind}_connection?draft={id}&side={side}")));
    }

    if cx.params.has("test") {
        for side in TaskSide::ALL {
            let name = draft.document.text(&format!("{side}.connection")).to_owned();
            if name.is_empty() {
                draft.validated.insert(WizardStep::Connections);
            } else {
                draft.tests.push(TestResult::of(cx, &name, Subject::Name(name.clone())).await);
            }
        }
    }

    let source = draft.document.text("source.connection");
    draft.needs_database = connections::fetch(cx).await?.iter().any(|entry| {
        let connection = &entry.connection;
        connection.name.as_str() == source
            && matches!(&connection.endpoint, Endpoint::Postgres(to) if to.database.is_none())
    });

    if cx.params.get("go") == "next" {
        check_name(cx, draft).await?;
    }
    Ok(None)
}

/// Checks that a new task's name is free, because the API would modify an existing task.
pub(super) async fn check_name(
    cx: &RequestContext,
    draft: &mut WizardDraft,
) -> Result<(), CommandError> {
    if let (None, Ok(name)) = (&draft.base, draft.document.text("name").parse::<TaskName>()) {
        draft.taken_name =
            found(ReportedTask::fetch(cx, name.as_str()).await)?.map(|task| task.reported.name);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::EditableDocument;
    use crate::form::tests::assert_hints;
    use crate::pages::wizard::KINDS;

    #[test]
    fn every_field_has_a_hint() {
        for kind in KINDS {
            let draft = WizardDraft::new(EditableDocument::new(kind), None);
            assert_hints(name_fields(&draft), &draft.document);
            assert_hints(side_fields(&draft, TaskSide::Source, &[]).unwrap(), &draft.document);
        }
    }
}
