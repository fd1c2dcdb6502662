//! The table in which the user selects and renames the columns of a rule that has one table.

use serde_json::{Map, Value};
use tidewire_client::Admin;
use tidewire_document::{parse_table_reference, quote_identifier};
use tidewire_proto::admin::v1::DiscoverColumnsRequest;
use tidewire_proto::connection::v1::ColumnRow;
use tidewire_proto::task::v1::TableName;

use super::WizardDraft;
use crate::context::RequestContext;
use crate::document::EditableDocument;
use crate::params::Params;

/// The columns of the table whose rule is being edited.
#[derive(Debug)]
pub(super) struct ColumnList {
    table: String,
    found: Vec<ColumnRow>,
    /// Whether the rule had an `include` list, which also leaves out the columns that are added
    /// later. The document cannot record this while every column is cleared.
    pub(super) includes: bool,
}

/// One row of the table.
pub(super) struct ColumnOption {
    /// The column at the source. Its type is empty if the rule names a column that the source does
    /// not have.
    pub(super) source: ColumnRow,
    pub(super) is_replicated: bool,
    pub(super) alias: String,
}

/// Returns a rule's columns, or nothing if they cannot be listed. The user then types their names.
pub(super) async fn list(
    cx: &RequestContext,
    draft: &mut WizardDraft,
    rule: usize,
    entries: &[String],
) -> Vec<ColumnOption> {
    let [entry] = entries else { return Vec::new() };
    if draft.is_copy() {
        return Vec::new();
    }
    if draft.columns.as_ref().is_none_or(|list| list.table != *entry) {
        let found = discover(cx, &draft.document, entry).await.unwrap_or_default();
        let [include, ..] = paths(rule);
        let includes = !draft.document.list(&include).is_empty();
        draft.columns = Some(ColumnList { table: entry.clone(), found, includes });
    }
    let found = draft.columns.iter().flat_map(|list| list.found.clone()).collect();
    rows(&draft.document, rule, found)
}

async fn discover(
    cx: &RequestContext,
    document: &EditableDocument,
    entry: &str,
) -> Option<Vec<ColumnRow>> {
    let (schema, table) = parse_table_reference(entry).ok()?;
    let request = DiscoverColumnsRequest {
        name: document.get("source.connection")?.as_str()?.to_owned(),
        database: document.text("source.database").to_owned(),
        table: Some(TableName { schema: schema?, table }),
    };
    Some(cx.reader().call("source", request, Admin::discover_columns).await.ok()?.columns)
}

/// Returns the paths of a rule's included columns, excluded columns and aliases.
fn paths(rule: usize) -> [String; 3] {
    ["columns.include", "columns.exclude", "rename.columns"]
        .map(|key| format!("objects[{rule}].{key}"))
}

/// Returns a row for each column in `found`, and for each further column that the rule names.
/// Returns no rows if `found` is empty.
fn rows(document: &EditableDocument, rule: usize, mut found: Vec<ColumnRow>) -> Vec<ColumnOption> {
    let [include, exclude, aliases] = paths(rule);
    let [include, exclude] = [include, exclude].map(|path| {
        let names = document
            .list(&path)
            .iter()
            .filter_map(|entry| parse_table_reference(entry.as_str()?).ok());
        names.map(|(_, name)| name).collect::<Vec<_>>()
    });
    let aliases = document.get(&aliases).and_then(Value::as_object).cloned().unwrap_or_default();
    for name in include.iter().chain(&exclude).chain(aliases.keys()) {
        if !found.is_empty() && found.iter().all(|column| column.name != *name) {
            found.push(ColumnRow { name: name.clone(), ..ColumnRow::default() });
        }
    }
    let options = found.into_iter().map(|source| ColumnOption {
        is_replicated: (include.is_empty() || include.contains(&source.name))
            && !exclude.contains(&source.name),
        alias: aliases.get(&source.name).and_then(Value::as_str).unwrap_or_default().to_owned(),
        source,
    });
    options.collect()
}

/// Writes the submitted table into a rule, as an `include` list if `includes` is set.
pub(super) fn apply(document: &mut EditableDocument, rule: usize, includes: bool, params: &Params) {
    let [include, exclude, aliases] = paths(rule);
    let names = params.all("column");
    let replicated = params.all("replicate");
    // An empty `include` list would select every column.
    let includes = (includes || !document.list(&include).is_empty()) && !replicated.is_empty();
    // An `include` list names the replicated columns, and an `exclude` list the others.
    let listed = names.iter().filter(|name| replicated.contains(name) == includes);
    let listed: Vec<_> = listed.map(|name| quote_identifier(name)).collect();
    let renamed =
        names.into_iter().zip(params.all("alias")).filter(|(_, alias)| !alias.trim().is_empty());
    let renamed: Map<_, _> = renamed.map(|(name, alias)| (name, alias.trim().into())).collect();
    [&include, &exclude, &aliases].into_iter().for_each(|path| document.remove(path));
    if !listed.is_empty() {
        document.set(if includes { &include } else { &exclude }, listed);
    }
    if !renamed.is_empty() {
        document.set(&aliases, renamed);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn cleared_column_is_never_replicated() {
        let submit = |columns: Value, includes, form: &str| {
            let (mut document, mut params) =
                (EditableDocument::new(super::super::CDC), Params::default());
            document.set("objects[0].columns", columns);
            params.add_encoded(
                format!("column=id&alias=&column=Card+No&alias=+card&{form}").as_bytes(),
            );
            apply(&mut document, 0, includes, &params);
            assert_eq!(
                document.get("objects[0].rename.columns"),
                Some(&json!({"Card No": "card"}))
            );
            document.get("objects[0].columns").cloned().unwrap()
        };
        assert_eq!(submit(json!({}), false, "replicate=id"), json!({"exclude": ["\"Card No\""]}));
        let both = || json!({"include": ["id", "\"Card No\""]});
        assert_eq!(submit(both(), true, "replicate=id"), json!({"include": ["id"]}));
        let none = submit(both(), true, "");
        assert_eq!(none, json!({"exclude": ["id", "\"Card No\""]}));
        assert_eq!(submit(none, true, "replicate=id"), json!({"include": ["id"]}));
    }
}
