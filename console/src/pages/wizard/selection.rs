//! Edits the rules that select a task's tables or topics.
//!
//! An *entry* is a name or a pattern in a rule. The entries of a rule share its topic and settings.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tidewire_document::parse_table_reference;
use tidewire_shared::documents::topic_name;

use super::coverage::{PatternCoverage, RulePatterns};
use crate::document::EditableDocument;

/// The entry that stands for a copy rule with `all: true`.
pub(super) const ALL_TOPICS: &str = "*";
/// The keys of a rule that only narrow its patterns.
const EXCLUSIONS: [&str; 2] = ["exclude", "excludeServiceTopics"];

/// The keys in which one kind of task keeps its selection.
#[derive(Clone, Copy)]
pub(super) struct SelectionKeys {
    /// The list of rules.
    pub(super) rules: &'static str,
    /// A rule's list of entries.
    entries: &'static str,
    /// A rule's target topic.
    pub(super) topic: &'static str,
}

impl SelectionKeys {
    pub(super) fn of(document: &EditableDocument) -> Self {
        match document.kind() {
            super::COPY => Self { rules: "topics", entries: "match", topic: "rename" },
            _ => Self { rules: "objects", entries: "tables", topic: "topic" },
        }
    }

    pub(super) fn path(self, rule: usize) -> String {
        format!("{}[{rule}]", self.rules)
    }

    /// Returns the entries of each rule.
    pub(super) fn entries(self, document: &EditableDocument) -> Vec<Vec<&str>> {
        document.list(self.rules).iter().map(|rule| self.entries_of(rule)).collect()
    }

    fn entries_of(self, rule: &Value) -> Vec<&str> {
        let named = rule[self.entries].as_array().into_iter().flatten().filter_map(Value::as_str);
        named.chain((rule["all"] == true).then_some(ALL_TOPICS)).collect()
    }

    /// Returns the keys in which a rule differs from the defaults, other than its entries and
    /// topic.
    pub(super) fn settings(self, document: &EditableDocument, rule: usize) -> Vec<String> {
        let path = self.path(rule);
        let keys = document.get(&path).and_then(Value::as_object).into_iter().flatten();
        keys.filter(|(key, _)| ![self.entries, self.topic, "all"].contains(&key.as_str()))
            .filter(|(key, value)| {
                // A complete document has `false` for a switch that has no default.
                let default = document.default(&format!("{path}.{key}"));
                default.unwrap_or(Value::Bool(false)) != **value
            })
            .map(|(key, _)| key.clone())
            .collect()
    }

    /// Returns the patterns and exclusions of each rule that has a pattern, without its names and
    /// its other settings.
    pub(super) fn patterns(self, document: &EditableDocument) -> RulePatterns {
        let rules = document.list(self.rules).iter().enumerate().filter_map(|(index, rule)| {
            let mut rule = self.filter_rule(rule, is_pattern)?;
            rule.as_object_mut()?.retain(|key, _| {
                key == self.entries || key == "all" || EXCLUSIONS.contains(&key.as_str())
            });
            Some((index, rule))
        });
        RulePatterns::new(document, self.rules, rules)
    }

    /// Adds entries without changing how anything already selected is delivered. A name takes
    /// precedence over patterns and their filters, so one that a pattern selects is not added.
    pub(super) fn add(self, document: &mut EditableDocument, new: Vec<String>) {
        let listed = self.entries(document).concat().into_iter().map(str::to_owned);
        let mut listed: BTreeSet<_> = listed.collect();
        let patterns = self.patterns(document);
        let mut unmatched = Vec::new();
        for entry in new {
            if entry.is_empty() || listed.contains(&entry) {
                continue;
            }
            listed.insert(entry.clone());
            match patterns.coverage(&entry) {
                _ if is_pattern(&entry) => self.append(document, vec![entry]),
                PatternCoverage::Unmatched | PatternCoverage::Undecided => match self
                    .proposed_topic(document, &entry)
                {
                    Some(topic) => {
                        document.extend(self.rules, [json!({"tables": [entry], "topic": topic})]);
                    }
                    None => unmatched.push(entry),
                },
                PatternCoverage::Selected(_) => {}
                PatternCoverage::Excluded(rule) => self.include_again(document, rule, &entry),
            }
        }
        self.append(document, unmatched);
    }

    /// Proposes a topic for a table with a non-ASCII name, whose default topic name would not
    /// distinguish it from other tables.
    fn proposed_topic(self, document: &EditableDocument, entry: &str) -> Option<String> {
        if self.rules != "objects"
            || entry.is_ascii()
            || document.default("objects[0].escapeNames") == Some(true.into())
        {
            return None;
        }
        let (schema, table) = parse_table_reference(entry).ok()?;
        topic_name::propose(&schema?, &table)
    }

