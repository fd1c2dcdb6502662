//! Converts between the value of a key and the state of its controls.

use serde_json::{Map, Value, json};
use tidewire_document::KeySchema;

use super::{FormControl, FormField};
use crate::document::{EditableDocument, TOKEN_SOURCES};
use crate::params::Params;

/// The choice for a value that the console stores as a cluster secret when the form is saved. Until
/// then, the document holds it inline.
pub(crate) const NEW_SECRET: &str = "new";
/// The choice that removes a secret.
pub(super) const NO_SECRET: &str = "none";
/// The variant of a secret that holds its value inline.
pub(super) const INLINE: &str = "value";
/// The variant of a secret that refers to a stored secret by name.
pub(super) const STORED: &str = "secret";
/// The variant of a start position that is written as one `TOPIC/PARTITION=OFFSET` per line.
pub(super) const OFFSETS: &str = "offsets";

/// The state of a field's controls.
#[derive(Default, PartialEq, Eq, Hash)]
pub(super) struct FieldInput {
    /// The selected options.
    pub(super) chosen: Vec<String>,
    pub(super) text: String,
}

impl FormField {
    /// Returns the name of the text input. Options use the field's path.
    pub(super) fn text_name(&self) -> String {
        match self.control {
            FormControl::Select | FormControl::Secret | FormControl::Pem => {
                format!("{}:value", self.path)
            }
            _ => self.path.clone(),
        }
    }

    /// Returns the name of the hidden input that identifies the default which the page shows.
    pub(super) fn default_name(&self) -> String {
        format!("{}:default", self.path)
    }

    /// Whether the selected option is only the key's default.
    pub(super) fn shows_default(&self, document: &EditableDocument) -> bool {
        matches!(self.control, FormControl::Checkbox | FormControl::Select | FormControl::Cards)
            && !self.required
            && document.get(&self.path).is_none()
    }

    pub(super) fn is_secret(&self) -> bool {
        matches!(self.control, FormControl::Secret | FormControl::Pem)
    }

    pub(super) fn has_options(&self) -> bool {
        use FormControl::{Fixed, List, LongText, Map, Number, Suggest, Text};
        !matches!(self.control, Fixed | Text | LongText | Suggest(_) | Number | List | Map)
    }
}

impl FieldInput {
    /// Returns what a form shows for the document. It never contains an inline secret.
    pub(super) fn shown(field: &FormField, document: &EditableDocument) -> Self {
        if !field.has_options() {
            let text = document.get(&field.path).map(text_of).unwrap_or_default();
            return Self { chosen: Vec::new(), text };
        }
        let (chosen, text) = match document.effective(&field.path) {
            None if field.is_secret() => (vec![NEW_SECRET.to_owned()], String::new()),
            // A stored secret is replaced by typing its new value.
            Some(value) if field.is_secret() && value.get(STORED).is_some() => {
                (vec![NEW_SECRET.to_owned()], String::new())
            }
            None | Some(Value::Bool(false)) => Default::default(),
            Some(Value::Array(entries)) => (entries.iter().map(text_of).collect(), String::new()),
            Some(Value::Object(variant)) => {
                let text = variant
                    .iter()
                    .find(|(name, _)| *name != INLINE && !TOKEN_SOURCES.contains(&name.as_str()))
                    .map(|(_, value)| text_of(value));
                (variant.keys().cloned().collect(), text.unwrap_or_default())
            }
            Some(keyword) => (vec![text_of(&keyword)], String::new()),
        };
        Self { chosen, text }
    }

    /// Reads the state of a field's controls from a submitted form.
    pub(super) fn submitted(field: &FormField, params: &Params) -> Self {
        let chosen = if field.has_options() { params.all(&field.path) } else { Vec::new() };
        let name = field.text_name();
        let is_secret_value = field.is_secret()
            && chosen.iter().any(|choice| choice == NEW_SECRET || choice == INLINE);
        // If the text input would have the name of the options, the control has no text input.
        let text = if field.has_options() && name == field.path {
            ""
        } else if is_secret_value {
            // Spaces can be part of a password.
            params.raw(&name)
        } else {
            params.get(&name)
        };
        Self { chosen, text: text.replace("\r\n", "\n") }
    }

    /// Whether the user has selected OAuth or AWS IAM instead of a password. The settings of those
    /// logins have separate form fields.
    pub(super) fn is_token_source(&self) -> bool {
        self.chosen.iter().any(|choice| TOKEN_SOURCES.contains(&choice.as_str()))
    }

    /// Whether the user has neither typed a secret nor chosen to remove it.
    pub(super) fn keeps_secret(&self) -> bool {
        self.text.is_empty() && self.chosen != [NO_SECRET]
    }

