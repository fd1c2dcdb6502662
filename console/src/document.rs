//! Helpers for forms that edit a [`EditableDocument`]: the documents of a task, additional
//! validation problems, and the detection of concurrent edits.
//!
//! Forms change only the keys that they show, so all other settings survive an edit.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use tidewire_client::CommandError;
pub(crate) use tidewire_document::edit::{EditableDocument, TOKEN_SOURCES};
use tidewire_document::{ApiVersion, DocumentProblem, DocumentResource, ExplainedDocument};
use tidewire_shared::TaskSpec;

use crate::params::Params;

/// Returns a task's document with all defaults filled in. Forms edit this document, so that
/// changing one key does not change the default of another key.
pub(crate) fn complete_document(spec: &TaskSpec) -> EditableDocument {
    or_v1(EditableDocument::of(ExplainedDocument::in_version(spec, ApiVersion::V2)), spec)
}

/// Returns a task's document without the keys that have their defaults.
pub(crate) fn short_document(spec: &TaskSpec) -> EditableDocument {
    or_v1(EditableDocument::shortest(spec), spec)
}

/// Returns the short form of an edited task. An invalid document has none, and stays as it is.
pub(crate) fn shortened(document: &EditableDocument) -> EditableDocument {
    match document.parse() {
        Ok(DocumentResource::Task(spec)) => short_document(&spec),
        _ => document.clone(),
    }
}

/// Returns `v2` if it has all settings of the task, and otherwise the task's `tidewire/v1`
/// document.
fn or_v1(v2: EditableDocument, spec: &TaskSpec) -> EditableDocument {
    let v1 = EditableDocument::of(spec);
    match v2.parse() {
        Ok(DocumentResource::Task(parsed)) if EditableDocument::of(&parsed) == v1 => v2,
        _ => v1,
    }
}

/// Returns a problem that the document's rules cannot find, such as a name that is in use.
pub(crate) fn problem(path: &str, problem: &str, remedy: &str) -> DocumentProblem {
    let [path, problem, remedy] = [path, problem, remedy].map(str::to_owned);
    DocumentProblem { line: 0, column: 0, path, problem, remedy }
}

/// Hashes the data that a form shows, so that its submission can detect a concurrent change.
pub(crate) fn digest(shown: impl Hash) -> String {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(shown).to_string()
}

/// Refuses a form whose hidden field `digest` differs from `current`.
pub(crate) fn check_digest(params: &Params, current: &str) -> Result<(), CommandError> {
    if params.get("digest") == current {
        return Ok(());
    }
    Err(CommandError::refused(
        "this page",
        "is out of date, because the settings were changed elsewhere",
    )
    .remedy("reload the page, and repeat your edits"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(version: &str) -> TaskSpec {
        let text = format!(
            "{{apiVersion: tidewire/{version}, kind: postgres_to_kafka, name: shop, \
             source: {{url: 'postgres://tidewire@db1/shop'}}, target: {{brokers: ['k1:9092']}}, \
             objects: [{{tables: ['public.*']}}]}}"
        );
        tidewire_document::Document::parse(&text).unwrap().spec
    }

    #[test]
    fn edited_task_is_short_and_keeps_its_other_settings() {
        let mut document = complete_document(&task("v2"));
        let yaml = shortened(&document).yaml();
        assert!(yaml.starts_with("apiVersion: tidewire/v2\n"), "{yaml}");
        assert_eq!(yaml.lines().count(), 11, "{yaml}");

        // The default dead-letter topic is named after the topic of the first rule.
        document.set("objects[0].topic", "cdc.{table}");
        assert_eq!(shortened(&document).text("onBadRecord.deadLetterTopic"), "shop.dead-letters");
    }

    #[test]
    fn task_of_v1_gets_no_default_of_v2() {
        let spec = task("v1");
        let short = shortened(&complete_document(&spec));
        assert_eq!(short.text("apiVersion"), "tidewire/v2");
        assert!(matches!(short.parse(), Ok(DocumentResource::Task(parsed)) if parsed == spec));
    }

    #[test]
    fn document_that_would_lose_a_setting_is_replaced_by_v1() {
        let spec = task("v1");
        let mut lossy = short_document(&spec);
        lossy.remove("format");
        assert_eq!(or_v1(lossy, &spec), EditableDocument::of(&spec));
    }
}
