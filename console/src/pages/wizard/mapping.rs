//! The third step: the target topic of each rule. A rule's other settings are on a separate page.

use askama::Template;
use tidewire_client::CommandError;
use tidewire_document::DocumentProblem;
use tidewire_shared::documents::key_path::is_within;

use super::columns::{self, ColumnOption};
use super::masks;
use super::selection::{SelectionKeys, is_pattern};
use super::{TaskSide, WizardDraft, WizardFrame, WizardStep};
use crate::context::{PageResult, RequestContext};
use crate::form::{self, FieldGroup, FormControl, FormField, FormView, field, group};
use crate::format::FormatNumber;

/// The ID of the `datalist` with the target's topics.
const TOPICS: &str = "topics";
const SUGGESTIONS_MAX: usize = 1_000;
/// The most entries that are shown for a rule. The previous step lists all entries, with search.
const ENTRIES_SHOWN: usize = 12;

#[derive(Template)]
#[template(path = "wizard/mapping.html")]
struct Overview<'a> {
    wizard: &'a WizardFrame<'a>,
    rules: Vec<Rule<'a>>,
    creation: FormView,
    topics: Vec<&'a str>,
}

struct Rule<'a> {
    entries: Vec<&'a str>,
    /// The keys that are set on the rule's own page.
    settings: Vec<String>,
    form: FormView,
    /// Whether the rule names one topic, which the target does not have.
    is_topic_missing: bool,
}

#[derive(Template)]
#[template(path = "wizard/rule.html")]
struct RulePage<'a> {
    wizard: &'a WizardFrame<'a>,
    entries: Vec<String>,
    form: FormView,
    columns: Vec<ColumnOption>,
    topics: Vec<&'a str>,
}

fn topic_field(draft: &WizardDraft, rule: usize) -> FormField {
    let selection = SelectionKeys::of(&draft.document);
    let path = format!("{}.{}", selection.path(rule), selection.topic);
    field(path, "Target topic", FormControl::Suggest(TOPICS))
}

fn creation_fields(draft: &WizardDraft) -> Vec<FieldGroup> {
    let fields = [
        field("target.createTopics.partitions", "Partitions", FormControl::Number),
        field("target.createTopics.replicationFactor", "Replication factor", FormControl::Number),
        field("target.createTopics.compactAfter", "Compact after", FormControl::Text),
        field("target.createTopics.raiseSizeLimit", "Raise the size limit", FormControl::Checkbox),
    ];
    let enabled =
        field("target.createTopics.enabled", "Create missing topics", FormControl::Checkbox);
    let fields = [enabled].into_iter().chain(fields);
    Vec::from_iter((!draft.is_copy()).then(|| group("Topic creation", fields)))
}

/// Returns the fields of a rule's own page. `lists_columns` omits the fields that a table of
/// columns replaces.
fn rule_fields(
    draft: &WizardDraft,
    rule: usize,
    entries: &[String],
    lists_columns: bool,
) -> Vec<FieldGroup> {
    let path = SelectionKeys::of(&draft.document).path(rule);
    let key = |key, label, control| field(format!("{path}.{key}"), label, control);
    let exclude = entries
        .iter()
        .any(|entry| is_pattern(entry))
        .then(|| key("exclude", "Exclude", FormControl::List));
    let mut groups = vec![group("", [topic_field(draft, rule)].into_iter().chain(exclude))];
    if draft.is_copy() {
        let label = "Leave out the topics of other services";
        groups[0].fields.push(key("excludeServiceTopics", label, FormControl::Checkbox));
        return groups;
    }

    groups.push(group(
        "",
        [key("escapeNames", "Escape names outside ASCII in topics", FormControl::Checkbox)],
    ));
    groups.push(group(
        "Names in records",
        [
            key("rename.database", "Database name", FormControl::Text),
            key("rename.schema", "Schema name", FormControl::Text),
            key("rename.table", "Table name", FormControl::Text),
        ],
    ));
    groups.push(group(
        "Rows",
        [
            key("operations", "Operations", FormControl::Keywords).required(),
            key("where", "Row filter", FormControl::LongText),
            key("partitionBy", "Partition by columns", FormControl::List),
        ],
    ));

    let masks = draft.masks.count(&draft.document, rule);
    groups.extend((0..masks).map(|mask| group("Mask", mask_fields(&path, mask))));
    groups.push(group("New mask", mask_fields(&path, masks)));

    let expressions = [
        key("columns.includeMatching", "Only matching columns", FormControl::List),
        key("columns.excludeMatching", "All except matching columns", FormControl::List),
    ];
    groups.push(group("Columns by regular expression", expressions).advanced());
    if !lists_columns {
        groups.push(group(
            "Columns",
            [
                key("columns.include", "Only these columns", FormControl::List),
                key("columns.exclude", "All columns except", FormControl::List),
                key("rename.columns", "Column names", FormControl::Map),
            ],
        ));
    }
    groups
}

fn mask_fields(rule: &str, mask: usize) -> [FormField; 5] {
    let key = |key, label, control| field(format!("{rule}.masks[{mask}].{key}"), label, control);
    [
        key("columns", "Masked columns", FormControl::List),
        key("matching", "Or those that match", FormControl::List),
        key("replace", "Replace with", FormControl::Text),
        key("truncate", "Or keep characters", FormControl::Number),
        key("hash.salt.secret", "Or hash with the salt in", FormControl::Text),
    ]
}

