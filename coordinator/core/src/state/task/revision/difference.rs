//! Computes a human-readable, key-by-key diff of two task specs. Secrets are redacted.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tidewire_shared::TaskSpec;

/// Maximum number of changes listed per revision. Bounds the state of tasks with thousands of
/// tables.
const CHANGES_MAX: usize = 200;
/// Maximum number of characters kept from a value.
const TEXT_MAX: usize = 200;

/// A change to one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyDifference {
    /// The key's path in the task document, such as `objects[0].tables`.
    pub path: String,
    /// The old value, if any.
    pub old: Option<String>,
    /// The new value, if any.
    pub new: Option<String>,
}

/// Returns the changes between two specs. Lists of names are compared as sets, with one change per
/// added or removed name.
#[must_use]
pub fn difference(old: &TaskSpec, new: &TaskSpec) -> Vec<KeyDifference> {
    let mut changes = full_difference(old, new);
    let omitted = changes.len().saturating_sub(CHANGES_MAX);
    if omitted > 0 {
        changes.truncate(CHANGES_MAX);
        changes.push(omitted_changes(omitted));
    }
    changes
}

/// Returns the untruncated diff. Validation must also see the changes that follow a long list of
/// tables.
pub(super) fn full_difference(old: &TaskSpec, new: &TaskSpec) -> Vec<KeyDifference> {
    let mut diff = Diff::default();
    if old.kind() != new.kind() {
        diff.push("kind", Some(old.kind().to_owned()), Some(new.kind().to_owned()));
    }
    diff.walk("", &tree(old), &tree(new));
    diff.changes
}

/// Converts a spec to the JSON value that is compared.
fn tree(spec: &TaskSpec) -> Value {
    let tree = match spec {
        TaskSpec::PostgresToKafka(task) => serde_json::to_value(task).and_then(|mut tree| {
            // Always include `snapshot`. Stored JSON omits that section if it has its defaults, and
            // its unchanged keys would then appear as added.
            tree["snapshot"] = serde_json::to_value(task.snapshot)?;
            Ok(tree)
        }),
        TaskSpec::KafkaToKafka(task) => serde_json::to_value(task),
    };
    tree.unwrap_or(Value::Null)
}

/// Returns the summary entry for `count` omitted changes.
pub(super) fn omitted_changes(count: usize) -> KeyDifference {
    KeyDifference { path: "…".to_owned(), old: None, new: Some(format!("{count} more")) }
}

#[derive(Default)]
struct Diff {
    changes: Vec<KeyDifference>,
}

impl Diff {
    /// Records the changes between the two values at `path`. A section is compared key by key, even
    /// if one side omits it. An enum variant is compared as a single value.
    fn walk(&mut self, path: &str, old: &Value, new: &Value) {
        if old == new {
            return;
        }
        let empty = Map::new();
        match (old, new) {
            (Value::Array(old), Value::Array(new)) if path == "objects" => {
                self.compare_rules(path, "topic", old, new);
            }
            (Value::Array(old), Value::Array(new)) if path == "topics" => {
                self.compare_rules(path, "rename", old, new);
            }
            (Value::Array(old), Value::Array(new)) => self.compare_names(path, old, new),
            (Value::Object(old), Value::Object(new))
                if !(is_variant(path, old) || is_variant(path, new)) =>
            {
                self.compare_fields(path, old, new);
            }
            (Value::Null, Value::Object(new)) if !is_variant(path, new) => {
                self.compare_fields(path, &empty, new);
            }
            (Value::Object(old), Value::Null) if !is_variant(path, old) => {
                self.compare_fields(path, old, &empty);
            }
            _ => self.push(path, format_value(path, old), format_value(path, new)),
        }
    }

    fn compare_fields(&mut self, path: &str, old: &Map<String, Value>, new: &Map<String, Value>) {
        let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
        for key in keys {
            let child_path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
            let value = |map: &Map<String, Value>| map.get(key).cloned().unwrap_or(Value::Null);
            self.walk(&child_path, &value(old), &value(new));
        }
    }

    /// Records one change for each added or removed name. If the lists have the same names, for
    /// example in another order, records one change with both lists.
    fn compare_names(&mut self, path: &str, old: &[Value], new: &[Value]) {
        let removed: Vec<&Value> = old.iter().filter(|name| !new.contains(name)).collect();
        let added: Vec<&Value> = new.iter().filter(|name| !old.contains(name)).collect();
        if removed.is_empty() && added.is_empty() {
            let list = |names: &[Value]| format_value(path, &Value::Array(names.to_vec()));
            return self.push(path, list(old), list(new));
        }
        for name in removed {
            self.push(path, format_value(path, name), None);
        }
        for name in added {
            self.push(path, None, format_value(path, name));
        }
    }

