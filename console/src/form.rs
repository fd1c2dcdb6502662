//! Forms that edit a [`EditableDocument`].
//!
//! A page lists its [`FormField`]s with their labels. Choices, defaults, dependencies between
//! fields and all validation come from the document's schema. `hints` has the text below each
//! field, `input` converts between a key's value and what the browser shows, and `view` renders the
//! fields with their problems.

mod hints;
mod input;
#[cfg(test)]
pub(crate) mod tests;
mod view;

use tidewire_shared::documents::key_path::is_within;

use self::input::FieldInput;
pub(crate) use self::input::NEW_SECRET;
pub(crate) use self::view::FormView;
use crate::document::{EditableDocument, digest};
use crate::params::Params;

/// How a key is edited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FormControl {
    /// Shown, but not editable.
    Fixed,
    Text,
    /// Text that may have several lines.
    LongText,
    /// Text with suggestions from the `datalist` element with this ID.
    Suggest(&'static str),
    /// An integer, or a keyword such as `auto`.
    Number,
    /// A list, separated by commas.
    List,
    /// A mapping, with one `NAME=VALUE` per line.
    Map,
    Checkbox,
    /// One of the schema's variants, with a second input for those that have a value.
    Select,
    /// Like `Select`, with every description visible.
    Cards,
    /// Any number of the schema's keywords.
    Keywords,
    /// One of the given objects, as name and label.
    OneOf(Vec<(String, String)>),
    /// Any number of the given objects.
    AnyOf(Vec<(String, String)>),
    /// A secret value, or a reference to one.
    Secret,
    /// Like `Secret`, for a certificate or key.
    Pem,
}

/// One key of a document in a form.
#[derive(Clone, Debug)]
pub(crate) struct FormField {
    pub(crate) path: String,
    label: &'static str,
    pub(crate) control: FormControl,
    /// Whether the field is read-only because the task has run.
    is_locked: bool,
    required: bool,
    /// A choice of the schema that this form does not offer.
    omitted: Option<&'static str>,
}

pub(crate) fn field(
    path: impl Into<String>,
    label: &'static str,
    control: FormControl,
) -> FormField {
    FormField {
        path: path.into(),
        label,
        control,
        is_locked: false,
        required: false,
        omitted: None,
    }
}

impl FormField {
    /// Stores an empty input as an empty value, so that validation reports it at this field.
    pub(crate) fn required(self) -> Self {
        Self { required: true, ..self }
    }

    pub(crate) fn without(self, choice: &'static str) -> Self {
        Self { omitted: Some(choice), ..self }
    }

    /// Writes the field's submitted value into the document, unless the user has left it unchanged.
    fn apply(&self, document: &mut EditableDocument, params: &Params) {
        let input = FieldInput::submitted(self, params);
        // Leave the key unset if the user kept the default that the page showed. Another field may
        // have changed the default since.
        if self.shows_default(document) && params.get(&self.default_name()) == digest(&input) {
            return;
        }

        let shown = FieldInput::shown(self, document);
        let is_missing = self.required && document.get(&self.path).is_none();
        // Skip the OAuth or AWS IAM fields unless that login is selected, because they would
        // overwrite the password.
        let is_of_other_login = document
            .condition(&self.path)
            .is_some_and(|(on, values)| on == "password" && values != params.all(&on));
        // An untouched field keeps its value, even one that the control cannot express.
        let is_untouched = input.chosen == shown.chosen
            && [&*shown.text, shown.text.trim()].contains(&&*input.text);
        if self.control == FormControl::Fixed || is_of_other_login || (is_untouched && !is_missing)
        {
            return;
        }
        let switches_login =
            input.chosen != shown.chosen && (input.is_token_source() || shown.is_token_source());
        // A form never shows a secret's value, so an empty input keeps that value. A token source
        // that stays selected is kept too, because its settings have their own fields.
        if self.is_secret()
            && !is_missing
            && !switches_login
            && (input.keeps_secret() || input.is_token_source())
        {
            return;
        }

        match input.value(self, document.key(&self.path).as_ref()) {
            Some(value) if self.has_options() => document.choose(&self.path, value),
            // Typed text is always stored, because the default of some keys depends on others.
            Some(value) => document.set(&self.path, value),
            None => document.remove(&self.path),
        }
    }
}

/// Fields under a heading.
#[derive(Clone, Debug)]
pub(crate) struct FieldGroup {
    title: &'static str,
    /// Whether the group starts collapsed, unless it has a problem.
    is_advanced: bool,
    pub(crate) fields: Vec<FormField>,
}

pub(crate) fn group(
    title: &'static str,
    fields: impl IntoIterator<Item = FormField>,
) -> FieldGroup {
    FieldGroup { title, is_advanced: false, fields: fields.into_iter().collect() }
}

impl FieldGroup {
    pub(crate) fn advanced(self) -> Self {
        Self { is_advanced: true, ..self }
    }
}

/// Makes the fields read-only that lie within `immutable` keys.
pub(crate) fn lock(mut groups: Vec<FieldGroup>, immutable: &[String]) -> Vec<FieldGroup> {
    for field in groups.iter_mut().flat_map(|group| &mut group.fields) {
        if immutable.iter().any(|key| is_within(&field.path, key)) {
            field.control = FormControl::Fixed;
            field.is_locked = true;
        }
    }
    groups
}

/// Writes a submitted form into the document.
pub(crate) fn apply(groups: &[FieldGroup], document: &mut EditableDocument, params: &Params) {
    groups.iter().flat_map(|group| &group.fields).for_each(|field| field.apply(document, params));
}