/// Returns the rule in the path, if there is one, and its entries.
fn rule_in_path(
    cx: &RequestContext,
    draft: &WizardDraft,
) -> Result<Option<(usize, Vec<String>)>, CommandError> {
    let Some(rule) = cx.path.number("rule") else { return Ok(None) };
    let rules = SelectionKeys::of(&draft.document).entries(&draft.document);
    let entries =
        rules.get(rule).ok_or_else(|| CommandError::not_found("this rule", "was removed"))?;
    Ok(Some((rule, entries.iter().map(|entry| (*entry).to_owned()).collect())))
}

/// Whether the requested page shows a problem of its step. The page of a rule shows only the
/// problems of that rule.
pub(super) fn is_on_page(cx: &RequestContext, problem: &DocumentProblem) -> bool {
    cx.path.number("rule").is_none_or(|rule| problem.path.contains(&format!("[{rule}].")))
}

pub(super) async fn show(cx: &RequestContext, draft: &mut WizardDraft) -> PageResult {
    // The target's topics are only suggestions, and the precheck reports an unreachable target.
    let target = draft.discover(cx, TaskSide::Target).await.ok();
    let existing =
        target.iter().flat_map(|discovery| &discovery.topics).filter(|topic| !topic.internal);
    let topics = existing.clone().map(|topic| &*topic.name).take(SUGGESTIONS_MAX).collect();

    if let Some((rule, entries)) = rule_in_path(cx, draft)? {
        let columns = columns::list(cx, draft, rule, &entries).await;
        let mut wizard = WizardFrame::new(cx, draft, WizardStep::Mapping);
        wizard.problems.retain(|problem| is_on_page(cx, problem));
        let groups = rule_fields(draft, rule, &entries, !columns.is_empty());
        let shown = draft.masks.spread(&draft.document, rule);
        masks::locate_problems(&shown, rule, &mut wizard.problems);
        let form = FormView::new(groups, &shown, &cx.params, &wizard.problems);
        return wizard.render(&RulePage { wizard: &wizard, entries, form, columns, topics });
    }

    let wizard = &WizardFrame::new(cx, draft, WizardStep::Mapping);
    let document = &draft.document;
    let selection = SelectionKeys::of(document);
    let form = |groups, section: &str| {
        let problems: Vec<_> = wizard
            .problems
            .iter()
            .filter(|problem| is_within(&problem.path, section))
            .cloned()
            .collect();
        FormView::new(groups, document, &cx.params, &problems)
    };

    let mut rules = Vec::new();
    for (index, entries) in selection.entries(document).into_iter().enumerate() {
        let field = topic_field(draft, index);
        let topic = document.text(&field.path);
        // A topic can be reported as missing only if the list of topics is complete, and its name
        // has no variable such as `{table}`.
        let is_checkable = target.as_ref().is_some_and(|discovery| !discovery.truncated)
            && !topic.is_empty()
            && !topic.contains('{');
        rules.push(Rule {
            entries,
            settings: selection.settings(document, index),
            is_topic_missing: is_checkable
                && existing.clone().all(|existing| existing.name != topic),
            form: form(vec![group("", [field])], &selection.path(index)),
        });
    }

    wizard.render(&Overview {
        wizard,
        rules,
        creation: form(creation_fields(draft), "target"),
        topics,
    })
}

pub(super) fn submit(
    cx: &RequestContext,
    draft: &mut WizardDraft,
) -> Result<Option<String>, CommandError> {
    if let Some((rule, entries)) = rule_in_path(cx, draft)? {
        let lists_columns = cx.params.has("column");
        if lists_columns {
            let includes = draft.columns.as_ref().is_some_and(|list| list.includes);
            columns::apply(&mut draft.document, rule, includes, &cx.params);
        }
        let groups = rule_fields(draft, rule, &entries, lists_columns);
        let mut shown = draft.masks.spread(&draft.document, rule);
        form::apply(&groups, &mut shown, &cx.params);
        draft.document = draft.masks.collect(shown, rule);
        return Ok(None);
    }
    let count = draft.document.list(SelectionKeys::of(&draft.document).rules).len();
    let mut groups = creation_fields(draft);
    groups.push(group("", (0..count).map(|rule| topic_field(draft, rule))));
    form::apply(&groups, &mut draft.document, &cx.params);
    Ok(cx.params.number("edit").map(|rule| rule_path(cx, rule)).or_else(|| customize(cx, draft)))
}

/// Gives the entry on the pressed Customize button its own rule, and returns the path of its page.
pub(super) fn customize(cx: &RequestContext, draft: &mut WizardDraft) -> Option<String> {
    let rule = SelectionKeys::of(&draft.document)
        .isolate(&mut draft.document, cx.params.raw("customize"))?;
    Some(rule_path(cx, rule))
}

fn rule_path(cx: &RequestContext, rule: usize) -> String {
    format!("{}/{rule}", WizardStep::Mapping.path(&cx.name()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::EditableDocument;
    use crate::form::tests::assert_hints;
    use crate::pages::wizard::KINDS;

    #[test]
    fn every_field_has_a_hint() {
        for kind in KINDS {
            let draft = WizardDraft::new(EditableDocument::new(kind), None);
            assert_hints(creation_fields(&draft), &draft.document);
            assert_hints(rule_fields(&draft, 0, &["/.*/".to_owned()], false), &draft.document);
        }
    }
}
