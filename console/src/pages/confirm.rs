//! The page that states what an action destroys, and asks for confirmation.

use askama::Template;

use crate::context::{PageResult, RequestContext};
use crate::format::FormatText;

#[derive(Template)]
#[template(path = "confirm.html")]
pub(super) struct Confirmation<'a> {
    cx: &'a RequestContext,
    /// The label of the button, such as `Delete task`.
    action: &'static str,
    name: String,
    /// The heading, if it is not `action` followed by `name`. Backticks enclose identifiers.
    question: Option<String>,
    effects: Vec<String>,
    /// Where Cancel leads.
    back: String,
    /// Whether the user must type `name`.
    asks_for_name: bool,
    /// Fields of an earlier form, to be sent again.
    hidden: Vec<(&'static str, String)>,
}

impl<'a> Confirmation<'a> {
    /// Confirms `action` on the object in the request's path.
    pub(super) fn new(
        cx: &'a RequestContext,
        action: &'static str,
        back: impl Into<String>,
    ) -> Self {
        Self {
            cx,
            action,
            name: cx.name(),
            question: None,
            effects: Vec::new(),
            back: back.into(),
            asks_for_name: false,
            hidden: Vec::new(),
        }
    }

    pub(super) fn subject(self, name: String) -> Self {
        Self { name, ..self }
    }

    pub(super) fn with_question(self, question: impl Into<String>) -> Self {
        Self { question: Some(question.into()), ..self }
    }

    pub(super) fn asking_for_name(self) -> Self {
        Self { asks_for_name: true, ..self }
    }

    pub(super) fn with_field(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.hidden.push((name, value.into()));
        self
    }

    /// Sends these parameters of the request again.
    pub(super) fn repeating(self, names: impl IntoIterator<Item = &'static str>) -> Self {
        let params = &self.cx.params;
        let given = names.into_iter().filter(|name| params.has(name));
        given.fold(self, |page, name| page.with_field(name, params.get(name)))
    }

    /// Whether the request is this page's form, filled in correctly.
    pub(super) fn is_given(&self) -> bool {
        self.is_submitted() && (!self.asks_for_name || self.cx.params.get("confirm") == self.name)
    }

    fn is_submitted(&self) -> bool {
        self.cx.is_post && self.cx.params.has("confirm")
    }

    pub(super) fn ask(self, effects: impl IntoIterator<Item = impl Into<String>>) -> PageResult {
        let page = Self { effects: effects.into_iter().map(Into::into).collect(), ..self };
        page.cx.render(page.action, &page)
    }
}
