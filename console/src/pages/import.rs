//! Creates tasks from the configuration of Debezium or MirrorMaker 2.

use std::sync::Arc;

use askama::Template;
use tidewire_client::{Admin, Failure, request_id, secret_users};
use tidewire_document::Problem;
use tidewire_import::{Import, Purpose, Request};
use tidewire_proto::admin::v1 as pb;

use super::{found, secrets};
use crate::context::{Context, Page, redirect};
use crate::format::Text;
use crate::remedy::Fix;

#[derive(Template)]
#[template(path = "import.html")]
struct Form<'a> {
    cx: &'a Context,
    problems: Vec<Problem>,
    import: Option<Import>,
    failure: Option<Failure>,
}

pub(crate) async fn import(cx: Arc<Context>) -> Page {
    cx.require("ApplyDocuments")?;
    let mut form = Form { cx: &cx, problems: Vec::new(), import: None, failure: None };
    if cx.is_post {
        let optional = |name| Some(cx.params.get(name)).filter(|value| !value.is_empty());
        // References are not resolved, because they would read the console's own files.
        let configuration = cx.params.raw("configuration");
        let worker = optional("worker");
        let version = optional("version");
        let purpose = if cx.params.has("rehearse") { Purpose::Rehearsal } else { Purpose::NewTask };
        let translated = tidewire_import::import(Request {
            configuration,
            worker,
            version,
            resolver: None,
            purpose,
        });
        form.import = translated.map_err(|problems| form.problems = problems).ok();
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
async fn create(cx: &Context, import: &Import) -> Result<(), Failure> {
    for task in &import.tasks {
        let name = task.document.get("name").as_str().unwrap_or_default().to_owned();
        let request = pb::GetTaskRequest { name: name.clone() };
        if found(cx.reader().call("task", request, Admin::get_task).await)?.is_some() {
            return Err(Failure::refused(format!("task {name}"), "already exists")
                .remedy("change `name` in the configuration"));
        }
    }
    let existing = secrets::fetch(cx).await?;
    for (name, secret) in &import.secrets {
        let Some(value) = &secret.value else { continue };
        if existing.iter().any(|secret| secret.name == *name && !secret_users(secret).is_empty()) {
            return Err(Failure::refused(format!("secret {name}"), "is already in use")
                .remedy("change `name` in the configuration"));
        }
        secrets::set(cx, name, value.expose()).await?;
    }
    let request = pb::ApplyDocumentsRequest { request_id: request_id(), text: import.yaml() };
    cx.worker().call("import", request, Admin::apply_documents).await.map(drop)
}
