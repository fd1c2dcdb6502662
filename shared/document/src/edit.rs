//! A document that is being edited, and may be incomplete or invalid. `tidewire init` and the
//! console write their documents with it.

mod layout;

use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use tidewire_shared::TaskSpec;
use tidewire_shared::documents::service_topics;

use self::layout::YamlLayout;
use crate::defaults::{Defaults, EXCLUDE_SERVICE_TOPICS};
use crate::path::{join, pointer, segments};
use crate::shorten::shorten;
use crate::{
    ApiVersion, DocumentProblem, DocumentResource, ExplainedDocument, KeySchema, parse_all,
};

/// The logins that can replace a role's password. Each has a section with further document keys.
pub const TOKEN_SOURCES: [&str; 2] = ["oauth", "awsIam"];

/// The JSON form of a task, connection or channel. Keys are addressed as in `objects[0].topic`.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct EditableDocument(Value);

impl EditableDocument {
    /// Begins a document of `tidewire/v2`.
    pub fn new(kind: &str) -> Self {
        Self(json!({"apiVersion": ApiVersion::V2.as_str(), "kind": kind}))
    }

    /// Returns the complete document of an existing task, connection or channel.
    pub fn of(resource: impl Into<ExplainedDocument>) -> Self {
        Self(json!(resource.into()))
    }

    /// Returns the shortest document of `tidewire/v2` that defines the task.
    pub fn shortest(spec: &TaskSpec) -> Self {
        Self(shorten(&json!(ExplainedDocument::in_version(spec, ApiVersion::V2))))
    }

    /// Returns the value of `kind`.
    pub fn kind(&self) -> &str {
        self.text("kind")
    }

    /// Returns the schema of a key.
    pub fn key(&self, path: &str) -> Option<KeySchema> {
        KeySchema::of(self.kind(), path)
    }

    /// Returns a key's value, if it is set.
    pub fn get(&self, path: &str) -> Option<&Value> {
        self.0.pointer(&pointer(path))
    }

    /// Returns the default that a key has with the document's version and its other keys.
    pub fn default(&self, path: &str) -> Option<Value> {
        Defaults::of(&self.0).get(path).or_else(|| self.key(path)?.default())
    }

    /// Returns a key's value, or its default.
    pub fn effective(&self, path: &str) -> Option<Value> {
        self.get(path).cloned().or_else(|| self.default(path))
    }

