//! The wizard that creates or modifies a task.
//!
//! Its state is a [`Draft`] in the session. Every button submits the current step, which is saved
//! whether or not it is valid, and then redirects. Only Next requires a valid step.

mod columns;
mod connections;
mod coverage;
mod draft;
mod mapping;
mod objects;
mod options;
mod precheck;
mod selection;

use std::sync::Arc;

use askama::Template;
use tidewire_client::Failure;
use tidewire_document::Problem;
use tokio::sync::Mutex;

pub(crate) use self::draft::Draft;
use self::draft::Step;
use super::task::Status;
use crate::context::{Context, Page, redirect};
use crate::document::Document;
use crate::session::random_id;

const CDC: &str = "postgres_to_kafka";
const COPY: &str = "kafka_to_kafka";
/// The kinds of tasks.
pub(super) const KINDS: [&str; 2] = [CDC, COPY];

#[derive(Template)]
#[template(path = "wizard/start.html")]
struct Start;

/// What every step shows. The templates extend `wizard/base.html`.
struct Frame<'a> {
    cx: &'a Context,
    draft: &'a Draft,
    step: Step,
    /// The problems of this step, once the user has tried to continue from it.
    problems: Vec<Problem>,
    yaml: String,
}

impl<'a> Frame<'a> {
    fn new(cx: &'a Context, draft: &'a Draft, step: Step) -> Self {
        let problems =
            if draft.validated.contains(&step) { draft.problems(step) } else { Vec::new() };
        Self { cx, draft, step, problems, yaml: draft.document.yaml() }
    }

    fn render(&self, step: &impl Template) -> Page {
        self.cx.render(&self.draft.title(), step)
    }
}

pub(crate) async fn create(cx: Arc<Context>) -> Page {
    cx.require("ApplyTask")?;
    let kind = cx.params.get("kind");
    if !cx.is_post || !KINDS.contains(&kind) {
        return cx.render("New task", &Start);
    }
    open(&cx, Draft::new(Document::new(kind), None), Step::Connections)
}

pub(crate) async fn modify(cx: Arc<Context>) -> Page {
    cx.require("ApplyTask")?;
    let task = Status::fetch(&cx, &cx.name()).await?;
    let base = Some((task.id.clone(), task.revision));
    // Edit the document with all defaults filled in, so that changing one key does not change the
    // default of another key.
    let mut draft = Draft::new(Document::of(&task.spec()?), base);
    draft.immutable = task.reported.immutable_keys;
    open(&cx, draft, Step::Objects)
}

fn open(cx: &Context, draft: Draft, step: Step) -> Page {
    let id = random_id();
    cx.session.drafts.insert(&id, Arc::new(Mutex::new(draft)));
    redirect(&step.path(&id))
}

fn find(cx: &Context) -> Result<Arc<Mutex<Draft>>, Failure> {
    cx.require("ApplyTask")?;
    cx.session.drafts.get(&cx.name()).ok_or_else(|| {
        Failure::not_found(
            "this draft",
            "was submitted, or ended with its session or a restart of the console",
        )
        .remedy("check the list of tasks, or start the wizard again")
    })
}

/// Returns the ID and the title of each draft that has been edited.
pub(super) fn unfinished(cx: &Context) -> Vec<(String, String)> {
    let entry = |(id, draft): (String, Arc<Mutex<Draft>>)| {
        // Use a generic title instead of waiting for the lock, which is held throughout a draft's
        // precheck.
        let Ok(draft) = draft.try_lock() else { return Some((id, "Draft".to_owned())) };
        let title = match draft.document.text("name") {
            name if name.is_empty() || draft.base.is_some() => draft.title(),
            name => format!("New task {name}"),
        };
        (draft.document != draft.original).then_some((id, title))
    };
    cx.session.drafts.list().into_iter().filter_map(entry).collect()
}

pub(crate) async fn discard(cx: Arc<Context>) -> Page {
    cx.session.drafts.remove(&cx.name());
    redirect("/")
}

pub(crate) async fn download(cx: Arc<Context>) -> Page {
    super::download(&find(&cx)?.lock().await.document)
}

pub(crate) async fn step(cx: Arc<Context>) -> Page {
    let shared = find(&cx)?;
    let draft = &mut *shared.lock().await;
    let step = Step::named(cx.path.get("step"));
    let step = step.ok_or_else(|| Failure::not_found("this step", "does not exist"))?;
    if !cx.is_post {
        return match step {
            Step::Connections => connections::show(&cx, draft).await,
            Step::Objects => objects::show(&cx, draft).await,
            Step::Mapping => mapping::show(&cx, draft).await,
            Step::Options => options::show(&cx, draft),
            Step::Precheck => precheck::show(&cx, draft),
        };
    }
    let elsewhere = match step {
        Step::Connections => connections::submit(&cx, draft).await?,
        Step::Objects => objects::submit(&cx, draft).await,
        Step::Mapping => mapping::submit(&cx, draft)?,
        Step::Options => options::submit(&cx, draft),
        Step::Precheck => precheck::submit(&cx, draft).await?,
    };
    redirect(&elsewhere.unwrap_or_else(|| destination(&cx, draft, step)))
}

/// Returns the path to which the parameter `go` leads: `next`, a step's name, or the same page.
fn destination(cx: &Context, draft: &mut Draft, step: Step) -> String {
    let target = match cx.params.get("go") {
        "next" => {
            draft.validated.insert(step);
            let next = if cx.path.has("rule") { Some(step) } else { step.next() };
            let has_problem =
                draft.problems(step).iter().any(|problem| mapping::is_on_page(cx, problem));
            if has_problem { None } else { next }
        }
        name => Step::named(name),
    };
    target.map_or_else(|| cx.uri.path().to_owned(), |step| step.path(&cx.name()))
}

/// Returns the wizard's first step, if the wizard has opened the editor for a new connection.
pub(super) fn return_path(cx: &Context) -> Option<String> {
    let id = cx.params.get("draft");
    cx.session.drafts.get(id).map(|_| Step::Connections.path(id))
}

/// Selects a connection that was created from the wizard.
pub(super) async fn adopt_connection(cx: &Context, name: &str) {
    let side = cx.params.get("side");
    if let Some(draft) = cx.session.drafts.get(cx.params.get("draft"))
        && connections::SIDES.contains(&side)
    {
        draft.lock().await.document.set(&format!("{side}.connection"), name);
    }
}
