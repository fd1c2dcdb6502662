//! Creates tasks from the configuration of Debezium or MirrorMaker 2.

use std::sync::Arc;

use askama::Template;
use tidewire_client::{Admin, CommandError, request_id, secret_users};
use tidewire_document::DocumentProblem;
use tidewire_import::{Import, ImportInput, ImportPurpose};
use tidewire_proto::admin::v1 as pb;

use super::{found, secrets};
use crate::context::{PageResult, RequestContext, redirect};
use crate::format::FormatText;
use crate::remedy::RenderRemedy;

#[derive(Template)]
#[template(path = "import.html")]
struct Form<'a> {
    cx: &'a RequestContext,
    problems: Vec<DocumentProblem>,
    import: Option<Import>,
    failure: Option<CommandError>,
}

pub(crate) async fn import(cx: Arc<RequestContext>) -> PageResult {
    cx.require("ApplyDocuments")?;
    let mut form = Form { cx: &cx, problems: Vec::new(), import: None, failure: None };
    if cx.is_post {
        let optional = |name| Some(cx.params.get(name)).filter(|value| !value.is_empty());
        // References are not resolved, because they would read the console's own files.
        let configuration = cx.params.raw("configuration");
        let worker = optional("worker");
        let version = optional("version");
        let purpose = if cx.params.has("rehearse") {
            ImportPurpose::Rehearsal
        } else {
            ImportPurpose::NewTask
        };
        let translated = tidewire_import::import(ImportInput {
            configuration,
            worker,
            version,
            resolver: None,
            purpose,
        });
        match translated {
            Ok(import) => form.import = Some(import),
            Err(problems) => form.problems = problems,
        }
    }
    if cx.params.has("create")
        && let Some(import) = form.import.as_ref()
    {
        match create(&cx, import).await {
            Ok(()) => return redirect("/?done=saved"),
            Err(failure) => form.failure = Some(failure),
        }
    }
    cx.render("Import", &form)
}

/// Stores the secrets and creates the tasks, without replacing anything that is in use.
async fn create(cx: &RequestContext, import: &Import) -> Result<(), CommandError> {
    for task in &import.tasks {
        let name = task.document.get("name").as_str().unwrap_or_default().to_owned();
        let request = pb::GetTaskRequest { name: name.clone() };
        if found(cx.reader().call("task", request, Admin::get_task).await)?.is_some() {
            return Err(CommandError::refused(format!("task {name}"), "already exists")
                .remedy("change `name` in the configuration"));
        }
    }
    let existing = secrets::fetch(cx).await?;
    for (name, secret) in &import.secrets {
        let Some(value) = &secret.value else { continue };
        if existing.iter().any(|secret| secret.name == *name && !secret_users(secret).is_empty()) {
            return Err(CommandError::refused(format!("secret {name}"), "is already in use")
                .remedy("change `name` in the configuration"));
        }
        secrets::set(cx, name, value.expose()).await?;
    }
    let request = pb::ApplyDocumentsRequest { request_id: request_id(), text: import.yaml() };
    cx.worker().call("import", request, Admin::apply_documents).await.map(drop)
}
