//! Edits the rules that select a task's tables or topics.
//!
//! An *entry* is a name or a pattern in a rule. The entries of a rule share its topic and settings.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tidewire_document::parse_table_reference;

use crate::document::Document;

/// The entry that stands for a copy rule with `all: true`.
pub(super) const ALL_TOPICS: &str = "*";

/// The keys in which one kind of task keeps its selection.
#[derive(Clone, Copy)]
pub(super) struct Selection {
    /// The list of rules.
    pub(super) rules: &'static str,
    /// A rule's list of entries.
    entries: &'static str,
    /// A rule's target topic.
    pub(super) topic: &'static str,
}

impl Selection {
    pub(super) fn of(document: &Document) -> Self {
        match document.kind() {
            super::COPY => Self { rules: "topics", entries: "match", topic: "rename" },
            _ => Self { rules: "objects", entries: "tables", topic: "topic" },
        }
    }

    pub(super) fn path(self, rule: usize) -> String {
        format!("{}[{rule}]", self.rules)
    }

    /// Returns the entries of each rule.
    pub(super) fn entries(self, document: &Document) -> Vec<Vec<&str>> {
        document.list(self.rules).iter().map(|rule| self.entries_of(rule)).collect()
    }

    fn entries_of(self, rule: &Value) -> Vec<&str> {
        let named = rule[self.entries].as_array().into_iter().flatten().filter_map(Value::as_str);
        named.chain((rule["all"] == true).then_some(ALL_TOPICS)).collect()
    }

    /// Returns the keys in which a rule differs from the defaults, other than its entries and topic.
    pub(super) fn settings(self, document: &Document, rule: usize) -> Vec<String> {
        let path = self.path(rule);
        let keys = document.get(&path).and_then(Value::as_object).into_iter().flatten();
        let is_set = |(key, value): &(&String, &Value)| {
            let default = || document.key(&format!("{path}.{key}"))?.default();
            ![self.entries, self.topic, "all"].contains(&key.as_str())
                && default().as_ref() != Some(value)
        };
        keys.filter(is_set).map(|(key, _)| key.clone()).collect()
    }

    /// Adds entries to a rule that has no settings and gives each its own topic, so that they do not
    /// inherit what was meant for others.
    pub(super) fn add(self, document: &mut Document, new: Vec<String>) {
        let rules = self.entries(document);
        let mut known: BTreeSet<_> = rules.iter().flatten().map(|it| (*it).to_owned()).collect();
        let new: Vec<_> =
            new.into_iter().filter(|it| !it.is_empty() && known.insert(it.clone())).collect();
        let is_general = |rule: &usize| {
            let topic = document.text(&format!("{}.{}", self.path(*rule), self.topic));
            (topic.is_empty() || topic.contains("{table}") || topic.contains("{topic}"))
                && document.get(&format!("{}.all", self.path(*rule))).is_none()
                && self.settings(document, *rule).is_empty()
        };
        let rule = (0..rules.len()).find(is_general).unwrap_or(rules.len());
        let path = format!("{}.{}", self.path(rule), self.entries);
        let mut entries = document.list(&path).to_vec();
        entries.extend(new.into_iter().map(Value::from));
        if !entries.is_empty() {
            document.set(&path, entries);
        }
    }

    /// Removes the entries for which `is_removed` holds, and the rules that become empty.
    pub(super) fn remove(self, document: &mut Document, is_removed: impl Fn(&str) -> bool) {
        let rules = document.list(self.rules).iter();
        let rules: Vec<_> =
            rules.filter_map(|rule| self.restricted(rule, |it| !is_removed(it))).collect();
        document.set(self.rules, rules);
    }

    /// Moves an entry into its own rule with the same settings, and returns that rule.
    pub(super) fn isolate(self, document: &mut Document, entry: &str) -> Option<usize> {
        let index = self.entries(document).iter().position(|entries| entries.contains(&entry))?;
        let mut rules = document.list(self.rules).to_vec();
        let parts =
            [true, false].map(|own| self.restricted(&rules[index], |it| (it == entry) == own));
        // The first matching rule applies, so the entry must precede the patterns that it leaves.
        rules.splice(index..=index, parts.into_iter().flatten());
        document.set(self.rules, rules);
        Some(index)
    }

    /// Returns a rule with only some of its entries, or `None` if there are none.
    fn restricted(self, rule: &Value, is_kept: impl Fn(&str) -> bool) -> Option<Value> {
        let mut entries = self.entries_of(rule);
        let count = entries.len();
        entries.retain(|entry| is_kept(entry));
        let mut rule = rule.as_object().filter(|_| !entries.is_empty())?.clone();
        if entries.len() < count {
            rule.insert(self.entries.to_owned(), json!(entries));
            if !entries.iter().any(|entry| is_pattern(entry)) {
                rule.remove("exclude");
            }
        }
        Some(rule.into())
    }
}

/// Whether an entry has wildcards outside quotes.
pub(super) fn is_pattern(entry: &str) -> bool {
    entry.contains(['*', '?']) && parse_table_reference(entry).is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document(kind: &str, rules: Value) -> (Document, Selection) {
        let mut document = Document::new(kind);
        let selection = Selection::of(&document);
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
    fn rule_for_all_topics_is_one_entry() {
        let (mut document, selection) = document(super::super::COPY, json!([{"all": true}]));
        selection.add(&mut document, vec!["orders".into()]);
        assert_eq!(selection.entries(&document), [[ALL_TOPICS], ["orders"]]);
        selection.remove(&mut document, |entry| entry == ALL_TOPICS);
        assert_eq!(document.list("topics"), [json!({"match": ["orders"]})]);
    }
}
