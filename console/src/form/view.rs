//! Renders a form, with each problem at its field.

use askama::Template;
use askama::filters::HtmlSafe;
use serde_json::Value;
use tidewire_document::DocumentProblem;
use tidewire_shared::documents::key_path::is_within;

use super::input::{FieldInput, INLINE, NEW_SECRET, NO_SECRET, OFFSETS, STORED};
use super::{FieldGroup, FormControl, FormField};
use crate::document::{EditableDocument, TOKEN_SOURCES, digest};
use crate::format::FormatText;
use crate::params::Params;

/// The choices of a secret: value, label and description.
pub(super) const SECRET_SOURCES: [[&str; 3]; 5] = [
    [NEW_SECRET, "New value", "Enter the value. It is stored encrypted, and never shown again."],
    [STORED, "Stored secret", "Enter the name of a secret on the Secrets page."],
    ["env", "Environment variable", "Enter the name of a variable that the servers may read."],
    ["file", "File", "Enter the path of a file that the servers may read."],
    [INLINE, "Unencrypted value", "The value is saved in plain text in the coordinators' log."],
];

/// The fields of a form. The page supplies the `form` element and the buttons.
#[derive(Template)]
#[template(path = "form.html")]
pub(crate) struct FormView {
    /// Problems that belong to none of the fields.
    other_problems: Vec<String>,
    groups: Vec<GroupView>,
}

impl HtmlSafe for FormView {}

struct GroupView {
    title: &'static str,
    is_advanced: bool,
    fields: Vec<FieldView>,
}

impl GroupView {
    fn has_errors(&self) -> bool {
        self.fields.iter().any(|view| !view.errors.is_empty())
    }
}

struct FieldView {
    field: FormField,
    text_name: String,
    text: String,
    /// Shown in the text input while it is empty.
    hint: String,
    help: String,
    options: Vec<OptionView>,
    is_checked: bool,
    /// The value of the input [`FormField::default_name`].
    shown_default: Option<String>,
    /// The field on which this one depends, and the values for which it is shown.
    only_with: Option<(String, String)>,
    applies: bool,
    errors: Vec<String>,
}

struct OptionView {
    value: String,
    label: String,
    description: String,
    is_selected: bool,
    /// The type of the text input that this option needs, or empty if it needs none.
    input: &'static str,
}

impl FormView {
    /// Builds the form for `document`, with each problem at its field. `submitted` keeps the chosen
    /// source of a secret, which the document does not record.
    pub(crate) fn new(
        groups: Vec<FieldGroup>,
        document: &EditableDocument,
        submitted: &Params,
        problems: &[DocumentProblem],
    ) -> Self {
        let view = |FieldGroup { title, is_advanced, fields }| {
            let fields = fields.into_iter().map(|field| FieldView::new(field, document, submitted));
            GroupView { title, is_advanced, fields: fields.collect() }
        };
        let mut groups: Vec<_> = groups.into_iter().map(view).collect();
        let mut other_problems = Vec::new();
        for DocumentProblem { path, problem, remedy, .. } in problems {
            let mut fields = groups.iter_mut().flat_map(|group| &mut group.fields);
            match fields.find(|view| is_within(path, &view.field.path)) {
                Some(view) => view.add_error(problem, remedy, document.get(path)),
                None => other_problems.push(format!("`{path}`: {problem}; {remedy}")),
            }
        }
        Self { other_problems, groups }
    }
}