    /// Diffs two rule lists. Rules are paired by the target topic in `topic_field`, or otherwise by
    /// index.
    fn compare_rules(&mut self, list: &str, topic_field: &str, old: &[Value], new: &[Value]) {
        let mut unpaired_old: Vec<(usize, &Value)> =
            old.iter().enumerate().filter(|(_, rule)| !new.contains(rule)).collect();
        let topic = |rule: &Value| rule.get(topic_field).cloned();
        let mut unpaired_new = Vec::new();
        for (index, rule) in new.iter().enumerate().filter(|(_, rule)| !old.contains(rule)) {
            match unpaired_old.iter().position(|(_, old_rule)| topic(old_rule) == topic(rule)) {
                Some(at) => {
                    let (_, old_rule) = unpaired_old.remove(at);
                    self.walk(&format!("{list}[{index}]"), old_rule, rule);
                }
                None => unpaired_new.push((index, rule)),
            }
        }
        for (index, rule) in unpaired_new {
            let path = format!("{list}[{index}]");
            match unpaired_old.iter().position(|(old_index, _)| *old_index == index) {
                Some(at) => {
                    let (_, old_rule) = unpaired_old.remove(at);
                    self.walk(&path, old_rule, rule);
                }
                None => self.push(&path, None, format_value(&path, rule)),
            }
        }
        for (index, rule) in unpaired_old {
            let path = format!("{list}[{index}]");
            self.push(&path, format_value(&path, rule), None);
        }
        // The lists differ, so if no change has been found, the rules were reordered.
        if self.changes.is_empty() {
            self.push(list, Some("previous order".to_owned()), Some("new order".to_owned()));
        }
    }

    fn push(&mut self, path: &str, old: Option<String>, new: Option<String>) {
        self.changes.push(KeyDifference { path: document_path(path), old, new });
    }
}

/// Returns whether `fields` is an enum variant, such as `{"env": "PGPASSWORD"}`, and not a map of
/// names.
fn is_variant(path: &str, fields: &Map<String, Value>) -> bool {
    let is_map = path.ends_with(".columns") || path.ends_with(".properties");
    fields.len() == 1 && !is_map && fields.values().all(|value| !value.is_object())
}

/// Formats a value for display. Returns `None` for null or an empty list.
fn format_value(path: &str, value: &Value) -> Option<String> {
    let text = match value {
        Value::Null => return None,
        Value::String(text) => text.clone(),
        // The task document spells this boolean as `identity` or `none`.
        Value::Bool(given) if path.ends_with("identityHeaders") => {
            if *given { "identity" } else { "none" }.to_owned()
        }
        Value::Bool(_) | Value::Number(_) => value.to_string(),
        Value::Array(items) => {
            let items: Vec<String> =
                items.iter().filter_map(|item| format_value(path, item)).collect();
            if items.is_empty() {
                return None;
            }
            items.join(", ")
        }
        Value::Object(flags) if path.ends_with("].operations") => {
            let selected = flags.iter().filter(|(_, is_on)| **is_on == true);
            selected.map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ")
        }
        Value::Object(fields) => format_fields(path, fields),
    };
    Some(if text.chars().count() > TEXT_MAX {
        text.chars().take(TEXT_MAX).chain(['…']).collect()
    } else {
        text
    })
}

/// Formats an object: an enum variant by `format_variant`, a table name as `schema.table`, and
/// anything else as `key: value; key: value`.
fn format_fields(path: &str, fields: &Map<String, Value>) -> String {
    if is_variant(path, fields) {
        return fields.iter().map(|(form, value)| format_variant(path, form, value)).collect();
    }
    if let (2, Some(schema), Some(table)) =
        (fields.len(), fields.get("schema"), fields.get("table"))
    {
        let name = |part| format_value(path, part).unwrap_or_default();
        return format!("{}.{}", name(schema), name(table));
    }
    let rendered = fields.iter().filter_map(|(key, value)| {
        let child_path = format!("{path}.{key}");
        let value = format_value(&child_path, value).filter(|text| !text.is_empty())?;
        let rendered = document_path(&child_path);
        let key =
            rendered.strip_prefix(path).and_then(|rest| rest.strip_prefix('.')).unwrap_or(key);
        Some(format!("{key}: {value}"))
    });
    rendered.collect::<Vec<_>>().join("; ")
}

/// Formats the enum variant named `form`. The variant `value` is an inline secret, and is redacted.
/// `exact` and `glob` are name patterns, and appear without the variant's name.
fn format_variant(path: &str, form: &str, value: &Value) -> String {
    match form {
        "value" => "***".to_owned(),
        "exact" | "glob" => format_value(path, value).unwrap_or_default(),
        form => format!("{form} {}", format_value(path, value).unwrap_or_default()),
    }
}