    /// Returns a key's text, or an empty string.
    pub fn text(&self, path: &str) -> &str {
        self.get(path).and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns the entries of a list.
    pub fn list(&self, path: &str) -> &[Value] {
        self.get(path).and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    /// Sets a key, creating any missing parent mappings. An index past the end of a list appends an
    /// entry.
    pub fn set(&mut self, path: &str, value: impl Into<Value>) {
        *segments(path).fold(&mut self.0, child_or_insert) = value.into();
    }

    /// Like [`Self::set`], but leaves the key out if the value is its default.
    pub fn choose(&mut self, path: &str, value: impl Into<Value>) {
        let value = value.into();
        if self.default(path).as_ref() == Some(&value) {
            self.remove(path);
        } else {
            self.set(path, value);
        }
    }

    /// Adds a rule for all topics to a copy. `topics` are the topics of the source. The rule
    /// explicitly excludes service topics with custom names, because `excludeServiceTopics` covers
    /// only the default names.
    pub fn add_all_topics(&mut self, topics: &[String]) {
        let mut rule = json!({"all": true});
        let renamed = service_topics::renamed(topics);
        if !renamed.is_empty() {
            rule["exclude"] = renamed.into();
        }
        let path = format!("topics[{}]", self.list("topics").len());
        self.set(&path, rule);
        self.choose(&join(&path, EXCLUDE_SERVICE_TOPICS), true);
    }

    /// Removes a key or a list entry, and the mappings that become empty. A mapping that is itself
    /// a list entry stays even if it becomes empty.
    pub fn remove(&mut self, path: &str) {
        let (parent, last) = path.rsplit_once(['.', '[']).unwrap_or(("", path));
        match (self.0.pointer_mut(&pointer(parent)), last.trim_end_matches(']').parse::<usize>()) {
            (Some(Value::Array(list)), Ok(index)) if index < list.len() => drop(list.remove(index)),
            (Some(Value::Object(keys)), _) => {
                keys.remove(last);
                if keys.is_empty() && !parent.is_empty() && !parent.ends_with(']') {
                    self.remove(parent);
                }
            }
            _ => {}
        }
    }

    /// Appends to a list, creating it if necessary.
    pub fn extend(&mut self, path: &str, entries: impl IntoIterator<Item = impl Into<Value>>) {
        let mut list = self.list(path).to_vec();
        list.extend(entries.into_iter().map(Into::into));
        self.set(path, list);
    }

    /// Returns the document without the keys that do not apply with the values of their siblings,
    /// such as the Debezium options of another format. Drafts keep those, because the user may
    /// switch back.
    pub fn pruned(&self) -> Self {
        let mut pruned = self.clone();
        let mut sections = vec![String::new()];
        while let Some(section) = sections.pop() {
            for key in self
                .get(&section)
                .and_then(Value::as_object)
                .into_iter()
                .flat_map(|entries| entries.keys())
            {
                let path = join(&section, key);
                if self.applies(&path) { sections.push(path) } else { pruned.remove(&path) }
            }
        }
        pruned
    }

    /// Returns the path of the key on which a key or its section depends, and the values with which
    /// it applies.
    pub fn condition(&self, path: &str) -> Option<(String, Vec<String>)> {
        let (section, name) = path.rsplit_once('.').unwrap_or(("", path));
        match self.key(path).as_ref().and_then(KeySchema::only_with) {
            Some((sibling, values)) => {
                Some((join(section, sibling), values.into_iter().map(str::to_owned).collect()))
            }
            // `password` is a mapping with one key, which selects the token source. The keys below
            // it apply only while it is selected.
            None if section == "password" && TOKEN_SOURCES.contains(&name) => {
                Some((section.to_owned(), vec![name.to_owned()]))
            }
            None if section.is_empty() => None,
            None => self.condition(section),
        }
    }

    /// Whether a key may be set, given the keys on which it depends.
    pub fn applies(&self, path: &str) -> bool {
        self.condition(path).is_none_or(|(other, values)| {
            // The other key selects a variant with a keyword, or with the only key of a mapping.
            let actual = self.effective(&other).unwrap_or_default();
            self.applies(&other)
                && values.iter().any(|value| actual == *value || actual.get(value).is_some())
        })
    }

    /// Validates the document with the rules of `tidewire apply`.
    ///
    /// # Errors
    /// All its problems.
    pub fn parse(&self) -> Result<DocumentResource, Vec<DocumentProblem>> {
        let mut parsed =
            parse_all(&self.pruned().0.to_string()).map_err(|problems| problems.to_vec())?;
        parsed.pop().map(|document| document.resource).ok_or_else(Vec::new)
    }

    /// Writes the keys that apply as YAML.
    pub fn yaml(&self) -> String {
        serde_saphyr::to_string(&self.pruned()).expect("YAML can express every JSON value")
    }
}

impl Serialize for EditableDocument {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        YamlLayout::of(&self.0).serialize(serializer)
    }
}

/// Omits the values, which may be secrets.
impl std::fmt::Debug for EditableDocument {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.kind())
    }
}

/// Returns the entry of `parent` for a key or a list index, adding a null entry if there is none.
/// If `parent` is not the mapping or the list that `segment` needs, it is replaced by an empty one.
fn child_or_insert<'v>(parent: &'v mut Value, segment: &str) -> &'v mut Value {
    let Ok(index) = segment.parse::<usize>() else {
        if !parent.is_object() {
            *parent = json!({});
        }
        return &mut parent[segment];
    };
    let mut list = if let Value::Array(list) = parent.take() { list } else { Vec::new() };
    let index = index.min(list.len());
    if index == list.len() {
        list.push(Value::Null);
    }
    *parent = list.into();
    &mut parent[index]
}