impl FieldView {
    fn new(field: FormField, document: &EditableDocument, submitted: &Params) -> Self {
        let shown = FieldInput::shown(&field, document);
        let shown_default = field.shows_default(document).then(|| digest(&shown));
        let FieldInput { mut chosen, text } = shown;
        if field.is_secret() && submitted.has(&field.path) {
            chosen = submitted.all(&field.path);
        }

        let hint = match document.default(&field.path) {
            _ if field.is_secret() && document.get(&field.path).is_some() => "Unchanged".to_owned(),
            _ if field.control == FormControl::Map => "name=value".to_owned(),
            _ if field.control == FormControl::Select => String::new(),
            Some(Value::String(default)) => default,
            Some(Value::Number(default)) => default.to_string(),
            _ => String::new(),
        };

        let mut options = options(&field, document, &chosen);
        options.retain(|option| Some(option.value.as_str()) != field.omitted);
        if !document.text(&format!("{}.{STORED}", field.path)).is_empty()
            && let Some(option) = options.iter_mut().find(|option| option.value == NEW_SECRET)
        {
            let is_password = field.path.to_lowercase().ends_with("password");
            option.label = format!("Replace {}", if is_password { "password" } else { "value" });
        }

        Self {
            text_name: field.text_name(),
            text,
            hint,
            help: field.hint(document),
            options,
            is_checked: !chosen.is_empty(),
            shown_default,
            only_with: document.condition(&field.path).map(|(path, on)| (path, on.join(" "))),
            applies: document.applies(&field.path),
            errors: Vec::new(),
            field,
        }
    }

    /// Adds a validation problem. `value` is the key's value in the document. The message is
    /// replaced where the document's wording would not fit the form's syntax.
    fn add_error(&mut self, problem: &str, remedy: &str, value: Option<&Value>) {
        let text = value.and_then(Value::as_str);
        self.errors.push(match self.field.control {
            _ if text == Some("") => "Provide a value.".to_owned(),
            // Clear the text, because it may be a password that was typed in the place of a name.
            _ if self.field.is_secret() && self.input_type() == "text" => {
                self.text.clear();
                "This is not a valid name or path. To enter the value itself, choose the first option.".to_owned()
            }
            FormControl::Map if text.is_some() => "Write one `NAME=VALUE` per line.".to_owned(),
            _ if text.is_some() && self.selected().is_some_and(|option| option.value == OFFSETS) => {
                "Use the form `orders/0=120, orders/1=95`.".to_owned()
            }
            _ => format!("{}; {remedy}", problem.sentence()),
        });
    }

    fn selected(&self) -> Option<&OptionView> {
        self.options.iter().find(|option| option.is_selected)
    }

    /// Returns the type of the text input beside a `select`, or an empty string to hide it.
    fn input_type(&self) -> &'static str {
        self.selected().map_or("", |option| option.input)
    }

    fn has_text_input(&self) -> bool {
        self.options.iter().any(|option| !option.input.is_empty())
    }
}

/// Returns a field's options, with those in `chosen` selected.
fn options(field: &FormField, document: &EditableDocument, chosen: &[String]) -> Vec<OptionView> {
    let variants = document.key(&field.path).map(|key| key.variants()).unwrap_or_default();
    let option = |value: &str, label: &str, description: &str, input| OptionView {
        value: value.to_owned(),
        label: label.to_owned(),
        description: description.to_owned(),
        is_selected: chosen.iter().any(|choice| choice == value),
        input,
    };
    match &field.control {
        FormControl::OneOf(objects) | FormControl::AnyOf(objects) => {
            objects.iter().map(|(name, label)| option(name, label, "", "")).collect()
        }
        FormControl::Secret | FormControl::Pem => {
            let sources = SECRET_SOURCES.map(|[value, label, description]| {
                let is_hidden = [NEW_SECRET, INLINE].contains(&value);
                option(value, label, description, if is_hidden { "password" } else { "text" })
            });
            let none = (!field.required).then(|| option(NO_SECRET, "None", "", ""));
            let tokens = TOKEN_SOURCES
                .into_iter()
                .zip(["OAuth token", "AWS IAM token"])
                .filter(|(name, _)| variants.iter().any(|variant| variant.name == *name))
                .map(|(name, label)| option(name, label, field.choice_hint(document, name), ""));
            sources.into_iter().chain(tokens).chain(none).collect()
        }
        _ => {
            let options = variants.iter().map(|variant| {
                option(
                    &variant.name,
                    &variant.name.label(),
                    field.choice_hint(document, &variant.name),
                    if variant.has_value { "text" } else { "" },
                )
            });
            options.collect()
        }
    }
}
