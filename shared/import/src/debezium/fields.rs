//! Translates Kafka Connect's MaskField and ReplaceField, which see the columns only in a flattened
//! row.

use std::collections::BTreeMap;

use fancy_regex::escape;
use serde_json::{Value, json};

use crate::translation::ConnectorTranslation;

/// What the transforms do to the columns of all tables.
#[derive(Default)]
pub(super) struct FieldTransforms {
    pub(super) masks: Vec<Value>,
    pub(super) include: Vec<String>,
    pub(super) exclude: Vec<String>,
    /// The new names by column.
    pub(super) renames: BTreeMap<String, String>,
}

impl FieldTransforms {
    /// Whether a ReplaceField has changed the row, so that a later transform sees other fields.
    pub(super) fn is_replaced(&self) -> bool {
        !(self.include.is_empty() && self.exclude.is_empty() && self.renames.is_empty())
    }

    /// Translates the MaskField whose properties start with `prefix`.
    pub(super) fn mask(&mut self, translation: &mut ConnectorTranslation<'_>, prefix: &str) {
        let key = format!("{prefix}fields");
        let names = translation.list(&key);
        if names.is_empty() || names.iter().any(|name| is_added(translation, name)) {
            translation.refuse(&key, "must name columns", "list only columns of the tables");
        }
        let text = translation.text_or_empty(&format!("{prefix}replacement")).unwrap_or_default();
        translation
            .ignore(&format!("{prefix}replace.null.with.default"), "the mask leaves NULL as it is");
        let mask = json!({"matching": expressions(&names), "replace": text, "keepNull": true});
        // A later transform overwrites an earlier one, whereas a task applies the first matching
        // mask.
        self.masks.insert(0, mask);
    }

    /// Translates the ReplaceField whose properties start with `prefix`. It selects and renames
    /// columns, and may remove the fields that ExtractNewRecordState has added.
    pub(super) fn replace(&mut self, translation: &mut ConnectorTranslation<'_>, prefix: &str) {
        let key = |name: &str| format!("{prefix}{name}");
        translation.rename(&key("blacklist"), &key("exclude"));
        translation.rename(&key("whitelist"), &key("include"));
        translation.only_default(&key("replace.null.with.default"), "true", "remove it");

        let include = translation.list(&key("include"));
        let exclude = translation.list(&key("exclude"));
        for entry in translation.list(&key("renames")) {
            match entry.split_once(':').filter(|(old, _)| !is_added(translation, old)) {
                Some((old, new)) => {
                    self.renames.insert(old.to_owned(), new.to_owned());
                }
                None => translation.refuse(
                    &key("renames"),
                    format!("`{entry}` renames no column"),
                    "use COLUMN:NAME",
                ),
            }
            translation.warn(format!(
                "{}: the task also renames a column in the record key, where the transform does not; do not \
                 take over if one of these is a key column",
                key("renames")
            ));
        }

        let is_kept = |name: &str| {
            let lists = |names: &[String]| names.iter().any(|listed| listed == name);
            !lists(&exclude) && (include.is_empty() || lists(&include))
        };
        if is_added(translation, DELETED) && !is_kept(DELETED) {
            translation.refuse(
                &key("type"),
                "removes the field `__deleted`",
                "keep it, or handle deletes in another mode",
            );
        }

        let [include_columns, exclude_columns] = [&include, &exclude].map(|names| {
            let columns = names.iter().filter(|name| !is_added(translation, name));
            expressions(&columns.cloned().collect::<Vec<_>>())
        });
        if !include.is_empty()
            && (include_columns.is_empty() || translation.has("column.include.list"))
        {
            translation.refuse(
                &key("include"),
                "must be the only list of included columns",
                "use column.include.list",
            );
        }
        self.include = include_columns;
        self.exclude = exclude_columns;

        if let Some(added) = translation.document.entry(ADDED_FIELDS).as_array_mut() {
            added.retain(|field| field["name"].as_str().is_some_and(is_kept));
        }
    }
}

const DELETED: &str = "__deleted";
const ADDED_FIELDS: &str = "format.flatten.fields";

/// Whether ExtractNewRecordState adds a field of this name to the columns.
fn is_added(translation: &ConnectorTranslation<'_>, name: &str) -> bool {
    let mut added = translation.document.get(ADDED_FIELDS).as_array().into_iter().flatten();
    added.any(|field| field["name"] == name)
        || (name == DELETED && translation.document.get("format.flatten.deletes") == "rewrite")
}

/// Returns an expression for each column name, which matches that column in any table.
fn expressions(columns: &[String]) -> Vec<String> {
    columns.iter().map(|column| format!(r".*\.{}", escape(column))).collect()
}