    /// Adds entries to the last rule, because in a preceding rule they could match objects that the
    /// patterns of later rules select now. Starts a new rule instead if the last rule has settings
    /// or a topic that were meant only for its present entries.
    fn append(self, document: &mut EditableDocument, entries: Vec<String>) {
        let count = document.list(self.rules).len();
        let last = count.checked_sub(1).filter(|last| self.suits(document, *last, &entries));
        let rule = last.unwrap_or(count);
        if !entries.is_empty() {
            document.extend(&format!("{}.{}", self.path(rule), self.entries), entries);
        }
    }

    /// Whether a rule suits further entries, because it has no fixed topic and no setting that
    /// concerns them. The rules of a task that was created as `tidewire/v1` turn `escapeNames` off.
    fn suits(self, document: &EditableDocument, rule: usize, entries: &[String]) -> bool {
        let are_ascii = entries.iter().all(|entry| entry.is_ascii());
        let path = self.path(rule);
        let topic = document.text(&format!("{path}.{}", self.topic));
        (topic.is_empty() || topic.contains("{table}") || topic.contains("{topic}"))
            && document.get(&format!("{path}.all")).is_none()
            && self.settings(document, rule).iter().all(|key| are_ascii && key == "escapeNames")
    }

    /// Selects a name that a rule excludes, with the settings of that rule.
    fn include_again(self, document: &mut EditableDocument, rule: usize, name: &str) {
        let path = format!("{}.exclude", self.path(rule));
        match document.list(&path).iter().position(|entry| entry == name) {
            Some(_) if document.list(&path).len() == 1 => document.remove(&path),
            Some(index) => document.remove(&format!("{path}[{index}]")),
            None => {}
        }
        if self.patterns(document).coverage(name) == PatternCoverage::Excluded(rule) {
            self.copy_rule(document, rule, name);
        }
    }

    /// Appends a rule for `name` with the settings of `rule`, and returns the new rule's index.
    fn copy_rule(self, document: &mut EditableDocument, rule: usize, name: &str) -> usize {
        let rules = document.list(self.rules);
        let index = rules.len();
        let mut copy = rules[rule].as_object().cloned().unwrap_or_default();
        copy.retain(|key, _| key != "all" && !EXCLUSIONS.contains(&key.as_str()));
        copy.insert(self.entries.to_owned(), json!([name]));
        document.set(&self.path(index), copy);
        index
    }

    /// Removes entries, and excludes their names from the patterns that would still select them.
    pub(super) fn remove(self, document: &mut EditableDocument, entries: &BTreeSet<String>) {
        let rules = document.list(self.rules).iter();
        let rules =
            rules.filter_map(|rule| self.filter_rule(rule, |entry| !entries.contains(entry)));
        document.set(self.rules, rules.collect::<Vec<_>>());
        let mut names: Vec<_> = entries.iter().filter(|entry| !is_pattern(entry)).collect();
        // Each round excludes a name from one rule, after which a later rule may select it.
        for _ in 0..document.list(self.rules).len() {
            let patterns = self.patterns(document);
            let mut excluded = Vec::new();
            for name in names {
                if let PatternCoverage::Selected(rule) = patterns.coverage(name) {
                    document.extend(&format!("{}.exclude", self.path(rule)), [name.as_str()]);
                    excluded.push(name);
                }
            }
            names = excluded;
            if names.is_empty() {
                break;
            }
        }
    }

    /// Gives an entry, or a name that a pattern selects, its own rule with the same settings.
    /// Returns that rule.
    pub(super) fn isolate(self, document: &mut EditableDocument, entry: &str) -> Option<usize> {
        // A form without a pressed Customize button has an empty entry, which `*` would match.
        if entry.is_empty() {
            return None;
        }

        let Some(index) = self.entries(document).iter().position(|listed| listed.contains(&entry))
        else {
            let PatternCoverage::Selected(rule) = self.patterns(document).coverage(entry) else {
                return None;
            };
            return Some(self.copy_rule(document, rule, entry));
        };
        let mut rules = document.list(self.rules).to_vec();
        let isolated = self.filter_rule(&rules[index], |other| other == entry);
        let remainder = self.filter_rule(&rules[index], |other| other != entry);
        // The first matching rule applies, so the entry's new rule must precede the rule with the
        // remaining patterns.
        rules.splice(index..=index, isolated.into_iter().chain(remainder));
        document.set(self.rules, rules);
        Some(index)
    }

    /// Returns a rule with only the entries that `is_kept` accepts, or `None` if there are none. A
    /// rule that loses entries and keeps no pattern also loses its exclusions.
    fn filter_rule(self, rule: &Value, is_kept: impl Fn(&str) -> bool) -> Option<Value> {
        let mut entries = self.entries_of(rule);
        let count = entries.len();
        entries.retain(|entry| is_kept(entry));
        if entries.is_empty() {
            return None;
        }
        let mut rule = rule.as_object()?.clone();
        if entries.len() < count {
            rule.insert(self.entries.to_owned(), json!(entries));
            if !entries.iter().any(|entry| is_pattern(entry)) {
                rule.retain(|key, _| !EXCLUSIONS.contains(&key.as_str()));
            }
        }
        Some(rule.into())
    }
}

