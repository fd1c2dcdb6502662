//! The form that creates, tests and changes a connection or a channel.

mod fields;

use std::sync::Arc;

use askama::Template;
use serde_json::json;
use tidewire_client::{Admin, CommandError, request_id};
use tidewire_document::{DocumentProblem, DocumentResource};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::admin::v1::{test_channel_request, test_connection_request};
use tidewire_proto::alert::v1::Push;
use tidewire_proto::convert::required;
use tidewire_shared::documents::connection::REDACTED;
use tidewire_shared::{Channel, Connection};

use super::connections::TestResult;
use super::{alerts, found, secrets, wizard};
use crate::context::{PageResult, RequestContext, redirect};
use crate::document::{EditableDocument, check_digest, digest, problem};
use crate::form::{self, FieldGroup, FormView, NEW_SECRET};
use crate::format::FormatText;
use crate::remedy::RenderRemedy;

#[derive(Template)]
#[template(path = "editor.html")]
struct Editor<'a> {
    title: &'a str,
    back: &'a str,
    digest: String,
    form: FormView,
    outcome: Outcome,
}

/// What a submitted form led to, if the user stays on the page.
#[derive(Default)]
struct Outcome {
    problems: Vec<DocumentProblem>,
    failure: Option<CommandError>,
    test: Option<TestResult>,
    push: Option<Push>,
    /// The tasks that use a connection that was not saved because its test failed.
    affected: Vec<String>,
}

pub(crate) async fn create(cx: Arc<RequestContext>) -> PageResult {
    edit(&cx, EditableDocument::new(cx.path.get("kind")), true).await
}

pub(crate) async fn connection(cx: Arc<RequestContext>) -> PageResult {
    edit(&cx, fetch_connection(&cx, cx.name()).await?, false).await
}

pub(crate) async fn channel(cx: Arc<RequestContext>) -> PageResult {
    edit(&cx, fetch_channel(&cx, cx.name()).await?, false).await
}

pub(super) async fn fetch_connection(
    cx: &RequestContext,
    name: String,
) -> Result<EditableDocument, CommandError> {
    let stored = stored_connection(cx, name).await?.connection;
    Ok(EditableDocument::of(&required::<_, Connection>("connection", stored)?))
}

async fn fetch_channel(
    cx: &RequestContext,
    name: String,
) -> Result<EditableDocument, CommandError> {
    let request = pb::GetChannelRequest { name };
    let response = cx.reader().call("channel", request, Admin::get_channel).await?;
    let stored = response.channel.and_then(|registered| registered.channel);
    Ok(EditableDocument::of(&required::<_, Channel>("channel", stored)?))
}

async fn stored_connection(
    cx: &RequestContext,
    name: String,
) -> Result<pb::RegisteredConnection, CommandError> {
    let request = pb::GetConnectionRequest { name };
    let response = cx.reader().call("connection", request, Admin::get_connection).await?;
    Ok(response.connection.unwrap_or_default())
}

async fn edit(cx: &RequestContext, mut document: EditableDocument, is_new: bool) -> PageResult {
    let kind = document.kind().to_owned();
    let groups = fields::groups(&kind, is_new);
    let groups =
        groups.ok_or_else(|| CommandError::not_found(format!("kind {kind}"), "has no form"))?;
    let (product, noun) = kind.split_once('_').unwrap_or_default();
    cx.require(if noun == "connection" { "ApplyConnection" } else { "ApplyChannel" })?;
    let back = wizard::return_path(cx).unwrap_or_else(|| format!("/{noun}s"));
    let stored = (!is_new).then(|| document.clone());
    let digest = digest(&document);
    let mut outcome = Outcome::default();
    if cx.is_post {
        check_digest(&cx.params, &digest)?;
        form::apply(&groups, &mut document, &cx.params);
        match submit(cx, &groups, &document.pruned(), stored.as_ref()).await {
            Ok(None) => {
                wizard::adopt_connection(cx, document.text("name")).await;
                return redirect(&format!("{back}?done=saved"));
            }
            Ok(Some(stay)) => outcome = stay,
            Err(failure) => outcome.failure = Some(failure),
        }
    }
    let title = if is_new {
        format!("{} {noun}", product.label())
    } else {
        format!("{} {noun} {}", product.label(), document.text("name"))
    };
    let form = FormView::new(groups, &document, &cx.params, &outcome.problems);
    cx.render(&title, &Editor { title: &title, back: &back, digest, form, outcome })
}