/// Maps the path of a spec field to its key in the task document.
fn document_path(path: &str) -> String {
    match path {
        "format.kind" => "format.type".to_owned(),
        "format.identityHeaders" => "format.headers".to_owned(),
        "source.slotFailover" => "source.slot.failover".to_owned(),
        "syncGroups.groups" => "syncGroups.match".to_owned(),
        _ => {
            if let Some(key) = path.strip_prefix("format.debezium.") {
                format!("format.{key}")
            } else if let Some(key) = path.strip_prefix("source.passwordToken") {
                format!("source.password{key}")
            } else if let Some(rule) = path.strip_suffix(".filter") {
                format!("{rule}.where")
            } else if let Some(rule) = path.strip_suffix("].topics") {
                format!("{rule}].match")
            } else {
                path.to_owned()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tidewire_shared::SecretRef;
    use tidewire_shared::documents::spec::{
        FormatKind, KafkaSecurity, Managed, NamePattern, ObjectRule, PostgresTask, SaslMechanism,
        TableName, TablePattern, TopicRule,
    };

    use super::*;
    use crate::state::task::revision::rules::{copy_sample, sample};

    fn lines(change: impl FnOnce(&mut PostgresTask)) -> Vec<String> {
        between(sample(), change)
    }

    fn between<T: Clone + Into<TaskSpec>>(old: T, change: impl FnOnce(&mut T)) -> Vec<String> {
        let mut new = old.clone();
        change(&mut new);
        let none = || "-".to_owned();
        difference(&old.into(), &new.into())
            .into_iter()
            .map(|it| {
                format!(
                    "{}: {} → {}",
                    it.path,
                    it.old.unwrap_or_else(none),
                    it.new.unwrap_or_else(none)
                )
            })
            .collect()
    }

    fn table(name: &str) -> TableName {
        TableName { schema: "public".into(), table: name.into() }
    }

    #[test]
    fn identical_specs_have_no_changes() {
        assert_eq!(lines(|_| {}), Vec::<String>::new());
    }

    #[test]
    fn tables_are_diffed_by_name() {
        let changes = lines(|spec| {
            spec.objects[0].tables = vec![table("customers")];
            let schema = NamePattern::Exact("public".into());
            let pattern = NamePattern::Glob("order_*".into());
            spec.objects[0].patterns = vec![TablePattern { schema, table: pattern }];
        });
        assert_eq!(
            changes,
            [
                "objects[0].patterns: - → public.order_*",
                "objects[0].tables: public.orders → -",
                "objects[0].tables: - → public.customers",
            ]
        );
    }

    #[test]
    fn added_rule_is_one_change() {
        let rule = ObjectRule {
            tables: vec![table("audit")],
            topic: "audit".into(),
            ..ObjectRule::default()
        };
        let changes = lines(|spec| spec.objects.push(rule));
        let rule = "operations: delete, insert, update; tables: public.audit; topic: audit";
        assert_eq!(changes, [format!("objects[1]: - → {rule}")]);
    }

    #[test]
    fn copy_topics_are_diffed_by_name() {
        let changes = between(copy_sample(), |spec| {
            spec.topics[0].topics.push(NamePattern::Exact("refunds".into()));
            spec.topics[0].exclude.clear();
            spec.topics.push(TopicRule {
                topics: vec![NamePattern::Glob("clicks_*".into())],
                exclude: Vec::new(),
                rename: "web".into(),
            });
            spec.sync_groups.groups = vec![NamePattern::Exact("billing".into())];
        });
        assert_eq!(
            changes,
            [
                "syncGroups.match: shop-* → -",
                "syncGroups.match: - → billing",
                "topics[0].exclude: tmp → -",
                "topics[0].match: - → refunds",
                "topics[1]: - → rename: web; match: clicks_*",
            ]
        );
    }

    #[test]
    fn paths_use_document_keys() {
        let changes = lines(|spec| {
            spec.objects[0].filter = "id > 3".into();
            spec.format.kind = FormatKind::CanalJson;
            spec.format.identity_headers = true;
            spec.source.slot = Managed::Existing("mine".into());
            spec.limits.rows_per_second = 7;
        });
        assert_eq!(
            changes,
            [
                "format.headers: none → identity",
                "format.type: dts_avro → canal_json",
                "limits.rowsPerSecond: 0 → 7",
                "objects[0].where:  → id > 3",
                "source.slot: managed → existing mine",
            ]
        );
    }

    #[test]
    fn secrets_are_redacted() {
        let changes = lines(|spec| {
            spec.source.password = Some(SecretRef::Value("hunter2".into()));
            spec.target.security = KafkaSecurity {
                sasl: Some(tidewire_samples::sasl(SaslMechanism::Plain, "u", "hunter3")),
                ..KafkaSecurity::default()
            };
        });
        let text = changes.join("\n");
        assert!(text.contains("source.password: env PGPASSWORD → ***"), "{text}");
        assert!(text.contains("target.security.sasl.password: - → ***"), "{text}");
        assert!(!text.contains("hunter"), "{text}");
    }

    #[test]
    fn changed_secret_is_reported_despite_redaction() {
        let mut old = sample();
        old.source.password = Some(SecretRef::Value("one".into()));
        let mut new = old.clone();
        new.source.password = Some(SecretRef::Value("two".into()));
        let diff = difference(&old.into(), &new.into());
        assert_eq!(diff.len(), 1);
        assert_eq!(diff[0].old, diff[0].new);
    }
}
