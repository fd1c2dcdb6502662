//! The wizard that creates or modifies a task.
//!
//! Its state is a [`WizardDraft`] in the session. Every button submits the current step, which is
//! saved whether or not it is valid, and then redirects. Only Next requires a valid step.
//!
//! A form names its fields by the positions of rules and masks. Those positions hold for as long as
//! its page is open: the page's own edits move nothing, and a page is refused once another has
//! changed what it shows.

mod columns;
mod connections;
mod coverage;
mod draft;
mod mapping;
mod masks;
mod objects;
mod options;
mod precheck;
mod selection;

use std::sync::Arc;

use askama::Template;
use tidewire_client::CommandError;
use tidewire_document::DocumentProblem;
use tokio::sync::Mutex;

pub(crate) use self::draft::WizardDraft;
use self::draft::{TaskSide, WizardStep};
use super::task::ReportedTask;
use crate::context::{PageResult, RequestContext, redirect};
use crate::document::{EditableDocument, complete_document};
use crate::session::random_id;

const CDC: &str = "postgres_to_kafka";
const COPY: &str = "kafka_to_kafka";
/// The kinds of tasks.
pub(super) const KINDS: [&str; 2] = [CDC, COPY];

#[derive(Template)]
#[template(path = "wizard/start.html")]
struct Start;

/// What every step shows. The templates extend `wizard/base.html`.
struct WizardFrame<'a> {
    cx: &'a RequestContext,
    draft: &'a WizardDraft,
    step: WizardStep,
    /// The problems of this step, once the user has tried to continue from it.
    problems: Vec<DocumentProblem>,
    yaml: String,
    digest: String,
    /// Identifies this rendering of the page in the forms that it sends.
    view: String,
}

impl<'a> WizardFrame<'a> {
    fn new(cx: &'a RequestContext, draft: &'a WizardDraft, step: WizardStep) -> Self {
        let problems =
            if draft.validated.contains(&step) { draft.problems(step) } else { Vec::new() };
        let yaml = draft.shown(&draft.document).yaml();
        Self { cx, draft, step, problems, yaml, digest: draft.digest(step), view: random_id() }
    }

    fn render(&self, step: &impl Template) -> PageResult {
        self.cx.render(&self.draft.title(), step)
    }
}

pub(crate) async fn create(cx: Arc<RequestContext>) -> PageResult {
    cx.require("ApplyTask")?;
    let kind = cx.params.get("kind");
    if !cx.is_post || !KINDS.contains(&kind) {
        return cx.render("New task", &Start);
    }
    open(&cx, WizardDraft::new(EditableDocument::new(kind), None), WizardStep::Connections)
}

pub(crate) async fn modify(cx: Arc<RequestContext>) -> PageResult {
    cx.require("ApplyTask")?;
    let task = ReportedTask::fetch(&cx, &cx.name()).await?;
    let base = Some((task.id.clone(), task.revision));
    let mut draft = WizardDraft::new(complete_document(&task.spec()?), base);
    draft.immutable = task.reported.immutable_keys;
    open(&cx, draft, WizardStep::Objects)
}

fn open(cx: &RequestContext, draft: WizardDraft, step: WizardStep) -> PageResult {
    let id = random_id();
    cx.session.drafts.insert(&id, Arc::new(Mutex::new(draft)));
    redirect(&step.path(&id))
}

fn find(cx: &RequestContext) -> Result<Arc<Mutex<WizardDraft>>, CommandError> {
    cx.require("ApplyTask")?;
    cx.session.drafts.get(&cx.name()).ok_or_else(|| {
        CommandError::not_found(
            "this draft",
            "was submitted, or ended with its session or a restart of the console",
        )
        .remedy("check the list of tasks, or start the wizard again")
    })
}

/// Returns the ID and the title of each draft that has been edited.
pub(super) fn unfinished(cx: &RequestContext) -> Vec<(String, String)> {
    let drafts = cx.session.drafts.list();
    drafts.into_iter().filter_map(|(id, draft)| Some((id, title_if_changed(&draft)?))).collect()
}

