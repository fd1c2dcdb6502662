//! Finds the rule whose pattern selects a table or topic, as a node would.

use serde_json::{Value, json};
use tidewire_document::{DocumentResource, parse_table_reference};
use tidewire_shared::TaskSpec;
use tidewire_shared::documents::spec::{MatchError, TableName, TablePattern, TopicRule, try_any};

use crate::document::EditableDocument;

/// How the patterns of a task treat one name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PatternCoverage {
    Unmatched,
    /// The rule with this index is the first that selects the name.
    Selected(usize),
    /// The rule with this index matches the name but excludes it, and no other rule selects it.
    Excluded(usize),
    /// A regular expression cannot be evaluated for the name.
    Undecided,
}

impl PatternCoverage {
    pub(super) fn is_selected(self) -> bool {
        matches!(self, Self::Selected(_))
    }
}

/// The valid rules that have patterns. Each entry has the rule's index, and a task that consists of
/// only that rule.
pub(super) struct RulePatterns(Vec<(usize, TaskSpec)>);

impl RulePatterns {
    /// Parses each rule alone, because the rest of a draft may be invalid. `list` is the key of a
    /// task's rules.
    pub(super) fn new(
        draft: &EditableDocument,
        list: &str,
        rules: impl Iterator<Item = (usize, Value)>,
    ) -> Self {
        let tasks =
            rules.filter_map(|(index, rule)| Some((index, task_with_rule(draft, list, &rule)?)));
        Self(tasks.collect())
    }

    pub(super) fn coverage(&self, name: &str) -> PatternCoverage {
        let mut coverage = PatternCoverage::Unmatched;
        for (index, task) in &self.0 {
            match (selects(task, name), coverage) {
                (Err(_), _) => return PatternCoverage::Undecided,
                (Ok(Some(true)), _) => return PatternCoverage::Selected(*index),
                (Ok(Some(false)), PatternCoverage::Unmatched) => {
                    coverage = PatternCoverage::Excluded(*index)
                }
                _ => {}
            }
        }
        coverage
    }
}

/// Parses a task of the draft's kind whose `list` has only `rule`.
fn task_with_rule(draft: &EditableDocument, list: &str, rule: &Value) -> Option<TaskSpec> {
    let mut task = EditableDocument::new(draft.kind());
    task.set("apiVersion", draft.text("apiVersion"));
    for path in ["name", "source.connection", "target.connection"] {
        task.set(path, "any");
    }
    task.set(list, json!([rule]));
    if let Ok(DocumentResource::Task(spec)) = task.parse() { Some(spec) } else { None }
}

/// Returns whether the task's only rule selects a name, or `None` if no pattern matches it.
fn selects(task: &TaskSpec, name: &str) -> Result<Option<bool>, MatchError> {
    match task {
        TaskSpec::PostgresToKafka(task) => {
            let Some(rule) = task.objects.first() else { return Ok(None) };
            let Ok((Some(schema), table)) = parse_table_reference(name) else { return Ok(None) };
            let table = TableName { schema, table };
            let matches =
                |patterns: &[TablePattern]| try_any(patterns, |pattern| pattern.matches(&table));
            Ok(if matches(&rule.patterns)? { Some(!matches(&rule.exclude)?) } else { None })
        }
        TaskSpec::KafkaToKafka(task) => {
            let Some(rule) = task.topics.first() else { return Ok(None) };
            let without_exclusions = TopicRule { exclude: Vec::new(), ..rule.clone() };
            without_exclusions.selects(name)?.then(|| rule.selects(name)).transpose()
        }
    }
}