    /// Returns the key's value, or `None` to remove the key. Text that does not have the control's
    /// syntax is kept as a string, for validation to report.
    pub(super) fn value(self, field: &FormField, key: Option<&KeySchema>) -> Option<Value> {
        let Self { chosen, text } = self;
        let choice = chosen.first().map_or("", String::as_str);
        let variants = key.map(KeySchema::variants).unwrap_or_default();
        let has_value = variants.iter().any(|variant| variant.name == choice && variant.has_value);
        let value = match &field.control {
            FormControl::Secret if TOKEN_SOURCES.contains(&choice) => {
                return Some(json!({choice: {}}));
            }
            FormControl::Secret | FormControl::Pem if text.is_empty() || choice == NO_SECRET => {
                return field.required.then(|| json!({STORED: ""}));
            }
            FormControl::Secret | FormControl::Pem if choice == NEW_SECRET => json!({INLINE: text}),
            FormControl::Secret | FormControl::Pem => json!({choice: text}),
            FormControl::Select if choice == OFFSETS => {
                json!({OFFSETS: parse_offsets(&text).unwrap_or_else(|| text.clone().into())})
            }
            FormControl::Select if has_value => json!({choice: text}),
            FormControl::Select | FormControl::Cards | FormControl::OneOf(_) => choice.into(),
            FormControl::Keywords | FormControl::AnyOf(_) => chosen.into(),
            FormControl::Checkbox => (!chosen.is_empty()).into(),
            FormControl::Number => text.parse::<u64>().map_or_else(|_| text.into(), Value::from),
            FormControl::List => split_list(&text).into(),
            FormControl::Map => {
                parse_assignments(&text).map_or_else(|| text.clone().into(), Value::from_iter)
            }
            FormControl::Fixed
            | FormControl::Text
            | FormControl::LongText
            | FormControl::Suggest(_) => text.into(),
        };
        let is_empty = [json!(""), json!([]), json!({})].contains(&value);
        (field.required || !is_empty).then_some(value)
    }
}

fn text_of(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(entries) => entries.iter().map(text_of).collect::<Vec<_>>().join(", "),
        Value::Object(keys) => keys
            .iter()
            .flat_map(|(name, value)| assignment_lines(name, value))
            .collect::<Vec<_>>()
            .join("\n"),
        other => other.to_string(),
    }
}

/// Returns `name=value`, or a line `name/key=value` for each key of an object.
fn assignment_lines(name: &str, value: &Value) -> Vec<String> {
    match value.as_object() {
        Some(inner) => inner.iter().map(|(key, value)| format!("{name}/{key}={value}")).collect(),
        None => vec![format!("{name}={}", text_of(value))],
    }
}

/// Splits a list at line breaks and commas, including full-width ones, except inside double quotes
/// and the brackets of a regular expression. Trims the entries, and omits empty ones.
fn split_list(text: &str) -> Vec<String> {
    let mut entries = Vec::new();
    let mut current = String::new();
    let mut is_quoted = false;
    let mut open_brackets = 0_usize;
    for c in text.chars() {
        match c {
            '"' => is_quoted = !is_quoted,
            '{' | '[' | '(' if !is_quoted => open_brackets += 1,
            '}' | ']' | ')' if !is_quoted => open_brackets = open_brackets.saturating_sub(1),
            ',' | '，' | '\n' if !is_quoted && open_brackets == 0 => {
                entries.push(std::mem::take(&mut current));
                continue;
            }
            _ => {}
        }
        current.push(c);
    }
    entries.push(current);
    let trimmed = entries.iter().map(|entry| entry.trim());
    trimmed.filter(|entry| !entry.is_empty()).map(str::to_owned).collect()
}

/// Parses one `NAME=VALUE` per line, or returns `None` if a line that is not blank has no `=`.
fn parse_assignments(text: &str) -> Option<Vec<(&str, &str)>> {
    let lines = text.lines().filter(|line| !line.trim().is_empty());
    lines
        .map(|line| line.split_once('=').map(|(name, value)| (name.trim(), value.trim())))
        .collect()
}

/// Parses entries of the form `TOPIC/PARTITION=OFFSET` into `{TOPIC: {PARTITION: OFFSET}}`, or
/// returns `None` if one has another form.
fn parse_offsets(text: &str) -> Option<Value> {
    let mut topics = Map::new();
    for (name, offset) in parse_assignments(&text.replace(',', "\n"))? {
        let (topic, partition) = name.split_once('/')?;
        topics.entry(topic).or_insert(Value::Null)[partition] = offset.parse::<i64>().ok()?.into();
    }
    Some(topics.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commas_of_an_expression_separate_nothing() {
        assert_eq!(
            split_list(r#"card\d{1,3}, "a,b"，[x,y]"#),
            [r"card\d{1,3}", "\"a,b\"", "[x,y]"]
        );
    }
}