fn title_if_changed(draft: &Mutex<WizardDraft>) -> Option<String> {
    // Use a generic title instead of waiting for the lock, which is held throughout a draft's
    // precheck.
    let Ok(draft) = draft.try_lock() else { return Some("Draft".to_owned()) };
    let title = match draft.document.text("name") {
        name if name.is_empty() || draft.base.is_some() => draft.title(),
        name => format!("New task {name}"),
    };
    (draft.document != draft.original).then_some(title)
}

pub(crate) async fn discard(cx: Arc<RequestContext>) -> PageResult {
    cx.session.drafts.remove(&cx.name());
    redirect("/")
}

pub(crate) async fn download(cx: Arc<RequestContext>) -> PageResult {
    let shared = find(&cx)?;
    let draft = shared.lock().await;
    super::download(&draft.shown(&draft.document))
}

pub(crate) async fn step(cx: Arc<RequestContext>) -> PageResult {
    let shared = find(&cx)?;
    let draft = &mut *shared.lock().await;
    let step = WizardStep::named(cx.path.get("step"));
    let step = step.ok_or_else(|| CommandError::not_found("this step", "does not exist"))?;
    if !cx.is_post {
        return match step {
            WizardStep::Connections => connections::show(&cx, draft).await,
            WizardStep::Objects => objects::show(&cx, draft).await,
            WizardStep::Mapping => mapping::show(&cx, draft).await,
            WizardStep::Options => options::show(&cx, draft),
            WizardStep::Precheck => precheck::show(&cx, draft),
        };
    }

    draft.check_current(step, &cx.params)?;
    // A step returns a path if the pressed button leads to a page other than that of `go`.
    let other_page = match step {
        WizardStep::Connections => connections::submit(&cx, draft).await,
        WizardStep::Objects => Ok(objects::submit(&cx, draft).await),
        WizardStep::Mapping => mapping::submit(&cx, draft),
        WizardStep::Options => Ok(options::submit(&cx, draft)),
        WizardStep::Precheck => match precheck::confirmation(&cx, draft) {
            Some(page) => return page,
            None => precheck::submit(&cx, draft).await,
        },
    };
    // A step that fails may have saved its fields first.
    draft.record_submission(step, &cx.params);

    let path = other_page?.unwrap_or_else(|| destination(&cx, draft, step));
    if let Some(rule) = cx.path.number("rule")
        && path != cx.uri.path()
    {
        draft.masks.close(rule);
    }
    redirect(&path)
}

/// Returns the path to which the parameter `go` leads: `next`, a step's name, or the same page.
fn destination(cx: &RequestContext, draft: &mut WizardDraft, step: WizardStep) -> String {
    let target = match cx.params.get("go") {
        "next" => {
            draft.validated.insert(step);
            // From a rule's own page, Next returns to the step's list of rules.
            let next = if cx.path.has("rule") { Some(step) } else { step.next() };
            let has_problem =
                draft.problems(step).iter().any(|problem| mapping::is_on_page(cx, problem));
            if has_problem { None } else { next }
        }
        name => WizardStep::named(name),
    };
    target.map_or_else(|| cx.uri.path().to_owned(), |step| step.path(&cx.name()))
}

/// Returns the wizard's first step, if the wizard has opened the editor for a new connection.
pub(super) fn return_path(cx: &RequestContext) -> Option<String> {
    let id = cx.params.get("draft");
    cx.session.drafts.get(id).map(|_| WizardStep::Connections.path(id))
}

/// Selects a connection that was created from the wizard.
pub(super) async fn adopt_connection(cx: &RequestContext, name: &str) {
    if let Some(draft) = cx.session.drafts.get(cx.params.get("draft"))
        && let Some(side) = TaskSide::named(cx.params.get("side"))
    {
        draft.lock().await.document.set(&format!("{side}.connection"), name);
    }
}