/// Whether an entry is a regular expression, or has wildcards outside quotes.
pub(super) fn is_pattern(entry: &str) -> bool {
    entry.starts_with('/') || (entry.contains(['*', '?']) && parse_table_reference(entry).is_err())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document(kind: &str, rules: Value) -> (EditableDocument, SelectionKeys) {
        let mut document = EditableDocument::new(kind);
        let selection = SelectionKeys::of(&document);
        document.set(selection.rules, rules);
        (document, selection)
    }

    #[test]
    fn new_table_inherits_neither_a_filter_nor_a_fixed_topic() {
        let rules =
            json!([{"tables": ["s.a"], "where": "x > 1"}, {"tables": ["s.b"], "topic": "b"}]);
        let (mut document, selection) = document(super::super::CDC, rules);
        selection.add(&mut document, vec!["s.a".into(), "s.c".into()]);
        selection.add(&mut document, vec!["s.d".into(), "s.d".into()]);
        assert_eq!(selection.entries(&document), [vec!["s.a"], vec!["s.b"], vec!["s.c", "s.d"]]);
    }

    #[test]
    fn entry_that_modify_adds_joins_the_rule_with_the_topic_template() {
        let copy = "kind: kafka_to_kafka, source: {brokers: ['k0:9092']}, \
                    topics: [{match: [s.a], rename: 'dr.{topic}'}]";
        let cdc = "kind: postgres_to_kafka, source: {url: 'postgres://tidewire@db1/shop'}, \
                   objects: [{tables: [s.a], topic: 'cdc.{table}'}]";
        for (version, keys) in [("v1", copy), ("v2", copy), ("v1", cdc), ("v2", cdc)] {
            let text = format!(
                "{{apiVersion: tidewire/{version}, name: shop, target: {{brokers: ['k1:9092']}}, \
                 {keys}}}"
            );
            let spec = tidewire_document::Document::parse(&text).unwrap().spec;
            let mut document = crate::document::complete_document(&spec);
            let selection = SelectionKeys::of(&document);
            selection.add(&mut document, vec!["s.b".into()]);
            assert_eq!(selection.entries(&document), [["s.a", "s.b"]], "{text}");
        }
    }

    #[test]
    fn isolated_entry_keeps_its_settings() {
        let rule = json!({"tables": ["s.\"a*\"", "s.p*"], "exclude": ["s.p1"], "where": "x > 1"});
        let (mut document, selection) = document(super::super::CDC, json!([rule]));
        assert_eq!(selection.isolate(&mut document, "s.\"a*\""), Some(0));
        let expected = [
            json!({"tables": ["s.\"a*\""], "where": "x > 1"}),
            json!({"tables": ["s.p*"], "exclude": ["s.p1"], "where": "x > 1"}),
        ];
        assert_eq!(document.list("objects"), expected);
    }

    #[test]
    fn names_never_bypass_the_filters_of_a_pattern() {
        let rule = json!({"tables": ["s.*"], "exclude": ["s.tmp*"], "where": "x > 1"});
        let (mut document, selection) = document(super::super::CDC, json!([rule]));
        selection.add(&mut document, vec!["s.a".into(), "s.tmp1".into()]);
        assert_eq!(selection.isolate(&mut document, "s.b"), Some(2));
        let own = |table| json!({"tables": [table], "where": "x > 1"});
        assert_eq!(document.list("objects"), [rule.clone(), own("s.tmp1"), own("s.b")]);

        selection.remove(&mut document, &["s.b".into(), "s.tmp1".into()].into());
        assert_eq!(selection.patterns(&document).coverage("s.b"), PatternCoverage::Excluded(0));
        selection.add(&mut document, vec!["s.b".into()]);
        assert_eq!(document.list("objects"), [rule]);
    }

    #[test]
    fn pattern_for_all_topics_gets_no_rule_for_the_empty_name() {
        for rule in [json!({"match": ["*"]}), json!({"match": ["/.*/"]}), json!({"all": true})] {
            let (mut document, selection) = document(super::super::COPY, json!([rule]));
            assert_eq!(selection.isolate(&mut document, ""), None);
            assert_eq!(document.list("topics"), [rule]);
        }
    }

    #[test]
    fn expression_without_wildcards_is_a_pattern() {
        let (mut document, selection) = document(super::super::COPY, json!([{"match": ["/a|b/"]}]));
        selection.remove(&mut document, &["a".into()].into());
        assert_eq!(document.list("topics"), [json!({"match": ["/a|b/"], "exclude": ["a"]})]);
    }

    #[test]
    fn removed_topic_is_excluded_from_every_pattern() {
        let rules = json!([{"match": ["o*"]}, {"all": true}]);
        let (mut document, selection) = document(super::super::COPY, rules);
        assert_eq!(selection.entries(&document), [["o*"], [ALL_TOPICS]]);
        selection.remove(&mut document, &["orders".into()].into());
        assert_eq!(selection.patterns(&document).coverage("orders"), PatternCoverage::Excluded(0));
        selection.remove(&mut document, &["o*".into()].into());
        assert_eq!(document.list("topics"), [json!({"all": true, "exclude": ["orders"]})]);
    }
}
