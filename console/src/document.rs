//! A document that is being edited, and may be incomplete or invalid.
//!
//! Forms change only the keys that they show, so all other settings survive an edit.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use tidewire_client::Failure;
use tidewire_document::{API_VERSION, Explained, Key, Problem, Resource, parse_all};

use crate::params::Params;

/// The keys that the YAML lists first in any mapping. The others follow in alphabetical order.
const FIRST_KEYS: [&str; 14] = [
    "apiVersion",
    "kind",
    "name",
    "displayName",
    "source",
    "target",
    "objects",
    "topics",
    "connection",
    "tables",
    "match",
    "topic",
    "type",
    "mode",
];

/// The forms of a role's password that have keys of their own.
pub(crate) const TOKEN_SOURCES: [&str; 2] = ["oauth", "awsIam"];

/// The JSON form of a task, connection or channel. Keys are addressed as in `objects[0].topic`.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Document(Value);

impl Document {
    pub(crate) fn new(kind: &str) -> Self {
        Self(json!({"apiVersion": API_VERSION, "kind": kind}))
    }

    /// Returns the document of an existing task, connection or channel.
    pub(crate) fn of(resource: impl Into<Explained>) -> Self {
        Self(json!(resource.into()))
    }

    pub(crate) fn kind(&self) -> &str {
        self.text("kind")
    }

    /// Returns the schema of a key.
    pub(crate) fn key(&self, path: &str) -> Option<Key> {
        Key::of(self.kind(), path)
    }

    pub(crate) fn get(&self, path: &str) -> Option<&Value> {
        self.0.pointer(&pointer(path))
    }

    /// Returns a key's value, or its default.
    pub(crate) fn effective(&self, path: &str) -> Option<Value> {
        self.get(path).cloned().or_else(|| self.key(path)?.default())
    }

    /// Returns a key's text, or an empty string.
    pub(crate) fn text(&self, path: &str) -> &str {
        self.get(path).and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns the entries of a list.
    pub(crate) fn list(&self, path: &str) -> &[Value] {
        self.get(path).and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    /// Sets a key, creating the mappings that lead to it. The index after a list's last appends.
    pub(crate) fn set(&mut self, path: &str, value: impl Into<Value>) {
        *segments(path).fold(&mut self.0, child) = value.into();
    }

    /// Removes a key or a list entry, and the mappings that become empty. Lists keep their entries.
    pub(crate) fn remove(&mut self, path: &str) {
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
    pub(crate) fn extend(
        &mut self,
        path: &str,
        entries: impl IntoIterator<Item = impl Into<Value>>,
    ) {
        let mut list = self.list(path).to_vec();
        list.extend(entries.into_iter().map(Into::into));
        self.set(path, list);
    }

    /// Returns the document without the keys that do not apply with the values of their siblings, such
    /// as the Debezium options of another format. Drafts keep those, because the user may switch back.
    pub(crate) fn pruned(&self) -> Self {
        let mut pruned = self.clone();
        let mut sections = vec![String::new()];
        while let Some(section) = sections.pop() {
            for key in
                self.get(&section).and_then(Value::as_object).into_iter().flat_map(|it| it.keys())
            {
                let path = join(&section, key);
                if self.applies(&path) { sections.push(path) } else { pruned.remove(&path) }
            }
        }
        pruned
    }

    /// Returns the path of the key on which a key or its section depends, and the values with which it applies.
    pub(crate) fn condition(&self, path: &str) -> Option<(String, Vec<String>)> {
        let (section, name) = path.rsplit_once('.').unwrap_or(("", path));
        match self.key(path).as_ref().and_then(Key::only_with) {
            Some((sibling, values)) => {
                Some((join(section, sibling), values.into_iter().map(str::to_owned).collect()))
            }
            None if section == "password" && TOKEN_SOURCES.contains(&name) => {
                Some((section.to_owned(), vec![name.to_owned()]))
            }
            None if section.is_empty() => None,
            None => self.condition(section),
        }
    }

    /// Whether a key may be set, given the keys on which it depends.
    pub(crate) fn applies(&self, path: &str) -> bool {
        self.condition(path).is_none_or(|(other, values)| {
            let actual = self.effective(&other).unwrap_or_default();
            self.applies(&other)
                && values.iter().any(|it| actual == *it || actual.get(it).is_some())
        })
    }

    /// Validates the document with the rules of `tidewire apply`.
    pub(crate) fn parse(&self) -> Result<Resource, Vec<Problem>> {
        let mut parsed =
            parse_all(&self.pruned().0.to_string()).map_err(|problems| problems.to_vec())?;
        parsed.pop().map(|it| it.resource).ok_or_else(Vec::new)
    }

    pub(crate) fn yaml(&self) -> Result<String, Failure> {
        serde_saphyr::to_string(&self.pruned()).map_err(|error| Failure::failed("YAML", error))
    }
}

impl Serialize for Document {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Ordered(&self.0).serialize(serializer)
    }
}

/// Serializes a value with [`FIRST_KEYS`] first.
struct Ordered<'a>(&'a Value);

impl Serialize for Ordered<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Array(entries) => serializer.collect_seq(entries.iter().map(Ordered)),
            Value::Object(keys) => {
                let mut keys: Vec<_> =
                    keys.iter().map(|(key, value)| (key, Ordered(value))).collect();
                keys.sort_by_key(|(key, _)| {
                    FIRST_KEYS.iter().position(|it| it == key).unwrap_or(usize::MAX)
                });
                serializer.collect_map(keys)
            }
            scalar => scalar.serialize(serializer),
        }
    }
}

/// Omits the values, which may be secrets.
impl std::fmt::Debug for Document {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.kind())
    }
}

/// Returns a problem that the document's rules cannot find, such as a name that is in use.
pub(crate) fn problem(path: &str, problem: &str, remedy: &str) -> Problem {
    let [path, problem, remedy] = [path, problem, remedy].map(str::to_owned);
    Problem { line: 0, column: 0, path, problem, remedy }
}

/// Returns a short value with which a form detects that what it shows has changed since.
pub(crate) fn digest(shown: impl Hash) -> String {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(shown).to_string()
}

/// Refuses a form whose hidden field `digest` differs from `current`.
pub(crate) fn check_digest(params: &Params, current: &str) -> Result<(), Failure> {
    if params.get("digest") == current {
        return Ok(());
    }
    Err(Failure::refused(
        "this page",
        "is out of date, because the settings were changed elsewhere",
    )
    .remedy("reload the page, and repeat your edits"))
}

pub(crate) fn join(section: &str, key: &str) -> String {
    if section.is_empty() { key.to_owned() } else { format!("{section}.{key}") }
}

fn segments(path: &str) -> impl Iterator<Item = &str> {
    path.split(['.', '[', ']']).filter(|segment| !segment.is_empty())
}

fn pointer(path: &str) -> String {
    segments(path).flat_map(|segment| ["/", segment]).collect()
}

fn child<'v>(parent: &'v mut Value, segment: &str) -> &'v mut Value {
    let Ok(index) = segment.parse::<usize>() else {
        if !parent.is_object() {
            *parent = json!({});
        }
        return &mut parent[segment];
    };
    let mut list = if let Value::Array(list) = parent.take() { list } else { Vec::new() };
    let index = index.min(list.len());
    list.extend((index == list.len()).then_some(Value::Null));
    *parent = list.into();
    &mut parent[index]
}