/// Tests or saves the document. Returns `None` if it was saved. `stored` is the cluster's version,
/// or `None` for a new object.
async fn submit(
    cx: &RequestContext,
    groups: &[FieldGroup],
    document: &EditableDocument,
    stored: Option<&EditableDocument>,
) -> Result<Option<Outcome>, CommandError> {
    let mut outcome = Outcome::default();
    let name = document.text("name");
    // A redacted secret can be tested only under the name of the stored object.
    let is_unchanged = stored == Some(document);

    match document.parse() {
        Err(problems) => outcome.problems = problems,
        Ok(DocumentResource::Connection(connection)) if cx.params.has("test") => {
            use test_connection_request::Subject;
            let subject = if is_unchanged {
                Subject::Name(name.to_owned())
            } else {
                Subject::Connection(connection.into())
            };
            outcome.test = Some(TestResult::of(cx, name, subject).await);
        }
        Ok(DocumentResource::Channel(channel)) if cx.params.has("test") => {
            use test_channel_request::Subject;
            let subject = if is_unchanged {
                Subject::Name(name.to_owned())
            } else {
                Subject::Channel(channel.into())
            };
            outcome.push = Some(alerts::test_channel(cx, subject).await?);
        }
        Ok(resource) => {
            let is_connection = matches!(resource, DocumentResource::Connection(_));
            if let DocumentResource::Connection(connection) = resource
                && stored.is_some()
                && !is_unchanged
                && !cx.params.has("force")
                && let Some(failed) = test_for_tasks(cx, connection).await?
            {
                return Ok(Some(failed));
            }

            // Save a new object only if its name is free, because the API would replace an existing
            // object.
            if stored.is_none() {
                let existing = if is_connection {
                    fetch_connection(cx, name.to_owned()).await
                } else {
                    fetch_channel(cx, name.to_owned()).await
                };
                if found(existing)?.is_some() {
                    outcome.problems.push(problem(
                        "name",
                        "is already in use",
                        "choose another name",
                    ));
                    return Ok(Some(outcome));
                }
            }
            save(cx, groups, document.clone()).await?;
            return Ok(None);
        }
    }
    Ok(Some(outcome))
}

/// Tests a changed connection if tasks use it. Returns the outcome if the test fails.
async fn test_for_tasks(
    cx: &RequestContext,
    connection: Connection,
) -> Result<Option<Outcome>, CommandError> {
    let name = connection.name.to_string();
    let affected = stored_connection(cx, name.clone()).await?.tasks;
    if affected.is_empty() {
        return Ok(None);
    }
    let subject = test_connection_request::Subject::Connection(connection.into());
    let test = TestResult::of(cx, &name, subject).await;
    Ok((!test.passed()).then(|| Outcome { test: Some(test), affected, ..Outcome::default() }))
}

/// Stores the typed secret values, then the document that refers to them. Each value gets an unused
/// name, so running tasks see no change unless the whole save succeeds.
async fn save(
    cx: &RequestContext,
    groups: &[FieldGroup],
    mut document: EditableDocument,
) -> Result<(), CommandError> {
    let mut stored = Vec::new();
    let result = match store_secrets(cx, groups, &mut document, &mut stored).await {
        Ok(()) => apply(cx, &document).await,
        failed => failed,
    };
    if result.is_err() {
        for name in stored {
            // This fails if the document was applied after all, because it then uses the secret.
            drop(secrets::remove(cx, name).await);
        }
    }
    result
}

/// Stores each newly typed secret value under an unused name, and replaces it in the document with
/// a reference. Adds the names to `stored`, which is therefore complete after an error too.
async fn store_secrets(
    cx: &RequestContext,
    groups: &[FieldGroup],
    document: &mut EditableDocument,
    stored: &mut Vec<String>,
) -> Result<(), CommandError> {
    for field in groups.iter().flat_map(|group| &group.fields) {
        let path = &field.path;
        let value = document.text(&format!("{}.value", field.path));
        if cx.params.get(path) == NEW_SECRET && !["", REDACTED].contains(&value) {
            let key = path.rsplit('.').next().unwrap_or(path);
            let name = secrets::unused_name(cx, document.text("name"), key).await?;
            secrets::set(cx, &name, value).await?;
            document.set(path, json!({"secret": name}));
            stored.push(name);
        }
    }
    Ok(())
}

async fn apply(cx: &RequestContext, document: &EditableDocument) -> Result<(), CommandError> {
    let text = json!(document).to_string();
    let request = pb::ApplyDocumentsRequest { request_id: request_id(), text };
    cx.worker().call(document.text("name"), request, Admin::apply_documents).await.map(drop)
}
